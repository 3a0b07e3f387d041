//! Directed tests of the catalog's rules, based on recordings of Consul 0.7.2.

use proptest::prelude::*;

use super::Catalog;
use crate::api::catalog::{Check, Deregistration, Filter, Node, Registration, Request, Service};
use crate::api::coordinate::NodeCoordinate;
use crate::api::{Error, Read, ReadOptions, Response, health};
use crate::coordinate::Coordinate;
use crate::id::Index;
use crate::state::store::{Command, QueryResult, Store};

fn node(name: &str, address: &str) -> Node {
    Node { name: name.to_owned(), address: address.to_owned(), ..Node::default() }
}

fn service(id: &str, name: &str) -> Service {
    Service { id: id.to_owned(), name: name.to_owned(), ..Service::default() }
}

fn check(id: &str, service_id: &str, status: &str) -> Check {
    let [id, service_id, status] = [id, service_id, status].map(str::to_owned);
    Check { id, service_id, status, ..Check::default() }
}

/// Applies a registration, and returns its index.
fn register(store: &mut Store, node: Node, service: Option<Service>, checks: Vec<Check>) -> u64 {
    let registration = Registration { node, service, checks };
    store.apply(store.index().next(), Command::Register(Box::new(registration)));
    store.index().0
}

fn deregister(store: &mut Store, node: &str, service_id: &str, check_id: &str) -> u64 {
    let [node, service_id, check_id] = [node, service_id, check_id].map(str::to_owned);
    store.apply(store.index().next(), Command::Deregister(Deregistration { node, service_id, check_id }));
    store.index().0
}

fn store() -> Store {
    let mut store = Store::default();
    store.note_applied(Index(10));
    store
}

fn instances(store: &Store, name: &str) -> QueryResult {
    let (name, read) = (name.to_owned(), ReadOptions::default());
    store.read(&Request::Service { name, tag: None, filter: Filter::default(), read }).unwrap()
}

/// Returns a node's create index and modify index.
fn node_indexes(store: &Store, name: &str) -> (u64, u64) {
    let node = store.node(name).unwrap();
    (node.create_index.0, node.modify_index.0)
}

#[test]
fn repeated_registration_changes_no_index() {
    let mut s = store();
    let again = |s: &mut Store| {
        register(s, node("a", "x"), Some(service("w", "web")), vec![check("c", "w", "passing")]);
    };
    again(&mut s);
    let (before, answer) = (s.clone(), instances(&s, "web"));
    again(&mut s);
    assert!(s.catalog == before.catalog);
    assert_eq!(instances(&s, "web"), answer);
}

#[test]
fn node_index_advances_with_its_registrations() {
    let mut s = store();
    assert_eq!(register(&mut s, node("a", "x"), None, vec![]), 11);
    assert_eq!(node_indexes(&s, "a"), (11, 11));
    register(&mut s, node("a", "x"), Some(service("w", "web")), vec![]);
    assert_eq!(node_indexes(&s, "a"), (11, 12));
    register(&mut s, node("a", "x"), None, vec![check("c", "w", "passing")]);
    assert_eq!(node_indexes(&s, "a"), (11, 13));
    deregister(&mut s, "a", "w", "");
    assert_eq!(node_indexes(&s, "a"), (11, 13), "deregistering a service leaves the node's indexes unchanged");
}

#[test]
fn invalid_registration_changes_nothing() {
    let mut s = store();
    register(&mut s, node("a", "x"), None, vec![]);
    let before = s.clone();
    let unnamed = Some(Service::default());
    let elsewhere = Check { node: "nowhere".to_owned(), ..check("c", "", "passing") };
    for (node, service, check, why) in [
        (node("new", "x"), unnamed, None, Error::MissingServiceName),
        (node("new", "x"), None, Some(check("", "", "passing")), Error::UnnamedCheck),
        (
            node("new", "x"),
            Some(service("w", "web")),
            Some(check("c", "other", "passing")),
            Error::MissingServiceRegistration,
        ),
        (node("a", "changed"), None, Some(elsewhere), Error::MissingNodeRegistration),
    ] {
        let registration = Registration { node, service, checks: check.into_iter().collect() };
        let applied = s.apply(s.index().next(), Command::Register(Box::new(registration)));
        assert_eq!((applied.response, applied.touched), (Err(why), vec![]));
    }
    assert!(s.catalog == before.catalog);
}

#[test]
fn new_check_is_critical_and_copies_service_name() {
    let mut s = store();
    register(&mut s, node("a", "x"), Some(service("w", "web")), vec![check("c", "w", "")]);
    let of = |s: &Store| s.checks_of("A").map(|check| (**check).clone()).collect::<Vec<_>>();
    assert_eq!((of(&s)[0].status.as_str(), of(&s)[0].service_name.as_str()), ("critical", "web"));
    register(&mut s, node("a", "x"), Some(service("w", "renamed")), vec![]);
    assert_eq!(of(&s)[0].service_name, "web");
    register(&mut s, node("a", "x"), None, vec![check("c", "w", "")]);
    assert_eq!(of(&s)[0].service_name, "renamed");
    let elsewhere = Check { node: "a".to_owned(), ..check("d", "", "passing") };
    register(&mut s, node("b", "y"), None, vec![elsewhere]);
    assert_eq!(of(&s).len(), 2, "a check may refer to another existing node");
    assert_eq!(s.checks_of("b").count(), 0);
}

#[test]
fn deregistration_removes_dependents() {
    let mut s = store();
    let checks = vec![check("c", "w", "passing"), check("n", "", "passing")];
    register(&mut s, node("a", "x"), Some(service("w", "web")), checks);
    register(&mut s, node("a", "x"), Some(service("v", "other")), vec![check("o", "v", "passing")]);
    let coordinate = NodeCoordinate { node: "a".to_owned(), coordinate: Coordinate::default() };
    s.apply(s.index().next(), Command::UpdateCoordinates(vec![coordinate]));
    deregister(&mut s, "a", "w", "n");
    assert_eq!(s.services_of("a").map(|service| &*service.id).collect::<Vec<_>>(), ["v"]);
    let left: Vec<_> = s.checks_of("a").map(|check| check.id.clone()).collect();
    assert_eq!(left, ["n", "o"], "the service is removed if both a service and a check are named");
    assert!(s.coordinate("A").is_some());
    deregister(&mut s, "a", "", "");
    assert_eq!((s.nodes().count(), s.checks_of("a").count(), s.coordinate("a")), (0, 0, None));
    let state = health::Request::State {
        state: health::ANY.to_owned(),
        filter: Filter::default(),
        read: ReadOptions::default(),
    };
    assert_eq!(s.read(&state).unwrap().reply.unwrap(), Response::Checks(Read::new(Vec::new())));
}

#[test]
fn deregistered_service_leaves_tombstone() {
    let mut s = store();
    register(&mut s, node("a", "x"), Some(service("w", "web")), vec![]);
    let deregistered = deregister(&mut s, "a", "w", "");
    register(&mut s, node("b", "y"), None, vec![]);
    let answer = instances(&s, "web");
    assert_eq!(
        (answer.changed.0, answer.index.0),
        (deregistered, deregistered + 1),
        "the reported index is the catalog's last change"
    );
    assert_eq!(s.newest_tombstone(), Some(Index(deregistered)));
    let reap = Command::ReapTombstones { up_to: Index(deregistered) };
    s.apply(s.index().next(), reap);
    assert_eq!(s.newest_tombstone(), None);
    assert_eq!(instances(&s, "web").changed.0, deregistered);
}

#[test]
fn node_check_changes_only_its_services() {
    let mut s = store();
    for name in ["a", "b"] {
        register(
            &mut s,
            node(name, "x"),
            Some(service("w", &format!("web-{name}"))),
            vec![check("serfHealth", "", "passing")],
        );
    }
    let changed = |s: &Store, name: &str| {
        let (name, read) = (name.to_owned(), ReadOptions::default());
        let request = health::Request::Service { name, tag: None, passing: true, filter: Filter::default(), read };
        s.read(&request).unwrap().changed.0
    };
    let (before, names) = (changed(&s, "web-b"), instances(&s, "web-a").changed);
    let failed = register(&mut s, node("a", "x"), None, vec![check("serfHealth", "", "critical")]);
    assert_eq!((changed(&s, "web-a"), changed(&s, "web-b")), (failed, before));
    assert_eq!(instances(&s, "web-a").changed, names, "a check does not change the catalog's instance list");
    let list = Request::Services { node_meta: Default::default(), read: ReadOptions::default() };
    assert!(s.read(&list).unwrap().index.0 < failed, "a check does not change the service list");
}

#[test]
fn registration_may_spell_its_node_and_service_in_another_case() {
    let mut s = store();
    let own = Check { node: "NEW".to_owned(), ..check("c", "W", "passing") };
    register(&mut s, node("New", "x"), Some(service("w", "web")), vec![own]);
    assert_eq!(s.check("new", "c").unwrap().service_name, "web");
}

#[test]
fn check_of_another_node_cannot_use_the_registered_service() {
    let mut s = store();
    register(&mut s, node("a", "x"), None, vec![]);
    let before = s.clone();

    let checks = vec![check("c", "w", "passing"), Check { node: "a".to_owned(), ..check("d", "w", "passing") }];
    let registration = Registration { node: node("b", "y"), service: Some(service("w", "web")), checks };
    let applied = s.apply(s.index().next(), Command::Register(Box::new(registration)));

    assert_eq!(applied.response, Err(Error::MissingServiceRegistration));
    assert!(s.catalog == before.catalog);
}

#[test]
fn check_result_copies_only_what_it_changes() {
    let mut s = store();
    let report = |s: &mut Store, status: &str, output: &str| {
        let check = Check { output: output.to_owned(), ..check("c", "w", status) };
        register(s, node("a", "x"), Some(service("w", "web")), vec![check]);
    };
    report(&mut s, "passing", "");
    let published = s.clone();

    report(&mut s, "passing", "ok");
    assert!(s.catalog.states.ptr_eq(&published.catalog.states));
    let copied_row = std::ptr::from_ref(s.catalog.row("a").unwrap());

    report(&mut s, "critical", "");
    assert!(s.catalog.checks.ptr_eq(&published.catalog.checks));
    assert!(s.catalog.instances.ptr_eq(&published.catalog.instances));
    assert!(std::ptr::eq(s.catalog.row("a").unwrap(), copied_row), "a batch copies a row only once");
    assert_eq!(published.check("a", "c").unwrap().status, "passing");
}

/// Returns a copy of a catalog whose indexes and size are computed from the rows.
fn rebuilt(catalog: &Catalog) -> Catalog {
    let mut copy =
        Catalog { modify_indexes: catalog.modify_indexes.clone(), changed: catalog.changed, ..Catalog::default() };
    for (name, node) in catalog.nodes_after(None) {
        copy.insert_node(name.clone(), node.clone());
    }
    for (path, service) in catalog.services_after(None) {
        copy.insert_service(&path, service.clone());
    }
    for (path, check) in catalog.checks_after(None) {
        copy.insert_check(&path, check.clone());
    }
    copy
}

fn any_registration() -> impl Strategy<Value = Registration> {
    let services = ("[vwW]?", "web|db", any::<bool>())
        .prop_map(|(id, name, has_details)| Service { details: has_details.then(Box::default), ..service(&id, &name) });
    let checks = ("[aAb]?", "[cd]", "[vw]?", "passing|critical", any::<bool>()).prop_map(
        |(node, id, service_id, status, is_defined)| Check {
            node,
            definition: is_defined.then(Box::default),
            ..check(&id, &service_id, &status)
        },
    );
    ("[aAb]", "[xy]", prop::option::of(services), prop::collection::vec(checks, 0..3))
        .prop_map(|(name, address, service, checks)| Registration { node: node(&name, &address), service, checks })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(lictor_test_require::sweep(32, 256)))]

    #[test]
    fn updates_in_place_keep_the_indexes_exact(steps in prop::collection::vec((any_registration(), 0..8), 1..30)) {
        let mut s = store();
        for (registration, choice) in steps {
            let before = s.clone();
            let applied = s.apply(s.index().next(), Command::Register(Box::new(registration)));
            prop_assert!(applied.response.is_ok() || s.catalog == before.catalog);

            if choice == 0 {
                deregister(&mut s, "a", "w", "");
            }
            prop_assert_eq!(&*s.catalog, &rebuilt(&s.catalog));
        }
    }
}

//! Tests that execute prepared queries against a store with a few instances.

use std::collections::BTreeSet;

use uuid::Uuid;

use super::*;
use crate::api::catalog::{Check, Node, Registration, Service};
use crate::api::coordinate::NodeCoordinate;
use crate::api::health::WARNING;
use crate::api::prepared::{self, Template};
use crate::coordinate::Coordinate;
use crate::state::store::Command;
use crate::state::store::prepared::Command as Change;

/// Registers an instance of `web` on a node, with a check that has this status.
fn register(store: &mut Store, node: &str, tags: &[&str], status: &str) {
    let service = Service {
        id: "web".to_owned(),
        name: "web".to_owned(),
        tags: Some(tags.iter().map(|tag| (*tag).to_owned()).collect()),
        ..Service::default()
    };
    let check = Check { id: "up".to_owned(), status: status.to_owned(), ..Check::default() };
    let registration = Registration {
        node: Node { name: node.to_owned(), address: format!("10.0.0.{}", node.as_bytes()[0]), ..Node::default() },
        service: Some(service),
        checks: vec![check],
    };
    store.apply(store.index().next(), Command::Register(Box::new(registration)));
}

/// Returns a store with instances of `web` on the nodes `a` to `d` and `w`. The check on `d` is critical, and the check
/// on `w` has a warning.
fn store() -> Store {
    let mut store = Store::default();
    store.note_applied(crate::id::Index(1));
    for (node, tags, status) in [
        ("a", &["Master", "v1"][..], PASSING),
        ("b", &["v1"], PASSING),
        ("c", &["slave", "v2"], PASSING),
        ("d", &["master"], CRITICAL),
        ("w", &["v2"], WARNING),
    ] {
        register(&mut store, node, tags, status);
    }
    store
}

/// Stores a query with this name, and returns its ID.
fn create_query(store: &mut Store, name: &str, service: prepared::Service, template: &str) -> Uuid {
    let id = Uuid::from_u128(u128::from(store.index().0));
    let template = Template { kind: template.to_owned(), regexp: String::new(), remove_empty_tags: false };
    let query = Query { id, name: name.to_owned(), template, service, ..Query::default() };
    let applied = store.apply(store.index().next(), Command::Prepared(Change::Create(Box::new(query))));
    applied.response.expect("the query is created");
    id
}

fn web() -> prepared::Service {
    prepared::Service { service: "web".to_owned(), ..prepared::Service::default() }
}

fn asking(name: &str) -> Asking<'_> {
    Asking { name, limit: 0, near: None, agent: "c", client: None, datacenter: "dc1" }
}

fn nodes(found: &ExecutedQuery) -> Vec<&str> {
    found.instances.iter().map(|instance| instance.node.name.as_str()).collect()
}

/// Executes a query, and returns the node names of the result, sorted and concatenated.
fn sorted(store: &Store, name: &str) -> String {
    let found = execute(store, asking(name), &mut Rng::seeded(1)).unwrap();
    nodes(&found).into_iter().collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().concat()
}

#[test]
fn instances_are_filtered_by_health_and_tags() {
    let mut s = store();
    let tagged =
        |tags: &[&str]| prepared::Service { tags: Some(tags.iter().map(|tag| (*tag).to_owned()).collect()), ..web() };
    create_query(&mut s, "all", web(), "");
    create_query(&mut s, "passing", prepared::Service { only_passing: true, ..web() }, "");
    create_query(&mut s, "master", tagged(&["master"]), "");
    create_query(&mut s, "not-v1", tagged(&["!V1"]), "");
    create_query(&mut s, "both", tagged(&["v1", "!master"]), "");
    create_query(&mut s, "none", prepared::Service { service: "nope".to_owned(), ..web() }, "");
    let found = ["all", "passing", "master", "not-v1", "both", "none"].map(|name| sorted(&s, name));
    assert_eq!(found, ["abcw", "abc", "a", "cw", "b", ""]);
}

#[test]
fn queries_resolve_by_id_name_and_template() {
    let mut s = store();
    let id = create_query(&mut s, "Exact", web(), "");
    assert_eq!(execute(&s, asking("nope"), &mut Rng::seeded(1)), Err(Error::NoSuchQuery));
    assert_eq!(execute(&s, asking(""), &mut Rng::seeded(1)), Err(Error::NoSuchQuery));
    let suffix = prepared::Service { service: "${name.suffix}".to_owned(), ..web() };
    create_query(
        &mut s,
        "",
        prepared::Service { service: "caught-${name.full}".to_owned(), ..web() },
        "name_prefix_match",
    );
    create_query(&mut s, "geo-", suffix, "name_prefix_match");
    let longest = create_query(&mut s, "geo-db-", web(), "name_prefix_match");
    let service = |name: &str| explain(&s, name).unwrap().service.service.clone();
    assert_eq!([id.to_string(), "exact".to_owned()].map(|name| service(&name)), ["web", "web"]);
    assert_eq!(
        ["geo-web", "geo-", "geo-db-x", "ge", "exactly"].map(service),
        ["web", "", "web", "caught-ge", "caught-exactly"]
    );
    assert_eq!(sorted(&s, "geo-WEB"), "abcw");
    let by_id = explain(&s, &longest.to_string()).unwrap_err();
    assert_eq!(by_id.to_string(), "prepared query templates can only be resolved up by name, not by ID");
}

#[test]
fn instances_are_shuffled_or_sorted_by_distance() {
    let mut s = store();
    let coordinate = |node: &str, x: f64| {
        let coordinate = Coordinate { vector: [x, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0], ..Coordinate::default() };
        NodeCoordinate { node: node.to_owned(), coordinate }
    };
    let coordinates = vec![coordinate("a", 3.0), coordinate("b", 1.0), coordinate("c", 2.0)];
    s.apply(s.index().next(), Command::UpdateCoordinates(coordinates));
    create_query(&mut s, "any", web(), "");
    create_query(&mut s, "near", prepared::Service { near: "a".to_owned(), ..web() }, "");
    let mut rng = Rng::seeded(7);
    let mut ask = |name, near| {
        let found = execute(&s, Asking { near, ..asking(name) }, &mut rng).unwrap();
        nodes(&found).concat()
    };
    let orders: BTreeSet<String> = (0..400).map(|_| ask("any", None)).collect();
    assert_eq!(orders.len(), 24, "all permutations of the four nodes occur");
    for _ in 0..10 {
        assert_eq!(ask("near", None), "acbw");
        assert_eq!(ask("near", Some("b")), "bcaw");
        assert_eq!(&ask("near", Some("_agent"))[..1], "c", "`_agent` sorts the local node first");
        assert_eq!(&ask("any", Some("w"))[..1], "w", "a node without coordinates is still nearest to itself");
    }
    let address = s.nodes().find(|node| node.name == "b").and_then(|node| node.address.parse().ok());
    let of_client = execute(&s, Asking { near: Some("_ip"), client: address, ..asking("any") }, &mut rng).unwrap();
    assert_eq!(nodes(&of_client)[0], "b", "`_ip` sorts the client's node first");
    let few = execute(&s, Asking { limit: 2, ..asking("near") }, &mut rng).unwrap();
    assert_eq!(nodes(&few), ["a", "c"]);
}

#[test]
fn failover_uses_known_datacenters() {
    let known = ["dc3", "dc2", "dc5"].map(str::to_owned);
    let choose = |nearest_n, named: &[&str]| {
        let datacenters = Some(named.iter().map(|name| (*name).to_owned()).collect());
        candidates(&Failover { nearest_n, datacenters }, &known).join(" ")
    };
    assert_eq!(choose(0, &[]), "");
    assert_eq!(choose(2, &["dc5", "dc3", "dc9", "dc5"]), "dc3 dc2 dc5");
    assert_eq!(choose(9, &["dc2"]), "dc3 dc2 dc5");
    let mut s = store();
    let failover = Failover { nearest_n: 3, datacenters: Some(vec!["dc2".to_owned()]) };
    create_query(&mut s, "far", prepared::Service { service: "nope".to_owned(), failover, ..web() }, "");
    let found = execute(&s, asking("far"), &mut Rng::seeded(1)).unwrap();
    assert_eq!((found.failovers, &*found.datacenter), (0, "dc1"), "no failover datacenter is known");
}

#[test]
fn near_node_is_recognized_in_any_case() {
    let mut s = store();
    register(&mut s, "Ärger", &[], PASSING);
    let lookup = prepared::Service { near: "ärger".to_owned(), ..web() };
    create_query(&mut s, "near", lookup.clone(), "");
    for seed in 0..8 {
        let found = execute(&s, asking("near"), &mut Rng::seeded(seed)).unwrap();
        assert_eq!(nodes(&found)[0], "Ärger");
        assert_eq!(ties(&s, &lookup, asking("near"), &found), [1, 4]);
    }
}

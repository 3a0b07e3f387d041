//! Tests of the authorization of catalog writes, in registrations and in transactions.

use std::sync::Arc;

use super::*;
use crate::api::ReadOptions;
use crate::api::txn::{self, CatalogOp};
use crate::id::Index;
use crate::protocol::Protocol;
use crate::rules::acl::{Enforced, Policy};
use crate::state::authorize::denied_ops;
use crate::state::store::Command;

const WEB: &str = r#"service "web" { policy = "write" }"#;
const NODE: &str = r#"node "own" { policy = "write" }"#;
const READ_ALL: &str = r#"service "" { policy = "read" } node "" { policy = "read" }"#;
const OTHER_ID: &str = "00000000-0000-0000-0000-00000000abcd";

fn token(rules: &[&str]) -> Authority {
    let policies = rules.iter().map(|rules| Arc::new(Policy::parse(rules).unwrap())).collect();
    Authority::combined(policies, false).enforcing(Enforced { version_8: true, key_list: false })
}

fn node(name: &str) -> Node {
    let id = if name == "other" { OTHER_ID } else { "" };
    Node { name: name.to_owned(), id: id.to_owned(), address: "x".to_owned(), ..Node::default() }
}

fn service(id: &str, name: &str) -> Service {
    Service { node: "own".to_owned(), id: id.to_owned(), name: name.to_owned(), ..Service::default() }
}

fn check(id: &str, service_id: &str) -> Check {
    Check { node: "own".to_owned(), id: id.to_owned(), service_id: service_id.to_owned(), ..Check::default() }
}

fn on_own(service: Option<Service>, checks: Vec<Check>) -> Registration {
    Registration { node: node("own"), service, checks }
}

/// Returns a store in which the node `own` has a node check, the instance `web-1` of `web`, and two instances of `pay`.
/// One instance of `pay` has the ID `web`.
fn store() -> Store {
    let mut store = Store::default();
    store.apply(Index(1), Command::Upgrade { to: Protocol::V9 });
    let registrations = [
        Registration { node: node("other"), ..Registration::default() },
        on_own(Some(service("web-1", "web")), vec![check("serfHealth", ""), check("web-up", "web-1")]),
        on_own(Some(service("pay-1", "pay")), vec![check("pay-up", "pay-1")]),
        on_own(Some(service("web", "pay")), Vec::new()),
    ];
    for (index, registration) in (2..).zip(registrations) {
        store.apply(Index(index), Command::Register(Box::new(registration))).response.unwrap();
    }
    store
}

fn register(rules: &[&str], registration: &Registration) -> Verdict {
    Judge::new(&token(rules), &store()).register(registration, false)
}

/// Returns the errors of a transaction.
fn transact(rules: &[&str], ops: &[(CatalogVerb, Record)]) -> Vec<String> {
    let ops = ops.iter().cloned().map(|(verb, record)| CatalogOp { verb, record }.into()).collect();
    let errors = denied_ops(&token(rules), &store(), &txn::Request { ops, read: ReadOptions::default() });
    errors.into_iter().map(|error| error.what).collect()
}

fn is_allowed(rules: &[&str], verb: CatalogVerb, record: Record) -> bool {
    transact(rules, &[(verb, record)]).is_empty()
}

fn of_check(check: Check) -> Record {
    Record::Check(Arc::new(check))
}

fn of_service(service: Service) -> Record {
    Record::Service(Arc::new(service))
}

#[test]
fn check_write_needs_access_to_old_and_new_owner() {
    let by_name = |name: &str| Check { name: name.to_owned(), ..check("", "web-1") };
    let forged = Check { service_name: "pay".to_owned(), ..check("new", "") };
    let cases: [(&[&str], Check, bool); 12] = [
        (&[WEB], check("web-up", "web-1"), true),
        (&[WEB], check("new", "WEB-1"), true),
        (&[WEB], check("pay-up", "web-1"), false),
        (&[WEB], check("SERFHEALTH", "web-1"), false),
        (&[WEB], by_name("pay-up"), false),
        (&[WEB], check("new", "pay-1"), false),
        (&[WEB], check("new", "nothing"), false),
        (&[WEB], check("web-up", ""), false),
        (&[NODE], check("pay-up", ""), false),
        (&[NODE], forged, false),
        (&[NODE], Check { node: "other".to_owned(), ..check("new", "") }, false),
        (&[NODE, WEB], check("web-up", ""), true),
    ];
    for (rules, check, expected) in cases {
        assert_eq!(register(rules, &on_own(None, vec![check.clone()])).is_ok(), expected, "{rules:?} {check:?}");
        for verb in [CatalogVerb::Set, CatalogVerb::Cas] {
            assert_eq!(is_allowed(rules, verb, of_check(check.clone())), expected, "{rules:?} {check:?}");
        }
    }
}

#[test]
fn service_write_needs_access_to_stored_service_with_defaulted_id() {
    for (id, expected) in [("web-1", true), ("web-2", true), ("", false), ("PAY-1", false)] {
        assert_eq!(register(&[WEB], &on_own(Some(service(id, "web")), Vec::new())).is_ok(), expected, "{id}");
        assert_eq!(is_allowed(&[WEB], CatalogVerb::Set, of_service(service(id, "web"))), expected, "{id}");
    }
}

#[test]
fn check_may_belong_to_a_service_of_the_same_request() {
    assert_eq!(register(&[WEB], &on_own(Some(service("web-2", "web")), vec![check("new", "web-2")])), Ok(()));
    let ops = [of_service(service("web-2", "web")), of_check(check("new", "web-2"))].map(|op| (CatalogVerb::Set, op));
    assert!(transact(&[WEB], &ops).is_empty());
}

#[test]
fn deletion_is_authorized_by_the_stored_owner() {
    for verb in [CatalogVerb::Delete, CatalogVerb::DeleteCas] {
        let may_delete = |rules: &[&str], record| is_allowed(rules, verb.clone(), record);
        assert!(!may_delete(&[], of_check(check("serfHealth", "nothing"))));
        assert!(!may_delete(&[WEB], of_check(check("serfHealth", "web-1"))));
        assert!(!may_delete(&[WEB], of_service(service("", "web"))));
        assert!(may_delete(&[WEB], of_check(check("web-up", ""))));
        assert!(may_delete(&[NODE], of_service(service("pay-1", ""))));
        assert!(
            may_delete(&[NODE], Record::Node(Arc::new(node("own")))),
            "deleting a node needs no permission on its services"
        );
        // Deleting a missing row succeeds only if the caller could have listed that row.
        assert!(!may_delete(&[WEB], of_service(service("nothing", "web"))));
        assert!(!may_delete(&[READ_ALL], of_service(service("nothing", "web"))));
        assert!(may_delete(&[WEB, READ_ALL], of_service(service("nothing", "web"))));
    }
}

#[test]
fn node_only_registration_needs_write_access_even_if_unchanged() {
    assert!(register(&[READ_ALL], &on_own(None, Vec::new())).is_err());
    assert_eq!(register(&[NODE], &on_own(None, Vec::new())), Ok(()));
}

#[test]
fn node_id_gives_no_access_to_another_node() {
    let renamed = Registration { node: Node { name: "own-2".to_owned(), ..node("other") }, ..Registration::default() };
    assert_eq!(register(&[NODE], &renamed), Err(HIDDEN_OWNER.to_owned()));

    // The caller's node has the same ID as another node and is found first. The second deletion would find the other
    // node.
    let mut store = store();
    let twin = Node { name: "a".to_owned(), ..node("other") };
    let set = CatalogOp { verb: CatalogVerb::Set, record: Record::Node(Arc::new(twin)) };
    store.apply(Index(9), Command::Txn(vec![crate::state::store::txn::Op::Catalog(set)]));
    let by_id = Record::Node(Arc::new(Node { name: String::new(), ..node("other") }));
    let authority = token(&[r#"node "a" { policy = "write" }"#]);
    assert!(Judge::new(&authority, &store).operate(&CatalogVerb::Delete, &by_id).is_err());
}

#[test]
fn denial_names_only_readable_owners() {
    let takeover = on_own(None, vec![check("pay-up", "web-1")]);
    assert_eq!(register(&[WEB], &takeover), Err(HIDDEN_OWNER.to_owned()));
    assert_eq!(register(&[WEB, READ_ALL], &takeover), Err(rule("service", "pay", "write")));
    let of = |id| register(&[WEB], &on_own(None, vec![check("new", id)]));
    assert_eq!(of("pay-1"), of("nothing"));
}

#[test]
fn get_treats_an_unreadable_row_as_missing() {
    let rules = [WEB, r#"node "own" { policy = "read" }"#];
    let get = |record| transact(&rules, &[(CatalogVerb::Get, record)]);
    assert!(get(of_service(service("web-1", ""))).is_empty() && get(of_check(check("serfHealth", ""))).is_empty());
    for id in ["pay-1", "nothing"] {
        assert_eq!(get(of_service(service(id, "web"))), [format!(r#"service "{id}" on node "own" doesn't exist"#)]);
    }
    for name in ["other", "nothing"] {
        assert_eq!(get(Record::Node(Arc::new(node(name)))), ["Permission denied"]);
    }
    let new = of_service(service("web-2", "web"));
    assert!(transact(&rules, &[(CatalogVerb::Set, new.clone()), (CatalogVerb::Get, new)]).is_empty());
}

#[test]
fn rules_ignore_the_case_of_names() {
    assert!(token(&[r#"node "OWN" { policy = "write" }"#]).may_write_node("Own"));
    let authority = token(&[
        r#"service "pay" { policy = "deny" } service "Pay" { policy = "write" } key "A" { policy = "write" }"#,
    ]);
    assert!(!authority.may_write_service("PAY"), "the stricter of two rules for one name counts");
    assert!(authority.may_write_key(b"A") && !authority.may_write_key(b"a"));
}

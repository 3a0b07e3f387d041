//! Tests of catalog operations within transactions.

use uuid::Uuid;

use crate::api::catalog::{Check, Node, Service};
use crate::api::session::Session;
use crate::api::txn::{self, CatalogOp, CatalogVerb, KvOp, Outcome, Record, Verb};
use crate::api::{Response, health};
use crate::id::{Index, SessionId};
use crate::state::store::txn::prepare;
use crate::state::store::{Command, Store, StoreChange};

const HOLDER: SessionId = SessionId(Uuid::from_u128(0xa));

fn node(name: &str, index: u64) -> Record {
    Record::Node(
        Node { name: name.to_owned(), address: "10.0.0.1".to_owned(), modify_index: Index(index), ..Node::default() }
            .into(),
    )
}

fn service(node: &str, name: &str, index: u64) -> Record {
    let [node, name] = [node, name].map(str::to_owned);
    Record::Service(Service { node, name, modify_index: Index(index), ..Service::default() }.into())
}

fn check(node: &str, id: &str, service_id: &str, status: &str) -> Record {
    let [node, id, service_id, status] = [node, id, service_id, status].map(str::to_owned);
    Record::Check(Check { node, id, service_id, status, ..Check::default() }.into())
}

fn op(verb: &str, record: Record) -> txn::Op {
    txn::Op::Catalog(CatalogOp { verb: CatalogVerb::named(verb), record })
}

fn key(verb: Verb, key: &str, session: &str) -> txn::Op {
    let (key, value, session) = (key.to_owned().into(), "v".into(), session.to_owned());
    KvOp { verb, key, value, flags: 0, index: Index(0), session }.into()
}

fn transact(store: &mut Store, ops: &[txn::Op]) -> (Outcome, Vec<StoreChange>) {
    let mode = |session| crate::state::store::kv::Mode::Lock { session, judged_at: Index(u64::MAX) };
    let ops = prepare(ops, |_, session| Some(mode(session))).expect("the operations are valid for the log");
    let applied = store.apply(store.index().next(), Command::Txn(ops));
    let Ok(Response::Txn(outcome)) = applied.response else { panic!("expected `Response::Txn`") };
    (outcome, applied.touched)
}

fn faults(outcome: Outcome) -> Vec<String> {
    outcome.faults.into_iter().map(|fault| fault.what).collect()
}

/// Returns a store with the node `a`, the service `web` on that node, and the service check `up`. All three were
/// written at index 11.
fn store() -> Store {
    let mut store = Store::default();
    store.note_applied(Index(10));
    let ops = [
        op("set", node("a", 0)),
        op("cas", service("a", "web", 0)),
        op("set", check("a", "up", "web", health::PASSING)),
    ];
    let (outcome, touched) = transact(&mut store, &ops);
    assert_eq!((outcome.results.len(), outcome.faults), (3, vec![]));
    assert!(!touched.is_empty(), "the transaction wakes catalog watchers");
    store
}

#[test]
fn records_are_written_at_one_index_and_read_back() {
    let mut s = store();
    let written = s.service("a", "web").expect("the service ID defaults to the name").clone();
    assert_eq!((written.create_index, written.modify_index), (Index(11), Index(11)));
    let up = s.check("A", "UP").expect("names are case-insensitive").clone();
    assert_eq!((&*up.service_name, up.modify_index), ("web", Index(11)));
    let reads = [op("get", node("A", 0)), op("get", service("a", "web", 0)), op("get", check("a", "up", "", ""))];
    let (outcome, touched) = transact(&mut s, &reads);
    let expected = [Record::Node(s.node("a").unwrap().clone()), Record::Service(written), Record::Check(up)];
    assert_eq!(outcome.results, expected.map(txn::OpResult::Catalog));
    assert!(touched.is_empty());
}

#[test]
fn cas_needs_the_exact_index_or_0_for_a_missing_record() {
    let mut s = store();
    let ops = [
        op("cas", node("a", 0)),
        op("cas", service("a", "web", 10)),
        op("cas", service("a", "new", 11)),
        op("delete-cas", service("a", "web", 0)),
        op("delete-cas", node("none", 0)),
    ];
    let why = [
        "failed to set node \"a\", index is stale",
        "failed to set service \"web\" on node \"a\", index is stale",
        "failed to set service \"new\" on node \"a\", index is stale",
        "failed to delete service \"web\" on node \"a\", index is stale",
        "failed to delete node \"none\", index is stale",
    ];
    assert_eq!(faults(transact(&mut s, &ops).0), why);
    let current = Service { node: "a".to_owned(), id: "web".to_owned(), modify_index: Index(11), ..Service::default() };
    assert_eq!(faults(transact(&mut s, &[op("delete-cas", Record::Service(current.into()))]).0), [""; 0]);
    assert!(s.service("a", "web").is_none() && s.check("a", "up").is_none(), "deleting a service deletes its checks");
}

#[test]
fn one_failure_leaves_keys_and_catalog_unchanged() {
    let mut s = store();
    let before = s.clone();
    let ops = [
        key(Verb::Set, "k", ""),
        op("set", node("b", 0)),
        op("set", service("b", "db", 0)),
        op("delete", node("a", 0)),
        op("set", check("a", "up", "", health::PASSING)),
        op("get", node("a", 0)),
        op("lock", node("b", 0)),
    ];
    let (outcome, touched) = transact(&mut s, &ops);
    assert_eq!(
        faults(outcome),
        ["Missing node registration", "node \"a\" doesn't exist", "unknown Node verb \"lock\""]
    );
    assert!(touched.is_empty() && s.kv == before.kv && s.catalog == before.catalog);
}

#[test]
fn sessions_end_with_their_nodes_and_checks() {
    for last in [op("delete", node("a", 0)), op("set", check("a", "up", "web", health::CRITICAL))] {
        let mut s = store();
        let session = Session { id: HOLDER, node: "a".to_owned(), checks: vec!["up".to_owned()], ..Session::plain() };
        s.apply(Index(12), Command::CreateSession(Box::new(session)));
        transact(&mut s, &[key(Verb::Lock, "k", &HOLDER.to_string())]);
        assert_eq!(s.kv.entry(b"k").unwrap().session, Some(HOLDER));
        let (outcome, touched) = transact(&mut s, &[key(Verb::Set, "k", ""), last]);
        assert_eq!(outcome.faults, []);
        assert_eq!(s.kv.entry(b"k").unwrap().session, None);
        assert_eq!(touched.iter().filter(|change| matches!(change, StoreChange::Key(_))).count(), 1);
    }
}

#[test]
fn incomplete_record_keeps_the_transaction_out_of_the_log() {
    let faults = |op| prepare(&[op], |_, _| None).map_err(|mut faults| faults.remove(0).what);
    for (op, why) in [
        (op("set", node("", 0)), "Must provide node"),
        (op("get", service("", "web", 0)), "Must provide node"),
        (op("set", service("a", "", 0)), "Must provide service name with ID"),
        (op("set", check("a", "", "", "")), "Must provide CheckID or Name of the check"),
        (op("set", check("a", "c", "", "sideways")), "Invalid check status: 'sideways'"),
    ] {
        assert_eq!(faults(op), Err(why.to_owned()));
    }
}

#[test]
fn a_node_may_be_named_by_its_id() {
    let mut s = store();
    let [name, id] = ["b", "1f0a"].map(str::to_owned);
    transact(&mut s, &[op("set", Record::Node(Node { name, id: id.clone(), ..Node::default() }.into()))]);
    let by_id = Record::Node(Node { id, ..Node::default() }.into());
    assert_eq!(transact(&mut s, &[op("get", by_id.clone()), op("delete", by_id)]).0.results.len(), 1);
    assert!(s.node("b").is_none() && s.node("a").is_some());
}

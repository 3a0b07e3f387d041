//! Checks the validation of transactions, the size limit of their results, and the estimate of their cost.

use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::catalog::{Check, Node, Service};
use lictor_core::api::txn::{self, CatalogOp, CatalogVerb, KvOp, OpError, Record, Verb};
use lictor_core::api::{Error, ReadOptions, Response};
use lictor_core::id::{Index, SessionId};
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::store::kv::{self, Mode};
use lictor_core::store::txn::{Op, prepare};
use lictor_core::store::{Command, Store, StoreQuery};

use super::draw::{plain_node, plain_session};
use super::{Tables, apply, same};
use crate::harness::{CheckOutcome, RngExt as _};

/// The number of scanned rows at which a read counts as expensive.
const LONG_READ: usize = 256;
/// The size limit of a transaction's results. Each entry counts as `ENTRY_BYTES` plus the size of its key and value.
const MAX_RESULT_BYTES: usize = 32 << 20;
const ENTRY_BYTES: usize = 128;

fn request(verb: &Verb, keys: &[&'static str]) -> txn::Request {
    let op = |key: &&'static str| {
        let (key, value, session) = (Bytes::from(*key), Bytes::new(), String::new());
        KvOp { verb: verb.clone(), key, value, flags: 0, index: Index(0), session }.into()
    };
    txn::Request { ops: keys.iter().map(op).collect(), read: ReadOptions::default() }
}

fn put(store: &mut Store, key: Bytes, size: usize) {
    apply(store, kv::Command::Put { key, value: vec![0; size].into(), flags: 0, mode: Mode::Set }.into());
}

/// Reads `keys` in one transaction, and returns the positions of the failed operations.
fn failures(store: &Store, keys: &[&'static str]) -> Option<Vec<usize>> {
    let Ok(Response::Txn(outcome)) = store.read(&request(&Verb::Get, keys))?.reply else { return None };
    Some(outcome.faults.iter().map(|fault| fault.op).collect())
}

/// Checks the exact size limit of the results, and the exact number of rows that makes a transaction expensive.
pub(super) fn check_limits(rng: &mut Rng) -> CheckOutcome {
    let (mut store, size) = (Store::default(), rng.between(100_000, 200_000) as usize);
    put(&mut store, "large".into(), size);
    let each = ENTRY_BYTES + "large".len() + size;
    let available = MAX_RESULT_BYTES - ENTRY_BYTES - "last".len();
    let keys = [vec!["large"; available / each], vec!["last"]].concat();
    for excess in [0, 1] {
        put(&mut store, "last".into(), available % each + excess);
        same("txn/results-limited", &(size, excess), &failures(&store, &keys), &Some(vec![keys.len() - 1; excess]))?;
    }
    same("tables/read", &"an empty key", &failures(&store, &["last", ""]), &Some(vec![1]))?;

    // The prefixes of a transaction share the limit equally.
    let prefixes = &["x/", "y/", "t/"][rng.below(3) as usize..];
    let (mut trees, share) = (request(&Verb::GetTree, prefixes), LONG_READ.div_ceil(prefixes.len()));
    for count in 1..=share {
        put(&mut store, format!("t/{count}").into(), 0);
        if count + 1 >= share {
            let is_long = store.takes_long(StoreQuery::Txn(&trees));
            same("tables/scan-estimate", &(prefixes, count), &is_long, &(count == share))?;
        }
    }
    trees.ops.extend(request(&Verb::Set, &["key"]).ops);
    let actual = (store.read(&trees).is_some(), store.takes_long(StoreQuery::Txn(&trees)));
    same("tables/read", &"a transaction that writes", &actual, &(false, false))
}

/// Checks which fields a catalog operation requires, and that a missing ID defaults to the name.
pub(super) fn check_validation(rng: &mut Rng) -> CheckOutcome {
    use CatalogVerb::{Cas, Delete, DeleteCas, Get, Set, Unknown};
    let verb = rng.pick(&[Get, Set, Set, Cas, Delete, DeleteCas, Unknown("swap".to_owned())]).clone();
    let [node, id, name] = ["node", "id", "name"].map(|text| if rng.one_in(3) { "" } else { text });
    let status = *rng.pick(&["", "unknown", "passing", "warning", "critical", "Passing"]);
    let kind = *rng.pick(&["Node", "Service", "Check"]);
    let op = |id: &str| {
        let [node, id, name, status] = [node, id, name, status].map(str::to_owned);
        let record = match kind {
            "Node" => Record::Node(Arc::new(Node { name: node, id, ..Node::default() })),
            "Service" => Record::Service(Arc::new(Service { node, id, name, ..Service::default() })),
            _ => Record::Check(Arc::new(Check { node, id, name, status, ..Check::default() })),
        };
        CatalogOp { verb: verb.clone(), record }
    };
    let expected = match (&verb, kind, node, id, name) {
        (Unknown(_), ..) => Ok(Op::Refused(format!("unknown {kind} verb \"swap\""))),
        (Get | Delete | DeleteCas, "Node", _, "id", _) => Ok(Op::Catalog(op(id))),
        (_, _, "", ..) => Err(Error::MissingNode),
        (Set | Cas, "Service", _, _, "") => Err(Error::MissingServiceName),
        (Set | Cas, "Check", _, "", "") => Err(Error::UnnamedCheck),
        (Set | Cas, "Check", ..) if status == "Passing" => Err(Error::BadCheckStatus(status.to_owned())),
        (_, "Service" | "Check", _, "", _) => Ok(Op::Catalog(op(name))),
        _ => Ok(Op::Catalog(op(id))),
    };
    let expected = expected.map(|op| vec![op]).map_err(|why| vec![OpError { op: 0, what: why.to_string() }]);
    same("tables/validation", &op(id), &prepare(&[op(id).into()], |_, _| None), &expected)
}

/// Checks that deleting a node by its ID ends the node's sessions only from protocol 10 on. Servers of different
/// releases would diverge if an older version had the newer effect.
pub(super) fn check_deletion_by_id(rng: &mut Rng) -> CheckOutcome {
    let (protocol, session) = (*rng.pick(&[Protocol::V9, Protocol::V10]), SessionId(rng.uuid()));
    let mut tables = Tables::new(protocol)?;
    tables.apply(&plain_node())?;
    tables.apply(&Command::CreateSession(Box::new(plain_session(rng, session))))?;
    let record = Record::Node(Arc::new(Node { id: "ID".to_owned(), ..Node::default() }));
    tables.apply(&Command::Txn(vec![Op::Catalog(CatalogOp { verb: CatalogVerb::Delete, record })]))?;
    same("tables/deletion-by-id", &protocol, &tables.store.session_exists(session), &(protocol == Protocol::V9))
}

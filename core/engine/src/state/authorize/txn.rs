//! Authorization of transactions. If any operation is denied, the whole transaction fails before it reaches the log or
//! the store.

use super::catalog::{Judge, nodes_named_by, or_else, sees_whole_node};
use super::exec::check_lock;
use super::filter::may_read_record;
use crate::api::Error;
use crate::api::txn::{self, CatalogOp, CatalogVerb, KvOp, Op, OpError, Record, Verb};
use crate::rules::acl::Authority;
use crate::state::store::Store;
use crate::state::store::catalog::{Name, complete_record};

/// Returns an error for each operation that the caller may not perform. If the caller may not read a key or row, the
/// errors do not reveal whether it exists.
pub(crate) fn denied_ops(authority: &Authority, store: &Store, txn: &txn::Request) -> Vec<OpError> {
    if authority.may_manage() {
        return Vec::new();
    }
    let mut judge = Judge::new(authority, store);
    let denied_unless = |is_allowed: bool| (!is_allowed).then(|| Error::PermissionDenied.to_string());
    let errors = txn.ops.iter().enumerate().filter_map(|(position, op)| {
        let what = match op {
            Op::Kv(op) => denied_unless(may_operate(authority, store, op)),
            Op::Catalog(CatalogOp { verb: CatalogVerb::Get, record }) => {
                refuse_get(authority, store, record, &txn.ops[..position])
            }
            Op::Catalog(CatalogOp { verb: CatalogVerb::Unknown(verb), record }) => Some(record.unknown_verb(verb)),
            Op::Catalog(CatalogOp { verb, record }) => denied_unless(judge.operate(verb, record).is_ok()),
        };
        Some(OpError { op: position, what: what? })
    });
    errors.collect()
}

fn may_operate(authority: &Authority, store: &Store, op: &KvOp) -> bool {
    match op.verb {
        Verb::DeleteTree => authority.may_write_keys_below(&op.key),
        // Validation reports the missing key instead.
        _ if op.key.is_empty() => true,
        Verb::Lock if check_lock(authority, store, &op.key, &op.session).is_err() => false,
        // Unreadable keys are left out of the result.
        Verb::GetTree => authority.may_list_keys(&op.key),
        // Even the success or failure of a check reveals information about the key.
        Verb::Get | Verb::CheckIndex | Verb::CheckSession | Verb::CheckNotExists => authority.may_read_key(&op.key),
        Verb::Set | Verb::Cas | Verb::Lock | Verb::Unlock | Verb::Delete | Verb::DeleteCas | Verb::Unknown(_) => {
            authority.may_write_key(&op.key)
        }
        Verb::GetOrEmpty => authority.may_read_key(&op.key),
    }
}

/// Authorizes a catalog read in a transaction. Returns an error message, or `None` if the read is allowed. A row that
/// the caller may not see is reported as missing.
fn refuse_get(authority: &Authority, store: &Store, record: &Record, earlier: &[Op]) -> Option<String> {
    // Validation reports a record without a node.
    let record = complete_record(&CatalogVerb::Get, record).ok()?;
    let node = record.node();
    if !node.is_empty() && !authority.may_read_node(node) {
        return Some(Error::PermissionDenied.to_string());
    }
    let stored = match &record {
        Record::Node(_) if !node.is_empty() => return None,
        Record::Node(by_id) => {
            nodes_named_by(store, by_id).map(|stored| authority.may_read_node(&stored.name)).reduce(|a, b| a && b)
        }
        _ if sees_whole_node(authority, node) => return None,
        Record::Service(service) => {
            store.service(node, &service.id).map(|stored| may_read_record(authority, &Record::Service(stored.clone())))
        }
        Record::Check(check) => {
            store.check(node, &check.id).map(|stored| may_read_record(authority, &Record::Check(stored.clone())))
        }
    };
    let is_visible = stored.unwrap_or_else(|| earlier.iter().any(|op| writes(op, &record)));
    (!is_visible).then(|| format!("{record} doesn't exist"))
}

/// Returns whether an operation writes the row that `wanted` identifies.
fn writes(op: &Op, wanted: &Record) -> bool {
    let Op::Catalog(CatalogOp { verb: CatalogVerb::Set | CatalogVerb::Cas, record }) = op else { return false };
    let (id, wanted_id) = match (record, wanted) {
        (Record::Node(node), Record::Node(wanted)) => return node.id.eq_ignore_ascii_case(&wanted.id),
        (Record::Service(service), Record::Service(wanted)) => (or_else(&service.id, &service.name), &wanted.id),
        (Record::Check(check), Record::Check(wanted)) => (or_else(&check.id, &check.name), &wanted.id),
        _ => return false,
    };
    (Name::of(record.node()), Name::of(id)) == (Name::of(wanted.node()), Name::of(wanted_id))
}

/// Merges a transaction's errors and denials in operation order. A denial replaces any other error of the same
/// operation.
pub(crate) fn merge(mut faults: Vec<OpError>, denied: Vec<OpError>) -> Vec<OpError> {
    faults.retain(|fault| denied.iter().all(|denied| denied.op != fault.op));
    faults.extend(denied);
    faults.sort_by_key(|fault| fault.op);
    faults
}

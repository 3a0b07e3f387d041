//! Matches committed key changes with the requests that may have caused them.

use bytes::Bytes;
use lictor_core::api::{Request, kv, txn};

/// The effect that a write has if it is applied.
#[derive(Debug)]
pub(crate) enum Effect {
    Put(Bytes, Bytes),
    Delete(Bytes),
    DeleteTree(Bytes),
}

impl Effect {
    /// Returns the effects of a request on keys.
    pub(crate) fn of(request: &Request) -> Vec<Self> {
        let of_op = |op: &txn::KvOp| match op.verb {
            txn::Verb::Set | txn::Verb::Cas | txn::Verb::Lock | txn::Verb::Unlock => {
                Some(Self::Put(op.key.clone(), op.value.clone()))
            }
            txn::Verb::Delete | txn::Verb::DeleteCas => Some(Self::Delete(op.key.clone())),
            txn::Verb::DeleteTree => Some(Self::DeleteTree(op.key.clone())),
            _ => None,
        };
        match request {
            Request::Kv(kv::Request::Put { key, value, .. }) => vec![Self::Put(key.clone(), value.clone())],
            Request::Kv(kv::Request::PutWithTtl(put)) => vec![Self::Put(put.key.clone(), put.value.clone())],
            Request::Kv(kv::Request::Delete { key, .. }) => vec![Self::Delete(key.clone())],
            Request::Kv(kv::Request::DeleteTree { prefix }) => vec![Self::DeleteTree(prefix.clone())],
            Request::Txn(txn) => txn.ops.iter().filter_map(txn::Op::on_key).filter_map(of_op).collect(),
            _ => Vec::new(),
        }
    }

    /// Returns whether this effect could have set `key` to `value`. A `value` of `None` means that the key was deleted.
    pub(crate) fn explains(&self, key: &Bytes, value: Option<&Bytes>) -> bool {
        match self {
            Self::Put(own, written) => own == key && value == Some(written),
            Self::Delete(own) => own == key && value.is_none(),
            Self::DeleteTree(prefix) => key.starts_with(prefix) && value.is_none(),
        }
    }
}

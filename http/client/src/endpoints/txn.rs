//! Transactions, which apply several operations on keys and the catalog atomically.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use lictor_types::objects::{Check, Node, Service, TxnOutcome};
use serde::Serialize;

use crate::client::Client;
use crate::error::Result;

impl Client {
    /// Applies all operations atomically, or none of them.
    ///
    /// A failed condition is not an error: check [`TxnOutcome::is_committed`].
    pub async fn txn(&self, ops: impl IntoIterator<Item = Op>) -> Result<TxnOutcome> {
        let request = self.put("txn").json(&ops.into_iter().collect::<Vec<_>>());
        request.send().await?.json_despite(StatusCode::CONFLICT)
    }
}

/// One operation of a transaction. If it fails, the transaction is rolled back.
#[derive(Clone, Debug, Serialize)]
#[must_use]
pub struct Op(Target);

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all_fields = "PascalCase")]
enum Target {
    #[serde(rename = "KV")]
    Kv(KvOp),
    Node {
        verb: Verb,
        node: Box<Node>,
    },
    Service {
        verb: Verb,
        node: String,
        service: Box<Service>,
    },
    Check {
        verb: Verb,
        check: Box<Check>,
    },
}

#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct KvOp {
    verb: &'static str,
    key: String,
    /// The value in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    flags: u64,
    index: u64,
    session: String,
}

impl KvOp {
    fn new(verb: &'static str, key: &str) -> Self {
        Self { verb, key: key.to_owned(), ..Self::default() }
    }

    fn write(verb: &'static str, key: &str, value: impl AsRef<[u8]>) -> Self {
        Self { value: Some(STANDARD.encode(value)), ..Self::new(verb, key) }
    }
}

/// The action of an operation on a node, service instance or check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Verb {
    /// Reads the object.
    Get,
    /// Writes the object.
    Set,
    /// Writes the object if its `modify_index` matches that of the stored object.
    Cas,
    /// Deletes the object.
    Delete,
    /// Deletes the object if its `modify_index` matches that of the stored object.
    DeleteCas,
}

impl Op {
    /// Writes a key.
    pub fn set(key: &str, value: impl AsRef<[u8]>) -> Self {
        Self(Target::Kv(KvOp::write("set", key, value)))
    }

    /// Writes a key. Fails unless the key has this `modify_index`. If `modify_index` is 0, the key must not exist.
    pub fn cas(key: &str, value: impl AsRef<[u8]>, modify_index: u64) -> Self {
        Self(Target::Kv(KvOp { index: modify_index, ..KvOp::write("cas", key, value) }))
    }

    /// Writes a key and acquires its lock. Fails if another session holds the lock.
    pub fn lock(key: &str, value: impl AsRef<[u8]>, session: &str) -> Self {
        Self(Target::Kv(KvOp { session: session.to_owned(), ..KvOp::write("lock", key, value) }))
    }

    /// Writes a key and releases its lock. Fails unless `session` holds the lock.
    pub fn unlock(key: &str, value: impl AsRef<[u8]>, session: &str) -> Self {
        Self(Target::Kv(KvOp { session: session.to_owned(), ..KvOp::write("unlock", key, value) }))
    }

    /// Reads a key. Fails if it does not exist.
    pub fn get(key: &str) -> Self {
        Self(Target::Kv(KvOp::new("get", key)))
    }

    /// Reads a key. If the key does not exist, the result has no value, and the result's indexes are 0.
    pub fn get_or_empty(key: &str) -> Self {
        Self(Target::Kv(KvOp::new("get-or-empty", key)))
    }

    /// Reads all keys that start with `prefix`.
    pub fn get_tree(prefix: &str) -> Self {
        Self(Target::Kv(KvOp::new("get-tree", prefix)))
    }

    /// Fails unless the key has this `modify_index`.
    pub fn check_index(key: &str, modify_index: u64) -> Self {
        Self(Target::Kv(KvOp { index: modify_index, ..KvOp::new("check-index", key) }))
    }

    /// Fails unless `session` holds the key's lock.
    pub fn check_session(key: &str, session: &str) -> Self {
        Self(Target::Kv(KvOp { session: session.to_owned(), ..KvOp::new("check-session", key) }))
    }

    /// Fails if the key exists.
    pub fn check_not_exists(key: &str) -> Self {
        Self(Target::Kv(KvOp::new("check-not-exists", key)))
    }

    /// Deletes a key.
    pub fn delete(key: &str) -> Self {
        Self(Target::Kv(KvOp::new("delete", key)))
    }

    /// Deletes all keys that start with `prefix`.
    pub fn delete_tree(prefix: &str) -> Self {
        Self(Target::Kv(KvOp::new("delete-tree", prefix)))
    }

    /// Deletes a key. Fails unless the key's modify index equals `modify_index`.
    pub fn delete_cas(key: &str, modify_index: u64) -> Self {
        Self(Target::Kv(KvOp { index: modify_index, ..KvOp::new("delete-cas", key) }))
    }

    /// Sets the flags to store with the key. Operations that do not write a key ignore the flags.
    pub fn flags(mut self, flags: u64) -> Self {
        if let Target::Kv(op) = &mut self.0 {
            op.flags = flags;
        }
        self
    }

    /// Reads, writes or deletes a node.
    pub fn node(verb: Verb, node: Node) -> Self {
        Self(Target::Node { verb, node: Box::new(node) })
    }

    /// Reads, writes or deletes a service instance on `node`.
    pub fn service(verb: Verb, node: &str, service: Service) -> Self {
        Self(Target::Service { verb, node: node.to_owned(), service: Box::new(service) })
    }

    /// Reads, writes or deletes a check.
    pub fn check(verb: Verb, check: Check) -> Self {
        Self(Target::Check { verb, check: Box::new(check) })
    }
}

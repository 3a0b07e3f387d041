//! Transactions, which apply several operations on keys and on the catalog atomically (`PUT /v1/txn`).

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::catalog::{Check, Node, Service};
use super::kv::{Entry, Key};
use super::object::{Object, id_or_name};
use super::{ReadMeta, ReadOptions, describe};
use crate::id::Index;

/// A transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The operations, in execution order. Their number is limited by [`crate::config::Limits::txn_ops`].
    pub ops: Vec<Op>,
    /// The consistency mode of a read-only transaction. A transaction never blocks.
    pub read: ReadOptions,
}

describe! {
    Request;
    // The outcome lists the denied operations.
    "txn": Self { ops, read } =>
        kind: if ops.iter().all(Op::is_read_only) { Read(Table, read) } else { Write }, need: Token,
        objects: ops.iter().map(Op::object), path: at("txn", "");
}

impl Request {
    /// Returns the prefixes of the `get-tree` operations.
    pub(crate) fn trees(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.ops.iter().filter_map(Op::on_key).filter(|op| op.verb == Verb::GetTree).map(|op| &op.key[..])
    }
}

/// An operation in a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// An operation on a key.
    Kv(KvOp),
    /// An operation on a node, service or check.
    Catalog(CatalogOp),
}

impl Op {
    /// Returns the key operation, or `None` if this is a catalog operation.
    #[must_use]
    pub const fn on_key(&self) -> Option<&KvOp> {
        match self {
            Self::Kv(op) => Some(op),
            Self::Catalog(_) => None,
        }
    }

    fn is_read_only(&self) -> bool {
        match self {
            Self::Kv(op) => op.verb.is_read_only(),
            Self::Catalog(op) => op.verb == CatalogVerb::Get,
        }
    }

    fn object(&self) -> Object<'_> {
        let on_node = |kind, node: &str, name: &str| Object::owned(kind, format!("{node}/{name}"));
        match self {
            Self::Kv(KvOp { verb: verb @ (Verb::GetTree | Verb::DeleteTree), key, .. }) => {
                Object::prefix(key).with_verb(verb.name())
            }
            Self::Kv(op) => Object::key(&op.key).with_verb(op.verb.name()),
            Self::Catalog(op) => match &op.record {
                Record::Node(node) => Object::new("node", id_or_name(&node.name, &node.id)),
                Record::Service(it) => on_node("service", &it.node, id_or_name(&it.id, &it.name)),
                Record::Check(it) => on_node("check", &it.node, id_or_name(&it.id, &it.name)),
            }
            .with_verb(op.verb.name()),
        }
    }
}

impl From<KvOp> for Op {
    fn from(op: KvOp) -> Self {
        Self::Kv(op)
    }
}

impl From<CatalogOp> for Op {
    fn from(op: CatalogOp) -> Self {
        Self::Catalog(op)
    }
}

/// An operation on a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvOp {
    /// The type of operation.
    pub verb: Verb,
    /// The key, or the prefix for a tree operation.
    pub key: Key,
    /// The value to write.
    pub value: Bytes,
    /// The flags to write.
    pub flags: u64,
    /// The expected modify index, for conditional operations.
    pub index: Index,
    /// The session ID for lock operations, as unparsed client input.
    pub session: String,
}

/// The type of an operation on a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verb {
    /// Writes the key.
    Set,
    /// Writes the key if it has the given modify index. An index of 0 means that the key must not exist.
    Cas,
    /// Writes the key and acquires its lock. Fails if another session holds the lock.
    Lock,
    /// Writes the key and releases its lock. Fails if the session does not hold the lock.
    Unlock,
    /// Reads the key. Fails if the key does not exist.
    Get,
    /// Reads all keys with a prefix.
    GetTree,
    /// Fails unless the key has the given modify index.
    CheckIndex,
    /// Fails unless the session holds the key's lock.
    CheckSession,
    /// Fails if the key exists.
    CheckNotExists,
    /// Deletes the key. Deleting a missing key succeeds.
    Delete,
    /// Deletes all keys with a prefix.
    DeleteTree,
    /// Deletes the key if it has the given modify index. Fails otherwise.
    DeleteCas,
    /// An unknown verb. The operation always fails.
    Unknown(String),
    /// Reads the key. If the key does not exist, the result is an empty entry. That entry has the key's name, no value,
    /// and 0 in all numeric fields.
    GetOrEmpty,
}

impl Verb {
    /// All verbs with their names.
    const NAMES: [(&str, Self); 13] = [
        ("set", Self::Set),
        ("cas", Self::Cas),
        ("lock", Self::Lock),
        ("unlock", Self::Unlock),
        ("get", Self::Get),
        ("get-or-empty", Self::GetOrEmpty),
        ("get-tree", Self::GetTree),
        ("check-index", Self::CheckIndex),
        ("check-session", Self::CheckSession),
        ("check-not-exists", Self::CheckNotExists),
        ("delete", Self::Delete),
        ("delete-tree", Self::DeleteTree),
        ("delete-cas", Self::DeleteCas),
    ];

    /// Parses a verb.
    #[must_use]
    pub fn named(name: &str) -> Self {
        let known = Self::NAMES.into_iter().find(|(known, _)| *known == name);
        known.map_or_else(|| Self::Unknown(name.to_owned()), |(_, verb)| verb)
    }

    fn name(&self) -> &'static str {
        Self::NAMES.into_iter().find(|(_, verb)| verb == self).map_or("unknown", |(name, _)| name)
    }

    /// Returns whether the operation is read-only.
    #[must_use]
    pub const fn is_read_only(&self) -> bool {
        matches!(
            self,
            Self::Get | Self::GetOrEmpty | Self::GetTree | Self::CheckIndex | Self::CheckSession | Self::CheckNotExists
        )
    }
}

/// An operation on the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogOp {
    /// The type of operation.
    pub verb: CatalogVerb,
    /// The record to write. For a read or a deletion, this record only identifies the target. Conditional operations
    /// use the record's modify index as the expected index.
    pub record: Record,
}

/// The type of an operation on the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogVerb {
    /// Reads the record. Fails if the record does not exist.
    Get,
    /// Writes the record.
    Set,
    /// Writes the record if it has the given modify index. An index of 0 means that the record must not exist.
    Cas,
    /// Deletes the record and all records that depend on it. Deleting a missing record succeeds.
    Delete,
    /// Deletes the record if it has the given modify index, and fails otherwise.
    DeleteCas,
    /// An unknown verb. The operation always fails.
    Unknown(String),
}

impl CatalogVerb {
    const NAMES: [(&str, Self); 5] = [
        ("get", Self::Get),
        ("set", Self::Set),
        ("cas", Self::Cas),
        ("delete", Self::Delete),
        ("delete-cas", Self::DeleteCas),
    ];

    /// Parses a verb.
    #[must_use]
    pub fn named(name: &str) -> Self {
        let known = Self::NAMES.into_iter().find(|(known, _)| *known == name);
        known.map_or_else(|| Self::Unknown(name.to_owned()), |(_, verb)| verb)
    }

    fn name(&self) -> &'static str {
        Self::NAMES.into_iter().find(|(_, verb)| verb == self).map_or("unknown", |(name, _)| name)
    }
}

/// A record in the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// A node, identified by its name. If the name is empty, the ID identifies the node.
    Node(Arc<Node>),
    /// A service on a node.
    Service(Arc<Service>),
    /// A check of a node or service.
    Check(Arc<Check>),
}

/// The result of a transaction. The transaction was applied if and only if `faults` is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The results, in the order of the operations. A tree read yields any number of results, and some operations yield
    /// none.
    pub results: Vec<OpResult>,
    /// The errors of all operations that failed, in order.
    pub faults: Vec<OpError>,
    /// The read metadata, or `None` if the transaction writes. The metadata is included in the response body.
    pub read: Option<ReadMeta>,
}

/// A result of one operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpResult {
    /// The result of an operation on a key.
    Kv {
        /// The entry after the operation.
        entry: Arc<Entry>,
        /// Whether the response includes the value. A value that was just written is not echoed back.
        with_value: bool,
    },
    /// The catalog record after the operation.
    Catalog(Record),
}

impl OpResult {
    /// Returns the key's entry, or `None` if this is a catalog result.
    #[must_use]
    pub const fn entry(&self) -> Option<&Arc<Entry>> {
        match self {
            Self::Kv { entry, .. } => Some(entry),
            Self::Catalog(_) => None,
        }
    }
}

/// The error of one operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpError {
    /// The zero-based position of the failed operation.
    pub op: usize,
    /// The error message, in Consul's wording.
    pub what: String,
}

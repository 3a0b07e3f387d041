//! Transactions: several operations on keys and on the catalog that all take place or none of them (`PUT /v1/txn`).

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::catalog::{Check, Node, Service};
use super::kv::{Entry, Key};
use super::{ReadMeta, ReadOptions};
use crate::id::Index;

/// A transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The operations in their order, at most [`crate::config::Limits::txn_ops`].
    pub ops: Vec<Op>,
    /// The consistency, if all operations only read. Never blocks.
    pub read: ReadOptions,
}

impl Request {
    /// Returns whether all operations only read.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        is_read_only(&self.ops)
    }
}

pub(super) fn is_read_only(ops: &[Op]) -> bool {
    ops.iter().all(|op| match op {
        Op::Kv(op) => op.verb.is_read_only(),
        Op::Catalog(op) => op.verb == CatalogVerb::Get,
    })
}

/// An operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// On a key.
    Kv(KvOp),
    /// On a node, service or check.
    Catalog(CatalogOp),
}

impl Op {
    /// Returns the operation on a key; `None` if it is one on the catalog.
    #[must_use]
    pub const fn on_key(&self) -> Option<&KvOp> {
        match self {
            Self::Kv(op) => Some(op),
            Self::Catalog(_) => None,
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
    /// The key, or the prefix of a tree.
    pub key: Key,
    /// The value to write.
    pub value: Bytes,
    /// The flags to write.
    pub flags: u64,
    /// The modify index that a condition demands.
    pub index: Index,
    /// The session of a lock, as the client gave it.
    pub session: String,
}

/// The type of an operation on a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verb {
    /// Writes the key.
    Set,
    /// Writes the key if it has the given modify index; 0 means that it must not exist.
    Cas,
    /// Writes the key and acquires its lock; fails if another session holds it.
    Lock,
    /// Writes the key and releases its lock; fails if the session does not hold it.
    Unlock,
    /// Reads the key; fails if it does not exist.
    Get,
    /// Reads all keys with a prefix.
    GetTree,
    /// Fails unless the key has the given modify index.
    CheckIndex,
    /// Fails unless the session holds the key's lock.
    CheckSession,
    /// Fails if the key exists.
    CheckNotExists,
    /// Deletes the key; a missing one counts as deleted.
    Delete,
    /// Deletes all keys with a prefix.
    DeleteTree,
    /// Deletes the key if it has the given modify index, else fails.
    DeleteCas,
    /// An unknown verb, which fails.
    Unknown(String),
    /// Reads the key. If the key does not exist, the result has the key's name, no value, and 0 for all numbers.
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

    /// Returns whether the operation only reads.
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
    /// What to write, or the names of what to read or delete. Its modify index is the one that a condition demands.
    pub record: Record,
}

/// The type of an operation on the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogVerb {
    /// Reads the record; fails if it does not exist.
    Get,
    /// Writes the record.
    Set,
    /// Writes the record if it has the given modify index; 0 means that it must not exist.
    Cas,
    /// Deletes the record with all that belongs to it; a missing one counts as deleted.
    Delete,
    /// Deletes the record if it has the given modify index, else fails.
    DeleteCas,
    /// An unknown verb, which fails.
    Unknown(String),
}

impl CatalogVerb {
    /// Parses a verb.
    #[must_use]
    pub fn named(name: &str) -> Self {
        match name {
            "get" => Self::Get,
            "set" => Self::Set,
            "cas" => Self::Cas,
            "delete" => Self::Delete,
            "delete-cas" => Self::DeleteCas,
            _ => Self::Unknown(name.to_owned()),
        }
    }
}

/// A record of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// A node, named by its name or else by its ID.
    Node(Arc<Node>),
    /// A service on a node.
    Service(Arc<Service>),
    /// A check of a node or service.
    Check(Arc<Check>),
}

/// The result of a transaction. It took place if and only if there are no faults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The results of the operations in order. A tree has any number of entries; some operations have none.
    pub results: Vec<OpResult>,
    /// The errors of all operations that failed, in order.
    pub faults: Vec<OpError>,
    /// The metadata of a read-only transaction, for its body; `None` for one that writes.
    pub read: Option<ReadMeta>,
}

/// A result of one operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpResult {
    /// A key.
    Kv {
        /// The entry after the operation.
        entry: Arc<Entry>,
        /// Whether the reply includes the value. A value that was just written is not repeated.
        with_value: bool,
    },
    /// A record of the catalog after the operation.
    Catalog(Record),
}

impl OpResult {
    /// Returns the key's entry; `None` if the result is no key.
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
    /// The operation's position, from 0.
    pub op: usize,
    /// The reason, in Consul's words.
    pub what: String,
}

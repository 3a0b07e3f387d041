//! Transactions: several operations on keys and the catalog that are applied atomically at one index.
//!
//! A transaction runs on cheap clones of the key-value table and the catalog. The clones replace the originals only if
//! no operation fails. Each operation sees the effects of the earlier ones. All operations run even after a failure, so
//! that every error is reported.
//!
//! The store decides whether a transaction commits, with two exceptions. As in Consul, [`prepare`] rejects the
//! following transactions before they reach the log:
//!
//! - A transaction that is invalid regardless of the store's state.
//! - A transaction that hits a lock delay, because evaluating a delay requires a clock.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use lictor_base::codec;
use serde::{Deserialize, Serialize};

use super::catalog::{Catalog, Name, Topics, complete_record};
use super::copy_on_write::CopyOnWrite;
use super::kv::{self, Mode, Refusal, Table};
use super::rows::{Fields, Row};
use super::session::Sessions;
use super::{Applied, QueryResult, Store, StoreChange, done, legacy};
use crate::api::kv::{Entry, Key};
use crate::api::txn::{self, CatalogOp, CatalogVerb, KvOp, OpError, OpResult, Outcome, Verb};
use crate::api::{Error, Response};
use crate::id::{Index, SessionId, UuidError};
use crate::protocol::Protocol;

/// The maximum size of a transaction's results in bytes. An operation that would exceed it fails.
const MAX_RESULT_BYTES: usize = 32 << 20;

/// The maximum overhead of one entry in the results, in bytes. This excludes the entry's key and value.
const ENTRY_BYTES: usize = 128;

/// A transaction operation in the form that the log stores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Applies a write command, and fails if the command's condition does not hold.
    Write(kv::Command),
    /// Reads a key, and fails if it does not exist.
    Get(Key),
    /// Reads all keys with a prefix.
    GetTree(Key),
    /// Fails unless the key has this modify index.
    CheckIndex {
        /// The key.
        key: Key,
        /// The expected modify index.
        index: Index,
    },
    /// Checks that `session` holds the key's lock. If `session` is empty, checks that the key is unlocked.
    CheckSession {
        /// The key.
        key: Key,
        /// The expected holder's ID, as sent by the client.
        session: String,
    },
    /// Fails if the key exists.
    CheckNotExists(Key),
    /// Fails with this error.
    Refused(String),
    /// Reads or changes a catalog record.
    Catalog(CatalogOp),
    /// Reads a key, or an empty entry if the key does not exist.
    GetOrEmpty(Key),
}

/// Converts a transaction's operations to the form that is stored in the log.
///
/// Calls `lock` for each attempt to lock a key. The callback returns the put mode to use, or `None` if the key has a
/// lock delay.
///
/// # Errors
/// Returns one error for each operation that is invalid or blocked by a lock delay. The validation covers only problems
/// that do not depend on the store's state.
pub fn prepare(ops: &[txn::Op], lock: impl Fn(&Key, SessionId) -> Option<Mode>) -> Result<Vec<Op>, Vec<OpError>> {
    let (mut prepared, mut faults) = (Vec::with_capacity(ops.len()), Vec::new());
    for (position, op) in ops.iter().enumerate() {
        match prepare_one(op, &lock) {
            Ok(op) => prepared.push(op),
            Err(what) => faults.push(OpError { op: position, what }),
        }
    }
    if faults.is_empty() { Ok(prepared) } else { Err(faults) }
}

fn prepare_one(op: &txn::Op, lock: impl Fn(&Key, SessionId) -> Option<Mode>) -> Result<Op, String> {
    match op {
        txn::Op::Kv(op) => prepare_kv(op, lock),
        txn::Op::Catalog(CatalogOp { verb: CatalogVerb::Unknown(verb), record }) => {
            Ok(Op::Refused(record.unknown_verb(verb)))
        }
        txn::Op::Catalog(CatalogOp { verb, record }) => {
            let record = complete_record(verb, record).map_err(|why| why.to_string())?;
            Ok(Op::Catalog(CatalogOp { verb: verb.clone(), record }))
        }
    }
}

fn prepare_kv(op: &KvOp, lock: impl Fn(&Key, SessionId) -> Option<Mode>) -> Result<Op, String> {
    let KvOp { verb, key, value, flags, index, session } = op;
    if key.is_empty() && *verb != Verb::DeleteTree {
        return Err("Must provide key".to_owned());
    }
    let refused = |error: &Error| Ok(Op::Refused(error.to_string()));
    let key = key.clone();
    let put = |key, mode| Ok(Op::Write(kv::Command::Put { key, value: value.clone(), flags: *flags, mode }));
    match verb {
        Verb::Set => put(key, Mode::Set),
        Verb::Cas => put(key, Mode::Cas(*index)),
        Verb::Lock | Verb::Unlock if session.is_empty() => refused(&Error::MissingSession),
        Verb::Lock => match session.parse() {
            Err(why) => refused(&UuidError::into(why)),
            Ok(session) => match lock(&key, session) {
                None => Err(reason(&key, false, Refusal::Delayed)),
                Some(mode) => put(key, mode),
            },
        },
        Verb::Unlock => match SessionId::parse(session) {
            // An invalid session ID cannot hold the lock.
            None => Ok(Op::Refused(reason(&key, false, Refusal::NotHeld))),
            Some(session) => put(key, Mode::Unlock(session)),
        },
        Verb::Get => Ok(Op::Get(key)),
        Verb::GetOrEmpty => Ok(Op::GetOrEmpty(key)),
        Verb::GetTree => Ok(Op::GetTree(key)),
        Verb::CheckIndex => Ok(Op::CheckIndex { key, index: *index }),
        Verb::CheckSession => {
            // Normalize the ID, because it is compared with the holder's lowercase ID.
            let session = SessionId::parse(session).map_or_else(|| session.clone(), |session| session.to_string());
            Ok(Op::CheckSession { key, session })
        }
        Verb::CheckNotExists => Ok(Op::CheckNotExists(key)),
        Verb::Delete => Ok(Op::Write(kv::Command::Delete { key, cas: None })),
        Verb::DeleteCas => Ok(Op::Write(kv::Command::Delete { key, cas: Some(*index) })),
        Verb::DeleteTree => Ok(Op::Write(kv::Command::DeleteTree { prefix: key })),
        Verb::Unknown(verb) => Ok(Op::Refused(format!("unknown KV verb {}", quoted(verb.as_bytes())))),
    }
}

impl Store {
    /// Applies a transaction.
    pub(super) fn transact(&mut self, index: Index, ops: Vec<Op>) -> Applied {
        let written = ops.iter().filter_map(|op| match op {
            Op::Catalog(op) if op.verb != CatalogVerb::Get => Some(Name::of(op.record.node())),
            _ => None,
        });
        let mut affected: BTreeSet<_> =
            written.flat_map(|node| self.sessions.of_node(&node).collect::<Vec<_>>()).collect();
        let deletes_by_id =
            |op: &Op| matches!(op, Op::Catalog(op) if op.verb != CatalogVerb::Get && op.record.node().is_empty());
        if legacy::deletion_by_id_ends_sessions(self.protocol) && ops.iter().any(deletes_by_id) {
            affected.extend(self.sessions.iter().map(|session| session.id));
        }
        let mut draft = Draft::of(self, index);
        let outcome = draft.run(ops);
        if !outcome.faults.is_empty() {
            return Applied { response: Ok(Response::Txn(outcome)), touched: Vec::new() };
        }
        let Draft { table, mut catalog, mut changes, topics, .. } = draft;
        if !topics.is_empty() {
            catalog.set_modify_indexes(index, &topics);
            self.catalog = catalog;
        }
        self.kv = table;
        let Applied { touched, .. } = done(self.end_invalid_sessions(index, affected), topics);
        changes.extend(touched);
        let mut seen = BTreeSet::new();
        changes.retain(|change| !matches!(change, StoreChange::Key(key) if !seen.insert(key.clone())));
        Applied { response: Ok(Response::Txn(outcome)), touched: changes }
    }

    /// Answers a read-only transaction, which never blocks. Returns `None` if the transaction writes.
    pub(super) fn query_txn(&self, request: &txn::Request) -> Option<QueryResult> {
        if !request.is_read() {
            return None;
        }
        let outcome = match prepare(&request.ops, |_, _| None) {
            Err(faults) => Outcome { faults, ..Outcome::default() },
            Ok(ops) => Draft::of(self, self.visible_index()).run(ops),
        };
        let reads_catalog = request.ops.iter().any(|op| matches!(op, txn::Op::Catalog(_)));
        let catalog = if reads_catalog { self.catalog.changed() } else { Index(0) };
        let index = self.kv.changed().max(catalog).max(self.restored_at).max(Index(1));
        Some(QueryResult { index, changed: Index(u64::MAX), reply: Ok(Response::Txn(outcome)) })
    }
}

/// The working copy of the store that a running transaction modifies.
struct Draft<'a> {
    table: Table,
    catalog: CopyOnWrite<Catalog>,
    active_protocol: Protocol,
    sessions: &'a Sessions,
    index: Index,
    changes: Vec<StoreChange>,
    topics: Topics,
    results: Results,
}

impl<'a> Draft<'a> {
    fn of(store: &'a Store, index: Index) -> Self {
        Self {
            table: store.kv.clone(),
            catalog: store.catalog.clone(),
            active_protocol: store.protocol,
            sessions: &store.sessions,
            index,
            changes: Vec::new(),
            topics: Topics::new(),
            results: Results::default(),
        }
    }

    /// Runs all operations, and returns their results.
    fn run(&mut self, ops: Vec<Op>) -> Outcome {
        let mut faults = Vec::new();
        for (position, op) in ops.into_iter().enumerate() {
            if let Err(what) = self.run_op(op) {
                faults.push(OpError { op: position, what });
            }
        }
        let results = std::mem::take(&mut self.results.list);
        Outcome { results: if faults.is_empty() { results } else { Vec::new() }, faults, read: None }
    }

    fn run_op(&mut self, op: Op) -> Result<(), String> {
        match op {
            Op::Write(command) => self.write(command),
            Op::Get(key) => {
                let entry = self.table.entry(&key).ok_or_else(|| format!("key {} doesn't exist", quoted(&key)))?;
                self.results.add(&entry)
            }
            Op::GetOrEmpty(key) => match self.table.entry(&key) {
                Some(entry) => self.results.add(&entry),
                None => self.results.add_empty(key),
            },
            Op::GetTree(prefix) => self.table.entries_under(&prefix).try_for_each(|entry| self.results.add(&entry)),
            Op::CheckIndex { key, index } => {
                let quoted_key = || quoted(&key);
                let entry = self.table.entry(&key);
                let entry =
                    entry.ok_or_else(|| format!("failed to check index, key {} doesn't exist", quoted_key()))?;
                let current = entry.modify_index;
                if current != index {
                    return Err(format!(
                        "failed index check for key {}, current modify index {current} != {index}",
                        quoted_key()
                    ));
                }
                self.results.add_without_value(&entry)
            }
            Op::CheckSession { key, session } => {
                let quoted_key = || quoted(&key);
                let entry = self.table.entry(&key);
                let entry =
                    entry.ok_or_else(|| format!("failed to check session, key {} doesn't exist", quoted_key()))?;
                let current = entry.session.map_or_default(|holder| holder.to_string());
                if current != session {
                    let expected = quoted(session.as_bytes());
                    return Err(format!(
                        "failed session check for key {}, current session \"{current}\" != {expected}",
                        quoted_key()
                    ));
                }
                self.results.add_without_value(&entry)
            }
            Op::CheckNotExists(key) => match self.table.entry(&key) {
                Some(_) => Err(format!("key {} exists", quoted(&key))),
                None => Ok(()),
            },
            Op::Refused(what) => Err(what),
            Op::Catalog(CatalogOp { verb, record }) => {
                match self.catalog.operate(self.index, &verb, &record, self.active_protocol, &mut self.topics)? {
                    Some(record) => self.results.push(OpResult::Catalog(record)),
                    None => Ok(()),
                }
            }
        }
    }

    fn write(&mut self, command: kv::Command) -> Result<(), String> {
        let (key, deletes) = match &command {
            kv::Command::Put { key, .. } => (key.clone(), false),
            kv::Command::Delete { key, .. } | kv::Command::DeleteTree { prefix: key } => (key.clone(), true),
        };
        match self.table.write(self.index, command, self.sessions, self.active_protocol, &mut self.changes) {
            Ok(()) if deletes => Ok(()),
            Ok(()) => self.results.add_without_value(&self.table.entry(&key).expect("the key was just written")),
            Err(refusal) => Err(reason(&key, deletes, refusal)),
        }
    }
}

/// The results of a transaction's operations, limited to [`MAX_RESULT_BYTES`].
#[derive(Debug, Default)]
struct Results {
    list: Vec<OpResult>,
    bytes: usize,
}

impl Results {
    fn add(&mut self, row: &Row<'_>) -> Result<(), String> {
        self.push(OpResult::Kv { entry: Arc::new(row.entry()), with_value: true })
    }

    /// Adds an entry without copying its value.
    fn add_without_value(&mut self, entry: &Fields<'_>) -> Result<(), String> {
        self.push(OpResult::Kv { entry: Arc::new(entry.without_value()), with_value: false })
    }

    /// Adds an empty entry for a missing key.
    fn add_empty(&mut self, key: Key) -> Result<(), String> {
        let entry = Entry {
            key,
            value: Bytes::new(),
            flags: 0,
            create_index: Index(0),
            modify_index: Index(0),
            lock_index: 0,
            session: None,
        };
        self.push(OpResult::Kv { entry: Arc::new(entry), with_value: true })
    }

    fn push(&mut self, result: OpResult) -> Result<(), String> {
        self.bytes += match &result {
            OpResult::Kv { entry, .. } => ENTRY_BYTES + entry.key.len() + entry.value.len(),
            OpResult::Catalog(record) => codec::size(record),
        };
        if self.bytes > MAX_RESULT_BYTES {
            return Err(format!("the results of the transaction exceed {MAX_RESULT_BYTES} bytes"));
        }
        self.list.push(result);
        Ok(())
    }
}

/// Returns Consul's error text for a rejected operation.
fn reason(key: &[u8], deletes: bool, refusal: Refusal) -> String {
    let quoted_key = quoted(key);
    match refusal {
        Refusal::Stale if deletes => format!("failed to delete key {quoted_key}, index is stale"),
        Refusal::Stale => format!("failed to set key {quoted_key}, index is stale"),
        Refusal::NoSession(session) => Error::InvalidSession(session.to_string()).to_string(),
        Refusal::Held => format!("failed to lock key {quoted_key}, lock is already held"),
        Refusal::Delayed => format!("failed to lock key {quoted_key} due to lock delay"),
        Refusal::NotHeld => {
            format!("failed to unlock key {quoted_key}, lock isn't held, or is held by another session")
        }
    }
}

/// Quotes a string as Go does. Invalid UTF-8 is escaped byte by byte.
fn quoted(text: &[u8]) -> String {
    let mut quoted_key = String::with_capacity(text.len() + 2);
    quoted_key.push('"');
    for chunk in text.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' => quoted_key.push_str("\\\""),
                '\\' => quoted_key.push_str("\\\\"),
                '\u{7}' => quoted_key.push_str("\\a"),
                '\u{8}' => quoted_key.push_str("\\b"),
                '\u{b}' => quoted_key.push_str("\\v"),
                '\u{c}' => quoted_key.push_str("\\f"),
                '\n' => quoted_key.push_str("\\n"),
                '\r' => quoted_key.push_str("\\r"),
                '\t' => quoted_key.push_str("\\t"),
                c if c.is_ascii_control() => quoted_key.push_str(&format!("\\x{:02x}", u32::from(c))),
                c if c.is_control() => quoted_key.push_str(&format!("\\u{:04x}", u32::from(c))),
                c => quoted_key.push(c),
            }
        }
        chunk.invalid().iter().for_each(|byte| quoted_key.push_str(&format!("\\x{byte:02x}")));
    }
    quoted_key.push('"');
    quoted_key
}

/// Formats an operation for logs and traces, without values.
impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Write(command) => command.fmt(f),
            Self::Get(key) => write!(f, "get {}", key.escape_ascii()),
            Self::GetOrEmpty(key) => write!(f, "get-or-empty {}", key.escape_ascii()),
            Self::GetTree(prefix) => write!(f, "get-tree {}", prefix.escape_ascii()),
            Self::CheckIndex { key, index } => write!(f, "check-index {} {index}", key.escape_ascii()),
            Self::CheckSession { key, session } => write!(f, "check-session {} {session:?}", key.escape_ascii()),
            Self::CheckNotExists(key) => write!(f, "check-not-exists {}", key.escape_ascii()),
            Self::Refused(what) => write!(f, "refused {what:?}"),
            Self::Catalog(CatalogOp { verb, record }) => {
                let verb = match verb {
                    CatalogVerb::Get => "get",
                    CatalogVerb::Set => "set",
                    CatalogVerb::Cas => "cas",
                    CatalogVerb::Delete => "delete",
                    CatalogVerb::DeleteCas => "delete-cas",
                    CatalogVerb::Unknown(verb) => verb,
                };
                write!(f, "{verb} {record}")
            }
        }
    }
}

#[cfg(test)]
#[path = "txn_tests.rs"]
mod tests;

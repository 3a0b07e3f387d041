//! Writes to keys: puts, locks, deletions, TTLs, transactions and rollbacks.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lictor_core::api::history::{Answer, Scope};
use lictor_core::api::kv::{Entry, Key};
use lictor_core::api::txn::{CatalogVerb, OpError, OpResult, Outcome};
use lictor_core::api::{Error, Read, ReadMeta, Reply, Response};
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::store::kv::{Command, Mode};
use lictor_core::store::txn::Op;
use lictor_core::store::{self, expiry, history};

use super::State;
use crate::catalog::same_name;
use crate::history::written_and_deleted;
use crate::txn::quoted;

/// The size limit of a transaction's results.
const MAX_RESULT_BYTES: usize = 32 << 20;
/// The size that an entry adds to the results, besides its key and value.
const ENTRY_BYTES: usize = 128;

impl State {
    pub(super) fn set_key(&mut self, key: &Key, entry: Option<Entry>) {
        let index = self.index();
        if let Some(entry) = entry {
            if self.keys.insert(key.clone(), Arc::new(Entry { modify_index: index, ..entry })).is_none() {
                self.tombstones.remove(key);
            }
        } else if self.keys.remove(key).is_some() {
            self.tombstones.insert(key.clone(), index);
        } else {
            return;
        }
        self.keys_changed = index;
        self.touched_keys.insert(key.clone());
    }

    /// Applies a write that is not part of a transaction.
    pub(super) fn write_alone(&mut self, command: &Command) -> Reply {
        match command {
            Command::Put { mode: Mode::Lock { session, .. }, .. } if !self.sessions.contains_key(session) => {
                Err(Error::InvalidSession(session.to_string()))
            }
            _ => Ok(Response::Done(self.write(command).is_ok())),
        }
    }

    /// Applies a write. If its condition does not hold, fails with the text that a transaction reports.
    fn write(&mut self, command: &Command) -> Result<(), String> {
        match command {
            Command::Put { key, value, flags, mode } => {
                let refuse = |verb, why| Err(format!("failed to {verb} key {}{why}", quoted(key)));
                let new = || Entry { create_index: self.index(), ..empty_entry(key) };
                let mut entry = self.keys.get(key).map_or_else(new, |entry| Entry::clone(entry));
                match *mode {
                    Mode::Cas(expected) if expected != entry.modify_index => return refuse("set", ", index is stale"),
                    Mode::Set | Mode::Cas(_) => entry.lock_index = 0,
                    Mode::Lock { session, .. } if !self.sessions.contains_key(&session) => {
                        return Err(format!("invalid session \"{session}\""));
                    }
                    Mode::Lock { session, .. } if entry.session.is_some_and(|holder| holder != session) => {
                        return refuse("lock", ", lock is already held");
                    }
                    Mode::Lock { judged_at, .. } if self.delays.get(key).is_some_and(|it| it.since > judged_at) => {
                        return refuse("lock", " due to lock delay");
                    }
                    Mode::Lock { session, .. } => {
                        self.delays.remove(key);
                        entry.lock_index += u64::from(entry.session.replace(session).is_none());
                    }
                    Mode::Unlock(session) if entry.session == Some(session) => entry.session = None,
                    Mode::Unlock(_) => return refuse("unlock", ", lock isn't held"),
                }
                let entry = Entry { value: value.clone(), flags: *flags, ..entry };
                // From protocol 15 on, writing the current entry again replaces only its TTL.
                if self.protocol >= Protocol::V15 && self.keys.get(key).is_some_and(|current| **current == entry) {
                    self.rewritten_keys.insert(key.clone());
                } else {
                    self.set_key(key, Some(entry));
                }
                self.ttls.remove(key);
            }
            Command::Delete { key, cas } if self.is_stale(key, *cas) => {
                return Err(format!("failed to delete key {}, index is stale", quoted(key)));
            }
            Command::Delete { key, .. } => self.delete(&Scope::Key(key.clone())),
            Command::DeleteTree { prefix } => self.delete(&Scope::Prefix(prefix.clone())),
        }
        Ok(())
    }

    /// Returns whether the check-and-set condition of a deletion fails.
    fn is_stale(&self, key: &Key, cas: Option<Index>) -> bool {
        cas.zip(self.keys.get(key)).is_some_and(|(cas, entry)| cas != entry.modify_index)
    }

    fn delete(&mut self, scope: &Scope) {
        for (key, _) in crate::history::within(&self.keys.clone(), scope) {
            self.set_key(key, None);
        }
        for (key, _) in crate::history::within(&self.ttls.clone(), scope) {
            self.ttls.remove(key);
        }
    }

    /// Returns the time until a key expires, as of the last clock reading in the log.
    pub fn time_left(&self, key: &Key) -> Option<Duration> {
        self.ttls.get(key).map(|(deadline, _)| deadline.saturating_sub(self.clock))
    }

    /// Applies a put with a TTL, or deletes expired keys.
    pub(super) fn expire(&mut self, command: &expiry::Command) -> Reply {
        // A restore replaces the clock, so a reading from before the restore means nothing.
        if let expiry::Command::Put { stamp: Some(stamp), .. } | expiry::Command::Advance { stamp, .. } = command
            && stamp.restored_at == self.restored_at
        {
            self.clock = self.clock.max(stamp.clock);
        }
        match command {
            expiry::Command::Put { put, lifetime, .. } => {
                let response = self.write_alone(put)?;
                if let (Command::Put { key, .. }, Response::Done(true)) = (put, &response) {
                    self.ttls.insert(key.clone(), (self.clock + lifetime.ttl, *lifetime));
                }
                Ok(response)
            }
            expiry::Command::Advance { limit, .. } => {
                let due = self.ttls.iter().filter(|(_, (deadline, _))| *deadline <= self.clock);
                let mut due: Vec<_> = due.map(|(key, (deadline, _))| (*deadline, key.clone())).collect();
                due.sort();
                due.into_iter().take(*limit as usize).for_each(|(_, key)| self.delete(&Scope::Key(key)));
                Ok(Response::Done(true))
            }
            other => unreachable!("the model does not know the command `{other}`"),
        }
    }

    /// Runs all operations, and keeps their changes only if none fails.
    pub(super) fn transact(&mut self, ops: &[Op]) -> Outcome {
        let mut next = self.clone();
        let mut outcome = Outcome::default();
        let mut bytes = 0;
        for (position, op) in ops.iter().enumerate() {
            let results = next.operate(op).and_then(|results| {
                let entries = results.iter().filter_map(OpResult::entry);
                bytes += entries.map(|entry| ENTRY_BYTES + entry.key.len() + entry.value.len()).sum::<usize>();
                if bytes <= MAX_RESULT_BYTES || results.is_empty() { Ok(results) } else { Err(String::new()) }
            });
            match results {
                Ok(results) => outcome.results.extend(results),
                Err(what) => outcome.faults.push(OpError { op: position, what }),
            }
        }
        if !outcome.faults.is_empty() {
            return Outcome { results: Vec::new(), ..outcome };
        }
        *self = next;
        for op in ops {
            let Op::Catalog(op) = op else { continue };
            // Before protocol 10, the sessions of a node survive if the node is deleted by its ID.
            let is_by_id = op.record.node().is_empty() && self.protocol >= Protocol::V10;
            if op.verb != CatalogVerb::Get {
                self.end_invalid_sessions(|_, session| is_by_id || same_name(&session.node, op.record.node()));
            }
        }
        outcome
    }

    fn operate(&mut self, op: &Op) -> Result<Vec<OpResult>, String> {
        let full = |entry: &Arc<Entry>| OpResult::Kv { entry: Arc::clone(entry), with_value: true };
        let brief = |entry: &Arc<Entry>| {
            let entry = Arc::new(Entry { value: Bytes::new(), ..Entry::clone(entry) });
            Ok(vec![OpResult::Kv { entry, with_value: false }])
        };
        let existing = |key: &Key| self.keys.get(key).ok_or_else(|| format!("key {} doesn't exist", quoted(key)));
        match op {
            Op::Write(command @ Command::Put { key, .. }) => self.write(command).and_then(|()| brief(&self.keys[key])),
            Op::Write(command) => self.write(command).map(|()| Vec::new()),
            Op::Get(key) => Ok(vec![full(existing(key)?)]),
            Op::GetOrEmpty(key) => Ok(vec![full(self.keys.get(key).unwrap_or(&Arc::new(empty_entry(key))))]),
            Op::GetTree(prefix) => Ok(self.under(prefix).map(full).collect()),
            Op::CheckIndex { key, index } => match existing(key)? {
                entry if entry.modify_index == *index => brief(entry),
                entry => Err(format!(
                    "failed index check for key {}, current modify index {} != {index}",
                    quoted(key),
                    entry.modify_index
                )),
            },
            Op::CheckSession { key, session } => match existing(key)? {
                entry if entry.session.map_or_default(|id| id.to_string()) == *session => brief(entry),
                _ => Err(format!("failed session check for key {}", quoted(key))),
            },
            Op::CheckNotExists(key) if self.keys.contains_key(key) => Err(format!("key {} exists", quoted(key))),
            Op::CheckNotExists(_) => Ok(Vec::new()),
            Op::Refused(what) => Err(what.clone()),
            Op::Catalog(op) => Ok(Vec::from_iter(self.catalog_writer().operate(op)?.map(OpResult::Catalog))),
        }
    }

    pub(super) fn change_history(&mut self, command: &history::Command) -> Reply {
        let index = self.index();
        match command {
            history::Command::Enable { prefix, settings } => {
                self.history.enable(index, prefix, *settings, &self.keys).map_err(|problem| problem.error(""))?;
            }
            history::Command::Disable { prefix } => return Ok(Response::Done(self.history.disable(prefix))),
            history::Command::Prune { time } => self.history.prune(*time),
            history::Command::Age { stamp, .. } if stamp.restored_at != self.restored_at => {
                return Ok(Response::Done(false));
            }
            history::Command::Age { stamp, applied, .. } => {
                self.clock = self.clock.max(stamp.clock);
                self.history.age(self.clock, *applied);
            }
            history::Command::Purge { scope, cas, .. } if self.is_stale(scope.name(), *cas) => {
                return Ok(Response::Done(false));
            }
            history::Command::Purge { scope, delete: true, .. } => self.delete(scope),
            history::Command::Purge { .. } => {}
            history::Command::Rollback { scope, to, cas, judged_at } => {
                let steps = self.history_reader(&|_| true).rollback(scope, *to, *cas, *judged_at);
                let steps = steps.map_err(|problem| problem.error(""))?;
                let (written, deleted) = written_and_deleted(steps.as_deref().unwrap_or_default());
                let value = Answer::Rollback { is_applied: steps.is_some(), written, deleted };
                for (key, _, restored) in steps.unwrap_or_default() {
                    self.write_alone(&match restored {
                        Some(old) => Command::Put { key, value: old.value.clone(), flags: old.flags, mode: Mode::Set },
                        None => Command::Delete { key, cas: None },
                    })?;
                }
                return Ok(Response::History(Box::new(Read {
                    meta: ReadMeta { index, ..ReadMeta::default() },
                    value,
                })));
            }
            other => unreachable!("the model does not know the command `{other}`"),
        }
        Ok(Response::Done(true))
    }
}

/// Returns whether a client asks for the deletion of keys with this command, without giving up their history.
pub(super) fn is_deletion(command: &store::Command) -> bool {
    let deletes = |write: &Command| !matches!(write, Command::Put { .. });
    match command {
        store::Command::Kv(write) => deletes(write),
        store::Command::Txn(ops) => ops.iter().any(|op| matches!(op, Op::Write(write) if deletes(write))),
        store::Command::History(command) => matches!(**command, history::Command::Rollback { .. }),
        _ => false,
    }
}

fn empty_entry(key: &Key) -> Entry {
    let never = Index(0);
    let key = key.clone();
    Entry { key, value: Bytes::new(), flags: 0, create_index: never, modify_index: never, lock_index: 0, session: None }
}

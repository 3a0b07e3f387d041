//! Models one user's KV requests and transactions. The transactions may operate on both keys and the catalog.

use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::kv::{Entry, Key, PutMode, Request};
use lictor_core::api::txn::{CatalogOp, CatalogVerb, KvOp, Op, OpError, OpResult, Outcome, Verb};
use lictor_core::api::{Error, Reply, Response};
use lictor_core::id::{Index, SessionId};

use super::{Belongings, read};

impl Belongings {
    pub(super) fn kv(&mut self, number: Index, request: &Request) -> Reply {
        Ok(match request {
            Request::Get { key, .. } => Response::KvEntries(read(self.keys.get(key).cloned().into_iter().collect())),
            Request::List { prefix, .. } => Response::KvEntries(read(self.under(prefix))),
            Request::Keys { prefix, separator, .. } => {
                let mut keys: Vec<Key> =
                    self.under(prefix).iter().map(|entry| folded(&entry.key, prefix.len(), separator)).collect();
                keys.dedup();
                Response::KvKeys(read(keys))
            }
            Request::Put { key, value, flags, mode } => {
                let is_done = self.put(number, (key, value, *flags), mode)?;
                Response::Done(is_done)
            }
            Request::PutWithTtl(_) | Request::GetWithTtl { .. } | Request::Page { .. } => {
                unreachable!("users do not send {request:?}")
            }
            Request::Delete { key, cas } => Response::Done(self.delete(key, *cas)),
            Request::DeleteTree { prefix } => {
                self.keys.retain(|key, _| !key.starts_with(prefix));
                Response::Done(true)
            }
        })
    }

    fn under(&self, prefix: &Key) -> Vec<Arc<Entry>> {
        self.keys.values().filter(|entry| entry.key.starts_with(prefix)).cloned().collect()
    }

    fn delete(&mut self, key: &Key, cas: Option<Index>) -> bool {
        let is_current = |entry: &Arc<Entry>| cas.is_none_or(|cas| cas == entry.modify_index);
        let may = self.keys.get(key).is_none_or(is_current);
        if may {
            self.keys.remove(key);
        }
        may
    }

    /// Applies a put. Returns `false` if its check-and-set or lock condition is not met. Returns an error if the put
    /// tries to acquire a lock with a nonexistent session.
    fn put(&mut self, number: Index, what: (&Key, &Bytes, u64), mode: &PutMode) -> Result<bool, Error> {
        let (key, value, flags) = what;
        let known = self.keys.get(key);
        let (holder, locked) = known.map_or((None, 0), |entry| (entry.session, entry.lock_index));
        let modified = known.map_or(Index(0), |entry| entry.modify_index);
        let (session, lock_index) = match mode {
            PutMode::Set => (holder, 0),
            PutMode::Cas(cas) if *cas == modified => (holder, 0),
            PutMode::Acquire(session) => {
                let id = self.sessions().find(|id| id.to_string() == *session);
                let id = id.ok_or_else(|| Error::InvalidSession(session.clone()))?;
                match holder {
                    None => (Some(id), locked + 1),
                    Some(holder) if holder == id => (Some(id), locked),
                    Some(_) => return Ok(false),
                }
            }
            PutMode::Release(session) if named(holder) == *session => (None, locked),
            PutMode::Cas(_) | PutMode::Release(_) => return Ok(false),
        };
        let create_index = known.map_or(number, |entry| entry.create_index);
        let (key, value) = (key.clone(), value.clone());
        let entry = Entry { key: key.clone(), value, flags, create_index, modify_index: number, lock_index, session };
        self.keys.insert(key, Arc::new(entry));
        Ok(true)
    }

    /// Applies a transaction. Errors contain only the position of the failed operation, without a message.
    pub(super) fn txn(&mut self, number: Index, ops: &[Op]) -> Response {
        let mut outcome = Outcome::default();
        for (position, op) in ops.iter().enumerate() {
            let results = match op {
                Op::Kv(op) => self.kv_op(number, op),
                Op::Catalog(op) => self.catalog_op(number, op),
            };
            match results {
                Some(results) => outcome.results.extend(results),
                None => outcome.faults.push(OpError { op: position, what: String::new() }),
            }
        }
        if !outcome.faults.is_empty() {
            outcome.results.clear();
        }
        Response::Txn(outcome)
    }

    /// Returns the results of an operation, or `None` if it fails.
    fn kv_op(&mut self, number: Index, op: &KvOp) -> Option<Vec<OpResult>> {
        let KvOp { verb, key, value, flags, index, session } = op;
        let entry = self.keys.get(key).cloned();
        let mode = match verb {
            Verb::Get => return Some(vec![with_value(entry?)]),
            Verb::GetTree => return Some(self.under(key).into_iter().map(with_value).collect()),
            Verb::CheckIndex => {
                return entry.filter(|entry| entry.modify_index == *index).map(|entry| vec![without_value(&entry)]);
            }
            Verb::CheckSession => {
                return entry.filter(|entry| named(entry.session) == *session).map(|entry| vec![without_value(&entry)]);
            }
            Verb::CheckNotExists => return entry.is_none().then(Vec::new),
            Verb::Delete => return self.delete(key, None).then(Vec::new),
            Verb::DeleteCas => return self.delete(key, Some(*index)).then(Vec::new),
            Verb::DeleteTree => {
                self.keys.retain(|known, _| !known.starts_with(key));
                return Some(Vec::new());
            }
            Verb::Set => PutMode::Set,
            Verb::Cas => PutMode::Cas(*index),
            Verb::Lock => PutMode::Acquire(session.clone()),
            Verb::Unlock => PutMode::Release(session.clone()),
            // This workload never sends `get-or-empty`.
            Verb::Unknown(_) | Verb::GetOrEmpty => return None,
        };
        let is_done = self.put(number, (key, value, *flags), &mode) == Ok(true);
        is_done.then(|| vec![without_value(&self.keys[key])])
    }

    fn catalog_op(&mut self, number: Index, CatalogOp { verb, record }: &CatalogOp) -> Option<Vec<OpResult>> {
        match verb {
            CatalogVerb::Get => {}
            CatalogVerb::Set => self.set_record(number, record).ok()?,
            CatalogVerb::Delete => {
                self.delete_record(record);
                return Some(Vec::new());
            }
            other => unreachable!("the `users` workload never sends {other:?}"),
        }
        self.record(record).map(|record| vec![OpResult::Catalog(record)])
    }
}

/// Returns the session ID of a lock's holder, or an empty string if there is no holder.
fn named(holder: Option<SessionId>) -> String {
    holder.map(|holder| holder.to_string()).unwrap_or_default()
}

fn with_value(entry: Arc<Entry>) -> OpResult {
    OpResult::Kv { entry, with_value: true }
}

fn without_value(entry: &Entry) -> OpResult {
    OpResult::Kv { entry: Arc::new(Entry { value: Bytes::new(), ..entry.clone() }), with_value: false }
}

/// Truncates `key` just after the first `separator`. The search for the separator skips the first `prefix` bytes.
fn folded(key: &Key, prefix: usize, separator: &Bytes) -> Key {
    let rest = &key[prefix..];
    let found = rest.windows(separator.len().max(1)).position(|part| part == &separator[..]);
    found.map_or_else(|| key.clone(), |at| key.slice(..prefix + at + separator.len()))
}

//! Writes that change the history's keys, but are not operations of the history: restores, rollbacks, transactions, and
//! the puts of other workloads. Like the history, they are known only from the clients' requests and responses.

use bytes::Bytes;
use lictor_core::api::history::{self, Scope};
use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::txn::{Op, Verb};
use lictor_core::api::{Request, Response, snapshot};
use lictor_core::time::Instant;

use crate::world::kernel::history::Outcome;

/// A write that replaces its keys with unknown contents at one moment between its start and its end.
#[derive(Clone, Debug)]
pub(crate) struct OutsideWrite {
    scopes: Vec<Scope>,
    /// Whether the write sets a TTL or a lock, whose end changes the key once more.
    has_sequel: bool,
    start: Instant,
    /// The time of the response, or [`Instant::NEVER`] if the outcome is unknown.
    end: Instant,
}

impl OutsideWrite {
    /// Returns the write of a request that was sent at `start`, or `None` if the request changes no key.
    pub(crate) fn of(request: &Request, start: Instant) -> Option<Self> {
        let one = |key: &Bytes| vec![Scope::Key(key.clone())];
        let (scopes, has_sequel) = match request {
            Request::Kv(kv::Request::Put { key, mode, .. }) => (one(key), matches!(mode, PutMode::Acquire(_))),
            Request::Kv(kv::Request::PutWithTtl(put)) => (one(&put.key), true),
            Request::Kv(kv::Request::Delete { key, .. }) => (one(key), false),
            Request::Kv(kv::Request::DeleteTree { prefix }) => (vec![Scope::Prefix(prefix.clone())], false),
            Request::Snapshot(snapshot::Request::Restore { step: snapshot::Step::Finish { .. }, .. }) => {
                (vec![Scope::Prefix(Bytes::new())], false)
            }
            Request::History(request) => match &**request {
                history::Request::Rollback { scope, .. } | history::Request::Purge { scope, delete: true, .. } => {
                    (vec![scope.clone()], false)
                }
                _ => return None,
            },
            Request::Txn(txn) => {
                let ops = || txn.ops.iter().filter_map(|op| if let Op::Kv(op) = op { Some(op) } else { None });
                let scopes = ops().filter_map(|op| match op.verb {
                    Verb::Set | Verb::Cas | Verb::Lock | Verb::Unlock | Verb::Delete | Verb::DeleteCas => {
                        Some(Scope::Key(op.key.clone()))
                    }
                    Verb::DeleteTree => Some(Scope::Prefix(op.key.clone())),
                    _ => None,
                });
                (scopes.collect(), ops().any(|op| op.verb == Verb::Lock))
            }
            _ => return None,
        };
        Some(Self { scopes, has_sequel, start, end: Instant::NEVER })
    }

    /// Returns a restore that may have replaced all keys between `start` and `end`.
    pub(crate) fn restore(start: Instant, end: Instant) -> Self {
        Self { scopes: vec![Scope::Prefix(Bytes::new())], has_sequel: false, start, end }
    }

    /// Records the outcome. Returns `None` if the client was told that the write had no effect.
    pub(crate) fn ended(self, now: Instant, outcome: &Outcome) -> Option<Self> {
        match outcome {
            Outcome::Refused(_) | Outcome::Answer(Response::Done(false)) => None,
            Outcome::Answer(Response::Txn(txn)) if !txn.faults.is_empty() => None,
            Outcome::Answer(_) => Some(Self { end: now, ..self }),
            Outcome::Unknown(_) => Some(self),
        }
    }
}

/// Returns the periods in each of which `key` may change once.
pub(super) fn periods(writes: &[OutsideWrite], key: &[u8]) -> Vec<(Instant, Instant)> {
    let writes = writes.iter().filter(|write| write.scopes.iter().any(|scope| scope.contains(key)));
    let has_sequels = writes.clone().any(|write| write.has_sequel);
    let mut periods = Vec::new();
    for write in writes {
        periods.push((write.start, write.end));
        // A restore can bring a TTL or a lock back. A key with both is first released and then deleted.
        if write.has_sequel || has_sequels && write.scopes.iter().any(|scope| scope.name().is_empty()) {
            periods.extend([(write.start, Instant::NEVER); 2]);
        }
    }
    periods
}

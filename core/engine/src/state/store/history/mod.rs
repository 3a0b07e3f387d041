//! Key history: an undo log for the keys under chosen prefixes. `docs/internals/features.md` explains the design.
//!
//! Each change is stored together with the entry that it replaced. To find the state of a key at an index, look up the
//! key's first change after that index, and take the entry that this change replaced. If there is no such change, take
//! the current entry.
//!
//! | subject | file |
//! |---|---|
//! | the log commands | `command.rs` |
//! | the changes of one key | `key_log.rs` |
//! | the queue that holds those changes | `queue.rs` |
//! | the logs of one prefix, and their bounds | `tracked.rs` |
//! | the age limit | `age.rs` |
//! | the list of prefixes, and the deferred recording of changes | `prefixes.rs` |
//! | the tree of logs, and its summaries | `log_tree.rs` |
//! | the keys of the trees that hold the logs | `tree_key.rs` |
//! | recording the effect of a command | `record.rs` |
//! | reads | `query.rs` |
//! | the order of a list of versions | `listing.rs` |
//! | rollback | `rollback.rs` |

mod age;
mod command;
mod key_log;
mod listing;
mod log_tree;
#[cfg(test)]
mod paging_tests;
mod prefixes;
mod query;
mod queue;
mod record;
mod rollback;
#[cfg(test)]
mod tests;
mod tracked;
mod tree_key;

pub(crate) use age::Ageing;
pub(super) use age::Mark;
pub use command::{Command, Stamp, Stamped};
pub(super) use key_log::{Change, Event, KeyLog};
pub(crate) use prefixes::Checkpoint;
pub(super) use tracked::{Gap, Tracked};

use prefixes::Prefixes;
use tracked::overlap;

use super::size::Count;
use super::{Applied, Store, expiry, kv, legacy};
use crate::api::history::{MAX_PREFIXES, Problem, Scope, Settings};
use crate::api::kv::Key;
use crate::api::{Error, Response};
use crate::id::Index;
use crate::time::Duration;

/// The maximum number of changes that one [`Command::Age`] or [`Command::Prune`] discards.
const MAX_PRUNED_PER_COMMAND: usize = 20_000;

/// The prefixes with history, in byte order. No prefix starts with another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct History(Prefixes);

impl History {
    /// Returns whether any prefix has history.
    pub(super) fn is_on(&self) -> bool {
        self.0.count() > 0
    }

    pub(super) fn size(&self, count: Count) -> u64 {
        self.0.size(count)
    }

    /// Returns an upper bound for the size, in constant time.
    pub(super) fn size_bound(&self) -> u64 {
        self.0.size_bound()
    }

    pub(super) fn prefixes(&self) -> &[Tracked] {
        self.0.get()
    }

    /// Returns the tracked prefix that contains the whole scope. Fails if there is none.
    fn containing(&self, scope: &Scope) -> Result<&Tracked, Error> {
        self.0.position(scope.name()).map(|position| &self.prefixes()[position]).ok_or_else(|| {
            Problem::NotEnabled.error(match scope {
                Scope::Key(_) => format!("history is not enabled for the {scope}: enable it for a prefix of the key"),
                Scope::Prefix(_) => format!(
                    "history is not enabled for the whole {scope}: enable it, or select a longer prefix for which \
                     history is enabled"
                ),
            })
        })
    }

    /// Starts the history of a prefix at `index`, or replaces its settings.
    fn enable(&mut self, index: Index, prefix: Key, settings: Settings) -> Result<(), Error> {
        settings.validate()?;
        let refuse = |problem: &str, remedy: &str| {
            let scope = Scope::Prefix(prefix.clone());
            Err(Problem::Invalid.error(format!("cannot enable history for the {scope}, because {problem}: {remedy}")))
        };
        let is_full = self.prefixes().len() >= MAX_PREFIXES;
        match self.0.get_mut().iter_mut().find(|tracked| overlap(&tracked.prefix, &prefix).is_some()) {
            Some(tracked) if tracked.prefix == prefix => {
                tracked.configure(settings);
                Ok(())
            }
            Some(tracked) => {
                let problem = format!("it overlaps the {}", Scope::Prefix(tracked.prefix.clone()));
                refuse(&problem, "disable history for that prefix first")
            }
            None if is_full => refuse(
                &format!("the limit of {MAX_PREFIXES} prefixes with history has been reached"),
                "combine some prefixes, or disable history for one",
            ),
            None => {
                let position = self.prefixes().partition_point(|tracked| tracked.prefix < prefix);
                self.0.get_mut().insert(position, Tracked::new(prefix, settings, index));
                Ok(())
            }
        }
    }

    /// Discards the history of a prefix. Returns whether the prefix had history.
    fn disable(&mut self, prefix: &Key) -> bool {
        let count = self.prefixes().len();
        self.0.get_mut().retain(|tracked| tracked.prefix != *prefix);
        self.prefixes().len() < count
    }

    /// Discards the changes that have exceeded their age limit at the wall-clock `time`.
    fn prune(&mut self, time: Duration, table: &kv::Table) {
        for _ in 0..MAX_PRUNED_PER_COMMAND {
            let is_due = |tracked: &&mut Tracked| tracked.next_expiry().is_some_and(|expiry| expiry <= time);
            let Some(tracked) = self.0.get_mut().iter_mut().find(is_due) else { return };
            tracked.expire_oldest(table);
        }
    }

    /// Returns the key history to use after a snapshot is restored at the index `at`. `self` is the history in the
    /// snapshot, `image_index` is the snapshot's index, and `former` is the history before the restore.
    ///
    /// If the snapshot has no history, the prefixes of `former` stay enabled. This keeps the restore of an older
    /// archive from silently turning history off.
    pub(super) fn restored(mut self, image_index: Index, at: Index, former: &Self) -> Self {
        if !self.is_on() {
            let restarted = former.prefixes().iter().map(|old| Tracked::new(old.prefix.clone(), old.settings, at));
            return Self(restarted.collect::<Vec<_>>().into());
        }
        for tracked in self.0.get_mut() {
            tracked.add_gap(Gap { after: image_index, before: at });
        }
        self
    }

    /// Restores a history-enabled prefix from a snapshot. `visible` is the snapshot's index as clients see it, and is
    /// used to validate the indexes in `tracked`.
    pub(super) fn load_prefix(&mut self, tracked: Tracked, visible: Index) -> Result<(), &'static str> {
        let follows = |last: &Tracked| last.prefix < tracked.prefix && overlap(&last.prefix, &tracked.prefix).is_none();
        if self.prefixes().len() >= MAX_PREFIXES || !self.prefixes().last().is_none_or(follows) {
            return Err("the key history settings have too many prefixes, or the prefixes overlap or are not sorted");
        }
        if tracked.settings.validate().is_err() || !tracked.has_valid_indexes(visible) {
            return Err("the history of a key prefix has invalid settings or indexes");
        }
        self.0.get_mut().push(tracked);
        Ok(())
    }

    /// Returns the history-enabled prefix that contains `key`, so that a snapshot row can be loaded into it. Fails if
    /// there is no such prefix.
    pub(super) fn for_row(&mut self, key: &[u8]) -> Result<&mut Tracked, &'static str> {
        let position = self.0.position(key).ok_or("a key has history, but history is not enabled for that key")?;
        Ok(&mut self.0.get_mut()[position])
    }
}

impl Store {
    /// Returns whether any prefix has history.
    #[must_use]
    pub fn has_history(&self) -> bool {
        self.history.is_on()
    }

    /// Returns whether some recent changes have not been applied to the key history yet. A history read must replay
    /// these changes first.
    pub(crate) fn has_deferred_history(&self) -> bool {
        self.history.0.is_deferred()
    }

    /// Returns a new checkpoint of key history for a background task to build, if there is one. Building a checkpoint
    /// applies deferred changes in advance, so that reads need not replay them.
    pub(crate) fn take_history_checkpoint(&mut self) -> Option<Checkpoint> {
        self.history.0.take_checkpoint()
    }

    /// Returns when changes may exceed their age limit, or `None` if key history has nothing that can expire.
    pub(crate) fn history_ageing(&self) -> Option<Ageing> {
        self.history.0.ageing()
    }

    /// Takes the prefixes that lost their history because the last command changed too many keys, if there are any.
    pub(crate) fn take_discarded_history(&mut self) -> Option<Vec<Key>> {
        let prefixes = &mut self.history.0.overflowed;
        (!prefixes.is_empty()).then(|| std::mem::take(prefixes))
    }

    /// Applies a key history command.
    pub(super) fn change_history(&mut self, event: Event, command: Command) -> Applied {
        let response = match command {
            Command::Rollback { scope, to, cas, judged_at } => {
                return self.roll_back(event, &scope, to, cas, judged_at);
            }
            Command::Purge { scope, delete, cas } => return self.purge(event, &scope, delete, cas),
            Command::Enable { prefix, settings } => self.history.enable(event.index, prefix, settings).map(|()| true),
            Command::Disable { prefix } => Ok(self.history.disable(&prefix)),
            Command::Age { stamp, applied } => Ok(self.age_history(event.index, stamp, applied)),
            Command::Prune { time } => {
                self.history.prune(time, &self.kv);
                Ok(true)
            }
        };
        Applied { response: response.map(Response::Done), touched: Vec::new() }
    }

    /// Applies a [`Command::Age`] at `index`. Returns `false` if a restore has made the clock reading meaningless.
    fn age_history(&mut self, index: Index, stamp: expiry::Stamp, applied: Index) -> bool {
        if stamp.restored_at != self.restored_at {
            return false;
        }
        self.advance_expiry_clock(index, Some(stamp));
        let now = Mark { index: applied.min(index), clock: self.expiry_clock().time };
        let mut budget = MAX_PRUNED_PER_COMMAND;
        for tracked in self.history.0.get_mut() {
            tracked.age(now, &self.kv, &mut budget);
        }
        true
    }

    /// Discards the earlier versions of the keys in a scope. If `delete` is set, deletes the keys first.
    fn purge(&mut self, event: Event, scope: &Scope, delete: bool, cas: Option<Index>) -> Applied {
        let is_stale = |cas| self.kv.entry(scope.name()).is_some_and(|entry| entry.modify_index != cas);
        let holds = !cas.is_some_and(is_stale);
        let mut applied = Applied { response: Ok(Response::Done(holds)), touched: Vec::new() };
        if !holds {
            return applied;
        }
        if delete {
            let command = match scope.clone() {
                Scope::Key(key) => kv::Command::Delete { key, cas: None },
                Scope::Prefix(prefix) => kv::Command::DeleteTree { prefix },
            };
            let apply = |store: &mut Self| store.execute(event.index, command.into());
            applied = if legacy::protects_history(self.protocol) {
                self.forgetting(event, apply)
            } else {
                self.recording(event, apply)
            };
            // The caller has asked to discard the history within the scope.
            self.history.0.overflowed.retain(|prefix| !scope.contains(prefix));
        }
        for tracked in self.history.0.get_mut() {
            tracked.purge(event, scope);
        }
        applied
    }
}

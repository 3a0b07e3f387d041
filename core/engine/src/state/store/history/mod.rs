//! Key history: an undo log for the keys under chosen prefixes. `docs/internals/history.md` explains the design.
//!
//! The table stores each change with the entry that the change replaced. The state of a key at an index is therefore the entry
//! that its first later change replaced, or the current entry if there is no later change.
//!
//! | subject | file |
//! |---|---|
//! | the log commands | `command.rs` |
//! | the changes of one key | `key_log.rs` |
//! | the queue that holds those changes | `queue.rs` |
//! | the logs of one prefix, and their bounds | `tracked.rs` |
//! | recording the effect of a command | `record.rs` |
//! | reads | `query.rs` |
//! | rollback | `rollback.rs` |

mod command;
mod key_log;
mod query;
mod queue;
mod record;
mod rollback;
#[cfg(test)]
mod tests;
mod tracked;

pub use command::{Command, Stamp, Stamped};
pub(super) use key_log::{Change, Event, KeyLog};
pub(super) use tracked::{Gap, Tracked};

use tracked::overlap;

use super::{Applied, Store, kv};
use crate::api::history::{MAX_PREFIXES, Problem, Scope, Settings};
use crate::api::kv::Key;
use crate::api::{Error, Response};
use crate::id::Index;
use crate::time::Duration;

/// The largest number of changes that one [`Command::Prune`] discards.
const PRUNED_AT_ONCE: usize = 20_000;

/// The prefixes with history, in byte order. No prefix starts with another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct History(Vec<Tracked>);

impl History {
    /// Returns whether any prefix has history.
    pub(super) const fn is_on(&self) -> bool {
        !self.0.is_empty()
    }

    pub(super) fn prefixes(&self) -> &[Tracked] {
        &self.0
    }

    /// Returns the position of the prefix that contains a key, or a whole longer prefix.
    fn position(&self, name: &[u8]) -> Option<usize> {
        let position = self.0.partition_point(|tracked| *tracked.prefix <= *name).checked_sub(1)?;
        name.starts_with(&self.0[position].prefix).then_some(position)
    }

    /// Returns the prefix that contains a whole scope. Fails if there is none.
    fn containing(&self, scope: &Scope) -> Result<&Tracked, Error> {
        self.position(scope.name()).map(|position| &self.0[position]).ok_or_else(|| {
            Problem::NotEnabled.error(match scope {
                Scope::Key(_) => format!("history is not enabled for the {scope}: enable it for a prefix of the key"),
                Scope::Prefix(_) => format!(
                    "history is not enabled for the whole {scope}: enable it, or select a longer prefix that has history"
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
        let is_full = self.0.len() >= MAX_PREFIXES;
        match self.0.iter_mut().find(|tracked| overlap(&tracked.prefix, &prefix).is_some()) {
            Some(tracked) if tracked.prefix == prefix => {
                tracked.configure(settings);
                Ok(())
            }
            Some(tracked) => {
                let problem = format!("it overlaps the {}", Scope::Prefix(tracked.prefix.clone()));
                refuse(&problem, "disable history for that prefix first")
            }
            None if is_full => refuse(&format!("{MAX_PREFIXES} prefixes have history"), "combine or disable some"),
            None => {
                let position = self.0.partition_point(|tracked| tracked.prefix < prefix);
                self.0.insert(position, Tracked::new(prefix, settings, index));
                Ok(())
            }
        }
    }

    /// Discards the history of a prefix. Returns whether the prefix had history.
    fn disable(&mut self, prefix: &Key) -> bool {
        let count = self.0.len();
        self.0.retain(|tracked| tracked.prefix != *prefix);
        self.0.len() < count
    }

    /// Discards changes that are too old at this time of day.
    fn prune(&mut self, time: Duration, table: &kv::Table) {
        for _ in 0..PRUNED_AT_ONCE {
            let is_due = |tracked: &&mut Tracked| tracked.next_expiry().is_some_and(|expiry| expiry <= time);
            let Some(tracked) = self.0.iter_mut().find(is_due) else { return };
            tracked.expire_oldest(table);
        }
    }

    /// Returns the history after a restore at `at`. `self` comes from an image with the index `image_index`. If the image has no
    /// history, the `former` prefixes stay enabled, so that an older archive does not silently stop the recording.
    pub(super) fn restored(mut self, image_index: Index, at: Index, former: &Self) -> Self {
        if !self.is_on() {
            return Self(former.0.iter().map(|old| Tracked::new(old.prefix.clone(), old.settings, at)).collect());
        }
        for tracked in &mut self.0 {
            tracked.add_gap(Gap { after: image_index, before: at });
        }
        self
    }

    /// Adds a prefix from an image whose index is `visible`.
    pub(super) fn load_prefix(&mut self, tracked: Tracked, visible: Index) -> Result<(), &'static str> {
        let follows = |last: &Tracked| last.prefix < tracked.prefix && overlap(&last.prefix, &tracked.prefix).is_none();
        if self.0.len() >= MAX_PREFIXES || !self.0.last().is_none_or(follows) {
            return Err("the prefixes with history are out of order, overlap or are too many");
        }
        if tracked.settings.validate().is_err() || !tracked.has_valid_indexes(visible) {
            return Err("a prefix with history has invalid settings or indexes");
        }
        self.0.push(tracked);
        Ok(())
    }

    /// Returns the prefix for a row of an image.
    pub(super) fn for_row(&mut self, key: &[u8]) -> Result<&mut Tracked, &'static str> {
        let position = self.position(key).ok_or("a key has history outside the prefixes with history")?;
        Ok(&mut self.0[position])
    }
}

impl Store {
    /// Returns whether any prefix has history.
    #[must_use]
    pub fn has_history(&self) -> bool {
        self.history.is_on()
    }

    /// Returns the time of day at which the next change becomes too old for its prefix.
    pub(crate) fn next_history_expiry(&self) -> Option<Duration> {
        self.history.0.iter().filter_map(Tracked::next_expiry).min()
    }

    /// Applies a command about history.
    pub(super) fn change_history(&mut self, event: Event, command: Command) -> Applied {
        let response = match command {
            Command::Rollback { scope, to, cas, judged_at } => {
                return self.roll_back(event, &scope, to, cas, judged_at);
            }
            Command::Purge { scope, delete, cas } => return self.purge(event, &scope, delete, cas),
            Command::Enable { prefix, settings } => self.history.enable(event.index, prefix, settings).map(|()| true),
            Command::Disable { prefix } => Ok(self.history.disable(&prefix)),
            Command::Prune { time } => {
                self.history.prune(time, &self.kv);
                Ok(true)
            }
        };
        Applied { response: response.map(Response::Done), touched: Vec::new() }
    }

    /// Discards the earlier versions in a scope, after deleting its keys if `delete` is set.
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
            applied = self.recording(event, |store| store.execute(event.index, command.into()));
        }
        for tracked in &mut self.history.0 {
            tracked.purge(event, scope);
        }
        applied
    }
}

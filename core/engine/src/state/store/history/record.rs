//! Records the effect of commands on keys that have history.
//!
//! A write is *recordable* if its own changes fit into the size limit of their prefix. Recording any other write would
//! push out the history of every key, and finally its own. A client's deletion is therefore refused unless it is
//! recordable. Other writes, such as the end of a session, lose only the history of the keys that they change.

use std::collections::BTreeMap;

use super::command::Stamp;
use super::key_log::{Change, Event, OVERHEAD_BYTES};
use super::tracked::{Tracked, overlap};
use crate::api::Error;
use crate::api::history::{Problem, Scope};
use crate::api::kv::Key;
use crate::id::Index;
use crate::state::store::kv::{self, Table};
use crate::state::store::rows::{OwnedRow, Row};
use crate::state::store::{Applied, Command, Store, StoreChange, expiry, legacy};

/// The maximum number of keys that one deletion can change under one prefix. The limit exists because recording blocks
/// other writes.
pub(super) const MAX_RECORDED_KEYS: usize = 100_000;

/// The keys that a write has changed under one prefix, each with its previous row.
type Changed<'a> = BTreeMap<&'a [u8], Option<Row<'a>>>;

/// A write that has been applied to the keys, but not to their history.
#[derive(Clone, Copy)]
struct Write<'a> {
    event: Event,
    before: &'a Table,
    after: &'a Table,
    touched: &'a [StoreChange],
}

impl Store {
    /// Applies a command and records its effect in key history. `index` is the entry's index as clients see it. Called
    /// only while history is enabled for at least one prefix.
    pub(in crate::state::store) fn execute_with_history(&mut self, index: Index, command: Command) -> Applied {
        let (stamp, command) = match command {
            Command::Stamped(stamped) => (stamped.stamp, stamped.command),
            command => (Stamp::default(), command),
        };
        let event = Event { index, stamp };
        match command {
            Command::History(command) => self.change_history(event, *command),
            command if !command.may_change_keys() => self.execute(index, command),
            command => match only_key(&command).cloned() {
                Some(key) => self.record_one(event, &key, command),
                None => self.record_many(event, command),
            },
        }
    }

    /// Applies a command that changes at most one key, and records the change in key history. This fast path does not
    /// clone the key-value table. The table is a copy-on-write tree, so a clone would force each write to copy tree
    /// nodes.
    fn record_one(&mut self, event: Event, key: &Key, command: Command) -> Applied {
        let Some(position) = self.history.0.position(key) else { return self.execute(event.index, command) };
        let change = Change { event, previous: self.kv.entry(key).map(OwnedRow::from) };
        if change.growth_bound(key) > self.history.0.max_bytes(position) {
            return self.record_many(event, command);
        }
        let applied = self.execute(event.index, command);
        if !applied.touched.is_empty() {
            self.history.0.record(position, key, change);
        }
        applied
    }

    /// Applies any command, and records its changes in key history.
    fn record_many(&mut self, event: Event, command: Command) -> Applied {
        let is_deletion = command.key_writes().any(|write| !matches!(write, kv::Command::Put { .. }));
        let apply = |store: &mut Self| store.execute(event.index, command);
        if is_deletion { self.recording_deletion(event, apply) } else { self.recording(event, apply) }
    }

    /// Runs `apply`, and records each key that it has changed.
    pub(super) fn recording(&mut self, event: Event, apply: impl FnOnce(&mut Self) -> Applied) -> Applied {
        let before = self.kv.clone();
        let applied = apply(self);
        self.record_changes(event, &before, &applied.touched);
        applied
    }

    /// Works like [`recording`](Self::recording) for a client's write that may delete keys. Changes nothing and fails if
    /// key history cannot record the deletion.
    pub(super) fn recording_deletion(&mut self, event: Event, apply: impl FnOnce(&mut Self) -> Applied) -> Applied {
        if !legacy::protects_history(self.protocol) {
            return self.recording(event, apply);
        }
        // A transaction may also change the catalog and end sessions, so a refusal needs the whole store.
        let before = self.clone();
        let applied = apply(self);
        let write = Write { event, before: &before.kv, after: &self.kv, touched: &applied.touched };
        let prefixes = &self.history.0;
        let check = |position| write.check_deletion(prefixes.name(position), prefixes.max_bytes(position));
        if let Err(error) = (0..prefixes.count()).try_for_each(check) {
            *self = before;
            return Applied { response: Err(error), touched: Vec::new() };
        }
        self.record_changes(event, &before.kv, &applied.touched);
        applied
    }

    /// Runs `apply`, and discards the history of each key that it has changed.
    pub(super) fn forgetting(&mut self, event: Event, apply: impl FnOnce(&mut Self) -> Applied) -> Applied {
        let before = self.kv.clone();
        let applied = apply(self);
        let write = Write { event, before: &before, after: &self.kv, touched: &applied.touched };
        self.history.0.get_mut().iter_mut().for_each(|tracked| write.forget(tracked));
        applied
    }

    /// Records the differences between the table `before` and the current table.
    fn record_changes(&mut self, event: Event, before: &Table, touched: &[StoreChange]) {
        let write = Write { event, before, after: &self.kv, touched };
        let is_protected = legacy::protects_history(self.protocol);
        let prefixes = &mut self.history.0;
        prefixes.overflowed.clear();
        for position in 0..prefixes.count() {
            let prefix = prefixes.name(position).clone();
            let max_bytes = prefixes.max_bytes(position);
            let changed = if is_protected {
                write.changed_keys(&prefix, most_keys(max_bytes)).filter(|changed| recorded_size(changed) <= max_bytes)
            } else {
                write.changed_keys(&prefix, MAX_RECORDED_KEYS)
            };
            match changed {
                Some(changed) => {
                    for (key, row) in changed {
                        prefixes.record(position, key, Change { event, previous: row.map(OwnedRow::from) });
                    }
                }
                None if is_protected => write.forget(&mut prefixes.get_mut()[position]),
                None => {
                    prefixes.get_mut()[position].restart(event.index);
                    prefixes.overflowed.push(prefix.clone());
                }
            }
        }
    }
}

/// Returns the key of a single-key command, or `None` for any other command.
fn only_key(command: &Command) -> Option<&Key> {
    let write = match command {
        Command::Kv(write) => write,
        Command::Expiry(command) => match &**command {
            expiry::Command::Put { put, .. } => put,
            expiry::Command::Advance { .. } => return None,
        },
        _ => return None,
    };
    match write {
        kv::Command::Put { key, .. } | kv::Command::Delete { key, .. } => Some(key),
        kv::Command::DeleteTree { .. } => None,
    }
}

/// Returns an upper bound for the number of keys in a recordable write.
const fn most_keys(max_bytes: u64) -> usize {
    max_bytes as usize / (2 * OVERHEAD_BYTES)
}

/// Returns the size of a history that holds only these changes.
fn recorded_size(changed: &Changed<'_>) -> u64 {
    let sizes =
        changed.iter().map(|(key, row)| 2 * (OVERHEAD_BYTES + key.len()) + row.map_or(0, |row| row.value.len()));
    sizes.sum::<usize>() as u64
}

impl<'a> Write<'a> {
    /// Checks that the history of `prefix` can record the keys that this write deletes.
    fn check_deletion(self, prefix: &Key, max_bytes: u64) -> Result<(), Error> {
        let deletes = |changed: &Changed<'_>| changed.keys().any(|key| self.after.entry(key).is_none());
        let (limit, remedy) = match self.changed_keys(prefix, MAX_RECORDED_KEYS) {
            None => (format!("{MAX_RECORDED_KEYS} keys"), ""),
            Some(changed) if recorded_size(&changed) > max_bytes && deletes(&changed) => {
                (format!("{max_bytes} bytes"), " raise the history's MaxBytes,")
            }
            Some(_) => return Ok(()),
        };
        let scope = Scope::Prefix(prefix.clone());
        Err(Problem::TooLarge.error(format!(
            "the history of the {scope} cannot record a deletion of more than {limit}, so nothing was changed: delete \
             fewer keys at once,{remedy} or delete the keys together with their history, with ?purge or `lictor kv \
             delete -purge`"
        )))
    }

    /// Discards the history of the keys that this write has changed, and keeps the versions of the other keys.
    fn forget(self, tracked: &mut Tracked) {
        let prefix = tracked.prefix.clone();
        let max_bytes = tracked.settings.max_bytes;
        // A purged key leaves an empty log, and too many of those would push out the other keys' versions.
        let leaves_space = |changed: &Changed<'_>| {
            changed.keys().map(|key| (OVERHEAD_BYTES + key.len()) as u64).sum::<u64>() <= max_bytes / 2
        };
        if let Some(changed) = self.changed_keys(&prefix, most_keys(max_bytes)).filter(leaves_space) {
            tracked.purge_keys(self.event, changed.into_keys());
        } else {
            tracked.skip(self.event.index, |key| self.is_change(self.before.entry(key), self.after.entry(key)));
        }
    }

    /// Returns whether this write has turned the row `old` into the row `new`.
    fn is_change(self, old: Option<Row<'_>>, new: Option<Row<'_>>) -> bool {
        new.map_or(old.is_some(), |row| row.modify_index == self.event.index)
    }

    /// Returns the changed keys under `prefix`, or `None` if there are more than `limit`.
    ///
    /// The function compares the two tables. It uses `touched` only to narrow the search, because that list can differ
    /// between servers. For a large change, one server may list a whole subtree while another lists individual keys.
    fn changed_keys(self, prefix: &'a [u8], limit: usize) -> Option<Changed<'a>> {
        let mut changed = Changed::new();
        let mut add = |key: &'a [u8], old: Option<Row<'a>>| {
            changed.insert(key, old);
            (changed.len() <= limit).then_some(())
        };
        for change in self.touched {
            match change {
                StoreChange::Key(key) if key.starts_with(prefix) => {
                    let old = self.before.entry(key);
                    if self.is_change(old, self.after.entry(key)) {
                        add(key, old)?;
                    }
                }
                StoreChange::Tree(tree) => {
                    let Some(prefix) = overlap(prefix, tree) else { continue };
                    let mut new_rows = self.after.entries_under(prefix).peekable();
                    for old in self.before.entries_under(prefix) {
                        while new_rows.next_if(|new| new.key < old.key).is_some() {}
                        if self.is_change(Some(old), new_rows.peek().filter(|new| new.key == old.key).copied()) {
                            add(old.key, Some(old))?;
                        }
                    }
                }
                _ => {}
            }
        }
        Some(changed)
    }
}

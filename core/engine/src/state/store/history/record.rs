//! Records the effect of commands on keys that have history.

use std::collections::BTreeMap;

use super::command::Stamp;
use super::key_log::{Change, Event};
use super::tracked::overlap;
use crate::api::kv::Key;
use crate::id::Index;
use crate::state::store::kv::{self, Table};
use crate::state::store::rows::{OwnedRow, Row};
use crate::state::store::{Applied, Command, Store, StoreChange, expiry};

/// The maximum number of changed keys that one command can record under one prefix. The limit exists because recording
/// blocks other writes. If a command changes more keys, the prefix's history is discarded and starts again.
pub(super) const MAX_RECORDED_KEYS: usize = 100_000;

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
                None => self.recording(event, |store| store.execute(index, command)),
            },
        }
    }

    /// Applies a command that changes at most one key, and records the change in key history. This fast path does not
    /// clone the key-value table. The table is a copy-on-write tree, so a clone would force each write to copy tree
    /// nodes.
    fn record_one(&mut self, event: Event, key: &Key, command: Command) -> Applied {
        let Some(position) = self.history.0.position(key) else { return self.execute(event.index, command) };
        let previous = self.kv.entry(key).map(OwnedRow::from);
        let applied = self.execute(event.index, command);
        if !applied.touched.is_empty() {
            self.history.0.record(position, key, Change { event, previous });
        }
        applied
    }

    /// Runs `apply`, and records each key that it has changed.
    pub(super) fn recording(&mut self, event: Event, apply: impl FnOnce(&mut Self) -> Applied) -> Applied {
        let before = self.kv.clone();
        let applied = apply(self);
        self.history.0.overflowed.clear();
        for position in 0..self.history.0.count() {
            let prefix = self.history.0.name(position).clone();
            let Some(changed) = changed_keys(&prefix, [&before, &self.kv], event.index, &applied.touched) else {
                self.history.0.get_mut()[position].restart(event.index);
                self.history.0.overflowed.push(prefix.clone());
                continue;
            };
            for (key, row) in changed {
                self.history.0.record(position, key, Change { event, previous: row.map(OwnedRow::from) });
            }
        }
        applied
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

/// Returns the keys under `prefix` that were changed by the log entry at `index`, each with its previous row. Returns
/// `None` if more than [`MAX_RECORDED_KEYS`] keys changed.
///
/// The function compares the tables `before` and `after`. It uses `touched` only to narrow the search, because that
/// list can differ between servers. For a large change, one server may list a whole subtree while another lists
/// individual keys.
fn changed_keys<'a>(
    prefix: &'a [u8],
    [before, after]: [&'a Table; 2],
    index: Index,
    touched: &'a [StoreChange],
) -> Option<BTreeMap<&'a [u8], Option<Row<'a>>>> {
    let is_changed =
        |old: Option<&Row<'_>>, new: Option<&Row<'_>>| new.map_or(old.is_some(), |row| row.modify_index == index);
    let mut changed = BTreeMap::new();
    let mut add = |key: &'a [u8], old: Option<Row<'a>>| {
        changed.insert(key, old);
        (changed.len() <= MAX_RECORDED_KEYS).then_some(())
    };
    for change in touched {
        match change {
            StoreChange::Key(key) if key.starts_with(prefix) => {
                let old = before.entry(key);
                if is_changed(old.as_ref(), after.entry(key).as_ref()) {
                    add(key, old)?;
                }
            }
            StoreChange::Tree(tree) => {
                let Some(prefix) = overlap(prefix, tree) else { continue };
                let mut new_rows = after.entries_under(prefix).peekable();
                for old in before.entries_under(prefix) {
                    while new_rows.next_if(|new| new.key < old.key).is_some() {}
                    if is_changed(Some(&old), new_rows.peek().filter(|new| new.key == old.key)) {
                        add(old.key, Some(old))?;
                    }
                }
            }
            _ => {}
        }
    }
    Some(changed)
}

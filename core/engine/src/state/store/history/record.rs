//! Records the effect of commands on the keys with history.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::command::Stamp;
use super::key_log::{Change, Event};
use super::tracked::overlap;
use crate::api::kv::Key;
use crate::id::Index;
use crate::state::store::kv::{self, Table};
use crate::state::store::rows::Row;
use crate::state::store::{Applied, Command, Store, StoreChange, expiry};

/// The largest number of keys under one prefix whose change by one command is recorded. Recording blocks other writes, so a larger
/// change restarts the history of the prefix instead.
pub(super) const MAX_RECORDED_KEYS: usize = 100_000;

impl Store {
    /// Applies a command at a visible index while some prefix has history.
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

    /// Applies a command that changes at most one key. This avoids the clone of the table, which would make each write copy a path
    /// of the tree.
    fn record_one(&mut self, event: Event, key: &Key, command: Command) -> Applied {
        let Some(position) = self.history.position(key) else { return self.execute(event.index, command) };
        let previous = self.kv.entry(key).map(|row| Arc::new(row.entry()));
        let applied = self.execute(event.index, command);
        if !applied.touched.is_empty() {
            self.history.0[position].record(key, Change { event, previous });
        }
        applied
    }

    /// Runs `apply`, and records each key that it has changed.
    pub(super) fn recording(&mut self, event: Event, apply: impl FnOnce(&mut Self) -> Applied) -> Applied {
        let before = self.kv.clone();
        let applied = apply(self);
        for tracked in &mut self.history.0 {
            let prefix = tracked.prefix.clone();
            let Some(changed) = changed_keys(&prefix, [&before, &self.kv], event.index, &applied.touched) else {
                tracked.restart(event.index);
                continue;
            };
            for (key, row) in changed {
                tracked.record(key, Change { event, previous: row.map(|row| Arc::new(row.entry())) });
            }
        }
        applied
    }
}

/// Returns the key of a command that can change only that key.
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

/// Returns the keys under a prefix that the entry at `index` has changed, each with its former row. Returns `None` if there are more
/// than [`MAX_RECORDED_KEYS`].
///
/// One server may report a large change as a tree and another as single keys. `touched` therefore only says where to look, and the
/// two tables decide.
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

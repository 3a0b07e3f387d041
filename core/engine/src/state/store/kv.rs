//! The key-value table: entries, their locks, and tombstones.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdSet;
use serde::{Deserialize, Serialize};

use super::backlog::{Backlog, PendingChange};
use super::expiry::Expiries;
use super::lock::{Delay, Locks};
use super::rows::{Fields, Row, Rows};
use super::session::Sessions;
use super::size::Count;
use super::table::{end_of, merge};
use super::tombstone::Tombstones;
use super::{Applied, StoreChange, legacy};
use crate::api::kv::Key;
use crate::api::session::Session;
use crate::api::{Error, Read, Response};
use crate::id::{Index, SessionId};
use crate::protocol::Protocol;

/// A change to the key-value store. Each command comes from a write in [`api::kv::Request`](crate::api::kv::Request),
/// after the write was validated and its session ID was parsed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Writes one key. A put that leaves the value, the flags and the lock as they are succeeds without changing the entry.
    Put {
        /// The key.
        key: Key,
        /// The value.
        value: Bytes,
        /// An opaque number from the client, which replaces the key's previous flags.
        flags: u64,
        /// The condition of the put, and its effect on the lock.
        mode: Mode,
    },
    /// Deletes one key. Deleting a missing key succeeds.
    Delete {
        /// The key.
        key: Key,
        /// The check-and-set index, which must match the key's modify index.
        cas: Option<Index>,
    },
    /// Deletes all keys with a prefix.
    DeleteTree {
        /// A string prefix. The empty prefix matches all keys.
        prefix: Key,
    },
}

/// The kind of put: unconditional, check-and-set, acquiring the key's lock, or releasing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// Writes unconditionally. Locks are advisory, so the current holder keeps the lock.
    Set,
    /// Writes like [`Mode::Set`] if the key has this modify index. Index 0 requires that the key does not exist.
    Cas(Index),
    /// Acquires the lock. The session must exist, and no other session may hold the lock. The put also fails if the key
    /// has a lock delay that began after `judged_at`.
    Lock {
        /// The session that acquires the lock.
        session: SessionId,
        /// The store's visible index when the leader checked for lock delays. The leader makes this check before it
        /// proposes the command.
        judged_at: Index,
    },
    /// Releases the lock, which this session must hold.
    Unlock(SessionId),
}

/// The borrowed fields of a [`Command::Put`].
#[derive(Clone, Copy)]
struct Put<'a> {
    key: &'a Key,
    value: &'a [u8],
    flags: u64,
    mode: Mode,
}

/// The reason why a write was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The key's modify index does not match the `cas` index.
    Stale,
    /// The session that tries to acquire the lock does not exist.
    NoSession(SessionId),
    /// Another session holds the lock.
    Held,
    /// The key has a lock delay.
    Delayed,
    /// The session that tries to release the lock does not hold it.
    NotHeld,
}

/// The settings for sweeping. A large change, such as deleting a big tree, is visible to readers at once. Sweeping then
/// updates the affected rows in small steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sweeping {
    /// The minimum number of keys in a large change. Large changes are written incrementally.
    pub large_change: usize,
    /// The number of rows that are written or removed in one step.
    pub rows: usize,
}

impl Default for Sweeping {
    /// Returns settings that disable sweeping. Every change, however large, updates all of its rows immediately.
    fn default() -> Self {
        Self { large_change: usize::MAX, rows: usize::MAX }
    }
}

/// The key-value table. Invariants:
///
/// - For each entry, `1 <= create_index <= modify_index <= changed`.
/// - No key has both an entry and a tombstone.
/// - `locks` records the holder of every locked entry.
///
/// The invariants apply to the entries as readers see them. Readers see `rows` combined with the pending changes in
/// `backlog`.
#[derive(Clone, Default)]
pub(super) struct Table {
    rows: Rows,
    backlog: Backlog,
    tombstones: Tombstones,
    locks: Locks,
    pub(super) expiries: Expiries,
    /// The index of the last change to any key.
    changed: Index,
    sweeping: Sweeping,
}

/// Two tables are equal if readers see the same data in both. It does not matter whether a change has been written to
/// the rows or is still in the backlog.
impl PartialEq for Table {
    fn eq(&self, other: &Self) -> bool {
        let [one, other] = [self, other].map(|table| {
            let mut table = table.clone();
            table.sweep(Sweeping { rows: usize::MAX, ..table.sweeping });
            table
        });
        one.rows == other.rows
            && one.tombstones == other.tombstones
            && one.locks == other.locks
            && one.expiries == other.expiries
            && one.changed == other.changed
    }
}

impl Eq for Table {}

impl Table {
    /// Applies a command that is not part of a transaction.
    pub(super) fn apply(&mut self, index: Index, command: Command, sessions: &Sessions, active: Protocol) -> Applied {
        let mut changes = Vec::new();
        let response = match self.write(index, command, sessions, active, &mut changes) {
            Ok(()) => Ok(Response::Done(true)),
            Err(Refusal::NoSession(session)) => Err(Error::InvalidSession(session.to_string())),
            Err(Refusal::Stale | Refusal::Held | Refusal::Delayed | Refusal::NotHeld) => Ok(Response::Done(false)),
        };
        Applied { response, touched: changes }
    }

    /// Applies a command, and adds its changes to `changes`. Several commands may be applied at the same index.
    pub(super) fn write(
        &mut self,
        index: Index,
        command: Command,
        sessions: &Sessions,
        active: Protocol,
        changes: &mut Vec<StoreChange>,
    ) -> Result<(), Refusal> {
        let before = changes.len();
        match command {
            Command::Put { key, value, flags, mode } => {
                let put = Put { key: &key, value: &value, flags, mode };
                let is_changed = self.put(index, put, sessions, active)?;
                self.expiries.clear(&key);
                if is_changed {
                    changes.push(StoreChange::Key(key));
                }
            }
            Command::Delete { key, cas } => {
                self.delete(index, &key, cas, changes)?;
                self.expiries.clear(&key);
            }
            Command::DeleteTree { prefix } => {
                self.delete_tree(index, &prefix, changes);
                self.expiries.clear_tree(&prefix);
            }
        }
        if changes.len() > before {
            self.changed = index;
        }
        Ok(())
    }

    /// Returns the entry of a key.
    pub(super) fn entry(&self, key: &[u8]) -> Option<Row<'_>> {
        self.visible(self.rows.get(key)?).ok()
    }

    /// Returns whether at least `count` rows have `prefix`, including rows whose deletion is pending.
    pub(super) fn has_rows(&self, prefix: &[u8], count: usize) -> bool {
        self.rows.has(prefix, count)
    }

    /// Returns all entries whose keys begin with `prefix`, in byte order.
    pub(super) fn entries_under<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = Row<'a>> {
        self.rows.under(prefix).filter_map(|row| self.visible(row).ok())
    }

    /// Returns the rows between two bounds, each with its key. A row that is deleted but not yet physically removed
    /// yields `Err(deletion_index)`.
    pub(super) fn rows_between<'a>(
        &'a self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], Result<Row<'a>, Index>)> + use<'a> {
        self.rows.between(from, to).map(|row| (row.key, self.visible(row)))
    }

    /// Returns the tombstones. Deletions that are still pending have no tombstone yet.
    pub(super) const fn tombstones(&self) -> &Tombstones {
        &self.tombstones
    }

    /// Returns a row with its pending change applied. If the row's deletion is pending, returns `Err` with the index of
    /// the deletion.
    fn visible<'a>(&self, row: Row<'a>) -> Result<Row<'a>, Index> {
        match self.backlog.pending(&row) {
            PendingChange { deleted: Some(index), .. } => Err(index),
            PendingChange { released: Some(index), .. } => Ok(row.released(index)),
            _ => Ok(row),
        }
    }

    /// Returns one key as a list of at most one entry.
    pub(super) fn get(&self, key: &[u8]) -> (Index, Response) {
        match self.rows.get(key).map(|row| self.visible(row)) {
            None => (self.tombstones.of(key), Response::KvEntries(Read::new(Vec::new()))),
            Some(Err(deleted)) => (deleted.max(self.tombstones.floor()), Response::KvEntries(Read::new(Vec::new()))),
            Some(Ok(row)) => (row.modify_index, Response::KvEntries(Read::new(vec![Arc::new(row.entry())]))),
        }
    }

    /// Returns all entries whose keys begin with `prefix`.
    pub(super) fn list(&self, prefix: &[u8]) -> (Index, Response) {
        let mut found = Vec::new();
        let latest = self.visit_under(prefix, |row| found.push(Arc::new(row.entry())));
        (latest, Response::KvEntries(Read::new(found)))
    }

    /// Calls `visit` for each entry whose key begins with `prefix`, in byte order. Returns the last index at which any
    /// key under the prefix may have been written or deleted.
    pub(super) fn visit_under<'a>(&'a self, prefix: &'a [u8], mut visit: impl FnMut(Row<'a>)) -> Index {
        let mut latest = Index(0);
        for row in self.rows.under(prefix) {
            match self.visible(row) {
                Err(deleted) => latest = latest.max(deleted),
                Ok(entry) => {
                    latest = latest.max(entry.modify_index);
                    visit(entry);
                }
            }
        }
        self.tombstones.latest_under(prefix, latest)
    }

    /// Returns the keys that begin with `prefix`. Each key is truncated after the first `separator` that follows the
    /// prefix, so all keys in a folder collapse into one name.
    ///
    /// As in Consul, the returned index reflects the latest write to any key under the prefix. The cost does not depend
    /// on the number of keys in a folder.
    pub(super) fn keys(&self, prefix: &[u8], separator: &[u8]) -> (Index, Response) {
        /// The number of rows that cost about as much as a seek. Smaller folders are scanned.
        const SEEK_ROWS: usize = 16;

        let mut all = Vec::new();
        let mut lengths = Vec::new();
        let mut rows = self.rows.between(Bound::Included(prefix), Bound::Unbounded);
        let mut folder: Option<&[u8]> = None;
        let mut skipped = 0;
        while let Some(row) = rows.next().filter(|row| row.key.starts_with(prefix)) {
            if let Some(folder) = folder.filter(|folder| row.key.starts_with(folder)) {
                skipped += 1;
                if skipped == SEEK_ROWS {
                    let Bound::Excluded(next) = end_of(folder) else { break };
                    rows = self.rows.between(Bound::Included(&next), Bound::Unbounded);
                }
            } else if self.visible(row).is_ok() {
                let at = position(&row.key[prefix.len()..], separator);
                folder = at.map(|at| &row.key[..prefix.len() + at + separator.len()]);
                skipped = 0;
                let name = folder.unwrap_or(row.key);
                all.extend_from_slice(name);
                lengths.push(name.len());
            }
        }

        let latest = if self.backlog.may_concern(prefix) {
            // Until a large change is swept, only the rows themselves reveal whether it affects them.
            self.visit_under(prefix, |_| {})
        } else {
            self.tombstones.latest_under(prefix, self.rows.latest_write_under(prefix))
        };
        // The keys share one allocation.
        let mut all = Bytes::from(all);
        (latest, Response::KvKeys(Read::new(lengths.into_iter().map(|length| all.split_to(length)).collect())))
    }

    /// Returns the entries after `key`, or all entries if `key` is `None`. Seeking takes O(log n).
    pub(super) fn entries_after(&self, key: Option<&Key>) -> impl Iterator<Item = Row<'_>> {
        self.rows.after(key.map(|key| &**key)).filter_map(|row| self.visible(row).ok())
    }

    /// Returns the last index at which a key with `prefix` may have been deleted. The result is at least `known`.
    pub(super) fn latest_deletion(&self, prefix: &[u8], known: Index) -> Index {
        self.tombstones.latest_under(prefix, known.max(self.backlog.latest_under(prefix)))
    }

    /// Creates an empty table for loading a snapshot. `changed` is the index of the table's last change, and `floor` is
    /// the index up to which tombstones were reaped. Both come from the snapshot's header.
    pub(super) fn with_totals(changed: Index, floor: Index) -> Self {
        Self { tombstones: Tombstones::above(floor), changed, ..Self::default() }
    }

    /// Adds an entry from an image. Fails if the entry is inconsistent with the loaded data. Shares the value with
    /// `shared` if that table has it too.
    pub(super) fn load(&mut self, entry: Fields<'_>, sessions: &Sessions, shared: &Self) -> Result<(), &'static str> {
        let Fields { create_index, modify_index, session, .. } = entry;
        if create_index == Index(0) || create_index > modify_index || modify_index > self.changed {
            return Err("a key has an invalid create or modify index");
        }
        if session.is_some_and(|session| !sessions.exists(session)) {
            return Err("a lock is held by a session that does not exist");
        }
        if session.is_some() {
            self.locks.set_holder(&entry.owned_key(), None, session);
        }
        self.rows.insert_sharing(entry, &shared.rows);
        Ok(())
    }

    /// Restores a deleted key's tombstone from a snapshot. The live entries must be restored first. Fails if the key
    /// also has a live entry, or if `index` is out of range.
    pub(super) fn load_tombstone(&mut self, key: Key, index: Index) -> Result<(), &'static str> {
        if self.rows.get(&key).is_some() {
            return Err("a key exists and also has a tombstone");
        }
        if index <= self.tombstones.floor() || index > self.changed {
            return Err("the tombstone of a deleted key has an invalid index");
        }
        self.tombstones.insert(key, index);
        Ok(())
    }

    /// Restores a key's lock delay from a snapshot. Fails if the key is locked, so the KV entries must be loaded first.
    pub(super) fn load_delay(&mut self, key: Key, delay: Delay) -> Result<(), &'static str> {
        if self.entry(&key).is_some_and(|entry| entry.session.is_some()) {
            return Err("a locked key has a lock delay, which only an unlocked key can have");
        }
        self.locks.delay(key, delay);
        Ok(())
    }

    /// Adjusts this table for a snapshot restore at `index`. The restore counts as a change to every key, so queries
    /// will always report at least `index`. The tombstones are therefore no longer needed, and are dropped.
    pub(super) fn restored(self, index: Index) -> Self {
        Self { tombstones: Tombstones::default(), locks: self.locks.restored(index), changed: index, ..self }
    }

    /// Starts lock delays after a snapshot restore at `index`, because the previous lock holders may still be working.
    /// `former` and `sessions` are the key table and the sessions from before the restore.
    ///
    /// A key gets a delay if it had a lock or a lock delay in `former`. Keys that are locked in the restored table are
    /// skipped.
    pub(super) fn inherit_delays<'a>(
        &mut self,
        index: Index,
        former: &Self,
        sessions: impl Iterator<Item = &'a Session>,
    ) {
        let delayed = former.delays_after(None).map(|(key, delay)| (key, Delay { since: index, ..delay }));
        let held = sessions.filter_map(|session| Some((session.id, Delay::after(index, session)?)));
        let held = held.flat_map(|(id, delay)| former.locks.held_by(id).map(move |key| (key, delay)));
        // Servers settle deletions at different times but must all get the same result.
        let exists = |key: &Key| former.rows.get(key).is_some_and(|row| former.backlog.pending(&row).deleted.is_none());
        for (key, delay) in delayed.chain(held.filter(|(key, _)| exists(key))) {
            let is_free = self.rows.get(key).is_none_or(|row| row.session.is_none());
            if is_free && self.locks.delay_of(key).is_none_or(|known| known.length < delay.length) {
                self.locks.delay(key.clone(), delay);
            }
        }
    }

    /// Releases or deletes the keys of ended sessions, starts their lock delays, and returns the changes. If there are
    /// many keys, the rows are written incrementally.
    pub(super) fn end_sessions(&mut self, index: Index, sessions: Vec<Arc<Session>>) -> Vec<StoreChange> {
        let (mut sets, mut count) = (Vec::new(), 0);
        for session in sessions {
            let keys = self.locks.release_all(session.id);
            sets.push(keys.clone());
            count += self.backlog.end_session(index, session, keys);
        }
        if count == 0 {
            return Vec::new();
        }
        self.changed = index;
        if sets.iter().map(OrdSet::len).sum::<usize>() >= self.sweeping.large_change {
            return vec![StoreChange::Tree(common_prefix(&sets))];
        }
        let mut changes = Vec::new();
        for key in sets.iter().flatten() {
            let pending = self.settle(key);
            if pending.released.max(pending.deleted) == Some(index) {
                changes.push(StoreChange::Key(key.clone()));
            }
        }
        changes
    }

    /// Applies any deferred deletion or lock release to the stored row of `key`, and returns the applied change. Read
    /// results stay the same, because reads already take deferred changes into account.
    fn settle(&mut self, key: &Key) -> PendingChange {
        if self.backlog.is_empty() {
            return PendingChange::default();
        }
        let Some(row) = self.rows.get(key) else { return PendingChange::default() };
        let (pending, holder) = (self.backlog.settle(&row), row.session);
        if let Some(delay) = pending.delay {
            self.locks.delay(key.clone(), delay);
        }
        if let Some(index) = pending.deleted {
            self.rows.remove(key);
            self.locks.set_holder(key, holder, None);
            self.tombstones.insert(key.clone(), index);
        } else if let Some(index) = pending.released {
            self.rows.release(key, index);
        }
        pending
    }

    pub(super) const fn locks(&self) -> &Locks {
        &self.locks
    }

    /// Returns the lock delay of a key.
    pub(super) fn delay_of(&self, key: &[u8]) -> Option<Delay> {
        let pending = self.rows.get(key).map_or_default(|row| self.backlog.pending(&row));
        pending.delay.or_else(|| self.locks.delay_of(key))
    }

    /// Returns each key that has a lock delay, together with that delay. If `key` is given, starts after that key.
    pub(super) fn delays_after(&self, key: Option<&Key>) -> impl Iterator<Item = (&Key, Delay)> {
        merge(self.locks.delays_after(key), self.unsettled_after(key).filter_map(|row| self.backlog.delayed(&row)))
    }

    /// Returns the lock delays that began after `index`. The result may contain duplicates.
    pub(super) fn delays_since(&self, index: Index) -> impl Iterator<Item = Delay> {
        self.locks.delays_since(index).chain(self.backlog.delays_since(index))
    }

    /// Returns whether any key has a lock delay.
    pub(super) fn has_delays(&self) -> bool {
        self.locks.has_delays() || self.backlog.has_delays()
    }

    /// Returns whether any key has this lock delay.
    pub(super) fn has_delay(&self, delay: Delay) -> bool {
        self.locks.keys_with(delay).next().is_some() || self.backlog.has_delay(delay)
    }

    /// Returns the keys that have this lock delay. Omits keys whose rows have a pending change.
    pub(super) fn keys_with(&self, delay: Delay) -> impl Iterator<Item = &Key> {
        self.locks.keys_with(delay)
    }

    /// Removes the lock delay of a key, if the delay began at the index `since`.
    pub(super) fn end_delay(&mut self, key: &Key, since: Index) {
        self.settle(key);
        self.locks.end_delay(key, since);
    }

    /// Returns the rows that may have a pending change. Starts after `key`, if given.
    fn unsettled_after(&self, key: Option<&Key>) -> impl Iterator<Item = Row<'_>> {
        (!self.backlog.is_empty()).then(|| self.rows.after(key.map(|key| &**key))).into_iter().flatten()
    }

    /// Reaps the tombstones up to and including `up_to`.
    pub(super) fn reap_tombstones(&mut self, up_to: Index) {
        self.tombstones.expire(up_to, self.backlog.last_deletion(up_to));
    }

    /// Performs one step of background cleanup, and returns whether work remains. A step removes reaped tombstones and
    /// writes pending changes to their rows, for up to `sweeping.rows` rows in total.
    ///
    /// The table also remembers `sweeping`, and uses these settings for later changes that affect many keys.
    pub(super) fn sweep(&mut self, sweeping: Sweeping) -> bool {
        const BATCH_ROWS: usize = 1024;
        self.sweeping = sweeping;
        let mut left = sweeping.rows - self.tombstones.sweep(sweeping.rows);
        while left > 0
            && let Some((looked_at, keys)) = self.backlog.next_keys(&self.rows, left.min(BATCH_ROWS))
        {
            left -= looked_at;
            for key in keys {
                self.settle(&key);
            }
        }
        !self.backlog.is_empty() || !self.tombstones.is_swept()
    }

    /// Returns the highest index of a reaped tombstone, or 0 if none was reaped.
    pub(super) fn floor(&self) -> Index {
        self.tombstones.floor()
    }

    /// Returns the deleted keys and their deletion indexes, in key order. Starts after `key`, if given.
    pub(super) fn tombstones_after(&self, key: Option<&Key>) -> impl Iterator<Item = (&[u8], Index)> {
        let settled = self.tombstones.after(key).map(|(key, index)| (&**key, *index));
        let unsettled =
            self.unsettled_after(key).filter_map(|row| Some((row.key, self.backlog.pending(&row).deleted?)));
        merge(settled, unsettled.filter(|(_, index)| *index > self.floor()))
    }

    /// Returns the number of tombstones and the indexes of the oldest and newest tombstone.
    pub(super) fn tombstone_range(&self) -> (usize, Option<Index>, Option<Index>) {
        let unsettled = || self.backlog.deleted_after(self.floor());
        let count = unsettled().map(|(_, count)| count).sum::<usize>();
        let first = unsettled().next();
        let oldest = [self.tombstones.oldest(), first.map(|(index, _)| index)].into_iter().flatten().min();
        (self.tombstones.len() + count, oldest, self.newest_tombstone())
    }

    /// Returns the index of the newest deletion that has not been reaped.
    pub(super) fn newest_tombstone(&self) -> Option<Index> {
        self.tombstones.newest().max(self.backlog.newest_deletion().filter(|index| *index > self.floor()))
    }

    /// Returns the estimated memory of the table without its tombstones.
    pub(super) fn size(&self, count: Count) -> u64 {
        self.rows.size(count) + self.locks.delays_size(count) + self.expiries.size(count)
    }

    /// Returns the number of keys.
    pub(super) fn len(&self) -> usize {
        self.rows.len() - self.backlog.deleted_after(Index(0)).map(|(_, count)| count).sum::<usize>()
    }

    /// Returns the index of the last change to any key, or 0 if there was none.
    pub(super) fn changed(&self) -> Index {
        self.changed
    }

    /// Applies a put, and returns whether it has changed the entry.
    fn put(&mut self, index: Index, put: Put<'_>, sessions: &Sessions, active: Protocol) -> Result<bool, Refusal> {
        let Put { key, value, flags, mode } = put;
        self.settle(key);
        let existing = self.rows.get(key);
        let (lock_index, session) = lock_after(mode, existing.as_deref(), sessions)?;
        if let Mode::Lock { judged_at, .. } = mode {
            if self.locks.delay_of(key).is_some_and(|delay| delay.since > judged_at) {
                return Err(Refusal::Delayed);
            }
            self.locks.clear_delay(key);
        }
        let is_unchanged = existing.is_some_and(|old| {
            old.flags == flags && old.lock_index == lock_index && old.session == session && old.value == value
        });
        if is_unchanged && legacy::skips_unchanged_puts(active) {
            return Ok(false);
        }
        self.locks.set_holder(key, existing.and_then(|entry| entry.session), session);
        let create_index = existing.map_or(index, |entry| entry.create_index);
        let replaced = existing.map_or(0, |entry| entry.size());
        if existing.is_none() {
            self.tombstones.remove(key);
        }
        self.rows
            .insert(Fields { key, value, flags, create_index, modify_index: index, lock_index, session }, replaced);
        Ok(true)
    }

    fn delete(
        &mut self,
        index: Index,
        key: &Key,
        cas: Option<Index>,
        changes: &mut Vec<StoreChange>,
    ) -> Result<(), Refusal> {
        let Some(existing) = self.entry(key) else { return Ok(()) };
        if cas.is_some_and(|expected| expected != existing.modify_index) {
            return Err(Refusal::Stale);
        }
        self.remove(index, key, changes);
        Ok(())
    }

    /// Deletes all keys with a prefix. If there are many keys, the rows are removed incrementally.
    fn delete_tree(&mut self, index: Index, prefix: &Key, changes: &mut Vec<StoreChange>) {
        let few: Vec<Key> =
            self.entries_under(prefix).take(self.sweeping.large_change).map(|row| row.owned_key()).collect();
        if few.len() < self.sweeping.large_change {
            return few.iter().for_each(|key| self.remove(index, key, changes));
        }
        // Rows written by the same transaction are always removed immediately.
        let (mut written, mut keys, mut held) = (Vec::new(), 0, BTreeMap::new());
        // Adjacent keys usually have the same holder, so count them in runs.
        let mut last: (Option<SessionId>, usize) = (None, 0);
        let mut count_held = |(holder, count)| {
            if let Some(holder) = holder {
                *held.entry(holder).or_insert(0) += count;
            }
        };
        let mut count = |holder: Option<SessionId>| {
            keys += 1;
            if holder != last.0 {
                count_held(std::mem::replace(&mut last, (holder, 0)));
            }
            last.1 += 1;
        };
        if self.changed < index && !self.backlog.may_concern(prefix) {
            // No row is unsettled or was written at this index, so the rows need not be read.
            self.rows.holders_under(prefix).for_each(count);
        } else {
            for row in self.rows.under(prefix) {
                let pending = self.backlog.pending(&row);
                if pending.deleted.is_some() {
                    continue;
                }
                if row.modify_index == index {
                    written.push(row.owned_key());
                    continue;
                }
                count(row.session.filter(|_| pending.released.is_none()));
            }
        }
        count_held(last);
        written.iter().for_each(|key| self.remove(index, key, changes));
        if keys > 0 {
            self.backlog.delete_tree(index, prefix.clone(), keys, held);
            changes.push(StoreChange::Tree(prefix.clone()));
        }
    }

    fn remove(&mut self, index: Index, key: &Key, changes: &mut Vec<StoreChange>) {
        self.settle(key);
        let holder = self.rows.get(key).expect("only existing keys are removed").session;
        self.rows.remove(key);
        self.locks.set_holder(key, holder, None);
        self.tombstones.insert(key.clone(), index);
        changes.push(StoreChange::Key(key.clone()));
    }
}

/// Returns the longest common prefix of all keys in the sets.
fn common_prefix(sets: &[OrdSet<Key>]) -> Key {
    let first = sets.iter().filter_map(OrdSet::get_min).min().cloned().unwrap_or_default();
    let last = sets.iter().filter_map(OrdSet::get_max).max().cloned().unwrap_or_default();
    let common = first.iter().zip(&last).take_while(|(one, other)| one == other).count();
    first.slice(..common)
}

/// Computes the effect of a put on the key's lock. Returns the new lock index and holder, or the reason why the put is
/// rejected.
fn lock_after(
    mode: Mode,
    existing: Option<&Fields<'_>>,
    sessions: &Sessions,
) -> Result<(u64, Option<SessionId>), Refusal> {
    let holder = existing.and_then(|entry| entry.session);
    let lock_index = existing.map_or(0, |entry| entry.lock_index);
    // No entry has modify index 0, so `cas=0` matches only missing keys.
    let modify_index = existing.map_or(Index(0), |entry| entry.modify_index);
    match mode {
        // Consul keeps the holder, but overwrites the rest with the client's entry, whose lock index is 0.
        Mode::Set => Ok((0, holder)),
        Mode::Cas(expected) if expected == modify_index => Ok((0, holder)),
        Mode::Cas(_) => Err(Refusal::Stale),
        Mode::Lock { session, .. } if !sessions.exists(session) => Err(Refusal::NoSession(session)),
        Mode::Lock { session, .. } => match holder {
            None => Ok((lock_index.saturating_add(1), Some(session))),
            Some(holder) if holder == session => Ok((lock_index, Some(holder))),
            Some(_) => Err(Refusal::Held),
        },
        Mode::Unlock(session) if holder == Some(session) => Ok((lock_index, None)),
        Mode::Unlock(_) => Err(Refusal::NotHeld),
    }
}

/// Returns the first position of `needle` in `text`. An empty needle never matches.
pub(super) fn position(text: &[u8], needle: &[u8]) -> Option<usize> {
    match needle {
        [] => None,
        [byte] => text.iter().position(|b| b == byte),
        _ => text.windows(needle.len()).position(|window| window == needle),
    }
}

/// Formats one line for logs and traces, without values.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put { key, value, flags, mode } => {
                write!(f, "put {} bytes={} flags={flags}", key.escape_ascii(), value.len())?;
                match mode {
                    Mode::Set => Ok(()),
                    Mode::Cas(index) => write!(f, " cas={index}"),
                    Mode::Lock { session, judged_at } => write!(f, " lock={session} judged_at={judged_at}"),
                    Mode::Unlock(session) => write!(f, " unlock={session}"),
                }
            }
            Self::Delete { key, cas: None } => write!(f, "delete {}", key.escape_ascii()),
            Self::Delete { key, cas: Some(index) } => write!(f, "delete {} cas={index}", key.escape_ascii()),
            Self::DeleteTree { prefix } => write!(f, "delete-tree {}", prefix.escape_ascii()),
        }
    }
}

#[cfg(test)]
#[path = "kv_tests.rs"]
mod tests;

//! The table of keys: entries, their locks, and tombstones.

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
use super::table::merge;
use super::tombstone::Tombstones;
use super::{Applied, StoreChange};
use crate::api::kv::Key;
use crate::api::session::Session;
use crate::api::{Error, Read, Response};
use crate::id::{Index, SessionId};

/// A change of the key-value store: a validated write of [`api::kv::Request`](crate::api::kv::Request) with its session
/// parsed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Writes one key.
    Put {
        /// The key.
        key: Key,
        /// The value.
        value: Bytes,
        /// An opaque number from the client, which replaces the old one.
        flags: u64,
        /// The condition of the put, and its effect on the lock.
        mode: Mode,
    },
    /// Deletes one key; a missing one counts as deleted.
    Delete {
        /// The key.
        key: Key,
        /// The modify index that the key must have.
        cas: Option<Index>,
    },
    /// Deletes all keys with a prefix.
    DeleteTree {
        /// A string prefix; empty for all keys.
        prefix: Key,
    },
}

/// The condition of a put, and its effect on the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// No condition. The holder of the lock keeps it: locks are advisory.
    Set,
    /// The key must have this modify index, 0 meaning that it must not exist; then as [`Mode::Set`].
    Cas(Index),
    /// The session must exist, no other may hold the lock, and no lock delay of the key may have begun after
    /// `judged_at`, the visible index up to which the proposer knew of delays. Then the session holds the lock.
    Lock {
        /// The session that acquires the lock.
        session: SessionId,
        /// The visible index up to which the proposer knew of lock delays.
        judged_at: Index,
    },
    /// The session must hold the lock; then nobody does.
    Unlock(SessionId),
}

/// The reason why a write did not take place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The key has another modify index.
    Stale,
    /// The session that acquires the lock does not exist.
    NoSession(SessionId),
    /// Another session holds the lock.
    Held,
    /// The key has a lock delay.
    Delayed,
    /// The session that releases the lock does not hold it.
    NotHeld,
}

/// How changes of many keys are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sweeping {
    /// The number of keys from which on a change is written step by step.
    pub large_change: usize,
    /// The number of rows that are written or cleared away in one step.
    pub rows: usize,
}

impl Default for Sweeping {
    /// All at once, for a table that nobody sweeps.
    fn default() -> Self {
        Self { large_change: usize::MAX, rows: usize::MAX }
    }
}

/// The table of keys. Invariants:
///
/// - for each entry, `1 <= create_index <= modify_index <= changed`;
/// - no key has both an entry and a tombstone;
/// - `locks` knows the holder of every entry that has one.
///
/// All of this holds for the entries as everybody sees them: `rows` may be older, and `backlog` knows what has become of them.
#[derive(Clone, Default)]
pub(super) struct Table {
    rows: Rows,
    backlog: Backlog,
    tombstones: Tombstones,
    locks: Locks,
    pub(super) expiries: Expiries,
    /// The index of the last change of any key.
    changed: Index,
    sweeping: Sweeping,
}

/// Tables are equal if everybody sees the same in them, however far they are swept.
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
    /// Applies a command on its own.
    pub(super) fn apply(&mut self, index: Index, command: Command, sessions: &Sessions) -> Applied {
        let mut changes = Vec::new();
        let response = match self.write(index, command, sessions, &mut changes) {
            Ok(()) => Ok(Response::Done(true)),
            Err(Refusal::NoSession(session)) => Err(Error::InvalidSession(session.to_string())),
            Err(Refusal::Stale | Refusal::Held | Refusal::Delayed | Refusal::NotHeld) => Ok(Response::Done(false)),
        };
        Applied { response, touched: changes }
    }

    /// Applies a command, alone or as one of several at the same index, and adds its changes to `changes`.
    pub(super) fn write(
        &mut self,
        index: Index,
        command: Command,
        sessions: &Sessions,
        changes: &mut Vec<StoreChange>,
    ) -> Result<(), Refusal> {
        let before = changes.len();
        match command {
            Command::Put { key, value, flags, mode } => {
                self.put(index, &key, &value, flags, mode, sessions)?;
                self.expiries.clear(&key);
                changes.push(StoreChange::Key(key));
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
        self.seen(self.rows.get(key)?).ok()
    }

    /// Returns whether a read of what begins with `prefix` goes through at least so many rows, be they deleted or not.
    pub(super) fn has_rows(&self, prefix: &[u8], count: usize) -> bool {
        self.rows.has(prefix, count)
    }

    /// Returns all entries whose keys begin with `prefix`, in byte order.
    pub(super) fn entries_under<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = Row<'a>> {
        self.rows.under(prefix).filter_map(|row| self.seen(row).ok())
    }

    /// Returns the keys between two bounds that have a row, each with its entry or the index of its pending deletion.
    pub(super) fn rows_between<'a>(
        &'a self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], Result<Row<'a>, Index>)> + use<'a> {
        self.rows.between(from, to).map(|row| (row.key, self.seen(row)))
    }

    /// Returns the tombstones of the deletions that are settled.
    pub(super) const fn tombstones(&self) -> &Tombstones {
        &self.tombstones
    }

    /// Returns a row as everybody sees it, or when it was deleted.
    fn seen<'a>(&self, row: Row<'a>) -> Result<Row<'a>, Index> {
        match self.backlog.pending(&row) {
            PendingChange { deleted: Some(index), .. } => Err(index),
            PendingChange { released: Some(index), .. } => Ok(row.released(index)),
            _ => Ok(row),
        }
    }

    /// Returns one key as a list of at most one entry.
    pub(super) fn get(&self, key: &[u8]) -> (Index, Response) {
        match self.rows.get(key).map(|row| self.seen(row)) {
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

    /// Visits all entries whose keys begin with `prefix`, in byte order. Returns the last index at which one of them changed, or
    /// may have been deleted.
    fn visit_under<'a>(&'a self, prefix: &'a [u8], mut visit: impl FnMut(Row<'a>)) -> Index {
        let mut latest = Index(0);
        for row in self.rows.under(prefix) {
            match self.seen(row) {
                Err(deleted) => latest = latest.max(deleted),
                Ok(entry) => {
                    latest = latest.max(entry.modify_index);
                    visit(entry);
                }
            }
        }
        self.tombstones.latest_under(prefix, latest)
    }

    /// Returns the keys that begin with `prefix`, each truncated behind the first `separator` after it.
    ///
    /// Folded keys are still visited: the index of the list is that of its latest write, as in Consul, wherever in a
    /// folded subtree that was. That allocates nothing, and needs no search for the separator, as all keys that begin
    /// with a folded one are adjacent.
    pub(super) fn keys(&self, prefix: &[u8], separator: &[u8]) -> (Index, Response) {
        let (mut all, mut lengths, mut folded) = (Vec::new(), Vec::new(), None);
        let latest = self.visit_under(prefix, |row| {
            if folded.is_some_and(|folded| row.key.starts_with(folded)) {
                return;
            }
            folded =
                position(&row.key[prefix.len()..], separator).map(|at| &row.key[..prefix.len() + at + separator.len()]);
            let key = folded.unwrap_or(row.key);
            all.extend_from_slice(key);
            lengths.push(key.len());
        });
        // The keys share one allocation.
        let mut all = Bytes::from(all);
        (latest, Response::KvKeys(Read::new(lengths.into_iter().map(|length| all.split_to(length)).collect())))
    }

    /// Returns the entries after this key; without one, all entries. Finds the first in O(log n).
    pub(super) fn entries_after(&self, key: Option<&Key>) -> impl Iterator<Item = Row<'_>> {
        self.rows.after(key.map(|key| &**key)).filter_map(|row| self.seen(row).ok())
    }

    /// Returns the last index at which a key with `prefix` may have been deleted, or `known` if that is higher.
    pub(super) fn latest_deletion(&self, prefix: &[u8], known: Index) -> Index {
        self.tombstones.latest_under(prefix, known.max(self.backlog.latest_under(prefix)))
    }

    /// Returns an empty table with the totals of an image, whose rows follow.
    pub(super) fn with_totals(changed: Index, floor: Index) -> Self {
        Self { tombstones: Tombstones::above(floor), changed, ..Self::default() }
    }

    /// Adds an entry from an image, if it is consistent with the rest.
    pub(super) fn load(&mut self, entry: Fields<'_>, sessions: &Sessions) -> Result<(), &'static str> {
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
        self.rows.insert(entry);
        Ok(())
    }

    /// Adds a tombstone from an image, if it is consistent with the rest. All entries must be loaded before.
    pub(super) fn load_tombstone(&mut self, key: Key, index: Index) -> Result<(), &'static str> {
        if self.rows.get(&key).is_some() {
            return Err("a key exists and also has a tombstone");
        }
        if index <= self.tombstones.floor() || index > self.changed {
            return Err("a key has an invalid deletion index");
        }
        self.tombstones.insert(key, index);
        Ok(())
    }

    /// Adds a lock delay from an image, if it is consistent with the rest. All entries must be loaded before.
    pub(super) fn load_delay(&mut self, key: Key, delay: Delay) -> Result<(), &'static str> {
        if self.entry(&key).is_some_and(|entry| entry.session.is_some()) {
            return Err("a key is locked and also has a lock delay");
        }
        self.locks.delay(key, delay);
        Ok(())
    }

    /// Returns the table after a restoration at `index`, which changes every key. No index from before is ever reported
    /// again, so no tombstone from before needs to be kept.
    pub(super) fn restored(self, index: Index) -> Self {
        Self { tombstones: Tombstones::default(), locks: self.locks.restored(index), changed: index, ..self }
    }

    /// Starts lock delays after a restore at `index`, for the keys that were held or delayed in the `former` table and are free now.
    /// Their holders may still be working. `sessions` are those of the former state.
    pub(super) fn inherit_delays<'a>(
        &mut self,
        index: Index,
        former: &Self,
        sessions: impl Iterator<Item = &'a Session>,
    ) {
        let delayed = former.delays_after(None).map(|(key, delay)| (key, Delay { since: index, ..delay }));
        let held = sessions.filter_map(|session| Some((session.id, Delay::after(index, session)?)));
        let held = held.flat_map(|(id, delay)| former.locks.held_by(id).map(move |key| (key, delay)));
        // Servers settle deletions at different times, and must all get the same result.
        let exists = |key: &Key| former.rows.get(key).is_some_and(|row| former.backlog.pending(&row).deleted.is_none());
        for (key, delay) in delayed.chain(held.filter(|(key, _)| exists(key))) {
            let is_free = self.rows.get(key).is_none_or(|row| row.session.is_none());
            if is_free && self.locks.delay_of(key).is_none_or(|known| known.length < delay.length) {
                self.locks.delay(key.clone(), delay);
            }
        }
    }

    /// Releases or deletes the keys of sessions that have ended, and starts their lock delays: at once, or step by step if there are
    /// many. Returns the changes.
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

    /// Writes to the row of a key what has become of it, and returns that. Nobody sees a difference.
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

    /// Returns the lock delay of a key.
    pub(super) fn delay_of(&self, key: &[u8]) -> Option<Delay> {
        let pending = self.rows.get(key).map(|row| self.backlog.pending(&row)).unwrap_or_default();
        pending.delay.or_else(|| self.locks.delay_of(key))
    }

    /// Returns the keys with a lock delay that come after this one; without one, all of them.
    pub(super) fn delays_after(&self, key: Option<&Key>) -> impl Iterator<Item = (&Key, Delay)> {
        merge(self.locks.delays_after(key), self.unsettled_after(key).filter_map(|row| self.backlog.delayed(&row)))
    }

    /// Returns the lock delays that began after this index, each at least once.
    pub(super) fn delays_since(&self, index: Index) -> impl Iterator<Item = Delay> {
        self.locks.delays_since(index).chain(self.backlog.delays_since(index))
    }

    /// Returns whether a key has this lock delay.
    pub(super) fn has_delay(&self, delay: Delay) -> bool {
        self.locks.keys_with(delay).next().is_some() || self.backlog.has_delay(delay)
    }

    /// Returns the keys with this lock delay whose rows are settled.
    pub(super) fn keys_with(&self, delay: Delay) -> impl Iterator<Item = &Key> {
        self.locks.keys_with(delay)
    }

    /// Removes the lock delay of a key, if it began at this index.
    pub(super) fn end_delay(&mut self, key: &Key, since: Index) {
        self.settle(key);
        self.locks.end_delay(key, since);
    }

    /// Returns the rows after this key that may be unsettled; without one, all of them.
    fn unsettled_after(&self, key: Option<&Key>) -> impl Iterator<Item = Row<'_>> {
        (!self.backlog.is_empty()).then(|| self.rows.after(key.map(|key| &**key))).into_iter().flatten()
    }

    /// Reaps the tombstones up to and including `up_to`.
    pub(super) fn reap_tombstones(&mut self, up_to: Index) {
        self.tombstones.expire(up_to, self.backlog.last_deletion(up_to));
    }

    /// Writes some of what is unsettled, and removes some of the tombstones that nobody sees any more. Returns whether there is more.
    /// Changes of many keys are written as `sweeping` says from now on.
    pub(super) fn sweep(&mut self, sweeping: Sweeping) -> bool {
        const AT_ONCE: usize = 1024;
        self.sweeping = sweeping;
        let mut left = sweeping.rows - self.tombstones.sweep(sweeping.rows);
        while left > 0
            && let Some((looked_at, keys)) = self.backlog.next_keys(&self.rows, left.min(AT_ONCE))
        {
            left -= looked_at;
            for key in keys {
                self.settle(&key);
            }
        }
        !self.backlog.is_empty() || !self.tombstones.is_swept()
    }

    /// Returns the highest index of a reaped tombstone; 0 if there was none.
    pub(super) fn floor(&self) -> Index {
        self.tombstones.floor()
    }

    /// Returns the deleted keys after this one, by key, with their tombstones' indexes; without one, all of them.
    pub(super) fn tombstones_after(&self, key: Option<&Key>) -> impl Iterator<Item = (&[u8], Index)> {
        let buried = self.tombstones.after(key).map(|(key, index)| (&**key, *index));
        let unsettled =
            self.unsettled_after(key).filter_map(|row| Some((row.key, self.backlog.pending(&row).deleted?)));
        merge(buried, unsettled.filter(|(_, index)| *index > self.floor()))
    }

    /// Returns the number of tombstones, and the indexes of the oldest and the newest.
    pub(super) fn tombstone_range(&self) -> (usize, Option<Index>, Option<Index>) {
        let unsettled = || self.backlog.deleted_after(self.floor());
        let count = unsettled().map(|(_, count)| count).sum::<usize>();
        let (first, last) = (unsettled().next(), unsettled().next_back());
        let oldest = [self.tombstones.oldest(), first.map(|(index, _)| index)].into_iter().flatten().min();
        (self.tombstones.len() + count, oldest, self.tombstones.newest().max(last.map(|(index, _)| index)))
    }

    /// Returns the number of keys.
    pub(super) fn len(&self) -> usize {
        self.rows.len() - self.backlog.deleted_after(Index(0)).map(|(_, count)| count).sum::<usize>()
    }

    /// Returns the index of the last change of any key; 0 if there was none.
    pub(super) fn changed(&self) -> Index {
        self.changed
    }

    fn put(
        &mut self,
        index: Index,
        key: &Key,
        value: &[u8],
        flags: u64,
        mode: Mode,
        sessions: &Sessions,
    ) -> Result<(), Refusal> {
        self.settle(key);
        let existing = self.rows.get(key);
        let (lock_index, session) = lock_after(mode, existing.as_deref(), sessions)?;
        if let Mode::Lock { judged_at, .. } = mode {
            if self.locks.delay_of(key).is_some_and(|delay| delay.since > judged_at) {
                return Err(Refusal::Delayed);
            }
            self.locks.clear_delay(key);
        }
        self.locks.set_holder(key, existing.and_then(|entry| entry.session), session);
        let create_index = existing.map_or(index, |entry| entry.create_index);
        if existing.is_none() {
            self.tombstones.remove(key);
        }
        self.rows.insert(Fields { key, value, flags, create_index, modify_index: index, lock_index, session });
        Ok(())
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

    /// Deletes all keys with a prefix: at once, or step by step if there are many.
    fn delete_tree(&mut self, index: Index, prefix: &Key, changes: &mut Vec<StoreChange>) {
        let few: Vec<Key> =
            self.entries_under(prefix).take(self.sweeping.large_change).map(|row| row.owned_key()).collect();
        if few.len() < self.sweeping.large_change {
            return few.iter().for_each(|key| self.remove(index, key, changes));
        }
        // What the same transaction has written is removed at once in any case.
        let (mut written, mut keys, mut held) = (Vec::new(), 0, BTreeMap::new());
        // Most neighbours have the same holder.
        let mut last: (Option<SessionId>, usize) = (None, 0);
        let mut count_held = |(holder, count)| {
            if let Some(holder) = holder {
                *held.entry(holder).or_insert(0) += count;
            }
        };
        for row in self.rows.under(prefix) {
            let pending = self.backlog.pending(&row);
            if pending.deleted.is_some() {
                continue;
            }
            if row.modify_index == index {
                written.push(row.owned_key());
                continue;
            }
            keys += 1;
            let holder = row.session.filter(|_| pending.released.is_none());
            if holder != last.0 {
                count_held(std::mem::replace(&mut last, (holder, 0)));
            }
            last.1 += 1;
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

/// Returns what the keys in all of the sets begin with.
fn common_prefix(sets: &[OrdSet<Key>]) -> Key {
    let first = sets.iter().filter_map(OrdSet::get_min).min().cloned().unwrap_or_default();
    let last = sets.iter().filter_map(OrdSet::get_max).max().cloned().unwrap_or_default();
    let common = first.iter().zip(&last).take_while(|(one, other)| one == other).count();
    first.slice(..common)
}

/// Returns the lock index and the holder after a put, or the reason why it must not take place.
fn lock_after(
    mode: Mode,
    existing: Option<&Fields<'_>>,
    sessions: &Sessions,
) -> Result<(u64, Option<SessionId>), Refusal> {
    let holder = existing.and_then(|entry| entry.session);
    let lock_index = existing.map_or(0, |entry| entry.lock_index);
    // No entry has modify index 0, so `cas=0` holds for missing keys alone.
    let modify_index = existing.map_or(Index(0), |entry| entry.modify_index);
    match mode {
        // Consul writes the entry that the client sent, whose lock index is 0, and keeps the holder.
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

/// Returns the first position of `needle` in `text`. An empty one is found nowhere.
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

//! Feeds the committed log to the reference model, and indexes the model's states by key and by session.
//!
//! All methods take log indexes. Only the indexes in a [`Row`] are the ones that clients see.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::kv::Entry;
use lictor_core::exec::layout::DEFAULT_PREFIX;
use lictor_core::id::{Index, SessionId, Term};
use lictor_core::protocol::Protocol;
use lictor_core::raft::{self, Payload};
use lictor_core::store::txn::Op;
use lictor_core::store::{Command, expiry, kv};
use lictor_core::time::Duration;
use lictor_model::{State, Step, Timeline};

use super::CheckOutcome;
use super::session::{End, Sessions};
use crate::world::kernel::history::writer_of;
use crate::{require, violation};

/// A version of a key, valid from `index` onward.
#[derive(Clone, Debug)]
pub(crate) struct Version {
    pub(crate) index: Index,
    /// The row, or `None` if the key was deleted.
    pub(crate) row: Option<Row>,
    /// Whether a restore, rollback or purge produced the version.
    pub(crate) is_reverted: bool,
}

/// The value and metadata of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) value: Bytes,
    pub(crate) flags: u64,
    pub(crate) created: Index,
    /// The modify index. A restored row keeps the index that it had in the image.
    pub(crate) modified: Index,
    pub(crate) locked: u64,
    pub(crate) holder: Option<SessionId>,
}

impl Row {
    fn of(entry: &Entry) -> Self {
        let Entry { flags, create_index: created, modify_index: modified, lock_index: locked, session: holder, .. } =
            *entry;
        Self { value: entry.value.clone(), flags, created, modified, locked, holder }
    }

    /// Returns whether an entry's metadata matches this row. `written` is the index at which the row was written. Does
    /// not compare the value.
    pub(crate) fn matches_entry(&self, entry: &Entry, written: Index) -> bool {
        entry.flags == self.flags
            && entry.create_index == self.created
            && entry.modify_index == written
            && entry.lock_index == self.locked
            && entry.session == self.holder
    }
}

/// A lock delay on a key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delayed {
    pub(crate) since: Index,
    pub(crate) length: Duration,
    /// The log index at which the lock delay ended, or `None` if it is still active.
    until: Option<Index>,
}

/// A change to a session or lock whose timing must be checked.
#[derive(Clone, Debug)]
pub(crate) enum SessionEvent {
    /// A session was created.
    Created(SessionId),
    /// A session ended. The last field is the raft term in which the session ended, and its first log index.
    Ended(SessionId, End, (Term, Index)),
    /// A free key was locked. The second field is the key's most recent lock delay, if it ever had one.
    Locked(Bytes, Option<Delayed>),
    /// The lock delay of a key ended.
    Freed(Bytes, Delayed),
}

/// The reference model of the store, with every version of every key.
#[derive(Debug, Default)]
pub(crate) struct Model {
    keys: BTreeMap<Bytes, Vec<Version>>,
    /// The log index of the last put that left each key unchanged.
    rewritten: BTreeMap<Bytes, Index>,
    timeline: Timeline,
    /// The log index of each applied write, keyed by the unique writer ID in the written value. Each value is proposed
    /// once, so it must be applied at most once.
    written: BTreeMap<usize, Index>,
    pub(crate) sessions: Sessions,
    delays: BTreeMap<Bytes, Vec<Delayed>>,
    /// The session and lock events that have not been checked yet, with their indexes.
    event: Vec<(Index, SessionEvent)>,
    /// The term of the latest leader, and the index of that leader's first entry.
    term_start: (Term, Index),
    /// Whether clients may write a value more than once, as directed tests do. Values then do not identify their writers.
    pub(crate) has_repeated_values: bool,
}

impl Deref for Model {
    type Target = Timeline;

    fn deref(&self) -> &Timeline {
        &self.timeline
    }
}

impl DerefMut for Model {
    fn deref_mut(&mut self) -> &mut Timeline {
        &mut self.timeline
    }
}

impl Model {
    /// Returns all versions of a key, oldest first.
    pub(crate) fn versions(&self, key: &[u8]) -> &[Version] {
        self.keys.get(key).map_or(&[], Vec::as_slice)
    }

    /// Returns the log index of the last write of a key, including a put that left the key unchanged.
    pub(crate) fn last_write(&self, key: &[u8]) -> Option<Index> {
        self.versions(key).last().map(|version| version.index).max(self.rewritten.get(key).copied())
    }

    /// Returns the writes after `index`, sorted by index. A put that left its key unchanged yields that key's row again,
    /// because a user's program may be at fault for such a write, as when it repeats the number in a counter.
    pub(crate) fn writes_after(&self, index: Index) -> Vec<(Bytes, Version)> {
        let mut writes: Vec<_> = self.versions_after(index).map(|(key, new)| (key.clone(), new.clone())).collect();
        for Step { state, effect, .. } in self.steps(index, self.applied()) {
            for key in effect.rewritten.difference(&effect.keys) {
                let row = Some(Row::of(&state.keys[key]));
                writes.push((key.clone(), Version { index: state.applied, row, is_reverted: false }));
            }
        }
        writes.sort_by(|(key, version), (other_key, other)| version.index.cmp(&other.index).then(key.cmp(other_key)));
        writes
    }

    /// Returns the versions that are newer than `index`, sorted by key and then by index.
    pub(crate) fn versions_after(&self, index: Index) -> impl Iterator<Item = (&Bytes, &Version)> {
        self.keys.iter().flat_map(move |(key, versions)| {
            let known = versions.partition_point(|version| version.index <= index);
            versions[known..].iter().map(move |version| (key, version))
        })
    }

    /// Applies the first entry of a cluster that starts from a snapshot.
    pub(crate) fn start_with(&mut self, state: State) {
        let before = Arc::clone(self.latest());
        self.timeline.append_restored(state);
        self.index_sessions(&before);
        self.index_keys(&before);
        self.index_delays(&before);
    }

    /// Applies the next committed entry.
    pub(crate) fn apply(&mut self, entry: &raft::Entry) -> CheckOutcome {
        assert_eq!(entry.index, self.applied().next(), "the model should apply committed entries in order");
        if entry.term > self.term_start.0 {
            self.term_start = (entry.term, entry.index);
        }
        let Payload::Command(bytes) = &entry.payload else {
            self.timeline.append(None);
            return Ok(());
        };
        let before = Arc::clone(self.latest());
        // This version marks the log, so it must be enough to read the entry.
        let needed = Command::version_of(bytes);
        let command = Command::decode(bytes, needed.min(Protocol::NEWEST));
        let command = command.map_err(|why| {
            violation!(
                "log/decodable-entry",
                [Entry(entry.index)],
                "cannot decode committed entry {} in its protocol version {needed}: {why}",
                entry.index
            )
        })?;
        require!(
            needed <= before.protocol || matches!(command, Command::Upgrade { .. }),
            "log/protocol-in-force",
            [Entry(entry.index)],
            "entry {} requires protocol version {needed}, but the active protocol version is {}: {command}",
            entry.index,
            before.protocol
        );
        self.timeline.append(Some(command));
        self.index_sessions(&before);
        self.index_keys(&before);
        self.index_delays(&before);
        self.index_writers()
    }

    /// Records the sessions that the last entry created or ended.
    fn index_sessions(&mut self, before: &State) {
        let Step { state, command, effect, .. } = self.timeline.step(self.applied());
        if state.sessions_changed == before.sessions_changed {
            return;
        }
        let why = match command {
            Some(Command::DestroySession { expired: true, .. }) => End::Expired,
            Some(Command::DestroySession { .. }) => End::Destroyed,
            _ => End::Invalidated,
        };
        for id in before.sessions.keys().filter(|id| !state.sessions.contains_key(*id)) {
            self.sessions.end(state.applied, *id, why);
            self.event.push((state.applied, SessionEvent::Ended(*id, why, self.term_start)));
        }
        // A restore starts the TTL of every session again.
        for session in state.sessions().filter(|it| effect.is_restore || !before.sessions.contains_key(&it.id)) {
            self.sessions.create(session);
            self.event.push((state.applied, SessionEvent::Created(session.id)));
        }
        self.sessions.add_version(state);
    }

    /// Adds a version to each key that the last entry changed.
    fn index_keys(&mut self, before: &State) {
        let Step { state, command, effect, .. } = self.timeline.step(self.applied());
        let is_reverted = effect.is_restore || matches!(command, Some(Command::History(_)));
        for key in &effect.keys {
            let row = state.keys.get(key).map(|entry| Row::of(entry));
            let holder = row.as_ref().and_then(|row| row.holder).filter(|_| !is_reverted);
            if holder.is_some() && holder != before.keys.get(key).and_then(|entry| entry.session) {
                self.event.push((state.applied, SessionEvent::Locked(key.clone(), self.last_delay(key))));
            }
            self.keys.entry(key.clone()).or_default().push(Version { index: state.applied, row, is_reverted });
        }
        self.rewritten.extend(effect.rewritten.iter().map(|key| (key.clone(), state.applied)));
    }

    /// Records the lock delays that the last entry started or ended.
    fn index_delays(&mut self, before: &State) {
        let Step { state, command, .. } = self.timeline.step(self.applied());
        if state.delays.ptr_eq(&before.delays) {
            return;
        }
        for (key, _) in before.delays.iter().filter(|(key, delay)| state.delays.get(*key) != Some(delay)) {
            let Some(delay) = self.delays.get_mut(key).and_then(|delays| delays.last_mut()) else { continue };
            delay.until = Some(state.applied);
            if matches!(command, Some(Command::EndLockDelays(_))) {
                self.event.push((state.applied, SessionEvent::Freed(key.clone(), *delay)));
            }
        }
        for (key, delay) in state.delays.iter().filter(|(_, delay)| delay.since == state.index()) {
            let delay = Delayed { since: state.applied, length: delay.length, until: None };
            self.delays.entry(key.clone()).or_default().push(delay);
        }
    }

    /// Records the writers of the last entry's values, and checks that no earlier entry wrote one of these values.
    fn index_writers(&mut self) -> CheckOutcome {
        let index = self.applied();
        let Step { command, effect, .. } = self.timeline.step(index);
        let writes = match command {
            _ if self.has_repeated_values || effect.keys.is_empty() && effect.rewritten.is_empty() => Vec::new(),
            Some(Command::Kv(write)) => vec![write],
            Some(Command::Expiry(command)) => match &**command {
                expiry::Command::Put { put, .. } => vec![put],
                _ => Vec::new(),
            },
            Some(Command::Txn(ops)) => {
                ops.iter().filter_map(|op| if let Op::Write(write) = op { Some(write) } else { None }).collect()
            }
            _ => Vec::new(),
        };
        for write in writes {
            // Agents write the keys of remote execution jobs, and may write them more than once.
            if let kv::Command::Put { key, value, .. } = write
                && !key.starts_with(DEFAULT_PREFIX.as_bytes())
                && let Some(writer) = writer_of(value)
            {
                let first = *self.written.entry(writer).or_insert(index);
                require!(
                    first == index,
                    "log/write-applied-once",
                    [Write(writer as u64), Entry(first), Duplicate(index)],
                    "write #{writer} was applied twice: as entry {first} and as entry {index}"
                );
            }
        }
        Ok(())
    }

    /// Returns the protocol version needed to read a snapshot taken at `index`.
    pub(crate) fn needed_at(&self, index: Index) -> Protocol {
        self.at(index).protocol
    }

    /// Returns the index up to which the store had forgotten deletions at log index `at`, because it had reaped their
    /// tombstones or restored an image.
    pub(crate) fn forgotten_at(&self, at: Index) -> Index {
        let state = self.at(at);
        self.log_index(state.floor.max(state.restored_at))
    }

    /// Returns the lock delay that a key had at log index `at`.
    pub(crate) fn delay(&self, key: &Bytes, at: Index) -> Option<Delayed> {
        let delays = self.delays.get(key)?;
        delays.iter().rev().find(|delay| delay.since <= at).copied().filter(|d| d.until.is_none_or(|until| until > at))
    }

    /// Returns all lock delays that were active at log index `at`, sorted by key.
    pub(crate) fn delays_at(&self, at: Index) -> impl Iterator<Item = (&Bytes, Delayed)> {
        self.delays.keys().filter_map(move |key| Some((key, self.delay(key, at)?)))
    }

    /// Returns the most recent lock delay of a key, even if the delay has ended. Ignores a delay that a restore removed.
    pub(crate) fn last_delay(&self, key: &Bytes) -> Option<Delayed> {
        self.delays
            .get(key)?
            .last()
            .copied()
            .filter(|delay| delay.until.is_none_or(|end| !self.step(end).effect.is_restore))
    }

    /// Returns all keys that exist.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.latest().keys.keys()
    }

    /// Returns all keys that have ever existed.
    pub(crate) fn all_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.keys()
    }

    /// Returns whether a key has ever existed.
    pub(crate) fn was_ever(&self, key: &Bytes) -> bool {
        self.keys.contains_key(key)
    }

    /// Returns the length of the longest value that a key has or had, or `None` if it never existed.
    pub(crate) fn longest_ever(&self, key: &Bytes) -> Option<u64> {
        let rows = self.keys.get(key)?.iter().filter_map(|version| version.row.as_ref());
        rows.map(|row| row.value.len() as u64).max()
    }

    /// Returns the row that a key had at log index `at`, and its modify index.
    pub(crate) fn row_at(&self, key: &Bytes, at: Index) -> Option<(Index, &Row)> {
        let versions = self.keys.get(key)?;
        let last = versions.partition_point(|version| version.index <= at).checked_sub(1)?;
        versions[last].row.as_ref().map(|row| (row.modified, row))
    }

    /// Returns a key's latest committed row, and its modify index.
    pub(crate) fn row(&self, key: &Bytes) -> Option<(Index, &Row)> {
        self.versions(key).last()?.row.as_ref().map(|row| (row.modified, row))
    }

    /// Returns whether [`Self::take_session_events`] has any events to return.
    pub(crate) fn has_session_events(&self) -> bool {
        !self.event.is_empty()
    }

    /// Returns the session and lock events since the last call.
    pub(crate) fn take_session_events(&mut self) -> Vec<(Index, SessionEvent)> {
        std::mem::take(&mut self.event)
    }

    /// Returns whether the write with the given writer ID has been applied.
    pub(crate) fn has_written(&self, writer: usize) -> bool {
        self.written.contains_key(&writer)
    }

    /// Returns the index at which a value was written.
    pub(crate) fn index_of(&self, key: &Bytes, value: &Bytes) -> Option<Index> {
        let versions = self.keys.get(key)?;
        versions
            .iter()
            .rev()
            .find(|v| !v.is_reverted && v.row.as_ref().is_some_and(|row| row.value == value))
            .map(|v| v.index)
    }

    /// Returns the index of the first write that set `key` to `value`. Ignores versions that had already been replaced
    /// by index `since`.
    pub(crate) fn first_index_of(&self, key: &Bytes, value: &Bytes, since: Index) -> Option<Index> {
        let versions = self.keys.get(key)?;
        let current = versions.partition_point(|version| version.index <= since).saturating_sub(1);
        versions[current..]
            .iter()
            .find(|v| !v.is_reverted && v.row.as_ref().is_some_and(|row| row.value == value))
            .map(|v| v.index)
    }

    /// Returns the first index in `(after, until]` at which a selected key changed. The predicate `concerns` selects
    /// the keys.
    pub(crate) fn changed(&self, concerns: impl Fn(&[u8]) -> bool, after: Index, until: Index) -> Option<Index> {
        let in_range = |versions: &Vec<Version>| {
            let next = versions.partition_point(|version| version.index <= after);
            versions.get(next).map(|version| version.index).filter(|index| *index <= until)
        };
        self.keys.iter().filter(|(key, _)| concerns(key)).filter_map(|(_, versions)| in_range(versions)).min()
    }

    /// Returns the first index in `low..=high` at which a read would have returned exactly `entries`.
    pub(crate) fn find(
        &self,
        concerns: impl Fn(&[u8]) -> bool,
        entries: &[Arc<Entry>],
        low: Index,
        high: Index,
    ) -> Option<Index> {
        let keys: Vec<(&Bytes, &Vec<Version>)> = self.keys.iter().filter(|(key, _)| concerns(key)).collect();
        let mut at = low;
        loop {
            if at > high {
                return None;
            }
            if matches(&keys, entries, at) {
                return Some(at);
            }
            // Skip to the next version, because nothing changes before it.
            let next = |versions: &Vec<Version>| {
                versions.get(versions.partition_point(|v| v.index <= at)).map(|version| version.index)
            };
            at = keys.iter().filter_map(|(_, versions)| next(versions)).min()?;
        }
    }
}

fn matches(keys: &[(&Bytes, &Vec<Version>)], entries: &[Arc<Entry>], at: Index) -> bool {
    let mut entries = entries.iter();
    for (key, versions) in keys {
        let current = versions.partition_point(|version| version.index <= at).checked_sub(1).map(|n| &versions[n]);
        let Some(Version { row: Some(row), .. }) = current else { continue };
        let same = entries.next().is_some_and(|entry| {
            entry.key == **key && entry.value == row.value && row.matches_entry(entry, row.modified)
        });
        if !same {
            return false;
        }
    }
    entries.next().is_none()
}

#[cfg(test)]
impl Model {
    /// Applies a key-value command as the next committed entry.
    pub(crate) fn push(&mut self, command: lictor_core::store::kv::Command) -> CheckOutcome {
        self.push_command(&Command::Kv(command))
    }

    /// Applies a command of any kind as the next committed entry.
    pub(crate) fn push_command(&mut self, command: &Command) -> CheckOutcome {
        let command = command.encode().0;
        let (index, payload) = (self.applied().next(), Payload::Command(command));
        self.apply(&raft::Entry { index, term: Term(1), payload })
    }
}

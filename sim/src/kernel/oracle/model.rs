//! A reference model of the key-value store and its sessions, built from the committed log. The model keeps every
//! version of every key, so it can answer queries as of any index.

mod draft;
mod expiry;

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::api::catalog::{Deregistration, Registration};
use lictor_core::api::kv::Entry;
use lictor_core::api::operator::Autopilot;
use lictor_core::api::session::Behavior;
use lictor_core::api::snapshot::Step;
use lictor_core::exec::layout::DEFAULT_PREFIX;
use lictor_core::id::{Index, SessionId, Term};
use lictor_core::protocol::Protocol;
use lictor_core::raft::{self, Payload};
use lictor_core::store::Command;
use lictor_core::store::history::Command as History;
use lictor_core::time::Duration;

use super::CheckOutcome;
use super::acl::Tokens;
use super::lock::Token;
use super::session::{End, Sessions};
use crate::kernel::history::writer_of;
use crate::{require, violation};
use draft::{Changed, Draft};

/// A version of a key, valid from `index` onward.
#[derive(Clone, Debug)]
pub(crate) struct Version {
    pub(crate) index: Index,
    /// The row, or `None` if the key was deleted.
    pub(crate) row: Option<Row>,
}

/// The value and metadata of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) value: Bytes,
    pub(crate) flags: u64,
    pub(crate) created: Index,
    pub(crate) locked: u64,
    pub(crate) holder: Option<SessionId>,
}

impl Row {
    /// Returns the session that holds the key's lock, and the fencing token.
    pub(crate) fn held(&self) -> Option<(SessionId, Token)> {
        self.holder.map(|holder| (holder, Token::new(self.created, self.locked)))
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
    /// A session ended. The last field is the first log index of the raft term in which the session ended.
    Ended(SessionId, End, Index),
    /// A free key was locked. The second field is the key's most recent lock delay, if it ever had one.
    Locked(Bytes, Option<Delayed>),
    /// The lock delay of a key ended.
    Freed(Bytes, Delayed),
}

/// The reference model of the store, with every version of every key.
#[derive(Debug, Default)]
pub(crate) struct Model {
    keys: BTreeMap<Bytes, Vec<Version>>,
    expiries: expiry::Expiries,
    /// The log index of each applied write, keyed by the unique writer ID in the written value. Each value is proposed
    /// once, so it must be applied at most once.
    written: BTreeMap<usize, Index>,
    /// Every version of the autopilot settings.
    autopilot: Vec<Autopilot>,
    pub(crate) sessions: Sessions,
    pub(crate) tokens: Tokens,
    delays: BTreeMap<Bytes, Vec<Delayed>>,
    /// The history of tombstone reaping. Each pair holds two indexes: the index of a reap command, and the index of the
    /// newest deletion that it reaped.
    forgotten: Vec<(Index, Index)>,
    /// The session and lock events that have not been checked yet, with their indexes.
    event: Vec<(Index, SessionEvent)>,
    applied: Index,
    /// The active protocol version. `in_force_since` is the index at which it was activated.
    in_force: Protocol,
    in_force_since: Index,
    /// Whether a restore, rollback or purge has changed the store. The model does not track these operations, so only
    /// the workload that ran the operation knows the store's new contents.
    is_replaced: bool,
    /// The term of the latest leader, and the index of that leader's first entry.
    term_start: (Term, Index),
    /// Whether the store has tokens that the model does not track, such as tokens replicated from another datacenter.
    pub(crate) ignores_tokens: bool,
    /// Whether clients may write a value more than once, as directed tests do. Values then do not identify their writers.
    pub(crate) has_repeated_values: bool,
}

impl Model {
    pub(crate) fn new(ignores_tokens: bool) -> Self {
        Self { ignores_tokens, ..Self::default() }
    }

    /// Returns all versions of a key, oldest first.
    pub(crate) fn versions(&self, key: &[u8]) -> &[Version] {
        self.keys.get(key).map_or(&[], Vec::as_slice)
    }

    /// Returns the versions that are newer than `index`, sorted by key and then by index.
    pub(crate) fn versions_after(&self, index: Index) -> impl Iterator<Item = (&Bytes, &Version)> {
        self.keys.iter().flat_map(move |(key, versions)| {
            let known = versions.partition_point(|version| version.index <= index);
            versions[known..].iter().map(move |version| (key, version))
        })
    }

    /// Applies the next committed entry.
    pub(crate) fn apply(&mut self, entry: &raft::Entry) -> CheckOutcome {
        assert_eq!(entry.index, self.applied.next(), "the model should apply committed entries in order");
        self.applied = entry.index;
        if entry.term > self.term_start.0 {
            self.term_start = (entry.term, entry.index);
        }
        let Payload::Command(bytes) = &entry.payload else { return Ok(()) };
        let command = Command::decode(bytes, Protocol::NEWEST);
        let command = command.map_err(|why| {
            violation!(
                "log/decodable-entry",
                [Entry(entry.index)],
                "cannot decode committed entry {}: {why}",
                entry.index
            )
        })?;
        let needed = Command::version_of(bytes);
        require!(
            needed <= self.in_force || matches!(command, Command::Upgrade { .. }),
            "log/protocol-in-force",
            [Entry(entry.index)],
            "entry {} requires protocol version {needed}, but the active protocol version is {}: {command}",
            entry.index,
            self.in_force
        );
        match command.unstamped().upgraded() {
            Command::Stamped(_) => unreachable!("`unstamped` removes the stamp"),
            // `check/history` models the effects of these commands.
            Command::History(command) => {
                self.is_replaced |= matches!(*command, History::Rollback { .. } | History::Purge { delete: true, .. });
            }
            Command::RegisterV1(_) => unreachable!("`upgraded` converts RegisterV1 to the current command"),
            Command::Upgrade { to } if to > self.in_force => (self.in_force, self.in_force_since) = (to, self.applied),
            Command::Upgrade { .. } => {}
            Command::Kv(command) => {
                let mut draft = Draft::of(self);
                if draft.write(&command) {
                    let changed = draft.changed();
                    return self.enter(changed);
                }
            }
            Command::Expiry(command) => return self.apply_expiry(*command),
            Command::Txn(ops) => {
                if let Some((changed, nodes)) = Draft::of(self).all(&ops) {
                    self.enter(changed)?;
                    if let Some(nodes) = nodes {
                        self.sessions.nodes = nodes;
                        self.end_invalidated();
                    }
                }
            }
            Command::SetAutopilot { settings, cas } => {
                self.set_autopilot(&settings, cas);
            }
            Command::Register(registration) => self.register(&registration, false),
            Command::RegisterKeepingNode(registration) => self.register(&registration, true),
            Command::Deregister(what) => {
                self.sessions.nodes.deregister(&what);
                self.end_invalidated();
            }
            Command::CreateSession(session) => {
                if self.sessions.create(self.applied, &session) {
                    self.event.push((self.applied, SessionEvent::Created(session.id)));
                }
            }
            Command::DestroySession { id, expired } => {
                self.end_session(id, if expired { End::Expired } else { End::Destroyed });
            }
            Command::EndLockDelays(keys) => keys.iter().for_each(|(key, since)| self.end_delay(key, *since)),
            Command::ReapTombstones { up_to } => self.reap_tombstones(up_to),
            Command::Restore { step: Step::Finish { .. }, .. } => self.is_replaced = true,
            Command::Restore { .. } | Command::UpdateCoordinates(_) | Command::Prepared(_) => {}
            Command::Acl(command) => self.tokens.apply(self.applied, command),
        }
        Ok(())
    }

    fn register(&mut self, registration: &Registration, keeps_node: bool) {
        let nodes = &mut self.sessions.nodes;
        let former = nodes.renamed_by(&registration.node).filter(|_| self.in_force >= Protocol::V9);
        let kept_id = nodes.id_of(&registration.node.name).filter(|_| keeps_node);
        if nodes.register(registration) {
            nodes.set_id(&registration.node.name, kept_id.as_ref().unwrap_or(&registration.node.id));
            former.into_iter().for_each(|node| nodes.deregister(&Deregistration { node, ..Deregistration::default() }));
        }
        self.end_invalidated();
    }

    /// Returns a lower bound on the protocol version needed to read a snapshot taken at `index`.
    pub(crate) fn needed_at(&self, index: Index) -> Protocol {
        if index >= self.in_force_since { self.in_force } else { Protocol::default() }
    }

    /// Applies the rows that a command changed.
    fn enter(&mut self, changed: Changed) -> CheckOutcome {
        for (key, (row, is_locked)) in changed {
            self.expiries.deadlines.remove(&key);
            if is_locked {
                self.lift_delay(&key);
            }
            if let Some(row) = &row {
                self.note_written(&key, row)?;
            }
            self.add_version(key, row);
        }
        Ok(())
    }

    fn note_written(&mut self, key: &Bytes, row: &Row) -> CheckOutcome {
        // Agents write the keys of remote execution jobs, and may write them more than once.
        if !self.has_repeated_values
            && !key.starts_with(DEFAULT_PREFIX.as_bytes())
            && let Some(writer) = writer_of(&row.value)
            && let Some(first) = self.written.insert(writer, self.applied)
        {
            let again = self.applied;
            return Err(violation!(
                "log/write-applied-once",
                [Write(writer as u64), Entry(first), Duplicate(again)],
                "write #{writer} was applied twice: as entry {first} and as entry {again}"
            ));
        }
        let holder = self.row(key).and_then(|(_, before)| before.holder);
        if row.holder.is_some() && row.holder != holder {
            self.event.push((self.applied, SessionEvent::Locked(key.clone(), self.last_delay(key))));
        }
        Ok(())
    }

    /// Reaps the tombstones up to an index. Afterwards, a query for a missing key may report the index of the newest
    /// reaped deletion.
    fn reap_tombstones(&mut self, up_to: Index) {
        let latest = self.keys.values().filter_map(|versions| versions.last());
        let deletions = latest.filter(|version| version.row.is_none()).map(|version| version.index);
        let newest = deletions.filter(|index| *index <= up_to).max().unwrap_or_default();
        if newest > self.forgotten_at(self.applied) {
            self.forgotten.push((self.applied, newest));
        }
    }

    /// Returns the index of the newest tombstone that had been reaped by log index `at`, or 0 if there was none.
    pub(crate) fn forgotten_at(&self, at: Index) -> Index {
        let known = self.forgotten.partition_point(|(since, _)| *since <= at);
        known.checked_sub(1).map_or(Index(0), |last| self.forgotten[last].1)
    }

    fn set_autopilot(&mut self, settings: &Autopilot, cas: Option<Index>) {
        let before = self.autopilot(self.applied);
        // From protocol version 9 onward, the default settings have index 1.
        let (is_first, has_index) = (before.modify_index == Index(0), self.in_force >= Protocol::V9);
        if cas.is_none_or(|cas| cas == before.modify_index || is_first && has_index && cas == Index(1)) {
            let first = if has_index { Index(1) } else { self.applied };
            let create_index = if is_first { first } else { before.create_index };
            self.autopilot.push(Autopilot { create_index, modify_index: self.applied, ..settings.clone() });
        }
    }

    /// Returns the autopilot settings at log index `at`.
    pub(crate) fn autopilot(&self, at: Index) -> Autopilot {
        let known = self.autopilot.partition_point(|settings| settings.modify_index <= at);
        known.checked_sub(1).map_or_else(Autopilot::default, |last| self.autopilot[last].clone())
    }

    /// Returns the index of the last change to any key for which `concerns` is true, or 0 if there is none. Ignores
    /// changes after the index `until`.
    pub(crate) fn last_change(&self, concerns: impl Fn(&[u8]) -> bool, until: Index) -> Index {
        let last = |versions: &Vec<Version>| {
            let known = versions.partition_point(|version| version.index <= until);
            known.checked_sub(1).map(|last| versions[last].index)
        };
        let concerned = self.keys.iter().filter(|(key, _)| concerns(key));
        concerned.filter_map(|(_, versions)| last(versions)).max().unwrap_or_default()
    }

    fn add_version(&mut self, key: Bytes, row: Option<Row>) {
        self.keys.entry(key).or_default().push(Version { index: self.applied, row });
    }

    fn end_invalidated(&mut self) {
        self.sessions.invalidated().into_iter().for_each(|id| self.end_session(id, End::Invalidated));
    }

    /// Ends a session. Releases or deletes the keys that it holds, and starts their lock delays.
    fn end_session(&mut self, id: SessionId, why: End) {
        let Some(session) = self.sessions.end(self.applied, id, why) else { return };
        self.event.push((self.applied, SessionEvent::Ended(id, why, self.term_start.1)));
        let holds = |versions: &Vec<Version>| {
            let row = versions.last().and_then(|version| version.row.clone());
            row.filter(|row| row.holder == Some(id))
        };
        let held: Vec<(Bytes, Row)> =
            self.keys.iter().filter_map(|(key, versions)| Some((key.clone(), holds(versions)?))).collect();
        for (key, row) in held {
            if !session.lock_delay.is_zero() {
                let delay = Delayed { since: self.applied, length: session.lock_delay, until: None };
                self.lift_delay(&key);
                self.delays.entry(key.clone()).or_default().push(delay);
            }
            let left = (session.behavior == Behavior::Release).then_some(Row { holder: None, ..row });
            self.add_version(key, left);
        }
    }

    /// Ends a key's lock delay if the delay began at index `since`.
    fn end_delay(&mut self, key: &Bytes, since: Index) {
        if let Some(delay) = self.delay(key, self.applied).filter(|delay| delay.since == since) {
            self.event.push((self.applied, SessionEvent::Freed(key.clone(), delay)));
            self.lift_delay(key);
        }
    }

    fn lift_delay(&mut self, key: &Bytes) {
        if let Some(last) = self.delays.get_mut(key).and_then(|delays| delays.last_mut()) {
            last.until = last.until.or(Some(self.applied));
        }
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

    /// Returns the most recent lock delay of a key, even if the delay has ended.
    pub(crate) fn last_delay(&self, key: &Bytes) -> Option<Delayed> {
        self.delays.get(key)?.last().copied()
    }

    /// Returns all keys that exist.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.keys().filter(|key| self.row(key).is_some())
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

    /// Returns an existing key with this prefix.
    pub(crate) fn key_under(&self, prefix: &[u8]) -> Option<&Bytes> {
        self.keys().find(|key| key.starts_with(prefix))
    }

    /// Returns the row that a key had at log index `at`, and the index at which the row was written.
    pub(crate) fn row_at(&self, key: &Bytes, at: Index) -> Option<(Index, &Row)> {
        let versions = self.keys.get(key)?;
        let last = versions.partition_point(|version| version.index <= at).checked_sub(1)?;
        Some((versions[last].index, versions[last].row.as_ref()?))
    }

    /// Returns a key's latest committed row, and the index at which it was written.
    pub(crate) fn row(&self, key: &Bytes) -> Option<(Index, &Row)> {
        self.latest(key).and_then(|version| Some((version.index, version.row.as_ref()?)))
    }

    /// Returns whether the key has been either unlocked or held by `session` at all times since index `since`.
    pub(crate) fn is_free_for(&self, key: &Bytes, session: SessionId, since: Index) -> bool {
        let versions = self.keys.get(key).map(Vec::as_slice).unwrap_or_default();
        let before = versions.partition_point(|version| version.index <= since).saturating_sub(1);
        let holder = |version: &Version| version.row.as_ref().and_then(|row| row.holder);
        versions[before..].iter().all(|version| holder(version).is_none_or(|holder| holder == session))
    }

    /// Returns whether [`Self::take_session_events`] has any events to return.
    pub(crate) fn has_session_events(&self) -> bool {
        !self.event.is_empty()
    }

    /// Returns the session and lock events since the last call.
    pub(crate) fn take_session_events(&mut self) -> Vec<(Index, SessionEvent)> {
        std::mem::take(&mut self.event)
    }

    fn latest(&self, key: &Bytes) -> Option<&Version> {
        self.keys.get(key)?.last()
    }

    /// Returns the index of the last applied entry.
    pub(crate) fn applied(&self) -> Index {
        self.applied
    }

    /// Returns whether a restore, rollback or purge has made the stores diverge from this model.
    pub(crate) fn is_replaced(&self) -> bool {
        self.is_replaced
    }

    /// Returns whether the write with the given writer ID has been applied.
    pub(crate) fn has_written(&self, writer: usize) -> bool {
        self.written.contains_key(&writer)
    }

    /// Returns the index at which a value was written.
    pub(crate) fn index_of(&self, key: &Bytes, value: &Bytes) -> Option<Index> {
        let versions = self.keys.get(key)?;
        versions.iter().rev().find(|v| v.row.as_ref().is_some_and(|row| row.value == value)).map(|v| v.index)
    }

    /// Returns the index of the first write that set `key` to `value`. Ignores versions that had already been replaced
    /// by index `since`.
    pub(crate) fn first_index_of(&self, key: &Bytes, value: &Bytes, since: Index) -> Option<Index> {
        let versions = self.keys.get(key)?;
        let current = versions.partition_point(|version| version.index <= since).saturating_sub(1);
        versions[current..].iter().find(|v| v.row.as_ref().is_some_and(|row| row.value == value)).map(|v| v.index)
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

    /// Returns the log indexes of all changes in `(low, high]`. Considers only the keys for which `concerns` returns
    /// true.
    pub(crate) fn changes(
        &self,
        concerns: impl Fn(&[u8]) -> bool,
        low: Index,
        high: Index,
    ) -> impl Iterator<Item = Index> {
        let concerned = self.keys.iter().filter(move |(key, _)| concerns(key));
        let indexes = concerned.flat_map(|(_, versions)| versions.iter().map(|version| version.index));
        indexes.filter(move |index| low < *index && *index <= high)
    }

    /// Returns whether the selected keys held exactly `entries` at index `at`. The predicate `concerns` selects the
    /// keys.
    pub(crate) fn is_shown(
        &self,
        concerns: impl Fn(&[u8]) -> bool,
        entries: &[std::sync::Arc<Entry>],
        at: Index,
    ) -> bool {
        let keys: Vec<(&Bytes, &Vec<Version>)> = self.keys.iter().filter(|(key, _)| concerns(key)).collect();
        matches(&keys, entries, at)
    }

    /// Returns the keys that existed at index `at` and match the predicate `concerns`.
    pub(crate) fn keys_at(&self, concerns: impl Fn(&[u8]) -> bool, at: Index) -> impl Iterator<Item = &Bytes> {
        self.keys.keys().filter(move |key| concerns(key) && self.row_at(key, at).is_some())
    }

    /// Returns the first index in `low..=high` at which a read would have returned exactly `entries`.
    pub(crate) fn find(
        &self,
        concerns: impl Fn(&[u8]) -> bool,
        entries: &[std::sync::Arc<Entry>],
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

fn matches(keys: &[(&Bytes, &Vec<Version>)], entries: &[std::sync::Arc<Entry>], at: Index) -> bool {
    let mut entries = entries.iter();
    for (key, versions) in keys {
        let current = versions.partition_point(|version| version.index <= at).checked_sub(1).map(|n| &versions[n]);
        let Some(Version { index, row: Some(row) }) = current else { continue };
        let same = entries
            .next()
            .is_some_and(|entry| entry.key == **key && entry.value == row.value && row.matches_entry(entry, *index));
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
        let (index, payload) = (self.applied.next(), Payload::Command(command));
        self.apply(&raft::Entry { index, term: Term(1), payload })
    }
}

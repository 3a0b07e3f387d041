//! Models the imported rows that a store should contain at each committed log index. A checker compares every store
//! with this model.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lictor_core::api::acl::{ANONYMOUS, Kind};
use lictor_core::api::session::Behavior;
use lictor_core::api::snapshot::Step;
use lictor_core::id::{Index, SessionId};
use lictor_core::protocol::Protocol;
use lictor_core::store::{Command, Contents, Store, kv};
use lictor_core::time::Duration;
use uuid::Uuid;

use super::contents::PREFIX;
use crate::check::{CheckOutcome, Checker};
use crate::event_log::name;
use crate::kernel::World;
use crate::{require, violation};

/// The expected state of a store. It excludes the rows that describe the cluster's own agents.
#[derive(Clone, Debug, Default)]
pub(super) struct State {
    /// The rows of all tables. If this model describes an archive, `contents.index` is the index that clients saw when
    /// the archive was saved.
    pub(super) contents: Contents,
    /// The lock delay of each key: the index at which the delay began, and its duration.
    pub(super) delays: BTreeMap<Bytes, (Index, Duration)>,
    /// The offset that is added to a log index to get the index that clients see.
    pub(super) shift: u64,
    pub(super) restored_at: Index,
}

impl State {
    fn end_session(&mut self, at: Index, id: SessionId) {
        let Contents { sessions, entries, queries, .. } = &mut self.contents;
        let Some(position) = sessions.iter().position(|session| session.id == id) else { return };
        let session = sessions.remove(position);
        queries.retain(|query| query.session != id.to_string());
        entries.retain_mut(|entry| {
            if entry.session != Some(id) {
                return true;
            }
            if !session.lock_delay.is_zero() {
                self.delays.insert(entry.key.clone(), (at, session.lock_delay));
            }
            (entry.session, entry.modify_index) = (None, at);
            session.behavior == Behavior::Release
        });
    }

    fn remove_node(&mut self, at: Index, node: &str) {
        let contents = &mut self.contents;
        contents.nodes.retain(|row| row.name != node);
        contents.services.retain(|row| row.node != node);
        contents.checks.retain(|row| row.node != node);
        contents.coordinates.retain(|row| row.node != node);
        let ended: Vec<SessionId> = contents.sessions.iter().filter(|row| row.node == node).map(|row| row.id).collect();
        ended.into_iter().for_each(|id| self.end_session(at, id));
    }

    /// Returns the state after `archive` is restored by the log entry at `index`.
    fn restore(&self, index: Index, archive: &Self) -> Self {
        let shift = self.shift.max((archive.contents.index.0 + 1).saturating_sub(index.0));
        let (at, mut contents) = (Index(index.0 + shift), archive.contents.clone());
        if contents.reset_index == Index(0) {
            // Creating a token requires a management token. Any created token therefore proves that a management token
            // has existed.
            let created = contents.tokens.iter().find(|token| token.id != ANONYMOUS || token.kind == Kind::Management);
            contents.reset_index = created.map_or(Index(0), |token| token.create_index);
        }
        contents.reset_index = contents.reset_index.max(self.contents.reset_index);
        // The former holder of a lock may still be running, so every key that the restore unlocks gets a lock delay.
        let held = self.contents.entries.iter().filter_map(|entry| {
            let holder = self.contents.sessions.iter().find(|session| Some(session.id) == entry.session)?;
            Some((&entry.key, holder.lock_delay))
        });
        let delayed = self.delays.iter().chain(&archive.delays).map(|(key, (_, length))| (key, *length));
        let mut delays = BTreeMap::new();
        for (key, length) in held.chain(delayed).filter(|(_, length)| !length.is_zero()) {
            if !contents.entries.iter().any(|entry| entry.key == *key && entry.session.is_some()) {
                let (_, longest) = delays.entry(key.clone()).or_insert((at, length));
                *longest = length.max(*longest);
            }
        }
        Self { contents, delays, shift, restored_at: at }
    }

    /// Describes the first difference between this state and `store`, or returns `None` if they match.
    fn difference(&self, store: &Store) -> Option<String> {
        fn differs<T: PartialEq + std::fmt::Debug>(table: &str, actual: &T, expected: &T) -> Option<String> {
            (actual != expected).then(|| format!("the {table} {actual:?}, expected {expected:?}"))
        }
        let (mut actual, expected) = (store.contents(), &self.contents);
        actual.nodes.retain(|row| row.name.starts_with(PREFIX));
        actual.services.retain(|row| row.node.starts_with(PREFIX));
        actual.checks.retain(|row| row.node.starts_with(PREFIX));
        actual.coordinates.retain(|row| row.node.starts_with(PREFIX));
        actual.entries.retain(|row| row.key.starts_with(PREFIX.as_bytes()));
        let delays = store.lock_delays().map(|(key, delay)| (key.clone(), (delay.since, delay.length))).collect();
        let differences = [
            differs("restore index", &store.restored_at(), &self.restored_at),
            differs("visible index", &actual.index, &Index(store.index().0 + self.shift)),
            differs("nodes", &actual.nodes, &expected.nodes),
            differs("services", &actual.services, &expected.services),
            differs("checks", &actual.checks, &expected.checks),
            differs("coordinates", &actual.coordinates, &expected.coordinates),
            differs("sessions", &actual.sessions, &expected.sessions),
            differs("keys", &actual.entries, &expected.entries),
            differs("lock delays", &delays, &self.delays),
            differs("queries", &actual.queries, &expected.queries),
            differs("tokens", &actual.tokens, &expected.tokens),
            differs("policies", &actual.policies, &expected.policies),
            differs("roles", &actual.roles, &expected.roles),
            differs("reset index", &actual.reset_index, &expected.reset_index),
            differs("autopilot settings", &actual.autopilot, &expected.autopilot),
        ];
        differences.into_iter().flatten().next()
    }
}

/// The expected states, derived from the committed log and the archives that the operator has uploaded.
#[derive(Debug)]
pub(super) struct Model {
    /// The state in each restore's archive, by restore ID. Damaged archives have no entry.
    pub(super) archives: BTreeMap<Uuid, State>,
    /// The restore steps in the log. Each tuple holds the restore ID, the number of preceding chunks, and whether the
    /// step was accepted.
    pub(super) steps: BTreeSet<(Uuid, u32, bool)>,
    /// All states, each with the log index at which it takes effect. The first state is empty.
    pub(super) states: Vec<(Index, State)>,
    /// For each restore, the position in `states` at which the restore first took effect.
    pub(super) completed: BTreeMap<Uuid, usize>,
    /// The ID of the restore in progress, and the number of chunks received so far.
    staged: Option<(Uuid, u32)>,
    /// The last completed restore.
    restored: Option<Uuid>,
    /// The number of commands that the model has applied.
    applied: usize,
}

impl Default for Model {
    fn default() -> Self {
        let (archives, steps, states) = (BTreeMap::new(), BTreeSet::new(), vec![(Index(0), State::default())]);
        Self { archives, steps, states, completed: BTreeMap::new(), staged: None, restored: None, applied: 0 }
    }
}

impl Model {
    /// Returns the state as of a log index.
    pub(super) fn at(&self, index: Index) -> &State {
        &self.states[self.states.partition_point(|(since, _)| *since <= index) - 1].1
    }

    pub(super) fn latest(&self) -> &State {
        &self.states[self.states.len() - 1].1
    }

    fn apply(&mut self, index: Index, command: Command) {
        let at = Index(index.0 + self.latest().shift);
        match command {
            Command::Restore { id, step } => self.apply_step(index, id, &step),
            Command::DestroySession { id, .. } => self.change(index).end_session(at, id),
            Command::Deregister(target) => self.change(index).remove_node(at, &target.node),
            Command::Kv(kv::Command::Delete { key, .. }) => {
                self.change(index).contents.entries.retain(|entry| entry.key != key);
            }
            Command::EndLockDelays(ended) => {
                self.change(index).delays.retain(|key, (since, _)| !ended.contains(&(key.clone(), *since)));
            }
            _ => {}
        }
    }

    /// Appends a copy of the latest state, and returns the copy. The copy takes effect at `index`.
    fn change(&mut self, index: Index) -> &mut State {
        let position = self.states.len();
        self.states.push((index, self.latest().clone()));
        &mut self.states[position].1
    }

    fn apply_step(&mut self, index: Index, id: Uuid, step: &Step) {
        let staged = self.staged.filter(|(staged, _)| *staged == id).map(|(_, count)| count);
        let (position, is_accepted) = match *step {
            Step::Abort => {
                self.staged.take_if(|_| staged.is_some());
                return;
            }
            Step::Piece { number, .. } | Step::Finish { pieces: number } if self.restored == Some(id) => (number, true),
            Step::Piece { number, .. } => {
                let is_accepted = number == 0 || staged.is_some_and(|count| count == number || count == number + 1);
                self.staged = if is_accepted { Some((id, number + 1)) } else { self.staged };
                (number, is_accepted)
            }
            Step::Finish { pieces } => {
                let is_complete = self.staged.take_if(|_| staged == Some(pieces)).is_some();
                if let Some(archive) = self.archives.get(&id).filter(|_| is_complete) {
                    self.completed.entry(id).or_insert(self.states.len());
                    self.states.push((index, self.latest().restore(index, archive)));
                    self.restored = Some(id);
                }
                (pieces, is_complete)
            }
        };
        self.steps.insert((id, position, is_accepted));
    }
}

/// A checker that compares a server's store with the [`Model`] whenever the store advances or is loaded from disk.
#[derive(Debug, Default)]
pub(super) struct ImportedRows {
    /// For each host, the index at which its store was last compared with the model.
    compared: BTreeMap<usize, Index>,
}

impl Checker for ImportedRows {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.compared.remove(&host);
        self.handle_step(world, host)
    }

    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let mut model = world.record.shared.lock::<Model>();
        while let Some((index, bytes)) = world.record.commands().get(model.applied) {
            let command = Command::decode(bytes, Protocol::NEWEST).map_err(|why| {
                violation!("log/decodable-entry", [Entry(*index)], "cannot decode entry {index}: {why}")
            })?;
            model.apply(*index, command);
            model.applied += 1;
        }
        let Some(store) = world.agent(host).map(lictor_core::agent::Agent::store) else { return Ok(()) };
        if self.compared.insert(host, store.index()) == Some(store.index()) {
            return Ok(());
        }
        let difference = model.at(store.index()).difference(store);
        require!(
            difference.is_none(),
            "import/store-matches",
            [Host(host), Snapshot],
            "at index {}, {} has {}",
            store.index(),
            name(host),
            difference.unwrap_or_default()
        );
        Ok(())
    }
}

//! What the simulator itself knows of a run: the committed log as all servers agreed on it, the store that a simple model
//! makes of it, when it came about, and the clients' operations on keys. Writing the record checks raft's safety.
//! Workloads and checkers compare with it what agents say.

use bytes::Bytes;
use lictor_core::agent::Agent;
use lictor_core::id::Index;
use lictor_core::raft::Payload;
use lictor_core::time::Instant;

use super::CheckOutcome;
use super::history::{Op, OpId};
use super::oracle::model::Model;
use super::oracle::raft::Watcher;
use super::oracle::session::Promises;
use super::oracle::stale::Reads;
use super::plan::Plan;
use super::shared::Shared;
use crate::stats::Stats;

/// First number of writers that are no operations of the history.
const FIRST_WRITER: usize = 1 << 48;

/// The record of a run.
#[derive(Debug)]
pub(crate) struct Record {
    pub(crate) raft: Watcher,
    pub(crate) model: Model,
    /// Time at which each entry was first committed.
    committed_at: Vec<Instant>,
    /// Indexes that clients have seen.
    pub(crate) reads: Reads,
    /// What clients were promised about their sessions.
    pub(crate) promises: Promises,
    /// Time at which the last fault ended.
    pub(crate) liveness_since: Option<Instant>,
    /// Operations on keys, whose order is checked at the end.
    pub(crate) history: Vec<Op>,
    next_writer: usize,
    /// All committed commands; `None` if no checker needs them.
    commands: Option<Vec<(Index, Bytes)>>,
    /// Number of commands that the checker of access control has taken.
    taken: usize,
    /// State that workloads and checkers share with those of the other datacenters.
    pub(crate) shared: Shared,
}

impl Record {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            raft: Watcher::new(plan.hosts.len()),
            model: Model::new(plan.is_secondary()),
            committed_at: Vec::new(),
            reads: Reads::new(plan.servers()),
            promises: Promises::default(),
            liveness_since: None,
            history: Vec::new(),
            next_writer: FIRST_WRITER,
            commands: (plan.has_access_control() || plan.has("filters")).then(Vec::new),
            taken: 0,
            shared: Shared::default(),
        }
    }

    /// Records a step of a server's agent, or its start.
    pub(super) fn observe(&mut self, now: Instant, server: usize, agent: &Agent, has_started: bool) -> CheckOutcome {
        let (status, raft) = (agent.raft_status(), agent.raft());
        let fresh = match has_started {
            true => self.raft.started(server, &status, raft)?,
            false => self.raft.stepped(server, &status, raft)?,
        };
        for index in fresh {
            self.committed_at.push(now);
            let entry = raft.log().get(Index(index)).expect("a newly committed entry should still be in the log");
            self.model.apply(entry)?;
            if let (Some(commands), Payload::Command(bytes)) = (&mut self.commands, &entry.payload) {
                commands.push((entry.index, bytes.clone()));
            }
        }
        Ok(())
    }

    /// Returns the commands that were committed since the last call, if the plan has access control.
    pub(crate) fn take_commands(&mut self) -> Vec<(Index, Bytes)> {
        let fresh = self.commands()[self.taken..].to_vec();
        self.taken += fresh.len();
        fresh
    }

    /// Returns all committed commands that were kept.
    pub(crate) fn commands(&self) -> &[(Index, Bytes)] {
        self.commands.as_deref().unwrap_or_default()
    }

    /// Keeps all commands that are committed from now on.
    pub(crate) fn keep_commands(&mut self) {
        self.commands.get_or_insert_default();
    }

    /// Returns when an entry was first committed.
    pub(crate) fn committed_at(&self, index: Index) -> Instant {
        self.committed_at[index.0 as usize - 1]
    }

    /// Returns the number of the next operation in the history. A put writes a value of this number.
    pub(crate) fn next_op(&self) -> OpId {
        self.history.len()
    }

    /// Returns the first of `count` numbers for values that a call outside of the history writes.
    pub(crate) fn new_writers(&mut self, count: usize) -> usize {
        self.next_writer += count;
        self.next_writer - count
    }

    /// Adds the record's counts at the end of a run.
    pub(super) fn count(&self, stats: &mut Stats) {
        stats.elections = self.raft.elections;
        stats.inherited_logs = self.raft.inherited;
        stats.entries_cut_off = self.raft.cut_off;
        stats.committed = self.raft.commit().0;
        stats.members += &self.raft.changes;
        stats.snapshots.compacted = self.raft.compactions;
        stats.snapshots.replaced = self.raft.installs;
    }
}

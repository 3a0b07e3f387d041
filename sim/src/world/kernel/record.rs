//! The simulator's ground truth for a run: the committed log, the commit time of each entry, a reference model of the
//! store, and the history of key-value operations. Updating the record checks raft's safety properties. Workloads and
//! checkers compare the agents' responses with the record.

use lictor_core::agent::Agent;
use lictor_core::id::Index;
use lictor_core::time::Instant;

use super::CheckOutcome;
use super::history::{Op, OpId};
use super::oracle::model::Model;
use super::oracle::raft::Watcher;

use super::oracle::stale::Reads;
use super::plan::Plan;
use super::shared::Shared;
use crate::world::stats::Stats;

/// The first writer ID for unrecorded writes, which do not appear in the operation history. Each written value contains
/// a writer ID to make it unique.
const FIRST_WRITER: usize = 1 << 48;

/// The ground truth of a run, against which the agents' responses are checked.
#[derive(Debug)]
pub(crate) struct Record {
    pub(crate) raft: Watcher,
    pub(crate) model: Model,
    /// The state after the log's first entry, if the cluster starts from a snapshot.
    pub(crate) initial_state: Option<lictor_model::State>,
    /// The state in the bootstrap file, if each founder raises its index to the time of day.
    pub(crate) unraised_state: Option<lictor_model::State>,
    /// The time at which each entry was first committed.
    committed_at: Vec<Instant>,
    /// The indexes that clients have seen.
    pub(crate) reads: Reads,
    /// The time at which the last fault ended.
    pub(crate) liveness_since: Option<Instant>,
    /// The key-value operations, whose ordering is checked at the end of the run.
    pub(crate) history: Vec<Op>,
    next_writer: usize,
    /// The state that the workloads and checkers of all datacenters share.
    pub(crate) shared: Shared,
}

impl Record {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            raft: Watcher::new(plan.hosts.len()),
            model: Model::default(),
            initial_state: None,
            unraised_state: None,
            committed_at: Vec::new(),
            reads: Reads::new(plan.servers()),

            liveness_since: None,
            history: Vec::new(),
            next_writer: FIRST_WRITER,
            shared: Shared::default(),
        }
    }

    /// Records and checks the raft state of a server. `has_started` is true if the agent has just started, and false if
    /// it has just run a step.
    pub(super) fn observe(&mut self, now: Instant, server: usize, agent: &Agent, has_started: bool) -> CheckOutcome {
        let (status, raft) = (agent.raft_status(), agent.raft());
        let has_founded = self.initial_state.is_some() && self.raft.follow_founding(server, raft)?;
        if has_founded && let Some(unraised) = &self.unraised_state {
            // The founder's clock sets the first index. The founder may follow one that crashed before its first write.
            let min_index = Index(agent.store().restored_at().0.saturating_sub(1));
            self.initial_state = Some(lictor_model::State::bootstrapped(unraised, min_index));
            let has_repeated_values = self.model.has_repeated_values;
            self.model = Model::default();
            self.model.has_repeated_values = has_repeated_values;
            self.committed_at.clear();
        }
        if let Some(state) = &self.initial_state
            && self.raft.commit() > self.model.applied()
        {
            self.committed_at.push(now);
            self.model.start_with(state.clone());
        }
        let fresh = match has_started {
            true => self.raft.started(server, &status, raft)?,
            false => self.raft.stepped(server, &status, raft)?,
        };
        self.raft.check_durable(server, &status)?;
        for index in fresh {
            self.committed_at.push(now);
            let entry = raft.log().get(Index(index)).expect("a newly committed entry should still be in the log");
            self.model.apply(entry)?;
        }
        Ok(())
    }

    /// Returns when an entry was first committed.
    pub(crate) fn committed_at(&self, index: Index) -> Instant {
        self.committed_at[index.0 as usize - 1]
    }

    /// Returns when the latest restore was committed.
    pub(crate) fn restored_at(&self) -> Option<Instant> {
        self.model.restores().last().map(|index| self.committed_at(*index))
    }

    /// Returns the ID of the next operation in the history. A put derives its value from this ID.
    pub(crate) fn next_op(&self) -> OpId {
        self.history.len()
    }

    /// Reserves `count` consecutive writer IDs and returns the first one. These IDs are for writes that are not
    /// recorded in the operation history.
    pub(crate) fn new_writers(&mut self, count: usize) -> usize {
        self.next_writer += count;
        self.next_writer - count
    }

    /// Copies the recorded raft counters, such as elections and compactions, into `stats` at the end of a run.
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

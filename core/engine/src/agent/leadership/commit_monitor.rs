//! Detects when the leader cannot commit, so that writes fail with an explanation instead of hanging.
//!
//! The monitor recognizes two conditions:
//!
//! - Followers report full disks. Writes are rejected as soon as the voters with free space no longer form a quorum.
//! - Entries stay uncommitted for several seconds, although a quorum responds to heartbeats. This condition catches all
//!   other causes.

use std::collections::{BTreeMap, BTreeSet};

use crate::agent::raft_view::RaftView;
use crate::config::Config;
use crate::error::CommitFailure;
use crate::id::{Index, PeerId};
use crate::io::ServerEvent;
use crate::peers::pool_view::PoolView;
use crate::raft::{Progress, quorum};
use crate::time::{Duration, Instant};

/// Tracks whether the leader can commit.
#[derive(Debug)]
pub(super) struct CommitMonitor {
    /// The servers without disk space, each with the time of its last report.
    reports: BTreeMap<PeerId, Instant>,
    /// The time of the last observation.
    observed: Instant,
    /// The commit index when the monitor last checked, or `None` if no entries were waiting to be committed at that
    /// time.
    waiting_at: Option<Index>,
    /// How long the commit index has been stuck at `waiting_at`.
    stalled_for: Duration,
    failure: Option<CommitFailure>,
    /// The failure that was last reported to the operator.
    reported: Option<CommitFailure>,
    /// When the monitor next checks whether the leader can commit. This timer runs only while there are uncommitted
    /// entries or an ongoing failure.
    next_check: Instant,
}

impl CommitMonitor {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            reports: BTreeMap::new(),
            observed: now,
            waiting_at: None,
            stalled_for: Duration::ZERO,
            failure: None,
            reported: None,
            next_check: now,
        }
    }

    /// Records that a server has no disk space for further entries. A report expires after an election timeout.
    pub(super) fn note_no_space(&mut self, now: Instant, id: PeerId) {
        self.reports.insert(id, now);
    }

    /// Returns whether a server has recently reported a full disk.
    pub(super) fn has_no_space(&self, id: PeerId) -> bool {
        self.reports.contains_key(&id)
    }

    /// Returns the reason why the leader cannot commit, if there is one.
    pub(super) const fn failure(&self) -> Option<&CommitFailure> {
        self.failure.as_ref()
    }

    /// Returns why the pending log entries cannot commit. Returns `None` until commits have stalled for an election
    /// timeout. Before then, the entries may still commit, because small entries can fit on a nearly full disk.
    pub(super) fn failure_of_pending(&self, config: &Config) -> Option<&CommitFailure> {
        self.failure().filter(|_| self.stalled_for >= config.raft.election_timeout)
    }

    /// Re-evaluates whether the leader can commit. `is_full` indicates that the leader's own disk is full.
    pub(super) fn observe(
        &mut self,
        now: Instant,
        config: &Config,
        raft: &RaftView<'_>,
        pool: &PoolView,
        is_full: bool,
    ) {
        let timeout = config.raft.election_timeout;
        let waiting_at = (raft.commit < raft.last_index).then_some(raft.commit);
        // A longer gap means that this process was paused and could not read responses, so that time does not count as
        // a stall.
        let elapsed = now.since(std::mem::replace(&mut self.observed, now)).min(timeout / 2);
        let is_stalled = waiting_at.is_some() && self.waiting_at == waiting_at;
        self.waiting_at = waiting_at;
        self.stalled_for = if is_stalled { self.stalled_for + elapsed } else { Duration::ZERO };
        self.next_check = now + timeout / 2;
        self.reports.retain(|id, at| *id != config.id && now.since(*at) < timeout);
        if is_full {
            self.reports.insert(config.id, now);
        }
        self.failure = self.find_failure(config, raft, pool);
    }

    fn find_failure(&self, config: &Config, raft: &RaftView<'_>, pool: &PoolView) -> Option<CommitFailure> {
        // Detect the stall early enough that a forwarded write fails with the real cause before its sender times out.
        let is_stalled = self.stalled_for >= config.limits.forward_wait * 2 / 3;
        if self.reports.is_empty() && !is_stalled {
            return None;
        }
        let names = |fits: &dyn Fn(PeerId) -> bool| {
            let names: BTreeSet<String> =
                raft.members.voters().filter(|id| fits(*id)).map(|id| pool.name_of(id)).collect();
            Vec::from_iter(names)
        };
        let answers = |id| id == config.id || raft.responsive_follower(id, config.raft.election_timeout).is_some();
        let usable = raft.members.voters().filter(|id| answers(*id) && !self.has_no_space(*id)).count();
        let full = names(&|id| self.has_no_space(id));
        if usable < quorum::majority(raft.members.voter_count()) && !full.is_empty() {
            return Some(CommitFailure::NoSpace(full));
        }
        let stored = |id| raft.followers.and_then(|all| all.get(&id)).map_or(raft.durable, Progress::matched);
        is_stalled.then(|| CommitFailure::Stalled(names(&|id| stored(id) < raft.last_index)))
    }

    /// Returns whether this leader should step down because its followers' disks are full.
    ///
    /// A new leader cannot serve reads until it commits the first entry of its term. Lagging followers must first store
    /// all earlier entries, which a full disk prevents. Stepping down lets a follower with a shorter log take over.
    /// That server needs to replicate only the first entry of its own term, which always fits.
    pub(super) fn should_step_aside(&self, config: &Config, raft: &RaftView<'_>) -> bool {
        let answers = |id: &PeerId| raft.responsive_follower(*id, config.raft.election_timeout).is_some();
        !raft.is_caught_up
            && matches!(self.failure_of_pending(config), Some(CommitFailure::NoSpace(_)))
            && raft.members.voters().filter(answers).count() >= quorum::majority(raft.members.voter_count())
    }

    /// Returns an event if commits have started to fail, have recovered, or are failing for a different reason than was
    /// last reported.
    pub(super) fn poll_event(&mut self) -> Option<ServerEvent> {
        if self.reported == self.failure {
            return None;
        }
        self.reported.clone_from(&self.failure);
        Some(self.failure.clone().map_or(ServerEvent::CommitsAgain, |cause| ServerEvent::CannotCommit { cause }))
    }

    /// Returns when the monitor should next check commit progress. Follower responses normally trigger these checks,
    /// but a single-server cluster has no followers and needs this timer.
    pub(super) fn poll_timeout(&self, raft: &RaftView<'_>) -> Option<Instant> {
        (raft.commit < raft.last_index || self.failure.is_some()).then_some(self.next_check)
    }
}

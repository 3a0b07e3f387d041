//! Detects that the leader cannot commit, so that writes fail with the cause instead of hanging.
//!
//! There are two causes. Followers report full disks, and writes are refused as soon as the voters with space are no quorum. Any
//! other cause shows as a commit index that stays behind the log for seconds although a quorum answers heartbeats.

use std::collections::{BTreeMap, BTreeSet};

use crate::agent::raft_view::RaftView;
use crate::config::Config;
use crate::error::CommitFailure;
use crate::id::{Index, PeerId};
use crate::io::ServerEvent;
use crate::peers::pool_view::PoolView;
use crate::raft::{Progress, quorum};
use crate::time::{Duration, Instant};

/// The leader's knowledge of whether it can commit.
#[derive(Debug)]
pub(super) struct CommitMonitor {
    /// The servers without disk space, each with the time of its last report.
    reports: BTreeMap<PeerId, Instant>,
    /// The time of the last observation.
    observed: Instant,
    /// The commit index at the last observation, if entries were waiting behind it.
    waiting_at: Option<Index>,
    /// How long the commit index has stayed there.
    stalled_for: Duration,
    failure: Option<CommitFailure>,
    /// The failure that the operator was last told of.
    reported: Option<CommitFailure>,
    /// The time of the next observation while something is pending.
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

    /// Returns whether a server has lately reported a full disk.
    pub(super) fn has_no_space(&self, id: PeerId) -> bool {
        self.reports.contains_key(&id)
    }

    /// Returns the reason why the leader cannot commit, if there is one.
    pub(super) const fn failure(&self) -> Option<&CommitFailure> {
        self.failure.as_ref()
    }

    /// Returns that reason once the entries in the log have waited for an election timeout. Smaller ones may still have fitted.
    pub(super) fn failure_of_pending(&self, config: &Config) -> Option<&CommitFailure> {
        self.failure().filter(|_| self.stalled_for >= config.raft.election_timeout)
    }

    /// Updates the verdict. `is_full` is whether the leader's own disk is.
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
        // A longer gap is a pause of this process, during which the answers could not be read.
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
        // A forwarded write must learn the cause before its sender gives up.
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

    /// Returns whether another server should lead. This leader serves no reads until its first entry is committed, and the followers
    /// have no space for the entries before that one. They can elect one of themselves, whose first entry always fits.
    pub(super) fn should_step_aside(&self, config: &Config, raft: &RaftView<'_>) -> bool {
        let answers = |id: &PeerId| raft.responsive_follower(*id, config.raft.election_timeout).is_some();
        !raft.is_caught_up
            && matches!(self.failure_of_pending(config), Some(CommitFailure::NoSpace(_)))
            && raft.members.voters().filter(answers).count() >= quorum::majority(raft.members.voter_count())
    }

    /// Returns the event for a change of the verdict.
    pub(super) fn poll_event(&mut self) -> Option<ServerEvent> {
        if self.reported == self.failure {
            return None;
        }
        self.reported.clone_from(&self.failure);
        Some(self.failure.clone().map_or(ServerEvent::CommitsAgain, |cause| ServerEvent::CannotCommit { cause }))
    }

    /// Returns when to observe again. Followers' answers cause observations anyway, but a single server has none.
    pub(super) fn poll_timeout(&self, raft: &RaftView<'_>) -> Option<Instant> {
        (raft.commit < raft.last_index || self.failure.is_some()).then_some(self.next_check)
    }
}

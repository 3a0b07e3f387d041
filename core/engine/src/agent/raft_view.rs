//! A read-only view of raft's state, for the state machines that depend on raft but must not change it.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::config::Config;
use crate::id::{Index, PeerId, Round, Term, WriteSeq};
use crate::raft::{Change, Configuration, Progress, Raft, Role, quorum};
use crate::time::{Duration, Instant};

/// The state of raft at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct RaftView<'a> {
    pub(super) term: Term,
    pub(super) leader: Option<PeerId>,
    /// The latest configuration, committed or not.
    pub(super) members: &'a Arc<Configuration>,
    /// The index of that configuration's entry.
    pub(super) members_index: Index,
    /// The replication progress of each follower, or `None` if this server is not the leader.
    pub(super) followers: Option<&'a BTreeMap<PeerId, Progress>>,
    pub(super) last_index: Index,
    pub(super) commit: Index,
    pub(super) durable: Index,
    pub(super) persisted_seq: WriteSeq,
    /// Whether this server is the leader and has applied an entry of its own term. If so, the server has also applied
    /// everything that earlier leaders committed.
    pub(super) is_caught_up: bool,
    /// Whether this server has never been part of a cluster.
    pub(super) is_blank: bool,
    pub(super) is_disk_unhealthy: bool,
    /// The time of raft's last input.
    pub(super) now: Instant,
}

impl<'a> RaftView<'a> {
    /// Creates a view of `raft`. This function is always inlined, so that the compiler can skip the fields that a
    /// caller does not use.
    #[inline(always)]
    pub(super) fn new(raft: &'a Raft) -> Self {
        let status = raft.status();
        Self {
            term: status.term,
            leader: raft.leader(),
            members: raft.members(),
            members_index: raft.membership().latest_index(),
            followers: if let Role::Leader(leader) = raft.role() { Some(&leader.progress) } else { None },
            last_index: status.last.index,
            commit: status.commit,
            durable: status.durable,
            persisted_seq: raft.persisted_seq(),
            is_caught_up: raft.confirmed_round().is_some(),
            is_blank: raft.is_blank(),
            is_disk_unhealthy: raft.is_unfit_to_lead(),
            now: raft.now(),
        }
    }

    pub(super) const fn is_leader(&self) -> bool {
        self.followers.is_some()
    }

    /// Returns a follower's progress if the follower has responded to this leader within `timeout`. Otherwise returns
    /// `None`.
    pub(super) fn responsive_follower(&self, id: PeerId, timeout: Duration) -> Option<&'a Progress> {
        self.followers?.get(&id).filter(|progress| self.now.since(progress.heard) < timeout)
    }

    /// Returns whether a follower has really answered this leader in its term, and within `timeout`. A new leader counts
    /// every follower as [responsive](Self::responsive_follower) for a while.
    pub(super) fn has_replied(&self, id: PeerId, timeout: Duration) -> bool {
        self.responsive_follower(id, timeout).is_some_and(|progress| progress.round > Round(0))
    }

    /// Returns whether this leader may make a change that no operator has requested. A removal takes effect before it
    /// commits, so it would end the quorum for good unless a majority of the remaining voters answers.
    pub(super) fn keeps_quorum(&self, change: Change, config: &Config) -> bool {
        let Change::Remove(removed) = change else { return true };
        if !self.members.is_voter(removed) {
            return true;
        }
        let is_trusted = |id| self.followers.and_then(|all| all.get(&id)).is_some_and(|it| !it.is_on_probation());
        let counts =
            |id: &PeerId| *id == config.id || self.has_replied(*id, config.raft.election_timeout) && is_trusted(*id);
        let remaining = || self.members.voters().filter(|id| *id != removed);
        remaining().filter(counts).count() >= quorum::majority(remaining().count())
    }
}

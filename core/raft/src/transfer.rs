//! Leadership transfer (thesis 3.10).
//!
//! The leader stops accepting proposals, brings the target's log up to its own, and tells the target to begin a term at
//! once. Voters ignore their vote block for such a candidate, because the leader has given up the lease that the block
//! protects *before* it sent the request.
//!
//! The request may arrive at any later time. So the leader never takes a lease again in this term, even if the transfer
//! seems to have failed: its reads then take a read-index round.

use std::cmp::Reverse;

use serde::Serialize;

use super::message::MessageKind;
use super::relative::Present;
use super::{Raft, Role};
use lictor_base::id::PeerId;
use lictor_base::time::Instant;

/// A leadership transfer in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeadershipTransfer {
    to: PeerId,
    /// The time at which the leader gives up on the target, and leads on.
    deadline: Instant,
    timeout_now_sent: bool,
}

impl LeadershipTransfer {
    /// Returns what decides how the transfer goes on.
    pub(super) fn relative(self, present: Present) -> impl Serialize {
        (self.to, present.until(self.deadline), self.timeout_now_sent)
    }
}

impl Raft {
    /// Sets whether this server is hampered: something that Raft does not see keeps it from a leader's duty, such as a
    /// full disk. It may still lead if there is nobody better, but others are preferred for a transfer.
    pub const fn set_hampered(&mut self, hampered: bool) {
        self.hampered = hampered;
    }

    /// Returns whether this server is hampered.
    #[must_use]
    pub const fn is_hampered(&self) -> bool {
        self.hampered
    }

    /// Hands leadership over if this server leads, is hampered, and another voter says that it is not. Returns the target.
    pub fn hand_over_if_hampered(&mut self) -> Option<PeerId> {
        let Role::Leader(leader) = &self.role else { return None };
        if !self.hampered || leader.transfer.is_some() {
            return None;
        }
        let is_able = |id: &PeerId| leader.progress.get(id).is_some_and(|progress| progress.able);
        let mut able: Vec<PeerId> = self.membership.latest().voters().filter(is_able).collect();
        // One that lags may take longer to catch up than a transfer lasts, and each further attempt would choose it again.
        able.sort_by_key(|id| Reverse(leader.progress[id].matched()));
        able.into_iter().find_map(|id| self.transfer_leadership(Some(id)))
    }

    /// Begins to transfer leadership to `to`, or to the voter with the longest log, if possible one that is not hampered.
    /// Returns the target; `None` if this server does not lead, or if no such voter has answered within an election
    /// timeout.
    pub fn transfer_leadership(&mut self, to: Option<PeerId>) -> Option<PeerId> {
        let members = self.membership.latest();
        let Role::Leader(leader) = &mut self.role else { return None };
        let alive = |id: &PeerId| {
            let recently = |heard: Instant| self.now.since(heard) < self.config.election_timeout;
            leader.progress.get(id).is_some_and(|progress| recently(progress.heard))
        };
        let candidates = members.voters().filter(|id| to.is_none_or(|to| to == *id)).filter(alive);
        let to = candidates.max_by_key(|id| (leader.progress[id].able, leader.progress[id].matched()))?;
        leader.transfer =
            Some(LeadershipTransfer { to, deadline: self.now + self.config.election_timeout, timeout_now_sent: false });
        Some(to)
    }

    /// Returns whether a leadership transfer is in progress. No proposals are accepted until it ends.
    #[must_use]
    pub const fn is_transferring(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.transfer.is_some())
    }

    /// Tells the target to take over, once its log is as long as ours.
    pub(super) fn maybe_transfer(&mut self) {
        let last = self.log.last().index;
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = leader.transfer.as_mut().filter(|transfer| !transfer.timeout_now_sent) else { return };
        let to = transfer.to;
        if leader.progress.get(&to).is_some_and(|progress| progress.matched() == last) {
            transfer.timeout_now_sent = true;
            leader.lease_given_up = true;
            self.send(to, MessageKind::TimeoutNow);
        }
    }

    /// Ends the transfer, and leads on, if the target did not take over in time.
    pub(super) fn maybe_abort_transfer(&mut self) {
        if let Role::Leader(leader) = &mut self.role
            && leader.transfer.is_some_and(|transfer| transfer.deadline <= self.now)
        {
            lictor_base::reached!("a leadership transfer fails");
            leader.transfer = None;
        }
    }

    /// Begins a term, because the leader has asked us to take over.
    pub(super) fn handle_timeout_now(&mut self, from: PeerId) {
        let may_lead = self.membership.latest().is_voter(self.id);
        if may_lead && self.leader == Some(from) && matches!(self.role, Role::Follower) {
            self.begin_term(true);
        }
    }
}

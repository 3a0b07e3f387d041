//! Leadership transfer (thesis 3.10).
//!
//! The leader stops accepting proposals, brings the target's log up to date, and asks the target to start an election
//! immediately. Voters may vote for the target even though they have recently heard from the leader. This is safe
//! because the leader gives up its lease *before* it sends the request.
//!
//! The request can be delayed indefinitely. The leader therefore never uses a lease again in this term, even if the
//! transfer appears to have failed. It serves reads through read-index rounds instead.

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
    /// The time at which the leader aborts the transfer and resumes normal operation.
    deadline: Instant,
    timeout_now_sent: bool,
}

impl LeadershipTransfer {
    /// Returns the transfer's state with times relative to `present`, so that the model checker can compare states.
    pub(super) fn relative(self, present: Present) -> impl Serialize {
        (self.to, present.until(self.deadline), self.timeout_now_sent)
    }
}

impl Raft {
    /// Marks this server as fit or unfit to lead. Use this for problems that raft cannot see, such as a full disk. An
    /// unfit server can still be the leader, but leadership transfers prefer other servers.
    pub const fn set_unfit_to_lead(&mut self, unfit_to_lead: bool) {
        self.unfit_to_lead = unfit_to_lead;
    }

    /// Returns whether this server is marked as unfit to lead.
    #[must_use]
    pub const fn is_unfit_to_lead(&self) -> bool {
        self.unfit_to_lead
    }

    /// Starts a leadership transfer if this leader is unfit to lead and another voter has reported being fit. Returns
    /// the target of the transfer.
    pub fn transfer_if_unfit_to_lead(&mut self) -> Option<PeerId> {
        let Role::Leader(leader) = &self.role else { return None };
        if !self.unfit_to_lead || leader.transfer.is_some() {
            return None;
        }

        let is_able = |id: &PeerId| leader.progress.get(id).is_some_and(|progress| progress.able);
        let mut able: Vec<PeerId> = self.membership.latest().voters().filter(is_able).collect();
        // Prefer the most up-to-date voter. A lagging voter may not catch up before the transfer times out, and every
        // retry would choose it again.
        able.sort_by_key(|id| Reverse(leader.progress[id].matched()));
        able.into_iter().find_map(|id| self.transfer_leadership(Some(id)))
    }

    /// Starts transferring leadership to `to`, and returns the target. If `to` is `None`, the target is the most
    /// up-to-date voter. Voters that are fit to lead are preferred.
    ///
    /// Returns `None` if this server is not the leader, or if no suitable voter has replied within the last election
    /// timeout.
    pub fn transfer_leadership(&mut self, to: Option<PeerId>) -> Option<PeerId> {
        let members = self.membership.latest();
        let Role::Leader(leader) = &mut self.role else { return None };

        let is_responsive = |id: &PeerId| {
            let recently = |heard: Instant| self.now.since(heard) < self.config.election_timeout;
            leader.progress.get(id).is_some_and(|progress| recently(progress.heard) && !progress.is_on_probation())
        };
        let candidates = members.voters().filter(|id| to.is_none_or(|to| to == *id)).filter(is_responsive);
        let to = candidates.max_by_key(|id| (leader.progress[id].able, leader.progress[id].matched()))?;

        let deadline = self.now + self.config.election_timeout;
        leader.transfer = Some(LeadershipTransfer { to, deadline, timeout_now_sent: false });
        Some(to)
    }

    /// Returns whether a leadership transfer is in progress. No proposals are accepted until it ends.
    #[must_use]
    pub const fn is_transferring(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.transfer.is_some())
    }

    /// Sends `TimeoutNow` to the target of a leadership transfer, if the target's log has caught up.
    pub(super) fn maybe_transfer(&mut self) {
        let last = self.log.last().index;
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = leader.transfer.as_mut().filter(|transfer| !transfer.timeout_now_sent) else { return };

        let to = transfer.to;
        let has_caught_up = leader.progress.get(&to).is_some_and(|progress| progress.matched() == last);
        if has_caught_up {
            transfer.timeout_now_sent = true;
            leader.lease_given_up = true;
            self.send(to, MessageKind::TimeoutNow);
        }
    }

    /// Aborts the transfer if the target has not taken over by the deadline.
    pub(super) fn maybe_abort_transfer(&mut self) {
        if let Role::Leader(leader) = &mut self.role
            && leader.transfer.is_some_and(|transfer| transfer.deadline <= self.now)
        {
            lictor_base::reached!("a leadership transfer fails");
            leader.transfer = None;
        }
    }

    /// Starts an election immediately, because the leader has asked this server to take over.
    pub(super) fn handle_timeout_now(&mut self, from: PeerId) {
        let may_lead = self.membership.latest().is_voter(self.id) && !self.is_on_probation();
        let follows_sender = self.leader == Some(from) && matches!(self.role, Role::Follower);
        if may_lead && follows_sender {
            lictor_base::reached!("a follower takes over from its leader");
            self.begin_term(true);
        }
    }
}

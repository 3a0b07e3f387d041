//! Leaves the cluster gracefully, in these steps:
//!
//! 1. A leader transfers its leadership, so that the cluster does not have to detect a missing leader.
//! 2. The agent announces its intent to leave in each pool. The leader removes a departed server from raft when that is
//!    safe.
//! 3. A server waits a while for that removal, because it counts towards the quorum until then.
//! 4. The agent records on disk that it has left, so that it does not rejoin automatically after a restart.
//! 5. The agent answers the leave requests and tells the driver to stop.
//!
//! A step that times out is skipped, so the agent always leaves once it has begun. Before that, the last voter waits
//! for a [successor](super::succession), and stays if it finds none.

use super::succession::{Decision, Succession};
use super::{Due, Membership};
use crate::agent::action::{Action, Served};
use crate::agent::context::Context;
use crate::agent::raft_view::RaftView;
use crate::api::{Reply, Response};
use crate::id::{PeerId, Ticket};
use crate::io::Notice;
use crate::time::{Duration, Instant};

/// The timeout of the leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum time to wait for removal from raft (Consul's grace period).
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of a leave request. It is longer than the timeouts of all steps together.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The current step of a leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaveStep {
    /// Waiting for another server to become the leader.
    TransferringLeadership { give_up: Instant },
    /// Waiting for the leave intent to spread in each pool.
    Announcing { lan: bool, wan: bool },
    /// Waiting for the leader to remove this server from raft.
    AwaitingRemoval,
    /// Waiting for the leave to be recorded on disk.
    Persisting,
}

impl Membership {
    /// Starts leaving the pool, unless a leave is already in progress. The request is answered once the agent has left.
    pub(super) fn serve_leave(&mut self, cx: &mut Context, ticket: Ticket) -> Served {
        if self.leaving.is_none() {
            self.timers.set(Due::Leave, cx.now);
            if !cx.config.server {
                self.begin_leaving(cx);
            }
        }
        self.leave_callers.push(ticket);
        Served::Later(Some(cx.now + CALL_TIMEOUT))
    }

    fn begin_leaving(&mut self, cx: &mut Context) {
        self.enter_step(LeaveStep::TransferringLeadership { give_up: cx.now + TRANSFER_TIMEOUT });
        cx.act(Action::LeaveBegun);
    }

    /// Continues this agent's graceful leave if the current step is waiting for raft. Such a step waits for a
    /// successor, for a leadership transfer, or for this server's removal from the configuration.
    pub(super) fn advance_leaving(&mut self, cx: &mut Context, raft: &RaftView<'_>) {
        if cx.config.server && !self.leave_callers.is_empty() {
            self.advance_succession(cx, raft);
        }
        match self.leaving {
            Some(LeaveStep::TransferringLeadership { give_up }) => self.transfer_or_announce(cx, raft, give_up),
            Some(LeaveStep::AwaitingRemoval) if !is_raft_member_with_peers(cx, raft) => self.begin_persisting(cx),
            _ => {}
        }
    }

    /// Begins or fails a server's leave. Afterwards, hands the leadership to a voter that stays.
    fn advance_succession(&mut self, cx: &mut Context, raft: &RaftView<'_>) {
        let servers = self.parsed_tags.servers(&self.gossip, &cx.config.datacenter);
        let succession = self.succession.get_or_insert_with(|| Succession::new(cx.now, raft));
        let decision = succession.decide(cx, raft, &servers);
        let next_leader = succession.next_leader;

        match decision {
            _ if self.leaving.is_some() => {}
            Decision::Leave => self.begin_leaving(cx),
            Decision::WaitUntil(at) => return self.timers.set(Due::Leave, at),
            Decision::Stay(error) => {
                self.succession = None;
                return self.answer_leave(cx, &Err(error));
            }
        }
        // This applies in every step, because a server may be elected after its announcement.
        if let Some(id) = next_leader {
            cx.act(Action::TransferLeadershipTo(id));
        }
    }

    /// Returns the non-voters of which this leader must promote one, because all voters are leaving.
    pub(in crate::agent) fn successors(&self) -> &[PeerId] {
        self.succession.as_ref().map_or(&[], |succession| &succession.candidates)
    }

    pub(super) fn handle_leave_timeout(&mut self, cx: &mut Context) {
        if self.leaving == Some(LeaveStep::AwaitingRemoval) {
            self.begin_persisting(cx);
        }
    }

    const fn enter_step(&mut self, step: LeaveStep) {
        self.leaving = Some(step);
    }

    fn answer_leave(&mut self, cx: &mut Context, reply: &Reply) {
        for ticket in self.leave_callers.drain(..) {
            cx.act(Action::Reply(ticket, reply.clone()));
        }
    }

    fn transfer_or_announce(&mut self, cx: &mut Context, raft: &RaftView<'_>, give_up: Instant) {
        let has_heirs = self.succession.as_ref().is_some_and(Succession::has_heirs);
        let others_may_lead = has_heirs || raft.members.voters().any(|id| id != cx.config.id);
        if raft.is_leader() && others_may_lead && cx.now < give_up {
            // Retry periodically, because no other server may be ready to take over yet.
            if !has_heirs {
                cx.act(Action::TransferLeadership);
            }
            let again = give_up.min(cx.now + cx.config.raft.heartbeat_interval);
            return self.timers.set(Due::Leave, again);
        }
        self.timers.clear(&Due::Leave);
        self.enter_step(LeaveStep::Announcing { lan: true, wan: self.wan.is_some() });
        self.gossip.leave(cx.now);
        // Watches must see the new status before the catalog changes, so that the leave starts no handler.
        self.is_view_outdated = true;
        if let Some(wan) = &mut self.wan {
            wan.gossip.leave(cx.now);
        }
    }

    /// Records that the leave intent has spread in the LAN pool.
    pub(super) fn handle_left_pool(&mut self, cx: &mut Context, raft: &RaftView<'_>) {
        if let Some(LeaveStep::Announcing { lan, .. }) = &mut self.leaving {
            *lan = false;
        }
        self.maybe_end_announcing(cx, raft);
    }

    /// Records that the leave intent has spread in the WAN pool.
    pub(super) fn handle_left_wan(&mut self, cx: &mut Context, raft: &RaftView<'_>) {
        if let Some(LeaveStep::Announcing { wan, .. }) = &mut self.leaving {
            *wan = false;
        }
        self.maybe_end_announcing(cx, raft);
    }

    fn maybe_end_announcing(&mut self, cx: &mut Context, raft: &RaftView<'_>) {
        if self.leaving != Some(LeaveStep::Announcing { lan: false, wan: false }) {
            return;
        }
        if is_raft_member_with_peers(cx, raft) {
            self.enter_step(LeaveStep::AwaitingRemoval);
            self.timers.set(Due::Leave, cx.now + REMOVAL_TIMEOUT);
        } else {
            self.begin_persisting(cx);
        }
    }

    fn begin_persisting(&mut self, cx: &mut Context) {
        self.timers.clear(&Due::Leave);
        self.enter_step(LeaveStep::Persisting);
        self.persist_leaving(cx);
    }

    /// Completes the leave and answers its requests.
    pub(crate) fn handle_leaving_persisted(&mut self, cx: &mut Context) {
        self.succession = None;
        self.answer_leave(cx, &Ok(Response::Done(true)));
        self.has_left = true;
    }

    /// Notifies the driver that the agent has left. Call this after the leave requests have been answered.
    pub(crate) fn notify_left(&mut self, cx: &mut Context) {
        if std::mem::take(&mut self.has_left) {
            cx.notify(Notice::Left);
        }
    }
}

/// Returns whether this server is a raft member and the cluster also has other servers.
fn is_raft_member_with_peers(cx: &Context, raft: &RaftView<'_>) -> bool {
    let members = raft.members;
    members.is_member(cx.config.id) && members.servers.len() > 1
}

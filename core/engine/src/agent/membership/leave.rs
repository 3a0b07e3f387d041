//! Leaves the cluster gracefully, in these steps:
//!
//! 1. A leader transfers its leadership, so that the cluster does not have to detect a missing leader.
//! 2. The agent announces its intent to leave in each pool. The leader removes a departed server from raft when that is
//!    safe.
//! 3. A server waits a while for that removal, because it counts towards the quorum until then.
//! 4. The agent records on disk that it has left, so that it does not rejoin automatically after a restart.
//! 5. The agent answers the leave requests and tells the driver to stop.
//!
//! A step that times out is skipped, so the agent always leaves.

use super::{Due, Membership};
use crate::agent::action::{Action, Served};
use crate::agent::context::Context;
use crate::agent::raft_view::RaftView;
use crate::api::Response;
use crate::id::Ticket;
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
enum LeaveStep {
    /// Waiting for another server to become the leader.
    TransferringLeadership { give_up: Instant },
    /// Waiting for the leave intent to spread in each pool.
    Announcing { lan: bool, wan: bool },
    /// Waiting for the leader to remove this server from raft.
    AwaitingRemoval,
    /// Waiting for the leave to be recorded on disk.
    Persisting,
}

/// The state of an agent that is leaving the cluster: the current step, and the calls to answer once the agent has
/// left.
#[derive(Debug)]
pub(super) struct Leaving {
    step: LeaveStep,
    callers: Vec<Ticket>,
}

impl Membership {
    /// Starts leaving the pool, unless a leave is already in progress. The request is answered once the agent has left.
    pub(super) fn serve_leave(&mut self, now: Instant, ticket: Ticket) -> Served {
        let leaving = self.leaving.get_or_insert_with(|| {
            self.timers.set(Due::Leave, now);
            Leaving { step: LeaveStep::TransferringLeadership { give_up: now + TRANSFER_TIMEOUT }, callers: Vec::new() }
        });
        leaving.callers.push(ticket);
        Served::Later(Some(now + CALL_TIMEOUT))
    }

    /// Continues this agent's graceful leave if the current step is waiting for raft. Such a step waits for a
    /// leadership transfer, or for this server's removal from the configuration.
    pub(super) fn advance_leaving(&mut self, cx: &mut Context, raft: &RaftView<'_>) {
        match self.leaving.as_ref().map(|leaving| leaving.step) {
            Some(LeaveStep::TransferringLeadership { give_up }) => self.transfer_or_announce(cx, raft, give_up),
            Some(LeaveStep::AwaitingRemoval) if !is_raft_member_with_peers(cx, raft) => self.begin_persisting(cx),
            _ => {}
        }
    }

    pub(super) fn handle_leave_timeout(&mut self, cx: &mut Context) {
        if self.leaving.as_ref().is_some_and(|leaving| leaving.step == LeaveStep::AwaitingRemoval) {
            self.begin_persisting(cx);
        }
    }

    fn enter_step(&mut self, step: LeaveStep) {
        if let Some(leaving) = &mut self.leaving {
            leaving.step = step;
        }
    }

    fn transfer_or_announce(&mut self, cx: &mut Context, raft: &RaftView<'_>, give_up: Instant) {
        let others_may_lead = raft.members.voters().any(|id| id != cx.config.id);
        if raft.is_leader() && others_may_lead && cx.now < give_up {
            // Retry periodically, because no other server may be ready to take over yet.
            cx.act(Action::TransferLeadership);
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
        if let Some(Leaving { step: LeaveStep::Announcing { lan, .. }, .. }) = &mut self.leaving {
            *lan = false;
        }
        self.maybe_end_announcing(cx, raft);
    }

    /// Records that the leave intent has spread in the WAN pool.
    pub(super) fn handle_left_wan(&mut self, cx: &mut Context, raft: &RaftView<'_>) {
        if let Some(Leaving { step: LeaveStep::Announcing { wan, .. }, .. }) = &mut self.leaving {
            *wan = false;
        }
        self.maybe_end_announcing(cx, raft);
    }

    fn maybe_end_announcing(&mut self, cx: &mut Context, raft: &RaftView<'_>) {
        if self.leaving.as_ref().map(|leaving| leaving.step) != Some(LeaveStep::Announcing { lan: false, wan: false }) {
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
        let callers = self.leaving.as_mut().map(|leaving| std::mem::take(&mut leaving.callers));
        for ticket in callers.into_iter().flatten() {
            cx.act(Action::Reply(ticket, Ok(Response::Done(true))));
        }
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

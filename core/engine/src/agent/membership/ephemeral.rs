//! *Ephemeral* agents: client agents with `advertise_reconnect_timeout`, which are removed soon after they fail.
//!
//! The leader confirms the failure and deregisters the node (`leadership/ephemeral_nodes.rs`). It then prunes the member
//! like `force-leave -prune`. An agent that has missed this broadcast
//! drops the member by itself a little later, without any effect on the catalog.
//!
//! A pruned agent that is alive still knows the servers, so its probes and reconnects bring it back.

use super::{Due, Membership};
use crate::agent::action::Action;
use crate::agent::context::Context;
use crate::agent::raft_view::RaftView;
use crate::gossip::member::Intent;
use crate::gossip::{Event, Member, Name, Status};
use crate::peers::pool_view::UNSEEN_GRACE;
use crate::peers::server_info::{is_server, reconnect_timeout_of};
use crate::time::Duration;

/// The state of an agent that is ephemeral itself.
#[derive(Debug)]
pub(super) struct Ephemeral {
    pub(super) timeout: Duration,
    /// The agent's latest intent. A new one means that the agent has joined, or has refuted its removal.
    intent: Option<Intent>,
}

impl Membership {
    /// Makes this client agent ephemeral.
    pub(in crate::agent) fn advertise_reconnect_timeout(&mut self, cx: &Context, timeout: Duration) {
        if !cx.config.server {
            self.ephemeral = Some(Ephemeral { timeout, intent: None });
            self.update_tags(cx);
        }
    }

    /// Removes a failed or unseen member from the lists of all agents.
    pub(in crate::agent) fn prune(&mut self, cx: &mut Context, raft: &RaftView<'_>, name: &Name) {
        if !self.gossip.force_leave(cx.now, name.as_str(), true) {
            self.gossip.force_leave_unseen(cx.now, name.as_str(), true);
        }
        // Gossip's timers have already run in this batch, and the broadcast may be due at once.
        self.gossip.handle_timeout(cx.now);
        self.poll_lan(cx, raft);
        self.send_packets(cx);
    }

    /// Handles a change of another member, if that member is ephemeral.
    pub(super) fn note_ephemeral(&mut self, cx: &Context, member: &Member) {
        match member.status() {
            _ if reconnect_timeout_of(member).is_none() => {}
            Status::Failed => self.schedule_sweep(cx),
            // A pruned member returns as `leaving`, until it learns of its removal and refutes it.
            Status::Leaving if cx.config.server => self.gossip.exchange_with(cx.now, &member.name),
            _ => {}
        }
    }

    /// Makes this ephemeral agent register its services again if an event shows that it has been out of contact. An agent
    /// whose incarnation has risen since its removal has nothing to refute, and would not notice otherwise.
    pub(super) fn detect_reconnection(&self, cx: &mut Context, event: &Event) {
        let was_absent = match event {
            Event::Refuted { .. } => true,
            Event::Joined(member) => is_server(member),
            _ => false,
        };
        if was_absent && self.ephemeral.is_some() {
            cx.act(Action::Readmitted);
        }
    }

    /// Makes this ephemeral agent register its services again if it has joined, or has refuted its removal.
    pub(super) fn detect_readmission(&mut self, cx: &mut Context) {
        let Some(ephemeral) = &mut self.ephemeral else { return };
        let intent = self.gossip.member(&cx.config.name).and_then(Member::intent);
        if std::mem::replace(&mut ephemeral.intent, intent) != intent && self.leaving.is_none() {
            cx.act(Action::Readmitted);
        }
    }

    /// Schedules a sweep if any member may need one.
    pub(super) fn resume_sweeping(&mut self, cx: &Context) {
        if self.gossip.listed_members().any(|member| retention(member).is_some()) {
            self.schedule_sweep(cx);
        }
    }

    fn schedule_sweep(&mut self, cx: &Context) {
        if self.timers.get(&Due::SweepEphemeral).is_none() {
            self.timers.set(Due::SweepEphemeral, cx.now + cx.config.gossip.options.reap_interval);
        }
    }

    /// Drops the members that the leader should have pruned by now. If it has not, push/pull brings them back.
    pub(super) fn sweep_ephemeral(&mut self, cx: &Context, raft: &RaftView<'_>) {
        // The leader needs the record for its pings, and an agent that is cut off lists healthy members as failed.
        let leader = raft.leader.filter(|id| *id != cx.config.id).and_then(|id| self.server_member(id));
        let follows = leader.is_some_and(|leader| leader.status().is_live()) || !self.router.is_empty();
        let is_overdue = |member: &&Member| follows && retention(member).is_some_and(|it| member.age(cx.now) >= it);
        let overdue: Vec<Name> = self.gossip.listed_members().filter(is_overdue).map(|it| it.name.clone()).collect();
        for name in overdue {
            self.gossip.drop_failed(&name);
            self.note_changed_members(cx.now);
        }
        self.resume_sweeping(cx);
    }
}

/// Returns the age at which an agent drops a failed or unseen member by itself, or `None` if it waits for the leader.
fn retention(member: &Member) -> Option<Duration> {
    let retention = reconnect_timeout_of(member)? + UNSEEN_GRACE;
    // A record that was overdue when it arrived would only arrive again, as under a leader of an earlier release.
    (member.status() == Status::Failed && member.aged < retention).then_some(retention)
}

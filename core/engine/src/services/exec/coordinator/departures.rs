//! Reads the member list before a rollout starts more nodes, so that the rollout skips the targets that have left.
//!
//! Only gossip proves a departure: the catalog also omits a node that a token cannot read, or that has lost its service.
//! A rollout in a remote datacenter has no member list, and skips nothing.

use super::{Coordinator, Purpose};
use crate::api::agent::{self, Member, MemberStatus};
use crate::time::Instant;

impl Coordinator {
    /// Starts the nodes whose turn has come, after reading the member list if that could change the choice.
    pub(super) fn take_turn(&mut self, now: Instant) {
        let Some(rollout) = &self.rollout else { return };
        let reads_members = self.options.is_rolling() && !self.is_remote_datacenter();
        if !reads_members || !rollout.may_start_more() {
            return self.fill_slots(now);
        }

        if !self.pending.values().any(|purpose| *purpose == Purpose::ReadMembers) {
            self.request_from_agent(Purpose::ReadMembers, agent::Request::Members { wan: false });
        }
    }

    /// Records the departures, and starts the next nodes. A node that `members` omits keeps its last known state.
    pub(super) fn handle_members(&mut self, now: Instant, members: &[Member]) {
        let Some(rollout) = &mut self.rollout else { return };
        // A leaving agent already refuses jobs.
        let has_left = |member: &Member| matches!(member.status, MemberStatus::Leaving | MemberStatus::Left);
        rollout.update_departures(members.iter().map(|member| (member.name.as_str(), has_left(member))));
        self.fill_slots(now);
    }

    fn fill_slots(&mut self, now: Instant) {
        let batches = match (&mut self.rollout, &self.health) {
            (Some(rollout), None) => rollout.next_batches(now, |_| true),
            _ => self.admit_by_health(now),
        };
        for nodes in batches {
            self.quiet_since = now;
            self.fire(&nodes);
        }
    }
}

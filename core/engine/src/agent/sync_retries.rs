//! Gathers the evidence that ends a backoff of anti-entropy (see `services/registrations/backoff.rs`).

use std::collections::BTreeSet;

use super::Agent;
use crate::peers::rpc::Body;
use crate::services::registrations::Obstacle;
use crate::status::{Condition, Kind, Level};
use crate::time::Duration;

impl Agent {
    /// Looks for a leader if a probe is due. A client agent asks the servers, and a server consults raft.
    pub(super) fn probe_for_sync(&mut self) {
        let now = self.cx.now;
        if !self.services.registrations.poll_probe(now) {
            return;
        }

        if !self.cx.config.server {
            for server in self.membership.router.poll_leader_query(now, Duration::ZERO) {
                self.send(server, Body::LeaderQuery);
            }
            return;
        }

        let is_in_contact = self.raft.contact_age(now) <= self.cx.config.raft.heartbeat_interval * 2;
        if self.raft.leader().is_some() && is_in_contact {
            self.services.registrations.handle_leader_contact(now, Some(self.store.index()));
        }
    }

    /// Tells anti-entropy which obstacles the live servers advertise.
    pub(super) fn observe_sync_obstacles(&mut self) {
        let mut obstacles = BTreeSet::new();
        if self.services.registrations.sync_failure().is_some() {
            for server in self.membership.alive_servers(&self.cx.config) {
                let Some(member) = self.membership.server_member(server.id) else { continue };
                obstacles.extend(Condition::of_tags(&member.tags).filter_map(|condition| self.obstacle_in(&condition)));
            }
        }
        self.services.registrations.observe_obstacles(self.cx.now, obstacles);
    }

    fn obstacle_in(&self, condition: &Condition) -> Option<Obstacle> {
        let names_primary = self.cx.config.acl.datacenter.as_ref() == Some(&condition.detail);
        match (condition.kind, condition.level) {
            (Kind::Quota, Level::Failing) => Some(Obstacle::FullQuota),
            (Kind::Replication, Level::Failing) => Some(Obstacle::StaleAclReplica),
            (Kind::Datacenter, _) if names_primary => Some(Obstacle::UnreachablePrimary),
            _ => None,
        }
    }
}

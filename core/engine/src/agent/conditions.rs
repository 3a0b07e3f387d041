//! Determines this agent's problems, which it advertises to the other members.

use std::net::SocketAddr;

use super::Agent;
use super::diagnosis::server_ports::ROUND;
use super::raft_view::RaftView;
use crate::api::storage::{Quota, WARNING_PERCENT};
use crate::disk::file::Integrity;
use crate::gossip::{Member, State};
use crate::peers::rpc::Body;
use crate::protocol::Protocol;
use crate::status::{Condition, Inspection, Kind, Level, NAMED_AGENTS, Shortage, advertises, loses_large_packets_to};

impl Agent {
    /// Returns this agent's problems as of the last [`Input::Inspection`](crate::io::Input::Inspection).
    #[must_use]
    pub fn conditions(&self) -> &[Condition] {
        &self.diagnosis.conditions
    }

    pub(super) fn handle_inspection(&mut self, inspection: &Inspection) {
        self.check_server_ports();
        self.query_service_count();
        self.observe_sync_obstacles();
        self.query_removed_members();
        self.query_clocks();

        self.storage.handle_free_space(&self.cx, inspection.disk.map(|disk| disk.free_bytes));

        self.diagnosis.is_rotating_ca = inspection.is_rotating_ca;
        let mut conditions = inspection.conditions();
        conditions.extend(self.lockout_conditions(inspection));
        // A cause that lies elsewhere could make all client agents gossip these conditions at once.
        if self.cx.config.server {
            if self.has_stale_replica() || self.replication_status().is_some_and(|status| status.error.is_some()) {
                conditions.push(Condition::new(Level::Failing, Kind::Replication));
            } else if self.relies_on_replica() && self.cx.config.acl.replication_token.is_none() {
                conditions.push(Condition::new(Level::Warning, Kind::Replication));
            }
            if !self.view.identity().refusals.is_empty() {
                conditions.push(Condition::new(Level::Failing, Kind::OtherCluster));
            }
            if self.services.registrations.sync_failure().is_some() {
                conditions.push(Condition::new(Level::Warning, Kind::CatalogSync));
            }
            if self.services.registrations.has_hidden_services() {
                conditions.push(Condition::new(Level::Warning, Kind::HiddenServices));
            }
            for name in &self.membership.view().old_agents.datacenters {
                conditions.push(Condition { level: Level::Failing, kind: Kind::OldDatacenter, detail: name.clone() });
            }
            if let Some(name) = self.membership.missing_server_name(&self.cx.config) {
                conditions.push(Condition { level: Level::Warning, kind: Kind::ServerName, detail: name });
            }
            if let Some(setting) = self.membership.trust().unenforced_setting() {
                conditions.push(Condition {
                    level: Level::Warning,
                    kind: Kind::Unenforced,
                    detail: setting.to_owned(),
                });
            }
            if self.storage.snapshots.is_failing() {
                conditions.push(Condition::new(Level::Failing, Kind::RaftSnapshot));
            }
            conditions.extend(self.gossip_port_condition());
            conditions.extend(self.files_condition());
            conditions.extend(self.packet_size_conditions());
        } else {
            conditions.extend(self.catalog_condition());
        }
        if let Some(addresses) = self.diagnosis.server_ports.blocked() {
            conditions.push(Condition { level: Level::Warning, kind: Kind::ServerPort, detail: addresses.to_string() });
        }
        if let Some(seconds) = self.diagnosis.wall_clock.error_seconds() {
            conditions.push(Condition { level: Level::Warning, kind: Kind::Clock, detail: seconds.to_string() });
        }
        conditions.extend(self.quota_condition());
        self.add_refusals(&mut conditions);
        for name in self.small_servers() {
            conditions.push(Condition { level: Level::Warning, kind: Kind::SmallServer, detail: name });
        }
        for name in self.membership.unreachable_datacenters(&self.cx) {
            conditions.push(Condition { level: Level::Warning, kind: Kind::Datacenter, detail: name.to_owned() });
        }
        conditions.sort();
        self.diagnosis.conditions.clone_from(&conditions);

        conditions.retain(|it| !matches!(it.kind, Kind::Clock | Kind::Lockout) || self.may_gossip(it.kind));
        // One server's firewall affects all client agents, so only servers gossip it.
        conditions.retain(|condition| self.cx.config.server || condition.kind != Kind::ServerPort);
        if conditions != self.membership.conditions {
            self.membership.conditions = conditions;
            self.membership.update_tags(&self.cx);
        }
    }

    /// Returns whether this agent may gossip a problem that all client agents can have at once, such as a clock that
    /// differs from those of the servers.
    fn may_gossip(&self, kind: Kind) -> bool {
        let is_gossiped = self.membership.conditions.iter().any(|condition| condition.kind == kind);
        let is_named = |member: &&Member| member.status().is_live() && advertises(&member.tags, kind);
        self.cx.config.server || is_gossiped || self.membership.gossip.members().filter(is_named).count() < NAMED_AGENTS
    }

    /// Requests a test of the packet size, because this server's connection to `address` has failed.
    pub(super) fn suspect_path(&mut self, address: SocketAddr) {
        if self.cx.config.server {
            self.membership.test_path_to(address, &self.cx.config.datacenter);
        }
    }

    /// Tests the paths to the servers with which replication fails. Returns a warning for each path that loses large
    /// packets.
    fn packet_size_conditions(&mut self) -> Vec<Condition> {
        let raft = RaftView::new(&self.raft);
        let expected = std::mem::replace(&mut self.diagnosis.inspected_index, raft.last_index);
        let is_troubled = |id| match raft.followers {
            Some(_) => raft.responsive_follower(id, ROUND).is_none_or(|progress| progress.matched() < expected),
            None => raft.leader.is_none(),
        };
        for id in raft.members.others(self.cx.config.id).filter(|id| is_troubled(*id)) {
            if let Some(name) = self.membership.server_member(id).map(|member| member.name.clone()) {
                self.membership.gossip.test_packet_size(&name);
            }
        }

        let names = self.membership.advance_size_tests(&mut self.cx);
        let condition = |name| Condition { level: Level::Warning, kind: Kind::LargePackets, detail: name };
        names.iter().map(ToString::to_string).map(condition).collect()
    }

    /// Returns a server's report that it has lost files, or has recently written them again.
    fn files_condition(&self) -> Option<Condition> {
        let detail = match self.storage.integrity() {
            Integrity::Intact => {
                let was_suspended = self.storage.was_suspended(self.cx.now);
                return was_suspended.then(|| Condition::new(Level::Warning, Kind::DataFiles));
            }
            Integrity::Rewriting => "",
            Integrity::NoSpace => Condition::NO_SPACE,
            Integrity::Disowned => Condition::DISOWNED,
        };
        Some(Condition { level: Level::Failing, kind: Kind::DataFiles, detail: detail.to_owned() })
    }

    /// Records that a write was refused, and reports a new cause at once.
    pub(super) fn note_refusal(&mut self, shortage: Shortage) {
        let is_new = self.diagnosis.refusals.note(self.cx.now, shortage);
        if !is_new || is_reported(&self.diagnosis.conditions, shortage) {
            return;
        }
        for conditions in [&mut self.diagnosis.conditions, &mut self.membership.conditions] {
            conditions.push(shortage.condition());
            conditions.sort();
        }
        self.membership.update_tags(&self.cx);
    }

    /// Adds the reasons for which this agent refuses writes.
    fn add_refusals(&mut self, conditions: &mut Vec<Condition>) {
        let quota = self.quota().filter(|quota| quota.is_enforced);
        let quota_left = quota.map_or(u64::MAX, |quota| quota.bytes.saturating_sub(self.store.size_bounds().charged()));
        let refusals = &mut self.diagnosis.refusals;
        let largest = self.cx.config.limits.value_bytes.max(refusals.entry_bytes);
        if self.raft.is_leader() && !self.storage.has_space(largest) {
            conditions.push(Shortage::LogSpace.condition());
        } else {
            refusals.forget(Shortage::LogSpace);
        }
        if quota_left > refusals.quota_left || is_reported(conditions, Shortage::Quota) {
            refusals.forget(Shortage::Quota);
        }

        for shortage in refusals.poll(self.cx.now) {
            if !is_reported(conditions, shortage) {
                conditions.push(shortage.condition());
            }
        }
    }

    /// Returns a server's report that its gossip port may be blocked.
    fn gossip_port_condition(&mut self) -> Option<Condition> {
        let is_unanswered = self.diagnosis.failed_probes.observe(&self.membership.gossip);
        let level = if self.diagnosis.gossip_port.is_blocked(self.cx.now) {
            Level::Failing
        } else if is_unanswered && self.raft.members().voter_count() == 1 {
            // All other agents may really have died.
            Level::Warning
        } else {
            return None;
        };
        Some(Condition { level, kind: Kind::GossipPort, detail: self.cx.config.gossip.address.to_string() })
    }

    /// Runs a round of queries to the server ports, if one is due.
    fn check_server_ports(&mut self) {
        let now = self.cx.now;
        if !self.diagnosis.server_ports.is_due(now) {
            return;
        }

        // A suspect server has probably died.
        let mut live = self.membership.alive_servers(&self.cx.config);
        let is_alive = |name: &str| self.membership.gossip.member(name).is_some_and(|it| it.state == State::Alive);
        live.retain(|server| server.id != self.cx.config.id && is_alive(server.name.as_str()));
        // The answers of an old server arrive, but are refused.
        live.retain(|server| server.protocol >= Protocol::FLOOR);
        // The warning about large packets already explains why such a server is silent.
        let gossip = &self.membership.gossip;
        let blames_path = |member: &Member| loses_large_packets_to(&member.tags, &self.cx.config.name);
        live.retain(|server| {
            !gossip.is_large_ping_overdue(&server.name) && !gossip.member(server.name.as_str()).is_some_and(blames_path)
        });

        if self.raft.is_leader() {
            let raft = RaftView::new(&self.raft);
            live.retain(|server| raft.members.is_member(server.id) && !raft.has_replied(server.id, ROUND));
            self.diagnosis.server_ports.run_round(now, &live, true);
            return;
        }

        let lacks_contact = self.lacks_leader_contact();
        let queried = self.diagnosis.server_ports.run_round(now, &live, lacks_contact);
        for server in live.iter().filter(|server| queried.contains(&server.id)) {
            self.cx.send_to(server.id, server.address, Body::LeaderQuery);
        }
    }

    /// Returns whether this agent knows no responsive leader, or waits in vain for a catalog update.
    fn lacks_leader_contact(&self) -> bool {
        if self.cx.config.server {
            return self.raft.leader().is_none();
        }
        let router = &self.membership.router;
        let local = &self.services.registrations;
        let is_waiting = !local.is_in_sync() && local.sync_failure().is_none();
        router.leader().is_none() || is_waiting && self.cx.now.since(router.last_heard()) > ROUND
    }

    /// Returns a client agent's warning that it cannot update the catalog, if it should gossip one.
    fn catalog_condition(&mut self) -> Option<Condition> {
        let is_cut_off = self.diagnosis.server_ports.is_cut_off() && !self.are_all_servers_cut_off();
        let warning = &mut self.diagnosis.catalog_warning;
        let is_refused = warning.observe_refusal(self.services.registrations.sync_failure().is_some());
        let problem = if is_cut_off || is_refused {
            Some(Kind::CatalogSync)
        } else {
            self.services.registrations.has_hidden_services().then_some(Kind::HiddenServices)
        };
        if !warning.poll(self.cx.now, problem, &self.membership.gossip, &self.cx.config.datacenter, &mut self.rng) {
            return None;
        }
        let Some(kind) = problem else {
            // The warning keeps its cause until it is withdrawn.
            return self
                .conditions()
                .iter()
                .find(|condition| matches!(condition.kind, Kind::CatalogSync | Kind::HiddenServices))
                .cloned();
        };

        let addresses = self.diagnosis.server_ports.blocked().filter(|_| is_cut_off);
        let detail = addresses.map_or_default(ToString::to_string);
        Some(Condition { level: Level::Warning, kind, detail })
    }

    /// Returns whether every live server reports a blocked server port itself.
    fn are_all_servers_cut_off(&self) -> bool {
        let mut servers = self.membership.router.ids().into_iter().filter_map(|id| self.membership.server_member(id));
        servers.all(|server| advertises(&server.tags, Kind::ServerPort))
    }

    /// Returns the leader's warning about the size of the stored data, if one is due.
    fn quota_condition(&self) -> Option<Condition> {
        if !self.raft.is_leader() {
            return None;
        }
        let quotas = [self.quota(), self.quota.advisory_quota(&self.store)];
        quotas.into_iter().flatten().find_map(|quota| self.condition_for(quota))
    }

    fn condition_for(&self, quota: Quota) -> Option<Condition> {
        // The bound is cheaper than the exact size.
        if quota.percent(self.store.size_bounds().charged()) < WARNING_PERCENT {
            return None;
        }

        let stored = self.store.sizes().charged();
        let (level, kind) = match quota.is_enforced {
            _ if quota.percent(stored) < WARNING_PERCENT => return None,
            true if quota.refuses_keys(stored, self.cx.config.limits.value_bytes) => (Level::Failing, Kind::Quota),
            false if stored >= quota.bytes => (Level::Warning, Kind::QuotaSuspended),
            _ => (Level::Warning, Kind::Quota),
        };
        Some(Condition { level, kind, detail: quota.bytes.to_string() })
    }
}

/// Returns whether `conditions` already explain the refusals for `shortage`.
fn is_reported(conditions: &[Condition], shortage: Shortage) -> bool {
    let is_at_quota = conditions.iter().any(|it| it.kind == Kind::Quota && it.level == Level::Failing);
    shortage == Shortage::Quota && is_at_quota || conditions.contains(&shortage.condition())
}

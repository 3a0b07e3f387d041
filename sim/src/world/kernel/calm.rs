//! Tracks when the world was last disturbed, so that checkers can apply stricter rules to a fault-free (*calm*)
//! cluster.

use lictor_core::agent::Agent;
use lictor_core::gossip::Status;
use lictor_core::io::{Notice, PoolEvent, SnapshotEvent};
use lictor_core::time::{Duration, Instant};

use super::World;

/// Maximum number of entries by which a server may lag in a fault-free cluster.
const IN_TRANSIT: u64 = 20;

/// A record of recent faults and other disturbances.
#[derive(Debug, Default)]
pub(super) struct Disturbances {
    /// The time of the last disturbance.
    last: Instant,
    /// The number of scheduled actions that have not run yet. Each action ends a fault or an outage.
    pub(super) pending: usize,
    /// The name and start time of the only fault since the cluster was last fault-free. Reset to `None` as soon as a
    /// second fault begins.
    sole_fault: Option<(&'static str, Instant)>,
}

impl World {
    /// Records that a host, a fault or the cluster's membership has changed.
    pub(crate) fn disturb(&mut self) {
        self.disturbances.last = self.now;
    }

    /// Records a disturbance if the notice indicates a leader change, a membership change, or a server that is far
    /// behind.
    pub(super) fn disturb_by(&mut self, notice: &Notice) {
        match notice {
            Notice::Pool(PoolEvent::Refuted)
            | Notice::Snapshot(SnapshotEvent::Taken { .. } | SnapshotEvent::NoRoom) => {}
            Notice::Raft(_) | Notice::Pool(_) | Notice::Snapshot(_) => self.disturb(),
            _ => {}
        }
    }

    /// Records that the fault `name` has started. Pass `None` for an aimed fault, and when all faults end.
    pub(super) fn disturb_by_fault(&mut self, name: Option<&'static str>) {
        let is_sole = self.is_calm_since(self.now);
        self.disturbances.sole_fault = name.filter(|_| is_sole).map(|name| (name, self.now));
        self.disturb();
    }

    /// Returns the start time of the named fault, if it is the only active fault. Returns `None` if another fault has
    /// overlapped with it or closely preceded it.
    pub(crate) fn sole_fault(&self, name: &str) -> Option<Instant> {
        let (sole, since) = self.disturbances.sole_fault?;
        (sole == name && self.disturbances.pending > 0).then_some(since)
    }

    /// Returns whether all raft members have the leader's log, except for entries in transit.
    pub(crate) fn is_caught_up(&self) -> bool {
        let Some(leader) = self.leader().and_then(|host| self.agent(host)) else { return false };
        let last = |agent: &Agent| agent.raft().log().last().index.0;
        let is_member = |(host, _): &(usize, &Agent)| leader.raft().members().is_member(self.hosts[*host].config.id);
        self.agents().filter(is_member).all(|(_, agent)| last(agent) + IN_TRANSIT >= last(leader))
    }

    /// Returns whether a host belongs to the leader's cluster. A server must be a raft member and support the active
    /// protocol version. For a client agent, gossip must show the agent as alive on the leader, and the leader as alive on
    /// the agent.
    pub(crate) fn belongs_to_cluster(&self, host: usize, leader: usize) -> bool {
        let (Some(agent), Some(leading)) = (self.agent(host), self.agent(leader)) else { return false };
        let config = &self.hosts[host].config;
        if config.server {
            return leading.raft().members().is_member(config.id) && config.protocol >= leading.store().protocol();
        }
        let sees = |agent: &Agent, name: &str| {
            agent.gossip().member(name).is_some_and(|member| member.status() == Status::Alive)
        };
        sees(agent, &self.hosts[leader].config.name) && sees(leading, &config.name)
    }

    /// Returns whether a host has been part of a [calm](Self::is_calm_since) cluster since the given time.
    pub(crate) fn is_connected_since(&self, host: usize, since: Instant) -> bool {
        self.is_calm_since(since)
            && self.is_caught_up()
            && self.leader().is_some_and(|leader| self.belongs_to_cluster(host, leader))
    }

    /// Returns whether this is a secondary datacenter that may have applied its down policy since the given time.
    pub(crate) fn may_miss_primary_since(&self, since: Instant) -> bool {
        self.plan.is_secondary() && (self.has_wan_trouble_since(since) || !self.is_calm_since(since))
    }

    /// Returns whether calls between datacenters may have failed since the given time.
    pub(crate) fn has_wan_trouble_since(&self, since: Instant) -> bool {
        self.remote.as_ref().is_some_and(|remote| since <= remote.troubled_until)
    }

    /// Returns whether no fault is in progress and the cluster has been [steady](Self::is_steady_since).
    pub(crate) fn is_calm_since(&self, since: Instant) -> bool {
        let has_disk_faults = self.directed.as_ref().is_some_and(|directed| directed.has_disk_faults(since));
        self.disturbances.pending == 0 && !has_disk_faults && self.is_steady_since(since)
    }

    /// Returns whether the cluster has been steady throughout a period. The period starts shortly before `since` and
    /// ends now. A steady cluster has a stable leader, running agents and a healthy network.
    pub(crate) fn is_steady_since(&self, since: Instant) -> bool {
        let settled = self.election_time() * 2 + Duration::from_secs(1);
        let is_old = |at: Instant| at + settled <= since;
        let runs = |host: usize| {
            let target = &self.hosts[host];
            let is_staying = target.leaving.is_none() && target.drain.is_none();
            target.agent.is_some() && is_staying && is_old(target.paused_until.max(target.stalled_until))
        };
        is_old(self.disturbances.last)
            && self.leader().is_some_and(|host| self.hosts[host].leads)
            && (0..self.hosts.len())
                .all(|host| runs(host) || self.hosts[host].plan.client && self.hosts[host].agent.is_none())
            && self.net.is_sound(is_old)
    }
}

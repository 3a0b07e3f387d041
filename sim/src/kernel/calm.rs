//! Tracks when the world was last disturbed, so that checkers can apply stricter rules to a fault-free (*calm*)
//! cluster.

use lictor_core::io::{Notice, PoolEvent, SnapshotEvent};
use lictor_core::time::{Duration, Instant};

use super::World;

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

    /// Records that the fault `name` has started. Pass `None` to record that all faults have ended.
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
            target.agent.is_some() && target.leaving.is_none() && is_old(target.paused_until.max(target.stalled_until))
        };
        is_old(self.disturbances.last)
            && self.leader().is_some_and(|host| self.hosts[host].leads)
            && (0..self.hosts.len())
                .all(|host| runs(host) || self.hosts[host].plan.client && self.hosts[host].agent.is_none())
            && self.net.is_sound(is_old)
    }
}

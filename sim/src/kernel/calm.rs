//! Tracks when the world was last disturbed, so that checkers can demand more of a cluster in which nothing goes wrong.

use lictor_core::io::{Notice, PoolEvent, SnapshotEvent};
use lictor_core::time::{Duration, Instant};

use super::World;

/// The disturbances of a world.
#[derive(Debug, Default)]
pub(super) struct Disturbances {
    /// The time of the last one.
    last: Instant,
    /// The number of scheduled changes, each of which ends a fault or an outage.
    pub(super) pending: usize,
    /// The fault that began in a calm world, if no other has begun since, with the time of its beginning.
    sole_fault: Option<(&'static str, Instant)>,
}

impl World {
    /// Records that a host, a fault or the cluster's membership has changed.
    pub(crate) fn disturb(&mut self) {
        self.disturbances.last = self.now;
    }

    /// Records a notice that shows a change of leader or of members, or a server that is far behind.
    pub(super) fn disturb_by(&mut self, notice: &Notice) {
        match notice {
            Notice::Pool(PoolEvent::Refuted)
            | Notice::Snapshot(SnapshotEvent::Taken { .. } | SnapshotEvent::NoRoom) => {}
            Notice::Raft(_) | Notice::Pool(_) | Notice::Snapshot(_) => self.disturb(),
            _ => {}
        }
    }

    /// Records the beginning of a fault. `None` is the end of all faults.
    pub(super) fn disturb_by_fault(&mut self, name: Option<&'static str>) {
        let is_sole = self.is_calm_since(self.now);
        self.disturbances.sole_fault = name.filter(|_| is_sole).map(|name| (name, self.now));
        self.disturb();
    }

    /// Returns when a fault began, if it is in progress and nothing else has gone wrong since shortly before.
    pub(crate) fn sole_fault(&self, name: &str) -> Option<Instant> {
        let (sole, since) = self.disturbances.sole_fault?;
        (sole == name && self.disturbances.pending > 0).then_some(since)
    }

    /// Returns whether no fault is in progress and the cluster has been [steady](Self::is_steady_since).
    pub(crate) fn is_calm_since(&self, since: Instant) -> bool {
        let has_disk_faults = self.directed.as_ref().is_some_and(|directed| directed.has_disk_faults(since));
        self.disturbances.pending == 0 && !has_disk_faults && self.is_steady_since(since)
    }

    /// Returns whether the cluster has had one leader, all its agents and a sound network from shortly before `since` until now.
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

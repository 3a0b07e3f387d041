//! Detects a blocked gossip port on a cluster's only voter, which has no follower to ping.
//!
//! Such a server slows its own probes down, so it can take minutes to fail a dead node.

use crate::gossip::Gossip;

/// The number of consecutive failed probes that suggest a blocked port.
const SUSPICIOUS: u64 = 4;

/// The current series of failed probes.
#[derive(Debug, Default)]
pub(in crate::agent) struct FailedProbes {
    /// Gossip's count of failed probes before the series.
    before: u64,
    /// Gossip's health score at the last inspection. Only an answered probe lowers it.
    health: u32,
}

impl FailedProbes {
    /// Returns whether no member answers probes, although some still count as alive.
    pub(in crate::agent) fn observe(&mut self, gossip: &Gossip) -> bool {
        let failed = gossip.counters().probes_failed;
        let has_answers = gossip.health() == 0 || gossip.health() < self.health;
        self.health = gossip.health();
        if has_answers || gossip.live() <= 1 {
            self.before = failed;
        }
        failed >= self.before + SUSPICIOUS
    }
}

//! Tracks *rivals*: live servers that have this agent's datacenter ID but another log. Gossip accepts them.
//!
//! A client agent follows a new log once its own servers are gone, because that is what a rebuild looks like. It must
//! not follow a log that ran beside its own, or an outage of its own servers would send writes to other data.

use std::collections::BTreeMap;

use super::router::ServerRouter;
use crate::gossip::{Member, Status};
use crate::identity::{Cluster, LogId, PARENT_LOG_TAG};
use crate::peers::server_info::ServerInfo;
use crate::time::{Duration, Instant};

/// How long after a rival's appearance a message from an own server proves that both logs run. Until then, the sender
/// may be a rebuilt server whose new tags have not arrived.
const TAG_DELAY: Duration = Duration::from_secs(2);

/// The logs of the rivals that a client agent has seen.
#[derive(Debug, Default)]
pub(super) struct Rivals {
    /// The time at which each log was first seen.
    first_seen: BTreeMap<LogId, Instant>,
    /// The time of the last message from a server of the agent's own log.
    own_heard: Instant,
}

impl Rivals {
    /// Updates the rivals of the log `own` from the servers in the pool.
    pub(super) fn observe(
        &mut self,
        now: Instant,
        (own, datacenter): (LogId, &str),
        servers: &[&Member],
        router: &ServerRouter,
    ) {
        let before = std::mem::take(&mut self.first_seen);
        let mut may_return = false;
        for server in servers.iter().filter(|server| server.status() != Status::Left) {
            let Some(log) = Cluster::of(&server.tags).log else { continue };
            if log == own {
                may_return = true;
                let heard = ServerInfo::of(server, datacenter).and_then(|server| router.heard(server.id));
                self.own_heard = self.own_heard.max(heard.unwrap_or(Instant::ZERO));
            } else if server.tags.get(PARENT_LOG_TAG) != Some(&own.to_string()) {
                self.first_seen.insert(log, before.get(&log).copied().unwrap_or(now));
            }
        }
        if !may_return {
            self.first_seen.clear();
        }
    }

    /// Returns whether the log of `cluster` is known to have run beside the agent's own log.
    pub(super) fn excludes(&self, cluster: Cluster) -> bool {
        let first_seen = cluster.log.and_then(|log| self.first_seen.get(&log));
        !cluster.is_in_memory && first_seen.is_some_and(|seen| *seen + TAG_DELAY < self.own_heard)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::gossip::Gossip;
    use crate::id::PeerId;
    use crate::rng::Rng;

    fn server(n: u8) -> Member {
        let config = Config::new(PeerId::numbered(n.into()), "s", ([10, 0, 0, n], 8300).into());
        let mut identity = config.identity();
        identity.tags.extend(Cluster { log: Some(LogId(n.into())), ..Cluster::default() }.tags());
        Gossip::new(config.gossip.options, identity, Rng::seeded(1), Instant::ZERO)
            .unwrap()
            .member("s")
            .unwrap()
            .clone()
    }

    #[test]
    fn log_that_ran_beside_the_own_log_is_excluded_until_the_own_servers_are_removed() {
        let [own, other] = [1, 2].map(server);
        let mut router = ServerRouter::new(Rng::seeded(1));
        router.update(Instant::ZERO, &[ServerInfo::of(&own, "dc1").unwrap()], 2);
        let mut rivals = Rivals::default();
        let mut is_excluded = |seconds: u64, servers: &[&Member], router: &ServerRouter| {
            rivals.observe(Instant::from_millis(seconds * 1000), (LogId(1), "dc1"), servers, router);
            rivals.excludes(Cluster::of(&other.tags))
        };
        assert!(!is_excluded(1, &[&own, &other], &router));
        assert!(!is_excluded(50, &[&own, &other], &router), "the own server may be dead already");
        router.handle_sign_of_life(Instant::from_millis(55_000), PeerId::numbered(1));
        assert!(is_excluded(60, &[&own, &other], &router));
        assert!(!is_excluded(70, &[&other], &router));
    }
}

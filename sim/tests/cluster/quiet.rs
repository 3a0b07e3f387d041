//! Fixtures whose leaders send fewer raft heartbeats in the short form of a test. Heartbeats are most of the work in an
//! idle cluster. The long form uses the default interval.
//!
//! A test that measures a delay derived from the heartbeat interval needs the fixtures of [`lictor_sim::cluster`].

use lictor_core::config::Config;
use lictor_core::time::Duration;
use lictor_sim::{Cluster, cluster};
use lictor_tests::sweep;

/// The heartbeat interval of the short form. Two intervals still fit into the leader's lease.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(400);

/// Lengthens the heartbeat interval in the short form.
pub(crate) fn reduce_heartbeats(config: &mut Config) {
    config.raft.heartbeat_interval = sweep(HEARTBEAT_INTERVAL, config.raft.heartbeat_interval);
}

/// Returns [`cluster::expecting_server`] with fewer heartbeats.
pub(crate) fn expecting_server(host: u64, expect: u32) -> Config {
    let mut config = cluster::expecting_server(host, expect);
    reduce_heartbeats(&mut config);
    config
}

/// Returns [`cluster::client`] with the servers' heartbeat interval, by which a client agent judges their staleness.
pub(crate) fn client(host: u64) -> Config {
    let mut config = cluster::client(host);
    reduce_heartbeats(&mut config);
    config
}

/// Calls [`Cluster::servers_with`] with fewer heartbeats.
pub(crate) fn servers_with(seed: u64, count: u32, configure: impl Fn(&mut Config)) -> Cluster {
    Cluster::servers_with(seed, count, |config| {
        reduce_heartbeats(config);
        configure(config);
    })
}

/// Starts three servers with fewer heartbeats, and runs until they have formed a cluster.
pub(crate) fn three_servers(seed: u64) -> Cluster {
    servers_with(seed, 3, |_| {})
}

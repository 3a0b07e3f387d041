//! Addresses and agent configurations by host number.

use std::net::SocketAddr;

use lictor_core::config::{Config, Wan};
use lictor_core::id::PeerId;
use lictor_core::raft::Configuration;

use super::index;
use crate::world::kernel::host;

/// Returns the default ID of the agent on a host.
#[must_use]
pub fn peer_id(host: u64) -> PeerId {
    PeerId::numbered(host)
}

/// Returns a host's address for RPC and raft.
#[must_use]
pub fn address(host: u64) -> SocketAddr {
    host::address(index(host), 0)
}

/// Returns a host's address for LAN gossip.
#[must_use]
pub fn gossip_address(host: u64) -> SocketAddr {
    SocketAddr::new(address(host).ip(), 8301)
}

/// Returns a host's address for WAN gossip.
#[must_use]
pub fn wan_address(host: u64) -> SocketAddr {
    SocketAddr::new(address(host).ip(), 8302)
}

/// Returns the default configuration of a server that belongs to no cluster yet. Host 1 has the node name `n1`. The
/// configuration lists the simulated networks, so that servers admit each other under default deny too.
#[must_use]
pub fn server(host: u64) -> Config {
    Config { networks: host::all_networks(), ..Config::new(peer_id(host), format!("n{host}"), address(host)) }
}

/// Returns the configuration of a server whose `bootstrap_expect` setting is `expect`. If `expect` is 0, the server
/// waits to be added to a cluster.
///
/// The server sends no network coordinates, so the log of an idle cluster does not grow.
#[must_use]
pub fn expecting_server(host: u64, expect: u32) -> Config {
    let mut config = server(host);
    config.gossip.bootstrap_expect = expect;
    config.gossip.send_coordinates = false;
    config
}

/// Returns the configuration of a client agent, which sends no network coordinates.
#[must_use]
pub fn client(host: u64) -> Config {
    Config { server: false, ..expecting_server(host, 0) }
}

/// Returns the configurations of servers 1 to `count`, which form the initial members of one cluster. These servers
/// elect a leader without gossip.
#[must_use]
pub fn initial_servers(count: u64) -> Vec<Config> {
    let members = Configuration::new((1..=count).map(|host| (peer_id(host), address(host))));
    (1..=count).map(|host| Config { bootstrap: Some(members.clone()), ..server(host) }).collect()
}

/// Assigns `config` to `datacenter` and returns it. A server then also listens for WAN gossip at its [`wan_address`].
#[must_use]
pub fn in_datacenter(datacenter: &str, mut config: Config) -> Config {
    datacenter.clone_into(&mut config.datacenter);
    config.gossip.options.pool = format!("lan:{datacenter}");
    config.wan = config.server.then(|| Wan::new(SocketAddr::new(config.address.ip(), 8302)));
    config
}

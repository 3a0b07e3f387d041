//! Several datacenters: servers 1 to 3 and client 4 of `dc1`, servers 11 to 13 and client 14 of `dc2`.

mod acl;
mod calls;
mod names;
mod outage;
mod pool;
mod replication;

use std::net::SocketAddr;

use lictor_core::api::agent::{Member, MemberStatus, Request};
use lictor_core::api::{Response, catalog};
use lictor_core::config::{Config, Wan};

use crate::world::{SECOND, World, address, client, expecting_server};

const DATACENTERS: [(&str, u64); 2] = [("dc1", 0), ("dc2", 10)];

/// Where other datacenters reach a server's gossip.
fn wan_address(n: u64) -> SocketAddr {
    SocketAddr::new(address(n).ip(), 8302)
}

/// An agent of a datacenter.
fn agent_in(datacenter: &str, config: Config) -> Config {
    let mut config = Config { datacenter: datacenter.to_owned(), ..config };
    config.gossip.options.pool = format!("lan:{datacenter}");
    let n = u64::try_from(config.id.0.as_u128()).unwrap();
    config.wan = config.server.then(|| Wan::new(wan_address(n)));
    config
}

/// Two datacenters that do not know of each other.
fn strangers(seed: u64, configure: impl Fn(&mut Config)) -> World {
    let mut world = World::new(seed);
    for (datacenter, base) in DATACENTERS {
        for n in 1..=4 {
            let config = if n <= 3 { expecting_server(base + n, 3) } else { client(base + n) };
            let mut config = agent_in(datacenter, config);
            configure(&mut config);
            world.start(config);
            if n > 1 {
                world.join(base + n, base + 1);
            }
        }
    }
    world.wait_for("both have a leader", SECOND * 20, |world| world.has_leader(0) && world.has_leader(10));
    world
}

/// Two datacenters after one server of the one has joined one of the other.
fn neighbours(seed: u64, configure: impl Fn(&mut Config)) -> World {
    let mut world = strangers(seed, configure);
    assert_eq!(world.join_wan(12, 1), Ok(Response::Joined(1)));
    world.wait_for("all servers know each other", SECOND * 60, |world| {
        [1, 2, 3, 11, 12, 13].iter().all(|n| world.wan_members(*n).len() == 6)
    });
    world.notices.clear();
    world
}

impl World {
    /// Whether the datacenter whose hosts follow `base` has a leader that clients are told of.
    fn has_leader(&self, base: u64) -> bool {
        (base + 1..=base + 3).any(|n| self.is_running(n) && self.agent(n).raft().is_leader())
            && (base + 1..=base + 3).all(|n| !self.is_running(n) || self.agent(n).raft().leader().is_some())
    }

    fn join_wan(&mut self, n: u64, other: u64) -> lictor_core::api::Reply {
        self.ask(n, Request::Join { addresses: vec![wan_address(other).to_string()], wan: true })
    }

    fn wan_members(&mut self, n: u64) -> Vec<Member> {
        match self.ask(n, Request::Members { wan: true }) {
            Ok(Response::Members(members)) => members,
            other => panic!("{other:?}"),
        }
    }

    /// How many servers a server sees alive in the pool of all datacenters.
    fn live_servers(&mut self, n: u64) -> usize {
        self.wan_members(n).iter().filter(|member| member.status == MemberStatus::Alive).count()
    }

    fn datacenters(&mut self, n: u64) -> Vec<String> {
        match self.ask(n, catalog::Request::Datacenters) {
            Ok(Response::Datacenters(names)) => names,
            other => panic!("{other:?}"),
        }
    }
}

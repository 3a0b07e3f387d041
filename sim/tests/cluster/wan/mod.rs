//! Tests with two datacenters, and their shared setup. `dc1` has servers 1 to 3 and client agent 4. `dc2` has servers
//! 11 to 13 and client agent 14.

mod acl;
mod audit;
mod calls;
mod changes;
mod dns;
mod keyring;
mod login;
mod names;
mod networks;
mod outage;
mod pool;
mod recovery;
mod replication;
mod server_names;

use lictor_core::api::agent::{Member, MemberStatus, Request};
use lictor_core::api::{Response, catalog};
use lictor_core::config::Config;
use lictor_sim::Cluster;
use lictor_sim::cluster::{in_datacenter, wan_address};

use crate::quiet::{client, expecting_server};
use crate::support::SECOND;

const DATACENTERS: [(&str, u64); 2] = [("dc1", 0), ("dc2", 10)];

/// Starts two datacenters that have not been joined.
fn unjoined_datacenters(seed: u64, configure: impl Fn(&mut Config)) -> Cluster {
    let mut cluster = Cluster::new(seed);
    for (datacenter, base) in DATACENTERS {
        for n in 1..=4 {
            let config = if n <= 3 { expecting_server(base + n, 3) } else { client(base + n) };
            let mut config = in_datacenter(datacenter, config);
            configure(&mut config);
            cluster.start(config);
            if n > 1 {
                cluster.join(base + n, base + 1);
            }
        }
    }
    cluster.wait_for("both have a leader", SECOND * 20, |cluster| cluster.has_leader(0) && cluster.has_leader(10));
    cluster
}

/// Starts two datacenters and joins them through one server.
fn joined_datacenters(seed: u64, configure: impl Fn(&mut Config)) -> Cluster {
    let mut cluster = unjoined_datacenters(seed, configure);
    assert_eq!(cluster.join_wan(12, 1), Ok(Response::Joined(1)));
    cluster.wait_for("all servers know each other", SECOND * 60, |cluster| {
        [1, 2, 3, 11, 12, 13].iter().all(|n| cluster.wan_members(*n).len() == 6)
    });
    cluster.clear_notices();
    cluster
}

/// Test helpers for querying and joining the WAN pool.
trait Datacenters {
    /// Returns whether the servers on hosts `base + 1` to `base + 3` have elected a leader. Every running server must
    /// also know a leader.
    fn has_leader(&self, base: u64) -> bool;

    fn join_wan(&mut self, n: u64, other: u64) -> lictor_core::api::Reply;

    fn wan_members(&mut self, n: u64) -> Vec<Member>;

    /// Returns the number of live servers that a server sees in the WAN pool.
    fn live_servers(&mut self, n: u64) -> usize;

    fn datacenters(&mut self, n: u64) -> Vec<String>;
}

impl Datacenters for Cluster {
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

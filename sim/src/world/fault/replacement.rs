//! A fault that replaces all servers while the client agents are isolated.

use lictor_core::api::agent::Request;
use lictor_core::gossip::Status;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use super::{Common, Fault, Frame, fault, of_kind};
use crate::world::kernel::CheckOutcome;
use crate::world::kernel::{Ask, Phase, World, log_fault};

/// Interval at which the operator checks the cluster.
const INTERVAL: Duration = Duration::from_secs(1);

fault! {
    /// The client agents are isolated from the servers. During the partition, the operator removes the client agents
    /// from the servers' member lists, so that the servers do not try to contact them again. The operator also replaces
    /// the servers one at a time, without losing the quorum. Each new server has an empty disk and a new address. When
    /// the partition heals, all server addresses that the client agents know are outdated, so the client agents must
    /// find the new servers by resolving the host names in their configuration.
    Replacement("replacement", "replacement of all servers", Pool, Supplement) {
        /// Maximum duration of the partition. After this time, the partition heals even if some servers have not been
        /// replaced.
        ms: u64 = 60_000,
    }
}

impl Replacement {
    pub(super) fn draw(_: &mut Rng, frame: Frame, _: Common) -> Self {
        Self { ms: frame.fault_ms }
    }
}

impl Fault for Replacement {
    of_kind!();

    fn begin(&self, world: &mut World) -> CheckOutcome {
        log_fault!(
            world,
            [],
            0,
            "the client agents are isolated from the servers until an operator has replaced every server"
        );
        world.net.block(&links(world));
        replace_from(world, 0, world.now() + Duration::from_millis(self.ms))
    }
}

/// Returns the links between servers and client agents.
fn links(world: &World) -> Vec<(usize, usize)> {
    let (servers, hosts) = (world.plan.servers(), world.host_count());
    let of_server = |server| (servers..hosts).flat_map(move |client| [(server, client), (client, server)]);
    (0..servers).flat_map(of_server).collect()
}

/// Replaces the servers one at a time, starting with `host`, and then ends the partition.
fn replace_from(world: &mut World, mut host: usize, until: Instant) -> CheckOutcome {
    if world.phase() != Phase::Faults {
        return Ok(());
    }
    let is_ready = prune_clients(world) == 0 && world.has_spare_server() && sees_servers_alone(world);
    let is_done = is_ready && host == world.plan.servers();
    if is_done || world.now() >= until {
        world.stats.damage.all_replaced += u64::from(is_done);
        world.net.unblock(&links(world));
        return Ok(());
    }
    if is_ready {
        world.replace_machine(host, INTERVAL, true)?;
        host += 1;
    }
    world.schedule(INTERVAL, "the operator checks whether the next server can be replaced", move |world| {
        replace_from(world, host, until)
    });
    Ok(())
}

/// Prunes the failed client agents from the servers' member lists, so that the servers do not spend three days trying
/// to reconnect. Returns the number of prune requests sent.
fn prune_clients(world: &mut World) -> usize {
    let mut count = 0;
    for (host, client) in links(world).into_iter().filter(|(from, to)| from < to) {
        let node = world.hosts[client].config.name.clone();
        let member = world.agent(host).and_then(|agent| agent.gossip().member(&node));
        if member.is_some_and(|member| member.status() == Status::Failed) {
            world.ask(host, Ask::new(Request::ForceLeave { node, prune: true }));
            count += 1;
        }
    }
    count
}

/// Returns whether every server sees all servers, and no client agents, as live gossip members. If a client agent were
/// still listed as live, a new server could learn about it through gossip.
fn sees_servers_alone(world: &World) -> bool {
    world.servers().filter_map(|(host, _)| world.agent(host)).all(|agent| {
        let pool = agent.gossip();
        let is_alive = |name: &str| pool.member(name).is_some_and(|member| member.status() == Status::Alive);
        pool.live() == world.plan.servers() && world.servers().all(|(_, other)| is_alive(&other.config.name))
    })
}

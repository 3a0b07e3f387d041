//! Mistakes that bring a cluster into contact with a second cluster of the same name.
#![expect(unreachable_pub, reason = "`fault!` defines public types")]

use lictor_core::api::agent::Request;
use lictor_core::gossip::{Member, Status};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::{later, when_healthy};
use crate::require;
use crate::world::event_log::name;
use crate::world::fault::{Common, Fault, Frame, Target, fault, of_kind};
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::targets::Reach;
use crate::world::kernel::{Ask, CheckOutcome, World, log_fault};

/// The time limit for a second cluster to form, in seconds.
const FORMS_WITHIN_S: usize = 120;

fault! {
    /// A second cluster with the same name and gossip key appears on the network, and an agent of one cluster is told to
    /// join the other. Waits for a healthy cluster of at least three servers.
    SecondCluster("second_cluster", "second cluster", Pool, Scenario) {
        /// The host that comes into contact with the second cluster.
        target: Target = Target::Follower,
        /// Time until the operator shuts down the second cluster.
        ms: u64 = 10_000,
        /// Whether the second cluster has three servers instead of one. It also has a client agent.
        three_servers: bool = false,
        /// Whether, instead of a join, the target stops and an agent of the second cluster gets its address.
        reuses_address: bool = false,
        /// Whether the agent at the reused address also has the target's node ID and name.
        fixed_id: bool = false,
        /// Whether both clusters are configured with the same `datacenter_id`.
        same_datacenter_id: bool = false,
    }
}

impl SecondCluster {
    fn draw(rng: &mut Rng, _: Frame, Common { target, .. }: Common) -> Self {
        let reuses_address = rng.one_in(2);
        Self {
            target,
            ms: rng.between(3_000, 15_000),
            three_servers: rng.one_in(3),
            reuses_address,
            fixed_id: reuses_address && rng.one_in(2),
            same_datacenter_id: rng.one_in(3),
        }
    }

    fn make(self, world: &mut World) -> CheckOutcome {
        let Some(host) = world.select(&self, self.target, Reach::PROCESS) else { return Ok(()) };
        let servers = if self.three_servers { 3 } else { 1 };
        let mut neighbor = world.new_neighbor(servers, 1);
        if self.same_datacenter_id {
            share_datacenter_id(world, &mut neighbor);
        }
        if self.reuses_address {
            log_fault!(world, [host], self.ms, "{} stops, and a second cluster gets its address", world.title(host));
            world.mistakes.made.reuses += 1;
            world.stop_host(host, true)?;
            let (target, other) = (&world.hosts[host], if world.hosts[host].plan.client { servers } else { 0 });
            neighbor.hosts[other].set_ip(target.address().ip());
            if self.fixed_id {
                neighbor.assign_server(other, target.server);
                neighbor.hosts[other].config.name.clone_from(&target.config.name);
            }
        }
        form(&mut neighbor)?;
        if !self.reuses_address {
            log_fault!(world, [host], self.ms, "{} is joined with a second cluster", world.title(host));
            world.mistakes.made.joins += 1;
            let other = world.fault_rng.below(servers as u64 + 1) as usize;
            match world.fault_rng.one_in(2) {
                true => world.ask(host, join(&neighbor, other)),
                false => neighbor.ask(other, join(world, host)),
            };
        }
        connect_for(world, neighbor, self.ms, host);
        Ok(())
    }
}

impl Fault for SecondCluster {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        when_healthy(world, self.clone(), Self::make)
    }
}

fault! {
    /// The first server restarts with an empty disk and with `-bootstrap`, so it founds a second cluster under its old
    /// name and address. Waits for a healthy cluster of at least three servers.
    SecondFounding("second_founding", "second founding", Pool, Scenario) {
        /// Time until the operator empties the server again, and restarts it without `-bootstrap`.
        ms: u64 = 10_000,
        /// Whether the server keeps its node ID.
        fixed_id: bool = false,
        /// Whether the servers are configured with a `datacenter_id`.
        same_datacenter_id: bool = false,
    }
}

impl SecondFounding {
    fn draw(rng: &mut Rng, _: Frame, _: Common) -> Self {
        Self { ms: rng.between(3_000, 20_000), fixed_id: rng.one_in(2), same_datacenter_id: rng.one_in(3) }
    }

    fn make(self, world: &mut World) -> CheckOutcome {
        let mut neighbor = world.new_neighbor(1, 0);
        if self.same_datacenter_id {
            share_datacenter_id(world, &mut neighbor);
        }
        world.empty_server(0, self.fixed_id)?;
        log_fault!(world, [0], self.ms, "{} starts with -bootstrap and founds a second cluster", name(0));
        world.mistakes.made.foundings += 1;
        if self.fixed_id {
            neighbor.assign_server(0, world.hosts[0].server);
        }
        let founder = &mut neighbor.hosts[0];
        founder.set_ip(world.hosts[0].address().ip());
        founder.config.name.clone_from(&world.hosts[0].config.name);
        founder.config.gossip.retry_join = world.servers().map(|(_, host)| host.gossip_address().to_string()).collect();
        neighbor.start_as_neighbor()?;
        connect_for(world, neighbor, self.ms, 0);
        Ok(())
    }
}

impl Fault for SecondFounding {
    of_kind!();

    fn begin(&self, world: &mut World) -> CheckOutcome {
        when_healthy(world, self.clone(), Self::make)
    }
}

/// Configures all agents of both clusters with the first cluster's datacenter ID. Does nothing while an agent
/// misses one of its servers or their log ID, because that agent could take the second cluster for a rebuild.
fn share_datacenter_id(world: &mut World, neighbor: &mut World) {
    let is_alive = |member: &Member| member.status() == Status::Alive && member.tags.contains_key("log_id");
    let is_seen = |name: &str| world.agents().all(|(_, agent)| agent.gossip().member(name).is_some_and(is_alive));
    if !world.servers().all(|(_, host)| host.left_for_good || is_seen(&host.config.name)) {
        return;
    }
    let id = world.agents().find_map(|(_, agent)| agent.view().identity().datacenter_id);
    world.hosts.iter_mut().chain(&mut neighbor.hosts).for_each(|host| host.config.datacenter_id = id);
}

/// Runs a second cluster in isolation until it has formed. Random restarts raise its term, so that either cluster may
/// have the higher one.
fn form(neighbor: &mut World) -> CheckOutcome {
    let is_ready = |world: &World| (0..world.host_count()).all(|host| world.is_ready(host));
    for _ in 0..*neighbor.fault_rng.pick(&[1, 4]) {
        neighbor.leader().map_or(Ok(()), |leader| neighbor.stop_host(leader, false))?;
        neighbor.start_as_neighbor()?;
        for _ in 0..FORMS_WITHIN_S {
            neighbor.run_as_neighbor(Duration::from_secs(1))?;
            if is_ready(neighbor) {
                break;
            }
        }
        require!(is_ready(neighbor), "identity/becomes-ready", [], "the second cluster does not become ready");
    }
    Ok(())
}

/// Returns a call that joins the agent on `host`.
fn join(world: &World, host: usize) -> Ask {
    Ask::new(Request::Join { addresses: vec![world.hosts[host].gossip_address().to_string()], wan: false })
}

/// Connects a second cluster for `ms`, and then restarts `host` if it is down.
fn connect_for(world: &mut World, neighbor: World, ms: u64, host: usize) {
    world.connect(neighbor);
    world.mistakes.is_busy = true;
    later(world, Duration::from_millis(ms), "the operator shuts down the second cluster", move |world| {
        world.disconnect();
        world.mistakes.is_busy = false;
        world.start_when_due(host)
    });
}

//! Mistakes with the disks and addresses of a cluster's own servers.
#![expect(unreachable_pub, reason = "`fault!` defines public types")]

use bytes::Bytes;
use lictor_core::api::kv::Request;
use lictor_core::api::{Consistency, ReadOptions};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::{INTERVAL, later, select_server, when_healthy};
use crate::require;
use crate::world::event_log::name;
use crate::world::fault::machines::Crash;
use crate::world::fault::{Common, Fault, Frame, Target, fault, of_kind};
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::targets::Reach;
use crate::world::kernel::{Ask, CheckOutcome, World, log_fault};

fault! {
    /// A server restarts with an empty disk, and with the same name and `bootstrap_expect` as before. Waits for a
    /// healthy cluster of at least three servers.
    Emptied("emptied", "emptied server", Pool, Scenario) {
        /// Affected server.
        target: Target = Target::Follower,
        /// Time until the agent restarts.
        down_ms: u64 = 1_000,
        /// Whether the server keeps its node ID.
        fixed_id: bool = true,
        /// Whether a minority of the servers misses the last writes before the wipe, and the leader crashes after it.
        leader_crashes: bool = false,
    }
}

impl Emptied {
    fn draw(rng: &mut Rng, _: Frame, Common { target, down_ms, .. }: Common) -> Self {
        Self { target, down_ms, fixed_id: !rng.one_in(3), leader_crashes: rng.one_in(2) }
    }

    fn make(self, world: &mut World) -> CheckOutcome {
        let Some(host) = select_server(world, &self, self.target, Reach::MACHINE) else { return Ok(()) };
        let down = Duration::from_millis(self.down_ms);
        let Some(leader) = world.leader().filter(|leader| self.leader_crashes && *leader != host) else {
            return restart_empty(world, host, self.fixed_id, down);
        };
        // Together with the emptied server, the lagging servers are a majority that lacks committed writes.
        let servers = world.plan.servers();
        let lagging = (0..servers).filter(|other| ![host, leader].contains(other)).take((servers - 1) / 2);
        let links: Vec<_> = lagging.map(|other| (leader, other)).collect();
        log_fault!(world, [leader], 0, "{} cannot reach a minority of the servers", world.title(leader));
        world.net.block(&links);
        world.mistakes.is_busy = true;
        later(world, INTERVAL, "the leader can reach all servers again", move |world| {
            world.mistakes.is_busy = false;
            world.mistakes.made.leader_crashes += 1;
            world.net.unblock(&links);
            restart_empty(world, host, self.fixed_id, down)?;
            let down_ms = (down + world.election_time() * 6).as_millis() as u64;
            Crash { target: Target::Host(leader), down_ms }.begin(world)
        });
        Ok(())
    }
}

impl Fault for Emptied {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        when_healthy(world, self.clone(), Self::make)
    }
}

fault! {
    /// Several hosts restart, each at the address of the next one. Waits for a healthy cluster of at least three servers.
    Exchange("exchange", "exchange of addresses", Pool, Scenario) {
        /// The first of the hosts, which is a server.
        target: Target = Target::Leader,
        /// Number of consecutive hosts.
        count: usize = 2,
        /// Time until the agents restart.
        down_ms: u64 = 1_000,
        /// Whether the first host also loses its disk and its node ID.
        loses_disk: bool = false,
    }
}

impl Exchange {
    fn draw(rng: &mut Rng, frame: Frame, Common { target, down_ms, .. }: Common) -> Self {
        Self { target, count: *rng.pick(&[2, 2, 3, frame.hosts]), down_ms, loses_disk: rng.one_in(4) }
    }

    fn make(self, world: &mut World) -> CheckOutcome {
        let Some(first) = select_server(world, &self, self.target, Reach::MACHINE) else { return Ok(()) };
        let all = world.host_count();
        let hosts: Vec<usize> = (0..self.count.clamp(2, all)).map(|offset| (first + offset) % all).collect();
        let mut addresses: Vec<_> = hosts.iter().map(|host| world.hosts[*host].address().ip()).collect();
        addresses.rotate_left(1);
        world.mistakes.made.exchanges += 1;
        if self.loses_disk {
            world.empty_server(first, false)?;
        }
        for (host, address) in hosts.into_iter().zip(addresses) {
            log_fault!(world, [host], 0, "{} moves to {address}", world.title(host));
            world.stop_host(host, false)?;
            world.hosts[host].set_ip(address);
            world.start_after(Duration::from_millis(self.down_ms), host);
        }
        Ok(())
    }
}

impl Fault for Exchange {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        when_healthy(world, self.clone(), Self::make)
    }
}

fault! {
    /// Each server in turn is replaced by an empty server of the same name, as soon as all servers pass their readiness
    /// probes. Waits for a healthy cluster of at least three servers.
    RollingReplacement("rolling_replacement", "rolling replacement", Pool, Scenario) {
        /// Time until a replacement starts.
        down_ms: u64 = 1_000,
        /// Whether the replacements keep the node IDs.
        fixed_id: bool = false,
        /// Whether the replacements get new addresses.
        moves: bool = true,
    }
}

impl RollingReplacement {
    fn draw(rng: &mut Rng, _: Frame, Common { down_ms, .. }: Common) -> Self {
        Self { down_ms: down_ms.min(2_000), fixed_id: rng.one_in(3), moves: !rng.one_in(3) }
    }

    /// Replaces the servers from `host` onwards.
    fn replace_from(self, world: &mut World, mut host: usize) -> CheckOutcome {
        let servers = world.plan.servers();
        if (0..servers).all(|server| world.is_ready(server)) {
            host.checked_sub(1).map_or(Ok(()), |last| check_ready(world, last))?;
            world.mistakes.is_busy = host < servers;
            if host == servers {
                world.mistakes.made.replacements += 1;
                return Ok(());
            }
            restart_empty(world, host, self.fixed_id, Duration::from_millis(self.down_ms))?;
            if self.moves {
                world.hosts[host].change_address(host);
            }
            host += 1;
        }
        later(world, INTERVAL, "the operator probes the servers", move |world| self.replace_from(world, host));
        Ok(())
    }
}

impl Fault for RollingReplacement {
    of_kind!();

    fn begin(&self, world: &mut World) -> CheckOutcome {
        when_healthy(world, self.clone(), |fault, world| fault.replace_from(world, 0))
    }
}

/// Checks that a replacement whose probe has passed is a voter that has the cluster's data.
fn check_ready(world: &World, host: usize) -> CheckOutcome {
    let votes = world.record.raft.members().is_some_and(|members| members.is_voter(world.hosts[host].config.id));
    require!(
        votes && !world.mistakes.empty.contains(&host),
        "identity/ready-is-safe",
        [Host(host)],
        "{} passed its readiness probe before it was a caught-up voter",
        name(host)
    );
    Ok(())
}

/// Empties a server, and restarts it after `down`. Sends stale reads to all agents while the server catches up, because
/// the plan's clients would often miss that short period.
fn restart_empty(world: &mut World, host: usize, fixed_id: bool, down: Duration) -> CheckOutcome {
    world.empty_server(host, fixed_id)?;
    world.start_after(down, host);
    for after in [0, 30, 100, 300, 1_000].map(Duration::from_millis) {
        later(world, down + after, "the operator lists the keys on every agent", |world| {
            let read = ReadOptions { consistency: Consistency::Stale, index: Index(0), wait: None };
            let list = Ask::operation(Request::List { prefix: Bytes::new(), read }).within(INTERVAL);
            for host in 0..world.host_count() {
                world.ask(host, list.clone());
            }
            Ok(())
        });
    }
    Ok(())
}

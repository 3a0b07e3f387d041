//! A fault in which replaced machines return (see [`former_owners`](crate::world::kernel::former_owners)).
#![expect(unreachable_pub, reason = "`fault!` defines public types")]

use lictor_core::gossip::Status;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::mistakes::{later, when_healthy};
use super::{Common, Fault, Frame, fault, of_kind};
use crate::world::kernel::disturbances::{Cause, Channel};
use crate::world::kernel::former_owners::Presence;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{CheckOutcome, World, log_fault};

/// The interval at which the replacements are checked.
const INTERVAL: Duration = Duration::from_secs(1);

/// The number of consecutive checks that must find the replacements settled. They are bystanders by then.
const SETTLED_CHECKS: u32 = 6;

/// The time after which the operator switches off a returned machine that still runs.
const STAYS_FOR: Duration = Duration::from_secs(10);

fault! {
    /// Client agents are paused or cut off, and new machines take their names. The old machines return once their
    /// replacements have settled, and run for up to 10 s or until the next fault. Waits for a healthy cluster of at least
    /// three servers.
    Comeback("comeback", "comeback of replaced machines", Pool, Scenario) {
        /// Number of client agents, counted from the last host.
        count: usize = 1,
        /// Whether the old machines are paused. Otherwise they keep running behind a partition.
        is_paused: bool = true,
        /// Time until the replacements start.
        down_ms: u64 = 1_000,
    }
}

impl Comeback {
    fn draw(rng: &mut Rng, frame: Frame, _: Common) -> Self {
        Self::draw_with(rng, frame.hosts, 1_000)
    }

    pub(super) fn draw_with(rng: &mut Rng, hosts: usize, down_ms: u64) -> Self {
        Self { count: *rng.pick(&[1, hosts]), is_paused: rng.one_in(2), down_ms }
    }

    fn replace(self, world: &mut World) -> CheckOutcome {
        let clients = (world.plan.servers()..world.host_count()).rev().take(self.count);
        let hosts: Vec<usize> = clients.filter(|host| world.agent(*host).is_some()).collect();
        if hosts.is_empty() {
            world.skip_fault(Self::KIND.key, "it needs a running client agent");
            return Ok(());
        }

        let (presence, state) =
            if self.is_paused { (Presence::Paused, "paused") } else { (Presence::CutOff, "cut off") };
        for host in hosts {
            log_fault!(world, [host], 0, "{} is {state}, and a new machine takes its name", world.title(host));
            world.replace_keeping_agent(host, presence)?;
            world.start_after(Duration::from_millis(self.down_ms), host);
        }
        return_when_settled(world, 0);
        Ok(())
    }
}

impl Fault for Comeback {
    of_kind!();

    fn begin(&self, world: &mut World) -> CheckOutcome {
        when_healthy(world, self.clone(), Self::replace)
    }
}

/// Lets the old machines return after enough checks. `passed` is the number of consecutive checks so far.
fn return_when_settled(world: &mut World, passed: u32) {
    later(world, INTERVAL, "the operator checks the replacements", move |world| {
        match if is_settled(world) { passed + 1 } else { 0 } {
            SETTLED_CHECKS => bring_back(world),
            passed => return_when_settled(world, passed),
        }
        Ok(())
    });
}

fn bring_back(world: &mut World) {
    log_fault!(world, [], 0, "the replaced machines return");
    world.former_owners.iter_mut().for_each(|owner| owner.presence = Presence::Connected);
    later(world, STAYS_FOR, "the operator switches the replaced machines off", |world| {
        world.switch_off_returned_owners();
        Ok(())
    });
}

/// Returns whether no host or link is disturbed, and every server lists all agents as alive under their current IDs.
fn is_settled(world: &World) -> bool {
    let since = world.now() - INTERVAL;
    let lists = |observer: usize, host: usize| {
        let member = world.agent(observer).and_then(|agent| agent.gossip().member(&world.hosts[host].config.name));
        member.is_some_and(|member| member.status() == Status::Alive)
            && world.net.is_loss_free(world.now(), observer, host)
    };
    let is_healthy = |host: usize| {
        !world.is_host_disturbed(host, Cause::ALL, since)
            && !world.net.is_port_blocked(host, Channel::Gossip)
            && (0..world.plan.servers()).all(|observer| lists(observer, host))
    };
    world.can_survive_mistake() && (0..world.host_count()).all(is_healthy)
}

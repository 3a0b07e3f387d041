//! The incidents of ordinary fleets, after which dead services must leave discovery and dead holders must lose their
//! sessions. A plan with one of these faults also runs the workload `fleet`, which provides both.
#![expect(unreachable_pub, reason = "`fault!` defines public types")]

use lictor_core::described::described_enum;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::comeback::Comeback;
use super::last_voter::LastVoter;
use super::mistakes::when_healthy;
use super::{Common, Fault, Frame, Kind, Target, fault, of_kind};
use crate::world::event_log::name;
use crate::world::event_log::text::span;
use crate::world::kernel::disturbances::Channel;
use crate::world::kernel::plan::Plan;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::targets::Reach;
use crate::world::kernel::{CheckOutcome, World, log_fault};

/// The faults that give each host a service and a session.
const KINDS: [&Kind; 7] = [
    &Successor::KIND,
    &Blackout::KIND,
    &BlockedPort::KIND,
    &DeadService::KIND,
    &RotatedToken::KIND,
    &LastVoter::KIND,
    &Comeback::KIND,
];

/// The time in which the other hosts boot after a blackout.
const BOOT_TIME: Duration = Duration::from_secs(1);

/// Returns whether a plan has one of these faults.
pub(crate) fn is_planned(plan: &Plan) -> bool {
    plan.faults.iter().any(|it| KINDS.iter().any(|kind| kind.name == it.fault.name()))
}

/// Returns the end of a fault that begins now. No fault outlasts the fault phase.
fn end_after(world: &World, ms: u64) -> Instant {
    (world.now() + Duration::from_millis(ms)).min(Instant::from_millis(world.plan.fault_ms))
}

fault! {
    /// A machine dies, and another takes its name, with an empty disk and a new node ID. Waits for a healthy cluster of
    /// at least three servers.
    Successor("successor", "successor under the same name", Pool, Scenario) {
        /// Affected host.
        target: Target = Target::Follower,
        /// Time until the successor starts.
        down_ms: u64 = 1_000,
        /// Whether the successor has a new address.
        moves: bool = true,
    }
}

impl Successor {
    fn draw(rng: &mut Rng, _: Frame, Common { target, down_ms, .. }: Common) -> Self {
        Self { target, down_ms: *rng.pick(&[100, 3_000, down_ms]), moves: rng.one_in(2) }
    }

    fn replace(self, world: &mut World) -> CheckOutcome {
        let Some(host) = world.select(&self, self.target, Reach::PROCESS) else { return Ok(()) };
        if world.agent(host).is_none() {
            world.skip_fault(Self::KIND.key, "its target has left");
            return Ok(());
        }

        log_fault!(world, [host], 0, "{} dies, and a new machine takes its name", world.title(host));
        world.replace_under_same_name(host)?;
        if self.moves {
            world.hosts[host].change_address(host);
        }
        world.start_after(Duration::from_millis(self.down_ms), host);
        Ok(())
    }
}

impl Fault for Successor {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        when_healthy(world, self.clone(), Self::replace)
    }
}

fault! {
    /// All hosts lose power. One stays down, and the others restart within a second.
    Blackout("blackout", "blackout", Pool, Scenario) {
        /// The host that stays down.
        target: Target = Target::Follower,
        /// Time until that host restarts.
        down_ms: u64 = 30_000,
    }
}

impl Blackout {
    fn draw(_: &mut Rng, _: Frame, Common { target, down_ms, .. }: Common) -> Self {
        Self { target, down_ms }
    }
}

impl Fault for Blackout {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let Some(host) = world.select(self, self.target, Reach::MACHINE) else { return Ok(()) };
        let down = Duration::from_millis(self.down_ms);
        log_fault!(world, [], 0, "all hosts lose power, and {} stays down for {}", name(host), span(down));
        world.fleet.straggler = world.agent(host).map(|_| host);
        world.cut_all_power(BOOT_TIME, Some((host, down)))
    }
}

described_enum! {
    /// A port on which agents communicate.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Port {
        /// The host receives no gossip, but still sends it.
        Gossip,
        /// The host neither sends nor receives Raft messages and calls.
        Server,
    }
}

fault! {
    /// A firewall silently drops the traffic of one port. The host's other port keeps working.
    BlockedPort("blocked_port", "blocked port", Pool, Scenario) {
        /// Affected host.
        target: Target = Target::Leader,
        /// The blocked port.
        port: Port = Port::Gossip,
        /// Duration of the fault.
        ms: u64 = 50_000,
    }
}

impl BlockedPort {
    fn draw(rng: &mut Rng, _: Frame, Common { target, ms, .. }: Common) -> Self {
        Self { target, port: *rng.pick(&[Port::Gossip, Port::Server]), ms }
    }
}

impl Fault for BlockedPort {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let Some(host) = world.select(self, self.target, Reach::lasting(self.ms)) else { return Ok(()) };
        let (channel, port) = match self.port {
            Port::Gossip => (Channel::Gossip, "gossip"),
            Port::Server => (Channel::Rpc, "server"),
        };
        log_fault!(world, [host], self.ms, "the {port} port is blocked on {}", world.title(host));
        world.net.block_port(host, channel);

        let end = format!("the {port} port is open again on {}", name(host));
        world.schedule(Duration::from_millis(self.ms), end, move |world| {
            world.net.unblock_port(host, channel);
            Ok(())
        });
        Ok(())
    }
}

fault! {
    /// The service of a host stops, so its check fails. The agent keeps running.
    DeadService("dead_service", "dead service", Pool, Scenario) {
        /// Affected host.
        target: Target = Target::Follower,
        /// Duration of the fault.
        ms: u64 = 6_000,
    }
}

impl DeadService {
    fn draw(_: &mut Rng, _: Frame, Common { target, ms, .. }: Common) -> Self {
        Self { target, ms }
    }
}

impl Fault for DeadService {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let Some(host) = world.select(self, self.target, Reach::lasting(self.ms)) else { return Ok(()) };
        log_fault!(world, [host], self.ms, "the service on {} dies", world.title(host));
        let end = end_after(world, self.ms);
        let until = world.fleet.outages.entry(host).or_default();
        *until = end.max(*until);
        Ok(())
    }
}

fault! {
    /// The operator replaces the token of the hosts' services, and deletes the old one too early. Skipped without access
    /// control.
    RotatedToken("rotated_token", "rotated token", Pool, Scenario) {
        /// Time until the services register with the new token.
        ms: u64 = 15_000,
    }
}

impl RotatedToken {
    fn draw(_: &mut Rng, _: Frame, Common { ms, .. }: Common) -> Self {
        Self { ms }
    }
}

impl Fault for RotatedToken {
    of_kind!();

    fn begin(&self, world: &mut World) -> CheckOutcome {
        if !world.plan.has_access_control() {
            world.skip_fault(Self::KIND.key, "the plan has no access control");
            return Ok(());
        }

        log_fault!(world, [], self.ms, "the services keep using a deleted token");
        world.fleet.rotations += 1;
        let earlier = if world.has_exact_faults { world.fleet.old_token_until } else { Instant::ZERO };
        world.fleet.old_token_until = end_after(world, self.ms).max(earlier);
        Ok(())
    }
}

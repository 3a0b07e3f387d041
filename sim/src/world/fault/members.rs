//! Membership faults, in which agents change address, leave or are decommissioned.

use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::{Common, Fault, Frame, Target, fault, of_kind};
use crate::world::event_log::name;
use crate::world::kernel::CheckOutcome;
pub use crate::world::kernel::fault::Return;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::targets::Reach;
use crate::world::kernel::{World, log_fault};

fault! {
    /// A host goes down and restarts at a different address. Skipped if losing this host could cost the cluster its
    /// quorum.
    Move("move", "move", Members, Schedule) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Time until the agent restarts.
        down_ms: u64 = 1_000,
    }
}

impl Move {
    fn draw(_: &mut Rng, _: Frame, Common { target, down_ms, .. }: Common) -> Self {
        Self { target, down_ms }
    }
}

impl Fault for Move {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let Some(host) = world.select(self, self.target, Reach::MACHINE) else { return Ok(()) };
        world.move_host(host, Duration::from_millis(self.down_ms))
    }
}

fault! {
    /// The operator temporarily removes a server from the raft configuration. The server's agent process keeps running.
    Decommission("dismissal", "decommission", Operator, Schedule) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Duration of the fault.
        ms: u64 = 1_000,
    }
}

impl Decommission {
    fn draw(_: &mut Rng, _: Frame, Common { target, ms, .. }: Common) -> Self {
        Self { target, ms: ms * 3 }
    }
}

impl Fault for Decommission {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let Some(host) = world.select(self, self.target, Reach::lasting(self.ms).of_server()) else { return Ok(()) };
        log_fault!(world, [host], self.ms, "{} is decommissioned as a server", world.title(host));
        world.hosts[host].decommissioned += 1;
        world.schedule(
            Duration::from_millis(self.ms),
            format!("{} is recommissioned as a server", name(host)),
            move |world| {
                world.hosts[host].decommissioned -= 1;
                Ok(())
            },
        );
        Ok(())
    }
}

fault! {
    /// All hosts get new addresses at once. The servers can no longer find each other, so the operator lists the new
    /// addresses in each server's recovery file, `raft/peers.json`. Skipped unless all servers agree on the raft
    /// configuration.
    Renumber("renumber", "renumbering", Members, Supplement) {
        /// Time until the last host restarts.
        down_ms: u64 = 1_000,
    }
}

impl Renumber {
    pub(super) fn draw(_: &mut Rng, _: Frame, Common { down_ms, .. }: Common) -> Self {
        Self { down_ms }
    }
}

impl Fault for Renumber {
    of_kind!();

    fn begin(&self, world: &mut World) -> CheckOutcome {
        world.renumber(Duration::from_millis(self.down_ms))
    }
}

fault! {
    /// An agent leaves the gossip pool gracefully and stops. A server leaves only if the remaining servers form a
    /// quorum. Servers always rejoin later, so setting the `then` field to `never` or `dies` affects only client
    /// agents.
    Leave("leave", "leave", Pool, Schedule) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Time until the agent restarts.
        down_ms: u64 = 1_000,
        /// Whether and how the agent rejoins.
        then: Return = Return::Same,
    }
}

impl Leave {
    fn draw(rng: &mut Rng, frame: Frame, Common { down_ms, .. }: Common) -> Self {
        let target = Target::Host(rng.below(frame.hosts as u64) as usize);
        Self {
            target,
            down_ms,
            then: *rng.pick(&[Return::Same, Return::Same, Return::Wiped, Return::Never, Return::Dies]),
        }
    }
}

impl Fault for Leave {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let Some(host) = world.select(self, self.target, Reach::PROCESS) else { return Ok(()) };
        world.leave(host, Duration::from_millis(self.down_ms), self.then);
        Ok(())
    }
}

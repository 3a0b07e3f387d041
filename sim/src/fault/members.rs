//! Faults of membership: agents that move, leave, or are not wanted.

use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::{Common, Fault, Frame, Target, fault, of_kind};
use crate::event_log::name;
use crate::kernel::CheckOutcome;
pub use crate::kernel::fault::Return;
use crate::kernel::rng::RngExt as _;
use crate::kernel::{World, log_fault};

fault! {
    /// A machine goes down and returns at another address. Skipped if it could move a quorum.
    Move("move", "move", Members) {
        /// The host.
        target: Target = Target::Leader,
        /// Downtime.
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
        let host = world.resolve(self.target);
        world.move_host(host, Duration::from_millis(self.down_ms))
    }
}

fault! {
    /// A host is decommissioned as a server for a while. It goes on running.
    Decommission("dismissal", "decommission", Operator) {
        /// The host.
        target: Target = Target::Leader,
        /// Duration.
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
        let host = world.resolve(self.target);
        log_fault!(world, [host], self.ms, "{} is not wanted as a server", world.title(host));
        world.hosts[host].decommissioned += 1;
        world.schedule(Duration::from_millis(self.ms), format!("{} is wanted again", name(host)), move |world| {
            world.hosts[host].decommissioned -= 1;
            Ok(())
        });
        Ok(())
    }
}

fault! {
    /// All machines get other addresses at once. The operator tells the servers by `raft/peers.json`, as nobody finds anybody.
    /// Skipped unless all agree on who is a member.
    Renumber("renumber", "renumbering", Recovery) {
        /// Time until the last one is back.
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
    /// An agent leaves the pool, and stops. Servers leave only while a quorum is left, and always return.
    Leave("leave", "leave", Pool) {
        /// The host.
        target: Target = Target::Leader,
        /// Downtime.
        down_ms: u64 = 1_000,
        /// How it returns.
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
        let host = world.resolve(self.target);
        world.leave(host, Duration::from_millis(self.down_ms), self.then);
        Ok(())
    }
}

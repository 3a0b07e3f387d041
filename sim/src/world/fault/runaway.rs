//! A fault in which one client writes as fast as it can. The workload of the same name sends the writes.
#![expect(unreachable_pub, reason = "`fault!` defines public types")]

use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::{Common, Fault, Frame, ScheduledFault, Severity, Target, fault, of_kind};
use crate::world::kernel::overload::{Flood, Overload};
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::targets::Reach;
use crate::world::kernel::{CheckOutcome, World, log_fault};

fault! {
    /// A client writes as fast as it can, while the servers have a small storage quota and a low write rate.
    Runaway("runaway", "runaway client", Nothing, Scenario) {
        /// The host whose agent the client uses.
        target: Target = Target::Follower,
        /// The records that the client creates.
        flood: Flood = Flood::Keys,
        /// The bytes by which the quota exceeds the stored data when the fault starts.
        spare: u64 = 40_000,
        /// The writes per second that a server accepts.
        write_rate: u32 = 300,
        /// Duration of the fault.
        ms: u64 = 4_000,
    }
}

impl Runaway {
    fn draw(rng: &mut Rng, frame: Frame, _: Common) -> Self {
        Self {
            target: Target::Host(rng.below(frame.hosts as u64) as usize),
            flood: *rng.pick(&[Flood::Keys, Flood::Keys, Flood::Sessions, Flood::Services, Flood::Denied]),
            spare: rng.between(10_000, 50_000),
            write_rate: *rng.pick(&[100, 300]),
            ms: rng.between(2_000, 4_500),
        }
    }
}

impl Fault for Runaway {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        if world.overload.is_some() {
            world.skip_fault(Self::KIND.key, "another client is still running away");
            return Ok(());
        }

        let Some(host) = world.select(self, self.target, Reach::lasting(self.ms)) else { return Ok(()) };
        let stored = world.agents().map(|(_, agent)| agent.store().stored_bytes()).max().unwrap_or_default();
        let quota = stored.saturating_add(self.spare).max(1);
        log_fault!(
            world,
            [host],
            self.ms,
            "a client of {} runs away, under a quota of {quota} bytes",
            world.title(host)
        );
        world.set_overload(Some(Overload { host, flood: self.flood, quota, write_rate: self.write_rate }));

        world.schedule(Duration::from_millis(self.ms), "the runaway client stops", |world| {
            world.set_overload(None);
            Ok(())
        });
        Ok(())
    }
}

/// Adds a runaway client that starts at `at_ms`.
pub(super) fn add_at(rng: &mut Rng, frame: Frame, at_ms: u64, faults: &mut Vec<ScheduledFault>) {
    let common = super::draw::draw_common(rng, frame);
    let position = faults.partition_point(|fault| fault.at_ms <= at_ms);
    faults.insert(position, ScheduledFault::new(at_ms, Runaway::draw(rng, frame, common)));
}

/// Adds a runaway client to one plan in four. Leaves out the schedules to which checkers apply stricter time limits.
pub(crate) fn add(rng: &mut Rng, frame: Frame, faults: &mut Vec<ScheduledFault>) {
    if Severity::of(faults) == Severity::Full && !Severity::has_departures_only(faults) && rng.one_in(4) {
        let at_ms = rng.between(frame.fault_ms / 4, frame.fault_ms / 2);
        add_at(rng, frame, at_ms, faults);
    }
}

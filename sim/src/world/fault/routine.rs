//! Faults that occur in everyday operation. The `operations` scenario injects them one at a time, so that its checkers
//! can require an exact response to each fault.

use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::machines::Crash;
use super::{Common, Fault, Frame, ScheduledFault, Target, fault, of_kind};
use crate::world::event_log::name;
use crate::world::kernel::CheckOutcome;
use crate::world::kernel::overlaps::Burden;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::targets::Reach;
use crate::world::kernel::{World, log_fault};

/// Time between the end of one fault and the start of the next, in milliseconds.
const GAP_MS: u64 = 15_000;

fault! {
    /// The disks of a majority of the servers are full.
    FullDisks("full_disks", "majority of full disks", Nothing, Scenario) {
        /// Whether writes to preallocated space also fail, as on a copy-on-write file system.
        copy_on_write: bool = false,
        /// Whether the leader restarts halfway through the fault.
        restart: bool = false,
        /// Duration of the fault.
        ms: u64 = 30_000,
    }
}

impl FullDisks {
    fn draw(rng: &mut Rng, _: Frame, _: Common) -> Self {
        let copy_on_write = rng.one_in(4);
        Self { copy_on_write, restart: !copy_on_write && !rng.one_in(4), ms: rng.between(30_000, 45_000) }
    }
}

impl Fault for FullDisks {
    of_kind!();

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let servers = world.plan.servers();
        // Usually leave the leader with free space, so that it accepts entries that its followers cannot store.
        let first = world.resolve(Target::Leader) + usize::from(!world.fault_rng.one_in(4));
        let full: Vec<usize> = (0..=servers / 2).map(|offset| (first + offset) % servers).collect();
        for host in full.iter().copied() {
            log_fault!(world, [host], self.ms, "the disk of {} is full", world.title(host));
        }
        if self.restart {
            let crash = Crash { target: Target::Leader, down_ms: 0 };
            world.schedule(Duration::from_millis(self.ms / 2), "the leader restarts", move |world| {
                if world.phase() == crate::world::kernel::Phase::Faults { crash.begin(world) } else { Ok(()) }
            });
        }
        let burden = Burden::FullDisk { spare: 0, copies_on_write: self.copy_on_write };
        world.impose(full, burden, self.ms, "the disks have free space again".to_owned());
        Ok(())
    }
}

fault! {
    /// A host's inbound bandwidth is limited. If the downtime is not zero, the agent also crashes when the limit
    /// starts, and has to catch up over the slow link after it restarts.
    Bandwidth("bandwidth", "limited bandwidth", Nothing, Scenario) {
        /// Affected host.
        target: Target = Target::Follower,
        /// Inbound bandwidth from other agents in bytes per second. Gossip does not count, but waits behind other
        /// messages on a link that keeps order.
        bytes_per_s: u64 = 24_000,
        /// Time until the agent restarts. If 0, the agent keeps running.
        down_ms: u64 = 0,
        /// Duration of the bandwidth limit, including the downtime.
        ms: u64 = 30_000,
    }
}

impl Bandwidth {
    fn draw(rng: &mut Rng, _: Frame, _: Common) -> Self {
        let down_ms = rng.between(6_000, 12_000);
        Self { target: Target::Follower, bytes_per_s: rng.between(23_000, 28_000), down_ms, ms: down_ms + 45_000 }
    }
}

impl Fault for Bandwidth {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let drawn = match self.target {
            // Pick a server, because a client agent does not replicate the log.
            Target::Follower => (world.draw_host(Target::Leader) + 1) % world.plan.servers(),
            target => world.draw_host(target),
        };
        let Some(host) = world.confirm(self, self.target, drawn, Reach::lasting(self.ms).of_server()) else {
            return Ok(());
        };
        log_fault!(
            world,
            [host],
            self.ms,
            "inbound bandwidth of {} is limited to {} bytes per second",
            world.title(host),
            self.bytes_per_s
        );
        let end = format!("inbound bandwidth of {} is no longer limited", name(host));
        world.impose(vec![host], Burden::Bandwidth(self.bytes_per_s), self.ms, end);
        if self.down_ms == 0 {
            Ok(())
        } else {
            Crash { target: Target::Host(host), down_ms: self.down_ms }.begin(world)
        }
    }
}

/// Generates a schedule in which the cluster recovers from each fault before the next one starts.
pub(crate) fn draw(rng: &mut Rng, frame: Frame) -> Vec<ScheduledFault> {
    let common = Common { target: Target::Leader, ms: 0, down_ms: 0 };
    let (mut faults, mut at_ms) = (Vec::new(), GAP_MS);
    while at_ms + GAP_MS < frame.fault_ms {
        let (fault, ms) = match rng.below(4) {
            0 => {
                let fault = FullDisks::draw(rng, frame, common);
                (ScheduledFault::new(at_ms, fault.clone()), fault.ms)
            }
            1 => {
                let fault = Bandwidth::draw(rng, frame, common);
                (ScheduledFault::new(at_ms, fault.clone()), fault.ms)
            }
            _ => {
                let down_ms = *rng.pick(&[0, 50, 500, 3_000]);
                (ScheduledFault::new(at_ms, Crash { target: Target::Leader, down_ms }), down_ms)
            }
        };
        faults.push(fault);
        at_ms += ms + GAP_MS;
    }
    faults
}

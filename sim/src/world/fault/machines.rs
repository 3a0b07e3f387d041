//! Host and process faults: crashes, power loss, pauses and clock errors.

use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::{Common, Fault, Frame, Target, fault, of_kind};
use crate::world::kernel::CheckOutcome;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::targets::Reach;
use crate::world::kernel::{World, log_fault};

/// The maximum duration of a mild pause, in milliseconds. A host that pauses for this long is not declared failed.
const LONGEST_MILD_MS: u64 = 3_000;

fault! {
    /// The agent process crashes and restarts later. The host keeps running, so data written to the page cache
    /// survives.
    Crash("crash", "crash", Nothing, Schedule) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Time until the agent restarts.
        down_ms: u64 = 1_000,
    }
}

impl Crash {
    fn draw(_: &mut Rng, _: Frame, Common { target, down_ms, .. }: Common) -> Self {
        Self { target, down_ms }
    }
}

impl Fault for Crash {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        take_down(world, self, self.target, self.down_ms, false)
    }
}

fault! {
    /// A host loses power, and some of its unsynced data is lost.
    PowerCut("power_cut", "power cut", Nothing, Schedule) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Time until the agent restarts.
        down_ms: u64 = 1_000,
    }
}

impl PowerCut {
    fn draw(_: &mut Rng, _: Frame, Common { target, down_ms, .. }: Common) -> Self {
        Self { target, down_ms }
    }
}

impl Fault for PowerCut {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        take_down(world, self, self.target, self.down_ms, true)
    }
}

fn take_down(world: &mut World, fault: &dyn Fault, target: Target, down_ms: u64, power: bool) -> CheckOutcome {
    // A crash can still extend the downtime of a stopped host, and a power cut also destroys its page cache.
    let reach = if power { Reach::MACHINE } else { Reach::lasting(down_ms) };
    for host in world.select_all(fault, target, reach) {
        let event = match world.agent(host) {
            _ if power => "loses power",
            None if world.has_exact_faults => "is already down, and stays down longer",
            _ => "crashes",
        };
        log_fault!(world, [host], 0, "{} {event}", world.title(host));
        world.stop_host(host, power)?;
        world.start_after(Duration::from_millis(down_ms), host);
    }
    Ok(())
}

fault! {
    /// All hosts lose power at the same time, and restart one by one.
    PowerLoss("power_loss", "power loss", Nothing, Schedule) {
        /// Time until the last host restarts.
        down_ms: u64 = 1_000,
    }
}

impl PowerLoss {
    fn draw(_: &mut Rng, _: Frame, Common { down_ms, .. }: Common) -> Self {
        Self { down_ms }
    }
}

impl Fault for PowerLoss {
    of_kind!();

    fn begin(&self, world: &mut World) -> CheckOutcome {
        world.lose_all_power(Duration::from_millis(self.down_ms))
    }
}

fault! {
    /// A host is paused: no code runs and incoming messages queue up, but the host's clock keeps advancing.
    Pause("pause", "pause", Nothing, Schedule) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Duration of the fault.
        ms: u64 = 1_000,
    }
}

impl Pause {
    fn draw(_: &mut Rng, _: Frame, Common { target, ms, .. }: Common) -> Self {
        Self { target, ms }
    }

    /// Generates a short pause. Other members have time to suspect the host, but not to declare it failed.
    pub(super) fn draw_mild(rng: &mut Rng, frame: Frame) -> Self {
        let target = Target::Host(rng.below(frame.hosts as u64) as usize);
        Self { target, ms: rng.between(500, LONGEST_MILD_MS) }
    }
}

impl Fault for Pause {
    of_kind!(target);

    fn is_mild(&self) -> bool {
        self.ms <= LONGEST_MILD_MS
    }

    fn begin(&self, world: &mut World) -> CheckOutcome {
        for host in world.select_all(self, self.target, Reach::lasting(self.ms)) {
            world.pause_host(host, Duration::from_millis(self.ms));
        }
        Ok(())
    }
}

fault! {
    /// The thread that runs an agent's state machine stalls, but the agent's other threads keep serving reads. These
    /// reads see the state as it was before the stall.
    Stall("stall", "stall", Nothing, Schedule) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Duration of the fault.
        ms: u64 = 1_000,
    }
}

impl Stall {
    fn draw(_: &mut Rng, _: Frame, Common { target, ms, .. }: Common) -> Self {
        Self { target, ms }
    }
}

impl Fault for Stall {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        for host in world.select_all(self, self.target, Reach::lasting(self.ms)) {
            world.stall_agent(host, Duration::from_millis(self.ms));
        }
        Ok(())
    }
}

fault! {
    /// A host's clock runs faster or slower for the rest of the run.
    Drift("drift", "clock drift", Nothing, Schedule) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Change of the clock's rate. A negative value slows the clock.
        ppm: i32 = 20_000,
    }
}

impl Drift {
    fn draw(rng: &mut Rng, _: Frame, Common { target, .. }: Common) -> Self {
        Self { target, ppm: *rng.pick(&[-20_000, 20_000, 0, 5_000, -7_000]) }
    }
}

impl Fault for Drift {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        for host in world.select_all(self, self.target, Reach::PERMANENT) {
            world.set_drift(host, self.ppm);
        }
        Ok(())
    }
}

fault! {
    /// A host's wall clock jumps forward or backward. A running agent notices within about five seconds.
    ClockJump("clock_jump", "clock jump", Nothing, Schedule) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Size of the jump. A negative value sets the clock back.
        by_s: i64 = 3_600,
    }
}

impl ClockJump {
    fn draw(rng: &mut Rng, _: Frame, Common { target, .. }: Common) -> Self {
        Self { target, by_s: *rng.pick(&[-86_400 * 400, -3_600, -30, 30, 3_600, 86_400 * 4_000]) }
    }
}

impl Fault for ClockJump {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        for host in world.select_all(self, self.target, Reach::MACHINE) {
            world.set_wall_clock(host, self.by_s);
        }
        Ok(())
    }
}

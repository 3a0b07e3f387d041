//! Faults in which another program changes the data directory of a running server.
#![expect(unreachable_pub, reason = "`fault!` defines public types")]

use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use lictor_core::{snapshot, wal};

use super::draw::draw_common;
use super::{Common, Fault, Frame, ScheduledFault, Severity, Target, fault, of_kind};
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::targets::Reach;
use crate::world::kernel::{CheckOutcome, World, log_fault};

/// Sometimes adds these faults to a schedule that is not mild. A second one may hit the same server during its rewrite.
pub(crate) fn add(rng: &mut Rng, frame: Frame, faults: &mut Vec<ScheduledFault>) {
    if Severity::of(faults) < Severity::Full || !rng.one_in(8) {
        return;
    }
    for _ in 0..rng.between(1, 3) {
        let common = draw_common(rng, frame);
        let mut at_ms = rng.below(frame.fault_ms);
        for _ in 0..rng.between(1, 3) {
            faults.push(if rng.one_in(4) {
                ScheduledFault::new(at_ms, MovedDirectory::draw(rng, frame, common))
            } else {
                ScheduledFault::new(at_ms, DeletedFiles::draw(rng, frame, common))
            });
            at_ms = (at_ms + rng.below(800)).min(frame.fault_ms - 1);
        }
    }
    faults.sort_by_key(|fault| fault.at_ms);
}

/// Selects the host of a fault, which must be a running server.
fn select_server(world: &mut World, fault: &dyn Fault, target: Target) -> Option<usize> {
    let host = world.select(fault, target, Reach::PROCESS)?;
    if world.agent(host).is_none() || !world.hosts[host].config.server {
        world.skip_fault(fault.plan_key(), "its target is not a running server");
        return None;
    }
    Some(host)
}

fault! {
    /// Another program deletes log segments, snapshots or the log ID of a running server, which must write its state again.
    /// If the agent stops before that, the operator puts the files back.
    DeletedFiles("deleted_files", "deleted files", Nothing, Scenario) {
        /// Affected server.
        target: Target = Target::Leader,
        /// Whether all of these files are deleted, instead of a random one.
        all: bool = true,
    }
}

impl DeletedFiles {
    fn draw(rng: &mut Rng, _: Frame, Common { target, .. }: Common) -> Self {
        Self { target, all: rng.one_in(2) }
    }
}

impl Fault for DeletedFiles {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let Some(host) = select_server(world, self, self.target) else { return Ok(()) };
        let target = &mut world.hosts[host];
        let mut files = target.disk.list();
        files.retain(|file| {
            wal::segment_number(file).is_some() || snapshot::position_of(file).is_some() || file == "agent/logid"
        });
        if !self.all && !files.is_empty() {
            files = vec![target.disk_rng.pick(&files).clone()];
        }

        log_fault!(world, [host], 0, "a program deletes {} on {}", files.join(", "), world.title(host));
        world.delete_files(host, &files);
        Ok(())
    }
}

fault! {
    /// Another program moves the data directory of a running server away, and later moves it back.
    MovedDirectory("moved_directory", "moved directory", Nothing, Scenario) {
        /// Affected server.
        target: Target = Target::Leader,
        /// Duration of the fault.
        ms: u64 = 1_000,
    }
}

impl MovedDirectory {
    fn draw(_: &mut Rng, _: Frame, Common { target, ms, .. }: Common) -> Self {
        Self { target, ms }
    }
}

impl Fault for MovedDirectory {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let Some(host) = select_server(world, self, self.target) else { return Ok(()) };
        log_fault!(world, [host], self.ms, "a program moves the data directory of {} away", world.title(host));
        world.move_directory(host, Duration::from_millis(self.ms));
        Ok(())
    }
}

//! Checks how servers deal with a lack of disk space.
//!
//! | rule | guarantee |
//! |---|---|
//! | `disk/fallback-is-dropped` | A server whose log gets no space soon keeps only its newest snapshot. |
//! | `disk/fallback-is-kept` | A server that has always had enough space keeps two snapshots. |
//! | `disk/failing-snapshots-show` | After an inspection, a server reports failing snapshots if its last one failed. |
//! | `disk/refusals-show` | After an inspection, a leader that cannot write its log reports refused writes. |
//! | `disk/warnings-end` | After the faults, no agent reports failing snapshots or a lack of space for the log. |

use std::collections::BTreeMap;

use lictor_core::io::{Input, Notice, SnapshotEvent};
use lictor_core::snapshot;
use lictor_core::status::{Kind, Level};
use lictor_core::time::{Duration, Instant};

use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::World;
use crate::world::tally::exempts;

/// The time after which a server with a full disk has removed what it can.
const CLEANUP_TIME: Duration = Duration::from_secs(3);

/// The checker of small and full disks. It needs the inspections of the workload `machines`.
#[derive(Debug, Default)]
pub(crate) struct DiskSpace {
    processes: BTreeMap<usize, Process>,
}

/// What is known about a host's current process.
#[derive(Debug, Default)]
struct Process {
    /// Whether the disk has ever been limited, or has refused anything.
    was_short: bool,
    /// Whether another program has removed files, so that their number says nothing about the server.
    has_lost_files: bool,
    /// The time since which the log has had no space.
    full_since: Option<Instant>,
    /// The number of snapshots that the server has taken since it last installed one.
    taken: usize,
    /// The last applied index when a snapshot failed, unless a later one has succeeded.
    failed_at: Option<u64>,
    /// Whether the only input of the current step is an inspection.
    is_inspected: bool,
    /// Whether the server led at the start of the current step.
    was_leader: bool,
}

fn applied(world: &World, host: usize) -> u64 {
    world.agent(host).map_or(0, |agent| agent.store().index().0)
}

fn reports(world: &World, host: usize, kind: Kind) -> bool {
    let conditions = world.agent(host).map_or(&[][..], |agent| agent.conditions());
    conditions.iter().any(|condition| condition.kind == kind && condition.level == Level::Failing)
}

impl DiskSpace {
    fn check_snapshots(world: &World, host: usize, process: &Process) -> CheckOutcome {
        let disk = &world.hosts[host].disk;
        let rules = ["disk/fallback-is-dropped", "disk/fallback-is-kept"];
        if world.hosts[host].awaits_disk() || rules.map(|rule| exempts(rule, process.has_lost_files)).contains(&true) {
            return Ok(());
        }

        let count = disk.list().iter().filter_map(|file| snapshot::position_of(file)).count();
        let stays_full = process.full_since.is_some_and(|since| world.now().since(since) >= CLEANUP_TIME);
        require!(
            count <= 1 || !stays_full,
            "disk/fallback-is-dropped",
            [Host(host)],
            "{} has no space for its log, but keeps {count} snapshots",
            name(host)
        );
        require!(
            count >= process.taken.min(2) || exempts("disk/fallback-is-kept", process.was_short),
            "disk/fallback-is-kept",
            [Host(host)],
            "{} has enough space, but keeps only {count} of its {} snapshots",
            name(host),
            process.taken
        );
        Ok(())
    }
}

impl Checker for DiskSpace {
    fn handle_start(&mut self, _: &mut World, host: usize) -> CheckOutcome {
        self.processes.insert(host, Process::default());
        Ok(())
    }

    fn handle_notice(&mut self, world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        let process = self.processes.entry(host).or_default();
        match notice {
            Notice::DiskFull => process.full_since = Some(world.now()),
            Notice::DiskHasRoom { .. } => process.full_since = None,
            Notice::Snapshot(SnapshotEvent::Taken { .. }) => {
                process.taken += 1;
                process.failed_at = None;
            }
            Notice::Snapshot(SnapshotEvent::Installed { .. }) => {
                process.taken = 0;
                process.failed_at = None;
            }
            Notice::Snapshot(SnapshotEvent::NoRoom) => {
                process.was_short = true;
                process.failed_at = Some(applied(world, host));
            }
            _ => {}
        }
        Ok(())
    }

    fn handle_inputs(&mut self, world: &mut World, host: usize, inputs: &[Input]) -> CheckOutcome {
        let process = self.processes.entry(host).or_default();
        process.was_short |= inputs.iter().any(|input| match input {
            Input::Reserved { granted, .. } => !granted,
            Input::DiskSpace { is_available } => !is_available,
            Input::Inspection(found) => found.disk.is_some_and(|disk| disk.free_bytes < disk.size_bytes / 8 * 7),
            _ => false,
        });
        process.has_lost_files |= !world.hosts[host].deleted.all.is_empty();
        process.has_lost_files |= inputs.iter().any(|input| matches!(input, Input::Files(_)));
        process.is_inspected = matches!(inputs, [Input::Inspection(_)]);
        process.was_leader = world.agent(host).is_some_and(|agent| agent.raft().is_leader());
        Ok(())
    }

    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(process) = self.processes.get_mut(&host) else { return Ok(()) };
        if !std::mem::take(&mut process.is_inspected) || world.agent(host).is_none() {
            return Ok(());
        }

        // A follower that applies entries has stopped waiting for the leader's snapshot.
        require!(
            process.failed_at != Some(applied(world, host)) || reports(world, host, Kind::RaftSnapshot),
            "disk/failing-snapshots-show",
            [Host(host)],
            "{} does not report that its last snapshot has failed",
            name(host)
        );
        let was_full = process.full_since.is_some_and(|since| since < world.now());
        require!(
            !(was_full && process.was_leader) || reports(world, host, Kind::WritesRefused),
            "disk/refusals-show",
            [Host(host)],
            "{} leads without space for its log, but does not report that it refuses writes",
            name(host)
        );
        Self::check_snapshots(world, host, process)
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        for (host, _) in world.agents() {
            let outdated = [Kind::RaftSnapshot, Kind::WritesRefused].into_iter().find(|it| reports(world, host, *it));
            require!(
                outdated.is_none(),
                "disk/warnings-end",
                [Host(host)],
                "{} still reports {outdated:?}",
                name(host)
            );
        }
        Ok(())
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.settling_time() + Duration::from_secs(10)
    }
}

//! Simulates what the production driver learns from its machine: the memory limit, the addresses from a discovery
//! command, and once a second the state of the certificates, the audit log and the disk.

use lictor_core::config::Config;
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::status::{DiskUsage, Inspection, Validity};
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::{Kind, Workload, backups, json, read};
use crate::check::causes::Causes;
use crate::check::disk_space::DiskSpace;
use crate::check::memory::MemoryLimits;
use crate::check::status::{DAY, Status};
use crate::check::{CheckOutcome, Checker};
use crate::world::fault::upkeep;
use crate::world::kernel::disk::{Disk, SECTOR};
use crate::world::kernel::host::DISCOVERY_PROGRAM;
use crate::world::kernel::plan::Plan;
use crate::world::kernel::rng::{RngExt as _, Stream, stream};
use crate::world::kernel::{Phase, World};
use crate::world::stats::Counts;

const KEY: &str = "machines";

/// The interval between inspections, as in production.
const PERIOD: Duration = Duration::from_secs(1);

/// The smallest memory limit. Its default quota holds the data of all workloads.
const MIN_MEMORY_MIB: u32 = 128;

pub(super) const KIND: Kind = Kind {
    key: KEY,
    draw: |rng, _| json(&Settings::draw(rng)),
    build: |_, settings| {
        let settings: Settings = read(settings)?;
        if settings.memory_mib.iter().any(|limit| *limit < MIN_MEMORY_MIB) {
            return Err(format!("`memory_mib` must be at least {MIN_MEMORY_MIB}"));
        }
        Ok(Box::new(Machines { settings, rng: Rng::seeded(0), findings: Vec::new(), changes: 0 }))
    },
};

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Settings {
    /// The memory limits, which the hosts take in turn. If the list is empty, no limit is known.
    memory_mib: Vec<u32>,
    /// The percentage of the inspections during the faults that find other problems than the previous one.
    change_percent: u64,
    /// Whether a command prints the addresses to join.
    discovers: bool,
}

impl Settings {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            memory_mib: (0..5).map(|_| MIN_MEMORY_MIB << rng.below(6)).collect(),
            change_percent: *rng.pick(&[5, 20]),
            discovers: rng.one_in(3),
        }
    }
}

/// Adds this workload to two in three generated plans, and graceful restarts and clock steps to one in two.
pub(crate) fn add(plan: &mut Plan) {
    let rng = &mut stream(plan.seed, Stream::Workload(KEY, 1));
    if !rng.one_in(3) {
        plan.workloads.insert(KEY.to_owned(), json(&Settings::draw(rng)));
    }
    if rng.one_in(2) {
        upkeep::add(rng, plan);
    }
}

#[derive(Debug)]
struct Machines {
    settings: Settings,
    rng: Rng,
    /// The current state of each host.
    findings: Vec<Inspection>,
    changes: u64,
}

/// Draws the state of a machine. Most states have up to two problems.
fn draw_findings(rng: &mut Rng, time_of_day: Duration) -> Inspection {
    let mut found = Inspection::default();
    for _ in 0..*rng.pick(&[0, 1, 1, 2, 8]) {
        let expiry = time_of_day + DAY * *rng.pick(&[0, 6, 8, 29, 31]);
        let validity = Some(Validity::new(expiry.saturating_sub(DAY * 365), expiry));
        match rng.below(9) {
            0 => found.certificate = validity,
            1 => found.https_certificate = validity,
            2 => found.ca = validity,
            3 => found.is_refused = true,
            4 => found.refuses_peer = true,
            5 => found.unrenewed = Some(*rng.pick(&[Duration::ZERO, DAY])),
            6 => found.is_audit_failing = true,
            7 => found.is_audit_rotation_failing = true,
            _ => found.lost_audit_records += 1,
        }
    }
    found
}

/// Measures a disk. A full disk also runs out of inodes.
fn measure(disk: &Disk) -> DiskUsage {
    const LARGE_BYTES: u64 = 1 << 30;
    const INODES: u64 = 100;

    let free_bytes = disk.free_bytes().unwrap_or(LARGE_BYTES);
    let free_inodes = (free_bytes / SECTOR).min(INODES);
    DiskUsage { size_bytes: disk.used() + free_bytes, free_bytes, inodes: INODES, free_inodes }
}

impl Workload for Machines {
    fn name(&self) -> &'static str {
        KEY
    }

    fn configure(&self, _: usize, config: &mut Config) {
        let addresses = &mut config.gossip.retry_join;
        if self.settings.discovers && !addresses.is_empty() {
            *addresses = vec![format!("exec={DISCOVERY_PROGRAM} {}", addresses.join(" "))];
        }
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![
            Box::new(Status::default()),
            Box::new(Causes::default()),
            Box::new(MemoryLimits),
            Box::new(DiskSpace::default()),
        ]
    }

    fn prepare(&mut self, world: &mut World) -> CheckOutcome {
        // That workload pads the gossip tags, which leaves no space for the memory limit.
        if !world.plan.has(backups::KIND.key) {
            for (host, limit) in world.hosts.iter_mut().zip(self.settings.memory_mib.iter().cycle()) {
                host.memory_limit = Some(u64::from(*limit) << 20);
                // The larger machines are throttled early, which changes the order of the hosts' limits.
                host.soft_memory_limit = (*limit >= 16 * MIN_MEMORY_MIB).then(|| u64::from(*limit / 16) << 20);
            }
        }
        Ok(())
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng(KEY, 0);
        self.findings = vec![Inspection::default(); world.host_count()];
        for host in 0..world.host_count() {
            world.set_timer(self.rng.duration(Duration::ZERO, PERIOD), host as u64);
        }
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        world.set_timer(PERIOD, timer);
        let host = timer as usize;
        let target = &world.hosts[host];
        let time_of_day = target.time_of_day(world.now());
        if world.phase() == Phase::Faults && self.rng.percent(self.settings.change_percent) {
            self.findings[host] = draw_findings(&mut self.rng, time_of_day);
            self.changes += 1;
        }

        // The production driver waits for each result, so inspections do not queue up for a stalled agent.
        if target.agent.is_some() && target.runs_at(world.now()) == world.now() {
            self.findings[host].time_of_day = time_of_day;
            self.findings[host].disk = Some(measure(&target.disk));
            world.feed(host, Input::Inspection(Box::new(self.findings[host].clone())));
        }
        Ok(())
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![(KEY, vec![("changed problems", self.changes)])]
    }
}

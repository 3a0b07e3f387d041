//! Faults of disks.

use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use lictor_core::{snapshot, wal};
use serde::{Deserialize, Serialize};

use super::{Common, Fault, Frame, Target, fault, of_kind};
use crate::event_log::name;
use crate::kernel::CheckOutcome;
use crate::kernel::disk::{BitFlip, LostFile, ZeroedEnd};
pub use crate::kernel::fault::LogPart;
use crate::kernel::rng::RngExt as _;
use crate::kernel::{World, log_fault};

/// Longest time for which a full disk is no trouble, in milliseconds: another server leads meanwhile.
const LONGEST_MILD_MS: u64 = 8_000;

fault! {
    /// A disk takes many times longer for each sync.
    SlowDisk("slow_disk", "slow disk", Nothing) {
        /// The host.
        target: Target = Target::Leader,
        /// Factor of the slowdown.
        factor: u32 = 100,
        /// Duration.
        ms: u64 = 1_000,
    }
}

impl SlowDisk {
    fn draw(rng: &mut Rng, _: Frame, Common { target, ms, .. }: Common) -> Self {
        Self { target, factor: *rng.pick(&[10, 100, 1_000]), ms }
    }
}

impl Fault for SlowDisk {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let host = world.resolve(self.target);
        log_fault!(world, [host], self.ms, "the disk of {} is {} times slower", world.title(host), self.factor);
        world.hosts[host].disk_factor = self.factor;
        world.schedule(
            Duration::from_millis(self.ms),
            format!("the disk of {} is quick again", name(host)),
            move |world| {
                world.hosts[host].disk_factor = 1;
                Ok(())
            },
        );
        Ok(())
    }
}

fault! {
    /// A disk takes many times longer for file tasks, which are beside the log.
    SlowFileTasks("slow_jobs", "slow file tasks", Nothing) {
        /// The host.
        target: Target = Target::Leader,
        /// Factor of the slowdown.
        factor: u32 = 100,
        /// Duration.
        ms: u64 = 1_000,
    }
}

impl SlowFileTasks {
    fn draw(rng: &mut Rng, _: Frame, Common { target, ms, .. }: Common) -> Self {
        Self { target, factor: *rng.pick(&[10, 100, 1_000]), ms }
    }
}

impl Fault for SlowFileTasks {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let host = world.resolve(self.target);
        log_fault!(world, [host], self.ms, "file tasks of {} are {} times slower", world.title(host), self.factor);
        world.hosts[host].job_factor = self.factor;
        world.schedule(
            Duration::from_millis(self.ms),
            format!("file tasks of {} are quick again", name(host)),
            move |world| {
                world.hosts[host].job_factor = 1;
                Ok(())
            },
        );
        Ok(())
    }
}

fault! {
    /// A disk is full.
    FullDisk("full_disk", "full disk", Nothing) {
        /// The host.
        target: Target = Target::Leader,
        /// Bytes that still fit.
        spare: u64 = 0,
        /// Duration.
        ms: u64 = 1_000,
    }
}

impl FullDisk {
    fn draw(rng: &mut Rng, _: Frame, Common { target, ms, .. }: Common) -> Self {
        Self { target, spare: *rng.pick(&[0, 100, 2_000]), ms }
    }

    /// Draws a full disk of the leader, while all others have room.
    pub(super) fn draw_mild(rng: &mut Rng) -> Self {
        Self { target: Target::Leader, spare: 0, ms: rng.between(LONGEST_MILD_MS / 2, LONGEST_MILD_MS) }
    }
}

impl Fault for FullDisk {
    of_kind!(target);

    fn is_mild(&self) -> bool {
        self.ms <= LONGEST_MILD_MS
    }

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let host = world.resolve(self.target);
        log_fault!(world, [host], self.ms, "the disk of {} has room for {} bytes", world.title(host), self.spare);
        world.hosts[host].disk.limit(Some(self.spare));
        world.schedule(
            Duration::from_millis(self.ms),
            format!("the disk of {} has space again", name(host)),
            move |world| {
                world.hosts[host].disk.limit(None);
                Ok(())
            },
        );
        Ok(())
    }
}

fault! {
    /// The next sync of a disk fails. The process stops, and unsynced changes are lost in part.
    FailedSync("failed_sync", "failed sync", Nothing) {
        /// The host.
        target: Target = Target::Leader,
    }
}

impl FailedSync {
    fn draw(_: &mut Rng, _: Frame, Common { target, .. }: Common) -> Self {
        Self { target }
    }
}

impl Fault for FailedSync {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let host = world.resolve(self.target);
        log_fault!(world, [host], 0, "the next sync of {} will fail", world.title(host));
        world.hosts[host].disk.fail_next_sync();
        Ok(())
    }
}

fault! {
    /// A disk confirms syncs that it does not do, and then loses power. An operator gives the machine an empty disk.
    /// Skipped if it could take a quorum's disks.
    LyingSyncs("lying_syncs", "lying syncs", Members) {
        /// The host.
        target: Target = Target::Leader,
        /// Time until the power loss.
        ms: u64 = 1_000,
        /// Time until the operator has replaced the disk.
        wipe_ms: u64 = 1_000,
    }
}

impl LyingSyncs {
    fn draw(_: &mut Rng, _: Frame, Common { target, ms, down_ms }: Common) -> Self {
        Self { target, ms, wipe_ms: down_ms }
    }
}

impl Fault for LyingSyncs {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let (host, replace) = (world.resolve(self.target), Duration::from_millis(self.wipe_ms));
        // A server that starts may set aside another's log, and a power loss would bring that back.
        if world.hosts[host].agent.is_none() {
            return Ok(());
        }
        world.hosts[host].disk.lie();
        log_fault!(world, [host], self.ms, "the disk of {} confirms syncs that it does not do", world.title(host));
        world.schedule(Duration::from_millis(self.ms), format!("the disk of {} has lied", name(host)), move |world| {
            world.expose_lies(host, replace)
        });
        Ok(())
    }
}

fault! {
    /// A machine gets an empty disk, and returns as another server. Skipped if it could take a quorum's disks.
    Wipe("wipe", "wipe", Members) {
        /// The host.
        target: Target = Target::Leader,
        /// Downtime.
        down_ms: u64 = 1_000,
        /// Whether it also returns at another address.
        moves: bool = false,
    }
}

impl Wipe {
    fn draw(rng: &mut Rng, _: Frame, Common { target, down_ms, .. }: Common) -> Self {
        Self { target, down_ms, moves: rng.one_in(3) }
    }
}

impl Fault for Wipe {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let host = world.resolve(self.target);
        world.wipe_host(host, Duration::from_millis(self.down_ms), self.moves)
    }
}

/// Kind of a damaged file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileKind {
    /// File of the log.
    Log,
    /// Any other file: snapshots.
    Snapshot,
}

impl FileKind {
    fn draw(rng: &mut Rng) -> Self {
        *rng.pick(&[Self::Log, Self::Snapshot])
    }

    fn selects(self) -> fn(&str) -> bool {
        match self {
            Self::Log => |name| wal::segment_number(name).is_some(),
            Self::Snapshot => |name| snapshot::position_of(name).is_some(),
        }
    }
}

fault! {
    /// A machine loses power, and a bit flips in one of its files. What depends on the bit must be noticed. Skipped if it
    /// could take a quorum's disks.
    BitRot("rot", "bit rot", Members) {
        /// The host.
        target: Target = Target::Leader,
        /// Kind of the damaged file.
        file: FileKind = FileKind::Log,
        /// Time until the operator replaces the disk.
        wipe_ms: u64 = 1_000,
        /// Whether the machine then also gets another address.
        moves: bool = false,
    }
}

impl BitRot {
    fn draw(rng: &mut Rng, _: Frame, Common { target, ms, .. }: Common) -> Self {
        Self { target, file: FileKind::draw(rng), wipe_ms: ms, moves: rng.one_in(3) }
    }
}

impl Fault for BitRot {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let host = world.resolve(self.target);
        let damage = BitFlip { concerns: self.file.selects() };
        world.damage_disk(host, &damage, Duration::from_millis(self.wipe_ms), self.moves)
    }
}

fault! {
    /// A machine loses power, and one of its files is cut, emptied or gone. What is missing must be noticed. Skipped if it
    /// could take a quorum's disks.
    LostFiles("lost_files", "lost files", Members) {
        /// The host.
        target: Target = Target::Leader,
        /// Kind of the lost file.
        file: FileKind = FileKind::Log,
        /// Time until the operator replaces the disk, if the server does not join again by itself.
        wipe_ms: u64 = 1_000,
        /// Whether the machine then also gets another address.
        moves: bool = false,
    }
}

impl LostFiles {
    fn draw(rng: &mut Rng, _: Frame, Common { target, ms, .. }: Common) -> Self {
        Self { target, file: FileKind::draw(rng), wipe_ms: ms, moves: rng.one_in(3) }
    }
}

impl Fault for LostFiles {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let host = world.resolve(self.target);
        let damage = LostFile { concerns: self.file.selects() };
        world.damage_disk(host, &damage, Duration::from_millis(self.wipe_ms), self.moves)
    }
}

fault! {
    /// A machine loses power, and the end of its log reads as zeros, while no file is shorter than it was. What had been durable for a
    /// moment must be missed. Skipped if it could take a quorum's disks.
    ZeroedLog("zeroed_log", "zeroed log", Members) {
        /// The host.
        target: Target = Target::Leader,
        /// What is lost.
        end: LogPart = LogPart::Tenth,
        /// Time until the operator replaces the disk, if the server does not join again by itself.
        wipe_ms: u64 = 1_000,
    }
}

impl ZeroedLog {
    fn draw(rng: &mut Rng, _: Frame, Common { target, ms, .. }: Common) -> Self {
        Self { target, end: LogPart::draw(rng), wipe_ms: ms }
    }
}

impl Fault for ZeroedLog {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let host = world.resolve(self.target);
        world.damage_disk(host, &ZeroedEnd { end: self.end }, Duration::from_millis(self.wipe_ms), false)
    }
}

fault! {
    /// All machines lose power, and all logs their ends, so that no server has a vote any more. The operator has the one go on whose log
    /// reaches furthest, by `raft/peers.json`. It has all that was committed, as nothing else could be demanded. Skipped unless all agree
    /// on who is a member.
    LostEnds("lost_ends", "lost ends", Recovery) {
        /// What the other logs lose.
        end: LogPart = LogPart::Tenth,
        /// Time until the last one is back.
        down_ms: u64 = 1_000,
    }
}

impl LostEnds {
    pub(super) fn draw(rng: &mut Rng, _: Frame, Common { down_ms, .. }: Common) -> Self {
        Self { end: LogPart::draw(rng), down_ms }
    }
}

impl Fault for LostEnds {
    of_kind!();

    fn begin(&self, world: &mut World) -> CheckOutcome {
        world.lose_ends(&ZeroedEnd { end: self.end }, Duration::from_millis(self.down_ms))
    }
}

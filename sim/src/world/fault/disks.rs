//! Disk faults: slow, full, failing and damaged disks.

use lictor_core::described::described_enum;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use lictor_core::{snapshot, wal};
use serde::{Deserialize, Serialize};

use super::{Common, Fault, Frame, Target, fault, of_kind};
use crate::world::event_log::name;
use crate::world::kernel::CheckOutcome;
use crate::world::kernel::disk::{BitFlip, LostFile, ZeroedEnd};
pub use crate::world::kernel::fault::LogPart;
use crate::world::kernel::overlaps::Burden;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::targets::Reach;
use crate::world::kernel::{World, log_fault};

/// The maximum duration of a mild full-disk fault, in milliseconds. Another server takes over as the leader while the
/// disk is full.
const LONGEST_MILD_MS: u64 = 8_000;

fault! {
    /// Every sync on a host's disk takes longer.
    SlowDisk("slow_disk", "slow disk", Nothing, Schedule) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Slowdown factor.
        factor: u32 = 100,
        /// Duration of the fault.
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
        for host in world.select_all(self, self.target, Reach::lasting(self.ms)) {
            log_fault!(world, [host], self.ms, "the disk of {} is {} times slower", world.title(host), self.factor);
            let end = format!("the disk of {} returns to normal speed", name(host));
            world.impose(vec![host], Burden::SlowSyncs(self.factor), self.ms, end);
        }
        Ok(())
    }
}

fault! {
    /// A host takes longer to write files other than the raft log, such as snapshots.
    SlowFileTasks("slow_jobs", "slow file tasks", Nothing, Schedule) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Slowdown factor.
        factor: u32 = 100,
        /// Duration of the fault.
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
        for host in world.select_all(self, self.target, Reach::lasting(self.ms)) {
            log_fault!(world, [host], self.ms, "file tasks on {} are {} times slower", world.title(host), self.factor);
            let end = format!("file tasks on {} return to normal speed", name(host));
            world.impose(vec![host], Burden::SlowJobs(self.factor), self.ms, end);
        }
        Ok(())
    }
}

fault! {
    /// A host's disk is full, or has only `spare` bytes free.
    FullDisk("full_disk", "full disk", Nothing, Schedule) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Remaining free space, in bytes.
        spare: u64 = 0,
        /// Duration of the fault.
        ms: u64 = 1_000,
    }
}

impl FullDisk {
    fn draw(rng: &mut Rng, _: Frame, Common { target, ms, .. }: Common) -> Self {
        Self { target, spare: *rng.pick(&[0, 100, 2_000]), ms }
    }

    /// Generates a mild fault in which only the leader's disk is full.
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
        for host in world.select_all(self, self.target, Reach::lasting(self.ms)) {
            log_fault!(world, [host], self.ms, "the disk of {} has only {} bytes free", world.title(host), self.spare);
            let end = format!("the disk of {} has free space again", name(host));
            world.impose(vec![host], Burden::FullDisk { spare: self.spare, copies_on_write: false }, self.ms, end);
        }
        Ok(())
    }
}

fault! {
    /// The next sync on a host's disk fails. The agent process exits, and some unsynced changes are lost.
    FailedSync("failed_sync", "failed sync", Nothing, Schedule) {
        /// Affected host.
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
        let Some(host) = world.select(self, self.target, Reach::MACHINE) else { return Ok(()) };
        if world.has_exact_faults && world.hosts[host].disk.will_fail() {
            world.skip_fault(Self::KIND.key, "the next sync of its target fails already");
            return Ok(());
        }
        world.hosts[host].sync_fault = world.acting_fault;
        log_fault!(world, [host], 0, "the next disk sync on {} will fail", world.title(host));
        world.hosts[host].disk.fail_next_sync();
        Ok(())
    }
}

fault! {
    /// A disk acknowledges syncs without performing them, and then the host loses power. The operator replaces the disk
    /// with an empty one. Skipped if losing this host could cost the cluster its quorum.
    LyingSyncs("lying_syncs", "lying syncs", Members, Schedule) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Time until the power loss.
        ms: u64 = 1_000,
        /// Time until the operator replaces the disk.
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
        let Some(host) = world.select(self, self.target, Reach::lasting(self.ms)) else { return Ok(()) };
        let replace = Duration::from_millis(self.wipe_ms);
        // Skip a host that is down. When its server starts, it may set aside a previous server's log. If the disk faked
        // that sync, a power loss would restore the old log.
        if world.hosts[host].agent.is_none() {
            world.skip_fault(Self::KIND.key, "its target is down");
            return Ok(());
        }
        if world.has_exact_faults && world.hosts[host].disk.is_lying() {
            world.skip_fault(Self::KIND.key, "the disk of its target ignores syncs already");
            return Ok(());
        }
        world.hosts[host].disk.lie();
        log_fault!(
            world,
            [host],
            self.ms,
            "the disk of {} acknowledges syncs without performing them",
            world.title(host)
        );
        world.schedule(
            Duration::from_millis(self.ms),
            format!("the disk of {} is about to lose the writes that it falsely reported as synced", name(host)),
            move |world| world.expose_lies(host, replace),
        );
        Ok(())
    }
}

fault! {
    /// A host's disk is replaced with an empty one. The host then rejoins the cluster as a new server with a new ID.
    /// Skipped if losing this host could cost the cluster its quorum.
    Wipe("wipe", "wipe", Members, Schedule) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Time until the agent restarts.
        down_ms: u64 = 1_000,
        /// Whether the host also gets a new address.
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
        let Some(host) = world.select(self, self.target, Reach::MACHINE) else { return Ok(()) };
        world.wipe_host(host, Duration::from_millis(self.down_ms), self.moves)
    }
}

described_enum! {
    /// The type of file to damage.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum FileKind {
        /// A segment (one file) of the raft log.
        Log,
        /// A snapshot file.
        Snapshot,
    }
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
    /// A host loses power, and one bit flips in one of its files. If the server needs the corrupted data, it must
    /// detect the corruption and refuse to start. Skipped if losing this host could cost the cluster its quorum.
    BitRot("rot", "bit rot", Members, Schedule) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Type of file to corrupt.
        file: FileKind = FileKind::Log,
        /// Time until the operator replaces the disk.
        wipe_ms: u64 = 1_000,
        /// Whether the host also gets a new address.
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
        let Some(host) = world.select(self, self.target, Reach::MACHINE.of_server()) else { return Ok(()) };
        let damage = BitFlip { concerns: self.file.selects() };
        world.damage_disk(Self::KIND.key, host, &damage, Duration::from_millis(self.wipe_ms), self.moves)
    }
}

fault! {
    /// A host loses power, and one of its files is truncated, emptied or deleted. The server must detect the missing
    /// data. Skipped if losing this host could cost the cluster its quorum.
    LostFiles("lost_files", "lost files", Members, Schedule) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Type of file to damage.
        file: FileKind = FileKind::Log,
        /// Time until the operator replaces the disk. The disk is not replaced if the server can rejoin the cluster by
        /// itself.
        wipe_ms: u64 = 1_000,
        /// Whether the host also gets a new address.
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
        let Some(host) = world.select(self, self.target, Reach::MACHINE.of_server()) else { return Ok(()) };
        let damage = LostFile { concerns: self.file.selects() };
        world.damage_disk(Self::KIND.key, host, &damage, Duration::from_millis(self.wipe_ms), self.moves)
    }
}

fault! {
    /// A host loses power, and the tail of its log is overwritten with zeros. File sizes do not change. The server must
    /// detect the loss when it restarts. Detection is not required if only the most recent writes were zeroed, because
    /// the log then looks as if the power loss had interrupted those writes. Skipped if losing this host could cost the
    /// cluster its quorum.
    ZeroedLog("zeroed_log", "zeroed log", Members, Schedule) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Part of the log that is lost.
        end: LogPart = LogPart::Tenth,
        /// Time until the operator replaces the disk. The disk is not replaced if the server can rejoin the cluster by
        /// itself.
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
        let Some(host) = world.select(self, self.target, Reach::MACHINE.of_server()) else { return Ok(()) };
        world.damage_disk(
            Self::KIND.key,
            host,
            &ZeroedEnd { end: self.end },
            Duration::from_millis(self.wipe_ms),
            false,
        )
    }
}

fault! {
    /// All hosts lose power, and every server loses the tail of its log. Servers with damaged logs refuse to vote, so
    /// no leader can be elected. However, one server still has all committed entries, because its lost tail held only
    /// an uncommitted write. The operator recovers the cluster from that server by writing the recovery file
    /// `raft/peers.json`. The run fails if the recovery loses a committed entry. Skipped unless all servers agree on
    /// the raft configuration.
    LostEnds("lost_ends", "lost ends", Recovery, Supplement) {
        /// Part of the log that each server loses. The exception is the server used for recovery, which loses only one
        /// uncommitted write.
        end: LogPart = LogPart::Tenth,
        /// Time until the last host restarts.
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
        // The recovery starts its server at once.
        if (0..world.plan.servers()).any(|host| world.is_kept_down(host, Duration::ZERO)) {
            world.skip_fault(Self::KIND.key, "another fault keeps a server down");
            return Ok(());
        }
        world.lose_ends(&ZeroedEnd { end: self.end }, Duration::from_millis(self.down_ms))
    }
}

//! Fits the log and the snapshots into a small disk.
//!
//! Only a snapshot frees log space, so the log must not take the space that the next snapshot needs. The log yields only
//! to a snapshot that is being written, or until its next reservation. Data that no snapshot can hold therefore does not
//! block writes before the disk is full.
//!
//! The *room* is the size of these files plus the free space, so only other programs change it. The driver measures the
//! free space once a second, while writes and removals are still in progress. The server therefore ignores a measurement
//! that differs from the known room by no more than its own files have changed. A refused reservation also limits the
//! room, because a measurement does not show a user's quota.
//!
//! | situation | reaction |
//! |---|---|
//! | The room holds fewer than 12 segments. | Segments get smaller, because only a whole segment can be removed. |
//! | A snapshot would leave less than a quarter of the room free. | The server is *short*. It keeps only its newest snapshot. |
//! | A short server's old segments exceed the space that a snapshot would leave. | The server takes a snapshot early. |
//! | Entries arrive faster than space is reserved. | They may use half of the space that the next snapshot does not need. |
//! | A snapshot is being written. | The log does not grow into the space that this snapshot and the next one need. |
//! | A snapshot has failed on a full disk. | The log takes only measured space. The snapshot is retried as soon as it fits. |

use crate::time::{Duration, Instant};

/// The number of segments that must fit into the room.
const SEGMENTS: u64 = 12;

/// The divisor of the room that gives the free space below which a server is short.
const SHORT_DIVISOR: u64 = 4;

/// The divisor of the room that gives the minimum gain of an early snapshot. A snapshot can only be replaced if it fills
/// at most half of the room, so early snapshots write at most 12 bytes for each byte that they free.
const GAIN_DIVISOR: u64 = 24;

/// The divisor of the room that gives the safety margin of a snapshot in progress.
const MARGIN_DIVISOR: u64 = 24;

/// The time for which a refusal limits the room. The log repeats a refused reservation once a second.
const REFUSAL_PERIOD: Duration = Duration::from_secs(10);

/// A server's knowledge of its disk space. In the methods, `used` is the current size of the log and the snapshots.
#[derive(Debug, Default)]
pub(super) struct Space {
    /// The room according to the measurements, or `None` if the driver reports no free space.
    measured: Option<u64>,
    churn: Churn,
    refusal: Option<Refusal>,
    /// The estimated size of a snapshot of the current data.
    snapshot_bytes: u64,
    /// The estimated size of the snapshot in progress.
    started_bytes: u64,
    /// The value of `used` when `snapshot_bytes` was estimated, or `None` if a new estimate is due.
    estimated_at: Option<u64>,
    /// Whether the measured room holds the next snapshot.
    fits: bool,
    /// Whether the log leaves space for the snapshot. No write yields to a snapshot that clearly does not fit.
    protects_snapshot: bool,
}

/// The changes to the server's files that the next measurement may show only in part.
#[derive(Debug, Default)]
struct Churn {
    /// The last known size of the files.
    used: u64,
    /// The total of the added and the removed bytes.
    bytes: u64,
}

impl Churn {
    const fn observe(&mut self, used: u64) {
        self.bytes += used.abs_diff(self.used);
        self.used = used;
    }
}

/// The unfinished file operations, which can also distort the next measurement.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pending {
    /// The log's growth that is not durable yet, plus the unfinished snapshot. The driver may preallocate that
    /// snapshot's size again.
    pub(super) bytes: u64,
    pub(super) is_removing: bool,
}

/// The disk's refusal to let the files grow.
#[derive(Clone, Copy, Debug)]
struct Refusal {
    /// The total size that the files would have had.
    bytes: u64,
    at: Instant,
}

impl Space {
    /// Records a measurement of the free space, unless the changes to the server's own files explain its deviation.
    pub(super) fn handle_measured(&mut self, used: u64, pending: Pending, free: Option<u64>) {
        self.churn.observe(used);
        let seen = free.map(|free| free.saturating_add(used));
        let is_explained =
            self.measured.zip(seen).is_some_and(|(known, seen)| known.abs_diff(seen) <= self.churn.bytes);
        if !is_explained {
            self.measured = seen;
        }
        let carried = if pending.is_removing { self.churn.bytes } else { 0 };
        self.churn.bytes = carried.max(pending.bytes);
        self.estimated_at = None;
    }

    /// Records that the disk has no space for files with a total size of `bytes`.
    pub(super) const fn handle_refused(&mut self, now: Instant, bytes: u64) {
        self.refusal = Some(Refusal { bytes, at: now });
        self.estimated_at = None;
    }

    /// Follows the size of the files and of the data.
    pub(super) fn observe(&mut self, used: u64, snapshot_bytes: impl FnOnce() -> u64) {
        self.churn.observe(used);
        if self.estimated_at.replace(used) != Some(used) {
            self.snapshot_bytes = snapshot_bytes();
        }
    }

    /// Decides whether the log yields to the next snapshot. Returns whether that snapshot has just begun to fit. Call
    /// this only while no snapshot is being written.
    pub(super) fn plan(&mut self, now: Instant, used: u64) -> bool {
        self.refusal.take_if(|refusal| used > refusal.bytes || now.since(refusal.at) >= REFUSAL_PERIOD);
        self.started_bytes = self.snapshot_bytes;

        // After a refusal, the measurement may not show the space that the operator has just freed.
        let may_fit = self.measured.is_some_and(|room| used + self.snapshot_bytes / 2 <= room);
        self.protects_snapshot = may_fit || self.refusal.is_some();

        let fitted = self.fits;
        self.fits = self.measured.is_some_and(|room| used + self.snapshot_bytes <= room);
        self.fits && !fitted
    }

    fn room(&self) -> Option<u64> {
        self.measured.into_iter().chain(self.refusal.map(|refusal| refusal.bytes)).min()
    }

    /// Returns the size to which segments are limited. It is a power of two, so that it rarely changes.
    pub(super) fn segment_bytes(&self) -> u64 {
        self.room().map_or(u64::MAX, |room| 1 << (room / SEGMENTS).max(1).ilog2())
    }

    /// Returns the free space that the next snapshot would leave.
    fn slack(&self, room: u64, used: u64) -> u64 {
        room.saturating_sub(used + self.snapshot_bytes)
    }

    /// Returns whether the disk has too little space to keep an older snapshot and the log after it.
    pub(super) fn is_short(&self, used: u64) -> bool {
        self.refusal.is_some() || self.measured.is_some_and(|room| self.slack(room, used) < room / SHORT_DIVISOR)
    }

    /// Returns whether a short server should take a snapshot that frees `gain` bytes of the log.
    pub(super) fn wants_snapshot(&self, used: u64, gain: u64) -> bool {
        self.room().is_some_and(|room| gain > self.slack(room, used).max(room / GAIN_DIVISOR))
    }

    /// Returns by how much the log may outgrow its reservations between two snapshots, or `None` if there is no limit.
    pub(super) fn burst_bytes(&self, used: u64) -> Option<u64> {
        let room = self.measured?;
        // Only a full segment can be removed, so the next one must fit as well.
        let needed = if self.protects_snapshot { self.snapshot_bytes + room / SEGMENTS } else { 0 };
        Some(room.saturating_sub(used + needed))
    }

    /// Returns by how much the log may grow while a failed snapshot waits for its retry, or `None` if there is no limit.
    ///
    /// The log may use up a disk on which the snapshot has failed. It must not take space that no measurement has shown
    /// yet, because the snapshot may fit into that space.
    pub(super) fn leftover_bytes(&self, used: u64) -> Option<u64> {
        self.refusal.and(self.measured).map(|room| room.saturating_sub(used))
    }

    /// Returns how many bytes of entries fit into `spare` bytes.
    pub(super) const fn entry_bytes(&self, spare: u64) -> u64 {
        // An entry that adds data also makes the next snapshot larger.
        if self.protects_snapshot { spare / 2 } else { spare }
    }

    /// Returns by how much the log may grow while a snapshot has `written` bytes, or `None` if there is no limit. The
    /// snapshot will make files of `obsolete` bytes unnecessary.
    pub(super) fn spare_bytes(&self, used: u64, written: u64, obsolete: u64) -> Option<u64> {
        let unwritten = self.started_bytes.saturating_sub(written);
        let room = self.measured.filter(|room| self.protects_snapshot || used + unwritten <= *room)?;

        // Only the next snapshot can remove what the log adds meanwhile, so that one must still fit afterwards.
        let next = self.snapshot_bytes + self.snapshot_bytes / 8;
        let for_next = if self.started_bytes + next <= room { next.saturating_sub(obsolete) } else { 0 };
        Some(room.saturating_sub(used + unwritten + for_next + room / MARGIN_DIVISOR))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn measured(used: u64, free: u64, snapshot_bytes: u64) -> Space {
        let mut space = Space::default();
        space.handle_measured(used, Pending::default(), Some(free));
        space.observe(used, || snapshot_bytes);
        space.plan(Instant::ZERO, used);
        space
    }

    #[test]
    fn large_or_unmeasured_disk_changes_nothing() {
        for space in [Space::default(), measured(200 * MIB, 600 * MIB, 10 * MIB)] {
            assert!(space.segment_bytes() >= 64 * MIB);
            assert!(!space.is_short(200 * MIB));
        }
    }

    #[test]
    fn growth_since_the_measurement_counts() {
        let space = measured(0, 128 * MIB, 16 * MIB);
        assert_eq!(space.segment_bytes(), 8 * MIB);
        assert!(!space.is_short(80 * MIB) && space.is_short(81 * MIB));
    }

    #[test]
    fn early_snapshot_must_free_enough() {
        let space = measured(0, 120 * MIB, 50 * MIB);
        assert!(!space.wants_snapshot(60 * MIB, 10 * MIB) && space.wants_snapshot(61 * MIB, 10 * MIB));
        assert!(!space.wants_snapshot(120 * MIB, 5 * MIB), "a full disk causes no storm of snapshots");
    }

    #[test]
    fn log_yields_only_to_a_snapshot_that_fits() {
        let space = measured(60 * MIB, 60 * MIB, 30 * MIB);
        assert_eq!(space.spare_bytes(60 * MIB, 0, 50 * MIB), Some(25 * MIB));
        assert_eq!(space.spare_bytes(84 * MIB, 20 * MIB, 50 * MIB), Some(21 * MIB));
        assert_eq!(measured(60 * MIB, 10 * MIB, 30 * MIB).spare_bytes(60 * MIB, 0, 50 * MIB), None);
    }

    #[test]
    fn burst_leaves_space_for_a_snapshot_and_a_segment() {
        assert_eq!(measured(20 * MIB, 100 * MIB, 30 * MIB).burst_bytes(20 * MIB), Some(60 * MIB));
        assert_eq!(measured(20 * MIB, 100 * MIB, 300 * MIB).burst_bytes(20 * MIB), Some(100 * MIB));
    }

    #[test]
    fn log_leaves_space_for_the_next_snapshot() {
        let mut space = measured(40 * MIB, 80 * MIB, 32 * MIB);
        assert_eq!(space.spare_bytes(40 * MIB, 0, 30 * MIB), Some(37 * MIB));
        space.observe(48 * MIB, || 40 * MIB);
        assert_eq!(space.spare_bytes(48 * MIB, 0, 30 * MIB), Some(20 * MIB), "new data enlarges the next snapshot");
    }

    #[test]
    fn measurement_that_misses_own_changes_is_ignored() {
        let mut space = measured(90 * MIB, 10 * MIB, MIB);
        space.handle_measured(40 * MIB, Pending::default(), Some(10 * MIB));
        assert_eq!(space.room(), Some(100 * MIB), "the removal is unfinished");
        space.handle_measured(70 * MIB, Pending::default(), Some(60 * MIB));
        assert_eq!(space.room(), Some(100 * MIB), "the write is unfinished");
        space.handle_measured(70 * MIB, Pending::default(), Some(29 * MIB));
        assert_eq!(space.room(), Some(99 * MIB), "another program has taken space");
    }

    #[test]
    fn slow_operation_distorts_several_measurements() {
        let writing = Pending { bytes: 30 * MIB, is_removing: false };
        let removing = Pending { bytes: 0, is_removing: true };
        for (used, pending) in [(80 * MIB, writing), (20 * MIB, removing)] {
            let mut space = measured(50 * MIB, 50 * MIB, MIB);
            for _ in 0..3 {
                space.handle_measured(used, pending, Some(50 * MIB));
                assert_eq!(space.room(), Some(100 * MIB));
            }
        }
    }

    #[test]
    fn refusal_outranks_the_measurement_until_it_is_old_or_disproved() {
        for (now, used) in [(Instant::ZERO + REFUSAL_PERIOD, 90 * MIB), (Instant::ZERO, 101 * MIB)] {
            let mut space = measured(90 * MIB, 10_000 * MIB, MIB);
            space.handle_refused(Instant::ZERO, 100 * MIB);
            assert!(space.is_short(90 * MIB) && space.segment_bytes() == 8 * MIB);
            space.plan(now, used);
            assert!(!space.is_short(used));
        }
    }
}

//! The agent's storage state machine, which manages the log writer, the log mark and snapshots. In each batch, the
//! `Agent` hands over the raft state that must be persisted.

mod integrity;
mod log_mark;
mod rewrite;
mod snapshots;
mod space;

use integrity::Watch;
use log_mark::LogMarker;
pub(super) use rewrite::Memory;
use snapshots::Snapshots;
pub(super) use snapshots::{ChunkRequest, Downloader, Receipt};
use space::{Pending, Space};

use super::context::Context;
use super::file_tasks::SnapshotTask;
use crate::agent::raft_view::RaftView;
use crate::disk::file::{FileOp, JobOutcome, Write};
use crate::disk::wal::Writer;
use crate::id::{JobId, WriteSeq};
use crate::io::{Notice, Output};
use crate::protocol::Protocol;
use crate::raft::{Entry, UnstableEntries};
use crate::recovery::{PEERS, Recovered, needed};
use crate::state::snapshot::Snapshot;
use crate::state::store::Store;
use crate::time::{Duration, Instant};

/// How long the commit index may stay unsaved. Stale reads after a restart can miss the writes of this period.
const SAVE_COMMIT_AFTER: Duration = Duration::from_secs(1);

/// The time for which the disk must have been full for new space to end the pause after a failed snapshot.
const LASTING_SHORTAGE: Duration = Duration::from_secs(2);

/// The state of a server's disk: the log writer, the snapshots, and the disk's health.
#[derive(Debug)]
pub(super) struct Storage {
    writer: Writer,
    pub(super) snapshots: Snapshots,
    space: Space,
    /// The number of bytes that this batch has added to the log. These bytes need disk space but have not been written
    /// yet.
    batch_bytes: usize,
    /// Whether the driver has reported that a write failed even though its space was reserved.
    lacks_reserved_space: bool,
    /// The time at which the disk ran out of space for the log, or `None` if it has space.
    full_since: Option<Instant>,
    /// The current disk latency measurement: the write that is being timed, and the start time. Once that write is
    /// durable, the measurement moves on to the latest write.
    measured: (WriteSeq, Instant),
    /// The time at which the disk became full or started lagging, or `None` if it is healthy.
    unhealthy_since: Option<Instant>,
    /// Whether the operator's `raft/peers.json` is still on disk.
    peers_recovery_pending: bool,
    marker: LogMarker,
    watch: Watch,
    /// Whether writes must wait for the log's identity to be durable.
    awaits_identity: bool,
    /// The writes that wait for the log's identity or for the end of a suspension, or `None` if writes need not wait.
    held: Option<Vec<Write>>,
    /// The time at which the commit index is written, unless another write saves it earlier.
    commit_due: Option<Instant>,
}

impl Storage {
    pub(super) fn new(config: &crate::config::Config, recovered: &Recovered) -> Self {
        let mut writer = Writer::with_options(&recovered.log, config.wal.clone());
        writer.raise(recovered.protocol());
        Self {
            writer,
            snapshots: Snapshots::new(recovered),
            space: Space::default(),
            batch_bytes: 0,
            lacks_reserved_space: false,
            full_since: None,
            measured: (WriteSeq::default(), Instant::ZERO),
            unhealthy_since: None,
            peers_recovery_pending: recovered.forced.is_some(),
            marker: LogMarker::new(recovered),
            watch: Watch::default(),
            awaits_identity: false,
            held: None,
            commit_due: None,
        }
    }

    /// Returns the sequence number of the last submitted write.
    pub(super) fn last_seq(&self) -> WriteSeq {
        self.writer.last_seq()
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let reservation = self.writer.poll_timeout().filter(|_| !self.is_suspended());
        let next = Instant::earlier(reservation, self.snapshots.poll_timeout());
        Instant::earlier(Instant::earlier(next, self.marker.poll_timeout()), self.commit_due)
    }

    pub(super) fn handle_reserved(&mut self, now: Instant, file: &str, size: u64, granted: bool) {
        if !granted {
            self.space.handle_refused(now, self.used_bytes() + self.writer.requested_bytes());
        }
        self.writer.handle_reserved(now, file, size, granted);
    }

    /// Handles the driver's measurement of the free space, which is `None` if it has failed.
    pub(super) fn handle_free_space(&mut self, cx: &Context, bytes: Option<u64>) {
        let reservable = self.reservable_bytes();
        let pending = Pending {
            bytes: self.writer.unsynced_growth() + self.snapshots.unfinished_bytes(),
            is_removing: cx.file_tasks.has_cleanup(),
        };
        self.space.handle_measured(self.used_bytes(), pending, bytes);
        if self.reservable_bytes() > reservable {
            self.writer.retry_reservation(cx.now);
        }
    }

    /// Returns the size of the log and the snapshots on disk.
    fn used_bytes(&self) -> u64 {
        self.writer.disk_bytes() + self.snapshots.disk_bytes()
    }

    /// Returns by how much the log's files may grow, or `None` unless a snapshot in progress needs the other space.
    fn spare_bytes(&self) -> Option<u64> {
        let written = self.snapshots.own_bytes()?;
        self.space.spare_bytes(self.used_bytes(), written, self.snapshots.superseded_bytes(&self.writer))
    }

    /// Returns how much space the log may reserve, or `None` if only the disk limits that.
    fn reservable_bytes(&self) -> Option<u64> {
        let leftover = || self.space.leftover_bytes(self.used_bytes()).filter(|_| self.snapshots.is_failing());
        self.spare_bytes().or_else(leftover)
    }

    /// Adapts the files to the free space. Returns whether a snapshot is due to free some of it.
    pub(super) fn manage_space(&mut self, cx: &mut Context, store: &Store) -> bool {
        if self.is_suspended() {
            return false;
        }
        // A copy-on-write file system may grant every reservation and still refuse the writes.
        if self.lacks_reserved_space {
            self.space.handle_refused(cx.now, self.used_bytes());
        }
        if self.snapshots.own_bytes().is_some() {
            self.space.observe(self.used_bytes(), || store.stored_bytes());
            return false;
        }

        let used = self.plan_snapshot(cx.now, store);
        self.writer.limit_segments(self.space.segment_bytes());
        if !self.space.is_short(used) && !self.snapshots.is_failing() {
            return false;
        }

        self.snapshots.drop_fallback(cx, &mut self.writer);
        // The snapshot may fit only because of that removal.
        let used = self.plan_snapshot(cx.now, store);
        self.space.wants_snapshot(used, self.writer.obsolete_bytes(store.index()))
    }

    /// Estimates the next snapshot, and retries a failed one as soon as it fits. Returns the size of the files.
    fn plan_snapshot(&mut self, now: Instant, store: &Store) -> u64 {
        let used = self.used_bytes();
        self.space.observe(used, || store.stored_bytes());
        if self.space.plan(now, used) {
            self.snapshots.retry_own(now);
        }
        used
    }

    /// Returns whether this batch's write has disk space for `size` more bytes.
    pub(super) fn has_space(&self, size: usize) -> bool {
        let bytes = self.batch_bytes + size;
        let spare = self.spare_bytes().or_else(|| self.space.burst_bytes(self.used_bytes()));
        let spare = spare.map(|spare| spare.saturating_sub(self.writer.requested_bytes()));
        let growth = self.writer.growth_by(bytes as u64);
        let starves_snapshot = spare.is_some_and(|spare| growth > self.space.entry_bytes(spare));
        !self.lacks_reserved_space && self.writer.has_room(bytes) && !starves_snapshot
    }

    /// Handles a report from the driver about disk space. Either the reserved space has run out, or space is available
    /// again.
    pub(super) const fn handle_disk_space(&mut self, is_available: bool) {
        self.lacks_reserved_space = !is_available;
    }

    /// Claims `size` bytes of disk space for this batch's write. Returns `false` if there is not enough space.
    pub(super) fn take_space(&mut self, size: usize) -> bool {
        let has_space = self.has_space(size);
        if has_space {
            self.batch_bytes += size;
        }
        has_space
    }

    /// Ends the batch by writing `entries` and any unstable raft state to the log. `persisted` identifies the last
    /// write that is already durable.
    pub(super) fn write(
        &mut self,
        cx: &mut Context,
        persisted: WriteSeq,
        unstable: Option<UnstableEntries>,
        entries: &[Entry],
    ) {
        self.batch_bytes = 0;
        // Notify the writer even if this batch writes nothing. Otherwise a writer that has run out of space would never
        // reserve more.
        self.writer.handle_persisted(persisted);
        let Some(unstable) = unstable else { return };
        let seq = self.last_seq().next();
        self.writer.raise(needed(entries));
        let write = self.writer.write(persisted, Some(unstable.hard_state), unstable.base, entries);
        assert_eq!(write.seq, seq, "raft and the log writer must agree on the write sequence number");
        self.commit_due = None;
        match &mut self.held {
            Some(held) => held.push(write),
            None => cx.output(Output::Persist(write)),
        }
    }

    /// Holds back the following writes, or releases the writes that were held back.
    pub(super) fn hold_writes(&mut self, cx: &mut Context, must_wait: bool) {
        self.awaits_identity = must_wait;
        if must_wait || self.is_suspended() {
            self.held.get_or_insert_default();
        } else if let Some(held) = self.held.take() {
            held.into_iter().for_each(|write| cx.output(Output::Persist(write)));
        }
    }

    /// Returns whether this batch should write the commit index. On a full disk, that write may use the emergency space,
    /// because it happens at most once for each entry that fitted.
    pub(super) fn is_commit_due(&mut self, now: Instant, is_unsaved: bool) -> bool {
        self.commit_due = is_unsaved.then(|| self.commit_due.unwrap_or(now + SAVE_COMMIT_AFTER));
        self.commit_due.is_some_and(|due| due <= now)
    }

    /// Reserves disk space in advance, and emits a notice when the disk becomes full or has space again.
    pub(super) fn reserve(&mut self, cx: &mut Context) {
        if self.is_suspended() {
            return;
        }
        while let Some((file, size)) = self.writer.poll_reserve(cx.now) {
            if self.reservable_bytes().is_some_and(|spare| self.writer.requested_bytes() > spare) {
                self.writer.handle_reserved(cx.now, &file, size, false);
            } else {
                cx.output(Output::Reserve { file, size });
            }
        }
        match (self.writer.is_full() || self.lacks_reserved_space, self.full_since) {
            (true, None) => {
                self.full_since = Some(cx.now);
                cx.notify(Notice::DiskFull);
            }
            (false, Some(since)) => {
                self.full_since = None;
                // Otherwise the log would take the new space before the next attempt. A failed snapshot also frees
                // space, but it fills the disk only briefly.
                if cx.now.since(since) >= LASTING_SHORTAGE {
                    self.snapshots.retry_own(cx.now);
                }
                cx.notify(Notice::DiskHasRoom { after: cx.now.since(since) });
            }
            _ => {}
        }
    }

    /// Returns whether the disk is full, stalled, or too slow for the write rate.
    ///
    /// A slow disk on the leader matters even when faster followers hide it from clients, because entries that are not
    /// yet durable pile up in the leader's memory.
    pub(super) fn assess_disk(&mut self, cx: &Context, raft: &RaftView<'_>) -> bool {
        if raft.persisted_seq >= self.measured.0 {
            self.measured = (self.writer.last_seq(), cx.now);
        }
        // All disks lag under heavy load. A leader's disk counts as slow only if entries are committed before the
        // leader has stored them.
        let keeps_up = raft.is_leader() && raft.durable >= raft.commit;
        let lags = !keeps_up && cx.now.since(self.measured.1) >= cx.config.raft.election_timeout;
        let is_unhealthy = self.is_full() || lags;
        self.unhealthy_since = is_unhealthy.then(|| self.unhealthy_since.unwrap_or(cx.now));
        is_unhealthy
    }

    /// Returns whether the disk has been full or lagging for so long that another server should take over as leader.
    pub(super) fn stays_unhealthy(&self, cx: &Context) -> bool {
        self.unhealthy_since.is_some_and(|since| cx.now.since(since) >= cx.config.raft.election_timeout)
    }

    /// Returns whether the disk has no space for the log.
    pub(super) const fn is_full(&self) -> bool {
        self.full_since.is_some()
    }

    /// Updates the log mark, a separate file that records the end of the log. Recovery uses the mark to detect a
    /// truncated log.
    pub(super) fn mark_log(&mut self, cx: &mut Context, raft: &RaftView<'_>) {
        let extent = self.writer.poll_extent(raft.persisted_seq);
        self.marker.poll(cx, extent, raft.members.servers.len() > 1);
    }

    /// Handles the result of writing the log mark, the file that records where the log ends. The write can fail if the
    /// disk is full.
    pub(super) fn handle_log_marked(&mut self, cx: &Context, outcome: JobOutcome) {
        self.marker.handle_written(cx.now, outcome);
    }

    /// Returns whether recovery would detect the loss of the write `seq`. Detection relies on the log mark, a separate
    /// record of how far the log has reached.
    pub(super) fn has_marked(&self, seq: WriteSeq) -> bool {
        self.marker.covers(seq)
    }

    /// Handles a completed file task for a snapshot. Returns the snapshot if it came from the leader and is now fully
    /// durable.
    pub(super) fn handle_snapshot_task(
        &mut self,
        cx: &mut Context,
        id: JobId,
        task: SnapshotTask,
        outcome: JobOutcome,
    ) -> Option<(Snapshot, Receipt)> {
        self.snapshots.handle_task(cx, &mut self.writer, (id, task, outcome))
    }

    /// Removes the files that an installed snapshot has made obsolete.
    pub(super) fn handle_installed(&mut self, cx: &mut Context, receipt: Receipt) {
        self.snapshots.handle_installed(cx, &mut self.writer, receipt);
    }

    /// Records that later log entries require the given protocol version.
    pub(super) fn require(&mut self, protocol: Protocol) {
        self.writer.raise(protocol);
    }

    /// Passes obsolete stores to the driver, which drops them in the background. Call this method after publishing a
    /// view, because the previous view may still reference these stores.
    pub(super) fn discard_obsolete_stores(&mut self, cx: &mut Context) {
        for store in self.snapshots.take_obsolete_stores() {
            cx.output(Output::Discard(Box::new(store)));
        }
    }

    /// Returns whether `raft/peers.json` is in force and awaits its removal.
    pub(super) const fn has_peers_file(&self) -> bool {
        self.peers_recovery_pending
    }

    /// Deletes `raft/peers.json` once the configuration from that file is committed.
    pub(super) fn maybe_delete_peers_file(&mut self, cx: &mut Context, are_committed: bool) {
        // Wait until a new log mark is on disk. If `peers.json` were deleted earlier, recovery would check the
        // truncated log against the old mark and reject the log.
        if self.peers_recovery_pending && are_committed && self.marker.is_on_disk() {
            self.peers_recovery_pending = false;
            snapshots::change(cx, SnapshotTask::Cleanup, vec![FileOp::Remove { file: PEERS.to_owned() }]);
            cx.notify(Notice::PeersRecovered);
        }
    }
}

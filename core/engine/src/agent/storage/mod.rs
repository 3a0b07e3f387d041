//! The agent's disk: the log's writer, its mark, and snapshots.

mod log_mark;
mod snapshots;

use log_mark::LogMarker;
pub(super) use snapshots::Receipt;
use snapshots::Snapshots;

use super::context::Context;
use super::file_tasks::SnapshotTask;
use crate::agent::raft_view::RaftView;
use crate::disk::file::{FileOp, JobOutcome};
use crate::disk::wal::Writer;
use crate::id::{JobId, WriteSeq};
use crate::io::{Notice, Output};
use crate::protocol::Protocol;
use crate::raft::{Entry, UnstableEntries};
use crate::recovery::{PEERS, Recovered, needed};
use crate::state::snapshot::Snapshot;
use crate::time::Instant;

/// The log's writer, and snapshots.
#[derive(Debug)]
pub(super) struct Storage {
    writer: Writer,
    pub(super) snapshots: Snapshots,
    /// Bytes that this batch has brought into the log: they need room on the disk, but are not written yet.
    batch_bytes: usize,
    /// Whether the owner has run out of space that was reserved.
    lacks_reserved_space: bool,
    /// The time since which the disk has no room for the log.
    full_since: Option<Instant>,
    /// A write by which the disk's delay is measured, and when it was made. Once it is durable, the latest one takes
    /// its place.
    measured: (WriteSeq, Instant),
    /// The time since which the disk is full or lagging.
    unhealthy_since: Option<Instant>,
    /// The operator's `raft/peers.json` is still on the disk.
    peers_recovery_pending: bool,
    marker: LogMarker,
}

impl Storage {
    pub(super) fn new(config: &crate::config::Config, recovered: &Recovered) -> Self {
        let mut writer = Writer::with_options(&recovered.log, config.wal.clone());
        writer.raise(recovered.protocol());
        Self {
            writer,
            snapshots: Snapshots::new(recovered.kept.clone()),
            batch_bytes: 0,
            lacks_reserved_space: false,
            full_since: None,
            measured: (WriteSeq::default(), Instant::ZERO),
            unhealthy_since: None,
            peers_recovery_pending: recovered.forced.is_some(),
            marker: LogMarker::new(recovered),
        }
    }

    /// Returns the last write that was made.
    pub(super) fn last_seq(&self) -> WriteSeq {
        self.writer.last_seq()
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let next = Instant::earlier(self.writer.poll_timeout(), self.snapshots.poll_timeout());
        Instant::earlier(next, self.marker.poll_timeout())
    }

    pub(super) fn handle_reserved(&mut self, now: Instant, file: &str, size: u64, granted: bool) {
        self.writer.handle_reserved(now, file, size, granted);
    }

    /// Handles the owner's report that even reserved space has run out, or that there is space again.
    pub(super) const fn handle_disk_space(&mut self, is_available: bool) {
        self.lacks_reserved_space = !is_available;
    }

    /// Claims room for entries of this size in this batch's write. Returns false if there is none.
    pub(super) fn take_room(&mut self, size: usize) -> bool {
        let has_room = !self.lacks_reserved_space && self.writer.has_room(self.batch_bytes + size);
        if has_room {
            self.batch_bytes += size;
        }
        has_room
    }

    /// Ends the batch, and writes the `entries` and the state that raft reports as unstable, if any. All writes up to
    /// `persisted` are durable.
    pub(super) fn write(
        &mut self,
        cx: &mut Context,
        persisted: WriteSeq,
        unstable: Option<UnstableEntries>,
        entries: &[Entry],
    ) {
        self.batch_bytes = 0;
        // A batch without a write must report this too, or a writer that has run out of space never reserves more.
        self.writer.handle_persisted(persisted);
        let Some(unstable) = unstable else { return };
        let seq = self.last_seq().next();
        self.writer.raise(needed(entries));
        let write = self.writer.write(persisted, Some(unstable.hard_state), unstable.base, entries);
        assert_eq!(write.seq, seq, "raft and the log writer must agree on the write sequence number");
        cx.output(Output::Persist(write));
    }

    /// Reserves disk space ahead of need, and tells when there is none.
    pub(super) fn reserve(&mut self, cx: &mut Context) {
        if let Some((file, size)) = self.writer.poll_reserve(cx.now) {
            cx.output(Output::Reserve { file, size });
        }
        match (self.writer.is_full() || self.lacks_reserved_space, self.full_since) {
            (true, None) => {
                self.full_since = Some(cx.now);
                cx.notify(Notice::DiskFull);
            }
            (false, Some(since)) => {
                self.full_since = None;
                cx.notify(Notice::DiskHasRoom { after: cx.now.since(since) });
            }
            _ => {}
        }
    }

    /// Returns whether the disk is full, hangs, or is too slow for what is written. Followers hide that from clients as
    /// long as they are quicker, and meanwhile the leader's memory fills up with what is not durable.
    pub(super) fn assess_disk(&mut self, cx: &Context, raft: &RaftView<'_>) -> bool {
        if raft.persisted_seq >= self.measured.0 {
            self.measured = (self.writer.last_seq(), cx.now);
        }
        // Under much load all disks lag. This one is slower than the others if a majority does without it.
        let keeps_up = raft.is_leader() && raft.durable >= raft.commit;
        let lags = !keeps_up && cx.now.since(self.measured.1) >= cx.config.raft.election_timeout;
        let is_unhealthy = self.is_full() || lags;
        self.unhealthy_since = is_unhealthy.then(|| self.unhealthy_since.unwrap_or(cx.now));
        is_unhealthy
    }

    /// Returns whether the disk has been full or lagging for so long that another server should lead.
    pub(super) fn stays_unhealthy(&self, cx: &Context) -> bool {
        self.unhealthy_since.is_some_and(|since| cx.now.since(since) >= cx.config.raft.election_timeout)
    }

    /// Returns whether the disk has no room for the log.
    pub(super) const fn is_full(&self) -> bool {
        self.full_since.is_some()
    }

    /// Keeps how far the log reaches, apart from the log, so that a restart notices if its end is missing.
    pub(super) fn mark_log(&mut self, cx: &mut Context, raft: &RaftView<'_>) {
        let extent = self.writer.poll_extent(raft.persisted_seq);
        self.marker.poll(cx, extent, raft.members.servers.len() > 1);
    }

    /// Handles the end of a write of the log's mark, for which there may have been no room.
    pub(super) fn handle_log_marked(&mut self, cx: &Context, outcome: JobOutcome) {
        self.marker.handle_written(cx.now, outcome);
    }

    /// Returns whether a restart would notice that the log lacks this write.
    pub(super) fn has_marked(&self, seq: WriteSeq) -> bool {
        self.marker.covers(seq)
    }

    /// Completes a file task of a snapshot. Returns the leader's snapshot once all of it is durable.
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

    /// Records the version of the protocol that a reader of the log needs from here on.
    pub(super) fn require(&mut self, protocol: Protocol) {
        self.writer.raise(protocol);
    }

    /// Hands obsolete stores to the owner, which drops them in the background. Call it after publishing, as the last
    /// view may hold them.
    pub(super) fn discard_obsolete_stores(&mut self, cx: &mut Context) {
        for store in self.snapshots.take_obsolete_stores() {
            cx.output(Output::Discard(Box::new(store)));
        }
    }

    /// Deletes `raft/peers.json` once the members that the operator named there are committed.
    pub(super) fn maybe_delete_peers_file(&mut self, cx: &mut Context, are_committed: bool) {
        // Without the file, a log that had lost its end would be refused by its former mark.
        if self.peers_recovery_pending && are_committed && self.marker.is_on_disk() {
            self.peers_recovery_pending = false;
            snapshots::change(cx, SnapshotTask::Cleanup, vec![FileOp::Remove { file: PEERS.to_owned() }]);
            cx.notify(Notice::PeersRecovered);
        }
    }
}

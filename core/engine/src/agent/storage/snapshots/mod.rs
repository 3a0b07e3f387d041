//! Manages a server's snapshots. The server takes local snapshots of its store, and receives snapshots from the leader.
//! As the leader, it sends a snapshot to any follower that needs compacted entries.
//!
//! All three operations proceed one chunk at a time, interleaved with other work. Taking and sending a snapshot each
//! use a constant-time clone of the store, so the live store can keep changing.

mod own;
mod receive;
mod send;
mod serve;

use std::cmp::Ordering;

use bytes::Bytes;
use uuid::Uuid;

use own::{Growth, OnDisk, OwnSnapshot};
use receive::{Received, Receiver};
use send::Senders;
use serve::Downloads;
pub(crate) use serve::{ChunkRequest, Downloader};

use crate::agent::action::Action;
use crate::agent::context::Context;
use crate::agent::file_tasks::{Purpose, SnapshotTask};
use crate::agent::raft_view::RaftView;
use crate::api::{Error, snapshot};
use crate::disk::file::{FileOp, JobOutcome};
use crate::disk::wal::Writer;
use crate::id::{JobId, PeerId, WriteSeq};
use crate::io::{Notice, SnapshotEvent};
use crate::raft::{Piece, Position, SnapshotMeta};
use crate::recovery::Recovered;
use crate::state::snapshot::{Decoder, Encoder, RECEIVED, Snapshot, UNFINISHED, file_name};
use crate::state::store::Store;
use crate::time::{Duration, Instant};

/// How long snapshots are paused after a snapshot has failed for lack of disk space.
const DISK_FULL_PAUSE: Duration = Duration::from_secs(5);

/// How long snapshots are paused after another program has removed an unfinished one.
const VANISHED_PAUSE: Duration = Duration::from_secs(1);

/// The idle timeout of a snapshot transfer, measured in election timeouts. The leader abandons the transfer if the
/// follower is unresponsive for this long.
const FORGET_AFTER: u32 = 10;

/// The maximum number of pending chunk writes for a local snapshot. One chunk is written while the next is queued.
const MAX_PENDING_CHUNKS: usize = 2;

/// The state of all snapshots that this server stores, writes, sends or receives.
#[derive(Debug)]
pub(crate) struct Snapshots {
    growth: Growth,
    /// The growth since the last time that no snapshot had a clone of the store.
    growth_while_cloned: Growth,
    on_disk: OnDisk,
    own: Option<OwnSnapshot>,
    senders: Senders,
    downloads: Downloads,
    receiver: Option<Receiver>,
    /// The end of the current pause. During a pause, the server neither takes nor receives snapshots. A pause starts if
    /// the disk is full or a received snapshot is invalid.
    pause_until: Instant,
    /// The kind of snapshot that has last found the disk full, or `None` if the server has recovered from that.
    failed: Option<Failed>,
    /// The time at which a founder tries again to write its first snapshot.
    retry_first_at: Option<Instant>,
    /// The snapshot position up to which the log is being compacted, or `None` if no compaction is in progress.
    compacting: Option<Position>,
    /// Whether the server takes no snapshot because it has lost files.
    is_suspended: bool,
    /// The stores that are no longer needed. The driver drops them.
    obsolete: Vec<Store>,
}

/// A kind of snapshot that has found the disk full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failed {
    Own,
    Received,
}

/// The origin and size of a snapshot that was received from a leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Receipt {
    leader: PeerId,
    position: Position,
    bytes: u64,
}

/// Submits file operations for a snapshot task.
pub(super) fn change(cx: &mut Context, task: SnapshotTask, ops: Vec<FileOp>) {
    cx.change_files(Purpose::Snapshot(task), ops);
}

/// Tells the leader how much of the incoming snapshot is durable.
fn acknowledge(cx: &mut Context, receiver: &Receiver) {
    cx.act(Action::AcknowledgeChunks {
        leader: receiver.leader(),
        transfer: receiver.transfer(),
        next: receiver.acknowledged(),
        missing: receiver.missing(),
    });
}

fn notify(cx: &mut Context, event: SnapshotEvent) {
    cx.notify(Notice::Snapshot(event));
}

impl Snapshots {
    pub(super) fn new(recovered: &Recovered) -> Self {
        let on_disk = OnDisk::new(recovered.kept.clone());
        let is_ahead = |snapshot: &Snapshot| !on_disk.holds(snapshot.meta.position);
        let is_overdue = recovered.snapshot.as_ref().is_some_and(is_ahead) && !recovered.awaits_bootstrap();
        Self {
            growth: Growth { is_overdue, ..Growth::default() },
            growth_while_cloned: Growth::default(),
            on_disk,
            own: None,
            senders: Senders::default(),
            downloads: Downloads::default(),
            receiver: None,
            pause_until: Instant::ZERO,
            failed: None,
            retry_first_at: None,
            compacting: None,
            is_suspended: false,
            obsolete: Vec::new(),
        }
    }

    /// Records that an entry of `bytes` bytes is about to be applied to `store`.
    pub(crate) fn note_applied(&mut self, bytes: usize, store: &Store) {
        let entry = Growth { entries: 1, bytes: bytes as u64, peak_stored: store.stored_bytes(), is_overdue: false };
        self.growth.add(entry);
        // A follower that applies entries does not need the leader's snapshot.
        self.failed.take_if(|failed| *failed == Failed::Received);
        if self.clones() > 0 {
            self.growth_while_cloned.add(entry);
        }
    }

    /// Returns the number of clones of the store that are being written or sent.
    fn clones(&self) -> usize {
        usize::from(self.own.is_some()) + self.senders.len() + self.downloads.stores()
    }

    /// Returns an estimate of how much more memory the store needs because of its clones. A clone shares all data with
    /// the store, except for the data that has been written since.
    pub(crate) fn retained_bytes(&self) -> u64 {
        let Growth { bytes, peak_stored, .. } = self.growth_while_cloned;
        bytes.min(peak_stored.saturating_mul(self.clones() as u64))
    }

    /// Returns the position of the newest snapshot on disk.
    pub(crate) fn newest(&self) -> Option<Position> {
        self.on_disk.newest().map(|(position, _)| position)
    }

    /// Returns the position and size of each snapshot on disk, newest first.
    pub(super) fn files(&self) -> &[(Position, u64)] {
        self.on_disk.files()
    }

    /// Begins or ends a suspension of the server, during which no snapshot is taken or received.
    pub(super) fn set_suspended(&mut self, is_suspended: bool) {
        self.is_suspended = is_suspended;
        self.abort_own();
        self.receiver = None;
    }

    /// Records that a new log continues from this snapshot. The caller removes the other snapshots.
    pub(super) fn restart_from(&mut self, position: Position, bytes: u64) {
        if self.newest() != Some(position) {
            self.growth = Growth::default();
        }
        self.on_disk.add_received(position, bytes);
    }

    /// Returns whether the last snapshot has failed for lack of disk space.
    pub(crate) const fn is_failing(&self) -> bool {
        self.failed.is_some()
    }

    /// Ends the pause after a failed local snapshot.
    pub(super) fn retry_own(&mut self, now: Instant) {
        if self.failed == Some(Failed::Own) {
            self.pause_until = self.pause_until.min(now);
        }
    }

    /// Returns the size of the local snapshot so far, or `None` if none is being written.
    pub(super) fn own_bytes(&self) -> Option<u64> {
        self.own.as_ref().map(OwnSnapshot::bytes)
    }

    /// Returns the size of the files that the local snapshot in progress will supersede.
    pub(super) fn superseded_bytes(&self, writer: &Writer) -> u64 {
        self.own.as_ref().map_or(0, |own| self.on_disk.bytes() + writer.obsolete_bytes(own.position().index))
    }

    /// Returns the size of all snapshots on disk, including the unfinished ones.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.on_disk.bytes() + self.unfinished_bytes()
    }

    /// Returns the size of the snapshots that are being written or received.
    pub(super) fn unfinished_bytes(&self) -> u64 {
        self.own_bytes().unwrap_or(0) + self.receiver.as_ref().map_or(0, Receiver::bytes)
    }

    /// Removes the files that recovery needs only if the newest snapshot is damaged.
    pub(super) fn drop_fallback(&mut self, cx: &mut Context, writer: &mut Writer) {
        let mut ops = self.on_disk.keep_only_newest();
        ops.extend(writer.discard(self.on_disk.obsolete_log()));
        change(cx, SnapshotTask::Cleanup, ops);
    }

    /// Returns the number of snapshots that are being sent to followers.
    #[cfg(test)]
    pub(crate) fn sending(&self) -> usize {
        self.senders.len()
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        Instant::earlier(self.downloads.poll_timeout(), self.retry_first_at)
    }

    /// Starts writing the snapshot that a new log begins with, unless that is in progress. Call this after every input
    /// until [`newest`](Self::newest) returns the snapshot.
    pub(crate) fn write_first(&mut self, cx: &Context, meta: &SnapshotMeta, store: &Store) {
        self.retry_first_at = Some(self.pause_until).filter(|until| *until > cx.now);
        if self.own.is_none() && cx.file_tasks.own_snapshot_len() == 0 && self.retry_first_at.is_none() {
            self.own = Some(OwnSnapshot::new(meta, store.clone(), cx.config.snapshots.piece_bytes, Growth::default()));
        }
    }

    /// Returns a chunk of a snapshot that another agent is downloading. The request for the first chunk creates the
    /// snapshot from the applied state.
    pub(crate) fn serve_chunk(
        &mut self,
        cx: &Context,
        store: &Store,
        meta: impl FnOnce() -> (SnapshotMeta, snapshot::Origin),
        request: ChunkRequest,
    ) -> Result<snapshot::Piece, Error> {
        let ChunkRequest { id, number, from } = request;
        if self.downloads.begins(id, number) {
            let is_live = |peer| cx.protocols.contains_key(&peer);
            self.obsolete.extend(self.downloads.evict_orphan(cx.now, from, is_live));
            let (meta, origin) = meta();
            let store = crate::state::authorize::exportable(&cx.config, store);
            let encoder = Encoder::with_origin(&meta, &origin, store, cx.config.snapshots.piece_bytes);
            let gone = self.downloads.begin(cx.now, id, &meta, encoder)?;
            self.obsolete.extend(gone);
        }
        let chunk = self.downloads.chunk(cx.now, request);
        self.obsolete.extend(self.downloads.release_if_finished(id));
        chunk
    }

    /// Ends a download at the request of its reader.
    pub(crate) fn cancel_download(&mut self, id: Uuid) {
        self.obsolete.extend(self.downloads.cancel(id));
    }

    /// Queues an obsolete store for the driver to drop.
    pub(crate) fn retire(&mut self, store: Store) {
        self.obsolete.push(store);
    }

    /// Takes the stores that are no longer needed.
    pub(super) fn take_obsolete_stores(&mut self) -> Vec<Store> {
        std::mem::take(&mut self.obsolete)
    }

    /// Starts a snapshot if one is due or if `is_early` is set. Also drops the transfers that have ended. Call this
    /// only after all committed entries have been applied.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context,
        raft: &RaftView<'_>,
        store: &Store,
        meta: impl FnOnce() -> SnapshotMeta,
        is_early: bool,
    ) {
        // The remaining chunks will never arrive if the term has changed or the log has advanced past the snapshot.
        self.receiver.take_if(|receiver| receiver.term() != raft.term || receiver.position().index <= raft.commit);
        if self.clones() == 0 {
            self.growth_while_cloned = Growth::default();
        }
        self.take_own(cx, raft, store, meta, is_early);
        if self.clones() > 0 {
            let timeout = cx.config.raft.election_timeout * FORGET_AFTER;
            self.obsolete.extend(self.senders.retain_wanted(raft, timeout));
        }

        // A finished download holds no clone, but still expires.
        if self.downloads.is_empty() {
            return;
        }
        self.obsolete.extend(self.downloads.drop_idle(cx.now));
        if raft.is_leader() {
            self.obsolete.extend(self.downloads.drop_earlier_terms(raft.term));
        }
    }

    /// Returns the position up to which the in-memory log should be compacted.
    pub(crate) const fn compacting(&self) -> Option<Position> {
        self.compacting
    }

    /// Records that the compaction is complete.
    pub(crate) const fn handle_compacted(&mut self) {
        self.compacting = None;
    }

    /// Handles the result of a file task, which may have failed because the disk is full.
    pub(super) fn handle_task(
        &mut self,
        cx: &mut Context,

        writer: &mut Writer,
        (id, task, outcome): (JobId, SnapshotTask, JobOutcome),
    ) -> Option<(Snapshot, Receipt)> {
        match (task, outcome) {
            (SnapshotTask::OwnChunk, JobOutcome::Done) => self.maybe_rename_own(cx),
            (SnapshotTask::OwnName(position), JobOutcome::Done) => self.own_is_durable(cx, writer, position),
            (SnapshotTask::ReceivedChunk { position, next }, JobOutcome::Done) => {
                self.chunk_is_durable(cx, id, position, next);
            }
            (SnapshotTask::ReceivedName(position), JobOutcome::Done) => {
                return self.finish_receiving(cx, id, position);
            }
            (SnapshotTask::Cleanup, _) => writer.retry_reservation(cx.now),
            (SnapshotTask::OwnChunk | SnapshotTask::OwnName(_), JobOutcome::NoRoom) => {
                self.abort_own();
                self.failed = Some(Failed::Own);
                self.pause(cx, UNFINISHED);
            }
            (SnapshotTask::ReceivedChunk { .. } | SnapshotTask::ReceivedName(_), JobOutcome::NoRoom) => {
                // Abort the transfer even if the failed task belongs to an earlier attempt, because `pause` removes the
                // temporary file of the latest attempt.
                self.receiver = None;
                self.failed = Some(Failed::Received);
                self.pause(cx, RECEIVED);
            }
            (_, JobOutcome::Vanished) => {
                self.abort_own();
                self.receiver = None;
                self.pause_until = self.pause_until.max(cx.now + VANISHED_PAUSE);
            }
        }
        None
    }

    /// Removes the temporary file `draft` and pauses snapshots, because the disk is full.
    fn pause(&mut self, cx: &mut Context, draft: &str) {
        self.pause_until = cx.now + DISK_FULL_PAUSE;
        change(cx, SnapshotTask::Cleanup, vec![FileOp::Remove { file: draft.to_owned() }]);
        notify(cx, SnapshotEvent::NoRoom);
    }

    fn abort_own(&mut self) {
        if let Some(own) = self.own.take() {
            self.growth.add(own.growth());
            self.obsolete.push(own.into_store());
        }
    }

    /// Starts a local snapshot if one is due or if `is_early` is set. Then submits the next chunks of the snapshot in
    /// progress.
    fn take_own(
        &mut self,
        cx: &mut Context,
        raft: &RaftView<'_>,
        store: &Store,
        meta: impl FnOnce() -> SnapshotMeta,
        is_early: bool,
    ) {
        if self.is_suspended {
            return;
        }
        let options = &cx.config.snapshots;
        let last_bytes = self.on_disk.newest().map_or(0, |(_, bytes)| bytes);
        // Wait until the log exists on disk. Recovery rejects a snapshot without a log, because the log holds this
        // server's votes.
        let has_log = raft.persisted_seq > WriteSeq(0);
        let is_free = has_log && self.own.is_none() && self.receiver.is_none();
        let is_writing = || cx.file_tasks.own_snapshot_len() > 0;
        let is_due = self.growth.is_due(options, last_bytes, store.has_history())
            || self.growth.may_have_shrunk(options) && self.growth.has_shrunk(options, store.stored_bytes())
            || (is_early || self.failed == Some(Failed::Own)) && self.growth.entries > 0;
        if is_free && is_due && self.pause_until <= cx.now && !is_writing() {
            let growth = std::mem::take(&mut self.growth);
            self.own = Some(OwnSnapshot::new(&meta(), store.clone(), options.piece_bytes, growth));
        }

        let Some(own) = &mut self.own else { return };
        while cx.file_tasks.own_snapshot_len() < MAX_PENDING_CHUNKS {
            let Some(ops) = own.next_ops() else { return };
            change(cx, SnapshotTask::OwnChunk, ops);
        }
    }

    /// Renames the local snapshot to its final name if all of its chunks are on disk.
    fn maybe_rename_own(&mut self, cx: &mut Context) {
        if let Some(own) = self.own.as_ref().filter(|own| own.is_finished())
            && cx.file_tasks.own_snapshot_len() == 0
        {
            change(cx, SnapshotTask::OwnName(own.position()), vec![own.naming()]);
        }
    }

    fn own_is_durable(&mut self, cx: &mut Context, writer: &mut Writer, position: Position) {
        let Some(own) = self.own.take_if(|own| own.position() == position) else {
            // A newer snapshot from the leader has superseded this one in the meantime.
            lictor_base::reached!("a leader's snapshot arrives while the server writes its own");
            return self.remove_unless_needed(cx, position);
        };
        let mut ops = self.on_disk.add_own(position, own.bytes());
        ops.extend(writer.discard(self.on_disk.obsolete_log()));
        change(cx, SnapshotTask::Cleanup, ops);
        self.compacting = Some(position);
        self.failed = None;
        notify(cx, SnapshotEvent::Taken { position, bytes: own.bytes() });
        self.obsolete.push(own.into_store());
    }

    /// Starts sending a snapshot to a follower.
    pub(crate) fn begin_sending(&mut self, cx: &mut Context, to: PeerId, meta: &SnapshotMeta, store: &Store) {
        self.senders.begin(to, meta, store.clone(), cx.config.snapshots.piece_bytes);
        notify(cx, SnapshotEvent::Sending { to, position: meta.position });
    }

    /// Returns a chunk for a follower, and a flag that marks the last chunk. Returns `None` if the transfer must
    /// restart.
    pub(crate) fn chunk_for(&mut self, to: PeerId, number: u32, acked: u32) -> Option<(Bytes, bool)> {
        self.senders.chunk(to, number, acked)
    }

    /// Handles a snapshot chunk from the leader, and writes it to disk if it is next in order. `store` is the store
    /// that the snapshot will replace.
    pub(crate) fn receive_chunk(
        &mut self,
        cx: &mut Context,
        raft: &RaftView<'_>,
        store: &Store,
        leader: PeerId,
        chunk: Piece,
    ) {
        let term = raft.term;
        let has_log = raft.persisted_seq > WriteSeq(0);
        if raft.leader != Some(leader) || !has_log || self.pause_until > cx.now {
            return;
        }
        match self.receiver.as_ref().and_then(|receiver| receiver.compare(leader, term, &chunk)) {
            Some(Ordering::Equal) => {}
            Some(Ordering::Less) => return,
            Some(Ordering::Greater) | None => {
                // A local snapshot would be older and would compete for the disk.
                self.abort_own();
                let decoder = Decoder::knowing(cx.config.protocol).sharing_with(store);
                self.receiver = Some(Receiver::new(leader, term, &chunk, cx.file_tasks.last(), decoder));
            }
        }
        let Some(receiver) = &mut self.receiver else { return };
        match receiver.take(chunk) {
            Ok(Received::New(ops)) => {
                let (position, next) = (receiver.position(), receiver.next());
                change(cx, SnapshotTask::ReceivedChunk { position, next }, ops);
            }
            Ok(Received::NotNext) => acknowledge(cx, receiver),
            Err(damaged) => self.refuse(cx, leader, damaged.to_string()),
        }
    }

    /// Rejects a snapshot that cannot be decoded, and emits a notice. The leader will retry.
    fn refuse(&mut self, cx: &mut Context, leader: PeerId, reason: String) {
        self.receiver = None;
        self.pause_until = cx.now + DISK_FULL_PAUSE;
        notify(cx, SnapshotEvent::Refused { from: leader, reason });
    }

    fn chunk_is_durable(&mut self, cx: &mut Context, id: JobId, position: Position, next: u32) {
        // The task may belong to an abandoned attempt.
        let Some(receiver) = self.receiver.as_mut().filter(|receiver| receiver.owns_task(id)) else { return };
        let (leader, naming) = (receiver.leader(), receiver.written(next));
        match naming {
            Ok(naming) => {
                acknowledge(cx, receiver);
                change(cx, SnapshotTask::ReceivedName(position), naming.into_iter().collect());
            }
            Err(reason) => self.refuse(cx, leader, reason),
        }
    }

    /// Returns the received snapshot after its file has been renamed, or `None` if the transfer was abandoned.
    fn finish_receiving(&mut self, cx: &mut Context, id: JobId, position: Position) -> Option<(Snapshot, Receipt)> {
        let Some(receiver) = self.receiver.take_if(|receiver| receiver.owns_task(id)) else {
            self.remove_unless_needed(cx, position);
            return None;
        };
        let receipt = Receipt { leader: receiver.leader(), position, bytes: receiver.bytes() };
        Some((receiver.into_snapshot()?, receipt))
    }

    /// Records that the leader's snapshot has replaced the log and the store, and removes older snapshots and log
    /// segments.
    pub(super) fn handle_installed(&mut self, cx: &mut Context, writer: &mut Writer, receipt: Receipt) {
        let Receipt { leader, position, bytes } = receipt;
        self.compacting = None;
        self.growth = Growth::default();
        self.failed = None;
        let mut ops = self.on_disk.add_received(position, bytes);
        ops.extend(writer.discard(self.on_disk.obsolete_log()));
        change(cx, SnapshotTask::Cleanup, ops);
        notify(cx, SnapshotEvent::Installed { from: leader, position, bytes });
    }

    /// Removes a snapshot's file, unless the snapshot must be retained.
    pub(crate) fn remove_unless_needed(&self, cx: &mut Context, position: Position) {
        if !self.on_disk.holds(position) {
            change(cx, SnapshotTask::Cleanup, vec![FileOp::Remove { file: file_name(position) }]);
        }
    }
}

//! Snapshots: taken of our own store, sent to followers that lack what our log has forgotten, and received from a
//! leader.
//!
//! All three are read or written a piece at a time, beside everything else. Taking and sending each hold a clone of the
//! store, which costs nothing; the store goes on changing under them.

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
use crate::state::snapshot::{Encoder, RECEIVED, Snapshot, UNFINISHED, file_name};
use crate::state::store::Store;
use crate::time::{Duration, Instant};

/// The pause after the disk had no room for a snapshot.
const NO_ROOM_PAUSE: Duration = Duration::from_secs(5);

/// A snapshot on its way to a follower that was not heard for so many election timeouts is given up.
const FORGET_AFTER: u32 = 10;

/// The most pending pieces of this server's own snapshot: one is being written while the next waits.
const PIECES_AHEAD: usize = 2;

/// All snapshots of this server.
#[derive(Debug)]
pub(crate) struct Snapshots {
    growth: Growth,
    on_disk: OnDisk,
    own: Option<OwnSnapshot>,
    senders: Senders,
    downloads: Downloads,
    receiver: Option<Receiver>,
    /// The disk had no room a moment ago: no snapshot is taken or received before then.
    pause_until: Instant,
    /// The snapshot whose part of the log is being compacted.
    compacting: Option<Position>,
    /// Stores that nobody needs any more, to be dropped by the owner.
    obsolete: Vec<Store>,
}

/// The origin and size of a snapshot that was received from a leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Receipt {
    leader: PeerId,
    position: Position,
    bytes: u64,
}

/// Changes the file of a snapshot.
pub(super) fn change(cx: &mut Context, task: SnapshotTask, ops: Vec<FileOp>) {
    cx.change_files(Purpose::Snapshot(task), ops);
}

/// Tells the leader how much of its snapshot is durable.
fn acknowledge(cx: &mut Context, receiver: &Receiver) {
    cx.act(Action::AcknowledgePieces {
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
    pub(super) fn new(on_disk: Vec<(Position, u64)>) -> Self {
        Self {
            growth: Growth::default(),
            on_disk: OnDisk::new(on_disk),
            own: None,
            senders: Senders::default(),
            downloads: Downloads::default(),
            receiver: None,
            pause_until: Instant::ZERO,
            compacting: None,
            obsolete: Vec::new(),
        }
    }

    /// Records that an entry of this size was applied.
    pub(crate) fn note_applied(&mut self, bytes: usize) {
        self.growth.entries += 1;
        self.growth.bytes += bytes as u64;
    }

    /// Returns the newest snapshot on the disk.
    pub(crate) fn newest(&self) -> Option<Position> {
        self.on_disk.newest().map(|(position, _)| position)
    }

    /// Returns how many snapshots are on their way to followers.
    #[cfg(test)]
    pub(crate) fn sending(&self) -> usize {
        self.senders.len()
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.downloads.poll_timeout()
    }

    /// Returns a piece of a snapshot that another agent reads. The first one makes the snapshot, of all that is
    /// applied.
    pub(crate) fn serve_piece(
        &mut self,
        cx: &Context,
        store: &Store,
        meta: impl FnOnce() -> SnapshotMeta,
        (id, number): (Uuid, u32),
    ) -> Result<snapshot::Piece, Error> {
        if self.downloads.begins(id, number) {
            let meta = meta();
            let store = crate::state::authorize::exportable(&cx.config, store);
            let encoder = Encoder::new(&meta, store, cx.config.snapshots.piece_bytes);
            let gone = self.downloads.begin(cx.now, id, &meta, encoder)?;
            self.obsolete.extend(gone);
        }
        self.downloads.piece(cx.now, id, number)
    }

    /// Keeps an obsolete store for the owner to drop.
    pub(crate) fn retire(&mut self, store: Option<Store>) {
        self.obsolete.extend(store);
    }

    /// Returns the stores that nobody needs any more.
    pub(super) fn take_obsolete_stores(&mut self) -> Vec<Store> {
        std::mem::take(&mut self.obsolete)
    }

    /// Takes a snapshot if one is due or `is_early`, and drops transfers that are over. All that is committed must be
    /// applied.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context,
        raft: &RaftView<'_>,
        store: &Store,
        meta: impl FnOnce() -> SnapshotMeta,
        is_early: bool,
    ) {
        // Nobody sends the rest if the leader has changed, or the log has passed the snapshot.
        self.receiver.take_if(|receiver| receiver.term() != raft.term || receiver.position().index <= raft.commit);
        self.take_own(cx, raft, store, meta, is_early);
        let timeout = cx.config.raft.election_timeout * FORGET_AFTER;
        self.obsolete.extend(self.senders.retain_wanted(raft, timeout));
        self.obsolete.extend(self.downloads.forget_unread(cx.now));
    }

    /// Returns the position up to which the log in memory is to be compacted.
    pub(crate) const fn compacting(&self) -> Option<Position> {
        self.compacting
    }

    /// Records that the log is compacted.
    pub(crate) const fn handle_compacted(&mut self) {
        self.compacting = None;
    }

    /// Handles the end of a change of a file, which may have found no room.
    pub(super) fn handle_task(
        &mut self,
        cx: &mut Context,

        writer: &mut Writer,
        (id, task, outcome): (JobId, SnapshotTask, JobOutcome),
    ) -> Option<(Snapshot, Receipt)> {
        match (task, outcome) {
            (SnapshotTask::OwnPiece, JobOutcome::Done) => self.maybe_name_own(cx),
            (SnapshotTask::OwnName(position), JobOutcome::Done) => self.own_is_durable(cx, writer, position),
            (SnapshotTask::ReceivedPiece { position, next }, JobOutcome::Done) => {
                self.piece_is_durable(cx, id, position, next);
            }
            (SnapshotTask::ReceivedName(position), JobOutcome::Done) => {
                return self.finish_receiving(cx, id, position);
            }
            (SnapshotTask::Cleanup, _) => {}
            (SnapshotTask::OwnPiece | SnapshotTask::OwnName(_), JobOutcome::NoRoom) => {
                self.give_up_own();
                self.pause(cx, UNFINISHED);
            }
            (SnapshotTask::ReceivedPiece { .. } | SnapshotTask::ReceivedName(_), JobOutcome::NoRoom) => {
                // Even if it was of an earlier attempt: the draft that is removed is that of the latest one.
                self.receiver = None;
                self.pause(cx, RECEIVED);
            }
        }
        None
    }

    /// Removes the draft, as the disk has no room, and tries again later.
    fn pause(&mut self, cx: &mut Context, draft: &str) {
        self.pause_until = cx.now + NO_ROOM_PAUSE;
        change(cx, SnapshotTask::Cleanup, vec![FileOp::Remove { file: draft.to_owned() }]);
        notify(cx, SnapshotEvent::NoRoom);
    }

    fn give_up_own(&mut self) {
        if let Some(own) = self.own.take() {
            self.growth.take_back(own.growth());
            self.obsolete.push(own.into_store());
        }
    }

    /// Begins a snapshot if one is due, or `is_early`, and keeps the disk busy with the one that is under way.
    fn take_own(
        &mut self,
        cx: &mut Context,
        raft: &RaftView<'_>,
        store: &Store,
        meta: impl FnOnce() -> SnapshotMeta,
        is_early: bool,
    ) {
        let options = &cx.config.snapshots;
        let last_bytes = self.on_disk.newest().map_or(0, |(_, bytes)| bytes);
        // Recovery refuses a snapshot without a log, as this server's votes would be missing.
        let has_log = raft.persisted_seq > WriteSeq(0);
        let is_writing = cx.file_tasks.own_snapshot_len() > 0;
        let is_free = has_log && self.own.is_none() && self.receiver.is_none() && !is_writing;
        let is_due = self.growth.is_due(options, last_bytes) || is_early && self.growth.entries > 0;
        if is_free && is_due && self.pause_until <= cx.now {
            let growth = std::mem::take(&mut self.growth);
            self.own = Some(OwnSnapshot::new(&meta(), store.clone(), options.piece_bytes, growth));
        }
        while cx.file_tasks.own_snapshot_len() < PIECES_AHEAD {
            let Some(ops) = self.own.as_mut().and_then(OwnSnapshot::next_ops) else { return };
            change(cx, SnapshotTask::OwnPiece, ops);
        }
    }

    /// Gives our snapshot its name, if all of its pieces are on the disk.
    fn maybe_name_own(&mut self, cx: &mut Context) {
        if let Some(own) = self.own.as_ref().filter(|own| own.is_finished())
            && cx.file_tasks.own_snapshot_len() == 0
        {
            change(cx, SnapshotTask::OwnName(own.position()), vec![own.naming()]);
        }
    }

    fn own_is_durable(&mut self, cx: &mut Context, writer: &mut Writer, position: Position) {
        let Some(own) = self.own.take_if(|own| own.position() == position) else {
            // A leader's newer one came in between.
            lictor_base::reached!("a leader's snapshot arrives while the server writes its own");
            return self.remove_unless_needed(cx, position);
        };
        let mut ops = self.on_disk.add_own(position, own.bytes());
        ops.extend(writer.discard(self.on_disk.obsolete_log()));
        change(cx, SnapshotTask::Cleanup, ops);
        self.compacting = Some(position);
        notify(cx, SnapshotEvent::Taken { position, bytes: own.bytes() });
        self.obsolete.push(own.into_store());
    }

    /// Begins a snapshot for a follower.
    pub(crate) fn begin_sending(&mut self, cx: &mut Context, to: PeerId, meta: &SnapshotMeta, store: &Store) {
        self.senders.begin(to, meta, store.clone(), cx.config.snapshots.piece_bytes);
        notify(cx, SnapshotEvent::Sending { to, position: meta.position });
    }

    /// Returns a piece for a follower, and whether it is the last; `None` if the transfer must begin again.
    pub(crate) fn piece_for(&mut self, to: PeerId, number: u32, acked: u32) -> Option<(Bytes, bool)> {
        self.senders.piece(to, number, acked)
    }

    /// Writes a piece of a leader's snapshot.
    pub(crate) fn receive_piece(&mut self, cx: &mut Context, raft: &RaftView<'_>, leader: PeerId, piece: Piece) {
        let term = raft.term;
        let has_log = raft.persisted_seq > WriteSeq(0);
        if raft.leader != Some(leader) || !has_log || self.pause_until > cx.now {
            return;
        }
        match self.receiver.as_ref().and_then(|receiver| receiver.compare(leader, term, &piece)) {
            Some(Ordering::Equal) => {}
            Some(Ordering::Less) => return,
            Some(Ordering::Greater) | None => {
                // A snapshot of our own would be older, and compete for the disk.
                self.give_up_own();
                self.receiver = Some(Receiver::new(leader, term, &piece, cx.file_tasks.last(), cx.config.protocol));
            }
        }
        let Some(receiver) = &mut self.receiver else { return };
        match receiver.take(piece) {
            Ok(Received::New(ops)) => {
                let (position, next) = (receiver.position(), receiver.next());
                change(cx, SnapshotTask::ReceivedPiece { position, next }, ops);
            }
            Ok(Received::NotNext) => acknowledge(cx, receiver),
            Err(damaged) => self.refuse(cx, leader, damaged.to_string()),
        }
    }

    /// Refuses a snapshot that cannot be decoded, and reports it. The leader tries again.
    fn refuse(&mut self, cx: &mut Context, leader: PeerId, reason: String) {
        self.receiver = None;
        self.pause_until = cx.now + NO_ROOM_PAUSE;
        notify(cx, SnapshotEvent::Refused { from: leader, reason });
    }

    fn piece_is_durable(&mut self, cx: &mut Context, id: JobId, position: Position, next: u32) {
        // It may be of an attempt that was given up.
        let Some(receiver) = self.receiver.as_mut().filter(|receiver| receiver.has_begun(id)) else { return };
        let (leader, naming) = (receiver.leader(), receiver.written(next));
        match naming {
            Ok(naming) => {
                acknowledge(cx, receiver);
                change(cx, SnapshotTask::ReceivedName(position), naming.into_iter().collect());
            }
            Err(reason) => self.refuse(cx, leader, reason),
        }
    }

    /// Returns the leader's snapshot whose file has got its name, unless the transfer was given up.
    fn finish_receiving(&mut self, cx: &mut Context, id: JobId, position: Position) -> Option<(Snapshot, Receipt)> {
        let Some(receiver) = self.receiver.take_if(|receiver| receiver.has_begun(id)) else {
            self.remove_unless_needed(cx, position);
            return None;
        };
        let receipt = Receipt { leader: receiver.leader(), position, bytes: receiver.bytes() };
        Some((receiver.into_snapshot()?, receipt))
    }

    /// Records that a leader's snapshot has replaced log and store, and removes what preceded it.
    pub(super) fn handle_installed(&mut self, cx: &mut Context, writer: &mut Writer, receipt: Receipt) {
        let Receipt { leader, position, bytes } = receipt;
        self.compacting = None;
        self.growth = Growth::default();
        let mut ops = self.on_disk.add_received(position, bytes);
        ops.extend(writer.discard(self.on_disk.obsolete_log()));
        change(cx, SnapshotTask::Cleanup, ops);
        notify(cx, SnapshotEvent::Installed { from: leader, position, bytes });
    }

    /// Removes the file of a snapshot, unless it is one of those that are kept.
    pub(crate) fn remove_unless_needed(&self, cx: &mut Context, position: Position) {
        if !self.on_disk.holds(position) {
            change(cx, SnapshotTask::Cleanup, vec![FileOp::Remove { file: file_name(position) }]);
        }
    }
}

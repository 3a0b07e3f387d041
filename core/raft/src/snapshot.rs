//! Snapshots and log compaction, as far as consensus is concerned.
//!
//! The owner takes snapshots of its state machine, stores them, and then lets [`Raft::compact`] remove the entries that
//! they cover. [`Raft::snapshot_meta`] returns what has to be stored with a snapshot. Between snapshots, [`Raft::trim`]
//! keeps the log in memory small.
//!
//! A follower whose next entry was compacted gets a snapshot. The leader sends it in pieces, a window of them at a
//! time, and the follower acknowledges those that are on its disk. Lost pieces are sent again from where the follower
//! stands. Heartbeats and entries for other followers do not wait for a transfer, so it may take any time. The pieces
//! come from the leader's owner ([`Raft::poll_snapshot`], [`Raft::send_piece`]) and go to the follower's owner
//! ([`Raft::take_pieces`], [`Raft::install`]).
//!
//! The leader keeps the entries behind a snapshot for its receiver, up to a fixed size plus the size of the snapshot. A link that
//! is faster than the writers carries more of the snapshot than the log grows meanwhile, so such a follower needs only one.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::configuration::Configuration;
use super::log::Position;
use super::message::{Message, MessageKind, Piece};
use super::{Raft, Role};
use lictor_base::id::{Index, PeerId};
use lictor_base::time::Duration;

/// The description of a snapshot that raft needs (thesis 5.1).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMeta {
    /// The last entry that the snapshot covers. The log continues behind it.
    pub position: Position,
    /// The members as of that entry. The entry that named them may be compacted.
    pub configuration: Configuration,
    /// The index of the entry that named them.
    pub configuration_index: Index,
}

/// A request of a leader to its owner, for a follower that needs a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotRequest {
    /// Asks for a snapshot for this peer: see [`Raft::begin_transfer`].
    Begin(PeerId),
    /// Asks for a piece of the snapshot in transfer: see [`Raft::send_piece`].
    Piece {
        /// The receiver.
        peer: PeerId,
        /// The number of the piece, from 0.
        number: u32,
        /// The number of pieces that are acknowledged. They will not be asked for again.
        acked: u32,
    },
}

/// The most entries that one call of [`Raft::compact`] or [`Raft::trim`] removes.
const MAX_COMPACTED_AT_ONCE: u64 = 4096;

/// The number of election timeouts after which a silent follower holds back no compaction, and its snapshot transfer is
/// aborted.
const SILENT_ELECTION_TIMEOUTS: u32 = 10;

impl Raft {
    /// Returns the description of a snapshot of the state as it is applied now.
    #[must_use]
    pub fn snapshot_meta(&self) -> SnapshotMeta {
        let position = self.applied();
        let (configuration_index, configuration) = self.membership.at(position.index);
        SnapshotMeta { position, configuration: Configuration::clone(configuration), configuration_index }
    }

    /// Returns the next request for a follower that needs a snapshot, with at most `window` pieces in flight to each.
    #[must_use]
    pub fn poll_snapshot(&self, window: u32) -> Option<SnapshotRequest> {
        let Role::Leader(leader) = &self.role else { return None };
        let timeout = self.silence_timeout();
        leader.progress.iter().find_map(|(peer, progress)| {
            if self.now.since(progress.heard) >= timeout {
                return None;
            }
            match progress.snapshot()? {
                None => Some(SnapshotRequest::Begin(*peer)),
                Some(transfer) => transfer.due(window).map(|number| SnapshotRequest::Piece {
                    peer: *peer,
                    number,
                    acked: transfer.acked,
                }),
            }
        })
    }

    /// Returns the position of the snapshot in transfer to `peer`, if there is one.
    #[must_use]
    pub fn snapshot_in_transfer(&self, peer: PeerId) -> Option<Position> {
        let Role::Leader(leader) = &self.role else { return None };
        Some(leader.progress.get(&peer)?.snapshot()??.position)
    }

    /// Begins to send `peer` a snapshot that ends at `position`, which is applied. `None` aborts the transfer in
    /// progress.
    pub fn begin_transfer(&mut self, peer: PeerId, position: Option<Position>) {
        let now = self.now;
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&peer)
        {
            leader.snapshot_transfers += 1;
            progress.begin_transfer(leader.snapshot_transfers, position, now);
        }
    }

    /// Sends the piece that [`poll_snapshot`](Self::poll_snapshot) asked for.
    pub fn send_piece(&mut self, peer: PeerId, number: u32, bytes: bytes::Bytes, last: bool) {
        let (now, term) = (self.now, self.term);
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&peer) else { return };
        let Some(Some(transfer)) = progress.snapshot() else { return };
        let piece = Piece { transfer: transfer.number, snapshot: transfer.position, number, last, bytes };
        progress.count_piece(number, piece.bytes.len());
        progress.sent_piece(number, last, now);
        self.outbox.push_back((peer, Message { term, kind: MessageKind::Piece(piece) }));
    }

    pub(super) fn handle_piece_reply(&mut self, from: PeerId, transfer: u64, next: u32, missing: Option<u32>) {
        let now = self.now;
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&from)
        {
            progress.acked_piece(transfer, next, missing, now);
        }
    }

    pub(super) fn handle_piece(&mut self, leader: PeerId, piece: Piece) {
        if !self.accept_leader(leader) {
            return;
        }
        if piece.snapshot.index <= self.log.commit() {
            // We have all that the snapshot covers, and perhaps more: it must not replace that.
            let kind = MessageKind::Appended { matched: self.log.commit() };
            self.stable.send_when_durable(leader, Message { term: self.term, kind });
            return;
        }
        self.pieces.push((leader, piece));
    }

    /// Returns the pieces that arrived, each with the leader that sent it. Pieces from the leader of an earlier term no
    /// longer count.
    pub fn take_pieces(&mut self) -> Vec<(PeerId, Piece)> {
        std::mem::take(&mut self.pieces)
    }

    /// Tells the leader that all pieces of its transfer before `next` are on our disk, and which piece has not arrived although a
    /// later one has.
    pub fn acknowledge_pieces(&mut self, leader: PeerId, transfer: u64, next: u32, missing: Option<u32>) {
        if self.leader == Some(leader) && !self.is_leader() {
            self.send(leader, MessageKind::PieceReply { transfer, next, missing });
        }
    }

    /// Replaces the log with a snapshot that is complete and durable on our disk (thesis 5.3). Returns whether it did:
    /// the log stays if this server has advanced beyond the snapshot in the meantime.
    pub fn install(&mut self, meta: &SnapshotMeta) -> bool {
        let position = meta.position;
        if self.is_leader() || position.index <= self.log.commit() || position.term > self.term {
            return false;
        }
        // Servers that were asked for a vote before were told of another log, and perhaps by other members.
        self.role = Role::Follower;
        let follows = self.log.install(position);
        self.membership.installed(meta, follows);
        self.stable.installed(position, follows);
        if let Some(leader) = self.leader {
            let kind = MessageKind::Appended { matched: position.index };
            self.stable.send_when_durable(leader, Message { term: self.term, kind });
        }
        true
    }

    /// Compacts the log: removes entries up to `snapshot`, which a durable snapshot covers. Returns whether there is
    /// more to remove: a call removes only so many entries that it does not take long.
    ///
    /// The last `trailing` entries stay, and so do those that a lagging follower needs, within `kept_bytes` plus the size of
    /// the snapshot that it was sent.
    pub fn compact(&mut self, snapshot: Index, trailing: u64, kept_bytes: usize) -> bool {
        let kept_bytes = self.with_snapshot_bytes(kept_bytes);
        let mut from = Index(snapshot.0.saturating_sub(trailing)).next();
        if let Some(needed) = self.needed_by_followers().filter(|needed| *needed < from) {
            from = needed.max(self.log.tail_within(needed.prev(), kept_bytes)).min(from);
        }
        let up_to = from.prev().min(self.log.applied());
        let base = self.log.base().index;
        let now = up_to.min(Index(base.0.saturating_add(MAX_COMPACTED_AT_ONCE)));
        if now > base {
            self.log.compact(now);
        }
        now < up_to
    }

    /// Removes the oldest entries from memory, up to `applied` at most, while all take more than `bytes`. Returns whether there
    /// may be more to remove. They are on the disk, for a restart; a follower that comes to need them gets a snapshot of the
    /// state machine as it is then.
    ///
    /// Entries that a lagging follower needs stay, within `kept_bytes` plus the size of the snapshot that it was sent.
    pub fn trim(&mut self, applied: Index, bytes: usize, kept_bytes: usize) -> bool {
        let mut left = self.log.bytes();
        if left <= bytes {
            return false;
        }
        let (base, needed) = (self.log.base().index, self.needed_by_followers());
        let kept_bytes = self.with_snapshot_bytes(kept_bytes);
        let at_once = Index(base.0.saturating_add(MAX_COMPACTED_AT_ONCE));
        let most = applied.min(self.log.applied()).min(self.stable.durable()).min(at_once);
        let mut up_to = base;
        for entry in self.log.from(base.next()).take_while(|entry| entry.index <= most) {
            if left <= bytes || left <= kept_bytes && needed.is_some_and(|needed| entry.index >= needed) {
                break;
            }
            left -= entry.size();
            up_to = entry.index;
        }
        self.log.compact(up_to);
        up_to == at_once
    }

    /// Returns the first entry that a follower needs which has answered lately; `None` if there is none, or this server does not
    /// lead.
    fn needed_by_followers(&self) -> Option<Index> {
        let Role::Leader(leader) = &self.role else { return None };
        let timeout = self.silence_timeout();
        let alive = leader.progress.values().filter(|progress| self.now.since(progress.heard) < timeout);
        alive.map(super::Progress::needs_from).min()
    }

    /// Adds the size of the largest snapshot from which a follower is catching up.
    fn with_snapshot_bytes(&self, kept_bytes: usize) -> usize {
        let Role::Leader(leader) = &self.role else { return kept_bytes };
        kept_bytes.saturating_add(leader.progress.values().map(super::Progress::snapshot_bytes).max().unwrap_or(0))
    }

    fn silence_timeout(&self) -> Duration {
        self.config.election_timeout * SILENT_ELECTION_TIMEOUTS
    }

    /// Returns the address of `id`, or its last one if it was a member before.
    #[must_use]
    pub fn address(&self, id: PeerId) -> Option<std::net::SocketAddr> {
        self.membership.address(id)
    }

    /// Returns the members that the operator forces, as long as they are not in the log.
    #[must_use]
    pub fn forced_members(&self) -> Option<&Arc<Configuration>> {
        self.membership.forced()
    }
}

//! Raft's part in snapshots and log compaction.
//!
//! The application takes and stores a snapshot of its state machine, then calls [`Raft::compact`] to remove the entries
//! that the snapshot covers. [`Raft::snapshot_meta`] returns the metadata to store with the snapshot. Between
//! snapshots, [`Raft::trim`] limits the size of the in-memory log.
//!
//! A follower that needs a compacted entry receives a snapshot instead. The leader sends the snapshot in chunks, with a
//! window of chunks in flight, and the follower acknowledges the chunks that are on its disk. After a loss, the
//! transfer resumes at the first unacknowledged chunk. A transfer may take any amount of time, because it does not
//! block heartbeats or replication to other followers.
//!
//! On the leader, the application supplies the chunks with [`Raft::poll_snapshot`] and [`Raft::send_piece`]. On the
//! follower, it consumes them with [`Raft::take_pieces`] and [`Raft::install`].
//!
//! During a transfer, the leader retains the entries that follow the snapshot. The total size of these entries may
//! reach a fixed limit plus the snapshot's size. If the link transfers data faster than clients write it, the log grows
//! by less than the snapshot's size during the transfer. The follower then needs only one snapshot.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::configuration::Configuration;
use super::log::Position;
use super::message::{MessageKind, Piece};
use super::{Raft, Role};
use lictor_base::id::{Index, PeerId};
use lictor_base::time::Duration;

/// The metadata that raft needs about a snapshot (thesis 5.1).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMeta {
    /// The position of the last entry that the snapshot covers. The log continues after it.
    pub position: Position,
    /// The configuration at `position`. The snapshot stores it because the configuration's log entry may be compacted.
    pub configuration: Configuration,
    /// The index of the log entry that contained `configuration`.
    pub configuration_index: Index,
}

/// A request for snapshot data. The leader asks the application for this data in order to send it to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotRequest {
    /// Requests a new snapshot for this peer. Respond with [`Raft::begin_transfer`].
    Begin(PeerId),
    /// Requests a chunk of the snapshot that is being transferred. Respond with [`Raft::send_piece`].
    Piece {
        /// The follower that receives the chunk.
        peer: PeerId,
        /// The zero-based number of the chunk.
        number: u32,
        /// The number of chunks that the follower has acknowledged. These chunks will not be requested again.
        acked: u32,
    },
}

/// The maximum number of entries that one call to [`Raft::compact`] or [`Raft::trim`] removes.
const MAX_COMPACTED_PER_CALL: u64 = 4096;

/// How long a follower may stay silent, in election timeouts. After that, the follower no longer holds back compaction,
/// and its snapshot transfer is aborted.
const SILENT_ELECTION_TIMEOUTS: u32 = 10;

impl Raft {
    /// Returns the metadata for a snapshot of the currently applied state.
    #[must_use]
    pub fn snapshot_meta(&self) -> SnapshotMeta {
        let position = self.applied();
        let (configuration_index, configuration) = self.membership.at(position.index);
        SnapshotMeta { position, configuration: Configuration::clone(configuration), configuration_index }
    }

    /// Returns the next request for snapshot data, if any. At most `window` chunks are kept in flight to each follower.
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

    /// Returns the position of the snapshot that is being sent to `peer`, if any.
    #[must_use]
    pub fn snapshot_in_transfer(&self, peer: PeerId) -> Option<Position> {
        let Role::Leader(leader) = &self.role else { return None };
        Some(leader.progress.get(&peer)?.snapshot()??.position)
    }

    /// Starts sending a snapshot to `peer`. The snapshot ends at `position`, which must already be applied. Passing
    /// `None` aborts the transfer in progress.
    pub fn begin_transfer(&mut self, peer: PeerId, position: Option<Position>) {
        let now = self.now;
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&peer)
        {
            leader.snapshot_transfers += 1;
            progress.begin_transfer(leader.snapshot_transfers, position, now);
        }
    }

    /// Sends the chunk that [`poll_snapshot`](Self::poll_snapshot) requested.
    pub fn send_piece(&mut self, peer: PeerId, number: u32, bytes: bytes::Bytes, last: bool) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&peer) else { return };
        let Some(Some(transfer)) = progress.snapshot() else { return };

        let chunk = Piece { transfer: transfer.number, snapshot: transfer.position, number, last, bytes };
        progress.count_chunk(number, chunk.bytes.len());
        progress.sent_piece(number, last, self.now);
        self.send(peer, MessageKind::Piece(chunk));
    }

    pub(super) fn handle_chunk_reply(&mut self, from: PeerId, transfer: u64, next: u32, missing: Option<u32>) {
        let now = self.now;
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&from)
        {
            progress.acked_piece(transfer, next, missing, now);
        }
    }

    pub(super) fn handle_chunk(&mut self, leader: PeerId, chunk: Piece) {
        if !self.accept_leader(leader) {
            return;
        }

        if chunk.snapshot.index <= self.log.commit() {
            // The committed log already covers the snapshot, so installing it could only lose entries.
            self.send_when_durable(leader, MessageKind::Appended { matched: self.log.commit() });
            return;
        }

        lictor_base::reached!("a follower receives a snapshot chunk");
        self.chunks.push((leader, chunk));
    }

    /// Takes the received snapshot chunks, each paired with the leader that sent it. Chunks from earlier terms have
    /// been discarded.
    pub fn take_pieces(&mut self) -> Vec<(PeerId, Piece)> {
        std::mem::take(&mut self.chunks)
    }

    /// Tells the leader that all snapshot chunks before number `next` are on disk. `transfer` identifies the snapshot
    /// transfer. If chunks arrived with a gap, `missing` is the number of a chunk in that gap.
    pub fn acknowledge_pieces(&mut self, leader: PeerId, transfer: u64, next: u32, missing: Option<u32>) {
        if self.leader == Some(leader) && !self.is_leader() {
            self.send(leader, MessageKind::PieceReply { transfer, next, missing });
        }
    }

    /// Replaces the log with a received snapshot, which must be complete and durable (thesis 5.3). If this server has
    /// advanced beyond the snapshot in the meantime, keeps the log and returns `false`.
    pub fn install(&mut self, meta: &SnapshotMeta) -> bool {
        let position = meta.position;
        let is_obsolete = position.index <= self.log.commit();
        if self.is_leader() || is_obsolete || position.term > self.term {
            return false;
        }

        // Abandon any election in progress. Its vote requests were based on a different log, and possibly on a
        // different configuration.
        self.role = Role::Follower;
        let follows = self.log.install(position);
        self.membership.installed(meta, follows);
        if position.term == self.term && self.leader.is_some() {
            // A recovery restarts all servers, so a leader that still sends snapshots was elected afterwards.
            self.membership.note_recovered_by(self.term);
        }
        self.stable.installed(position, follows);

        if let Some(leader) = self.leader {
            self.send_when_durable(leader, MessageKind::Appended { matched: position.index });
        }
        true
    }

    /// Compacts the log up to the index `snapshot`, which a durable snapshot must cover. To bound latency, each call
    /// removes a limited number of entries. Returns whether another call is needed.
    ///
    /// Two groups of entries are kept even though the snapshot covers them:
    ///
    /// - The last `trailing` entries up to `snapshot`.
    /// - The entries that a lagging follower still needs. Their total size is limited to `kept_bytes` plus the size of
    ///   any snapshot sent to that follower.
    pub fn compact(&mut self, snapshot: Index, trailing: u64, kept_bytes: usize) -> bool {
        let kept_bytes = self.with_snapshot_bytes(kept_bytes);
        let mut from = Index(snapshot.0.saturating_sub(trailing)).next();
        if let Some(needed) = self.needed_by_followers().filter(|needed| *needed < from) {
            from = needed.max(self.log.tail_within(needed.prev(), kept_bytes)).min(from);
        }
        let up_to = from.prev().min(self.log.applied());

        let base = self.log.base().index;
        let reached = up_to.min(Index(base.0.saturating_add(MAX_COMPACTED_PER_CALL)));
        if reached > base {
            self.log.compact(reached);
        }
        reached < up_to
    }

    /// Evicts the oldest entries from memory until the log fits into `bytes`. Entries after `applied` are never
    /// evicted. Returns whether there may be more entries to evict.
    ///
    /// Evicted entries remain on disk for a restart. If a follower needs an evicted entry, the follower receives a
    /// fresh snapshot instead.
    ///
    /// The log may exceed `bytes` to keep entries for a lagging follower. In that case, the limit is `kept_bytes` plus
    /// the size of the snapshot sent to that follower.
    pub fn trim(&mut self, applied: Index, bytes: usize, kept_bytes: usize) -> bool {
        let mut left = self.log.bytes();
        if left <= bytes {
            return false;
        }

        let base = self.log.base().index;
        let needed = self.needed_by_followers();
        let kept_bytes = self.with_snapshot_bytes(kept_bytes);
        let call_limit = Index(base.0.saturating_add(MAX_COMPACTED_PER_CALL));
        // An entry that is not durable yet must stay, because a write may still read it from memory.
        let limit = applied.min(self.log.applied()).min(self.stable.durable()).min(call_limit);

        let mut up_to = base;
        for entry in self.log.from(base.next()).take_while(|entry| entry.index <= limit) {
            let is_kept_for_follower = left <= kept_bytes && needed.is_some_and(|needed| entry.index >= needed);
            if left <= bytes || is_kept_for_follower {
                break;
            }
            left -= entry.size();
            up_to = entry.index;
        }

        self.log.compact(up_to);
        up_to == call_limit
    }

    /// Returns the lowest index that any responsive follower still needs. Returns `None` if there is no such follower
    /// or this server is not the leader.
    fn needed_by_followers(&self) -> Option<Index> {
        let Role::Leader(leader) = &self.role else { return None };
        let timeout = self.silence_timeout();
        let alive = leader.progress.values().filter(|progress| self.now.since(progress.heard) < timeout);
        alive.map(super::Progress::needs_from).min()
    }

    /// Returns how many bytes of log to keep for lagging followers: `kept_bytes` plus an allowance for snapshot
    /// transfers. The allowance is the number of snapshot bytes sent to a follower that is still catching up. With
    /// several such followers, the largest number is used.
    fn with_snapshot_bytes(&self, kept_bytes: usize) -> usize {
        let Role::Leader(leader) = &self.role else { return kept_bytes };
        kept_bytes.saturating_add(leader.progress.values().map(super::Progress::snapshot_bytes).max().unwrap_or(0))
    }

    fn silence_timeout(&self) -> Duration {
        self.config.election_timeout * SILENT_ELECTION_TIMEOUTS
    }

    /// Returns the address of `id`. For a former member, returns the last known address.
    #[must_use]
    pub fn address(&self, id: PeerId) -> Option<std::net::SocketAddr> {
        self.membership.address(id)
    }

    /// Returns the configuration that the operator has forced, unless a newer log entry has superseded it.
    #[must_use]
    pub fn forced_members(&self) -> Option<&Arc<Configuration>> {
        self.membership.forced()
    }

    /// Keeps the latest configuration in effect even if its entry is truncated. Call this right after the start if an
    /// operator has forced that configuration, and its entry may be uncommitted.
    pub fn pin_members(&mut self) {
        self.membership.pin();
    }
}

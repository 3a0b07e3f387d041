//! Produces the chunks of the snapshots that the leader sends to followers.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::agent::raft_view::RaftView;
use crate::id::PeerId;
use crate::raft::{Position, SnapshotMeta};
use crate::state::snapshot::Encoder;
use crate::state::store::Store;
use crate::time::Duration;

/// A snapshot transfer to one follower. Chunks are encoded on demand from a clone of the store, without using the disk.
#[derive(Debug)]
struct Sender {
    position: Position,
    /// The unacknowledged chunks. Each entry holds a chunk's number and an encoder that is positioned at that chunk.
    encoders: VecDeque<(u32, Encoder)>,
}

/// All outgoing snapshot transfers.
#[derive(Debug, Default)]
pub(super) struct Senders {
    by_peer: BTreeMap<PeerId, Sender>,
}

impl Senders {
    /// Starts a snapshot transfer to a follower.
    pub(super) fn begin(&mut self, peer: PeerId, meta: &SnapshotMeta, store: Store, piece_bytes: usize) {
        let encoders = VecDeque::from([(0, Encoder::new(meta, store, piece_bytes))]);
        self.by_peer.insert(peer, Sender { position: meta.position, encoders });
    }

    /// Returns chunk `number`, and a flag that marks the last chunk. Returns `None` if the transfer must restart with a
    /// new snapshot. Chunks before `acked` will not be requested again.
    pub(super) fn chunk(&mut self, peer: PeerId, number: u32, acked: u32) -> Option<(Bytes, bool)> {
        let sender = self.by_peer.get_mut(&peer)?;
        while sender.encoders.pop_front_if(|(chunk, _)| *chunk < acked.min(number)).is_some() {}
        let at = sender.encoders.iter().position(|(chunk, _)| *chunk == number)?;
        let mut encoder = sender.encoders[at].1.clone();
        let bytes = encoder.next_piece()?;
        let is_last = encoder.is_finished();
        if !is_last && at + 1 == sender.encoders.len() {
            sender.encoders.push_back((number + 1, encoder));
        }
        Some((bytes, is_last))
    }

    /// Drops the snapshot transfers that are no longer needed, and returns their stores. A transfer is dropped if raft
    /// has ended it or the follower has been silent for `timeout`. Dropping a transfer frees memory, because each
    /// transfer keeps an old store alive.
    pub(super) fn retain_wanted(&mut self, raft: &RaftView<'_>, timeout: Duration) -> Vec<Store> {
        if self.by_peer.is_empty() {
            return Vec::new();
        }
        let wanted = |peer: &PeerId, sender: &mut Sender| {
            let transfer = raft.responsive_follower(*peer, timeout).and_then(|progress| progress.snapshot()?);
            transfer.is_some_and(|transfer| transfer.position == sender.position)
        };
        let gone = self.by_peer.extract_if(.., |peer, sender| !wanted(peer, sender));
        gone.filter_map(|(_, mut sender)| Some(sender.encoders.pop_front()?.1.into_store())).collect()
    }

    /// Returns the number of transfers.
    pub(super) fn len(&self) -> usize {
        self.by_peer.len()
    }
}

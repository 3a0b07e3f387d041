//! Snapshots on their way to followers.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::agent::raft_view::RaftView;
use crate::id::PeerId;
use crate::raft::{Position, SnapshotMeta};
use crate::state::snapshot::Encoder;
use crate::state::store::Store;
use crate::time::Duration;

/// One snapshot for one follower. It is a clone of the store, read piece by piece: nothing of it is on our disk.
#[derive(Debug)]
struct Sender {
    position: Position,
    /// The unacknowledged pieces by number, each with the encoder that writes it.
    encoders: VecDeque<(u32, Encoder)>,
}

/// All snapshots on their way.
#[derive(Debug, Default)]
pub(super) struct Senders {
    by_peer: BTreeMap<PeerId, Sender>,
}

impl Senders {
    /// Begins a snapshot for a follower.
    pub(super) fn begin(&mut self, peer: PeerId, meta: &SnapshotMeta, store: Store, piece_bytes: usize) {
        let encoders = VecDeque::from([(0, Encoder::new(meta, store, piece_bytes))]);
        self.by_peer.insert(peer, Sender { position: meta.position, encoders });
    }

    /// Returns a piece, and whether it is the last; `None` if the follower must begin with another snapshot. Those
    /// before `acked` will not be asked for again.
    pub(super) fn piece(&mut self, peer: PeerId, number: u32, acked: u32) -> Option<(Bytes, bool)> {
        let sender = self.by_peer.get_mut(&peer)?;
        while sender.encoders.pop_front_if(|(piece, _)| *piece < acked.min(number)).is_some() {}
        let at = sender.encoders.iter().position(|(piece, _)| *piece == number)?;
        let mut encoder = sender.encoders[at].1.clone();
        let bytes = encoder.next_piece()?;
        let is_last = encoder.is_finished();
        if !is_last && at + 1 == sender.encoders.len() {
            sender.encoders.push_back((number + 1, encoder));
        }
        Some((bytes, is_last))
    }

    /// Drops the transfers that raft has ended, and those whose follower has been silent for `timeout`, as each pins an
    /// old store. Returns these stores.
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

    /// Returns how many there are.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.by_peer.len()
    }
}

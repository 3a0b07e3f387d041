//! The application's side of snapshots in the test cluster: taking snapshots, and sending and receiving them in chunks.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_base::id::{PeerId, Term};
use lictor_raft::{Piece, Position, Raft, SnapshotRequest};

use super::disk::{Disk, Snapshot};

/// The number of chunks that a snapshot is split into.
const PIECES: usize = 4;
/// The maximum number of chunks in flight.
const WINDOW: u32 = 2;

/// A node's outgoing and incoming snapshot transfers.
#[derive(Default)]
pub(crate) struct Transfers {
    sending: BTreeMap<PeerId, Vec<Bytes>>,
    receiving: Option<Receiving>,
}

struct Receiving {
    what: (PeerId, Term, u64),
    pieces: Vec<Bytes>,
    /// The chunks that arrived out of order. They wait here until the missing earlier chunks arrive.
    early: BTreeMap<u32, Piece>,
}

pub(crate) fn take_snapshot(raft: &Raft, applied: &[Position]) -> Snapshot {
    Snapshot { meta: raft.snapshot_meta(), applied: applied.to_vec() }
}

impl Transfers {
    /// Stores the received chunks. Returns the lines for the script's output, and the snapshot if one was installed.
    pub(crate) fn receive(&mut self, raft: &mut Raft, disk: &mut Disk) -> (Vec<String>, Option<Snapshot>) {
        let (mut lines, mut installed) = (Vec::new(), None);
        for (leader, piece) in raft.take_pieces() {
            let what = (leader, raft.status().term, piece.transfer);
            if self.receiving.as_ref().is_none_or(|receiving| receiving.what != what) {
                self.receiving = Some(Receiving { what, pieces: Vec::new(), early: BTreeMap::new() });
            }
            let is_last = self.take(piece);
            let missing = self.receiving.as_ref().filter(|receiving| !receiving.early.is_empty()).map(|_| self.have());
            raft.acknowledge_pieces(leader, what.2, self.have(), missing);
            if is_last {
                let whole = self.receiving.take().unwrap().pieces.concat();
                let snapshot: Snapshot = lictor_base::codec::decode(&whole).unwrap();
                // The snapshot must be durable before it is installed.
                disk.snapshot = Some(snapshot.clone());
                let done = raft.install(&snapshot.meta);
                let verb = if done { "installs" } else { "ignores" };
                lines.push(format!("{verb} the snapshot at {}", snapshot.meta.position));
                installed = done.then_some(snapshot).or(installed);
            }
        }
        (lines, installed)
    }

    fn have(&self) -> u32 {
        self.receiving.as_ref().map_or(0, |receiving| u32::try_from(receiving.pieces.len()).unwrap())
    }

    /// Stores a chunk, along with any buffered chunks that directly follow it. Returns whether the snapshot is
    /// complete.
    fn take(&mut self, piece: Piece) -> bool {
        let Some(receiving) = &mut self.receiving else { return false };
        receiving.early.insert(piece.number, piece);
        let mut is_last = false;
        while let Some(piece) = receiving.early.remove(&u32::try_from(receiving.pieces.len()).unwrap()) {
            receiving.pieces.push(piece.bytes);
            is_last |= piece.last;
        }
        receiving.early.retain(|number, _| *number as usize > receiving.pieces.len());
        is_last
    }

    /// Sends the chunks that raft requests.
    pub(crate) fn send(&mut self, raft: &mut Raft, applied: &[Position]) {
        while let Some(due) = raft.poll_snapshot(WINDOW) {
            match due {
                SnapshotRequest::Begin(peer) => {
                    let snapshot = take_snapshot(raft, applied);
                    let whole = lictor_base::codec::encode(&snapshot);
                    let pieces = whole.chunks(whole.len().div_ceil(PIECES)).map(Bytes::copy_from_slice).collect();
                    self.sending.insert(peer, pieces);
                    raft.begin_transfer(peer, Some(snapshot.meta.position));
                }
                SnapshotRequest::Piece { peer, number, .. } => {
                    let pieces = &self.sending[&peer];
                    let at = usize::try_from(number).unwrap();
                    raft.send_piece(peer, number, pieces[at].clone(), at + 1 == pieces.len());
                }
            }
        }
    }
}

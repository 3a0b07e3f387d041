//! The sequence of calls that downloads a snapshot from the leader, for client agents and remote datacenters.

use lictor_core::api::snapshot::{Piece, Request};
use lictor_core::api::{Error, ReadOptions};
use lictor_core::id::{Index, Term};
use uuid::Uuid;

/// The progress of one download.
///
/// Send the [`request`](Self::request), and pass each chunk to [`accept`](Self::accept) until the last one has arrived.
/// To give up earlier, send [`cancel`](Self::cancel).
#[derive(Clone, Debug)]
pub struct SnapshotDownload {
    id: Uuid,
    next: u32,
    /// The last log entry in the snapshot that the accepted chunks belong to.
    position: Option<(Index, Term)>,
}

impl SnapshotDownload {
    /// Begins a download. `id` must be unique.
    #[must_use]
    pub const fn new(id: Uuid) -> Self {
        Self { id, next: 0, position: None }
    }

    /// Returns the request for the next chunk.
    #[must_use]
    pub const fn request(&self, read: ReadOptions) -> Request {
        Request::Read { id: self.id, number: self.next, read }
    }

    /// Returns the request that ends the download before its last chunk. A server of 0.7.0 lacks the request, and lets
    /// the download expire.
    #[must_use]
    pub const fn cancel(&self, read: ReadOptions) -> Request {
        Request::Cancel { id: self.id, read }
    }

    /// Advances to the chunk after `piece`.
    ///
    /// # Errors
    /// Returns [`Error::SnapshotGone`] if `piece` belongs to another snapshot than the earlier chunks. An agent repeats the
    /// first request after a leader change, so two servers can hold different snapshots under the download's ID.
    pub fn accept(&mut self, piece: &Piece) -> Result<(), Error> {
        let position = (piece.index, piece.term);
        if *self.position.get_or_insert(position) != position {
            return Err(Error::SnapshotGone);
        }
        self.next += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_must_belong_to_one_snapshot() {
        let piece = |index, term| Piece { index: Index(index), term: Term(term), bytes: "x".into(), is_last: false };
        let mut download = SnapshotDownload::new(Uuid::nil());
        assert_eq!(download.accept(&piece(245, 10)), Ok(()));
        assert_eq!(download.accept(&piece(236, 9)), Err(Error::SnapshotGone));
        assert_eq!(download.accept(&piece(246, 10)), Err(Error::SnapshotGone));
        assert_eq!(download.accept(&piece(245, 10)), Ok(()));
        assert!(matches!(download.request(ReadOptions::default()), Request::Read { number: 2, .. }));
    }
}

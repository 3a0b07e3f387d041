//! Snapshots that other agents read for their clients, piece by piece: agents that have no state of their own, and
//! those of other datacenters.

use std::collections::BTreeMap;

use bytes::Bytes;
use uuid::Uuid;

use crate::api::{Error, snapshot};
use crate::error::Busy;
use crate::id::{Index, Term};
use crate::raft::SnapshotMeta;
use crate::state::snapshot::Encoder;
use crate::state::store::Store;
use crate::time::{Duration, Instant};

/// The most downloads at a time.
const AT_ONCE: usize = 8;

/// The idle time after which a download is dropped, as it pins an old store.
const FORGET_AFTER: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct Download {
    index: Index,
    term: Term,
    encoder: Encoder,
    /// The piece before the encoder's next one: its receiver may ask again.
    last: Bytes,
    asked: Instant,
}

/// All snapshots that others read.
#[derive(Debug, Default)]
pub(super) struct Downloads {
    by_id: BTreeMap<Uuid, Download>,
}

impl Downloads {
    /// Returns whether a piece with this number begins another snapshot.
    pub(super) fn begins(&self, id: Uuid, number: u32) -> bool {
        number == 0 && !self.by_id.contains_key(&id)
    }

    /// Begins a snapshot. Returns the store of one that had to make room and was read to its end.
    ///
    /// # Errors
    /// If too many others are being read.
    pub(super) fn begin(
        &mut self,
        now: Instant,
        id: Uuid,
        meta: &SnapshotMeta,
        encoder: Encoder,
    ) -> Result<Option<Store>, Error> {
        let mut gone = None;
        if self.by_id.len() >= AT_ONCE {
            let finished = self.by_id.iter().find(|(_, download)| download.encoder.is_finished()).map(|(id, _)| *id);
            let finished = finished.ok_or(Error::Busy { what: Busy::Snapshots, limit: AT_ONCE as u64 })?;
            gone = self.by_id.remove(&finished).map(|download| download.encoder.into_store());
        }
        let (index, term) = (meta.position.index, meta.position.term);
        self.by_id.insert(id, Download { index, term, encoder, last: Bytes::new(), asked: now });
        Ok(gone)
    }

    /// Returns the next piece, or the last one again.
    ///
    /// # Errors
    /// If there is no such snapshot any more, or the piece is neither of these.
    pub(super) fn piece(&mut self, now: Instant, id: Uuid, number: u32) -> Result<snapshot::Piece, Error> {
        let download = self.by_id.get_mut(&id).ok_or(Error::SnapshotGone)?;
        download.asked = now;
        if number == download.encoder.pieces() {
            download.last = download.encoder.next_piece().ok_or(Error::SnapshotGone)?;
        } else if number.checked_add(1) != Some(download.encoder.pieces()) {
            return Err(Error::SnapshotGone);
        }
        let is_last = download.encoder.is_finished();
        Ok(snapshot::Piece { index: download.index, term: download.term, bytes: download.last.clone(), is_last })
    }

    /// Returns when the next one is forgotten.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.by_id.values().map(|download| download.asked + FORGET_AFTER).min()
    }

    /// Drops idle downloads, and returns their stores.
    pub(super) fn forget_unread(&mut self, now: Instant) -> Vec<Store> {
        let unread = self.by_id.extract_if(.., |_, download| download.asked + FORGET_AFTER <= now);
        unread.map(|(_, download)| download.encoder.into_store()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Configuration, Position};

    fn begin(downloads: &mut Downloads, now: Instant, n: u128) -> Result<Option<Store>, Error> {
        let position = Position { index: Index(0), term: Term(1) };
        let meta = SnapshotMeta { position, configuration: Configuration::default(), configuration_index: Index(0) };
        downloads.begin(now, Uuid::from_u128(n), &meta, Encoder::new(&meta, Store::default(), 10))
    }

    #[test]
    fn pieces_come_in_order_and_the_last_one_again() {
        let (mut downloads, id, now) = (Downloads::default(), Uuid::from_u128(1), Instant::ZERO);
        assert_eq!(downloads.piece(now, id, 0), Err(Error::SnapshotGone));
        begin(&mut downloads, now, 1).unwrap();
        let first = downloads.piece(now, id, 0).unwrap();
        assert_eq!(downloads.piece(now, id, 0).as_ref(), Ok(&first));
        assert_eq!(downloads.piece(now, id, 2), Err(Error::SnapshotGone));
        let mut number = 1;
        while !downloads.piece(now, id, number).unwrap().is_last {
            number += 1;
        }
        assert_eq!(downloads.piece(now, id, number + 1), Err(Error::SnapshotGone));
        assert_eq!(downloads.piece(now, id, 0), Err(Error::SnapshotGone), "{number} pieces");
    }

    #[test]
    fn unread_snapshots_are_forgotten_and_finished_ones_make_room() {
        let (mut downloads, now) = (Downloads::default(), Instant::ZERO);
        for n in 0..AT_ONCE as u128 {
            assert!(begin(&mut downloads, now, n).unwrap().is_none());
        }
        assert!(matches!(begin(&mut downloads, now, 99), Err(Error::Busy { what: Busy::Snapshots, .. })));
        let later = now + FORGET_AFTER / 2;
        let mut number = 0;
        while !downloads.piece(later, Uuid::from_u128(3), number).unwrap().is_last {
            number += 1;
        }
        assert!(begin(&mut downloads, later, 99).unwrap().is_some());
        assert_eq!(downloads.poll_timeout(), Some(now + FORGET_AFTER));
        assert_eq!(downloads.forget_unread(now + FORGET_AFTER).len(), AT_ONCE - 1);
        assert_eq!(downloads.poll_timeout(), Some(later + FORGET_AFTER));
    }
}

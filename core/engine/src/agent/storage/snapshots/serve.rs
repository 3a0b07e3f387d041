//! Serves snapshot downloads in chunks, for client agents and for agents in remote datacenters.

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

/// The maximum number of concurrent downloads.
const MAX_DOWNLOADS: usize = 8;

/// The idle timeout of a download. Idle downloads are dropped because each download keeps an old store in memory.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct Download {
    index: Index,
    term: Term,
    encoder: Encoder,
    /// Whether the encoder still holds its store.
    has_store: bool,
    /// The most recently served chunk, which is kept in case the request is retried.
    last: Bytes,
    asked: Instant,
}

impl Download {
    fn take_store(&mut self) -> Option<Store> {
        std::mem::take(&mut self.has_store).then(|| self.encoder.take_store())
    }
}

/// The snapshot downloads in progress.
#[derive(Debug, Default)]
pub(super) struct Downloads {
    by_id: BTreeMap<Uuid, Download>,
}

impl Downloads {
    /// Returns whether a request for chunk `number` of download `id` starts a new download.
    pub(super) fn begins(&self, id: Uuid, number: u32) -> bool {
        number == 0 && !self.by_id.contains_key(&id)
    }

    /// Starts serving a snapshot download. If there are already `MAX_DOWNLOADS` downloads, evicts a finished one and
    /// returns the copy of the store that it held.
    ///
    /// # Errors
    /// Fails if the limit is reached and no download has finished.
    pub(super) fn begin(
        &mut self,
        now: Instant,
        id: Uuid,
        meta: &SnapshotMeta,
        encoder: Encoder,
    ) -> Result<Option<Store>, Error> {
        let mut gone = None;
        if self.by_id.len() >= MAX_DOWNLOADS {
            let finished = self.by_id.iter().find(|(_, download)| download.encoder.is_finished()).map(|(id, _)| *id);
            let finished = finished.ok_or(Error::Busy { what: Busy::Snapshots, limit: MAX_DOWNLOADS as u64 })?;
            gone = self.by_id.remove(&finished).and_then(|mut download| download.take_store());
        }
        let (index, term) = (meta.position.index, meta.position.term);
        self.by_id.insert(id, Download { index, term, encoder, has_store: true, last: Bytes::new(), asked: now });
        Ok(gone)
    }

    /// Returns chunk `number`, which must be the next chunk or the most recently served one.
    ///
    /// # Errors
    /// Fails if the download no longer exists, or if any other chunk is requested.
    pub(super) fn chunk(&mut self, now: Instant, id: Uuid, number: u32) -> Result<snapshot::Piece, Error> {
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

    /// Takes the store of a finished download. A restore that follows could otherwise need memory for three stores.
    pub(super) fn release_if_finished(&mut self, id: Uuid) -> Option<Store> {
        self.by_id.get_mut(&id).filter(|download| download.encoder.is_finished())?.take_store()
    }

    /// Returns the number of downloads that hold a store.
    pub(super) fn len(&self) -> usize {
        self.by_id.values().filter(|download| download.has_store).count()
    }

    /// Returns when the next idle download expires.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.by_id.values().map(|download| download.asked + IDLE_TIMEOUT).min()
    }

    /// Drops idle downloads, and returns their stores.
    pub(super) fn drop_idle(&mut self, now: Instant) -> Vec<Store> {
        let unread = self.by_id.extract_if(.., |_, download| download.asked + IDLE_TIMEOUT <= now);
        unread.filter_map(|(_, mut download)| download.take_store()).collect()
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
    fn chunks_are_served_in_order_and_the_latest_can_be_retried() {
        let (mut downloads, id, now) = (Downloads::default(), Uuid::from_u128(1), Instant::ZERO);
        assert_eq!(downloads.chunk(now, id, 0), Err(Error::SnapshotGone));
        begin(&mut downloads, now, 1).unwrap();
        let first = downloads.chunk(now, id, 0).unwrap();
        assert_eq!(downloads.chunk(now, id, 0).as_ref(), Ok(&first));
        assert_eq!(downloads.chunk(now, id, 2), Err(Error::SnapshotGone));
        let mut number = 1;
        while !downloads.chunk(now, id, number).unwrap().is_last {
            number += 1;
        }
        assert_eq!(downloads.chunk(now, id, number + 1), Err(Error::SnapshotGone));
        assert_eq!(downloads.chunk(now, id, 0), Err(Error::SnapshotGone), "{number} pieces");
    }

    #[test]
    fn idle_downloads_expire_and_finished_ones_are_evicted() {
        let (mut downloads, now) = (Downloads::default(), Instant::ZERO);
        for n in 0..MAX_DOWNLOADS as u128 {
            assert!(begin(&mut downloads, now, n).unwrap().is_none());
        }
        assert!(matches!(begin(&mut downloads, now, 99), Err(Error::Busy { what: Busy::Snapshots, .. })));
        let later = now + IDLE_TIMEOUT / 2;
        let mut number = 0;
        while !downloads.chunk(later, Uuid::from_u128(3), number).unwrap().is_last {
            number += 1;
        }
        assert!(begin(&mut downloads, later, 99).unwrap().is_some());
        assert_eq!(downloads.poll_timeout(), Some(now + IDLE_TIMEOUT));
        assert_eq!(downloads.drop_idle(now + IDLE_TIMEOUT).len(), MAX_DOWNLOADS - 1);
        assert_eq!(downloads.poll_timeout(), Some(later + IDLE_TIMEOUT));
    }
}

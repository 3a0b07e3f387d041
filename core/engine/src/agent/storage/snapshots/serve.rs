//! Serves snapshot downloads in chunks, for client agents and for agents in remote datacenters.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use uuid::Uuid;

use crate::api::{Error, snapshot};
use crate::error::Busy;
use crate::id::{Index, PeerId, Term};
use crate::raft::SnapshotMeta;
use crate::state::snapshot::Encoder;
use crate::state::store::Store;
use crate::time::{Duration, Instant};

/// The maximum number of concurrent downloads.
const MAX_DOWNLOADS: usize = 8;

/// The idle timeout of a download. Idle downloads are dropped because each download keeps an old store in memory.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The idle time after which the download of a failed or restarted agent yields to a new one.
const ORPHAN_GRACE: Duration = Duration::from_secs(2);

/// The number of cancelled downloads that a server remembers.
const MAX_CANCELLED: usize = 64;

/// One run of an agent that downloads a snapshot, or relays the download.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Downloader {
    pub(crate) peer: PeerId,
    pub(crate) run: u64,
}

/// A request for one chunk of a download.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChunkRequest {
    pub(crate) id: Uuid,
    pub(crate) number: u32,
    /// The agent that has forwarded the request, or `None` for a client of this server.
    pub(crate) from: Option<Downloader>,
}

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
    /// The agent that has forwarded the latest request.
    asked_by: Option<Downloader>,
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
    /// The latest cancelled downloads, oldest first. A delayed request for the first chunk must not start them again.
    cancelled: VecDeque<Uuid>,
}

impl Downloads {
    /// Returns whether a request for chunk `number` of download `id` starts a new download.
    pub(super) fn begins(&self, id: Uuid, number: u32) -> bool {
        number == 0 && !self.by_id.contains_key(&id) && !self.cancelled.contains(&id)
    }

    /// Makes room at the limit by dropping a download that its agent cannot cancel, and returns its store. That agent has
    /// failed or left according to `is_live`, or has restarted and is the `newcomer`.
    pub(super) fn evict_orphan(
        &mut self,
        now: Instant,
        newcomer: Option<Downloader>,
        is_live: impl Fn(PeerId) -> bool,
    ) -> Option<Store> {
        if self.stores() < MAX_DOWNLOADS {
            return None;
        }
        let has_restarted = |old: Downloader| newcomer.is_some_and(|new| new.peer == old.peer && new.run != old.run);
        let is_orphan = |download: &Download| {
            let is_gone = download.asked_by.is_some_and(|agent| !is_live(agent.peer) || has_restarted(agent));
            is_gone && download.asked + ORPHAN_GRACE <= now
        };
        let (_, mut orphan) = self.by_id.extract_if(.., |_, download| is_orphan(download)).next()?;
        orphan.take_store()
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
        self.by_id.insert(
            id,
            Download { index, term, encoder, has_store: true, last: Bytes::new(), asked: now, asked_by: None },
        );
        Ok(gone)
    }

    /// Returns the requested chunk, which must be the next chunk or the most recently served one.
    ///
    /// # Errors
    /// Fails if the download no longer exists, or if any other chunk is requested.
    pub(super) fn chunk(&mut self, now: Instant, request: ChunkRequest) -> Result<snapshot::Piece, Error> {
        let ChunkRequest { id, number, from } = request;
        let download = self.by_id.get_mut(&id).ok_or(Error::SnapshotGone)?;
        download.asked = now;
        download.asked_by = from;
        if number == download.encoder.pieces() {
            download.last = download.encoder.next_piece().ok_or(Error::SnapshotGone)?;
        } else if number.checked_add(1) != Some(download.encoder.pieces()) {
            return Err(Error::SnapshotGone);
        }
        let is_last = download.encoder.is_finished();
        Ok(snapshot::Piece { index: download.index, term: download.term, bytes: download.last.clone(), is_last })
    }

    /// Ends a download, and returns its store.
    pub(super) fn cancel(&mut self, id: Uuid) -> Option<Store> {
        if !self.cancelled.contains(&id) {
            if self.cancelled.len() == MAX_CANCELLED {
                self.cancelled.pop_front();
            }
            self.cancelled.push_back(id);
        }
        self.by_id.remove(&id)?.take_store()
    }

    /// Takes the store of a finished download. A restore that follows could otherwise need memory for three stores.
    pub(super) fn release_if_finished(&mut self, id: Uuid) -> Option<Store> {
        self.by_id.get_mut(&id).filter(|download| download.encoder.is_finished())?.take_store()
    }

    /// Returns whether there is no download, not even a finished one.
    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns the number of downloads that hold a store.
    #[inline]
    pub(super) fn stores(&self) -> usize {
        if self.is_empty() {
            return 0;
        }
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

    /// Drops the downloads from before `term`, and returns their stores. Their readers have turned to another leader,
    /// which has also received any cancellation.
    pub(super) fn drop_earlier_terms(&mut self, term: Term) -> Vec<Store> {
        let interrupted = self.by_id.extract_if(.., |_, download| download.term < term);
        interrupted.filter_map(|(_, mut download)| download.take_store()).collect()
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

    const fn request(id: Uuid, number: u32) -> ChunkRequest {
        ChunkRequest { id, number, from: None }
    }

    /// Returns a full table, whose downloads `from` has started at time zero.
    fn at_limit(from: Option<Downloader>) -> Downloads {
        let mut downloads = Downloads::default();
        for n in 0..MAX_DOWNLOADS as u128 {
            begin(&mut downloads, Instant::ZERO, n).unwrap();
            downloads.chunk(Instant::ZERO, ChunkRequest { id: Uuid::from_u128(n), number: 0, from }).unwrap();
        }
        downloads
    }

    #[test]
    fn only_an_idle_download_of_a_vanished_agent_yields() {
        let agent = |peer, run| Some(Downloader { peer: PeerId(Uuid::from_u128(peer)), run });
        let later = Instant::ZERO + ORPHAN_GRACE;
        let mut downloads = at_limit(agent(1, 1));
        assert!(downloads.evict_orphan(later, agent(1, 1), |_| true).is_none());
        assert!(downloads.evict_orphan(later, agent(2, 2), |_| true).is_none());
        assert!(downloads.evict_orphan(Instant::ZERO, agent(2, 2), |_| false).is_none());
        assert!(downloads.evict_orphan(later, agent(2, 2), |_| false).is_some());
        assert!(downloads.evict_orphan(later, agent(2, 2), |_| false).is_none(), "there is room");
        assert!(at_limit(agent(1, 1)).evict_orphan(later, agent(1, 2), |_| true).is_some());
        assert!(at_limit(None).evict_orphan(later, agent(1, 2), |_| false).is_none());
    }

    #[test]
    fn downloads_end_with_their_term() {
        let mut downloads = at_limit(None);
        assert!(downloads.drop_earlier_terms(Term(1)).is_empty());
        assert_eq!(downloads.drop_earlier_terms(Term(2)).len(), MAX_DOWNLOADS);
    }

    #[test]
    fn chunks_are_served_in_order_and_the_latest_can_be_retried() {
        let (mut downloads, id, now) = (Downloads::default(), Uuid::from_u128(1), Instant::ZERO);
        assert_eq!(downloads.chunk(now, request(id, 0)), Err(Error::SnapshotGone));
        begin(&mut downloads, now, 1).unwrap();
        let first = downloads.chunk(now, request(id, 0)).unwrap();
        assert_eq!(downloads.chunk(now, request(id, 0)).as_ref(), Ok(&first));
        assert_eq!(downloads.chunk(now, request(id, 2)), Err(Error::SnapshotGone));
        let mut number = 1;
        while !downloads.chunk(now, request(id, number)).unwrap().is_last {
            number += 1;
        }
        assert_eq!(downloads.chunk(now, request(id, number + 1)), Err(Error::SnapshotGone));
        assert_eq!(downloads.chunk(now, request(id, 0)), Err(Error::SnapshotGone), "{number} pieces");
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
        while !downloads.chunk(later, request(Uuid::from_u128(3), number)).unwrap().is_last {
            number += 1;
        }
        assert!(begin(&mut downloads, later, 99).unwrap().is_some());
        assert_eq!(downloads.poll_timeout(), Some(now + IDLE_TIMEOUT));
        assert_eq!(downloads.drop_idle(now + IDLE_TIMEOUT).len(), MAX_DOWNLOADS - 1);
        assert_eq!(downloads.poll_timeout(), Some(later + IDLE_TIMEOUT));
    }
}

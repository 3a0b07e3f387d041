//! Restores the store from an uploaded backup image. A restore takes several steps, and each step is a log command. See
//! [`Request::Restore`](crate::api::snapshot::Request::Restore).
//!
//! The uploaded chunks are kept in the replicated state until the last step, so raft snapshots include them. A server
//! can therefore install a raft snapshot in the middle of a restore, and still apply the next step like all other
//! servers.
//!
//! Each server decodes the chunks as they arrive. This rejects a bad chunk immediately, and keeps the last step cheap.
//! The decoder can repeat the uploaded bytes from the decoded rows, so a server does not hold both.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use imbl::OrdMap;
use uuid::Uuid;

use super::image::{Damaged, Decoder};
use super::table::after;
use super::{Applied, Provenance, Store, StoreChange, legacy};
use crate::api::snapshot::{Step, generation_of};
use crate::api::storage::Sizes;
use crate::api::{Error, Response};
use crate::id::Index;
use crate::protocol::Protocol;
use crate::time::Duration;

/// The upper limit for the index of a snapshot that is restored. Later writes get higher indexes, so the limit leaves
/// room for them in 64 bits.
const MAX_INDEX: Index = Index(1 << 62);

const OVERTAKEN: &str =
    "the snapshot was not restored, because another restore has completed since this one was requested";

/// A decoder for a snapshot image that will replace the store's state. It is also used to check whether a restore would
/// succeed.
#[derive(Clone, Debug)]
pub struct Candidate(Decoder);

impl Default for Candidate {
    fn default() -> Self {
        Self(Decoder::without_staging())
    }
}

impl Candidate {
    /// Decodes the next bytes of the image. The input may be split at any offset.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid continuation of the image.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), Damaged> {
        self.0.feed(bytes)
    }

    /// Makes the decoder reject images from protocol versions newer than `newest`.
    pub fn limit(&mut self, newest: Protocol) {
        self.0.limit(newest);
    }

    /// Returns which cluster the image belongs to, judging by the chunks read so far.
    #[must_use]
    pub fn provenance(&self) -> Provenance {
        Provenance::from_meta(self.0.meta()).with_rows_of(self.0.store())
    }

    /// Returns the decoded store after the whole image has been read.
    ///
    /// # Errors
    /// Fails if the image is incomplete or invalid, or if its index is too large.
    pub fn finish(self) -> Result<Store, String> {
        let (_, image) = self.0.finish().map_err(|damaged| damaged.to_string())?;
        match image.visible_index() {
            index if index >= MAX_INDEX => {
                Err(format!("the snapshot's index {index} is too large: it must be below 2^62"))
            }
            _ => Ok(image),
        }
    }
}

/// A restore in progress. Invariant: `candidate` has decoded all chunks, in order and without an error.
#[derive(Clone)]
pub(super) struct Staging {
    id: Uuid,
    /// The range of the image that each uploaded chunk holds.
    chunks: OrdMap<u32, Range<u64>>,
    /// The log index of the last step.
    last_step: Index,
    candidate: Arc<Candidate>,
}

/// The sizes of an unfinished restore in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StagedSizes {
    /// The length of the uploaded chunks.
    pub(crate) uploaded: u64,
    /// The estimated memory of the decoded tables.
    pub(crate) decoded: Sizes,
    /// The estimated memory of the decoded tables, and of the uploaded bytes that are kept beside them.
    pub(crate) held: u64,
}

impl Staging {
    /// Creates a restore that has no chunks yet.
    pub(super) fn new(id: Uuid, last_step: Index) -> Self {
        let candidate = Arc::new(Candidate(Decoder::without_staging().with_transcript()));
        Self { id, chunks: OrdMap::new(), last_step, candidate }
    }

    /// Adds the next chunk of the snapshot being restored. The snapshot may not require a protocol version newer than
    /// `active`. Without this limit, servers of different releases would disagree about whether the snapshot is valid.
    ///
    /// # Errors
    /// Fails if the chunk is not a valid continuation of the snapshot.
    pub(super) fn push(&mut self, bytes: &[u8], active: Protocol) -> Result<(), Damaged> {
        let candidate = Arc::make_mut(&mut self.candidate);
        candidate.limit(active);
        candidate.feed(bytes)?;
        let start = self.uploaded_bytes();
        self.chunks.insert(self.pieces(), start..start + bytes.len() as u64);
        Ok(())
    }

    fn uploaded_bytes(&self) -> u64 {
        self.chunks.get_max().map_or(0, |(_, range)| range.end)
    }

    /// Returns the estimated memory of the decoded tables, and of the uploaded bytes that are kept beside them.
    pub(super) fn size(&self) -> u64 {
        self.candidate.0.held_bytes() + self.candidate.0.store().stored_bytes()
    }

    /// Returns the ID of the restore.
    pub(super) fn id(&self) -> Uuid {
        self.id
    }

    /// Returns the log index of the most recent step of this unfinished restore.
    pub(super) fn last_step(&self) -> Index {
        self.last_step
    }

    /// Returns the number of chunks.
    pub(super) fn pieces(&self) -> u32 {
        u32::try_from(self.chunks.len()).unwrap_or(u32::MAX)
    }

    /// Returns the chunks after `number`, or all chunks if `number` is `None`.
    pub(super) fn chunks_after(&self, number: Option<u32>) -> impl Iterator<Item = (u32, Vec<u8>)> {
        after(&self.chunks, number.as_ref()).map(|(number, range)| (*number, self.candidate.0.input(range.clone())))
    }

    fn is_last(&self, number: u32, bytes: &[u8]) -> bool {
        let last = self.chunks.get_max().filter(|(last, _)| *last == number);
        last.is_some_and(|(_, range)| self.candidate.0.input(range.clone()) == bytes)
    }
}

/// Compares only the chunks, because the state of `candidate` is derived from them.
impl PartialEq for Staging {
    fn eq(&self, other: &Self) -> bool {
        (self.id, self.last_step) == (other.id, other.last_step) && self.chunks_after(None).eq(other.chunks_after(None))
    }
}

impl Eq for Staging {}

impl fmt::Debug for Staging {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Staging({} pieces={} last_step={})", self.id, self.pieces(), self.last_step)
    }
}

/// Returns the index above which a rebuilt cluster continues at `time_of_day`. No cluster commits an entry per
/// microsecond, so the result exceeds the lost cluster's indexes. It stays below 2^53 until the year 2255.
pub(crate) fn index_at(time_of_day: Duration) -> Index {
    Index(u64::try_from(time_of_day.as_micros()).unwrap_or(u64::MAX).min(MAX_INDEX.0 / 2))
}

impl Store {
    /// Returns the store without the results of forwarded writes and the chunks of an unfinished restore. A restore
    /// ignores both, and both can hold values that have been purged since.
    pub(crate) fn without_work_in_progress(self) -> Self {
        Self { results: super::results::WriteResults::default(), staging: None, ..self }
    }

    /// Returns the store after the first log entry of a cluster that starts from `image`. That entry acts like a restore
    /// with this `id`, at a visible index above `min_index`. Returns `None` if an index is too large.
    pub(crate) fn bootstrapped(id: Uuid, image: Self, min_index: Index) -> Option<Self> {
        if image.visible_index().max(min_index) >= MAX_INDEX {
            return None;
        }
        let protocol = image.protocol.max(legacy::OLDEST_BOOTSTRAPPED);
        let mut store = Self { applied: Index(1), shift: min_index.0, protocol, ..Self::default() };
        let enrollment = image.enrollment().map(|table| Arc::new(table.without_join_tokens()));
        store.replace_with_image(id, image, min_index);
        store.enrollment = enrollment;
        Some(store)
    }

    /// Returns whether a row with this create index comes from the snapshot that the cluster started from.
    pub(crate) fn is_from_bootstrap(&self, create_index: Index) -> bool {
        create_index < self.restored_at && self.began_with_snapshot()
    }

    /// Returns whether the cluster started from a snapshot, and has restored no other since.
    #[must_use]
    pub fn began_with_snapshot(&self) -> bool {
        self.restored_at.0.checked_sub(1) == Some(self.shift)
    }

    /// Returns the restore in progress as `(ID, number of chunks, log index of the last step)`. The index is a raw log
    /// index, not a visible index. The caller can treat a restore as abandoned, and abort it, if it makes no progress
    /// for a long time.
    #[must_use]
    pub fn restoring(&self) -> Option<(Uuid, u32, Index)> {
        self.staging.as_ref().map(|staging| (staging.id, staging.pieces(), staging.last_step))
    }

    /// Returns the sizes of the restore `id`, if it is in progress.
    pub(crate) fn staged_sizes(&self, id: Uuid) -> Option<StagedSizes> {
        let staging = self.staging.as_ref().filter(|staging| staging.id == id)?;
        let decoded = staging.candidate.0.store().size_bounds();
        Some(StagedSizes { uploaded: staging.uploaded_bytes(), decoded, held: staging.size() })
    }

    /// Returns what the restore `id` has decoded so far, if it is in progress.
    pub(crate) fn staged(&self, id: Uuid) -> Option<&Self> {
        self.staging.as_ref().filter(|staging| staging.id == id).map(|staging| staging.candidate.0.store())
    }

    /// Returns which cluster the image of the restore `id` belongs to, if exactly `pieces` chunks have been uploaded.
    pub(crate) fn staged_provenance(&self, id: Uuid, pieces: u32) -> Option<Provenance> {
        let staging = self.staging.as_ref().filter(|staging| staging.id == id && staging.pieces() == pieces)?;
        staging.candidate.0.is_complete().then(|| staging.candidate.provenance())
    }

    /// Returns whether the image that is being restored contains key history.
    pub(crate) fn is_restoring_history(&self) -> bool {
        self.staging.as_ref().is_some_and(|staging| staging.candidate.0.store().has_history())
    }

    pub(super) fn apply_restore(&mut self, id: Uuid, step: Step) -> Applied {
        let mut changes = Vec::new();
        let is_overtaken = generation_of(id).is_some_and(|seen| seen < self.restored_at);
        let done = match step {
            // This restore has already completed, so the step is a delayed duplicate from a retry. Applying the steps
            // again would undo all writes since the restore.
            _ if self.restored == Some(id) && legacy::ignores_repeated_restore(self.protocol) => Ok(()),
            _ if is_overtaken && legacy::checks_restore_condition(self.protocol) => {
                Err(Error::Invalid(OVERTAKEN.to_owned()))
            }
            Step::Piece { number, bytes } => self.stage(id, number, &bytes),
            Step::Finish { pieces } => self.finish_restore(id, pieces, Index(0), &mut changes),
            Step::Rebuild { pieces, min_index } => self.finish_restore(id, pieces, min_index, &mut changes),
            Step::Abort => {
                self.staging.take_if(|staging| staging.id == id);
                Ok(())
            }
        };
        Applied { response: done.map(|()| Response::Done(true)), touched: changes }
    }

    fn stage(&mut self, id: Uuid, number: u32, bytes: &[u8]) -> Result<(), Error> {
        let index = self.applied;
        if let Some(staging) = self.staging.as_mut().filter(|staging| staging.id == id) {
            if staging.is_last(number, bytes) {
                // The client retried because the first response was lost.
                staging.last_step = index;
                return Ok(());
            }
            if number > 0 && number == staging.pieces() {
                staging.last_step = index;
                let staged = staging.push(bytes, self.protocol);
                return self.abort_if_damaged(staged);
            }
        }
        if number > 0 {
            return Err(Error::RestoreInterrupted);
        }
        let mut staging = Staging::new(id, index);
        let staged = staging.push(bytes, self.protocol);
        self.staging = Some(staging);
        self.abort_if_damaged(staged)
    }

    fn finish_restore(
        &mut self,
        id: Uuid,
        pieces: u32,
        min_index: Index,
        changes: &mut Vec<StoreChange>,
    ) -> Result<(), Error> {
        let Some(staging) = self.staging.take_if(|staging| staging.id == id && staging.pieces() == pieces) else {
            // If this restore has already completed, the step is a retry.
            return if self.restored == Some(id) { Ok(()) } else { Err(Error::RestoreInterrupted) };
        };
        // Repeating the chunks checks that no later row has changed the rows of an earlier chunk.
        debug_assert_eq!(
            staging.chunks_after(None).map(|(_, it)| it.len() as u64).sum::<u64>(),
            staging.uploaded_bytes()
        );
        let origin = Provenance::from_meta(staging.candidate.0.meta()).origin;
        let mut image = Arc::unwrap_or_clone(staging.candidate).finish().map_err(Error::MalformedImage)?;
        image.add_ancestors(origin.and_then(|origin| origin.id));
        self.replace_with_image(id, image, min_index.min(MAX_INDEX));
        changes.push(StoreChange::Everything);
        Ok(())
    }

    /// Aborts the restore if its latest chunk is corrupt.
    fn abort_if_damaged(&mut self, staged: Result<(), Damaged>) -> Result<(), Error> {
        staged.map_err(|damaged| {
            self.staging = None;
            malformed(damaged)
        })
    }

    /// Replaces the store's contents with `image`, a store decoded from a snapshot. The position in the raft log does
    /// not change. [`crate::store`] explains how a restore affects the indexes that clients see.
    fn replace_with_image(&mut self, id: Uuid, image: Self, min_index: Index) {
        self.suspend_quota_at_restore(&image);
        let image_index = image.visible_index();
        let Self {
            applied: _,
            shift: _,
            restored_at: _,
            restored: _,
            ancestors,
            staging: _,
            kv,
            history,
            catalog,
            sessions,
            queries,
            tokens,
            enrollment: saved_enrollment,
            autopilot,
            // Keep the active version, which all servers of this cluster support.
            protocol: _,
            // Keep the results of this log's writes, which agents may still ask for.
            results: _,
            // Keep the epochs, which describe this log.
            epochs: _,
            quota_grace: _,
            predates_soft_limits: _,
        } = image;
        // Only a rebuild inherits. Otherwise, one confirmed restore would confirm all later ones from that cluster.
        if legacy::records_ancestors(self.protocol) && !self.has_data() {
            self.add_ancestors(ancestors);
        }
        self.shift = self.shift.max(image_index.max(min_index).next().0.saturating_sub(self.applied.0));
        let at = self.visible_index();
        let former = std::mem::replace(&mut self.kv, kv.restored(at));
        if legacy::restore_keeps_lock_delays(self.protocol) {
            self.kv.inherit_delays(at, &former, self.sessions.iter().map(|session| &**session));
        }
        self.history = history.restored(image_index, at, &self.history);
        self.catalog = catalog.into_inner().restored(at).into();
        self.sessions = sessions.restored(at);
        self.queries = queries.restored(at);
        let mut tokens = tokens.into_inner().restored(at, &self.tokens, self.protocol);
        // Keep the authorities and machines, because the servers have the keys of no other authority.
        if let Some(running) = &mut self.enrollment {
            running.keep_tokens(&self.tokens, saved_enrollment.as_deref(), &mut tokens);
            *running = Arc::new(running.without_join_tokens());
        }
        self.tokens = tokens.into();
        self.autopilot = autopilot;
        self.restored_at = at;
        self.restored = Some(id);
        self.staging = None;
    }
}

#[expect(clippy::needless_pass_by_value, reason = "map_err passes the error by value")]
fn malformed(damaged: Damaged) -> Error {
    Error::MalformedImage(damaged.to_string())
}

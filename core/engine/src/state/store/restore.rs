//! Restoration of an image, in steps that are commands in the log: see
//! [`Request::Restore`](crate::api::snapshot::Request::Restore).
//!
//! The pieces are part of the replicated state until the last step: a server that installs a snapshot midway answers
//! the next step as all others do. Beside them each server has what it decoded so far, so that a bad piece is rejected
//! when it comes, and the last step costs little.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;
use uuid::Uuid;

use super::image::{Damaged, Decoder};
use super::table::after;
use super::{Applied, Store, StoreChange};
use crate::api::snapshot::{Step, generation_of};
use crate::api::{Error, Response};
use crate::id::Index;
use crate::protocol::Protocol;

/// The limit of an image's index. A restored index raises all later ones, and there is none to spare beyond 64 bits.
const MAX_INDEX: Index = Index(1 << 62);

const OVERTAKEN: &str =
    "the snapshot was not restored, because another restore has completed since this one was requested";

/// An image that is to replace the state of a store. Every restoration reads its image by this type, and whoever only wants to
/// know whether one would succeed does, too.
#[derive(Clone, Debug)]
pub struct Candidate(Decoder);

impl Default for Candidate {
    fn default() -> Self {
        Self(Decoder::without_staging())
    }
}

impl Candidate {
    /// Reads the next bytes, which may be split anywhere.
    ///
    /// # Errors
    /// Fails if the bytes are no continuation of the image.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), Damaged> {
        self.0.feed(bytes)
    }

    /// Refuses an image that is of a newer version of the protocol than this one.
    pub fn limit(&mut self, newest: Protocol) {
        self.0.limit(newest);
    }

    /// Returns the state once all of it was read.
    ///
    /// # Errors
    /// Returns the reason why it can be that of no store.
    pub fn finish(self) -> Result<Store, String> {
        let (_, image) = self.0.finish().map_err(|damaged| damaged.to_string())?;
        match image.visible_index() {
            index if index >= MAX_INDEX => Err(format!("the snapshot's index {index} is too large")),
            _ => Ok(image),
        }
    }
}

/// A restoration in progress. Invariant: `candidate` has read `pieces`, in order and without an error.
#[derive(Clone)]
pub(super) struct Staging {
    id: Uuid,
    pieces: OrdMap<u32, Bytes>,
    /// The log index of the last step.
    last_step: Index,
    candidate: Arc<Candidate>,
}

impl Staging {
    /// Returns a restoration without pieces.
    pub(super) fn new(id: Uuid, last_step: Index) -> Self {
        Self { id, pieces: OrdMap::new(), last_step, candidate: Arc::default() }
    }

    /// Adds the next piece. The image may not be newer than what is `in_force`, or servers of different builds would disagree on it.
    ///
    /// # Errors
    /// Fails if the piece is no continuation of the image.
    pub(super) fn push(&mut self, bytes: Bytes, in_force: Protocol) -> Result<(), Damaged> {
        let candidate = Arc::make_mut(&mut self.candidate);
        candidate.limit(in_force);
        candidate.feed(&bytes)?;
        self.pieces.insert(self.pieces(), bytes);
        Ok(())
    }

    /// Returns the ID of the restoration.
    pub(super) fn id(&self) -> Uuid {
        self.id
    }

    /// Returns the log index of the last step.
    pub(super) fn last_step(&self) -> Index {
        self.last_step
    }

    /// Returns the number of pieces.
    pub(super) fn pieces(&self) -> u32 {
        u32::try_from(self.pieces.len()).unwrap_or(u32::MAX)
    }

    /// Returns the pieces after this number; without one, all pieces.
    pub(super) fn after(&self, number: Option<u32>) -> impl Iterator<Item = (&u32, &Bytes)> {
        after(&self.pieces, number.as_ref())
    }

    fn is_last(&self, number: u32, bytes: &Bytes) -> bool {
        number.checked_add(1) == Some(self.pieces()) && self.pieces.get(&number) == Some(bytes)
    }
}

/// Compares the pieces but not the candidate, whose state follows from them.
impl PartialEq for Staging {
    fn eq(&self, other: &Self) -> bool {
        (self.id, self.last_step, &self.pieces) == (other.id, other.last_step, &other.pieces)
    }
}

impl Eq for Staging {}

impl fmt::Debug for Staging {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Staging({} pieces={} last_step={})", self.id, self.pieces(), self.last_step)
    }
}

impl Store {
    /// Returns the restoration in progress: its ID, the number of its pieces, and the log index (not an index that
    /// clients see) of its last step. One that does not move for long was abandoned, and can be aborted.
    #[must_use]
    pub fn restoring(&self) -> Option<(Uuid, u32, Index)> {
        self.staging.as_ref().map(|staging| (staging.id, staging.pieces(), staging.last_step))
    }

    /// Returns whether the image of the restoration in progress has key history.
    pub(crate) fn is_restoring_history(&self) -> bool {
        self.staging.as_ref().is_some_and(|staging| staging.candidate.0.has_history())
    }

    pub(super) fn apply_restore(&mut self, id: Uuid, step: Step) -> Applied {
        let mut changes = Vec::new();
        let done = match step {
            // These are late copies of steps that were repeated. Carried out again, they would undo all writes since.
            _ if self.restored == Some(id) && self.protocol >= Protocol::V9 => Ok(()),
            _ if self.protocol >= Protocol::V10 && generation_of(id).is_some_and(|seen| seen < self.restored_at) => {
                Err(Error::Invalid(OVERTAKEN.to_owned()))
            }
            Step::Piece { number, bytes } => self.stage(id, number, bytes),
            Step::Finish { pieces } => self.finish_restore(id, pieces, &mut changes),
            Step::Abort => {
                self.staging.take_if(|staging| staging.id == id);
                Ok(())
            }
        };
        Applied { response: done.map(|()| Response::Done(true)), touched: changes }
    }

    fn stage(&mut self, id: Uuid, number: u32, bytes: Bytes) -> Result<(), Error> {
        let index = self.applied;
        if let Some(staging) = self.staging.as_mut().filter(|staging| staging.id == id) {
            if staging.is_last(number, &bytes) {
                // The client retried, as the first answer was lost.
                staging.last_step = index;
                return Ok(());
            }
            if number > 0 && number == staging.pieces() {
                staging.last_step = index;
                let staged = staging.push(bytes, self.protocol);
                return self.unless_damaged(staged);
            }
        }
        if number > 0 {
            return Err(Error::RestoreInterrupted);
        }
        let mut staging = Staging::new(id, index);
        let staged = staging.push(bytes, self.protocol);
        self.staging = Some(staging);
        self.unless_damaged(staged)
    }

    fn finish_restore(&mut self, id: Uuid, pieces: u32, changes: &mut Vec<StoreChange>) -> Result<(), Error> {
        let Some(staging) = self.staging.take_if(|staging| staging.id == id && staging.pieces() == pieces) else {
            // The client retried, if the restoration has taken place already.
            return if self.restored == Some(id) { Ok(()) } else { Err(Error::RestoreInterrupted) };
        };
        let image = Arc::unwrap_or_clone(staging.candidate).finish().map_err(Error::MalformedImage)?;
        self.become_image(id, image);
        changes.push(StoreChange::Everything);
        Ok(())
    }

    /// Drops a restoration whose last piece is damaged.
    fn unless_damaged(&mut self, staged: Result<(), Damaged>) -> Result<(), Error> {
        staged.map_err(|damaged| {
            self.staging = None;
            malformed(damaged)
        })
    }

    /// Replaces everything with the content of `image`, except the position in the log. The page of [`crate::store`]
    /// explains what happens to the indexes.
    fn become_image(&mut self, id: Uuid, image: Self) {
        let image_index = image.visible_index();
        let Self {
            applied: _,
            shift: _,
            restored_at: _,
            restored: _,
            staging: _,
            kv,
            history,
            catalog,
            sessions,
            queries,
            tokens,
            autopilot,
            // All servers know what is in force here.
            protocol: _,
        } = image;
        self.shift = self.shift.max(image_index.next().0.saturating_sub(self.applied.0));
        let at = self.visible_index();
        let former = std::mem::replace(&mut self.kv, kv.restored(at));
        if self.protocol >= Protocol::V10 {
            self.kv.inherit_delays(at, &former, self.sessions.iter().map(|session| &**session));
        }
        self.history = history.restored(image_index, at, &self.history);
        self.catalog = catalog.restored(at);
        self.sessions = sessions.restored(at);
        self.queries = queries.restored(at);
        self.tokens = tokens.restored(at, &self.tokens, self.protocol);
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

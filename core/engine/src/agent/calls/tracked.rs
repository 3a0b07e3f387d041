//! The state of the writes that have a [`WriteId`]. `serving/settle.rs` describes the protocol.

use std::collections::BTreeSet;

use crate::api::{Error, Reply};
use crate::error::CommitFailure;
use crate::peers::link::{Verdict, WriteId, WriteNote};
use crate::rng::Rng;

/// An open call's write ID and progress.
#[derive(Clone, Debug)]
pub(crate) struct Tracked {
    pub(crate) id: WriteId,
    /// Whether the call only asks for the outcome of an earlier attempt.
    pub(crate) is_settling: bool,
    /// The verdict that accompanies the call's next reply.
    pub(crate) verdict: Option<Verdict>,
    /// Whether this agent has assigned the ID.
    is_own: bool,
    /// The call's datacenter before it began to settle. Settling can visit several datacenters.
    pub(crate) datacenter: Option<String>,
    /// The leader's last reason for not committing a settlement.
    pub(crate) commit_failure: Option<Box<CommitFailure>>,
}

impl Tracked {
    pub(crate) const fn new(id: WriteId, is_own: bool) -> Self {
        Self { id, is_settling: false, verdict: None, is_own, datacenter: None, commit_failure: None }
    }

    /// Returns the state of a call that has arrived with this note.
    pub(crate) fn received(note: WriteNote) -> Option<Self> {
        match note {
            WriteNote::Apply(id) => Some(Self::new(id, false)),
            WriteNote::Settle(id) => Some(Self { is_settling: true, ..Self::new(id, false) }),
            WriteNote::Verdict(_) => None,
        }
    }

    pub(crate) const fn note(&self) -> WriteNote {
        if self.is_settling { WriteNote::Settle(self.id) } else { WriteNote::Apply(self.id) }
    }

    pub(crate) const fn is_own(&self) -> bool {
        self.is_own
    }

    /// Returns whether this agent must continue with the write instead of passing `reply` to the caller.
    pub(crate) fn withholds(&self, reply: &Reply) -> bool {
        self.is_own()
            && match (self.verdict, reply) {
                (Some(verdict), _) => verdict != Verdict::Final,
                // Without a verdict, the reply says nothing about the earlier attempt.
                (None, _) if self.is_settling => true,
                // This leader could not commit a settlement either, and the error names the cause.
                (None, Err(Error::CannotCommit { .. }) | Ok(_)) => false,
                (None, Err(error)) => error.is_outcome_unknown(),
            }
    }

    /// Remembers the cause in a withheld reply, for the error that the caller gets if no settlement succeeds.
    pub(crate) fn note_withheld(&mut self, reply: Reply) {
        if let Err(Error::CannotCommit { cause, .. }) = reply {
            self.commit_failure = Some(Box::new(cause));
        }
    }
}

/// The source of this agent's write IDs.
#[derive(Debug, Default)]
pub(crate) struct WriteIds {
    secret: Option<u64>,
    last: u64,
    /// The writer and number of each open write.
    open: BTreeSet<(u64, u64)>,
}

impl WriteIds {
    /// Returns a new ID for a write to the datacenter with this tag.
    pub(crate) fn assign(&mut self, datacenter: u32, rng: &mut Rng) -> WriteId {
        // Each datacenter has its own writer, so that a slow one does not keep results alive in the others.
        let writer = *self.secret.get_or_insert_with(|| rng.u64()) ^ u64::from(datacenter);
        self.last += 1;
        self.open.insert((writer, self.last));
        let &(_, oldest) = self.open.range((writer, 0)..).next().expect("the new write is open");
        WriteId { writer, number: self.last, oldest }
    }

    pub(crate) fn release(&mut self, id: WriteId) {
        self.open.remove(&(id.writer, id.number));
    }

    /// Panics unless exactly these IDs have been assigned and not released.
    pub(super) fn assert_holds(&self, ids: impl Iterator<Item = WriteId>) {
        let expected: BTreeSet<_> = ids.map(|id| (id.writer, id.number)).collect();
        assert_eq!(self.open, expected, "the write IDs in use differ from those of the open writes");
    }
}

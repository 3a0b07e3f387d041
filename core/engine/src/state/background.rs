//! Work that takes too long for the agent's thread: reads of many rows, encoding, decoding and freeing their results,
//! and building key history.
//!
//! A read runs on a clone of the store, with the same functions that the agent calls for a short read. The outcome
//! depends only on the task, so the driver may run a task on any thread and at any time.

use std::any::Any;
use std::sync::Arc;

use super::changes::{self, Journal, Source};
use super::store::history::Checkpoint;
use super::store::{QueryResult, Store};
use super::view::read::{Evaluation, IfUnchanged, Reader, evaluate};
use crate::api::changes::{Batch, Scope};
use crate::api::refined::Refinement;
use crate::api::{self, Error, ReadMeta, Reply, Request};
use crate::id::{Index, Ticket};
use crate::peers::{layout, reply_size};
use crate::rules::acl::Authority;

/// A computation without I/O that the driver runs outside the agent's thread.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BackgroundTask(Work);

#[derive(Clone, Debug)]
enum Work {
    Table(Box<TableRead>),
    Changes(Box<ChangesRead>),
    History(Checkpoint),
    Encode(Box<Reply>, usize),
    Decode(Ticket, u64, Vec<u8>),
    Free(Arc<dyn Any + Send + Sync>),
}

/// The result of a read that ran as a [`BackgroundTask`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ReadOutcome(pub(crate) Box<Outcome>);

/// The contents of a [`ReadOutcome`].
#[derive(Clone, Debug)]
pub(crate) enum Outcome {
    Read(Evaluated),
    Encoded(layout::Rope),
    /// The reply that a transfer has delivered, or `None` if it is invalid.
    Decoded {
        ticket: Ticket,
        transfer: u64,
        reply: Option<Reply>,
    },
}

/// The result of a read of the store.
#[derive(Clone, Debug)]
pub(crate) enum Evaluated {
    /// The evaluation of a table read. The second field holds the unfiltered result if [`TableRead::others_wait`] was
    /// set.
    Table(Evaluation, Option<Arc<QueryResult>>),
    /// The events of a change stream, with the metadata of the state that was read.
    Changes(Option<Batch>, ReadMeta),
}

impl BackgroundTask {
    /// Returns a task that drops a value.
    #[must_use]
    pub fn free(value: impl Any + Send + Sync) -> Self {
        Self(Work::Free(Arc::new(value)))
    }

    /// Returns a task that evaluates a read of the store's tables.
    pub(crate) fn table(read: TableRead) -> Self {
        Self(Work::Table(Box::new(read)))
    }

    /// Returns a task that searches the store for the next events of a change stream.
    pub(crate) fn changes(source: &Source<'_>, request: &api::changes::Request, meta: ReadMeta) -> Self {
        Self(Work::Changes(Box::new(ChangesRead {
            store: source.store.clone(),
            journal: source.journal.clone(),
            request: request.clone(),
            authority: source.authority.clone(),
            scope: source.scope,
            rules_changed: source.rules_changed,
            batch_bytes: source.batch_bytes,
            meta,
        })))
    }

    /// Returns a task that builds a checkpoint of key history.
    pub(crate) const fn history(checkpoint: Checkpoint) -> Self {
        Self(Work::History(checkpoint))
    }

    /// Returns a task that runs [`layout::encode_rope`].
    pub(crate) fn encode(reply: Reply, own_bytes: usize) -> Self {
        Self(Work::Encode(Box::new(reply), own_bytes))
    }

    /// Returns a task that decodes a downloaded reply.
    pub(crate) const fn decode(ticket: Ticket, transfer: u64, bytes: Vec<u8>) -> Self {
        Self(Work::Decode(ticket, transfer, bytes))
    }

    /// Runs the task. Returns the outcome, or `None` if the agent does not wait for this kind of task.
    #[must_use]
    pub fn run(self) -> Option<ReadOutcome> {
        let outcome = match self.0 {
            Work::Table(read) => Outcome::Read(read.run()),
            Work::Changes(read) => Outcome::Read(read.run()),
            Work::Encode(reply, own_bytes) => Outcome::Encoded(layout::encode_rope(&reply, own_bytes)),
            Work::Decode(ticket, transfer, bytes) => {
                Outcome::Decoded { ticket, transfer, reply: layout::decode_reply(&bytes) }
            }
            Work::History(checkpoint) => {
                checkpoint.build();
                return None;
            }
            Work::Free(value) => {
                drop(value);
                return None;
            }
        };
        Some(ReadOutcome(Box::new(outcome)))
    }
}

/// An owned copy of the arguments of [`evaluate`].
#[derive(Clone, Debug)]
pub(crate) struct TableRead {
    pub(crate) store: Store,
    pub(crate) authority: Authority,
    pub(crate) secret: String,
    pub(crate) refinement: Option<Refinement>,
    pub(crate) quota: Option<api::storage::Quota>,
    pub(crate) request: Request,
    pub(crate) meta: ReadMeta,
    pub(crate) if_unchanged: IfUnchanged,
    /// The result of an identical request, if that result is still current.
    pub(crate) shared: Option<Arc<QueryResult>>,
    /// Whether other queued reads could use the result.
    pub(crate) others_wait: bool,
    /// Whether the reply goes to another agent, and must fit into a message.
    pub(crate) is_forwarded: bool,
}

impl TableRead {
    fn run(&self) -> Evaluated {
        let reader = Reader {
            authority: &self.authority,
            secret: &self.secret,
            refinement: self.refinement.as_ref(),
            quota: self.quota,
        };
        let mut fresh = None;
        let mut evaluation = evaluate(&self.store, reader, &self.request, self.meta, self.if_unchanged, |query| {
            if let Some(shared) = &self.shared {
                return Some(reuse(shared, &self.store, &self.request));
            }
            let result = self.store.read(query)?;
            fresh = self.others_wait.then(|| Arc::new(result.clone()));
            Some(result)
        });
        if let Evaluation::Answer(reply) = &mut evaluation
            && let Err(error) = self.trim(reply)
        {
            *reply = Err(error);
        }
        Evaluated::Table(evaluation, fresh)
    }

    /// Applies the request's filter and the reply size limit, so that the discarded rows are freed on the background
    /// thread. The agent's thread later applies both again, as it does for every reply, but finds nothing left to
    /// discard.
    fn trim(&self, reply: &mut Reply) -> Result<(), Error> {
        if let (Some(refinement), Ok(response)) = (&self.refinement, &mut *reply) {
            refinement.filter(response)?;
        }
        if self.is_forwarded { reply_size::check(reply).map(drop) } else { Ok(()) }
    }
}

/// Copies the result of an earlier, identical request. The caller must ensure that no change to the store has affected
/// the result since then.
pub(crate) fn reuse(result: &QueryResult, store: &Store, request: &Request) -> QueryResult {
    let mut answer = result.clone();
    if answer.is_empty() && matches!(request, Request::Kv(_)) {
        // An empty result carries the index of the last change to any key, and that index must not go backwards.
        answer.index = answer.index.max(store.kv_changed()).max(Index(1));
    }
    answer
}

/// A read of a change stream. It holds the request and an owned copy of its [`Source`].
#[derive(Clone, Debug)]
struct ChangesRead {
    store: Store,
    journal: Journal,
    request: api::changes::Request,
    authority: Authority,
    scope: Scope,
    rules_changed: Index,
    batch_bytes: usize,
    meta: ReadMeta,
}

impl ChangesRead {
    fn run(&self) -> Evaluated {
        let source = Source {
            store: &self.store,
            journal: &self.journal,
            selection: &self.request.selection,
            authority: &self.authority,
            scope: self.scope,
            rules_changed: self.rules_changed,
            batch_bytes: self.batch_bytes,
        };
        Evaluated::Changes(changes::read(&source, &self.request, true), self.meta)
    }
}

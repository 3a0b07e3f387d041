//! The history of key-value operations: the clients' requests and responses, with their simulated times. Some checkers
//! rely only on this history.

use bytes::{BufMut, Bytes, BytesMut};
use lictor_core::api::kv::{self, PutMode, Request};
use lictor_core::api::{self, Class, Consistency, Error, Response};
use lictor_core::id::Index;
use lictor_core::time::{Duration, Instant};

pub(crate) use crate::world::event_log::request::of_keys as describe;
use crate::world::event_log::response::response;
pub(crate) use crate::world::event_log::writer_of;
use crate::world::stats::Stats;

/// The index of an operation in the history. A written value starts with this index, so values are unique and identify
/// their writer.
pub(crate) type OpId = usize;

/// A key-value operation in the history.
#[derive(Clone, Debug)]
pub(crate) struct Op {
    pub(crate) client: usize,
    pub(crate) host: usize,
    /// The generation of the agent process that received the operation. The generation changes with each restart.
    pub(crate) generation: u64,
    pub(crate) request: Request,
    pub(crate) invoked: Instant,
    /// The time at which the call reached the agent. `None` if the call has not arrived yet. Also `None` if the call
    /// bypassed the agent because it was answered from the agent's read-only `View`.
    pub(crate) fed: Option<Instant>,
    /// The highest index that any client had received before the operation began.
    pub(crate) floor: Index,
    pub(crate) end: Option<(Instant, Outcome)>,
}

/// How an operation ended for its client.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The client received a response.
    Answer(Response),
    /// The client received a definite error, which guarantees that the operation will never take effect.
    Refused(Error),
    /// The call ended with an ambiguous error, a broken connection or a client timeout. A write may take effect at any
    /// time after its invocation, or never.
    Unknown(&'static str),
}

impl Op {
    /// Returns how long the client asked to block, or `None` for writes and for reads that do not block.
    pub(crate) fn blocks(&self) -> Option<Duration> {
        blocks(&self.request)
    }

    pub(crate) fn is_write(&self) -> bool {
        read_options(&self.request).is_none()
    }

    /// Returns whether the operation is an acknowledged write.
    pub(crate) fn has_written(&self) -> bool {
        matches!(self.end, Some((_, Outcome::Answer(Response::Done(true)))))
    }

    /// Returns whether the operation reads or writes this key.
    pub(crate) fn concerns(&self, key: &[u8]) -> bool {
        concerns(&self.request, key)
    }
}

/// Returns how long a request may block, or `None` for writes and for reads that do not block.
pub(crate) fn blocks(request: &Request) -> Option<Duration> {
    let read = read_options(request)?;
    (read.index > Index(0)).then(|| read.wait.expect("simulated clients should set a wait time on blocking queries"))
}

/// Returns whether a request reads or writes this key.
pub(crate) fn concerns(request: &Request, key: &[u8]) -> bool {
    match request {
        Request::Get { key: own, .. } | Request::Put { key: own, .. } | Request::Delete { key: own, .. } => own == key,
        Request::List { prefix, .. } | Request::Keys { prefix, .. } | Request::DeleteTree { prefix } => {
            key.starts_with(prefix)
        }
        _ => api::Request::from(request.clone()).objects().iter().any(|object| match object.class {
            Class::Prefix => key.starts_with(&object.name),
            _ => *object.name == *key,
        }),
    }
}

/// Returns the options of a read, or `None` for a write.
pub(crate) fn read_options(request: &Request) -> Option<&lictor_core::api::ReadOptions> {
    match request {
        Request::Get { read, .. } | Request::List { read, .. } | Request::Keys { read, .. } => Some(read),
        Request::GetWithTtl { read, .. } | Request::Page { read, .. } => Some(read),
        write => {
            debug_assert!(!write.is_read(), "a read has options");
            None
        }
    }
}

/// Converts the error of a write into an outcome: the write was either definitely refused, or its effect is unknown.
pub(crate) fn outcome_of_error(error: Error) -> Outcome {
    match error {
        Error::LeadershipLost => Outcome::Unknown("leadership lost"),
        Error::LeaderUnreachable | Error::DatacenterSilent(_) => Outcome::Unknown("leader unreachable"),
        Error::CannotCommit { is_in_log: true, .. } => Outcome::Unknown("not committed"),
        Error::ShuttingDown => Outcome::Unknown("shutting down"),
        refused => Outcome::Refused(refused),
    }
}

/// Returns a value that is unique to operation `op`, padded to `size` bytes.
pub(crate) fn value_of(op: OpId, size: usize) -> Bytes {
    let mut value = BytesMut::with_capacity(size.max(8));
    value.put_u64_le(op as u64);
    let padding = (op % 251) as u8;
    value.resize(size.max(8), padding);
    value.freeze()
}

/// Returns the entries in the response to a read.
pub(crate) fn entries_of(response: &Response) -> Option<&kv::Entries> {
    match response {
        Response::KvEntries(read) => Some(&read.value),
        _ => None,
    }
}

/// Returns the index in the response to a read.
pub(crate) fn index_of(response: &Response) -> Option<Index> {
    match response {
        Response::KvEntries(read) => Some(read.meta.index),
        _ => None,
    }
}

/// Describes an outcome in one line of the event log.
pub(crate) fn describe_outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Answer(answer) => response(answer),
        Outcome::Refused(error) => format!("refused: {error}"),
        Outcome::Unknown(why) => format!("unknown: {why}"),
    }
}

impl Stats {
    /// Counts an operation that completed at time `now`.
    pub(crate) fn count(&mut self, op: &Op, now: Instant, outcome: &Outcome) {
        if let Outcome::Answer(Response::Done(true)) = outcome {
            self.longest_write = self.longest_write.max(now.since(op.invoked));
        }
        let end = match outcome {
            Outcome::Answer(Response::Done(false)) => 1,
            Outcome::Answer(_) => 0,
            Outcome::Refused(_) => 2,
            Outcome::Unknown(_) => 3,
        };
        self.operations[kind(op)][end] += 1;
    }
}

/// Returns the index of this operation's counter in [`Stats::operations`](field@Stats::operations).
fn kind(op: &Op) -> usize {
    match &op.request {
        Request::Put { mode: PutMode::Cas(_), .. } => 1,
        Request::Put { mode: PutMode::Acquire(_), .. } => 10,
        Request::Put { mode: PutMode::Release(_), .. } => 11,
        Request::Put { .. } => 0,
        Request::Delete { cas: None, .. } => 2,
        Request::Delete { cas: Some(_), .. } => 3,
        Request::DeleteTree { .. } => 4,
        read => match (op.blocks().is_some(), read_options(read).map(|read| read.consistency)) {
            (true, Some(Consistency::Stale)) => 9,
            (true, _) => 8,
            (false, Some(Consistency::Stale)) => 7,
            (false, Some(Consistency::Consistent)) => 6,
            (false, _) => 5,
        },
    }
}

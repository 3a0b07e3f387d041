//! Change streams. A stream first sends the current state of the selected keys and services, and then sends each change
//! to that state.
//!
//! A stream is a sequence of reads. Each [`Request`] carries a [`Position`], and the resulting [`Batch`] contains the
//! changes after that position. The position is the stream's entire state, so any server can answer the next read.

mod copy;
mod selection;

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub(crate) use copy::{CheckChanges, Purpose, Subject, Summary};
pub(crate) use selection::KeyRange;
pub use selection::{InvalidSelection, Selection};

use super::kv::{Entries, Key};
use super::{Consistency, ReadOptions, describe, health};
use crate::id::Index;
use crate::time::Duration;

/// A read of the changes after a position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Request {
    /// The watched keys and services.
    pub selection: Arc<Selection>,
    /// The state that the client already has, or `None` for a new stream.
    pub position: Option<Position>,
    /// The consistency mode and blocking options. `read.index` controls only whether the read may block. `position`
    /// determines which changes are returned.
    pub read: ReadOptions,
    pub(crate) purpose: Purpose,
}

describe! {
    Request;
    // A copy must be denied whenever the queries that it replaces would be. Otherwise the events omit what the token
    // may not read, and `serving/changes.rs` checks the permission to list prefixes.
    "changes": Self { selection, read, purpose, .. } =>
        kind: Read(Table, read), need: purpose.copied_key(selection).map_or(Token, ReadKey),
        objects: selection.key_names().map(|name| Object::new("key-or-prefix", name))
            .chain(selection.services().iter().map(|name| Object::new("service", name)));
}

impl Request {
    /// Creates the first read of a stream, which never blocks.
    #[must_use]
    pub fn new(selection: Selection, position: Option<Position>, consistency: Consistency) -> Self {
        let read = ReadOptions { consistency, ..ReadOptions::default() };
        Self { selection: Arc::new(selection), position, read, purpose: Purpose::Stream }
    }

    /// Returns whether this read follows a batch of a stream that a client has already opened.
    pub(crate) fn continues_stream(&self) -> bool {
        self.purpose == Purpose::Stream
            && self.position.as_ref().is_some_and(|at| at.partial.is_some() || self.read.index > Index(0))
    }

    /// Updates this request to read the changes after `batch`. If nothing changes within `heartbeat`, the read returns
    /// an empty batch.
    pub fn continue_after(&mut self, batch: &Batch, heartbeat: Duration) {
        self.read.index = if batch.position.partial.is_some() { Index(0) } else { batch.position.index };
        self.read.wait = Some(heartbeat);
        self.position = Some(batch.position.clone());
    }
}

impl From<Request> for super::Request {
    fn from(request: Request) -> Self {
        Self::Changes(Box::new(request))
    }
}

/// A client's position in a change stream. The position identifies the state that the client has. Its string form is
/// the stream's cursor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub(crate) index: Index,
    /// The digests of the stream's selection, permissions and cluster, or `None` if the client supplied only an index.
    pub(crate) scope: Option<Scope>,
    /// How much of a large update the client has received, if the update is split across several batches. This field is
    /// not encoded in the cursor string.
    pub(crate) partial: Option<Partial>,
}

impl Position {
    /// Creates a stream position that holds only an index. If a client resumes from this position, the server cannot
    /// tell whether the client's selectors or token have changed.
    #[must_use]
    pub const fn of_index(index: Index) -> Self {
        Self { index, scope: None, partial: None }
    }

    /// Returns a position at `index` in the same change stream as `self`.
    #[must_use]
    pub const fn at(&self, index: Index) -> Self {
        Self { index, scope: self.scope, partial: None }
    }

    /// Returns the index of the client's state, as it is shown to clients.
    #[must_use]
    pub const fn index(&self) -> Index {
        self.index
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.scope {
            Some(Scope { selectors, permissions, cluster }) => {
                write!(f, "{}-{selectors:016x}-{permissions:016x}-{cluster:016x}", self.index.0)
            }
            None => self.index.0.fmt(f),
        }
    }
}

/// The error returned when a string is not a valid cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the cursor is malformed: pass the `Cursor` of the last event unchanged, or omit it to start over")]
#[non_exhaustive]
pub struct InvalidCursor;

impl FromStr for Position {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Self, InvalidCursor> {
        let digest = |hex: &str| u64::from_str_radix(hex, 16).ok().filter(|_| hex.len() == 16).ok_or(InvalidCursor);
        let (index, scope) = match text.splitn(4, '-').collect::<Vec<_>>()[..] {
            [index] => (index, None),
            [index, selectors, permissions, cluster] => {
                let (selectors, permissions, cluster) = (digest(selectors)?, digest(permissions)?, digest(cluster)?);
                (index, Some(Scope { selectors, permissions, cluster }))
            }
            _ => return Err(InvalidCursor),
        };
        Ok(Self { index: Index(index.parse().map_err(|_| InvalidCursor)?), scope, partial: None })
    }
}

/// Digests of the context in which a stream cursor was issued: the selectors, the caller's permissions and the cluster.
/// The cursor is valid only in that context. In any other context, its index would not describe the data that the
/// client has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Scope {
    /// A hash of the stream's datacenter and its selected keys and services.
    pub(crate) selectors: u64,
    /// The digest of the token's read rules.
    pub(crate) permissions: u64,
    /// The digest of the cluster's history. It covers the cluster's ID and, from protocol 12 on, the log's current
    /// epoch. It is 0 until a server knows the cluster's ID.
    pub(crate) cluster: u64,
}

/// The progress of an update that spans several batches. The keys and services up to `last` have been sent, so the
/// client's copies of them are current at [`Position::index`]. The client's other copies are still at the index `base`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Partial {
    /// The index of the state that the update applies to, or 0 if the update contains the full state.
    pub(crate) base: Index,
    pub(crate) last: Mark,
}

/// A position within an update. An update sends keys in byte order, followed by services in name order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Mark {
    Key(Key),
    Service(String),
}

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Batch {
    /// The events, in index order. The list is empty if the caller cannot see any of the changes.
    pub events: Vec<Event>,
    /// The position after these events.
    pub position: Position,
    /// The summary for a client agent's copy. A stream gets none, and neither does an incomplete update.
    pub(crate) summary: Option<Box<Summary>>,
    /// The changes to a copy of checks, if there are any. They apply after the events.
    pub(crate) checks: Option<Box<CheckChanges>>,
}

impl Batch {
    pub(crate) const fn new(events: Vec<Event>, position: Position) -> Self {
        Self { events, position, summary: None, checks: None }
    }

    /// Returns the number of keys, services, instances and checks in the batch.
    pub(crate) fn rows(&self) -> usize {
        self.events.iter().map(Event::rows).sum::<usize>() + self.checks.as_deref().map_or(0, CheckChanges::rows)
    }

    /// Returns whether the batch tells a reader at the index `since` anything new.
    pub(crate) fn has_updates(&self, since: Index) -> bool {
        let is_new = |index| since < index && index <= self.position.index;
        !self.events.is_empty()
            || self.checks.is_some()
            || self.summary.as_ref().is_some_and(|it| !it.nodes.is_empty() || is_new(it.changed) || is_new(it.rules))
    }

    /// Returns whether the batch is so large that encoding it would delay other clients on the same thread.
    pub(crate) fn is_long(&self) -> bool {
        let bytes: usize = self.events.iter().flat_map(|event| &event.entries).map(|entry| entry.value.len()).sum();
        self.rows() >= super::LONG / 8 || bytes >= super::LONG_BYTES / 4
    }
}

/// An update that moves a client from one state of the store to a later state. A large update is split across several
/// events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Event {
    /// How the event relates to the client's current state.
    pub kind: EventKind,
    /// The index of the state after the update, as it is shown to clients.
    pub index: Index,
    /// Whether the update continues in the next event.
    pub has_more: bool,
    /// The keys that were written.
    pub entries: Entries,
    /// The keys that were deleted.
    pub deleted: Vec<Key>,
    /// The services that changed.
    pub services: Vec<ServiceChange>,
}

impl Event {
    /// Creates an event without changes.
    pub(crate) const fn new(kind: EventKind, index: Index) -> Self {
        Self { kind, index, has_more: false, entries: Vec::new(), deleted: Vec::new(), services: Vec::new() }
    }

    /// Returns the number of keys, services and instances in the event.
    #[must_use]
    pub fn rows(&self) -> usize {
        let instances = self.services.iter().map(|service| 1 + service.instances.len() + service.removed.len());
        self.entries.len() + self.deleted.len() + instances.sum::<usize>()
    }
}

/// The kind of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum EventKind {
    /// The full state at the start of a new stream.
    State,
    /// A full state that replaces the client's state.
    Reset(ResetReason),
    /// The changes of one log entry.
    Change,
    /// An event that merges any number of log entries and reports only their net changes.
    Merged,
    /// The continuation of the previous event.
    Part,
}

/// The reason why a stream cannot continue from its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ResetReason {
    /// The stream's position is too old. Keys have been deleted since then, and their tombstones have already been
    /// reaped.
    Expired,
    /// A snapshot was restored after the position.
    Restored,
    /// The token's read rules have changed.
    Permissions,
    /// The client's stream position was issued for different selectors or for a different datacenter.
    Selectors,
    /// The client's position comes from another cluster, or from a history that this cluster has lost.
    UnknownIndex,
    /// The client was reading an update in several parts, and too much data changed before it read the next part.
    Lagging,
}

impl ResetReason {
    /// Returns the string that represents this reason in the HTTP API, such as `expired`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::Restored => "restored",
            Self::Permissions => "permissions",
            Self::Selectors => "selectors",
            Self::UnknownIndex => "unknown-index",
            Self::Lagging => "lagging",
        }
    }
}

/// The changes to one service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ServiceChange {
    /// The service's name, in lowercase.
    pub name: String,
    /// Whether `instances` lists all instances of the service.
    pub is_complete: bool,
    /// The instances that were added or changed.
    pub instances: Vec<health::Instance>,
    /// The node name and the ID of each instance that was removed.
    pub removed: Vec<(String, String)>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_round_trip() {
        let scoped = Position {
            scope: Some(Scope { selectors: 1, permissions: u64::MAX, cluster: 2 }),
            ..Position::of_index(Index(7))
        };
        for position in [scoped, Position::of_index(Index(u64::MAX))] {
            assert_eq!(position.to_string().parse(), Ok(position));
        }
        for text in ["", "x", "-1", "7-1", "7-1-2-3", "7-0000000000000001-0000000000000002-000000000000000g"] {
            assert_eq!(text.parse::<Position>(), Err(InvalidCursor), "{text}");
        }
    }
}

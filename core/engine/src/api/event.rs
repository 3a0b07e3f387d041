//! User events (`http-api.txt`, "Event"). Any client can fire one; gossip delivers it to every agent at most once.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::id::LamportTime;
use crate::time::Duration;

/// A user event, as clients see it and as it is gossiped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The ID, generated when the event is fired.
    pub id: Uuid,
    /// The name. Names that begin with `_` are reserved for the system.
    pub name: String,
    /// The payload; an empty one is shown as `null`.
    pub payload: Bytes,
    /// A regular expression that the name of a target node must match; empty for all nodes.
    pub node_filter: String,
    /// A regular expression that the name of a service on a target node must match; empty for all nodes.
    pub service_filter: String,
    /// A regular expression that a tag of such a service must match; empty for all services.
    pub tag_filter: String,
    /// The Lamport time at which the event was fired; 0 in the reply to the client that fires it.
    pub time: LamportTime,
}

/// An operation on the user events of the agent that receives it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Fires an event. Its `id` and `time` are ignored.
    Fire(Event),
    /// Lists the latest events that this agent has received, the newest last.
    List {
        /// `?name=`: the name of the events to list; empty for all.
        name: String,
        /// `?node=`, as in newer Consul: the node filter that the events must have, compared as text; empty for all.
        node_filter: String,
        /// `?service=`: the service filter that the events must have; empty for all.
        service_filter: String,
        /// `?tag=`: the tag filter that the events must have; empty for all.
        tag_filter: String,
        /// `?index=`: blocks while the newest event of the list has this index; 0 does not block.
        index: u64,
        /// `?wait=`: how long to block, within the limits of every blocking query.
        wait: Option<Duration>,
    },
}

/// The answer to [`Request::List`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventList {
    /// The index of the newest event in the list, to be given back as `?index=`. It implies no order.
    pub index: u64,
    /// The events, the newest last.
    pub events: Vec<Event>,
}

impl EventList {
    /// Keeps the `wanted` events. The index becomes that of the newest one that is left, or 1 if none is.
    pub(crate) fn retain(&mut self, wanted: impl FnMut(&Event) -> bool) {
        self.events.retain(wanted);
        self.index = self.events.last().map_or(1, |newest| index_of(newest.id));
    }
}

/// Returns the index of an event: the two halves of its ID, combined by XOR. Never 0.
#[must_use]
pub fn index_of(id: Uuid) -> u64 {
    let (high, low) = id.as_u64_pair();
    (high ^ low).max(1)
}

//! User events (see `docs/reference/http.md`). Any client can fire an event, and gossip delivers it to each agent at
//! most once.

use bytes::Bytes;
pub use lictor_base::api::index_of;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::describe;
use crate::id::LamportTime;
use crate::time::Duration;

/// A user event, as clients see it and as it is gossiped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The ID, generated when the event is fired.
    pub id: Uuid,
    /// The name. Names that begin with `_` are reserved for the system.
    pub name: String,
    /// The payload. An empty payload is rendered as `null`.
    pub payload: Bytes,
    /// A regular expression that selects the target nodes by name. An empty filter matches all nodes.
    pub node_filter: String,
    /// A regular expression for service IDs. A node is a target only if one of its services matches. An empty filter
    /// matches all nodes.
    pub service_filter: String,
    /// A regular expression for tags. A service that matches the service filter must also have a matching tag. An empty
    /// filter matches all services.
    pub tag_filter: String,
    /// The Lamport time at which the event was fired. The response to a fire request reports this time as 0.
    pub time: LamportTime,
}

/// An operation on the receiving agent's user events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Fires an event. Its `id` and `time` are ignored.
    Fire(Event),
    /// Lists the most recent events that this agent has received, oldest first.
    List {
        /// Selects the events with this name (`?name=`). An empty name selects all events.
        name: String,
        /// Selects the events whose node filter is exactly this string (`?node=`, as in newer Consul). An empty string
        /// selects all events.
        node_filter: String,
        /// Selects the events with this service filter (`?service=`). An empty string selects all events.
        service_filter: String,
        /// Selects the events with this tag filter (`?tag=`). An empty string selects all events.
        tag_filter: String,
        /// The index of the newest event that the client has seen (`?index=`). The request blocks as long as that event
        /// is the newest in the list. An index of 0 does not block.
        index: u64,
        /// The maximum time to block (`?wait=`), subject to the usual limits of blocking queries.
        wait: Option<Duration>,
    },
}

describe! {
    Request;
    "event.fire": Self::Fire(event) =>
        kind: Fire, need: FireEvent(&event.name),
        objects: named([
            ("event", &event.name),
            ("node-filter", &event.node_filter),
            ("service-filter", &event.service_filter),
            ("tag-filter", &event.tag_filter),
        ]),
        path: at("event/fire/", &event.name);
    "event.list": Self::List { .. } =>
        kind: LocalRead, need: AgentToken, objects: [];
}

/// The response to [`Request::List`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventList {
    /// The index of the newest event in the list. The client passes this value as `?index=`. Event indexes are not
    /// ordered.
    pub index: u64,
    /// The events, oldest first.
    pub events: Vec<Event>,
}

impl EventList {
    /// Keeps only the events that match `wanted`. Sets the index to that of the newest remaining event, or to 1 if none
    /// remain.
    pub(crate) fn retain(&mut self, wanted: impl FnMut(&Event) -> bool) {
        self.events.retain(wanted);
        self.index = self.events.last().map_or(1, |newest| index_of(newest.id));
    }
}

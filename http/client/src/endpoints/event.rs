//! Endpoints for firing and listing user events.

use bytes::Bytes;
use lictor_types::objects::Event;
use lictor_types::routes;

use crate::client::Request;
use crate::error::Result;
use crate::query::{Changes, Query};
use crate::transport::BoxFuture;

group! {
    /// The endpoints under `/v1/event`. Gossip delivers events on a best-effort basis and in no particular order.
    Events, events
}

impl Events<'_> {
    /// Returns a request that fires an event when it is awaited.
    pub fn fire(self, name: &str, payload: impl AsRef<[u8]>) -> Fire {
        Fire(self.0.call_on(&routes::FIRE_EVENT, name).body(Bytes::copy_from_slice(payload.as_ref())))
    }

    /// Lists the recent events that the agent has received, oldest first.
    pub fn list(self) -> Query<Vec<Event>> {
        self.0.query_all(routes::LIST_EVENTS.path).changes(Changes::Events)
    }

    /// Lists the recent events with this name, or all of them if the name is empty.
    pub fn named(self, name: &str) -> Query<Vec<Event>> {
        if name.is_empty() { self.list() } else { self.list().param("name", name) }
    }
}

/// An event that has not been fired yet. Awaiting this value fires the event, and returns the event with its ID.
///
/// The filters are regular expressions. An empty filter matches everything.
#[derive(Clone, Debug)]
#[must_use = "an event is not fired until it is awaited"]
pub struct Fire(Request);

impl Fire {
    /// Delivers the event only to nodes whose name matches.
    pub fn node(self, filter: &str) -> Self {
        Self(self.0.param_unless_empty("node", filter))
    }

    /// Delivers the event only to nodes with a matching service.
    pub fn service(self, filter: &str) -> Self {
        Self(self.0.param_unless_empty("service", filter))
    }

    /// Narrows the service filter by tag. A node receives the event only if one of its services matches both the
    /// service filter and this tag filter.
    pub fn tag(self, filter: &str) -> Self {
        Self(self.0.param_unless_empty("tag", filter))
    }
}

impl IntoFuture for Fire {
    type Output = Result<Event>;
    type IntoFuture = BoxFuture<'static, Result<Event>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.0.decoded())
    }
}

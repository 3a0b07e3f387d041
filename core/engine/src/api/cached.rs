//! Reads that the agent may answer from its cache (`?cached`).

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Response, catalog, health, prepared};
use crate::time::Duration;

/// A read that the receiving agent answers from a copy, also while no server is reachable.
///
/// The reply is [`Response::Cached`]. If the agent cannot cache the read, the reply is that of the inner request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Request {
    /// The read itself. Its consistency mode is ignored: any server may supply the copy.
    pub request: super::Request,
    /// The limits on the age of the copy.
    pub freshness: Freshness,
    /// The datacenter that the call named. The agent moves it here, because the call itself is never forwarded.
    pub(crate) datacenter: Option<String>,
}

impl Request {
    /// Returns a cached read that accepts a copy of any age.
    #[must_use]
    pub fn new(request: impl Into<super::Request>) -> Self {
        Self { request: request.into(), freshness: Freshness::default(), datacenter: None }
    }

    /// Returns this read with limits on the age of the copy.
    #[must_use]
    pub fn with_freshness(self, freshness: Freshness) -> Self {
        Self { freshness, ..self }
    }
}

impl From<Request> for super::Request {
    fn from(request: Request) -> Self {
        Self::Cached(Box::new(request))
    }
}

/// The limits on the age of a copy, from the header `Cache-Control`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Freshness {
    /// The age from which on the servers are asked again; `None` for no limit.
    pub max_age: Option<Duration>,
    /// The age up to which an older result of a prepared query is still returned if the servers fail. Copies of services and their
    /// health are returned at any age then, as in Consul.
    pub stale_if_error: Duration,
}

/// The reply to a cached read.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Answer {
    /// The response to the inner request.
    pub response: Arc<Response>,
    /// The time since the copy was last known to be current; `None` if the servers were asked for this very call.
    pub age: Option<Duration>,
}

/// The way in which the agent keeps a copy up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refresh {
    /// A blocking query follows the changes.
    Watch,
    /// The request cannot block, and is repeated at intervals.
    Poll,
}

impl Refresh {
    /// Returns how the copy for a request is refreshed; `None` if the request is not cached.
    pub(crate) const fn of(request: &super::Request) -> Option<Self> {
        use super::Request::{Catalog, Health, Prepared, Refined};
        match request {
            Refined(refined) => Self::of(&refined.request),
            Health(health::Request::Service { .. })
            | Catalog(catalog::Request::Service { .. } | catalog::Request::Services { .. }) => Some(Self::Watch),
            Catalog(catalog::Request::Datacenters) | Prepared(prepared::Request::Execute { .. }) => Some(Self::Poll),
            _ => None,
        }
    }
}

/// Returns whether agents cache the answers to a request.
#[must_use]
pub const fn applies_to(request: &super::Request) -> bool {
    Refresh::of(request).is_some()
}

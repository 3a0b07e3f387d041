//! Reads that the agent may answer from its cache (`?cached`).

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::caveat::Caveat;
use super::{Read, Response, catalog, health, prepared};
use crate::time::Duration;

/// A read that the receiving agent serves from its cache. The read works even while no server is reachable.
///
/// The reply is [`Response::Cached`]. If the agent cannot cache the read, it returns the inner request's reply
/// directly.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Request {
    /// The inner read. Its consistency mode is ignored, because any server may supply the cached result.
    pub request: super::Request,
    /// The limits on the age of the cached result.
    pub freshness: Freshness,
    /// The datacenter to read from. The agent moves the call's `datacenter` here, because the agent serves a cached
    /// read itself and never forwards the call.
    pub(crate) datacenter: Option<String>,
    /// How long the read waits for the servers before it accepts what it would get during an outage. The agent sets this
    /// to zero once the time has elapsed.
    pub(crate) fallback_after: Option<Duration>,
}

impl Request {
    /// Creates a cached read that accepts a result of any age.
    #[must_use]
    pub fn new(request: impl Into<super::Request>) -> Self {
        Self { request: request.into(), freshness: Freshness::default(), datacenter: None, fallback_after: None }
    }

    /// Sets the limits on the age of the cached result.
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

impl Request {
    /// Returns how the cached result is refreshed, or `None` if it cannot be cached. Only DNS caches nodes.
    pub(crate) const fn refresh(&self) -> Option<Refresh> {
        match &self.request {
            super::Request::Catalog(catalog::Request::Node { .. }) if self.is_dns() => Some(Refresh::Watch),
            request => Refresh::of(request),
        }
    }

    pub(crate) const fn is_dns(&self) -> bool {
        self.fallback_after.is_some()
    }

    pub(crate) fn is_fallback_due(&self) -> bool {
        self.fallback_after == Some(Duration::ZERO)
    }
}

/// The limits on the age of a cached result, from the `Cache-Control` header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Freshness {
    /// The maximum age of the cached result, or `None` for no limit. If the cached result is older, the agent fetches a
    /// fresh one from the servers.
    pub max_age: Option<Duration>,
    /// The maximum age of a stale result that the agent may return if the servers fail. As in Consul, this limit
    /// applies to prepared queries but not to service and health results.
    pub stale_if_error: Duration,
}

/// The reply to a cached read.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Answer {
    /// The response to the inner request.
    pub response: Arc<Response>,
    /// The time since the cached result was last known to be current. `None` if the result was fetched for this call.
    pub age: Option<Duration>,
    /// The lengths of the consecutive runs of a prepared query's instances whose order is random. Only a server's
    /// reply to a cache has them, so that the cache can shuffle its answers without breaking the order by distance.
    #[serde(skip)]
    pub(crate) ties: Vec<u32>,
    /// The caveat of `response`. An answer with a caveat has no other purpose, and never reaches a client.
    #[serde(skip)]
    pub(crate) caveat: Option<Box<Caveat>>,
}

impl Answer {
    pub(crate) const fn new(response: Arc<Response>, age: Option<Duration>) -> Self {
        Self { response, age, ties: Vec::new(), caveat: None }
    }

    /// Wraps a response with its caveat.
    pub(crate) fn with_caveat(response: Response, caveat: Caveat) -> Self {
        Self { caveat: Some(Box::new(caveat)), ..Self::new(Arc::new(response), None) }
    }

    /// Creates the reply to [`refined::Request::with_ties`](super::refined::Request::with_ties).
    pub(crate) fn with_ties(read: Read<prepared::ExecutedQuery>, ties: Vec<u32>) -> Self {
        Self { response: Arc::new(Response::Executed(read)), age: None, ties, caveat: None }
    }
}

/// How the agent keeps a cached result up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refresh {
    /// A blocking query watches for changes.
    Watch,
    /// The request does not support blocking, so the agent repeats it periodically.
    Poll,
}

impl Refresh {
    /// Returns how the cached result of `request` is refreshed, or `None` if the request cannot be cached.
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

/// Returns whether the result of `request` can be cached.
#[must_use]
pub const fn applies_to(request: &super::Request) -> bool {
    Refresh::of(request).is_some()
}

//! Reads with a filter (`?filter=`, several `?tag=`) or a bound on staleness (`?max_stale=`).

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::filter::{Criteria, Filter};
use super::{Call, Consistency, Error, Reply, Response};
use crate::time::Duration;

/// A read whose result is filtered, or may be only so stale.
///
/// The reply is that of the inner request, or [`Response::Refetched`]. A blocking query wakes only when its filtered result changes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Request {
    /// The read itself.
    pub request: super::Request,
    pub(crate) filter: Option<Arc<Filter>>,
    max_stale: Option<Duration>,
}

impl Request {
    /// Wraps a read, which behaves as before until a filter or a bound is added.
    #[must_use]
    pub fn new(request: impl Into<super::Request>) -> Self {
        Self { request: request.into(), filter: None, max_stale: None }
    }

    /// Returns only the records that meet the criteria.
    #[must_use]
    pub fn with_filter(self, criteria: Criteria) -> Self {
        Self { filter: Some(Arc::new(Filter::new(criteria, &self.request))), ..self }
    }

    /// Lets any server answer that has heard from the leader within `bound`. Otherwise the leader answers, without blocking.
    /// The bound has no effect on a [`Consistency::Consistent`] read.
    #[must_use]
    pub fn with_max_stale(mut self, bound: Duration) -> Self {
        if let Some(read) = self.request.read_options_mut().filter(|read| read.consistency != Consistency::Consistent) {
            read.consistency = Consistency::Stale;
            self.max_stale = Some(bound);
        }
        self
    }

    /// Returns the criteria of the filter, if there is one.
    #[must_use]
    pub fn criteria(&self) -> Option<&Criteria> {
        self.filter.as_ref().map(|filter| &filter.criteria)
    }

    /// Returns the bound on staleness, if there is one.
    #[must_use]
    pub const fn max_stale(&self) -> Option<Duration> {
        self.max_stale
    }

    /// Returns whether agents send this request to each other: a filtered read of the catalog, without a bound.
    pub(crate) fn is_forwardable(&self) -> bool {
        self.max_stale.is_none() && is_filtered_by_servers(&self.request)
    }

    /// Compiles the filter expression, which may take milliseconds. Clones of this request share the result.
    ///
    /// # Errors
    /// Fails if the expression is malformed, or does not fit the fields of the records.
    pub fn validate(&self) -> Result<(), Error> {
        self.filter.as_deref().map_or(Ok(()), Filter::validate)
    }
}

impl From<Request> for super::Request {
    fn from(request: Request) -> Self {
        Self::Refined(Box::new(request))
    }
}

/// The filter and the bound of a call whose inner request is being served.
#[derive(Clone, Debug)]
pub(crate) struct Refinement {
    filter: Option<Arc<Filter>>,
    max_stale: Option<Duration>,
    /// The datacenter of the records.
    datacenter: String,
    /// Whether the leader was asked, because the first answer was too stale.
    pub(crate) is_refetched: bool,
}

impl Refinement {
    /// Replaces a refined request in a call with its inner request, and returns the rest. `own` is the agent's datacenter.
    pub(crate) fn take(call: &mut Call, own: &str) -> Option<Box<Self>> {
        let super::Request::Refined(refined) = &call.request else { return None };
        let Request { request, filter, max_stale } = Request::clone(refined);
        call.request = request;
        let datacenter = call.datacenter.as_deref().unwrap_or(own).to_owned();
        Some(Box::new(Self { filter, max_stale, datacenter, is_refetched: false }))
    }

    pub(crate) const fn has_filter(&self) -> bool {
        self.filter.is_some()
    }

    /// Adds the filter to a request that is forwarded, if it is a read that a server filters. The bound stays with this agent.
    pub(crate) fn add_filter_to(&self, request: &mut super::Request) {
        if self.has_filter() && is_filtered_by_servers(request) {
            *request = Request { filter: self.filter.clone(), ..Request::new(request.clone()) }.into();
        }
    }

    /// Returns whether a reply comes from a server that has been without a leader for longer than the bound.
    pub(crate) fn is_too_stale(&self, reply: &mut Reply) -> bool {
        let last_contact = reply.as_mut().ok().and_then(last_contact);
        self.max_stale.zip(last_contact).is_some_and(|(bound, last_contact)| last_contact > bound)
    }

    /// Applies the filter to a response.
    ///
    /// # Errors
    /// Fails if the expression is invalid.
    pub(crate) fn filter(&self, response: &mut Response) -> Result<(), Error> {
        self.filter.as_ref().map_or(Ok(()), |filter| filter.apply(response, &self.datacenter))
    }

    /// Converts the reply to the inner request into the reply to the call.
    pub(crate) fn finish(&self, reply: Reply) -> Reply {
        let mut response = reply?;
        self.filter(&mut response)?;
        Ok(if self.is_refetched { Response::Refetched(Box::new(response)) } else { response })
    }
}

fn is_filtered_by_servers(request: &super::Request) -> bool {
    use super::Request::{Catalog, Coordinate, Health};
    matches!(request, Catalog(_) | Health(_) | Coordinate(_)) && request.read_options().is_some()
}

/// Returns for how long the server that answered a read had not heard from the leader.
fn last_contact(response: &mut Response) -> Option<Duration> {
    let meta = match response {
        Response::Executed(read) => &read.meta,
        Response::Explained(read) => &read.meta,
        Response::Usage(read) => &read.meta,
        Response::Txn(outcome) => outcome.read.as_ref()?,
        other => other.meta_mut()?,
    };
    Some(meta.last_contact)
}

//! Reads with a filter (`?filter=`, several `?tag=`) or a bound on staleness (`?max_stale=`).

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::filter::{Criteria, Filter};
use super::{Call, Consistency, Error, ReadOptions, Reply, Response, load, node_page, operator};
use crate::id::PeerId;
use crate::time::Duration;

/// A read with a filter, a bound on staleness, or both.
///
/// The reply is the inner request's reply, or [`Response::Refetched`]. A blocking query wakes only when its filtered
/// result changes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Request {
    /// The inner read.
    pub request: super::Request,
    pub(crate) filter: Option<Arc<Filter>>,
    max_stale: Option<Duration>,
    pub(crate) load: Option<load::Query>,
    #[serde(skip)]
    pub(crate) wants_ties: bool,
    #[serde(skip)]
    pub(crate) page_after: Option<String>,
}

impl Request {
    /// Wraps a read. The wrapper has no effect until a filter or a staleness bound is added.
    #[must_use]
    pub fn new(request: impl Into<super::Request>) -> Self {
        Self { request: request.into(), filter: None, max_stale: None, load: None, wants_ties: false, page_after: None }
    }

    /// Wraps a read of a node's services or checks. The reply has the [page](node_page) that follows the ID `after`.
    pub(crate) fn page(request: super::Request, after: String) -> Self {
        Self { page_after: Some(after), ..Self::new(request) }
    }

    /// Wraps the execution of a prepared query for the cache. The reply is [`Response::Cached`] with the
    /// [ties](super::cached::Answer::ties) of the result.
    pub(crate) fn with_ties(request: super::Request) -> Self {
        Self { wants_ties: true, ..Self::new(request) }
    }

    /// Creates a request for a server's activity that returns its [load](super::activity::Activity::load), and needs
    /// `operator:read`. If `server` is `None`, the consistency mode selects the server.
    #[must_use]
    pub fn load(server: Option<PeerId>, consistency: Consistency) -> Self {
        let consistency = server.map_or(consistency, |_| Consistency::Stale);
        let read = ReadOptions { consistency, ..ReadOptions::default() };
        let request = operator::Request::Activity { events: 0, with_failing: false, read };
        Self { load: Some(load::Query { server }), ..Self::new(request) }
    }

    /// Restricts the result to the records that match `criteria`.
    #[must_use]
    pub fn with_filter(self, criteria: Criteria) -> Self {
        Self { filter: Some(Arc::new(Filter::new(criteria, &self.request))), ..self }
    }

    /// Sets a bound on staleness. Any server may answer if it has heard from the leader within `bound`. Otherwise the
    /// leader answers, without blocking. The bound has no effect on a [`Consistency::Consistent`] read.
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

    /// Returns whether agents may forward this request to each other. The request must be a filtered read of the
    /// catalog or a request for load or ties, and must have no staleness bound.
    pub(crate) fn is_forwardable(&self) -> bool {
        self.max_stale.is_none() && (self.load.is_some() || self.wants_ties || is_filtered_by_servers(&self.request))
    }

    /// Compiles the filter expression, which may take milliseconds. Clones of this request share the result.
    ///
    /// # Errors
    /// Fails if the expression is malformed or does not match the fields of the records.
    pub fn validate(&self) -> Result<(), Error> {
        self.filter.as_deref().map_or(Ok(()), Filter::validate)
    }
}

impl From<Request> for super::Request {
    fn from(request: Request) -> Self {
        Self::Refined(Box::new(request))
    }
}

/// The filter and staleness bound of a call. The agent keeps them while it serves the call's inner request.
#[derive(Clone, Debug)]
pub(crate) struct Refinement {
    filter: Option<Arc<Filter>>,
    max_stale: Option<Duration>,
    pub(crate) load: Option<load::Query>,
    pub(crate) wants_ties: bool,
    page_after: Option<String>,
    /// The datacenter that the records come from.
    datacenter: String,
    /// Whether the read was retried on the leader because the first response was too stale.
    pub(crate) is_refetched: bool,
}

impl Refinement {
    /// Removes the `Refined` wrapper from the request in `call`, and returns the wrapper's filter and staleness bound.
    /// Returns `None` if there is no wrapper. `own` is the name of the local datacenter.
    pub(crate) fn take(call: &mut Call, own: &str) -> Option<Box<Self>> {
        let super::Request::Refined(refined) = &call.request else { return None };
        let Request { request, filter, max_stale, load, wants_ties, page_after } = Request::clone(refined);
        call.request = request;
        let datacenter = call.datacenter.as_deref().unwrap_or(own).to_owned();
        Some(Box::new(Self { filter, max_stale, load, wants_ties, page_after, datacenter, is_refetched: false }))
    }

    /// Returns the estimated memory of the filter once it is compiled.
    pub(crate) fn memory_size(&self) -> usize {
        self.filter.as_ref().map_or(0, |filter| super::footprint(&filter.criteria) + filter.compiled_size())
    }

    pub(crate) fn criteria(&self) -> Option<&Criteria> {
        self.filter.as_ref().map(|filter| &filter.criteria)
    }

    pub(crate) const fn has_filter(&self) -> bool {
        self.filter.is_some()
    }

    /// Returns whether the filter selects service names by their instances. Only a server can apply such a filter.
    pub(crate) fn needs_instances(&self) -> bool {
        self.filter.as_deref().is_some_and(Filter::needs_instances)
    }

    /// Returns whether the filter reads only what the unfiltered list of services shows.
    pub(crate) fn reads_only_names_and_tags(&self) -> bool {
        self.filter.as_deref().is_some_and(Filter::reads_only_names_and_tags)
    }

    /// Adds the filter to a forwarded request if servers can filter that type of read. The staleness bound is not
    /// forwarded, because this agent checks the bound itself.
    pub(crate) fn add_filter_to(&self, request: &mut super::Request) {
        if self.wants_ties {
            *request = Request::with_ties(request.clone()).into();
        } else if let Some(after) = &self.page_after {
            *request = Request::page(request.clone(), after.clone()).into();
        } else if self.load.is_some() || self.has_filter() && is_filtered_by_servers(request) {
            *request = Request { filter: self.filter.clone(), load: self.load, ..Request::new(request.clone()) }.into();
        }
    }

    /// Returns whether a reply is too stale. This is the case if the responding server has not heard from the leader
    /// within the staleness bound.
    pub(crate) fn is_too_stale(&self, reply: &mut Reply) -> bool {
        let last_contact = reply.as_mut().ok().and_then(last_contact);
        self.max_stale.zip(last_contact).is_some_and(|(bound, last_contact)| last_contact > bound)
    }

    /// Applies the filter to a response, or selects the requested page.
    ///
    /// # Errors
    /// Fails if the expression is invalid.
    pub(crate) fn filter(&self, response: &mut Response) -> Result<(), Error> {
        if let Some(after) = &self.page_after {
            node_page::cut(response, after);
        }
        self.filter.as_ref().map_or(Ok(()), |filter| filter.apply(response, &self.datacenter))
    }

    /// Applies the filter to the inner request's reply, and returns the final reply to the call.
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

/// Returns how long the responding server had gone without contact with the leader, or `None` if the response has no
/// read metadata.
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

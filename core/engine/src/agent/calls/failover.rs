//! Failover of prepared queries to other datacenters.

use std::collections::VecDeque;

use crate::api::caveat::Caveat;
use crate::api::prepared::{ExecutedQuery, Query, Request};
use crate::api::{Error, Read, ReadOptions, Reply, Request as AnyRequest, Response};
use crate::state::prepared;
use crate::state::store::Store;
use crate::time::Duration;

/// The failover delay. If a datacenter has not answered within this time, the next one is queried in parallel. Waiting
/// for a full timeout would take too long, because DNS clients give up after 5 s.
pub(crate) const NEXT_DATACENTER_AFTER: Duration = Duration::from_secs(1);

/// The failover state of a prepared query. Failover starts if the query finds no instances in its own datacenter.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Failover {
    query: Box<Query>,
    limit: usize,
    read: ReadOptions,
    /// The datacenters that have not been queried yet.
    left: VecDeque<String>,
    asked: usize,
    /// The number of queried datacenters that have not answered yet.
    open: usize,
    /// The result to return if no datacenter has any instances.
    nothing: Read<ExecutedQuery>,
    /// The error of the first datacenter that could not say whether it has instances.
    failure: Option<Error>,
}

impl Failover {
    /// Returns the failover state if the query needs to fail over. This is the case if the query found no instances and
    /// names other datacenters to try. `known` lists all datacenters by distance, starting with this one.
    pub(crate) fn new(store: &Store, request: &AnyRequest, reply: &Reply, known: &[String]) -> Option<Self> {
        let AnyRequest::Prepared(Request::Execute { name, limit, read, .. }) = request else { return None };
        let Ok(Response::Executed(nothing)) = reply else { return None };
        if !nothing.value.instances.is_empty() {
            return None;
        }
        let query = prepared::explain(store, name).ok()?;
        let others = known.get(1..).unwrap_or_default();
        let left: VecDeque<String> =
            prepared::candidates(&query.service.failover, others).into_iter().map(str::to_owned).collect();
        (!left.is_empty()).then(|| Self {
            query: Box::new(Query::clone(&query)),
            limit: *limit,
            read: read.clone(),
            left,
            asked: 0,
            open: 0,
            nothing: nothing.clone(),
            failure: None,
        })
    }

    /// Returns the next datacenter and its request, or `None` if all have been queried.
    pub(crate) fn next(&mut self) -> Option<(String, AnyRequest)> {
        let datacenter = self.left.pop_front()?;
        self.asked += 1;
        self.open += 1;
        let (query, limit, read) = (self.query.clone(), self.limit, self.read.clone());
        Some((datacenter, Request::Remote { query, limit, read }.into()))
    }

    /// Returns whether any query to a remote datacenter is still pending.
    pub(crate) fn is_open(&self) -> bool {
        self.open > 0
    }

    /// Handles a datacenter's reply. Returns the response if it contains instances.
    pub(crate) fn handle_reply(&mut self, reply: Reply) -> Option<Response> {
        self.open = self.open.saturating_sub(1);
        if let Err(error @ (Error::DatacenterUnreachable(_) | Error::NoLeader | Error::NoAnswer | Error::Busy { .. })) =
            &reply
        {
            self.failure.get_or_insert_with(|| error.clone());
        }
        let Ok(Response::Executed(mut read)) = reply else { return None };
        read.value.failovers = self.asked;
        (!read.value.instances.is_empty()).then_some(Response::Executed(read))
    }

    /// Returns the response to use if no datacenter has found any instances. It has a caveat if one of them may have some.
    pub(crate) fn nothing(mut self) -> Response {
        self.nothing.value.failovers = self.asked;
        let response = Response::Executed(self.nothing);
        match self.failure {
            Some(error) => Caveat::FailoverFailed(error).attach(response),
            None => response,
        }
    }
}

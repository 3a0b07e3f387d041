//! Failover of prepared queries to other datacenters.

use std::collections::VecDeque;

use crate::api::prepared::{ExecutedQuery, Query, Request};
use crate::api::{Read, ReadOptions, Reply, Request as AnyRequest, Response};
use crate::state::prepared;
use crate::state::store::Store;
use crate::time::Duration;

/// The time after which the next datacenter is asked as well. DNS clients give up after 5 s, before an unreachable
/// datacenter times out.
pub(crate) const NEXT_DATACENTER_AFTER: Duration = Duration::from_secs(1);

/// A prepared query that has found nothing in its own datacenter, on its way through others.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Failover {
    query: Box<Query>,
    limit: usize,
    read: ReadOptions,
    /// The datacenters that have not been asked.
    left: VecDeque<String>,
    asked: usize,
    /// The number of datacenters that were asked and have not answered.
    open: usize,
    /// The answer if none of them has anything.
    nothing: Read<ExecutedQuery>,
}

impl Failover {
    /// Returns the failover of a query that has found nothing and names other datacenters. `known` are all datacenters,
    /// this one first and then the nearest.
    pub(crate) fn of(store: &Store, request: &AnyRequest, reply: &Reply, known: &[String]) -> Option<Self> {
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
        })
    }

    /// Returns the next datacenter with its request; `None` if all were asked.
    pub(crate) fn next(&mut self) -> Option<(String, AnyRequest)> {
        let datacenter = self.left.pop_front()?;
        self.asked += 1;
        self.open += 1;
        let (query, limit, read) = (self.query.clone(), self.limit, self.read.clone());
        Some((datacenter, Request::Remote { query, limit, read }.into()))
    }

    /// Returns whether a datacenter that was asked has not answered yet.
    pub(crate) fn is_open(&self) -> bool {
        self.open > 0
    }

    /// Handles the reply of a datacenter. Returns it if it has instances.
    pub(crate) fn handle_reply(&mut self, reply: Reply) -> Option<Response> {
        self.open = self.open.saturating_sub(1);
        let Ok(Response::Executed(mut read)) = reply else { return None };
        read.value.failovers = self.asked;
        (!read.value.instances.is_empty()).then_some(Response::Executed(read))
    }

    /// Returns the answer if no datacenter has found anything.
    pub(crate) fn nothing(mut self) -> Response {
        self.nothing.value.failovers = self.asked;
        Response::Executed(self.nothing)
    }
}

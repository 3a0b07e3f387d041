//! Executes prepared queries, either on a view or in the engine. Views and the engine follow the same rules, but only
//! the engine fails over to other datacenters.

use super::{View, is_certain};
use crate::api::catalog::Filter;
use crate::api::prepared::{Query, Request, THIS_CLIENT};
use crate::api::{Call, Error, Read, ReadMeta, ReadOptions, Reply, Request as AnyRequest, Response, cached, health};
use crate::config::Config;
use crate::id::Index;
use crate::rng::Rng;
use crate::rules::acl::Authority;
use crate::state::authorize;
use crate::state::prepared::{self, Asking};
use crate::state::store::{Store, StoreQuery};
use crate::time::Instant;

impl View {
    /// Executes a prepared query. Unlike [`answer`](Self::answer), this method takes a random number generator, which
    /// the execution needs. Returns `None` in the same cases as `answer`. Also returns `None` if no instance is found,
    /// so that the engine can fail over to other datacenters.
    #[must_use]
    pub fn execute(&self, now: Instant, call: &Call, rng: &mut Rng) -> Option<Reply> {
        let AnyRequest::Prepared(Request::Execute { read, .. }) = &call.request else { return None };
        let is_elsewhere = call.datacenter.as_ref().is_some_and(|name| *name != self.config.datacenter);
        let knows_tokens = !self.config.acl.is_on() || authorize::keeps_tokens(&self.config);
        if !self.config.server || is_elsewhere || !knows_tokens || !is_certain(read.consistency, now, self.lease_until)
        {
            return None;
        }
        if self.config.limits.rates.reads.is_some() || !self.has_state {
            // The engine applies the rate limit, and waits for the cluster's state.
            return None;
        }
        let mut call = call.clone();
        call.request.name_this_agent(&self.config.name);
        let given = call.token.take().filter(|token| !token.is_empty());
        let token = own_token(&self.store, &call.request).or(given).or_else(|| self.config.acl.token.clone());
        let authority = authorize::authority(&self.config, &self.store, now, token.as_deref());
        let meta = ReadMeta { index: index_of(&self.store), ..self.read_meta(now) };
        let reply = execute(&self.config, &self.store, rng, &call, meta, authority);
        let has_found = |reply: &Reply| match reply {
            Ok(Response::Executed(read)) => !read.value.instances.is_empty(),
            _ => true,
        };
        Some(reply).filter(has_found)
    }

    /// Returns whether a read is expensive because it scans a lot of data. Other work should get to run between two
    /// expensive reads.
    #[must_use]
    pub fn goes_through_much(&self, request: &AnyRequest) -> bool {
        let AnyRequest::Prepared(Request::Execute { name, .. }) = request else {
            return StoreQuery::of(request).is_some_and(|query| self.store.takes_long(query));
        };
        let Ok(query) = prepared::explain(&self.store, name) else { return false };
        let (filter, read) = (Filter::default(), ReadOptions::default());
        let nodes = crate::api::catalog::Request::Nodes { filter: filter.clone(), read: read.clone() };
        let name = query.service.service.clone();
        let instances = health::Request::Service { name, tag: None, passing: false, filter, read };
        self.store.takes_long(StoreQuery::Health(&instances))
            || query.service.near == THIS_CLIENT && self.store.takes_long(StoreQuery::Catalog(&nodes))
    }
}

/// Returns the index to report in responses about prepared queries. This is the index of the last change to any
/// prepared query.
pub(crate) fn index_of(store: &Store) -> Index {
    store.prepared_changed().max(store.restored_at()).max(Index(1))
}

/// Returns the token that is stored in a prepared query, if any. The query is executed with that token.
pub(crate) fn own_token(store: &Store, request: &AnyRequest) -> Option<String> {
    let token = match request.unwrapped() {
        AnyRequest::Prepared(Request::Execute { name, .. }) => prepared::explain(store, name).ok()?.token.clone(),
        AnyRequest::Prepared(Request::Remote { query, .. }) => query.token.clone(),
        _ => return None,
    };
    Some(token).filter(|token| !token.is_empty())
}

/// Adds the [ties](cached::Answer::ties) to the result of the execution `request`.
pub(crate) fn with_ties(config: &Config, store: &Store, request: &AnyRequest, response: Response) -> Response {
    let AnyRequest::Prepared(Request::Execute { name, limit, near, agent, client, .. }) = request else {
        return response;
    };
    let Response::Executed(read) = response else { return response };

    let datacenter = &config.datacenter;
    let asking = Asking { name, limit: *limit, near: near.as_deref(), agent, client: *client, datacenter };
    // The query may have been deleted during a failover.
    let ties = prepared::explain(store, name).map(|query| prepared::ties(store, &query.service, asking, &read.value));
    Response::Cached(cached::Answer::with_ties(read, ties.unwrap_or_default()))
}

/// Executes or explains a prepared query, and filters the result by the token's permissions.
pub(crate) fn execute(
    config: &Config,
    store: &Store,
    rng: &mut Rng,
    call: &Call,
    meta: ReadMeta,
    authority: Result<Authority, Error>,
) -> Reply {
    let datacenter = &config.datacenter;
    let mut find = |query: &Query, asking: Asking<'_>, authority: Authority| {
        let is_visible =
            |instance: &health::Instance| authorize::may_read_instance(&authority, &instance.node, &instance.service);
        prepared::find_visible(store, query, asking, rng, is_visible)
    };
    let value = match &call.request {
        AnyRequest::Prepared(Request::Execute { name, limit, near, agent, client, .. }) => {
            let asking = Asking { name, limit: *limit, near: near.as_deref(), agent, client: *client, datacenter };
            find(&*prepared::explain(store, name)?, asking, authority?)
        }
        AnyRequest::Prepared(Request::Remote { query, limit, .. }) => {
            // The calling node is in another datacenter, so its distance to local nodes is meaningless.
            let asking = Asking { name: &query.name, limit: *limit, near: None, agent: "", client: None, datacenter };
            find(query, asking, authority?)
        }
        AnyRequest::Prepared(Request::Explain { name, .. }) => {
            // A missing query is reported before a token error.
            let query = prepared::explain(store, name)?;
            let value = authorize::show_query(&authority?, query)?;
            return Ok(Response::Explained(Read { meta, value }));
        }
        other => unreachable!("{other:?} is not a prepared query execution"),
    };
    Ok(Response::Executed(Read { meta, value }))
}

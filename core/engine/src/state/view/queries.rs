//! Prepared queries, executed on a read snapshot or by the engine. Both follow the same rules; only the engine goes on to other
//! datacenters.

use super::{View, is_certain};
use crate::api::catalog::Filter;
use crate::api::prepared::{Query, Request, THIS_CLIENT};
use crate::api::{Call, Error, Read, ReadMeta, ReadOptions, Reply, Request as AnyRequest, Response, health};
use crate::config::Config;
use crate::id::Index;
use crate::rng::Rng;
use crate::rules::acl::Authority;
use crate::state::authorize;
use crate::state::prepared::{self, Asking};
use crate::state::store::{Store, StoreQuery};
use crate::time::Instant;

impl View {
    /// Executes a prepared query for a caller that has random numbers, which [`answer`](Self::answer) lacks. Returns `None` under the
    /// same conditions, and if nothing is found, as other datacenters may have something.
    #[must_use]
    pub fn execute(&self, now: Instant, call: &Call, rng: &mut Rng) -> Option<Reply> {
        let AnyRequest::Prepared(Request::Execute { read, .. }) = &call.request else { return None };
        let is_elsewhere = call.datacenter.as_ref().is_some_and(|name| *name != self.config.datacenter);
        let knows_tokens = !self.config.acl.is_on() || authorize::keeps_tokens(&self.config);
        if !self.config.server || is_elsewhere || !knows_tokens || !is_certain(read.consistency, now, self.lease_until)
        {
            return None;
        }
        if self.config.limits.rates.reads.is_some() {
            // The engine counts the read.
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

    /// Returns whether a read goes through so much data that others should have their turn before the next of its kind.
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

/// Returns the index of the last change of any prepared query, as answers show it.
pub(crate) fn index_of(store: &Store) -> Index {
    store.prepared_changed().max(store.restored_at()).max(Index(1))
}

/// Returns the token that a prepared query is executed with, if it has one of its own.
pub(crate) fn own_token(store: &Store, request: &AnyRequest) -> Option<String> {
    let token = match request.unwrapped() {
        AnyRequest::Prepared(Request::Execute { name, .. }) => prepared::explain(store, name).ok()?.token.clone(),
        AnyRequest::Prepared(Request::Remote { query, .. }) => query.token.clone(),
        _ => return None,
    };
    Some(token).filter(|token| !token.is_empty())
}

/// Executes a prepared query, or explains what would be executed, as far as its token may see.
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
            // No node there is near one here.
            let asking = Asking { name: &query.name, limit: *limit, near: None, agent: "", client: None, datacenter };
            find(query, asking, authority?)
        }
        AnyRequest::Prepared(Request::Explain { name, .. }) => {
            // That there is none is said first.
            let query = prepared::explain(store, name)?;
            let value = authorize::show_query(&authority?, query)?;
            return Ok(Response::Explained(Read { meta, value }));
        }
        other => unreachable!("{other:?} is not a prepared query execution"),
    };
    Ok(Response::Executed(Read { meta, value }))
}

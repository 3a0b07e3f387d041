//! Execution of prepared queries.

use std::net::IpAddr;
use std::sync::Arc;

use super::resolve;
use crate::api::catalog::{Filter, Meta, THIS_AGENT, ip_in};
use crate::api::health::{self, CRITICAL, Instance, PASSING};
use crate::api::prepared::{ExecutedQuery, Failover, Query, Service, THIS_CLIENT};
use crate::api::{Error, Read, ReadOptions, Response};
use crate::case::same_name;
use crate::coordinate::distance;
use crate::rng::Rng;
use crate::state::store::Store;
use crate::time::Duration;

/// How far down the sorted results to look for an instance that runs on the `near` node itself. Such an instance is
/// moved to the front. With network coordinates, sorting already puts it close to the front. Without them, a longer
/// search is not worthwhile.
const SEARCH_DEPTH: usize = 10;

/// The parameters for executing a prepared query.
#[derive(Clone, Copy, Debug)]
pub struct Asking<'a> {
    /// The query's ID or name, or a name that matches a template.
    pub name: &'a str,
    /// The maximum number of instances, or 0 for no limit.
    pub limit: usize,
    /// The reference node. Instances are sorted by their distance from this node. Overrides the query's `near` setting.
    pub near: Option<&'a str>,
    /// The name of the agent that received the call.
    pub agent: &'a str,
    /// The address of the client.
    pub client: Option<IpAddr>,
    /// The name of the local datacenter.
    pub datacenter: &'a str,
}

/// Executes a prepared query.
///
/// # Errors
/// Fails if the query does not exist.
pub fn execute(store: &Store, asking: Asking<'_>, rng: &mut Rng) -> Result<ExecutedQuery, Error> {
    let query = resolve(store, asking.name)?;
    Ok(find(store, &query, asking, rng))
}

/// Returns the instances that match a query.
pub fn find(store: &Store, query: &Query, asking: Asking<'_>, rng: &mut Rng) -> ExecutedQuery {
    find_visible(store, query, asking, rng, |_| true)
}

/// Returns the instances that match a query and are visible to the caller. Otherwise behaves like [`find`]. Hidden
/// instances do not count towards the limit.
pub(crate) fn find_visible(
    store: &Store,
    query: &Query,
    asking: Asking<'_>,
    rng: &mut Rng,
    is_visible: impl Fn(&Instance) -> bool,
) -> ExecutedQuery {
    let Query { service: lookup, dns_ttl, .. } = query;
    let mut instances = instances_of(store, &lookup.service);
    instances.retain(|instance| {
        !lookup.connect
            && is_visible(instance)
            && is_allowed(instance, lookup)
            && has_all(&instance.node.meta, &lookup.node_meta)
            && has_all(&instance.service.meta, &lookup.service_meta)
    });
    if let Some(tags) = &lookup.tags {
        let tags: Vec<String> = tags.iter().map(|tag| tag.to_lowercase()).collect();
        instances.retain(|instance| has_tags(instance, &tags));
    }
    shuffle(&mut instances, rng);
    let near = origin(store, lookup, asking);
    if !near.is_empty() {
        sort_by_distance(&mut instances, store, near);
    }
    if asking.limit > 0 {
        instances.truncate(asking.limit);
    }
    ExecutedQuery {
        service: lookup.service.clone(),
        instances,
        dns_ttl: dns_ttl.clone(),
        datacenter: asking.datacenter.to_owned(),
        failovers: 0,
    }
}

/// Returns the node by whose distance an execution sorts, or an empty string if it does not sort.
fn origin<'a>(store: &'a Store, lookup: &'a Service, asking: Asking<'a>) -> &'a str {
    match asking.near.filter(|near| !near.is_empty()).unwrap_or(&lookup.near) {
        THIS_AGENT => asking.agent,
        THIS_CLIENT => asking.client.and_then(|address| node_at(store, address)).unwrap_or_default(),
        near => near,
    }
}

/// Returns the lengths of the consecutive runs of `found.instances` that the execution could have put in any order.
pub(crate) fn ties(store: &Store, lookup: &Service, asking: Asking<'_>, found: &ExecutedQuery) -> Vec<u32> {
    // Another datacenter sorts only by a node that the query names, with coordinates that are unknown here.
    let near = match (found.failovers, lookup.near.as_str()) {
        (0, _) => origin(store, lookup, asking),
        (_, "" | THIS_AGENT | THIS_CLIENT) => "",
        _ => return Vec::new(),
    };

    let from = store.coordinate(near);
    let rank = |Instance { node, .. }: &Instance| {
        let far = from.zip(store.coordinate(&node.name)).map(|(from, to)| distance(from, to));
        (same_name(&node.name, near), far)
    };
    let ranks: Vec<_> = found.instances.iter().map(rank).collect();
    ranks.chunk_by(|one, next| one == next).map(|run| u32::try_from(run.len()).unwrap_or(u32::MAX)).collect()
}

fn instances_of(store: &Store, service: &str) -> Vec<Instance> {
    let request = health::Request::Service {
        name: service.to_owned(),
        tag: None,
        passing: false,
        filter: Filter::default(),
        read: ReadOptions::default(),
    };
    match store.read(&request).map(|answer| answer.reply) {
        Some(Ok(Response::HealthOf(Read { value: instances, .. }))) => instances,
        _ => Vec::new(),
    }
}

/// Returns whether the instance's checks are healthy enough for the query.
fn is_allowed(instance: &Instance, lookup: &Service) -> bool {
    let mut checks = instance.checks.iter().filter(|check| !lookup.ignored_checks.contains(&check.id));
    checks.all(|check| check.status != CRITICAL && (!lookup.only_passing || check.status == PASSING))
}

/// Returns whether `meta` contains every entry of `wanted`.
fn has_all(meta: &Meta, wanted: &Meta) -> bool {
    wanted.iter().all(|(key, value)| meta.get(key) == Some(value))
}

/// Returns whether an instance matches `tags`. The instance must have every plain tag, and none of the tags that are
/// prefixed with `!`. The comparison ignores case, and `tags` must be lowercase.
fn has_tags(instance: &Instance, tags: &[String]) -> bool {
    let has = |tag: &str| instance.service.tags.iter().flatten().any(|own| own.to_lowercase() == tag);
    tags.iter().all(|tag| match tag.strip_prefix('!') {
        Some(tag) => !has(tag),
        None => has(tag),
    })
}

/// Shuffles instances uniformly (Durstenfeld 1964).
pub(crate) fn shuffle(instances: &mut [Instance], rng: &mut Rng) {
    for end in (1..instances.len()).rev() {
        let other = usize::try_from(rng.below(end as u64 + 1)).unwrap_or(end);
        instances.swap(end, other);
    }
}

/// Returns the name of the node that has this address.
fn node_at(store: &Store, address: IpAddr) -> Option<&str> {
    store.nodes().find(|node| ip_in(&node.address) == Some(address)).map(|node| &*node.name)
}

/// Sorts instances by their distance from the node `near`. Instances without a known coordinate come last.
fn sort_by_distance(instances: &mut [Instance], store: &Store, near: &str) {
    if let Some(from) = store.coordinate(near) {
        let far = |node: &str| store.coordinate(node).map_or(Duration::MAX, |coordinate| distance(from, coordinate));
        instances.sort_by_cached_key(|instance| far(&instance.node.name));
    }
    let own = instances.iter().take(SEARCH_DEPTH).position(|instance| same_name(&instance.node.name, near));
    if let Some(own) = own {
        instances.swap(0, own);
    }
}

/// Returns the failover datacenters in the order to try them. They are used if this datacenter has no matching
/// instance. The nearest datacenters come first, followed by those that the query names. Unknown datacenters are
/// skipped.
#[must_use]
pub fn candidates<'a>(failover: &'a Failover, known: &'a [String]) -> Vec<&'a str> {
    let nearest = usize::try_from(failover.nearest_n).unwrap_or(0);
    let mut chosen: Vec<&str> = known.iter().take(nearest).map(String::as_str).collect();
    for name in failover.datacenters.iter().flatten() {
        if known.contains(name) && !chosen.contains(&name.as_str()) {
            chosen.push(name);
        }
    }
    chosen
}

/// Returns the query that would be executed.
///
/// # Errors
/// Fails in the same cases as [`execute`].
pub fn explain(store: &Store, name: &str) -> Result<Arc<Query>, Error> {
    resolve(store, name)
}

#[cfg(test)]
#[path = "execute_tests.rs"]
mod tests;

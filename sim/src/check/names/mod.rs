//! Models of service discovery: [DNS answers](dns), [prepared queries](queries), and [sorted or translated catalog reads](catalog).

pub(crate) mod catalog;
pub(crate) mod dns;
pub(crate) mod queries;

use std::sync::Arc;

use lictor_core::api::catalog::{Check, Node};
use lictor_core::api::health::Instance;
use lictor_core::api::prepared::{self, Query};
use lictor_core::api::{ReadOptions, Response};
use lictor_core::coordinate::distance;
use lictor_core::store::Store;
use lictor_core::time::{Duration, Instant};

use super::store_history::StoreHistory;
use crate::kernel::World;
use crate::kernel::remote::datacenter_name;

/// The time span of a call. It determines which states the call may have observed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window<'a> {
    pub(crate) world: &'a World,
    pub(crate) since: Instant,
    pub(crate) is_stale: bool,
}

impl Window<'_> {
    /// Returns whether `acl.down_policy` may hide rows from a query's result. This is possible when a server has to ask
    /// another datacenter to resolve the token.
    pub(crate) fn may_hide(&self, datacenter: &str) -> bool {
        let plan = &self.world.plan;
        plan.has_access_control() && (plan.is_secondary() || datacenter != datacenter_name(0))
    }

    /// Returns every state of a datacenter that the reply being checked could reflect, newest first.
    pub(crate) fn states(&self, datacenter: &str) -> Vec<State> {
        let versions = StoreHistory::versions(self.world, datacenter, self.since, self.is_stale);
        let variants: &[bool] = if self.may_hide(datacenter) { &[false, true] } else { &[false] };
        let states =
            |store: Arc<Store>| variants.iter().map(move |&is_hidden| State { store: Arc::clone(&store), is_hidden });
        versions.into_iter().flat_map(states).collect()
    }
}

/// One version of a store, as a caller sees it.
#[derive(Debug)]
pub(crate) struct State {
    store: Arc<Store>,
    /// Whether access control hides all rows from the caller.
    is_hidden: bool,
}

impl State {
    fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.store.nodes().filter(|_| !self.is_hidden)
    }

    fn checks(&self) -> impl Iterator<Item = &Arc<Check>> {
        self.nodes().flat_map(|node| self.store.checks_of(&node.name))
    }

    /// Returns the instances of the named service, or of all services if `name` is `None`, ordered by node and ID.
    fn instances(&self, name: Option<&str>) -> Vec<Instance> {
        let mut instances = Vec::new();
        for node in self.nodes() {
            let services = self.store.services_of(&node.name);
            for service in services.filter(|service| name.is_none_or(|name| service.name.eq_ignore_ascii_case(name))) {
                let applies = |id: &str| id.is_empty() || id.eq_ignore_ascii_case(&service.id);
                let checks = self.store.checks_of(&node.name).filter(|check| applies(&check.service_id));
                let mut checks: Vec<_> = checks.cloned().collect();
                checks.sort_by(|a, b| a.id.cmp(&b.id));
                instances.push(Instance { node: Arc::clone(node), service: Arc::clone(service), checks });
            }
        }
        instances
    }

    /// Returns a node's distance from `origin`, which is the sort key for `?near`. If `origin` has no coordinate, all
    /// nodes are equally distant.
    fn distance(&self, origin: &str, node: &str) -> Duration {
        match (self.store.coordinate(origin), self.store.coordinate(node)) {
            (Some(origin), Some(node)) => distance(origin, node),
            _ => Duration::MAX,
        }
    }
}

/// Returns all prepared queries of a store.
pub(crate) fn queries_in(store: &Store) -> Vec<Arc<Query>> {
    match store.read(&prepared::Request::List { read: ReadOptions::default() }).map(|result| result.reply) {
        Some(Ok(Response::Queries(read))) => read.value,
        _ => Vec::new(),
    }
}

fn has_tag(instance: &Instance, tag: &str) -> bool {
    instance.service.tags.iter().flatten().any(|own| own.eq_ignore_ascii_case(tag))
}

fn is_healthy(instance: &Instance, only_passing: bool, ignored: &[String]) -> bool {
    let fails = |status: &str| status == "critical" || only_passing && status != "passing";
    !instance.checks.iter().any(|check| fails(&check.status) && !ignored.contains(&check.id))
}

//! Picks the target objects for the hostile client's requests. A target may belong to the hostile client itself, to the
//! tenant workload (the intended victim), or to anyone else.

use bytes::Bytes;
use lictor_core::api::catalog::Node;
use lictor_core::api::health::SERF_CHECK_ID;
use lictor_core::api::{Consistency, ReadOptions};
use lictor_core::config::Config;
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use lictor_model::State;

use crate::traffic::workload::access::tenant::{NODE_CHECK, SHOP, SHOP_CHECK, external_node};
use crate::traffic::workload::access::{EXTERNAL, TENANT};
use crate::world::kernel::plan::KEYS;
use crate::world::kernel::rng::RngExt as _;

/// The context for generating one hostile request.
#[derive(Debug)]
pub(super) struct Targets<'a> {
    pub(super) rng: &'a mut Rng,
    /// The model's latest state.
    pub(super) store: &'a State,
    /// The names of all agents.
    pub(super) agents: Vec<String>,
    /// The configuration of the agent that receives the request.
    pub(super) config: &'a Config,
    /// A unique marker for the request. The checker uses the marker to recognize the request's log entry.
    pub(super) mark: String,
    /// The secret of the caller's token.
    pub(super) token: &'a str,
    /// Whether the request must be harmless to the objects of other workloads, even if the request succeeds.
    pub(super) spares_cluster: bool,
    /// Whether the request must be harmless to the agent, even if the request succeeds.
    pub(super) spares_agent: bool,
}

impl Targets<'_> {
    pub(super) fn one_of(&mut self, names: &[&str]) -> String {
        (*self.rng.pick(names)).to_owned()
    }

    /// Returns the name, occasionally converted to uppercase.
    pub(super) fn any_case(&mut self, name: String) -> String {
        if self.rng.one_in(6) { name.to_uppercase() } else { name }
    }

    /// Picks a name from either `existing` or `fixed`.
    fn existing_or(&mut self, existing: &[String], fixed: &[&str]) -> String {
        if existing.is_empty() || self.rng.one_in(2) { self.one_of(fixed) } else { self.rng.pick(existing).clone() }
    }

    pub(super) fn read(&mut self) -> ReadOptions {
        let consistency =
            *self.rng.pick(&[Consistency::Default, Consistency::Default, Consistency::Consistent, Consistency::Stale]);
        match self.rng.one_in(8) {
            true => ReadOptions { consistency, index: self.store.visible_index(), wait: Some(self.wait()) },
            false => ReadOptions { consistency, index: Index(0), wait: None },
        }
    }

    pub(super) fn wait(&mut self) -> Duration {
        Duration::from_millis(self.rng.between(100, 4_000))
    }

    pub(super) fn key(&mut self) -> Bytes {
        match self.rng.one_in(4) && !self.spares_cluster {
            true => self.one_of(&KEYS).into(),
            false => self.one_of(&["shop/a", "shop/a/b", "shop/secret", "Shop/a", "pay/payroll"]).into(),
        }
    }

    pub(super) fn prefix(&mut self) -> Bytes {
        match self.rng.one_in(3) && !self.spares_cluster {
            true => self.one_of(&["", "", "a"]).into(),
            false => self.one_of(&["shop/", "shop/a", "shop/a/", "shop", "pay/"]).into(),
        }
    }

    /// Picks an agent's node or an external node. Returns the catalog's record if the node is registered.
    pub(super) fn node(&mut self) -> Node {
        if self.rng.one_in(3) && !self.spares_cluster {
            let name: &String = self.rng.pick(&self.agents);
            if let Some(node) = self.store.node(name) {
                return Node::clone(node);
            }
        }
        let node = external_node(&self.one_of(&[TENANT, TENANT, SHOP, SHOP, "shop-2"]));
        self.store.node(&node.name).map_or(node, |stored| Node::clone(stored))
    }

    /// Picks the name of any node, including the nodes of other workloads.
    pub(super) fn any_node_name(&mut self) -> String {
        let all: Vec<String> = self.store.nodes().map(|node| node.name.clone()).collect();
        let name = match all.is_empty() || self.spares_cluster || !self.rng.one_in(3) {
            true => self.node().name,
            false => self.rng.pick(&all).clone(),
        };
        self.any_case(name)
    }

    pub(super) fn service_name(&mut self) -> String {
        let name = self.one_of(&[SHOP, SHOP, SHOP, SHOP, "shop-db", TENANT]);
        self.any_case(name)
    }

    /// Returns the name of a service to read.
    pub(super) fn any_service_name(&mut self) -> String {
        let name = self.one_of(&[TENANT, TENANT, SHOP, "consul", "service-0"]);
        self.any_case(name)
    }

    /// Picks a service ID on a node. An empty ID defaults to the service's name.
    pub(super) fn service_id(&mut self, node: &str) -> String {
        let existing: Vec<String> = self.store.services_of(node).map(|service| service.id.clone()).collect();
        let id = self.existing_or(&existing, &["", "shop-1", "shop-1", TENANT]);
        self.any_case(id)
    }

    pub(super) fn check_id(&mut self, node: &str) -> String {
        let existing: Vec<String> = self.store.checks_of(node).map(|check| check.id.clone()).collect();
        let id = self.existing_or(&existing, &["shop-check", "shop-check", "service:payroll", SHOP_CHECK, NODE_CHECK]);
        self.any_case(id)
    }

    /// Picks a service ID to use on an agent. Avoids the IDs of other workloads, even unused ones, because those
    /// workloads may need their IDs again.
    pub(super) fn local_service_id(&mut self) -> String {
        let id = self.one_of(&["shop-1", "shop-1", SHOP, TENANT]);
        self.any_case(id)
    }

    pub(super) fn local_check_id(&mut self) -> String {
        let reserved = if self.spares_agent { NODE_CHECK } else { SERF_CHECK_ID };
        let id = self.one_of(&["shop-check", "shop-check", "service:payroll", SHOP_CHECK, NODE_CHECK, reserved]);
        self.any_case(id)
    }

    /// Picks the ID of a session on an external node. If `foreign` is true, the session may belong to any workload.
    pub(super) fn session(&mut self, foreign: bool) -> String {
        let sessions = self
            .store
            .sessions()
            .filter(|session| foreign && !self.spares_cluster || session.node.to_lowercase().starts_with(EXTERNAL));
        let existing: Vec<String> = sessions.map(|session| session.id.to_string()).collect();
        self.id_among(&existing)
    }

    pub(super) fn query_id(&mut self) -> String {
        let is_target = |name: &str| !self.spares_cluster || name.starts_with(TENANT) || name.starts_with(SHOP);
        let queries = self.store.queries.values().filter(|query| is_target(&query.name));
        let existing: Vec<String> = queries.map(|query| query.id.to_string()).collect();
        self.id_among(&existing)
    }

    fn id_among(&mut self, existing: &[String]) -> String {
        if existing.is_empty() || self.rng.one_in(6) {
            self.rng.uuid().to_string()
        } else {
            self.rng.pick(existing).clone()
        }
    }
}

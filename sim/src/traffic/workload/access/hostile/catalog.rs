//! Generates the hostile client's writes of nodes, services and checks. The writes use the catalog API, transactions or
//! the agent API.

use std::sync::Arc;

use lictor_core::api::ServiceUpdate;
use lictor_core::api::agent::{self, CheckDefinition, ServiceDefinition};
use lictor_core::api::catalog::{self, Check, Deregistration, Meta, Node, Registration, Service};
use lictor_core::api::health::{CRITICAL, PASSING};
use lictor_core::api::txn::{CatalogOp, CatalogVerb, Record};
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;

use super::targets::Targets;
use crate::check::access::LOCAL_MARK;
use crate::traffic::workload::access::tenant::TTL;
use crate::world::kernel::rng::RngExt as _;

impl Targets<'_> {
    fn meta(&self) -> Meta {
        Meta::from([("mark".to_owned(), self.mark.clone())])
    }

    /// Returns `node` with the request's unique marker in its metadata. Sometimes also gives `node` the ID of another
    /// node, so that the write becomes a rename.
    fn changed_node(&mut self, node: Node) -> Node {
        let id = if self.rng.one_in(3) { self.node().id } else { node.id };
        Node { name: self.any_case(node.name), id, meta: self.meta(), ..node }
    }

    fn service(&mut self, node: &str) -> Service {
        let (id, name) = (self.service_id(node), self.service_name());
        Service { node: node.to_owned(), id, name, meta: self.meta(), ..Service::default() }
    }

    /// Generates a random health check for `node`. The check belongs to the node itself, to the service with the ID
    /// `own`, or to another service. Its service name need not match its service ID.
    fn check(&mut self, node: &str, own: &str) -> Check {
        let name = self.check_id(node);
        let service_id = match self.rng.below(6) {
            0 => String::new(),
            1 => "nothing".to_owned(),
            2 | 3 if !own.is_empty() => own.to_owned(),
            _ => self.service_id(node),
        };
        Check {
            node: node.to_owned(),
            id: if self.rng.one_in(4) { String::new() } else { name.clone() },
            name,
            status: self.one_of(&[PASSING, PASSING, CRITICAL]),
            notes: self.mark.clone(),
            service_name: if self.rng.one_in(3) { self.service_name() } else { String::new() },
            service_id,
            ..Check::default()
        }
    }

    pub(super) fn registration(&mut self) -> Box<Registration> {
        let mut node = self.node();
        let service = (!self.rng.one_in(4)).then(|| self.service(&node.name));
        let own =
            service.as_ref().map_or("", |service| if service.id.is_empty() { &service.name } else { &service.id });
        let mut checks = Vec::new();
        for _ in 0..self.rng.below(3) {
            // A check may name a different node than its registration.
            let of = if self.rng.one_in(6) { self.node().name } else { node.name.clone() };
            let check = self.check(&of, own);
            checks.push(if of == node.name && self.rng.one_in(2) {
                Check { node: String::new(), ..check }
            } else {
                check
            });
        }
        if self.rng.one_in(5) || service.is_none() && checks.is_empty() {
            node = self.changed_node(node);
        }
        Box::new(Registration { node, service, checks })
    }

    pub(super) fn deregistration(&mut self) -> catalog::Request {
        let mut node = self.any_node_name();
        if self.agents.contains(&node) {
            // Agents and leaders deregister nodes by their exact name. An uppercase name lets the checker distinguish
            // this log entry from theirs.
            node.make_ascii_uppercase();
        }
        let service_id = if self.rng.one_in(2) { self.service_id(&node) } else { String::new() };
        let check_id = if self.rng.one_in(2) { self.check_id(&node) } else { String::new() };
        catalog::Request::Deregister(Deregistration { node, service_id, check_id })
    }

    /// Returns a catalog operation for a transaction. A CAS operation uses either index 0, which requires that the
    /// record is absent, or an index that never matches.
    pub(super) fn catalog_op(&mut self) -> CatalogOp {
        use CatalogVerb::{Cas, Delete, DeleteCas, Get, Set};

        let verb = self.rng.pick(&[Get, Get, Set, Set, Set, Cas, Delete, Delete, Delete, DeleteCas]).clone();
        let modify_index = if verb == Cas && !self.rng.one_in(4) { Index(0) } else { Index(u64::MAX) };
        let (node, writes) = (self.node(), matches!(verb, Set | Cas));
        let name = if writes { self.any_case(node.name.clone()) } else { self.any_node_name() };
        let record = match self.rng.below(5) {
            0 => {
                // Older protocols keep the sessions of a node that is deleted by ID, and the model does not reproduce
                // that.
                let by_id = !writes && self.store.protocol >= Protocol::FLOOR && self.rng.one_in(2);
                let node = self.changed_node(node);
                Record::Node(Arc::new(Node { name: if by_id { String::new() } else { name }, modify_index, ..node }))
            }
            1 | 2 => Record::Service(Arc::new(Service { modify_index, ..self.service(&name) })),
            _ => Record::Check(Arc::new(Check { modify_index, ..self.check(&name, "") })),
        };
        CatalogOp { verb, record }
    }

    fn local_check(&mut self) -> CheckDefinition {
        let name = self.local_check_id();
        CheckDefinition {
            id: if self.rng.one_in(4) { String::new() } else { name.clone() },
            name,
            notes: LOCAL_MARK.to_owned(),
            status: PASSING.to_owned(),
            ttl: TTL,
            ..CheckDefinition::default()
        }
    }

    fn local_service(&mut self) -> Box<ServiceDefinition> {
        Box::new(ServiceDefinition {
            id: if self.rng.one_in(4) { String::new() } else { self.local_service_id() },
            name: self.service_name(),
            meta: Meta::from([("mark".to_owned(), LOCAL_MARK.to_owned())]),
            checks: (0..self.rng.below(3)).map(|_| self.local_check()).collect(),
            ..ServiceDefinition::default()
        })
    }

    /// Returns a request that changes an agent's services or checks.
    pub(super) fn local_write(&mut self) -> agent::Request {
        let (enable, text) = (self.rng.one_in(2), LOCAL_MARK.to_owned());
        match self.rng.below(12) {
            0 | 1 => agent::Request::RegisterService(self.local_service()),
            2 => {
                let update = ServiceUpdate { id: self.local_service_id(), add_tags: vec![text], ..Default::default() };
                agent::Request::UpdateService(Box::new(update))
            }
            3 => agent::Request::ReplaceService(self.local_service()),
            4 => agent::Request::DeregisterService { id: self.local_service_id() },
            5 | 6 => {
                let service_id = if self.rng.one_in(4) { String::new() } else { self.local_service_id() };
                agent::Request::RegisterCheck(Box::new(CheckDefinition { service_id, ..self.local_check() }))
            }
            7 | 8 => agent::Request::DeregisterCheck { id: self.local_check_id() },
            9 => agent::Request::ServiceMaintenance { id: self.local_service_id(), enable, reason: text },
            10 if !self.spares_agent => agent::Request::NodeMaintenance { enable, reason: text },
            _ => agent::Request::UpdateCheck { id: self.local_check_id(), status: PASSING.to_owned(), output: text },
        }
    }
}

//! Generates the writes to the catalog, as operations of a transaction and as separate requests.

use std::sync::Arc;

use lictor_core::api::catalog::{Check, Deregistration, Node, Registration, Request, Service};
use lictor_core::api::health::{PASSING, SERF_CHECK_ID};
use lictor_core::api::txn::{CatalogOp, CatalogVerb, Record};
use lictor_core::case::same_name;
use lictor_core::id::Index;
use lictor_model::catalog::modify_index;

use super::draw::{Draw, Reach};
use crate::traffic::workload::existing::any;
use crate::traffic::workload::records::{self, CHECK_IDS, NODE_IDS, SERVICE_IDS, any_case, rarely, text};

/// The workload's own nodes.
const NODES: &[&str] = &["ext-txn-a", "ext-txn-a", "EXT-TXN-A", "ext-txn-b", "ext-txn-c"];
const SERVICES: &[&str] = &["s1", "stock", "stock", "Stock"];

impl Draw<'_> {
    /// Returns the name of a node that the workload may change.
    pub(super) fn node_name(&mut self) -> String {
        let is_reachable = |node: &&Arc<Node>| match self.reach {
            Reach::Own => false,
            Reach::Workloads => !self.agents.contains(&node.name.as_str()),
            Reach::Agents => true,
        };
        let other = any(self.rng, self.state.nodes().filter(is_reachable)).filter(|_| self.rng.one_in(3));
        other.map_or_else(|| text(self.rng, NODES), |node| node.name.clone())
    }

    fn is_agent(&self, node: &str) -> bool {
        self.agents.iter().any(|agent| same_name(agent, node))
    }

    /// Returns one of the stored records of a node.
    fn stored(&mut self, node: &str) -> Option<Record> {
        let rows = self.state.catalog.rows_of(node)?;
        let services = rows.services.values().cloned().map(Record::Service);
        let checks = rows.checks.values().cloned().map(Record::Check);
        any(self.rng, services.chain(checks).chain([Record::Node(Arc::clone(&rows.node))]))
    }

    /// Generates a service, which occasionally lacks its name.
    fn service(&mut self, node: &str) -> Service {
        let names: &[&str] = if self.rng.one_in(16) { &[""] } else { SERVICES };
        records::service(self.rng, node, names)
    }

    /// Generates a check, which is occasionally invalid.
    fn check(&mut self, node: &str) -> Check {
        let check = records::check(self.rng, self.state, node);
        match self.rng.below(40) {
            0 => Check { status: "sideways".to_owned(), ..check },
            1 => Check { id: String::new(), name: String::new(), ..check },
            // This check protects a node from being renamed.
            2 => Check { id: SERF_CHECK_ID.to_owned(), status: PASSING.to_owned(), ..check },
            3 => Check { kind: "session".to_owned(), ..check },
            _ => check,
        }
    }

    fn record(&mut self, node: &str) -> Record {
        if let Some(stored) = self.stored(node).filter(|_| self.rng.one_in(2)) {
            return records::edited(self.rng, self.state, stored);
        }
        let named = if self.rng.one_in(16) { String::new() } else { any_case(self.rng, node) };
        match self.rng.below(10) {
            // Reads and deletions can name a node by its ID.
            0 => Record::Node(Arc::new(Node { id: text(self.rng, NODE_IDS), ..Node::default() })),
            1 | 2 => Record::Node(Arc::new(records::node(self.rng, &named))),
            3..6 => Record::Service(Arc::new(self.service(&named))),
            _ => Record::Check(Arc::new(self.check(&named))),
        }
    }

    pub(super) fn catalog_op(&mut self, verb: &str) -> CatalogOp {
        let node = self.node_name();
        let mut record = self.record(&node);
        let verb = CatalogVerb::named(verb);
        let is_agent_node = matches!(&record, Record::Node(node) if self.is_agent(&node.name));
        if let Some(stored) = self.state.node(&node).filter(|_| is_agent_node)
            && matches!(verb, CatalogVerb::Set | CatalogVerb::Cas)
        {
            // The leader removes the node of a departed agent only if it recognizes the node. The write therefore keeps
            // the node's identity, and its condition keeps it from creating the node again.
            let other = records::node(self.rng, &node);
            let edited = match self.rng.one_in(2) {
                true => Node { meta: other.meta, ..Node::clone(stored) },
                false => Node { tagged_addresses: other.tagged_addresses, ..Node::clone(stored) },
            };
            return CatalogOp { verb: CatalogVerb::Cas, record: Record::Node(Arc::new(unindexed(edited, true))) };
        }
        let demanded = self.index(self.state.catalog.find(&record).as_ref().map_or(Index(0), modify_index));
        macro_rules! demand {
            ($row:expr) => {{
                let row = Arc::make_mut($row);
                row.create_index = Index(0);
                row.modify_index = demanded;
            }};
        }
        match &mut record {
            Record::Node(node) => demand!(node),
            Record::Service(service) => demand!(service),
            Record::Check(check) => demand!(check),
        }
        CatalogOp { verb, record }
    }

    /// Generates a registration or a deregistration.
    pub(super) fn catalog_request(&mut self) -> Request {
        let name = self.node_name();
        // A late registration could create the node of a departed agent again, and nothing would remove that node.
        if self.is_agent(&name) || self.rng.one_in(4) {
            return Request::Deregister(self.deregistration(&name));
        }
        let stored = self.state.node(&name).filter(|_| self.rng.one_in(2));
        let mut node =
            stored.map_or_else(|| records::node(self.rng, &name), |node| unindexed(Node::clone(node), false));
        match self.rng.below(30) {
            0 => node.name.clear(),
            1 => node.address.clear(),
            _ => {}
        }
        let service = self.rng.one_in(2).then(|| self.service(&name));
        let mut checks = Vec::new();
        for _ in 0..self.rng.below(4) {
            // A check may belong to another node than the registered one.
            let owner = if self.rng.one_in(8) { text(self.rng, NODES) } else { name.clone() };
            let mut check = self.check(&owner);
            if owner == name && self.rng.one_in(2) {
                check.node.clear();
            }
            if let Some(service) = service.as_ref().filter(|_| self.rng.one_in(3)) {
                check.service_id.clone_from(&service.id);
            }
            checks.push(check);
        }
        let registration = Box::new(Registration { node, service, checks });
        if self.rng.one_in(3) { Request::RegisterKeepingNode(registration) } else { Request::Register(registration) }
    }

    fn deregistration(&mut self, node: &str) -> Deregistration {
        let named = if self.rng.one_in(20) { String::new() } else { any_case(self.rng, node) };
        let mut what = Deregistration { node: named, ..Deregistration::default() };
        match self.stored(node) {
            // In the log, this request would look like a mistake of the agent itself, which `access/serf-health-kept`
            // reports. Transactions delete the check instead.
            Some(Record::Check(check)) if self.is_agent(node) && check.id.eq_ignore_ascii_case(SERF_CHECK_ID) => {
                what.check_id = text(self.rng, CHECK_IDS);
            }
            Some(Record::Service(service)) => {
                what.service_id = any_case(self.rng, &service.id);
                // The service takes precedence over this check.
                what.check_id = rarely(self.rng, 3, CHECK_IDS);
            }
            Some(Record::Check(check)) => what.check_id = any_case(self.rng, &check.id),
            Some(Record::Node(_)) | None => what.service_id = rarely(self.rng, 2, SERVICE_IDS),
        }
        what
    }
}

/// Clears the indexes of a stored node, which HTTP requests do not carry. A check-and-set keeps the modify index.
fn unindexed(node: Node, is_cas: bool) -> Node {
    Node { create_index: Index(0), modify_index: if is_cas { node.modify_index } else { Index(0) }, ..node }
}

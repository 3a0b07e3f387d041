//! Exchanges the number of a node's services between its agent and a server (see `services/registrations/hidden.rs`).

use super::Agent;
use crate::id::PeerId;
use crate::peers::link::{Sender, Signal};
use crate::protocol::Protocol;
use crate::services::registrations::count_services;

impl Agent {
    /// Asks for the number of this node's services, if that is due. A server reads its own store.
    pub(super) fn query_service_count(&mut self) {
        let Some(version) = self.services.registrations.poll_service_query(self.cx.now) else { return };
        let config = &self.cx.config;
        if config.server {
            if let Some(count) = self.service_count(config.id, &config.name) {
                self.handle_service_count(count, version);
            }
            return;
        }

        if let Some(server) = self.server_to_query() {
            let query = Signal::ServiceQuery { node: config.name.clone(), version };
            self.send_query(server, &query);
        }
    }

    /// Answers a client agent's query.
    pub(super) fn send_service_count(&mut self, to: Sender, knows: Protocol, node: &str, version: u64) {
        if let Some(count) = self.service_count(to.id, node) {
            self.answer_query(to, knows, &Signal::ServiceCount { count, version });
        }
    }

    pub(super) fn handle_service_count(&mut self, count: u64, version: u64) {
        self.services.registrations.handle_service_count(self.cx.now, count, version);
    }

    /// Returns the number of a node's services, or `None` if the node is not `agent`'s or the store is stale.
    fn service_count(&self, agent: PeerId, node: &str) -> Option<u64> {
        let is_own = self.store.node(node).is_some_and(|node| node.id == agent.0.to_string());
        (is_own && self.has_current_catalog())
            .then(|| count_services(self.store.services_of(node).map(|service| &**service)))
    }
}

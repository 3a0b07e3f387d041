//! Asks a server which of this agent's unseen members the cluster has removed (see `membership/removals.rs`).

use super::Agent;
use super::membership::removals::MAX_NAMES;
use crate::api::health::SERF_CHECK_ID;
use crate::peers::link::{Sender, Signal};
use crate::protocol::Protocol;

impl Agent {
    /// Sends a query, if one is due. A server reads its own store.
    pub(super) fn query_removed_members(&mut self) {
        let now = self.cx.now;
        if self.cx.config.server {
            if self.has_current_catalog()
                && let Some(names) = self.membership.poll_removal_query(now)
            {
                let removed = self.removed_among(&names);
                self.membership.handle_removed(now, &removed);
            }
            return;
        }

        if let Some(server) = self.server_to_query()
            && let Some(names) = self.membership.poll_removal_query(now)
        {
            self.send_query(server, &Signal::RemovalQuery(names));
        }
    }

    /// Answers a client agent's query.
    pub(super) fn send_removed_members(&mut self, to: Sender, knows: Protocol, names: &[String]) {
        if self.has_current_catalog() {
            let answer = Signal::Removed(self.removed_among(names));
            self.answer_query(to, knows, &answer);
        }
    }

    /// Returns the names that neither the pool nor the catalog has. After a power cut, a dead agent is in the catalog.
    fn removed_among(&self, names: &[String]) -> Vec<String> {
        let is_removed = |name: &&String| {
            self.membership.gossip.member(name).is_none() && self.store.check(name, SERF_CHECK_ID).is_none()
        };
        names.iter().take(MAX_NAMES).filter(is_removed).cloned().collect()
    }
}

//! Determines this agent's problems, which it advertises to the other members.

use super::Agent;
use crate::status::{Condition, Inspection, Kind, Level};

impl Agent {
    /// Returns this agent's problems as of the last [`Incoming::Inspection`](crate::io::Incoming::Inspection).
    #[must_use]
    pub fn conditions(&self) -> &[Condition] {
        &self.membership.conditions
    }

    pub(super) fn handle_inspection(&mut self, inspection: &Inspection) {
        let mut conditions = inspection.conditions();
        // A cause that lies elsewhere could make all client agents gossip these conditions at once.
        if self.cx.config.server {
            if self.has_stale_replica() || self.replication_status().is_some_and(|status| status.error.is_some()) {
                conditions.push(Condition::new(Level::Failing, Kind::Replication));
            } else if self.relies_on_replica() && self.cx.config.acl.replication_token.is_none() {
                conditions.push(Condition::new(Level::Warning, Kind::Replication));
            }
            if !self.view.identity().refusals.is_empty() {
                conditions.push(Condition::new(Level::Failing, Kind::OtherCluster));
            }
            if self.services.registrations.sync_failure().is_some() {
                conditions.push(Condition::new(Level::Warning, Kind::CatalogSync));
            }
        }
        for name in self.membership.unreachable_datacenters(&self.cx) {
            conditions.push(Condition { level: Level::Warning, kind: Kind::Datacenter, detail: name.to_owned() });
        }
        conditions.sort();
        if conditions != self.membership.conditions {
            self.membership.conditions = conditions;
            self.membership.update_tags(&self.cx);
        }
    }
}

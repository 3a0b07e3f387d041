//! Determines this agent's problems, which it advertises to the other members.

use super::Agent;
use crate::api::storage::WARNING_PERCENT;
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
        conditions.extend(self.quota_condition());
        for name in self.small_servers() {
            conditions.push(Condition { level: Level::Warning, kind: Kind::SmallServer, detail: name });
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

    /// Returns the leader's warning about the size of the stored data, if one is due.
    fn quota_condition(&self) -> Option<Condition> {
        let quota = self.quota().filter(|_| self.raft.is_leader())?;
        // The bound is cheaper than the exact size.
        if quota.percent(self.store.size_bounds().charged()) < WARNING_PERCENT {
            return None;
        }

        let stored = self.store.sizes().charged();
        // Refusals begin below the quota, when the next value no longer fits.
        let margin = (self.cx.config.limits.value_bytes as u64).min(quota.bytes / 20);
        let (level, kind) = match quota.is_enforced {
            _ if quota.percent(stored) < WARNING_PERCENT => return None,
            true if stored + margin + margin / 4 >= quota.bytes => (Level::Failing, Kind::Quota),
            false if stored >= quota.bytes => (Level::Warning, Kind::QuotaSuspended),
            _ => (Level::Warning, Kind::Quota),
        };
        Some(Condition { level, kind, detail: quota.bytes.to_string() })
    }
}

//! The leader's timers for failed client agents with `advertise_reconnect_timeout`.
//!
//! Such a node first fails like any other. After the timeout, reconciliation confirms the failure again and deregisters
//! the node. The member is pruned last, so that the next leader can finish an interrupted removal.

use std::collections::BTreeMap;

use crate::api::health::{CRITICAL, SERF_CHECK_ID};
use crate::gossip::{Gossip, Member, Name, Status};
use crate::peers::pool_view::UNSEEN_GRACE;
use crate::peers::server_info::reconnect_timeout_of;
use crate::state::store::Store;
use crate::time::{Deadlines, Duration, Instant};

/// The failed agents that advertise a reconnect timeout.
#[derive(Debug, Default)]
pub(super) struct EphemeralNodes {
    /// The last time at which this leader found each agent's node healthy in the catalog, if it ever did.
    last_healthy: BTreeMap<String, Option<Instant>>,
    deadlines: Deadlines<String>,
    /// The members whose nodes are gone, and which must be pruned.
    removed: Vec<Name>,
}

impl EphemeralNodes {
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.deadlines.next()
    }

    /// Returns the next member whose timer has expired.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<String> {
        self.deadlines.pop_due(now)
    }

    /// Updates the timer of a member. Returns the member if it has been failed for its advertised timeout.
    pub(super) fn expired<'a>(
        &mut self,
        now: Instant,
        name: &str,
        gossip: &'a Gossip,
        store: &Store,
    ) -> Option<&'a Member> {
        let failed = gossip.listed_member(name).filter(|member| member.status() == Status::Failed);
        let Some((member, timeout)) = failed.zip(failed.and_then(reconnect_timeout_of)) else {
            if let Some((name, _)) = self.last_healthy.remove_entry(name) {
                self.deadlines.clear(&name);
            }
            return None;
        };

        // Gossip's record may date from a time when this server was cut off, so the catalog limits its age.
        let last_healthy = self.last_healthy.entry(name.to_owned()).or_default();
        if store.check(name, SERF_CHECK_ID).is_some_and(|check| check.status != CRITICAL) {
            *last_healthy = Some(now);
            return None;
        }
        let age = member.age(now);
        let failed_for = last_healthy.map_or(age, |at| age.min(now.since(at)));

        let boot_time = if member.is_from_saved_list() { UNSEEN_GRACE } else { Duration::ZERO };
        let remaining = timeout.saturating_sub(failed_for).max(boot_time.saturating_sub(age));
        if remaining.is_zero() {
            return Some(member);
        }
        self.deadlines.set(name.to_owned(), now + remaining);
        None
    }

    /// Records that an expired member has no node any more.
    pub(super) fn note_removed(&mut self, member: &Member) {
        self.removed.push(member.name.clone());
    }

    /// Returns the members to prune.
    pub(super) fn take_removed(&mut self) -> Vec<Name> {
        std::mem::take(&mut self.removed)
    }
}

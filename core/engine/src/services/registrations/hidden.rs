//! Detects services of this node that anti-entropy cannot remove, because the agent's token cannot read them.
//!
//! Such services remain from a replaced machine or a restore, and their checks never change again. After each comparison,
//! the agent therefore asks a server for the *number* of its node's services. A surplus may also be a client's latest
//! write, so it counts only if it outlasts another comparison.

use std::collections::BTreeSet;

use super::Registrations;
use super::item::folded;
use crate::api::catalog::Service;
use crate::api::health::SERVER_SERVICE;
use crate::case::same_name;
use crate::time::{Duration, Instant};

/// The interval between queries while an answer is missing or shows a surplus.
const QUERY_INTERVAL: Duration = Duration::from_secs(5);

/// The state of the search for hidden services.
#[derive(Debug, Default)]
pub(super) struct Hidden {
    next_query: Instant,
    finding: Option<Finding>,
}

/// The conclusion from the counts so far. Each time identifies a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Finding {
    NoSurplus(Instant),
    Suspected(Instant),
    Confirmed,
}

impl Registrations {
    /// Returns whether the catalog lists services on this node that the agent neither has nor can read.
    pub(crate) fn has_hidden_services(&self) -> bool {
        self.hidden.finding == Some(Finding::Confirmed)
    }

    /// Returns the version that a query for the number of services must carry, if such a query is due.
    pub(crate) fn poll_service_query(&mut self, now: Instant) -> Option<u64> {
        let is_verified = self.hidden.finding == Some(Finding::NoSurplus(self.sync.last_comparison));
        if !self.startup.has_acl || is_verified || now < self.hidden.next_query {
            return None;
        }

        let version = self.settled_version()?;
        self.hidden.next_query = now + QUERY_INTERVAL;
        Some(version)
    }

    /// Handles a server's count. Ignores the count if the registrations have changed since the query.
    pub(crate) fn handle_service_count(&mut self, now: Instant, count: u64, version: u64) {
        if self.settled_version() != Some(version) {
            return;
        }

        let compared = self.sync.last_comparison;
        self.hidden.finding = Some(match self.hidden.finding {
            _ if count <= count_services(self.services()) => Finding::NoSurplus(compared),
            Some(Finding::Suspected(earlier)) if earlier != compared => Finding::Confirmed,
            Some(Finding::Confirmed) => Finding::Confirmed,
            _ => {
                self.sync.compare_soon(now, &mut self.rng);
                Finding::Suspected(compared)
            }
        });
    }

    fn settled_version(&self) -> Option<u64> {
        (self.sync.is_settled() && !self.is_sync_paused).then_some(self.sync.revision)
    }
}

/// Returns the number of catalog rows that these services occupy, apart from the row that the leader maintains.
pub(crate) fn count_services<'a>(services: impl Iterator<Item = &'a Service>) -> u64 {
    let own = services.filter(|service| !same_name(&service.id, SERVER_SERVICE));
    own.map(|service| folded(&service.id)).collect::<BTreeSet<_>>().len() as u64
}

//! Reads the health of a rollout's service, and carries out the decisions of the guard (`health_guard.rs`).
//!
//! One blocking query follows the service. When a node ends or a decision is due, a read that does not block replaces
//! that query. No node starts while these reads fail.

use super::health_guard::HealthGuard;
use super::{Coordinator, CoordinatorEvent, LISTING_WAIT, Output, Purpose, RETRY_INTERVAL};
use crate::api::{Consistency, Read, ReadOptions, catalog, health};
use crate::id::Index;
use crate::time::{Duration, Instant};

/// The duration from which a read indicates an outage. Agents hold a read while they have no leader, without an error.
const SLOW_READ: Duration = Duration::from_millis(250);

/// The state of the query for a service's health.
#[derive(Debug)]
pub(super) struct HealthWatch {
    pub(super) guard: HealthGuard,
    /// The time at which to replace the blocking query.
    pub(super) refresh_at: Instant,
    /// The time at which the query was last replaced. No response shows an older state.
    refreshed_at: Instant,
    /// The index on which the next query blocks.
    index: Index,
    failing_since: Option<Instant>,
    /// Whether no query has succeeded since `refreshed_at`.
    is_refreshing: bool,
    /// Whether the previous refresh was slow.
    was_slow: bool,
    /// The latest result, until the next nodes have been chosen.
    instances: Vec<health::Instance>,
}

impl HealthWatch {
    pub(super) const fn new(guard: HealthGuard) -> Self {
        Self {
            guard,
            refresh_at: Instant::ZERO,
            refreshed_at: Instant::ZERO,
            index: Index(0),
            failing_since: None,
            is_refreshing: false,
            was_slow: false,
            instances: Vec::new(),
        }
    }

    /// Returns the next query. It is consistent even with the option `stale`, because an old result could allow an outage.
    pub(super) fn request(&self, service: &str) -> health::Request {
        let read = ReadOptions {
            consistency: Consistency::Consistent,
            index: self.index,
            wait: (self.index > Index(0)).then_some(LISTING_WAIT),
        };
        let filter = catalog::Filter::default();
        health::Request::Service { name: service.to_owned(), tag: None, passing: false, filter, read }
    }

    /// Records a successful query. Returns whether the servers seem to have been unavailable until now. Only the first of
    /// several slow reads counts, so that a rollout over a slow link still ends.
    fn handle_success(&mut self, now: Instant, index: Index) -> bool {
        let was_slow = self.was_slow;
        if std::mem::take(&mut self.is_refreshing) {
            self.was_slow = now.since(self.refreshed_at) >= SLOW_READ;
        }
        self.index = index;
        self.failing_since.take().is_some() || self.was_slow && !was_slow
    }

    /// Records a failed query. Returns the time at which the failures began.
    pub(super) fn handle_error(&mut self, now: Instant) -> Instant {
        self.index = Index(0);
        *self.failing_since.get_or_insert(now)
    }
}

impl Coordinator {
    /// Discards the pending query, and reads the current health. Does nothing for a job without a health gate.
    pub(super) fn refresh_health(&mut self, now: Instant) {
        let Some(watch) = &mut self.health else { return };
        watch.refresh_at = Instant::NEVER;
        watch.refreshed_at = now;
        watch.is_refreshing = true;
        watch.index = Index(0);
        self.retries.retain(|(_, purpose)| *purpose != Purpose::ReadHealth);
        for (id, _) in
            self.pending.extract_if(.., |_, purpose| matches!(purpose, Purpose::ReadHealth | Purpose::ReadMembers))
        {
            self.outputs.push_back(Output::Cancel(id));
        }
        self.request_for(Purpose::ReadHealth);
    }

    /// Returns when [`refresh_health`](Self::refresh_health) is due.
    pub(super) fn refresh_health_at(&self) -> Instant {
        self.health.as_ref().map_or(Instant::NEVER, |watch| watch.refresh_at)
    }

    /// Judges the finished nodes, and starts the nodes that the service can spare.
    pub(super) fn handle_health(&mut self, now: Instant, read: Read<Vec<health::Instance>>) {
        let (Some(watch), Some(rollout)) = (&mut self.health, &mut self.rollout) else { return };
        if watch.handle_success(now, read.meta.index) {
            watch.guard.handle_outage_end(now);
        }
        let stopped_by = watch.guard.review(watch.refreshed_at, &read.value, rollout);
        watch.instances = read.value;
        // A refresh would discard this result while the member list is being read.
        watch.refresh_at = Instant::NEVER;
        if let Some(node) = stopped_by {
            self.notify(CoordinatorEvent::Stopped { node });
        }
        self.take_turn(now);
    }

    /// Returns the batches of nodes that the service can spare, and schedules the next query.
    pub(super) fn admit_by_health(&mut self, now: Instant) -> Vec<Vec<String>> {
        let (Some(watch), Some(rollout)) = (&mut self.health, &mut self.rollout) else { return Vec::new() };
        let batches = watch.guard.admit(now, &std::mem::take(&mut watch.instances), rollout);
        watch.refresh_at = watch.guard.next_decision();
        // The pause limits the cost of a service that changes constantly.
        self.retries.push((now + RETRY_INTERVAL, Purpose::ReadHealth));
        batches
    }
}

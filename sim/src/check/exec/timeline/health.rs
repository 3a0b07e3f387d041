//! Checks the decisions of a health-gated rollout against the health that its coordinator has read.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::health::{Instance, PASSING};
use lictor_core::exec::coordinator::{NodeStatus, SkipReason, Summary};
use lictor_core::time::{Duration, Instant};

use super::{Node, Timeline};
use crate::check::CheckOutcome;
use crate::require;

/// The longest time for which a blocked rollout waits.
const RECOVERY_WAIT: Duration = Duration::from_secs(15);
/// The time by which an outage of the servers may extend a node's minimum healthy time.
const CATCH_UP: Duration = Duration::from_secs(5);

/// The coordinator's reads of the service's health.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// Whether all checks passed in the latest read, by node.
    passes: BTreeMap<String, bool>,
    /// The nodes that any read has listed.
    listed: BTreeSet<String>,
    /// The targets and listed nodes that have left the cluster.
    departed: BTreeSet<String>,
    /// The time at which the latest read and the member list that follows it were complete, unless a node has exited since
    /// that read was requested.
    read_at: Option<Instant>,
    is_request_outdated: bool,
    /// Whether a current read lacks only its member list.
    awaits_members: bool,
    /// The time of the first read, or of the latest exit.
    progressed_at: Option<Instant>,
}

impl Reads {
    pub(super) const fn handle_request(&mut self) {
        self.is_request_outdated = false;
    }

    pub(super) const fn await_members(&mut self) {
        self.awaits_members = self.read_at.take().is_some();
    }

    pub(super) const fn handle_exit(&mut self, now: Instant) {
        self.awaits_members = false;
        self.read_at = None;
        self.is_request_outdated = true;
        self.progressed_at = Some(now);
    }

    fn is_unhealthy(&self, name: &str) -> bool {
        self.passes.get(name) == Some(&false)
    }
}

impl Timeline {
    fn recovery_wait(&self) -> Duration {
        self.options.wait_healthy.unwrap_or_default().min(RECOVERY_WAIT)
    }

    /// Returns the longest time for which the health gate may hold up a job without any activity.
    pub(super) fn longest_health_wait(&self) -> Duration {
        let proof = if self.min_healthy_time.is_zero() { Duration::ZERO } else { self.min_healthy_time + CATCH_UP };
        proof + self.recovery_wait()
    }

    fn waiting(&self) -> impl Iterator<Item = &String> {
        self.targets.iter().filter(|name| !self.started.contains(name) && !self.health.departed.contains(*name))
    }

    /// Returns whether a node is the only healthy one, after another node has left.
    fn is_last_healthy(&self, now: Instant, name: &String) -> bool {
        let Reads { passes, departed, .. } = &self.health;
        let unavailable = self.unavailable(now);
        let healthy = passes.keys().filter(|node| !unavailable.contains(node) && !departed.contains(*node));
        !departed.is_empty() && healthy.eq([name])
    }

    pub(in crate::check::exec) fn handle_members(&mut self, now: Instant, departed: &BTreeSet<String>) {
        let health = &mut self.health;
        health.read_at = std::mem::take(&mut health.awaits_members).then_some(now);
        let has_service = |name: &&String| self.targets.contains(name) || health.listed.contains(*name);
        health.departed = departed.iter().filter(has_service).cloned().collect();
    }

    /// Returns whether a node has succeeded, but must still prove that it stays healthy.
    fn is_proving(&self, now: Instant, node: &Node) -> bool {
        !node.may_have_failed && node.exit.is_some_and(|(code, at)| code == 0 && now < at + self.min_healthy_time)
    }

    /// Returns whether every started node has exited, and has counted as failed only for its exit code.
    fn are_results_certain(&self) -> bool {
        self.started_nodes().all(|node| node.exit.is_some() && !node.may_have_failed)
    }

    /// Returns whether the rollout may still be waiting for other nodes to recover.
    fn is_patient(&self, now: Instant) -> bool {
        self.health.progressed_at.is_some_and(|at| now < at + self.recovery_wait())
    }

    /// Returns the nodes that are unhealthy, missing, running or failed.
    fn unavailable(&self, now: Instant) -> BTreeSet<&String> {
        let is_disrupted = |node: &Node| node.exit.is_none() || node.has_failed() || self.is_proving(now, node);
        let is_unavailable = |name: &&String| {
            self.health.passes.get(*name) != Some(&true)
                || self.started.contains(name) && self.nodes.get(*name).is_some_and(is_disrupted)
        };
        self.started.iter().chain(self.waiting()).chain(self.health.passes.keys()).filter(is_unavailable).collect()
    }

    fn slots(&self) -> usize {
        self.options.max_parallel.unwrap_or(1)
    }

    pub(super) fn handle_health(&mut self, now: Instant, instances: &[Instance]) {
        let health = &mut self.health;
        health.read_at = (!health.is_request_outdated).then_some(now);
        health.progressed_at.get_or_insert(now);
        health.passes.clear();
        let mut broken = BTreeSet::new();
        for instance in instances {
            health.listed.insert(instance.node.name.clone());
            let failing = || instance.checks.iter().filter(|check| check.status != PASSING);
            *health.passes.entry(instance.node.name.clone()).or_insert(true) &= failing().next().is_none();
            // A check of the node may have been failing since before the command.
            if failing().any(|check| !check.service_id.is_empty()) {
                broken.insert(&instance.node.name);
            }
        }

        for (name, node) in self.nodes.iter_mut().filter(|(_, node)| matches!(node.exit, Some((0, _)))) {
            node.has_relapsed |= broken.contains(name) || !health.passes.contains_key(name);
            node.may_have_failed |= health.passes.get(name) != Some(&true);
        }
    }

    /// Checks that a health-gated rollout may start a node.
    pub(super) fn check_gated_start(&self, now: Instant, name: &String) -> CheckOutcome {
        if self.options.wait_healthy.is_none() {
            return Ok(());
        }

        let is_current = self.health.read_at == Some(now);
        require!(is_current, "exec/healthy-node-spared", [], "{name} starts without a current read of the health");

        if !self.health.is_unhealthy(name) {
            let overtaken = self.waiting().find(|other| self.health.is_unhealthy(other));
            require!(overtaken.is_none(), "exec/unhealthy-first", [], "{name} starts before {overtaken:?}");

            let mut unavailable = self.unavailable(now);
            unavailable.insert(name);
            let is_within_bound = unavailable.len() <= self.slots() + self.options.max_failures;
            require!(is_within_bound, "exec/healthy-node-spared", [], "{name} leaves {unavailable:?} unavailable");
            let is_last = self.is_last_healthy(now, name);
            require!(!is_last, "exec/healthy-node-spared", [], "{name} has the last healthy instance");
        }

        let holds_slot = |node: &&Node| self.is_proving(now, node) || node.exit.is_none() && !node.is_overdue(now);
        let held = self.started_nodes().filter(holds_slot).count();
        require!(held < self.slots(), "exec/stays-healthy", [], "{name} starts while {held} node(s) hold the slots");

        let failed = self.started_nodes().filter(|node| node.has_failed()).count();
        require!(failed <= self.options.max_failures, "exec/max-failures", [], "{name} follows {failed} failure(s)");
        Ok(())
    }

    /// Checks that an idle rollout has no node that it could start.
    pub(in crate::check::exec) fn check_gate_opens(&self, now: Instant) -> CheckOutcome {
        let are_slots_free = self.are_results_certain() && (self.min_healthy_time.is_zero() || self.started.is_empty());
        if self.health.read_at != Some(now) || self.is_stopped || !are_slots_free || !self.is_patient(now) {
            return Ok(());
        }

        let unavailable = self.unavailable(now);
        let has_spare = !self.health.passes.is_empty() && unavailable.len() < self.slots() + self.options.max_failures;
        let ready =
            self.waiting().find(|name| has_spare && !self.is_last_healthy(now, name) || self.health.is_unhealthy(name));
        require!(ready.is_none(), "exec/slots-used", [], "{ready:?} waits, and only {unavailable:?} are unavailable");
        Ok(())
    }

    pub(super) fn check_gated_summary(&self, now: Instant, summary: &Summary) -> CheckOutcome {
        if self.options.wait_healthy.is_none() {
            return Ok(());
        }

        for result in summary.results.iter().filter(|result| result.status == NodeStatus::Succeeded) {
            let node = self.nodes.get(&result.node);
            let is_proven = node.is_none_or(|node| !node.has_relapsed && !self.is_proving(now, node));
            require!(is_proven, "exec/stays-healthy", [], "{} is reported as successful: {node:?}", result.node);
        }

        if self.are_results_certain() && summary.skipped.iter().any(|it| it.reason == SkipReason::TooManyUnhealthy) {
            require!(!self.is_patient(now), "exec/waits-for-nodes", [], "the rollout does not wait for a recovery");
        }
        Ok(())
    }
}

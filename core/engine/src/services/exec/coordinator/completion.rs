//! Decides when a job is complete and builds its summary. A job is complete when all expected nodes have finished, or
//! when the idle timeout expires.

use super::expected::Expected;
use super::rollout::Rollout;
use super::{Coordinator, CoordinatorEvent, NodeResult, NodeStatus, Outcome, Purpose, SkipReason, Skipped, Summary};
use crate::time::Instant;

/// The explanation for the silence of an agent whose gossip tags are invisible.
const SILENT_REMOTE_AGENT: &str = "the agent did not acknowledge the job: it may be down, or its token may lack key:write \
                                   for the job's keys. If it has remote exec disabled, exclude it with -node";

impl Coordinator {
    /// Gives up on nodes that have timed out during a rollout. Each node has its own deadline.
    pub(super) fn drop_silent_nodes(&mut self, now: Instant) {
        let Some(rollout) = &self.rollout else { return };
        if !self.is_idle_timer_running() {
            return;
        }
        let silent: Vec<String> = rollout
            .running()
            .filter(|(name, started_at)| now >= self.deadline_of(name, *started_at))
            .map(|(name, _)| name.clone())
            .collect();
        if !silent.is_empty() {
            self.refresh_health(now);
        }
        for node in silent {
            if self.rollout.as_mut().is_some_and(|rollout| rollout.give_up(&node)) {
                self.notify(CoordinatorEvent::Stopped { node });
            }
        }
    }

    /// Returns the idle deadline of a node that was started at `started_at`.
    pub(super) fn deadline_of(&self, name: &str, started_at: Instant) -> Instant {
        let since =
            self.nodes.last_seen(name).map_or(started_at, |seen| seen.max(started_at)).max(self.listening_since);
        // Nodes that start together share their deadline, because the events of a large job take a while to spread.
        let since = if self.options.is_rolling() { since } else { since.max(self.quiet_since) };
        let timeout = if self.nodes.has_acknowledged(name) { 2 * self.options.wait } else { self.options.wait };
        (since + timeout).max(self.reminder_deadline(Some(name)))
    }

    /// Updates the rollout after a node has reported its exit code.
    pub(super) fn handle_node_end(&mut self, now: Instant, node: String, success: bool) {
        let Some(rollout) = &mut self.rollout else { return };
        if success && let Some(watch) = &mut self.health {
            watch.guard.handle_success(now, &node, rollout);
        } else if rollout.handle_end(&node, success) {
            self.notify(CoordinatorEvent::Stopped { node });
        }
        self.refresh_health(now);
    }

    /// Returns whether all expected nodes have finished.
    pub(super) fn have_all_ended(&self) -> bool {
        if let Some(rollout) = &self.rollout {
            return rollout.is_over();
        }
        let Expected { nodes, certain, .. } = &self.expected;
        let none_running = self.nodes.completed == self.nodes.acknowledged;
        *certain && !nodes.is_empty() && none_running && nodes.iter().all(|node| self.nodes.exit_code(node).is_some())
    }

    /// Returns the time at which the job will end if no further input arrives.
    pub(super) fn next_end(&self) -> Instant {
        if let Some(settled_at) = self.settled_at {
            return settled_at;
        }
        match &self.rollout {
            Some(rollout) => {
                let silent = rollout.running().map(|(name, started_at)| self.deadline_of(name, started_at)).min();
                silent.unwrap_or_else(|| if rollout.is_over() { self.quiet_end() } else { Instant::NEVER })
            }
            None => self.quiet_end(),
        }
    }

    /// Returns the time at which the job's idle timeout expires.
    pub(super) fn quiet_end(&self) -> Instant {
        let is_running = self.nodes.acknowledged > self.nodes.completed;
        let timeout = if is_running { 2 * self.options.wait } else { self.options.wait };
        (self.quiet_since + timeout).max(self.reminder_deadline(None))
    }

    /// Returns whether the job's idle timeout is running. The timeout is suspended while the coordinator could miss
    /// node activity, for example while its reads are failing.
    pub(super) fn is_idle_timer_running(&self) -> bool {
        let firing = self.pending.values().any(|purpose| matches!(purpose, Purpose::FireEvent(_)));
        let collects = self.collecting.as_ref().is_none_or(|collecting| collecting.failing_since.is_none());
        // While events are waiting to be shown to the user, there may be output that has not been fetched yet.
        self.failing_since.is_none() && collects && self.undelivered == 0 && self.nodes.is_idle() && !firing
    }

    /// Ends a dry run.
    pub(super) fn finish_dry_run(&mut self, now: Instant) {
        self.notify(CoordinatorEvent::Finished(self.summary_of_skipped()));
        self.start_cleanup(now, Outcome::Success);
    }

    /// Returns a summary that lists only the skipped nodes. A node no longer counts as skipped if it has acknowledged
    /// the job.
    fn summary_of_skipped(&self) -> Summary {
        let skipped = self.expected.skipped.iter().filter(|(node, _)| !self.nodes.has_acknowledged(node));
        let skipped: Vec<Skipped> = skipped.map(|(node, reason)| Skipped::new(node, *reason)).collect();
        let disabled = skipped.iter().filter(|skipped| skipped.reason == SkipReason::Disabled);
        Summary { disabled: disabled.map(|skipped| skipped.node.clone()).collect(), skipped, ..Summary::default() }
    }

    pub(super) fn finish(&mut self, now: Instant) {
        let silent = |node: &&String| !self.nodes.has_acknowledged(node);
        let not_started = self.rollout.as_ref().map_or_default(Rollout::not_started);
        let left = self.rollout.as_ref().map_or_default(Rollout::left);
        let expected = self
            .expected
            .nodes
            .iter()
            .filter(silent)
            .filter(|node| !not_started.contains(node) && !left.contains(node));
        let mut summary = Summary {
            completed: self.nodes.completed,
            acknowledged: self.nodes.acknowledged,
            failed: self.nodes.failed,
            unfinished: self.nodes.unfinished(),
            silent: expected.cloned().collect(),
            not_started,
            took: now.since(self.fired_at),
            results: self.nodes.results().collect(),
            ..self.summary_of_skipped()
        };
        // A node must respond if it was addressed by name or is a Lictor agent. Any other node may have remote
        // execution disabled.
        let must_answer = |node| self.rollout.is_some() || self.expected.must_answer.contains(node);
        for node in &summary.silent {
            match must_answer(node) {
                true if self.is_remote_datacenter() => {
                    let reason = SILENT_REMOTE_AGENT.to_owned();
                    summary.results.push(NodeResult { reason, ..NodeResult::new(node, NodeStatus::Silent) });
                }
                true => summary.results.push(NodeResult::new(node, NodeStatus::Silent)),
                // Skipping every target would report success for a command that ran nowhere.
                false if summary.acknowledged == 0 => {
                    let reason = SkipReason::NoAnswer.to_string();
                    summary.results.push(NodeResult { reason, ..NodeResult::new(node, NodeStatus::Silent) });
                }
                false => summary.skipped.push(Skipped::new(node, SkipReason::NoAnswer)),
            }
        }
        let stopped = summary.not_started.iter().filter(silent);
        summary.skipped.extend(stopped.map(|node| Skipped::new(node, SkipReason::RolloutStopped)));
        summary.skipped.extend(left.iter().filter(silent).map(|node| Skipped::new(node, SkipReason::Left)));
        if let Some(watch) = &self.health {
            watch.guard.amend(&mut summary);
        }
        summary.results.sort_by(|a, b| a.node.cmp(&b.node));
        summary.skipped.sort_by(|a, b| a.node.cmp(&b.node));
        // As in Consul, a plain job may succeed if no node matches, or if all matching nodes have opted out.
        let has_missed_node = summary.skipped.iter().any(|skipped| skipped.reason != SkipReason::Disabled);
        let ran_nowhere = summary.results.is_empty() && (self.rollout.is_some() || has_missed_node);
        let success = summary.is_success() && summary.failures().next().is_none() && !ran_nowhere;
        let outcome = if success { Outcome::Success } else { Outcome::Unsuccessful };
        self.notify(CoordinatorEvent::Finished(summary));
        self.start_cleanup(now, outcome);
    }

    pub(super) fn fail(&mut self, now: Instant, why: String) {
        self.notify(CoordinatorEvent::Failed(why));
        self.start_cleanup(now, Outcome::Failed);
    }
}

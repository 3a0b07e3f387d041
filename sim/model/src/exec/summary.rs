//! Checks a job's summary against the job's earlier events, and derives the outcome.

use std::collections::BTreeMap;

use lictor_core::exec::coordinator::{NodeResult, NodeStatus, Outcome, SkipReason, Summary};
use lictor_core::time::Instant;

use super::nodes::Node;
use super::{Breach, Judge, Verdict};

impl Judge {
    fn acknowledged(&self) -> impl Iterator<Item = (&String, &Node)> {
        self.nodes.iter().filter(|(_, node)| node.is_acknowledged)
    }

    fn is_acknowledged(&self, name: &str) -> bool {
        self.nodes.get(name).is_some_and(|node| node.is_acknowledged)
    }

    /// Returns the targets that no event has started, and that have not left. A dry run reports none.
    pub(super) fn not_started(&self) -> impl Iterator<Item = &String> {
        let is_waiting = |name: &&String| !self.started.contains(name) && !self.departed.contains(*name);
        self.targets.iter().filter(|_| !self.job.options.dry_run).filter(is_waiting)
    }

    /// Returns the targets that left before their turn.
    fn left(&self) -> impl Iterator<Item = &String> {
        self.targets.iter().filter(|name| !self.started.contains(name) && self.departed.contains(*name))
    }

    /// Returns whether a departure may have left the service with one healthy node.
    fn may_spare_node(&self) -> bool {
        self.job.is_gated() && !self.departed.is_empty() && self.not_started().count() == 1
    }

    /// Returns the started targets that have not acknowledged the job.
    fn silent(&self) -> impl Iterator<Item = &String> {
        self.targets.iter().filter(|name| self.started.contains(name) && !self.is_acknowledged(name))
    }

    /// Returns whether the silence of a target is a failure. A Consul agent may have remote execution disabled.
    fn must_answer(&self, name: &str) -> bool {
        let ran_nowhere = self.acknowledged().next().is_none();
        self.job.names_targets() || self.lookup.lictor_agents.contains(name) || ran_nowhere
    }

    /// Checks the summary, and returns the outcome that follows from it.
    pub(super) fn check_summary(&self, now: Instant, summary: &Summary) -> Result<Outcome, Breach> {
        let is_user_behind = self.unread > 0 && !self.job.options.dry_run;
        require!(self, !is_user_behind, "exec/waits-for-user", "the job ends while its user is still reading");

        self.check_totals(summary)?;
        self.check_listed_nodes(summary)?;
        self.silent().try_for_each(|name| self.check_reminded(name))?;
        for result in &summary.results {
            self.check_result(now, result)?;
        }

        require!(
            self,
            summary.not_started.is_empty() || self.is_stopped || self.has_seen_outage || self.may_spare_node(),
            "exec/stops-with-reason",
            "the rollout never starts {:?}, although no node has stopped it",
            summary.not_started
        );

        let have_all_succeeded = summary.results.iter().all(|result| result.status == NodeStatus::Succeeded);
        let has_missed_node =
            self.left().next().is_some() || self.skipped.values().any(|reason| *reason != SkipReason::Disabled);
        let ran_nowhere = has_missed_node && summary.results.is_empty() && !self.job.options.dry_run;
        let is_success = have_all_succeeded && summary.not_started.is_empty() && !ran_nowhere;
        Ok(if is_success { Outcome::Success } else { Outcome::Unsuccessful })
    }

    fn check_totals(&self, summary: &Summary) -> Verdict {
        let codes = || self.acknowledged().filter_map(|(_, node)| node.code);
        let relapsed = summary.results.iter().filter(|it| it.code == Some(0) && it.status == NodeStatus::Unhealthy);
        let unfinished = self.acknowledged().filter(|(_, node)| node.code.is_none());
        let disabled = self.skipped.iter().filter(|(_, reason)| **reason == SkipReason::Disabled);
        let expected = Summary {
            completed: codes().count(),
            acknowledged: self.acknowledged().count(),
            failed: codes().filter(|code| *code != 0).count() + relapsed.count(),
            unfinished: unfinished.map(|(name, _)| name.clone()).collect(),
            silent: self.silent().cloned().collect(),
            disabled: disabled.map(|(name, _)| name.clone()).filter(|name| !self.is_acknowledged(name)).collect(),
            not_started: self.not_started().cloned().collect(),
            ..summary.clone()
        };

        // A health gate orders the waiting nodes by their health.
        let mut actual = summary.clone();
        actual.not_started.sort();
        require!(self, actual == expected, "exec/summary-counts", "the summary is {summary:?}, expected {expected:?}");
        Ok(())
    }

    /// Checks that every node appears once, either with a result or with the right reason for skipping it.
    fn check_listed_nodes(&self, summary: &Summary) -> Verdict {
        let mut expected: BTreeMap<&String, Option<SkipReason>> = BTreeMap::new();
        expected.extend(self.skipped.iter().map(|(name, reason)| (name, Some(*reason))));
        expected.extend(self.not_started().map(|name| (name, Some(SkipReason::RolloutStopped))));
        expected.extend(self.left().map(|name| (name, Some(SkipReason::Left))));
        expected.extend(self.silent().map(|name| (name, (!self.must_answer(name)).then_some(SkipReason::NoAnswer))));
        expected.extend(self.acknowledged().map(|(name, _)| (name, None)));

        let mut listed: Vec<_> = summary.results.iter().map(|result| (&result.node, None)).collect();
        for skipped in &summary.skipped {
            let is_blocked = skipped.reason == SkipReason::TooManyUnhealthy && self.has_seen_outage
                || skipped.reason == SkipReason::LastHealthy && self.may_spare_node();
            listed.push((&skipped.node, Some(if is_blocked { SkipReason::RolloutStopped } else { skipped.reason })));
        }
        listed.sort_by_key(|(name, _)| *name);

        let expected: Vec<_> = expected.into_iter().collect();
        require!(self, listed == expected, "exec/summary-complete", "the summary lists {listed:?}, not {expected:?}");
        Ok(())
    }

    fn check_result(&self, now: Instant, result: &NodeResult) -> Verdict {
        let unknown = Node::default();
        let node = self.nodes.get(&result.node).unwrap_or(&unknown);
        let has_right_status = match (node.code, result.status) {
            (Some(0), NodeStatus::Unhealthy) => node.has_relapsed,
            (Some(code), status) => (code == 0) == (status == NodeStatus::Succeeded),
            (None, status) => status == if node.is_acknowledged { NodeStatus::Unfinished } else { NodeStatus::Silent },
        };
        let is_true = result.code == node.code && has_right_status;
        require!(self, is_true, "exec/summary-results", "{node:?} is reported as {result:?}");

        // A job that names its targets does not wait for other nodes.
        let is_followed = self.started.contains(&result.node) || !self.job.names_targets();
        let is_early = is_followed && node.is_awaited(now, self.job.options.wait);
        require!(self, !is_early, "exec/waits-for-nodes", "the job gives up on {} too early: {node:?}", result.node);
        Ok(())
    }
}

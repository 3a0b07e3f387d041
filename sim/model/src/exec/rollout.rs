//! Checks when a job starts its targets, and why a rollout stops.

use lictor_core::api::agent::MemberStatus;
use lictor_core::api::event::Event;
use lictor_core::api::health::{Instance, PASSING};
use lictor_core::api::{Request, Response};
use lictor_core::exec::coordinator::{Answer, Canary};
use lictor_core::time::Instant;

use super::nodes::Node;
use super::{Judge, Verdict};

impl Judge {
    /// Returns the maximum number of nodes that run the command at once.
    fn parallelism(&self) -> usize {
        self.job.options.max_parallel.unwrap_or(if self.job.is_gated() { 1 } else { usize::MAX })
    }

    fn started_nodes(&self) -> impl Iterator<Item = &Node> {
        self.started.iter().filter_map(|name| self.nodes.get(name))
    }

    /// Returns how many targets may have started: all, or only the canaries until those have succeeded.
    fn admitted(&self) -> usize {
        let all = self.targets.len();
        let canaries = match self.job.options.canary {
            None => 0,
            Some(Canary::Nodes(count)) => count.min(all),
            Some(Canary::Percent(share)) => {
                (0..all).find(|count| count * 100 >= all * usize::from(share)).unwrap_or(all)
            }
        };
        let succeeded = self.started_nodes().take(canaries).filter(|node| node.code == Some(0)).count();
        if succeeded == canaries { all } else { canaries }
    }

    /// Checks a request to fire the job's event.
    pub(super) fn check_fire(&mut self, now: Instant, event: &Event) -> Verdict {
        let options = &self.job.options;
        let is_replicated = self.written_at.is_some_and(|at| at + options.wait_repl <= now);
        let is_due = is_replicated && !self.is_stopped && self.end.is_none();
        require!(self, is_due, "exec/starts-when-due", "the event for {:?} is not due", event.node_filter);

        let batch = self.batch_of(event);
        let has_node_filter = batch.is_some() || event.node_filter == options.node;
        let has_filters = has_node_filter && self.has_service_filters(event);
        require!(self, has_filters, "exec/runs-where-addressed", "{event:?} lacks the filters of {options:?}");

        let is_named = batch.is_some();
        for name in batch.unwrap_or_else(|| self.targets.clone()) {
            if is_named {
                self.check_start(now, &name)?;
            }
            self.node(&name).active_at = now;
            self.started.push(name);
        }
        Ok(())
    }

    pub(super) fn has_service_filters(&self, event: &Event) -> bool {
        let options = &self.job.options;
        // The catalog matches the tags of a service that is selected by name.
        let tag = if options.service_name.is_empty() { options.tag.as_str() } else { "" };
        event.service_filter == options.service && event.tag_filter == tag
    }

    /// Checks that the job may start its command on one more node.
    fn check_start(&self, now: Instant, name: &String) -> Verdict {
        let options = &self.job.options;
        let is_informed = self.members_read_at == Some(now) || !self.job.is_rollout() || self.lookup.is_remote;
        require!(self, is_informed, "exec/skips-departed", "{name} starts without a current member list");
        require!(self, !self.departed.contains(name), "exec/skips-departed", "{name} starts although it has left");

        // With a health gate, unhealthy nodes go first.
        let is_next = match self.job.is_gated() {
            true => self.targets.contains(name) && !self.started.contains(name),
            false => self.not_started().next() == Some(name),
        };
        require!(
            self,
            is_next,
            "exec/rollout-order",
            "{name} does not follow {:?} in {:?}",
            self.started,
            self.targets
        );
        require!(self, self.started.len() < self.admitted(), "exec/canaries-first", "{name} overtakes a canary");

        let running = self.started_nodes().filter(|node| node.is_awaited(now, options.wait)).count();
        require!(self, running < self.parallelism(), "exec/max-parallel", "{name} starts beside {running} nodes");

        // A node that has timed out frees its slot only by counting as a failure.
        let failed = self.started_nodes().filter(|node| node.code.is_some_and(|code| code != 0)).count();
        let open = self.started_nodes().filter(|node| node.code.is_none()).count();
        require!(
            self,
            failed <= options.max_failures && failed + open < self.parallelism().saturating_add(options.max_failures),
            "exec/max-failures",
            "{name} starts although {failed} nodes have failed and {open} have not ended"
        );
        Ok(())
    }

    /// Checks that no node waits while a slot is free. A health gate or a slow user may hold nodes back.
    pub(super) fn check_slots_used(&self) -> Verdict {
        let is_under_way = !self.started.is_empty() && !self.is_stopped && self.end.is_none();
        let is_reading_members = self.pending.values().any(|request| matches!(request, Request::Agent(_)));
        if !is_under_way || self.job.is_gated() || self.unread > 0 || is_reading_members {
            return Ok(());
        }

        let open = self.started_nodes().filter(|node| node.code.is_none()).count();
        require!(
            self,
            self.started.len() >= self.admitted() || open >= self.parallelism() || self.not_started().next().is_none(),
            "exec/slots-used",
            "only {:?} of {:?} have started, although just {open} nodes are running",
            self.started,
            self.targets
        );
        Ok(())
    }

    /// Records a read of the member list during a rollout. The rollout must continue if that read fails.
    pub(super) fn handle_members(&mut self, now: Instant, answer: &Answer) {
        self.members_read_at = Some(now);
        let Ok(Response::Members(members)) = answer else { return };
        self.departed.retain(|name| members.iter().all(|member| member.name != *name));
        let left = members.iter().filter(|member| matches!(member.status, MemberStatus::Leaving | MemberStatus::Left));
        self.departed.extend(left.map(|member| member.name.clone()));
    }

    /// Records the health of the service during a health-gated rollout.
    pub(super) fn handle_health(&mut self, instances: &[Instance]) {
        let is_passing = |instance: &Instance| instance.checks.iter().all(|check| check.status == PASSING);
        let is_healthy = |name: &String| {
            let mut own = instances.iter().filter(|instance| instance.node.name == *name).peekable();
            own.peek().is_some() && own.all(is_passing)
        };

        self.has_seen_outage |= !instances.iter().all(is_passing) || !self.targets.iter().all(is_healthy);
        for (name, node) in &mut self.nodes {
            node.has_relapsed |= node.code == Some(0) && !is_healthy(name);
        }
    }

    /// Checks that a rollout stops only for a node that has failed, timed out or turned unhealthy.
    pub(super) fn check_stop(&mut self, now: Instant, name: &String) -> Verdict {
        let node = self.nodes.get(name).filter(|_| self.started.contains(name));
        let has_failed = node.is_some_and(|node| match node.code {
            Some(code) => code != 0 || node.has_relapsed,
            None => !node.is_awaited(now, self.job.options.wait),
        });
        require!(
            self,
            has_failed && self.started.len() < self.targets.len(),
            "exec/stops-with-reason",
            "the rollout stops because of {name} ({node:?}), after it has started {:?} of {:?}",
            self.started,
            self.targets
        );

        self.is_stopped = true;
        Ok(())
    }
}

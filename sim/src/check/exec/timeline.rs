//! Checks that a coordinator waits neither longer nor shorter than its options say, and that a rollout uses its whole
//! failure budget. The rules rely only on the coordinator's own inputs, so no fault excuses a violation.

mod health;

use std::collections::BTreeMap;

use lictor_core::api::{Request, Response, event, exec, kv};
use lictor_core::exec::coordinator::{Answer, Canary, CoordinatorEvent, Options, Summary};
use lictor_core::id::Index;
use lictor_core::time::{Duration, Instant};

use super::requests::{Requests, Retried};
use crate::check::CheckOutcome;
use crate::require;
use crate::world::tally::exempts;

/// The time that a coordinator waits for further nodes after all expected nodes have finished.
const SETTLE: Duration = Duration::from_millis(100);

/// The coordinator's reports about one node.
#[derive(Debug, Default)]
struct Node {
    is_acknowledged: bool,
    /// The earliest time at which the coordinator may give up on the node.
    awaited_until: Option<Instant>,
    /// Whether the coordinator may have counted the node as failed, whatever its exit code.
    may_have_failed: bool,
    /// Whether a check of the service failed after the command had succeeded.
    has_relapsed: bool,
    /// The exit code, and the time of its report.
    exit: Option<(i32, Instant)>,
}

impl Node {
    const fn is_running(&self) -> bool {
        self.is_acknowledged && self.exit.is_none()
    }

    fn is_overdue(&self, now: Instant) -> bool {
        self.exit.is_none() && self.awaited_until.is_some_and(|until| until <= now)
    }

    fn has_failed(&self) -> bool {
        self.has_relapsed || self.exit.is_some_and(|(code, _)| code != 0)
    }
}

/// The course of one job, as its coordinator saw it.
#[derive(Debug, Default)]
pub(super) struct Timeline {
    options: Options,
    min_healthy_time: Duration,
    targets: Vec<String>,
    is_certain: bool,
    /// The nodes that events have started by name, in that order.
    started: Vec<String>,
    nodes: BTreeMap<String, Node>,
    is_stopped: bool,
    health: health::Reads,

    /// The time of the latest announcement, or of the latest event of a node.
    heard_at: Option<Instant>,
    /// The latest time at which anything may have restarted the idle timeout.
    busy_at: Instant,
    /// The number of events that the user has not read.
    unread: usize,
    /// The time of the first unread event of a node.
    unread_since: Option<Instant>,
    is_inbox_failing: bool,
}

impl Timeline {
    pub(super) fn new(options: Options, min_healthy_time: Duration) -> Self {
        Self { options, min_healthy_time, ..Self::default() }
    }

    pub(super) fn has_exited(&self, name: &str) -> bool {
        self.nodes.get(name).is_some_and(|node| node.exit.is_some())
    }

    fn started_nodes(&self) -> impl Iterator<Item = &Node> {
        self.started.iter().filter_map(|name| self.nodes.get(name))
    }

    /// Returns whether the coordinator knows that no other node will respond.
    fn have_all_ended(&self) -> bool {
        let all_exited = |names: &[String]| !names.is_empty() && names.iter().all(|name| self.has_exited(name));
        let is_complete = if self.started.is_empty() {
            self.is_certain && all_exited(&self.targets)
        } else {
            all_exited(if self.is_stopped { &self.started } else { &self.targets })
        };
        is_complete && !self.nodes.values().any(Node::is_running)
    }

    /// Checks that the job has not outlasted its idle timeout. Call this before each input.
    pub(super) fn check_time(&mut self, now: Instant, requests: &Requests) -> CheckOutcome {
        let suspends = |request: &Request| match request {
            Request::Kv(kv::Request::Get { .. }) | Request::Event(event::Request::Fire(_)) | Request::Agent(_) => true,
            Request::Health(_) => request.read_options().is_some_and(|read| read.index == Index(0)),
            _ => false,
        };
        let is_failing = self.is_inbox_failing
            || [Retried::Results, Retried::Health].iter().any(|kind| requests.failing_since(*kind).is_some());
        let is_running = self.heard_at.is_some() && !requests.has_ended();
        let is_busy = || self.unread > 0 || requests.pending().any(suspends);
        if !is_running || is_busy() || exempts("exec/ends-on-time", is_failing) {
            self.busy_at = now;
            return Ok(());
        }

        let timeout = match self.nodes.values().any(Node::is_running) {
            true => self.options.wait * 2,
            false if self.have_all_ended() => Duration::ZERO,
            false => self.options.wait,
        };
        let idle = now.since(self.busy_at);
        require!(
            idle <= timeout.max(self.longest_health_wait()) + SETTLE,
            "exec/ends-on-time",
            [],
            "the job still waits after {idle:?} without activity: {:?}",
            self.nodes
        );
        Ok(())
    }

    /// Checks a request. `batch` holds the nodes that the request starts by name.
    pub(super) fn check_request(&mut self, now: Instant, request: &Request, batch: Vec<String>) -> CheckOutcome {
        match request {
            Request::Exec(exec::Request::Close { .. }) => self.is_inbox_failing = false,
            Request::Health(_) => self.health.handle_request(),
            Request::Agent(_) => self.health.await_members(),
            _ => {}
        }

        for name in batch {
            self.check_gated_start(now, &name)?;
            self.nodes.entry(name.clone()).or_default().awaited_until = Some(now + self.options.wait);
            self.started.push(name);
        }
        Ok(())
    }

    pub(super) fn handle_answer(&mut self, now: Instant, request: &Request, answer: &Answer) {
        if matches!(request, Request::Exec(exec::Request::Collect { .. })) {
            self.is_inbox_failing = answer.is_err();
        }
        match answer {
            Ok(Response::Collected(pieces)) if pieces.is_empty() => {}
            Ok(Response::Collected(_)) | Err(_) => self.busy_at = now,
            Ok(Response::HealthOf(read)) => self.handle_health(now, &read.value),
            Ok(_) => {}
        }
    }

    /// Records that the user has read one more event.
    pub(super) fn handle_told(&mut self, now: Instant) {
        self.unread = self.unread.saturating_sub(1);
        if self.unread == 0
            && let Some(since) = self.unread_since.take().filter(|since| now.since(*since) > SETTLE)
        {
            self.resume(since, now);
        }
    }

    /// Restarts the timeouts of the running nodes, which the coordinator could not follow from `since` until `now`.
    pub(super) fn resume(&mut self, since: Instant, now: Instant) {
        for node in self.nodes.values_mut().filter(|node| node.is_running() && !node.is_overdue(since)) {
            node.awaited_until = Some(now + self.options.wait * 2);
        }
    }

    pub(super) fn check_event(&mut self, now: Instant, event: &CoordinatorEvent) -> CheckOutcome {
        self.unread += 1;
        match event {
            CoordinatorEvent::Expected { nodes, certain } => {
                self.targets.clone_from(nodes);
                self.is_certain = *certain;
            }
            CoordinatorEvent::Fired { .. } => self.heard_at = Some(now),
            CoordinatorEvent::Acknowledged(node)
            | CoordinatorEvent::Heartbeat(node)
            | CoordinatorEvent::Wrote { node, .. } => self.handle_activity(now, node, None),
            CoordinatorEvent::Ended { node, code } => {
                self.handle_activity(now, node, Some(*code));
                self.health.handle_exit(now);
            }
            CoordinatorEvent::Stopped { node } => self.check_stop(now, node)?,
            CoordinatorEvent::Finished(summary) => {
                self.check_finish(now, summary)?;
                self.check_gated_summary(now, summary)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn handle_activity(&mut self, now: Instant, name: &str, code: Option<i32>) {
        self.heard_at = Some(now);
        self.unread_since.get_or_insert(now);

        let node = self.nodes.entry(name.to_owned()).or_default();
        node.may_have_failed |= node.is_overdue(now);
        node.is_acknowledged = true;
        node.awaited_until = Some(now + self.options.wait * 2);
        node.exit = code.map(|code| (code, now));
    }

    /// Checks that a rollout stops only for a canary, or when too many nodes have failed.
    fn check_stop(&mut self, now: Instant, name: &str) -> CheckOutcome {
        self.is_stopped = true;
        let canaries = match self.options.canary {
            None => 0,
            Some(Canary::Nodes(count)) => count,
            Some(Canary::Percent(share)) => (self.targets.len() * usize::from(share)).div_ceil(100),
        };
        let is_canary = self.started.iter().take(canaries).any(|canary| canary == name);
        let failed = self.started_nodes().filter(|it| it.has_failed() || it.may_have_failed || it.is_overdue(now));
        let failed = failed.count();
        require!(
            is_canary || failed > self.options.max_failures,
            "exec/tolerates-failures",
            [],
            "{name} stops the rollout after {failed} failure(s), but {} are allowed",
            self.options.max_failures
        );
        Ok(())
    }

    fn check_finish(&self, now: Instant, summary: &Summary) -> CheckOutcome {
        let is_plain = self.started.is_empty();
        if let Some(heard_at) = self.heard_at.filter(|_| is_plain) {
            require!(
                self.have_all_ended() || heard_at + self.options.wait <= now,
                "exec/waits-for-nodes",
                [],
                "the job may have more targets, but ends {:?} after the last activity",
                now.since(heard_at)
            );
        }

        for name in summary.unfinished.iter().filter(|name| is_plain || self.started.contains(name)) {
            let node = self.nodes.get(name);
            let is_overdue = node.is_none_or(|node| node.is_overdue(now));
            require!(is_overdue, "exec/waits-for-nodes", [], "the job gives up on {name} too early: {node:?}");
        }
        Ok(())
    }
}

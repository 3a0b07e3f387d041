//! Checks the guarantees of a job against the coordinator's requests and events.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lictor_core::api::{Call, Request, kv};
use lictor_core::exec::coordinator::{CoordinatorEvent, NodeStatus, Outcome, Summary};
use lictor_core::exec::layout::Spec;
use lictor_core::time::{Duration, Instant};

use super::case::{Case, MAX_REMOTE_LOOKUPS};
use super::mock::Pending;
use super::protocol::{Exit, Purpose, Reply};
use crate::harness::CheckOutcome;

/// Half of the session's TTL.
const RENEWAL: Duration = Duration::from_millis(7_500);
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which an agent closes an inbox that gets no requests.
const INBOX_TIMEOUT: Duration = Duration::from_secs(75);

/// What the coordinator has received and reported about one node.
#[derive(Debug, Default)]
struct Node {
    is_started: bool,
    is_acknowledged: bool,
    /// The time of the node's start or of its latest event.
    active_at: Instant,
    received: BTreeSet<u32>,
    shown: Vec<u32>,
    exit: Option<Exit>,
    reported_code: Option<i32>,
}

/// The record of one job.
#[derive(Debug, Default)]
pub(super) struct Observer {
    nodes: BTreeMap<String, Node>,
    expected: Vec<String>,
    sent: Vec<Purpose>,
    /// Whether the mock cluster has injected a wrong reply or an error.
    has_fault: bool,
    has_session: bool,
    is_stopped: bool,
    has_warned_of_remains: bool,
    written_at: Option<Instant>,
    renewed_at: Option<Instant>,
    collected_at: Option<Instant>,
    end: Option<(Instant, Outcome)>,
}

/// Returns the number that a chunk contains, or `None` for a heartbeat.
fn number_in(output: &Bytes) -> Option<u32> {
    String::from_utf8_lossy(output).parse().ok()
}

fn targets(case: &Case) -> Vec<String> {
    let targets = case.nodes.iter().filter(|(name, node)| case.matches(name, node) && case.skip_reason(node).is_none());
    targets.map(|(name, _)| name.clone()).collect()
}

impl Observer {
    fn node(&mut self, name: &str) -> &mut Node {
        self.nodes.entry(name.to_owned()).or_default()
    }

    pub(super) fn end(&mut self, now: Instant, outcome: Outcome) {
        self.end.get_or_insert((now, outcome));
    }

    pub(super) fn handle_reply(&mut self, request: &Pending, reply: Reply) {
        self.has_fault |= request.forced.is_some();
        match (&request.purpose, reply) {
            (Purpose::CreateSession, Reply::Done) => self.has_session = true,
            (Purpose::Read(node), Reply::Exit(exit)) => self.node(node).exit = Some(exit),
            (Purpose::Read(node), Reply::Chunk(output)) => self.node(node).received.extend(number_in(&output)),
            (_, Reply::Pieces(pieces)) => {
                for piece in pieces {
                    self.node(&piece.node).received.extend(number_in(&piece.output));
                }
            }
            _ => {}
        }
    }

    pub(super) fn check_deadlines(&self, now: Instant) -> CheckOutcome {
        let is_within = |since: Option<Instant>, limit| since.is_none_or(|since| now <= since + limit);
        require!(now < Instant::NEVER, "coordinator/jobs-end", "the coordinator waits for nothing");
        if let Some((at, _)) = self.end {
            require!(now <= at + CLEANUP_TIMEOUT, "coordinator/cleanup", "the cleanup takes too long");
        } else {
            require!(is_within(self.renewed_at, RENEWAL), "coordinator/keepalive", "the session is not renewed");
            require!(is_within(self.collected_at, INBOX_TIMEOUT), "coordinator/keepalive", "the inbox has expired");
        }
        Ok(())
    }

    pub(super) fn check_request(&mut self, case: &Case, now: Instant, purpose: &Purpose, call: &Call) -> CheckOutcome {
        const RULE: &str = "coordinator/requests";
        let options = &case.options;
        let datacenter =
            options.datacenter.clone().filter(|_| !matches!(call.request, Request::Agent(_) | Request::Exec(_)));
        same!(RULE, (&call.token, &call.datacenter), (&options.token, &datacenter), "the scope of {purpose:?}");
        if let Request::Kv(kv::Request::Put { value, .. }) = &call.request
            && *purpose == Purpose::WriteJob
        {
            same!(RULE, self.sent.contains(&Purpose::Lock), options.wait_healthy.is_some(), "the service's lock");
            let job = Spec::decode(value).map(|job| (job.order, job.wait));
            same!(RULE, job, Ok((case.command.clone(), options.wait)), "the job");
        }
        self.sent.push(purpose.clone());
        match purpose {
            Purpose::CreateSession => {
                require!(!options.dry_run && !case.has_old_announcer(), RULE, "the job must not start");
            }
            Purpose::Services(_) if case.is_remote() && !options.dry_run && !case.names_targets() => {
                require!(case.nodes.len() <= MAX_REMOTE_LOOKUPS, RULE, "too many remote lookups");
            }
            Purpose::Renew => self.renewed_at = Some(now),
            Purpose::Collect => self.collected_at = Some(now),
            Purpose::CloseInbox => self.collected_at = None,
            Purpose::Fire(nodes) => {
                let is_replicated = self.written_at.is_some_and(|at| at + options.wait_repl <= now);
                require!(
                    is_replicated && !self.is_stopped && self.end.is_none(),
                    RULE,
                    "an event for {nodes:?} is not due"
                );
                nodes.iter().try_for_each(|node| self.check_start(case, now, node))?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that a rollout may start its command on a node.
    fn check_start(&mut self, case: &Case, now: Instant, name: &String) -> CheckOutcome {
        const RULE: &str = "coordinator/rollout";
        let options = &case.options;
        require!(self.expected.contains(name) && !self.node(name).is_started, RULE, "{name} is not a waiting target");
        let canaries = &self.expected[..case.canaries(self.expected.len())];
        let has_succeeded = |name| self.nodes.get(name).is_some_and(|node| node.reported_code == Some(0));
        require!(canaries.contains(name) || canaries.iter().all(has_succeeded), RULE, "{name} overtakes a canary");
        let started = || self.nodes.values().filter(|node| node.is_started);
        let running =
            started().filter(|node| node.reported_code.is_none() && now < node.active_at + options.wait).count();
        let limit = options.max_parallel.unwrap_or(if options.wait_healthy.is_some() { 1 } else { usize::MAX });
        require!(running < limit, RULE, "{name} starts beside {running} nodes");
        let failed = started().filter(|node| node.reported_code.is_some_and(|code| code != 0)).count();
        require!(failed <= options.max_failures, RULE, "{name} starts after {failed} failures");
        self.node(name).is_started = true;
        self.node(name).active_at = now;
        Ok(())
    }

    /// Returns a node that has an event. The node must have acknowledged the job, and must not have ended.
    fn running(&mut self, now: Instant, name: &str) -> Result<&mut Node, String> {
        let node = self.node(name);
        require!(node.is_acknowledged && node.reported_code.is_none(), "coordinator/events", "{name} is not running");
        node.active_at = now;
        Ok(node)
    }

    pub(super) fn check_event(&mut self, case: &Case, now: Instant, event: CoordinatorEvent) -> CheckOutcome {
        const RULE: &str = "coordinator/events";
        match event {
            CoordinatorEvent::Skipped(it) => {
                same!(RULE, Some(it.reason), case.skip_reason(&case.nodes[&it.node]), "{it:?}");
            }
            CoordinatorEvent::Expected { nodes, certain } => {
                require!(!certain || !case.hides_members && !case.is_remote(), RULE, "the targets are not certain");
                if certain || case.names_targets() || !self.has_fault {
                    same!(RULE, nodes, targets(case), "the targets");
                }
                self.expected = nodes;
            }
            CoordinatorEvent::Session(_) => self.renewed_at = Some(now),
            CoordinatorEvent::JobWritten => self.written_at = Some(now),
            CoordinatorEvent::Acknowledged(name) => {
                require!(!self.node(&name).is_acknowledged, RULE, "{name} acknowledges twice");
                self.node(&name).is_acknowledged = true;
                self.running(now, &name)?;
            }
            CoordinatorEvent::Heartbeat(name) => self.running(now, &name).map(drop)?,
            CoordinatorEvent::Wrote { node, output } => self.running(now, &node)?.shown.extend(number_in(&output)),
            CoordinatorEvent::Ended { node: name, code } => {
                let node = self.running(now, &name)?;
                node.reported_code = Some(code);
                same!(RULE, Some(code), node.exit.as_ref().map(|exit| exit.code), "the exit code of {name}");
                require!(
                    node.shown.iter().eq(&node.received),
                    RULE,
                    "the output is incomplete or out of order: {node:?}"
                );
            }
            CoordinatorEvent::Stopped { node } => {
                exercised!("exec/coordinator: stopped rollouts");
                require!(self.node(&node).reported_code != Some(0), RULE, "the success of {node} stops the rollout");
                self.is_stopped = true;
            }
            CoordinatorEvent::Finished(_) if case.options.dry_run => self.end(now, Outcome::Success),
            CoordinatorEvent::Finished(summary) => self.check_summary(case, now, &summary)?,
            CoordinatorEvent::Failed(why) => {
                let cannot_start = case.has_old_announcer() || case.names_targets() && targets(case).is_empty();
                require!(self.has_fault || cannot_start, RULE, "the job fails without a cause: {why}");
                self.end(now, Outcome::Failed);
            }
            CoordinatorEvent::LeftBehind(_) => self.has_warned_of_remains = true,
            _ => {}
        }
        Ok(())
    }

    fn check_summary(&mut self, case: &Case, now: Instant, summary: &Summary) -> CheckOutcome {
        const RULE: &str = "coordinator/summary";
        let result_of = |name: &str| summary.results.iter().find(|result| result.node == name);
        for name in &self.expected {
            let is_skipped = summary.skipped.iter().any(|skipped| skipped.node == *name);
            require!(is_skipped != result_of(name).is_some(), RULE, "{name} must appear once in {summary:?}");
            let must_answer = case.names_targets() || !case.is_remote() && case.nodes[name].exec == Some(true);
            let is_cancelled = self.is_stopped && summary.not_started.contains(name);
            require!(!is_skipped || !must_answer || is_cancelled, RULE, "{summary:?} excuses {name}");
        }
        for result in &summary.results {
            let node = self.node(&result.node);
            let is_true = result.code == node.reported_code
                && (result.status == NodeStatus::Succeeded) == (result.code == Some(0));
            require!(is_true, RULE, "{node:?} is reported as {result:?}");
            if let Some(details) = node.exit.as_ref().and_then(|exit| exit.details.clone()) {
                same!(RULE, (result.status, result.reason.clone(), result.took), details, "the details");
            }
            let is_awaited = result.code.is_none() && (node.is_started || !case.names_targets());
            let deadline = node.active_at + case.options.wait * (1 + u32::from(node.is_acknowledged));
            let is_early = is_awaited && (node.is_started || node.is_acknowledged) && now < deadline;
            require!(!is_early, RULE, "the job gives up on {node:?} too early");
        }
        let codes = || self.nodes.values().filter(|node| node.is_acknowledged).map(|node| node.reported_code);
        let counts = (codes().count(), codes().flatten().count(), codes().flatten().filter(|code| *code != 0).count());
        same!(RULE, (summary.acknowledged, summary.completed, summary.failed), counts, "the counts");
        let is_success =
            !self.is_stopped && codes().chain(summary.results.iter().map(|it| it.code)).all(|code| code == Some(0));
        self.end(now, if is_success { Outcome::Success } else { Outcome::Unsuccessful });
        Ok(())
    }

    pub(super) fn check_end(&self, outcome: Outcome) -> CheckOutcome {
        same!("coordinator/outcome", Some(outcome), self.end.map(|(_, outcome)| outcome), "the outcome");
        for (is_needed, step) in
            [(self.has_session, Purpose::Destroy), (self.written_at.is_some(), Purpose::DeleteKeys)]
        {
            let is_done = self.sent.contains(&step) || self.has_warned_of_remains;
            require!(is_done || !is_needed, "coordinator/cleanup", "the cleanup omits {step:?}");
        }
        Ok(())
    }
}

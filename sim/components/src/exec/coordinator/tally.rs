//! Models what a coordinator knows about its nodes: the targets, their responses, and the slots of a rollout.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lictor_core::exec::coordinator::{CoordinatorEvent, NodeResult, NodeStatus, SkipReason, Skipped, Summary};
use lictor_core::time::{Duration, Instant};

use super::case::Case;
use super::protocol::{Exit, escaped};

/// The number of bytes that one event has available for node names, the service filter and the tag filter.
const EVENT_NAME_BYTES: usize = 200;

/// The response of one node so far.
#[derive(Debug, Default)]
pub(super) struct Response {
    pub(super) is_acknowledged: bool,
    /// The chunks that have appeared in a key listing but have not been requested yet.
    pub(super) unread: BTreeSet<u32>,
    /// The chunks that have arrived.
    pub(super) chunks: BTreeMap<u32, Bytes>,
    /// The number of the next chunk to show.
    pub(super) shown: u32,
    /// The highest sequence number among the output chunks that the node has streamed directly.
    pub(super) streamed: Option<u32>,
    pub(super) exit_listed_at: Option<Instant>,
    pub(super) is_exit_unread: bool,
    pub(super) exit: Option<Exit>,
    pub(super) result: Option<NodeResult>,
    pub(super) first_seen: Instant,
    pub(super) last_seen: Instant,
}

impl Response {
    /// Returns the events for `node` that are now ready to be shown to the user. `is_reading` is true while the
    /// coordinator is reading one of the node's output chunks.
    pub(super) fn release(&mut self, node: &str, is_reading: bool) -> Vec<CoordinatorEvent> {
        if self.result.is_some() {
            return Vec::new();
        }
        let exit = self.exit.as_ref().filter(|_| self.unread.is_empty() && !is_reading);
        let mut events = Vec::new();
        for (number, output) in self.chunks.range(self.shown..) {
            if *number > self.shown && exit.is_none() {
                break;
            }
            self.shown = number + 1;
            events.push(match output.len() {
                0 => CoordinatorEvent::Heartbeat(node.to_owned()),
                _ => CoordinatorEvent::Wrote { node: node.to_owned(), output: output.clone() },
            });
        }
        if let Some(Exit { code, details, .. }) = exit {
            let mut result = NodeResult::new(node, if *code == 0 { NodeStatus::Succeeded } else { NodeStatus::Failed });
            (result.code, result.took) = (Some(*code), self.exit_listed_at.map(|at| at.since(self.first_seen)));
            result.reason.clear();
            if let Some(details) = details {
                (result.status, result.reason, result.took) = details.clone();
                events.push(CoordinatorEvent::Reported(result.clone()));
            }
            events.push(CoordinatorEvent::Ended { node: node.to_owned(), code: *code });
            self.result = Some(result);
        }
        if !events.is_empty() && !std::mem::replace(&mut self.is_acknowledged, true) {
            events.insert(0, CoordinatorEvent::Acknowledged(node.to_owned()));
        }
        events
    }
}

/// The targets of a job and their responses.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// The expected nodes, in alphabetical order.
    pub(super) targets: Vec<String>,
    pub(super) is_certain: bool,
    pub(super) skipped: Vec<Skipped>,
    pub(super) responses: BTreeMap<String, Response>,
    /// The number of target nodes on which the job has been started.
    started: usize,
    /// The nodes that occupy a concurrency slot, each with a start time. The time is set when the node gets the slot,
    /// and is reset when the node's event is fired.
    pub(super) slots: BTreeMap<String, Instant>,
    succeeded: usize,
    failed: BTreeSet<String>,
    is_stopped: bool,
}

impl Tally {
    pub(super) fn response(&mut self, now: Instant, node: &str) -> &mut Response {
        let new = || Response { first_seen: now, last_seen: now, ..Response::default() };
        self.responses.entry(node.to_owned()).or_insert_with(new)
    }

    pub(super) fn is_acknowledged(&self, node: &str) -> bool {
        self.responses.get(node).is_some_and(|response| response.is_acknowledged)
    }

    /// Returns whether any node is still running the job. A node counts as running from its acknowledgement until it
    /// reports an exit code.
    pub(super) fn is_any_running(&self) -> bool {
        self.responses.values().any(|response| response.is_acknowledged && response.result.is_none())
    }

    /// Returns whether the job has nothing left to wait for.
    pub(super) fn is_complete(&self, case: &Case) -> bool {
        if case.names_targets() {
            return self.slots.is_empty() && (self.is_stopped || self.started == self.targets.len());
        }
        let has_ended = |node| self.responses.get(node).is_some_and(|response| response.result.is_some());
        self.is_certain && !self.targets.is_empty() && self.targets.iter().all(has_ended) && !self.is_any_running()
    }

    /// Starts the job on as many waiting nodes as the rollout allows. Returns the names of these nodes in batches, each
    /// small enough to fit in one user event.
    pub(super) fn fill_slots(&mut self, case: &Case, now: Instant) -> Vec<Vec<String>> {
        let (options, canaries) = (&case.options, case.canaries(self.targets.len()));
        let slots = options.max_parallel.unwrap_or(if options.wait_healthy.is_some() { 1 } else { usize::MAX });
        let admitted = if self.succeeded < canaries { canaries } else { self.targets.len() };
        let (mut events, mut room): (Vec<Vec<String>>, usize) = (Vec::new(), 0);
        while case.names_targets() && !self.is_stopped && self.started < admitted && self.slots.len() < slots {
            let name = &self.targets[self.started];
            let size = escaped(name).len() + "|".len();
            if size > room {
                room = EVENT_NAME_BYTES - options.service.len() - options.tag.len();
                events.push(Vec::new());
            }
            room -= size;
            let last = events.len() - 1;
            events[last].push(name.clone());
            self.slots.insert(name.clone(), now);
            self.started += 1;
        }
        events
    }

    /// Records a response from `node`. If the node was already counted as failed, it occupies one of the rollout's
    /// concurrency slots again.
    pub(super) fn note_activity(&mut self, now: Instant, node: &str) {
        if self.failed.contains(node) {
            self.slots.entry(node.to_owned()).or_insert(now);
        }
    }

    /// Frees a node's concurrency slot and records the node's result. Returns `true` if that result stops the rollout
    /// before all targets have started.
    pub(super) fn free_slot(&mut self, case: &Case, node: &str, is_success: bool) -> bool {
        if self.slots.remove(node).is_none() || self.failed.contains(node) {
            return false;
        }
        if is_success {
            self.succeeded += 1;
            return false;
        }
        self.failed.insert(node.to_owned());
        let is_canary = self.targets[..case.canaries(self.targets.len())].iter().any(|canary| canary == node);
        let stops = !self.is_stopped && (is_canary || self.failed.len() > case.options.max_failures);
        self.is_stopped |= stops;
        stops && self.started < self.targets.len()
    }

    /// Returns the summary of a dry run.
    pub(super) fn preview(&self) -> Summary {
        let skipped: Vec<Skipped> = self.skipped.iter().filter(|it| !self.is_acknowledged(&it.node)).cloned().collect();
        let disabled = skipped.iter().filter(|it| it.reason == SkipReason::Disabled).map(|it| it.node.clone());
        Summary { disabled: disabled.collect(), skipped, ..Summary::default() }
    }

    pub(super) fn summary(&self, case: &Case, took: Duration) -> Summary {
        let mut summary = Summary { took, ..self.preview() };
        for (node, response) in self.responses.iter().filter(|(_, response)| response.is_acknowledged) {
            let result = response.result.clone().unwrap_or_else(|| NodeResult::new(node, NodeStatus::Unfinished));
            summary.acknowledged += 1;
            summary.completed += usize::from(result.code.is_some());
            summary.failed += usize::from(result.code.is_some_and(|code| code != 0));
            summary.unfinished.extend(result.code.is_none().then(|| node.clone()));
            summary.results.push(result);
        }
        for (position, node) in self.targets.iter().enumerate().filter(|(_, node)| !self.is_acknowledged(node)) {
            if case.names_targets() && position >= self.started {
                summary.not_started.push(node.clone());
                summary.skipped.push(Skipped::new(node, SkipReason::RolloutStopped));
                continue;
            }
            summary.silent.push(node.clone());
            if case.names_targets() || !case.is_remote() && case.nodes[node].exec == Some(true) {
                summary.results.push(NodeResult::new(node, NodeStatus::Silent));
            } else {
                summary.skipped.push(Skipped::new(node, SkipReason::NoAnswer));
            }
        }
        summary.results.sort_by(|a, b| a.node.cmp(&b.node));
        summary.skipped.sort_by(|a, b| a.node.cmp(&b.node));
        summary
    }
}

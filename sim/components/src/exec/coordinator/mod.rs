//! Runs coordinators against a scripted cluster, and compares each of their outputs with a [model](model).
//!
//! The scripted cluster produces replies that the simulated agents never send. Such replies occur when `lictor exec`
//! talks to Consul or through a proxy, or when other users write a job's keys. Each job runs to completion on its own
//! clock.

mod case;
mod cluster;
mod model;
mod protocol;
mod tally;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use lictor_core::api::{Request, kv};
use lictor_core::exec::coordinator::{
    Coordinator, CoordinatorEvent, NodeStatus, Output, RequestId, SkipReason, Summary,
};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use crate::harness::{CheckOutcome, RngExt as _};
use case::Case;
use cluster::{Cluster, Pending};
use model::{Model, SETTLE};
use protocol::Purpose;

/// The number of inputs after which a job counts as stuck.
const MAX_STEPS: usize = 20_000;

/// Generates one job and checks it.
pub(super) fn check_job(rng: &mut Rng) -> CheckOutcome {
    let case = Case::draw(rng);
    let coordinator = Coordinator::new(case.command.clone(), case.options.clone())
        .map_err(|why| violation!("rollouts/job-accepted", "{case:?} was rejected: {why}"))?;
    let start = Instant::from_millis(rng.between(1_000, 100_000));
    let interrupt_at = match rng.below(10) {
        0 => start + rng.duration(Duration::ZERO, Duration::from_millis(800)),
        1 => start + rng.duration(Duration::ZERO, Duration::from_secs(8)),
        _ => Instant::NEVER,
    };
    let mut run = Run {
        case: &case,
        coordinator,
        model: Model::new(&case, start),
        cluster: Cluster::draw(rng, &case),
        pending: BTreeMap::new(),
        confirmations: VecDeque::new(),
        is_user_slow: rng.one_in(3),
        interrupt_at,
    };
    let outcome = run.finish(rng);
    outcome.map_err(|why| format!("{why} (at time {} in the rollout test case {case:?})", run.model.now))
}

/// One job in progress.
struct Run<'a> {
    case: &'a Case,
    coordinator: Coordinator,
    model: Model<'a>,
    cluster: Cluster<'a>,
    pending: BTreeMap<RequestId, Pending>,
    /// For each unread event, the time at which the simulated user finishes reading it.
    confirmations: VecDeque<Instant>,
    is_user_slow: bool,
    interrupt_at: Instant,
}

impl Run<'_> {
    fn finish(&mut self, rng: &mut Rng) -> CheckOutcome {
        for _ in 0..MAX_STEPS {
            self.check_outputs(rng)?;
            let (outcome, expected) = (self.coordinator.outcome(), self.model.outcome());
            require!(outcome == expected, "rollouts/outcome", "the outcome is {outcome:?}, expected {expected:?}");
            let (timeout, due) = (self.coordinator.poll_timeout(), self.model.due());
            require!(
                timeout.max(self.model.now) == due.max(self.model.now),
                "rollouts/deadlines",
                "the coordinator's next deadline is {timeout}, expected {due}"
            );
            if outcome.is_some() {
                return Ok(());
            }
            self.step(rng, due);
        }
        Err(violation!("rollouts/jobs-end", "the job has not ended after {MAX_STEPS} inputs"))
    }

    /// Gives the next input to the coordinator and to the model.
    fn step(&mut self, rng: &mut Rng, due: Instant) {
        let latest = self.pending.iter().rev().find(|(_, it)| it.purpose == Purpose::Collect).map(|(id, _)| *id);
        let ready = self.pending.iter().map(|(id, it)| (self.cluster.ready_at(it, latest == Some(*id)), *id)).min();
        let (ready_at, act_at) = (ready.map_or(Instant::NEVER, |(at, _)| at), self.cluster.next_act());
        let told_at = self.confirmations.front().copied().unwrap_or(Instant::NEVER);
        let now = due.min(ready_at).min(act_at).min(told_at).min(self.interrupt_at).max(self.model.now);
        self.model.now = now;
        if due <= now || act_at <= now {
            // A driver may also call `handle_timeout` before the deadline.
            self.cluster.act(now);
            if due <= now || rng.one_in(4) {
                self.coordinator.handle_timeout(now);
                self.model.handle_timeout();
            }
        } else if told_at <= now {
            self.confirmations.pop_front();
            self.coordinator.told(now);
            self.model.told();
        } else if self.interrupt_at <= now {
            self.interrupt_at = Instant::NEVER;
            self.coordinator.interrupt(now);
            self.model.interrupt();
        } else if let Some((id, pending)) = ready.and_then(|(_, id)| self.pending.remove_entry(&id)) {
            let reply = self.cluster.perform(rng, now, &pending);
            self.coordinator.handle_answer(now, id, cluster::render(self.case, &pending.purpose, &reply));
            self.model.handle_reply(id, reply);
        }
    }

    /// Checks that the coordinator and the model produced the same outputs for the last input.
    fn check_outputs(&mut self, rng: &mut Rng) -> CheckOutcome {
        let (mut requests, mut cancelled, mut events) = (BTreeMap::new(), BTreeSet::new(), Vec::new());
        let early_outcome = self.coordinator.outcome();
        while let Some(output) = self.coordinator.poll_output() {
            require!(early_outcome.is_none(), "rollouts/outcome", "the job ended before its output {output:?}");
            match output {
                Output::Request { id, call } => drop(requests.insert(id, call)),
                // A request that is cancelled at once has no effect that the model needs to predict.
                Output::Cancel(id) => cancelled.extend(requests.remove(&id).is_none().then_some(id)),
                Output::Event(event) => events.push(event),
            }
        }
        let expected = std::mem::take(&mut self.model.events);
        require!(
            events.len() == expected.len() && events.iter().zip(&expected).all(|(event, other)| is_same(event, other)),
            "rollouts/events",
            "the coordinator reported {events:?}, expected {expected:?}"
        );
        for event in &events {
            if let CoordinatorEvent::Finished(summary) = event {
                check_summary(summary)?;
            }
            let pauses = [SETTLE, SETTLE + Duration::from_nanos(1), Duration::from_secs(3), Duration::from_secs(55)];
            let pause = if self.is_user_slow && rng.one_in(6) { *rng.pick(&pauses) } else { Duration::ZERO };
            self.confirmations.push_back(self.model.now + pause);
        }
        let expected = std::mem::take(&mut self.model.cancelled);
        require!(
            cancelled == expected,
            "rollouts/requests-cancelled",
            "the coordinator cancelled {cancelled:?}, expected {expected:?} of {:?}",
            self.pending
        );
        self.pending.retain(|id, _| !cancelled.contains(id));
        for (id, call) in requests {
            let open = self.model.open.iter_mut().find(|it| it.id.is_none() && protocol::is_same(&it.call, &call));
            let Some(open) = open.filter(|_| !self.pending.contains_key(&id)) else {
                let expected = &self.model.open;
                return Err(violation!("rollouts/requests", "the coordinator sent {call:?}, expected {expected:?}"));
            };
            open.id = Some(id);
            if let Request::Kv(kv::Request::Put { value, .. }) = &call.request {
                self.model.context.job = value.clone();
            }
            self.pending.insert(id, self.cluster.accept(rng, self.model.now, open.purpose.clone(), call.request));
        }
        let missing = self.model.open.iter().find(|open| open.id.is_none());
        require!(missing.is_none(), "rollouts/requests", "the coordinator did not send {missing:?}");
        Ok(())
    }
}

/// Returns whether an event matches the model's expected event. For a failure, `expected` holds only a substring of the
/// message. A trailing `$` anchors that substring to the end of the message.
fn is_same(event: &CoordinatorEvent, expected: &CoordinatorEvent) -> bool {
    match (event, expected) {
        (CoordinatorEvent::Failed(why), CoordinatorEvent::Failed(part)) => format!("{why}$").contains(part),
        _ => event == expected,
    }
}

/// Checks the values that `lictor exec` derives from a summary for its JSON output.
fn check_summary(summary: &Summary) -> CheckOutcome {
    let succeeded = summary.results.iter().filter(|result| result.code == Some(0)).count();
    let is_success = succeeded == summary.acknowledged && summary.not_started.is_empty();
    require!(
        (summary.succeeded(), summary.is_success()) == (succeeded, is_success),
        "rollouts/summary",
        "{summary:?} counts {} successful nodes, and its success is {}",
        summary.succeeded(),
        summary.is_success()
    );
    for result in &summary.results {
        let (name, reason) = match result.status {
            NodeStatus::Succeeded => ("succeeded", ""),
            NodeStatus::Failed => ("failed", ""),
            NodeStatus::CouldNotStart => ("could not start", ""),
            NodeStatus::TimedOut => ("timed out", ""),
            NodeStatus::Unhealthy => ("unhealthy", ""),
            NodeStatus::Silent => ("silent", "did not acknowledge"),
            _ => ("unfinished", "stopped reporting"),
        };
        let is_described = result.status.name() == name && result.reason.contains(reason);
        require!(is_described, "rollouts/summary", "{result:?} is shown as {:?}", result.status.name());
    }
    for skipped in &summary.skipped {
        let (name, detail) = match skipped.reason {
            SkipReason::Down => ("down", "is down"),
            SkipReason::Leaving => ("leaving", "is leaving"),
            SkipReason::Disabled => ("disabled", "disable_remote_exec"),
            SkipReason::Unable => ("unable", "too old"),
            SkipReason::NoAgent => ("no agent", "no agent"),
            SkipReason::NoAnswer => ("no answer", "did not respond"),
            _ => ("rollout stopped", "rollout stopped"),
        };
        let reason = skipped.reason;
        let is_described = reason.name() == name && reason.to_string().contains(detail);
        require!(is_described, "rollouts/summary", "{skipped:?} is shown as {:?}: {reason}", reason.name());
    }
    Ok(())
}

//! Runs coordinators against a mock cluster, and checks the [guarantees] of `lictor exec`.
//!
//! The mock cluster produces replies that the simulated agents never send. Such replies occur when `lictor exec`
//! talks to Consul or through a proxy, or when other users write a job's keys. Each job runs to completion on its own
//! clock.

mod case;
mod guarantees;
mod mock;
mod protocol;

use std::collections::{BTreeMap, VecDeque};

use lictor_core::exec::coordinator::{Coordinator, CoordinatorEvent, Outcome, Output, RequestId};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use crate::harness::{CheckOutcome, RngExt as _};
use case::Case;
use guarantees::Observer;
use mock::{Mock, Pending};
use protocol::Purpose;

/// The number of inputs after which a job counts as stuck.
const MAX_STEPS: usize = 20_000;

/// Generates one job and checks it.
pub(super) fn check_job(rng: &mut Rng) -> CheckOutcome {
    let case = Case::draw(rng);
    let coordinator = Coordinator::new(case.command.clone(), case.options.clone())
        .map_err(|why| violation!("coordinator/job-accepted", "{case:?} was rejected: {why}"))?;
    let start = Instant::from_millis(rng.between(1_000, 100_000));
    let interrupt_at = match rng.below(10) {
        0 => start + rng.duration(Duration::ZERO, Duration::from_millis(800)),
        1 => start + rng.duration(Duration::ZERO, Duration::from_secs(8)),
        _ => Instant::NEVER,
    };
    let mut run = Run {
        case: &case,
        coordinator,
        now: start,
        observer: Observer::default(),
        cluster: Mock::draw(rng, &case),
        pending: BTreeMap::new(),
        confirmations: VecDeque::new(),
        is_user_slow: rng.one_in(3),
        interrupt_at,
    };
    let outcome = run.finish(rng);
    outcome.map_err(|why| format!("{why} (at time {} in the rollout test case {case:?})", run.now))
}

/// One job in progress.
struct Run<'a> {
    case: &'a Case,
    coordinator: Coordinator,
    now: Instant,
    observer: Observer,
    cluster: Mock<'a>,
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
            if let Some(outcome) = self.coordinator.outcome() {
                return self.observer.check_end(outcome);
            }
            self.step(rng, self.coordinator.poll_timeout());
            self.observer.check_deadlines(self.now)?;
        }
        Err(violation!("coordinator/jobs-end", "the job has not ended after {MAX_STEPS} inputs"))
    }

    /// Gives the next input to the coordinator.
    fn step(&mut self, rng: &mut Rng, due: Instant) {
        let latest = self.pending.iter().rev().find(|(_, it)| it.purpose == Purpose::Collect).map(|(id, _)| *id);
        let ready = self.pending.iter().map(|(id, it)| (self.cluster.ready_at(it, latest == Some(*id)), *id)).min();
        let (ready_at, act_at) = (ready.map_or(Instant::NEVER, |(at, _)| at), self.cluster.next_act());
        let told_at = self.confirmations.front().copied().unwrap_or(Instant::NEVER);
        let now = due.min(ready_at).min(act_at).min(told_at).min(self.interrupt_at).max(self.now);
        self.now = now;
        if due <= now || act_at <= now {
            // A driver may also call `handle_timeout` before the deadline.
            self.cluster.act(now);
            if due <= now || rng.one_in(4) {
                self.coordinator.handle_timeout(now);
            }
        } else if told_at <= now {
            self.confirmations.pop_front();
            self.coordinator.told(now);
        } else if self.interrupt_at <= now {
            self.interrupt_at = Instant::NEVER;
            self.coordinator.interrupt(now);
            self.observer.end(now, Outcome::Interrupted);
        } else if let Some((id, pending)) = ready.and_then(|(_, id)| self.pending.remove_entry(&id)) {
            let reply = self.cluster.perform(rng, now, &pending);
            self.coordinator.handle_answer(now, id, mock::render(self.case, &pending.purpose, &reply));
            self.observer.handle_reply(&pending, reply);
        }
    }

    fn check_outputs(&mut self, rng: &mut Rng) -> CheckOutcome {
        let is_user_behind = !self.confirmations.is_empty();
        while let Some(output) = self.coordinator.poll_output() {
            match output {
                Output::Request { id, call } => {
                    let purpose = Purpose::of(self.case, &call.request)?;
                    self.observer.check_request(self.case, self.now, &purpose, &call)?;
                    self.pending.insert(id, self.cluster.accept(rng, self.now, purpose, call.request));
                }
                Output::Cancel(id) => drop(self.pending.remove(&id)),
                Output::Event(event) => {
                    let is_early = is_user_behind && matches!(event, CoordinatorEvent::Finished(_));
                    require!(!is_early, "coordinator/slow-user", "the job timed out while the user was reading");
                    self.observer.check_event(self.case, self.now, event)?;
                    let pause =
                        if self.is_user_slow && rng.one_in(6) { *rng.pick(&[100, 101, 3_000, 55_000]) } else { 0 };
                    self.confirmations.push_back(self.now + Duration::from_millis(pause));
                }
            }
        }
        let reads =
            self.pending.values().filter(|it| matches!(it.purpose, Purpose::Read(_) | Purpose::Services(_))).count();
        require!(reads <= 16, "coordinator/concurrency", "{reads} reads are open");
        Ok(())
    }
}

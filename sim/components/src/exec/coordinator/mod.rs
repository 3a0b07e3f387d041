//! Runs coordinators against a mock cluster, under the same [`Judge`] as in a simulated cluster.
//!
//! The mock cluster produces replies that the simulated agents never send. Such replies occur when `lictor exec`
//! talks to Consul or through a proxy, or when other users write a job's keys. Each job runs to completion on its own
//! clock.

mod case;
mod mock;
mod protocol;

use std::collections::{BTreeMap, VecDeque};

use lictor_core::exec::coordinator::{Coordinator, CoordinatorEvent, Output, RequestId, Summary};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use lictor_model::exec::Judge;

use crate::harness::{CheckOutcome, RngExt as _};
use case::Case;
use mock::{Mock, Pending};
use protocol::Purpose;

/// The number of inputs after which a job counts as stuck.
const MAX_STEPS: usize = 20_000;

/// Generates one job and checks it.
pub(super) fn check_job(rng: &mut Rng) -> CheckOutcome {
    let case = Case::draw(rng);
    let coordinator = Coordinator::new(case.command.clone(), case.options.clone())
        .map_err(|why| violation!("exec/job-accepted", "{case:?} was rejected: {why}"))?;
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
        judge: Judge::new(case.command.clone(), case.options.clone(), |_| {}),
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
    judge: Judge,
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
                return Ok(self.judge.check_outcome(outcome)?);
            }
            self.step(rng, self.coordinator.poll_timeout())?;
        }
        Err(violation!("exec/jobs-end", "the job has not ended after {MAX_STEPS} inputs"))
    }

    /// Gives the next input to the coordinator.
    fn step(&mut self, rng: &mut Rng, due: Instant) -> CheckOutcome {
        let latest = self.pending.iter().rev().find(|(_, it)| it.purpose == Purpose::Collect).map(|(id, _)| *id);
        let ready = self.pending.iter().map(|(id, it)| (self.cluster.ready_at(it, latest == Some(*id)), *id)).min();
        let (ready_at, act_at) = (ready.map_or(Instant::NEVER, |(at, _)| at), self.cluster.next_act());
        let told_at = self.confirmations.front().copied().unwrap_or(Instant::NEVER);
        let now = due.min(ready_at).min(act_at).min(told_at).min(self.interrupt_at).max(self.now);
        self.now = now;
        self.judge.check_time(now)?;

        if due <= now || act_at <= now {
            // A driver may also call `handle_timeout` before the deadline.
            self.cluster.act(now);
            if due <= now || rng.one_in(4) {
                self.coordinator.handle_timeout(now);
            }
        } else if told_at <= now {
            self.confirmations.pop_front();
            self.judge.handle_told();
            self.coordinator.told(now);
        } else if self.interrupt_at <= now {
            self.interrupt_at = Instant::NEVER;
            self.coordinator.interrupt(now);
            self.judge.handle_interrupt(now);
        } else if let Some((id, pending)) = ready.and_then(|(_, id)| self.pending.remove_entry(&id)) {
            let reply = self.cluster.perform(rng, now, &pending);
            let answer = mock::render(self.case, &pending.purpose, &reply);
            self.judge.handle_answer(now, id, &answer);
            self.coordinator.handle_answer(now, id, answer);
        }
        Ok(())
    }

    fn check_outputs(&mut self, rng: &mut Rng) -> CheckOutcome {
        while let Some(output) = self.coordinator.poll_output() {
            match output {
                Output::Request { id, call } => {
                    self.judge.check_request(self.now, id, &call)?;
                    let purpose = Purpose::of(self.case, &call.request)?;
                    self.pending.insert(id, self.cluster.accept(rng, self.now, purpose, call.request));
                }
                Output::Cancel(id) => {
                    self.judge.handle_cancel(id);
                    self.pending.remove(&id);
                }
                Output::Event(event) => self.check_event(rng, &event)?,
            }
        }
        Ok(self.judge.check_idle()?)
    }

    fn check_event(&mut self, rng: &mut Rng, event: &CoordinatorEvent) -> CheckOutcome {
        self.judge.check_event(self.now, event)?;
        match event {
            CoordinatorEvent::Stopped { .. } => {
                exercised!("exec/coordinator: stopped rollouts");
            }
            CoordinatorEvent::Finished(summary) => self.check_exit_examples(summary)?,
            _ => {}
        }

        let pause = if self.is_user_slow && rng.one_in(6) { *rng.pick(&[100, 101, 3_000, 55_000]) } else { 0 };
        self.confirmations.push_back(self.now + Duration::from_millis(pause));
        Ok(())
    }

    /// Checks that each example of an `exit` key is reported with the meaning that the mock lists for it.
    fn check_exit_examples(&self, summary: &Summary) -> CheckOutcome {
        const RULE: &str = "exec/exit-format";
        for result in summary.results.iter().filter(|result| result.code.is_some()) {
            let exit = self.cluster.exit_of(&result.node);
            same!(RULE, result.code, exit.map(|exit| exit.code), "the exit code of {}", result.node);
            if let Some(details) = exit.and_then(|exit| exit.details.clone()) {
                same!(RULE, (result.status, result.reason.clone(), result.took), details, "the details");
            }
        }
        Ok(())
    }
}

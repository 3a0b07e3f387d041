//! Shrinks a failing plan to the faults that are needed to reproduce its violation.
//!
//! Runs in real time are not deterministic, so each candidate plan runs several times. All candidates of a round run in
//! parallel. When a candidate fails, all candidates of the same or a larger size are stopped.

use std::sync::Mutex;
use std::time::Duration;

use super::batch::run_all;
use super::faults::{Fault, Plan};
use super::judge::{RuleName, Verdict};
use super::program::Program;
use super::run::Outcome;
use crate::interrupt::is_interrupted;

/// The number of times that each candidate plan is run during shrinking.
pub(super) const REPEATS: usize = 3;

/// The maximum number of shrinking rounds.
const MAX_ROUNDS: usize = 4;

/// The maximum number of faults that the shrinker tries in isolation. It picks the last faults before the violation,
/// because those are the most likely causes.
const MAX_SINGLES: usize = 4;

/// The extra running time for a candidate plan that has no faults. Such a plan runs for the duration of the failed run
/// plus this margin.
const MARGIN: Duration = Duration::from_secs(3);

/// The smallest failing plan that shrinking found.
#[derive(Debug)]
pub(super) struct Shrunk {
    pub(super) plan: Plan,
    /// The outcome of a failed run of `plan`.
    pub(super) outcome: Outcome,
    /// How many of the [`REPEATS`] reruns reproduced the failure. `None` if the plan was not rerun.
    pub(super) reproduced: Option<usize>,
}

impl Shrunk {
    /// Wraps a failure without shrinking it. The plan contains all faults that fired.
    pub(super) fn unchanged(outcome: Outcome) -> Self {
        Self { plan: with_faults(&outcome, outcome.fired.clone()), outcome, reproduced: None }
    }
}

fn with_faults(failure: &Outcome, faults: Vec<Fault>) -> Plan {
    let duration =
        if faults.is_empty() { Duration::from_secs((failure.duration + MARGIN).as_secs()) } else { Duration::ZERO };
    Plan { faults, duration, fault_limit: None, ..failure.plan.clone() }
}

/// Shrinks the plan of a run that violated `rule`. The resulting outcome is `Untestable` if the program cannot be
/// tested even without faults.
pub(super) fn shrink(program: &Program, failure: Outcome, rule: RuleName, jobs: usize) -> Shrunk {
    // The reruns would overwrite the logs of their seed.
    let program = &Program { logs: None, ..program.clone() };
    let mut best = Shrunk::unchanged(failure);
    for round in 0..MAX_ROUNDS {
        let faults = &best.plan.faults;
        let mut lists: Vec<Vec<Fault>> = Vec::new();
        if round == 0 {
            lists.push(Vec::new());
            lists.extend(faults.iter().rev().take(MAX_SINGLES).map(|fault| vec![fault.clone()]));
            lists.extend(faults.last_chunk::<2>().map(|last| last.to_vec()));
            lists.push(faults.clone());
        } else if faults.len() > 2 && best.reproduced != Some(0) {
            lists.extend((0..faults.len()).map(|left_out| [&faults[..left_out], &faults[left_out + 1..]].concat()));
        }
        lists.dedup();
        let candidates: Vec<Plan> = lists.into_iter().map(|faults| with_faults(&best.outcome, faults)).collect();
        match smallest_failure(program, &candidates, rule, jobs).filter(|_| !is_interrupted()) {
            Some(smaller) => best = smaller,
            None if round == 0 && !is_interrupted() => best.reproduced = Some(0),
            None => break,
        }
    }
    best
}

/// Runs the candidate plans, and returns the smallest one that fails. `candidates` must be sorted by size.
fn smallest_failure(program: &Program, candidates: &[Plan], rule: RuleName, jobs: usize) -> Option<Shrunk> {
    let best: Mutex<Option<(usize, Shrunk)>> = Mutex::new(None);
    let lock = || best.lock().expect("no thread panics while it holds the result");
    let size = |candidate: usize| candidates[candidate].faults.len();
    let is_beaten = |candidate: usize, by: usize| candidate != by && size(candidate) >= size(by);
    let plans = candidates.iter().flat_map(|plan| std::iter::repeat_n(plan.clone(), REPEATS));
    let should_skip = |number: usize| lock().as_ref().is_some_and(|(found, _)| is_beaten(number / REPEATS, *found));
    run_all(program, plans, jobs, should_skip, |number, outcome| {
        let candidate = number / REPEATS;
        let is_untestable =
            size(candidate) == 0 && matches!(outcome.verdict, Some(Verdict::Untestable { copy: Some(_), .. }));
        if outcome.rule() != Some(rule) && !is_untestable {
            return;
        }
        match &mut *lock() {
            Some((found, shrunk)) if *found == candidate => {
                shrunk.reproduced = shrunk.reproduced.map(|times| times + 1);
            }
            Some((found, _)) if is_beaten(candidate, *found) => {}
            best => {
                *best = Some((candidate, Shrunk { plan: candidates[candidate].clone(), outcome, reproduced: Some(1) }));
            }
        }
    });
    lock().take().map(|(_, shrunk)| shrunk)
}

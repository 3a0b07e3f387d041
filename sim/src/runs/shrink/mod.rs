//! Shrinks a failing plan to a small one that fails in the same way.
//!
//! The algorithm is delta debugging (Zeller and Hildebrandt), applied to the plan. Each *pass* proposes smaller plans,
//! with the largest reduction first. For example, it drops half of the faults, removes a client or shortens a
//! partition. The first proposal that still fails replaces the plan, and the passes repeat until none makes progress.
//! Runs are chaotic, so a part of a plan may seem necessary only because removing it changes the random choices. The
//! passes that remove parts therefore finish by trying three other seeds.
//!
//! Proposals run in parallel, but the first failing one in proposal order wins, not the first to finish. The result
//! therefore does not depend on the number of jobs, unless the time limit is reached.

mod passes;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;

use lictor_core::time::{Duration, Instant};

use crate::check::{CheckOutcome, Checker, ensure};
use crate::runs::run::{Failure, Simulation};
use crate::world::kernel::World;
use crate::world::kernel::plan::{OUTAGE_RULE, Plan};
use passes::{FAULTS, PASSES, Pass};

/// The number of additional seeds to try if the failure disappears when a part of the plan is removed. If none of these
/// seeds reproduces the failure, the shrinker keeps that part.
const OTHER_SEEDS: u64 = 3;

/// The extra simulated time that a candidate plan gets to reproduce the failure. A candidate is stopped after 125% of
/// the original time to failure, plus this duration. Passing runs therefore cost about as much as failing ones.
const GRACE: Duration = Duration::from_secs(5);

/// The options for shrinking.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The number of parallel runs.
    pub jobs: usize,
    /// The time limit, in real time. When it expires, shrinking returns the smallest plan found so far.
    pub time_limit: Option<Duration>,
}

/// The smallest failing plan found so far.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The shrunk plan.
    pub plan: Plan,
    /// The failure that the shrunk plan produces.
    pub failure: Failure,
    /// The number of runs so far, excluding speculative runs whose results were not needed.
    pub runs: usize,
    /// Whether all passes finished within the time limit.
    pub is_complete: bool,
}

/// Shrinks a failing plan. Returns `None` if the plan does not fail.
///
/// `simulate` prepares a plan's run. Pass [`Simulation::new`], or a function that also adds workloads and checkers.
/// `on_progress` is called after each run with the name of the current pass, such as `faults`.
///
/// ```no_run
/// use lictor_sim::shrink::{Options, shrink};
/// use lictor_sim::{Plan, Simulation};
///
/// let options = Options { jobs: 2, time_limit: None };
/// assert!(shrink(&Plan::draw(1, "kv"), options, Simulation::new, |_, _| {}).is_none());
/// ```
pub fn shrink(
    plan: &Plan,
    options: Options,
    simulate: impl Fn(Plan) -> Simulation + Sync,
    mut on_progress: impl FnMut(&Shrunk, &'static str),
) -> Option<Shrunk> {
    let deadline = options.time_limit.and_then(|limit| std::time::Instant::now().checked_add(limit));
    let failure = simulate(plan.clone()).run().failure?;
    let mut search = Search {
        best: Shrunk { plan: plan.clone(), failure, runs: 1, is_complete: false },
        tried: BTreeSet::new(),
        jobs: options.jobs.max(1),
        deadline,
        simulate: &simulate,
        on_progress: &mut on_progress,
    };
    search.best.is_complete = search.run().is_ok();
    Some(search.best)
}

/// Returns whether the same checker found both failures, and both violate the same [rule](crate::Violation::rule).
///
/// Comparing only the checker is not enough, because a checker has many rules. A smaller plan that violates a different
/// rule may simply contain faults that no cluster could survive.
///
/// An external checker that returns plain strings names no rule. Its failures are alike if their messages begin with
/// the same words.
#[must_use]
pub fn is_alike(one: &Failure, other: &Failure) -> bool {
    let (first, second) = (one.violation(), other.violation());
    let has_rule = first.rule != one.found_by || !first.subjects.is_empty();
    let has_same_words = || leading_words(&first.text).eq(leading_words(&second.text));
    one.found_by == other.found_by && first.is_alike(&second) && (has_rule || has_same_words())
}

/// Returns the first ten words of a message, excluding numbers, quoted text and lists.
fn leading_words(text: &str) -> impl Iterator<Item = &str> {
    let sentence = text.split(['\n', '"', '{', '[', '(']).next().unwrap_or_default();
    let words = sentence.split(' ').map(|word| word.trim_end_matches([',', ':', ';']));
    words.filter(|word| !word.is_empty() && word.chars().all(|c| c.is_alphabetic() || c == '-')).take(10)
}

/// The error that is returned when shrinking reaches its time limit.
struct OutOfTime;

struct Search<'a> {
    best: Shrunk,
    /// The plans that were already tried without reproducing the failure, stored as JSON.
    tried: BTreeSet<String>,
    jobs: usize,
    deadline: Option<std::time::Instant>,
    simulate: &'a (dyn Fn(Plan) -> Simulation + Sync),
    on_progress: &'a mut dyn FnMut(&Shrunk, &'static str),
}

impl Search<'_> {
    /// Applies the passes in stages until no pass makes progress. Later stages need more runs for less gain, so a stage
    /// runs only when the earlier stages make no progress.
    fn run(&mut self) -> Result<(), OutOfTime> {
        // A shortened run may fail so narrowly that every fault seems necessary, so the faults go first. An outage always
        // shrinks to just above its bound, which justifies further seeds.
        let is_outage = self.best.failure.violation().rule == OUTAGE_RULE;
        while self.apply(&FAULTS, 0)? || is_outage && self.apply(&FAULTS, OTHER_SEEDS)? {}
        while self.round(true, 0)? || self.round(false, 0)? || self.round(true, OTHER_SEEDS)? {}
        Ok(())
    }

    /// Runs one round of shrinking passes, and returns whether the plan became smaller. `removes_parts` selects the
    /// passes: those that remove parts of the plan (`true`), or all others (`false`).
    fn round(&mut self, removes_parts: bool, other_seeds: u64) -> Result<bool, OutOfTime> {
        let mut has_shrunk = false;
        let rule = self.best.failure.violation().rule;
        for pass in PASSES.iter().filter(|pass| pass.removes_parts == removes_parts && pass.suits(&rule)) {
            has_shrunk |= self.apply(pass, other_seeds)?;
        }
        Ok(has_shrunk)
    }

    /// Tries each proposal of one pass, and returns whether the plan became smaller.
    fn apply(&mut self, pass: &Pass, other_seeds: u64) -> Result<bool, OutOfTime> {
        // A success changes the list of proposals. Resume at the same position, because the earlier proposals resemble
        // those that were just rejected.
        let mut resumes_at = None;
        while let Some(found) = self.first_failing(pass, other_seeds, resumes_at.unwrap_or(0))? {
            resumes_at = Some(found);
        }
        Ok(resumes_at.is_some())
    }

    /// Tries the simplified plans that `pass` proposes, skipping the first `from` of them. The first plan that
    /// reproduces the failure becomes the new best plan. Returns that plan's position among the proposals.
    fn first_failing(&mut self, pass: &Pass, other_seeds: u64, from: usize) -> Result<Option<usize>, OutOfTime> {
        let mut proposals = Vec::new();
        for (place, plan) in pass.propose(&self.best.plan, self.best.failure.at).into_iter().enumerate().skip(from) {
            let seeded = (0..=other_seeds).map(|step| passes::reseeded(&plan, step));
            proposals.extend(seeded.filter(|plan| !self.tried.contains(&key(plan))).map(|plan| (place, plan)));
        }
        let plans: Vec<&Plan> = proposals.iter().map(|(_, plan)| plan).collect();
        let runs = self.best.runs;
        let found = self.race(&plans, pass.name)?;
        let passed = found.as_ref().map_or(plans.len(), |(number, _)| *number);
        self.tried.extend(plans[..passed].iter().map(|plan| key(plan)));
        self.best.runs = runs + passed + usize::from(found.is_some());
        Ok(found.map(|(number, failure)| {
            let (place, plan) = proposals.swap_remove(number);
            (self.best.plan, self.best.failure) = (plan, failure);
            (self.on_progress)(&self.best, pass.name);
            place
        }))
    }

    /// Runs plans in parallel. Finds the first plan that reproduces the original failure, and returns that plan's index
    /// and failure.
    fn race(&mut self, plans: &[&Plan], pass_name: &'static str) -> Result<Option<(usize, Failure)>, OutOfTime> {
        let (wanted, simulate) = (self.best.failure.clone(), self.simulate);
        let horizon = wanted.at + wanted.at.since(Instant::ZERO) / 4 + GRACE;
        // Plans from index `needed` onward are skipped, because an earlier plan failed or the time limit was reached.
        let (next, needed) = (AtomicUsize::new(0), Arc::new(AtomicUsize::new(plans.len())));
        let (sender, results) = channel();
        thread::scope(|scope| {
            for _ in 0..self.jobs.min(plans.len()) {
                let (sender, next, needed, wanted) = (sender.clone(), &next, &needed, &wanted);
                scope.spawn(move || {
                    let take = || Some(next.fetch_add(1, Ordering::Relaxed));
                    while let Some(number) = take().filter(|number| *number < needed.load(Ordering::Relaxed)) {
                        let stop = Stop { horizon, number, needed: Arc::clone(needed) };
                        let failure = simulate(plans[number].clone()).checker(stop).run().failure;
                        let failure = failure.filter(|failure| is_alike(failure, wanted));
                        if failure.is_some() {
                            needed.fetch_min(number, Ordering::Relaxed);
                        }
                        let _ = sender.send(failure.map(|failure| (number, failure)));
                    }
                });
            }
            drop(sender);
            let mut first: Option<(usize, Failure)> = None;
            loop {
                let left = self.deadline.map(|deadline| deadline.saturating_duration_since(std::time::Instant::now()));
                match results.recv_timeout(left.unwrap_or(Duration::MAX)) {
                    Ok(found) => {
                        first = first.into_iter().chain(found).min_by_key(|(number, _)| *number);
                        self.best.runs += 1;
                        (self.on_progress)(&self.best, pass_name);
                    }
                    Err(RecvTimeoutError::Disconnected) => return Ok(first),
                    Err(RecvTimeoutError::Timeout) => {
                        needed.store(0, Ordering::Relaxed);
                        return first.map(Some).ok_or(OutOfTime);
                    }
                }
            }
        })
    }
}

fn key(plan: &Plan) -> String {
    serde_json::to_string(plan).expect("a plan should serialize to JSON")
}

/// A checker that stops a run once its outcome is no longer needed.
#[derive(Debug)]
struct Stop {
    horizon: Instant,
    number: usize,
    needed: Arc<AtomicUsize>,
}

impl Checker for Stop {
    fn handle_step(&mut self, world: &mut World, _: usize) -> CheckOutcome {
        ensure!(
            world.now() <= self.horizon && self.number < self.needed.load(Ordering::Relaxed),
            "the run was cancelled because shrinking no longer needs its result"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::violation::{Subject, Violation};

    fn failure(found_by: &'static str, violation: Violation) -> Failure {
        Failure::new(Instant::ZERO, found_by, violation)
    }

    #[test]
    fn failures_are_alike_by_rule_regardless_of_text() {
        let votes = failure("Record", Violation::new("votes", "n2 voted twice").about([Subject::Host(1)]));
        assert!(is_alike(&votes, &failure("Record", Violation::new("votes", "two ballots of n4"))));
        assert!(!is_alike(&votes, &failure("Record", Violation::new("leaders", "n2 voted twice"))));
        assert!(!is_alike(&votes, &failure("Leases", votes.violation())));
    }

    #[test]
    fn plain_strings_are_alike_by_words_and_panics_by_location() {
        let plain = |found_by, what: &str| Failure { at: Instant::ZERO, found_by, what: what.to_owned() };
        assert!(is_alike(&plain("Mine", "call 7 is lost"), &plain("Mine", "call 9 is lost")));
        assert!(!is_alike(&plain("Mine", "one thing"), &plain("Mine", "another")));
        assert!(!is_alike(&plain("Mine", "one thing"), &plain("Yours", "one thing")));
        let panic = |at: &str| failure("panic", Violation::new("panic", "").about([Subject::Code(at.to_owned())]));
        assert!(is_alike(&panic("a.rs:1"), &panic("a.rs:1")) && !is_alike(&panic("a.rs:1"), &panic("a.rs:2")));
    }
}

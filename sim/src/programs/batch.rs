//! Runs many plans side by side, each on a thread of its own. Runs mostly wait, so there are more of them than processors.

use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use super::faults::Plan;
use super::host::interrupt::is_interrupted;
use super::run::{Outcome, Program, run};

/// Longest time for which the start of one run delays that of the next. Starting all programs at once would make all of
/// them slow.
const START_TIME: Duration = Duration::from_secs(2);

/// Stack of a run's thread: that of a main thread.
const STACK_BYTES: usize = 8 << 20;

/// Runs plans in order, at most `jobs` at a time, and passes each outcome to `finished` with the plan's position.
///
/// A plan for which `is_needless` returns true is skipped, or its run is stopped.
pub(super) fn run_all(
    program: &Program,
    plans: impl Iterator<Item = Plan> + Send,
    jobs: usize,
    is_needless: impl Fn(usize) -> bool + Sync,
    finished: impl Fn(usize, Outcome) + Sync,
) {
    let threads = jobs.min(plans.size_hint().1.unwrap_or(jobs));
    let queue = Mutex::new(plans.enumerate());
    let work = || {
        loop {
            let mut turn = queue.lock().expect("no thread panics while it holds the queue");
            let Some((number, plan)) = turn.find(|(number, _)| is_interrupted() || !is_needless(*number)) else {
                return;
            };
            if is_interrupted() {
                return;
            }
            let (mut turn, began) = (Some(turn), Instant::now());
            let outcome = run(program, &plan, |have_started| {
                turn.take_if(|_| have_started || began.elapsed() > START_TIME);
                is_interrupted() || is_needless(number)
            });
            drop(turn);
            finished(number, outcome);
        }
    };
    thread::scope(|scope| {
        let spawned =
            (0..threads).map_while(|_| thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, work).ok());
        if spawned.count() == 0 {
            work();
        }
    });
}

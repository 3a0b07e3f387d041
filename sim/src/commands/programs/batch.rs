//! Runs many plans in parallel, each on a separate thread. Runs spend most of their time waiting, so there are more
//! threads than CPUs.

use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use super::faults::Plan;
use super::program::Program;
use super::run::{Outcome, run};
use crate::interrupt::is_interrupted;

/// The maximum time to wait for one run's programs to start before launching the next run. Runs are staggered because
/// starting all programs at once would slow them down.
const START_TIME: Duration = Duration::from_secs(2);

/// The stack size of a run's thread. It equals the stack size of a main thread.
const STACK_BYTES: usize = 8 << 20;

/// Runs plans in order, at most `jobs` at a time, and passes each plan's index and outcome to `finished`.
///
/// If `should_skip` returns true for a plan's index, the plan is skipped, or stopped if it is already running.
pub(super) fn run_all(
    program: &Program,
    plans: impl Iterator<Item = Plan> + Send,
    jobs: usize,
    should_skip: impl Fn(usize) -> bool + Sync,
    finished: impl Fn(usize, Outcome) + Sync,
) {
    let threads = jobs.min(plans.size_hint().1.unwrap_or(jobs));
    let queue = Mutex::new(plans.enumerate());
    let work = || {
        loop {
            let mut turn = queue.lock().expect("no thread panics while it holds the queue");
            let Some((number, plan)) = turn.find(|(number, _)| is_interrupted() || !should_skip(*number)) else {
                return;
            };
            if is_interrupted() {
                return;
            }
            let (mut turn, began) = (Some(turn), Instant::now());
            let outcome = run(program, &plan, |have_started| {
                turn.take_if(|_| have_started || began.elapsed() > START_TIME);
                is_interrupted() || should_skip(number)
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

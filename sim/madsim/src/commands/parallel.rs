//! Executes many runs on several threads, and shows their progress.

use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use indicatif::{HumanDuration, ProgressBar, ProgressStyle};

use crate::job::Stopped;
use crate::report::Report;

/// The interval between lines of progress, if standard error is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// The tasks of a command, and the collection of their reports.
pub(super) trait Queue: Send {
    type Task;

    /// Returns the next task, or `None` if no further run should start.
    fn next(&mut self) -> Option<Self::Task>;

    /// Takes the report of a task. The progress bar is hidden meanwhile, so this may print.
    fn add(&mut self, task: Self::Task, report: Report);

    /// Returns the number of runs that have yet to end, if it is known.
    fn remaining(&self) -> Option<u64> {
        None
    }
}

struct Shared<'a, Q> {
    queue: &'a mut Q,
    stopped: Option<Stopped>,
    next_line: Duration,
}

/// Executes the queue's tasks on `jobs` threads. Returns the reason if a run has stopped without a report, after which no
/// further run starts.
pub(super) fn run<Q: Queue>(
    queue: &mut Q,
    jobs: usize,
    execute: impl Fn(&Q::Task) -> Result<Report, Stopped> + Sync,
) -> Option<Stopped> {
    let (bar, template) = match queue.remaining() {
        Some(total) => (ProgressBar::new(total), "{elapsed_precise} {bar:30} {pos} of {len} runs, {eta} left"),
        None => (ProgressBar::no_length(), "{elapsed_precise} {pos} seeds"),
    };
    bar.set_style(ProgressStyle::with_template(template).expect("the template should be valid"));
    bar.tick();
    let shared = Mutex::new(Shared { queue, stopped: None, next_line: LINE_INTERVAL });
    let lock = || shared.lock().unwrap_or_else(PoisonError::into_inner);

    let next = || {
        let mut shared = lock();
        if shared.stopped.is_some() { None } else { shared.queue.next() }
    };
    let work = || {
        while let Some(task) = next() {
            match execute(&task) {
                Ok(report) => lock().finish(task, report, &bar),
                Err(stopped) => lock().stopped = Some(stopped),
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(work);
        }
    });
    bar.finish_and_clear();
    lock().stopped.take()
}

impl<Q: Queue> Shared<'_, Q> {
    fn finish(&mut self, task: Q::Task, report: Report, bar: &ProgressBar) {
        bar.suspend(|| self.queue.add(task, report));
        bar.inc(1);

        let Some(remaining) = self.queue.remaining().filter(|remaining| *remaining > 0) else { return };
        let total = bar.position() + remaining;
        bar.set_length(total);
        if bar.is_hidden() && bar.elapsed() >= self.next_line {
            self.next_line = bar.elapsed() + LINE_INTERVAL;
            complain!("{} of {total} runs, {} left", bar.position(), HumanDuration(bar.eta()));
        }
    }
}

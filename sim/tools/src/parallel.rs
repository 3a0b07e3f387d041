//! Distributes independent jobs over threads.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

/// Calls the function `one` for each number in `0..count`, using several threads. Returns the results in order.
pub(crate) fn run_parallel<T: Send>(count: u64, jobs: usize, one: impl Fn(u64) -> T + Sync) -> Vec<T> {
    let next = AtomicU64::new(0);
    let share = || {
        let mut done = Vec::new();
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= count {
                return done;
            }
            done.push((number, one(number)));
        }
    };
    let mut all: Vec<(u64, T)> = thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs.max(1)).map(|_| scope.spawn(share)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("a worker thread panicked")).collect()
    });
    all.sort_by_key(|(number, _)| *number);
    all.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parallel_results_are_in_order() {
        for jobs in [0, 1, 3, 40] {
            assert_eq!(run_parallel(20, jobs, |n| n * n), (0..20).map(|n| n * n).collect::<Vec<_>>());
        }
    }
}

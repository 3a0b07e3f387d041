//! Experiments that reproduce published measurements. They run the core state machines in virtual time.
//!
//! An experiment's results depend only on its options, its seed and the code. It runs as fast as the CPUs allow, prints
//! tables, and can draw figures.

pub mod elections;
pub mod gossip;
pub mod large_cluster;
pub mod plot;
pub mod sample;
mod table;

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use clap::Subcommand;

/// The available experiments, one per subcommand.
#[derive(Clone, Debug, Subcommand)]
pub enum Experiment {
    /// Measure how long a cluster has no leader after a crash, for different election timeouts
    Elections(elections::Args),
    /// Measure how fast gossip spreads events and detects failures, and how often slow members cause false positives
    Gossip(gossip::Args),
    /// Measure convergence times and server load while 1,000 agents join, restart and recover from a partition
    LargeCluster(large_cluster::Args),
}

impl Experiment {
    /// Runs the experiment and returns its tables. Writes figures to the paths given in the options.
    ///
    /// # Errors
    /// Returns an error message if the options are invalid or a file cannot be written.
    pub fn conduct(&self) -> Result<String, String> {
        match self {
            Self::Elections(args) => elections::conduct(args),
            Self::Gossip(args) => gossip::conduct(args),
            Self::LargeCluster(args) => large_cluster::conduct(args),
        }
    }
}

/// Calls the function `one` for each number in `0..count`, using several threads. Returns the results in order.
pub fn run_parallel<T: Send>(count: u64, jobs: usize, one: impl Fn(u64) -> T + Sync) -> Vec<T> {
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
        workers.into_iter().flat_map(|worker| worker.join().expect("an experiment thread panicked")).collect()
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

//! Experiments that reproduce published measurements. They run the core state machines in virtual time.
//!
//! An experiment's results depend only on its options, its seed and the code. It runs as fast as the CPUs allow, prints
//! tables, and can draw figures.

mod elections;
mod gossip;
mod large_cluster;
mod plot;
mod sample;
mod table;

use clap::Subcommand;

/// The available experiments, one per subcommand.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Experiment {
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
    pub(crate) fn conduct(&self) -> Result<String, String> {
        match self {
            Self::Elections(args) => elections::conduct(args),
            Self::Gossip(args) => gossip::conduct(args),
            Self::LargeCluster(args) => large_cluster::conduct(args),
        }
    }
}

//! A deterministic simulator that runs whole Lictor clusters in virtual time, injects faults and checks the cluster's
//! guarantees. This test cuts the leader's power and checks that a committed write survives:
//!
//! ```
//! use lictor_sim::Cluster;
//!
//! let mut cluster = Cluster::servers(3);
//! cluster.put("a", "1")?;
//!
//! let old_leader = cluster.run_until_leader();
//! cluster.power_off(old_leader);
//! assert_ne!(cluster.run_until_leader(), old_leader);
//! assert_eq!(cluster.get("a")?.as_deref(), Some("1"));
//!
//! cluster.power_on(old_leader);
//! # Ok::<(), lictor_core::api::Error>(())
//! ```
//!
//! # Entry points
//!
//! - [`Cluster`] runs a scripted test step by step, as in the example above.
//! - [`Test`] runs your async code as [guests](guest) of a simulated cluster, under the faults of many seeds.
//! - [`Simulation`] runs one [`Plan`], optionally with custom workloads and checkers. See the `examples` directory.
//!
//! When a plan fails, you can [shrink](mod@shrink) it to a minimal plan, read its [event log](event_log), and
//! [explain](mod@explain) the failure with a summary and a timeline.
//!
//! # How it works
//!
//! A run depends only on its [`Plan`] and the code. A plan is plain data that defines the hosts, the
//! [workloads](workload) and the [faults](fault). It is generated from a seed and a [scenario], or read from a file.
//!
//! The [`World`] executes the plan in virtual time. It consists of a heap of events, one agent per host, a network that
//! carries bytes, and disks that can lose unsynced data. [Checkers](check) observe the run from the outside. Some
//! inspect the agents after every step, for example to verify Raft's safety properties. Others use only the clients'
//! requests and responses, for example to verify linearizability, stale reads and blocking queries.
//!
//! The world is a plain data structure and needs no async runtime. In a build with `--cfg madsim`, it runs as the only
//! task of a madsim runtime and advances that runtime's clock. madsim then intercepts any code that asks the operating
//! system for the time or for random numbers. A run must produce the same trace with and without madsim, so each mode
//! verifies the other (see [`Kernel`](run::Kernel)).

pub mod check;
mod harness;
mod plans;
mod runs;
mod traffic;
mod world;

pub use check::{CheckOutcome, Checker};
pub use harness::cluster::{self, Cluster};
#[doc(hidden)]
pub use harness::shared;
pub use harness::testing::{Sim, Test, TestFailure};
pub use plans::{coverage, scenario};
pub use runs::run::{self, Report, Simulation};
pub use runs::{explain, shrink, swarm, wan};
pub use traffic::guest;
pub use traffic::workload::{self, Workload};
pub use world::kernel::history::Outcome;
pub use world::kernel::plan::{self, Plan};
pub use world::kernel::trace::Trace;
pub use world::kernel::{Answer, Ask, OpenCall, Phase, World};
#[doc(hidden)]
pub use world::tally;
pub use world::violation::{self, Subject, Violation};
pub use world::{event_log, fault, stats};

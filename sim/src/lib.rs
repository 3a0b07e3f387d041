//! Deterministic simulator of Lictor's agents.
//!
//! A run is a function of a [`Plan`] and the code. The plan follows from a seed and a [scenario], or is read from a file. As
//! plain data, it defines the hosts, the [workloads](workload) and the [faults](fault). The [`World`] carries it out in
//! virtual time, with one heap of events, one agent per host, a network that carries bytes, and disks that lose unsynced
//! data. [Checkers](check) observe from outside. Some inspect the agents after every step (raft's safety). Others use only
//! the requests and responses of clients (linearizability, stale reads, blocked queries).
//!
//! The world is plain data and needs no runtime. In a build with `--cfg madsim`, it runs as the only task of a madsim
//! runtime, whose clock it advances. So everything that asks the operating system for time or random numbers gets madsim's.
//! Without madsim the trace is the same. Each mode verifies the other (see [`Kernel`](run::Kernel)).
//!
//! A plan that fails can be [shrunk](shrink), and its [event log](event_log) [explained](explain) by a story and a picture.
//!
//! A [`Cluster`] runs a directed test, step by step, on the same kernel.
//!
//! [`Test`] runs your own async code as [guests](guest) of the cluster, under the faults of many seeds.
//!
//! Programs run plans with a [`Simulation`], to which they can add workloads and checkers of their own: see the examples.

pub mod check;
pub mod cluster;
pub mod coverage;
pub mod event_log;
pub mod experiment;
pub mod explain;
pub mod fault;
pub mod guest;
mod kernel;
mod newcomer;
mod rest;
pub mod run;
pub mod scenario;
pub mod shrink;
pub mod stats;
pub mod swarm;
mod testing;
mod validate;
pub mod violation;
pub mod wan;
pub mod workload;

pub use check::{CheckOutcome, Checker};
pub use cluster::Cluster;
pub use kernel::history::Outcome;
pub use kernel::plan::{self, Plan};
pub use kernel::trace::Trace;
pub use kernel::{Answer, Ask, OpenCall, Phase, World};
pub use run::{Report, Simulation};
pub use testing::{Sim, Test, TestFailure};
pub use violation::{Subject, Violation};
pub use workload::Workload;

//! The simulated world: the kernel that runs the agents, the faults that strike them, and the records of a run.

pub mod event_log;
pub mod fault;
pub(crate) mod kernel;
pub mod stats;
#[doc(hidden)]
pub mod tally;
pub mod violation;

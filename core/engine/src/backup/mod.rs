//! Scheduled snapshots. This module decides when the leader saves a snapshot, when it retries, and which files it
//! deletes.
//!
//! A [`Schedule`] runs beside the [`Agent`](crate::agent::Agent) on each server that has a backup directory. Other
//! agents have no schedule and no overhead. The driver only performs the system calls.
//!
//! Each server publishes a [`Report`] in its gossip tags. A new leader uses these reports to continue the schedule. Any
//! agent can show the reports, even while there is no leader.

mod files;
mod report;
mod schedule;

pub use files::Names;
pub use report::{Report, TAG};
pub use schedule::{Clocks, Save, Schedule};

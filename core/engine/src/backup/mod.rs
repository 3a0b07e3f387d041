//! Scheduled snapshots: when the leader saves one, when it retries, and which files it deletes.
//!
//! A [`Schedule`] runs beside the [`Agent`](crate::agent::Agent) of each server that has a backup directory, so an agent without one
//! does no work for it. The driver only makes system calls. Each server publishes a [`Report`] in its gossip tags. A new leader
//! continues the schedule from these reports, and any agent can show them, also while there is no leader.

mod files;
mod report;
mod schedule;

pub use files::Names;
pub use report::{Report, TAG};
pub use schedule::{Clocks, Save, Schedule};

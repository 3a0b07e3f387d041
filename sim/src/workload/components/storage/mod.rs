//! Tests the log's writer, the recovery of a data directory, and the storage work of an agent.

mod directory;
pub(super) mod follower;
mod format;
mod history;
mod log_damage;
mod losses;
mod preallocation;
pub(super) mod recovery;
pub(super) mod writer;

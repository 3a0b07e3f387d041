//! The warnings, counts and wording that `lictor status`, the web UI, the log and the metrics share.
//!
//! The driver periodically reports an [`Inspection`] of its certificates and its audit log. The agent adds what it
//! knows itself, and gossips the resulting [`Condition`]s in one tag. [`Observations`] turns the tags of all members
//! into [`Warning`]s. Any agent can therefore explain a failure that has cut the connections to the servers.

mod backups;
mod condition;
mod inspection;
mod shortage;
mod summary;
#[cfg(test)]
mod tests;
mod verdict;
mod warnings;

pub use backups::Backups;
pub use condition::{Condition, Kind, Level};
pub(crate) use condition::{advertise, advertises, loses_large_packets_to};
pub use inspection::{DiskUsage, Inspection, Validity};
pub(crate) use shortage::Shortage;
pub use summary::{Counts, FILTERED, PARTIAL, describe_writes, first_names};
pub use verdict::Verdict;
pub(crate) use warnings::NAMED_AGENTS;
pub use warnings::{Observations, UNUSED_PREFIX, Warning, headline};

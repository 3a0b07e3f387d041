//! The mark of how far the log reached, kept apart from the log.
//!
//! A log whose end was deleted or cut, or reads as zeros, looks like a shorter log. A server that went on with it would have forgotten
//! entries that it acknowledged, and votes that it gave: with another failure, the cluster would lose writes. So the agent keeps
//! a mark in a state file, and recovery compares. A server whose log reaches less far [sets aside](super::set_log_aside) what is left of
//! it, and joins the cluster again under a new ID, without a vote until it has caught up. Only a server that was alone cannot: nobody else
//! has what it lost.
//!
//! The agent renews the mark soon after each write that became durable, and never before. So a crash leaves a log that reaches at least
//! as far, and what is missing without a trace was written within the last moments. A mark that cannot be read is no trace of a
//! crash either: the log may have lost its end with it.
//!
//! A data directory without the mark gets one when the agent starts.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::disk::file::FileName;
use crate::disk::state_file::{self, FOLDER, Unreadable};
use crate::disk::wal::Extent;

/// The name of the state file, below [`FOLDER`].
pub const LOG_MARK: &str = "log";

/// How far the log reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogMark {
    /// All of this was durable.
    pub extent: Extent,
    /// Whether other servers have the same log.
    pub has_peers: bool,
}

impl LogMark {
    /// Reads the mark among the agent's state files. Returns `None` if there is none.
    pub(super) fn find(files: &BTreeMap<FileName, Bytes>) -> Result<Option<Self>, Unreadable> {
        files.get(&format!("{FOLDER}{LOG_MARK}")).map(|bytes| state_file::open(bytes)).transpose()
    }

    /// Returns whether the server has lost its log before, and has not begun another one since.
    pub(super) const fn awaits_log(&self) -> bool {
        self.extent.segment == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mark_is_that_of_version_1() {
        state_file::assert_same::<LogMark>(include_str!("../../samples/state-1/log.txt"));
    }
}

//! The log mark: a record of how far the log reached, stored separately from the log.
//!
//! If the tail of a log is deleted, truncated or zeroed, the rest looks like a valid shorter log. If a server continued
//! with such a log, it would forget votes that it had cast and entries that it had acknowledged. One more failure could
//! then make the cluster lose writes. The agent therefore keeps a mark in a state file, and recovery compares the log
//! with the mark.
//!
//! If the log is shorter than the mark says, the server [sets aside](super::set_log_aside) the remaining log and
//! rejoins the cluster under a new ID. It stays a non-voter until it has caught up. The server of a single-server
//! cluster cannot rejoin, because no other server has the lost entries.
//!
//! The agent updates the mark shortly after a write becomes durable, and never before. After a crash the log therefore reaches at
//! least as far as the mark, and only the most recent writes can be lost undetected. A crash cannot make the mark unreadable
//! either, so an unreadable mark means that the log may have lost its tail too.
//!
//! If the data directory has no mark, the agent creates one at startup.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::disk::file::FileName;
use crate::disk::state_file::{self, FOLDER, Unreadable};
use crate::disk::wal::Extent;

/// The name of the file in [`FOLDER`] that stores the log mark, a record of how much of the log is durable.
pub const LOG_MARK: &str = "log";

/// A record of how much of the raft log was durable. Recovery compares it with the log to detect lost writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogMark {
    /// How far the log was known to be durable.
    pub extent: Extent,
    /// Whether other servers replicate the log.
    pub has_peers: bool,
}

impl LogMark {
    /// Decodes the log mark from the agent's state files. The mark records how far the log reached. Returns `None` if
    /// its file does not exist.
    pub(super) fn find(files: &BTreeMap<FileName, Bytes>) -> Result<Option<Self>, Unreadable> {
        files.get(&format!("{FOLDER}{LOG_MARK}")).map(|bytes| state_file::open(bytes)).transpose()
    }

    /// Returns whether the server has lost its log and has not started a new one yet.
    pub(super) const fn awaits_log(&self) -> bool {
        self.extent.segment == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_matches_version_1() {
        state_file::assert_same::<LogMark>(include_str!("../../samples/state-1/log.txt"));
    }
}

//! The periodic check of a server's files. The agent names the files, the driver reports what it finds, and the agent
//! judges the result.

use bytes::Bytes;

use super::FileName;
use crate::id::JobId;

/// A request to examine the files that a server relies on.
#[derive(Clone, Debug)]
pub struct FileCheck {
    /// The value to return in the report.
    pub stamp: Stamp,
    /// The files to examine.
    pub files: Vec<FileName>,
}

/// The agent's state when it issued a [`FileCheck`]. The agent's own operations can overtake a check, so the agent
/// needs this state to judge the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The number of attempts to rewrite files that had ended.
    pub(crate) round: u64,
    /// The number of the last segment that had a durable write.
    pub(crate) written_segment: u64,
    /// The last file task that had been submitted.
    pub(crate) job: JobId,
}

/// The facts that a driver has found in the data directory.
#[derive(Clone, Debug)]
pub struct FileReport {
    /// The stamp of the check. It is `None` if the driver reports by itself that it had to discard a log write. Such a
    /// report must precede the confirmation of that write.
    pub stamp: Option<Stamp>,
    /// The state of the directory, its lock and its node ID.
    pub directory: Directory,
    /// The state of each file.
    pub files: Vec<(FileName, Found)>,
    /// The names of all files in `raft/`, or `None` if they were not listed.
    pub listing: Option<Vec<FileName>>,
}

/// The state of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Directory {
    /// The directory has the lock and the node ID that the server started with.
    Owned,
    /// The directory could not be examined.
    Unknown,
    /// The directory is not the one that the server opened.
    Disowned(Disowned),
}

/// The evidence that a server has lost its data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Disowned {
    /// The directory does not exist.
    #[error("the directory was deleted, moved or unmounted")]
    Gone,
    /// The lock file is missing, or is not the file that the server has locked.
    #[error("the file `lock` was deleted or replaced, and other files may be gone too")]
    Lock,
    /// The file with the node ID is missing, or lacks the server's ID.
    #[error("the file with the node ID was deleted or changed")]
    NodeId,
}

/// The state of one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// The file exists.
    Present {
        /// The size in bytes.
        size: u64,
        /// The first [`HEAD_BYTES`](Self::HEAD_BYTES) bytes, or the whole content of a shorter file.
        head: Bytes,
    },
    /// The file does not exist.
    Missing,
    /// The name exists, but does not lead to the data that the driver has written.
    Changed,
    /// The file could not be examined.
    Unknown,
}

impl Found {
    /// The number of bytes that a driver reads from each file.
    pub const HEAD_BYTES: usize = 512;
}

/// Whether a restart would find a server's state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Integrity {
    /// No check has found a loss that is still open.
    #[default]
    Intact,
    /// Files were lost, and the server is writing its state again.
    Rewriting,
    /// Files were lost, and the last attempt to write the state again found the disk full.
    NoSpace,
    /// The server has lost its data directory, and writes nothing.
    Disowned,
}

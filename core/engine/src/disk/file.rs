//! File operations, as the engine requests them and as every owner carries them out.

use bytes::Bytes;

use crate::id::{JobId, WriteSeq};

/// The path of a file below the agent's data directory, with `/` between its parts.
pub type FileName = String;

/// File operations of the log that become durable together or, if the machine fails first, in part: recovery copes with
/// any prefix that survived, torn or not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The number of the write, one more than that of the previous one.
    pub seq: WriteSeq,
    /// The operations in their order.
    pub ops: Vec<FileOp>,
}

/// File operations beside the log, which may be large and must not delay it. A snapshot is written by such tasks, a
/// piece at a time, while the log's writes go on. Tasks are carried out one after the other, in the order of their IDs;
/// once one is answered, all its changes survive a power loss.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    /// The ID of the task, one more than that of the previous one.
    pub id: JobId,
    /// The operations in their order. If one finds no room, the rest is skipped.
    pub ops: Vec<FileOp>,
}

/// The result of a [`Job`]. A disk that fails in any other way ends the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobOutcome {
    /// All operations are durable.
    Done,
    /// The disk has no room. Some of the operations may have been carried out, in part.
    NoRoom,
}

/// An operation on one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileOp {
    /// Writes `bytes` at `offset`. Creates the file, and makes its directory entry durable, if it is new.
    Write {
        /// The file to write to.
        file: FileName,
        /// The position in the file, in bytes.
        offset: u64,
        /// The bytes to write.
        bytes: Bytes,
    },
    /// Truncates the file to `size` bytes.
    Truncate {
        /// The file to truncate.
        file: FileName,
        /// The new size in bytes.
        size: u64,
    },
    /// Removes the file, if it exists.
    Remove {
        /// The file to remove.
        file: FileName,
    },
    /// Makes the file durable with everything written to it, then renames it, replacing any file of the new name.
    Rename {
        /// The file to rename.
        file: FileName,
        /// The new name, in the same directory.
        to: FileName,
    },
}

impl FileOp {
    /// Returns the file that changes; for a renamed one, its old name.
    #[must_use]
    pub fn file(&self) -> &FileName {
        match self {
            Self::Write { file, .. }
            | Self::Truncate { file, .. }
            | Self::Remove { file }
            | Self::Rename { file, .. } => file,
        }
    }
}

//! The file operations that the engine requests and that every driver must implement.

mod check;

use bytes::Bytes;

pub use check::{Directory, Disowned, FileCheck, FileReport, Found, Integrity, Stamp};

use crate::id::{JobId, WriteSeq};

/// The path of a file relative to the agent's data directory, with `/` as the separator.
pub type FileName = String;

/// A group of operations on the log's files. The operations are synced together. After a crash, the disk may hold only
/// a prefix of them, possibly with a torn write. Recovery tolerates this.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The sequence number of the write, which increases by one with each write.
    pub seq: WriteSeq,
    /// The operations, in execution order.
    pub ops: Vec<FileOp>,
}

/// A file task: a group of operations on files other than the log.
///
/// Tasks can be large and must not delay the log. For example, a snapshot is written as one task per chunk while log
/// writes continue. The driver runs tasks sequentially in the order of their IDs. It reports a task as done only when
/// the task's changes would survive a power loss, unless the task is [unsynced](Self::is_synced).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    /// The ID of the task, which increases by one with each task.
    pub id: JobId,
    /// The operations, in execution order. If one fails because the disk is full, the rest are skipped.
    ///
    /// In a synced task, the renames and removals of state files should become durable in this order. Otherwise, a power
    /// loss during a registration can leave a service without its checks.
    pub ops: Vec<FileOp>,
    /// Whether the changes must survive a power loss. If not, the driver may omit all syncs, including those of renames.
    /// The task is then done once its changes would survive the death of the process.
    pub is_synced: bool,
}

/// The result of a [`Job`]. Any other disk error terminates the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobOutcome {
    /// All operations are durable.
    Done,
    /// The disk is full. Some operations may have been performed, fully or partially.
    NoRoom,
    /// Another program has removed a file that the task needs, or the server has lost its data directory. Some operations
    /// may have been performed.
    Vanished,
}

/// An operation on one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileOp {
    /// Writes `bytes` at `offset`. If the file does not exist, creates it and makes its directory entry durable.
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
    /// Syncs the file and then renames it, replacing any existing file with the new name.
    Rename {
        /// The file to rename.
        file: FileName,
        /// The new name, in the same directory.
        to: FileName,
    },
}

impl FileOp {
    /// Returns the name of the affected file. For a rename, this is the old name.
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

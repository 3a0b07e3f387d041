//! Errors that prevent an agent from starting, written for its operator.

use std::io;
use std::path::{Path, PathBuf};

use lictor_core::id::PeerId;
use lictor_core::wal::Corrupt;

use crate::disk::FilesError;

/// Reason why an agent could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Another process holds the lock.
    #[error(
        "the data directory {} is in use by another agent{}: stop that agent, or choose another directory",
        path.display(),
        pid.map_or(String::new(), |pid| format!(" (process {pid})"))
    )]
    Locked {
        /// The data directory.
        path: PathBuf,
        /// The process that wrote the lock file, if its ID could be read.
        pid: Option<u32>,
    },
    /// A system call failed.
    #[error("cannot {doing} {}: {source}", path.display())]
    Io {
        /// The attempted operation, as in "cannot … the file".
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The file with the node ID does not contain one.
    #[error(
        "{} does not contain a UUID: restore the file, or remove it to let this server rejoin its cluster as a new \
         server",
        path.display()
    )]
    MalformedNodeId {
        /// The file.
        path: PathBuf,
    },
    /// The directory belongs to a server with another ID.
    #[error(
        "the data directory {} belongs to the server with the node ID {found}, but node_id is set to {wanted}",
        path.display()
    )]
    OtherNodeId {
        /// The data directory.
        path: PathBuf,
        /// The ID in the directory.
        found: PeerId,
        /// The ID in the agent's configuration.
        wanted: PeerId,
    },
    /// There is a log, but no file with the node ID.
    #[error(
        "the node ID file {} is missing, but the data directory contains a raft log. Restore the file, or move the \
         data directory elsewhere so that this server rejoins its cluster as a new server",
        path.display()
    )]
    MissingNodeId {
        /// The file.
        path: PathBuf,
    },
    /// The log is corrupt.
    #[error("cannot start from the data directory {}: {corrupt}", path.display())]
    CorruptLog {
        /// The data directory.
        path: PathBuf,
        /// The damage, with its file and offset.
        corrupt: Corrupt,
    },
    /// Other persisted state is corrupt, or `raft/peers.json` cannot be parsed.
    #[error("cannot start from the data directory {}: {why}", path.display())]
    Refused {
        /// The data directory.
        path: PathBuf,
        /// What is wrong with which file, and what to do about it.
        why: String,
    },
    /// A file could not be changed.
    #[error(transparent)]
    Files(#[from] FilesError),
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    /// The socket for peers cannot be used.
    #[error("cannot listen for peer connections: {0}")]
    Listen(io::Error),
    /// The sockets for gossip cannot be used.
    #[error("cannot use the gossip sockets: {0}")]
    Gossip(io::Error),
}

impl StartError {
    /// Returns a closure for `map_err` that names a failed file operation.
    pub(crate) fn io(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { doing, path: path.to_owned(), source }
    }
}

/// Formats a system error as a part of a sentence: in lower case, and without the error number.
pub(crate) fn describe(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error ").next().unwrap_or_default();
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| first.to_lowercase().chain(letters).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_error_is_lowercase_without_number() {
        let refused = io::Error::from_raw_os_error(rustix::io::Errno::CONNREFUSED.raw_os_error());
        assert_eq!(describe(&refused), "connection refused");
    }
}

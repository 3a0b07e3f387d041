//! Errors that prevent an agent from starting. The messages are meant for operators.

use std::io;
use std::path::{Path, PathBuf};

use lictor_core::id::PeerId;
use lictor_core::wal::Corrupt;
pub(crate) use lictor_tls::describe;

use crate::disk::FilesError;

/// The reason why an agent could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Another process holds the data directory's lock.
    #[error(
        "the data directory {} is in use by another agent{}: stop that agent, or choose another directory",
        path.display(),
        pid.map_or(String::new(), |pid| format!(" (process {pid})"))
    )]
    Locked {
        /// The data directory.
        path: PathBuf,
        /// The ID of the process that wrote the lock file, if it could be read.
        pid: Option<u32>,
    },
    /// A system call failed.
    #[error("cannot {doing} {}: {source}", path.display())]
    Io {
        /// The attempted operation, as a verb phrase that follows "cannot" in the error message.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The node ID file does not contain a valid ID.
    #[error(
        "{} does not contain a UUID: restore the file, or remove it so that this agent rejoins its cluster with a \
         new node ID",
        path.display()
    )]
    MalformedNodeId {
        /// The file.
        path: PathBuf,
    },
    /// The data directory belongs to a server with a different ID.
    #[error(
        "the data directory {} belongs to the server with the node ID {found}, but node_id is set to {wanted}: \
         correct or remove the node_id setting, or choose another data directory",
        path.display()
    )]
    OtherNodeId {
        /// The data directory.
        path: PathBuf,
        /// The ID that is stored in the directory.
        found: PeerId,
        /// The ID in the agent's configuration.
        wanted: PeerId,
    },
    /// The data directory has a raft log but no node ID file.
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
        /// The details of the corruption, including its file and offset.
        corrupt: Corrupt,
    },
    /// Persisted state other than the raft log is corrupt, or `raft/peers.json` cannot be parsed.
    #[error("cannot start from the data directory {}: {why}", path.display())]
    Refused {
        /// The data directory.
        path: PathBuf,
        /// A description of the affected file, the problem and the remedy.
        why: String,
    },
    /// A file could not be changed.
    #[error(transparent)]
    Files(#[from] FilesError),
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    /// The listener for peer connections cannot be used.
    #[error("cannot listen for peer connections: {0}")]
    Listen(io::Error),
    /// The gossip sockets cannot be used.
    #[error("cannot use the gossip sockets: {0}")]
    Gossip(io::Error),
}

impl StartError {
    /// Returns a closure for `map_err` that adds the operation and the path to an I/O error.
    pub(crate) fn io(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { doing, path: path.to_owned(), source }
    }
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

//! The reasons why a server cannot start from its files, with messages for the operator.

use super::{LogMark, bootstrap};
use crate::disk::file::FileName;
use crate::disk::state_file::Unreadable;
use crate::disk::wal::{Corrupt, Extent, Problem, segment_name};
use crate::id::Index;
use crate::raft::Position;
use crate::state::snapshot::Damaged;
use crate::state::store::image;

const ADVICE: &str = "If the other servers are healthy, move the whole data directory away and let this server rejoin \
    and replicate their data. If this is the cluster's only server, restore it from a backup.";

/// Returns advice for the operator on how to start a server whose log may have lost its most recent entries. The advice
/// depends on whether other servers replicate the log.
fn go_on(has_peers: bool) -> &'static str {
    if has_peers {
        "If all servers have lost the end of their logs, recover from the server with the most recent log: list only \
         that server in its raft/peers.json."
    } else {
        "To continue with the raft log as it is, remove the file agent/log from the data directory."
    }
}

fn describe_damage(file: &str, problem: &SnapshotProblem) -> String {
    if file == bootstrap::FILE {
        return format!("cannot read {file}: {problem}. Nothing was changed. Run `lictor snapshot bootstrap` again.");
    }
    if let SnapshotProblem::Damaged(Damaged::Image(image::Damaged::Version(_))) = problem {
        return format!("cannot read snapshot {file}: {problem}. Nothing was changed.");
    }
    format!(
        "snapshot {file}, which the log depends on, is damaged: {problem}. Nothing was changed. {ADVICE} Check the disk."
    )
}

/// The reason why recovery failed. No file has been changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure<E> {
    /// A file could not be read.
    #[error("the server's files cannot be read")]
    Files(E),
    /// The log is corrupt.
    #[error(transparent)]
    Corrupt(Corrupt),
    /// A snapshot is damaged, and data would be lost without it.
    #[error("{}", describe_damage(.file, .problem))]
    SnapshotDamaged {
        /// The file, relative to the data directory.
        file: FileName,
        /// The problem with the snapshot file.
        problem: SnapshotProblem,
    },
    /// The log's earlier entries have been compacted, but the snapshot that replaces them is missing or damaged.
    #[error(
        "snapshot {}, which the log depends on, is missing or damaged. Nothing was changed. If files were moved out of \
         the data directory, put them back and restart the agent. {ADVICE}",
        .file.clone().unwrap_or_else(|| format!("at index {up_to} or later"))
    )]
    SnapshotMissing {
        /// The path of the missing snapshot, relative to the data directory. `None` if the log does not record which
        /// snapshot it needs.
        file: Option<FileName>,
        /// The index that the snapshot must reach.
        up_to: Index,
    },
    /// There are snapshots but no log.
    #[error(
        "the raft log is missing: there are snapshots but no log segments (raft/wal-…). The server cannot start from \
         a snapshot alone, because only the log records the server's votes. Nothing was changed. If files were moved \
         out of the data directory, put them back and restart the agent. {ADVICE}"
    )]
    NoLog,
    /// The log has lost its most recent entries. The loss is detected with the log mark, a separate file that records
    /// how far the log once reached.
    #[error(
        "the raft log has lost its most recent entries, which this server may have acknowledged. The log now ends with \
         entry {} of term {}. Its last file should be {} ({} bytes). The log's write counter should be at least {}, \
         but is {}. Nothing was changed. If files were moved out of the data directory, put them back and restart the \
         agent. {ADVICE} {}",
        .last.index, .last.term, segment_name(.mark.extent.segment), .mark.extent.bytes, .mark.extent.seq, .found.seq,
        go_on(.mark.has_peers)
    )]
    LogLost {
        /// The log mark, which records how far the log once reached.
        mark: LogMark,
        /// How far the log actually reaches.
        found: Extent,
        /// The position of the log's last entry.
        last: Position,
    },
    /// The log mark cannot be read. The mark is the file `agent/log`, which records where the raft log ended.
    #[error(
        "cannot read agent/log, the file that records the last known end of the raft log: {problem}. The raft log now \
         ends at entry {} of term {}, and later entries may have been lost. Nothing was changed. {ADVICE} {}",
        .last.index, .last.term, go_on(*.has_peers)
    )]
    LogMark {
        /// The reason why the mark is unreadable.
        problem: Unreadable,
        /// Whether other servers replicate the log.
        has_peers: bool,
        /// The position of the log's last entry.
        last: Position,
    },
    /// The keyring that encrypts gossip is invalid.
    #[error(
        "serf/local.keyring: {0}. Nothing was changed. Correct the file, or remove it to use the key from the \
         configuration, and restart the agent."
    )]
    Keyring(String),
    /// `raft/peers.json` is invalid.
    #[error("raft/peers.json: {0}. Nothing was changed. Correct the file, or remove it, and restart the agent.")]
    Peers(String),
}

impl<E> Failure<E> {
    /// Returns whether recovery failed because the log ends too early: there are more segment files after the log's
    /// last entry.
    pub(super) const fn is_early_end(&self) -> bool {
        matches!(self, Self::Corrupt(Corrupt { problem: Problem::EndsEarly { .. }, .. }))
    }

    /// Returns whether the server can recover from this failure by rejoining its cluster as a new server. This is
    /// possible only if other servers have copies of the lost entries. See [`set_log_aside`](super::set_log_aside).
    #[must_use]
    pub const fn can_rejoin(&self) -> bool {
        match self {
            Self::LogLost { mark, .. } => mark.has_peers,
            // A mark with an unknown version may be intact. It may come from a later release, which could still read
            // it.
            Self::LogMark { problem, has_peers, .. } => *has_peers && !matches!(problem, Unreadable::Version(_)),
            _ => false,
        }
    }
}

/// A problem with a snapshot file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotProblem {
    /// The file is not a valid snapshot, or is incomplete.
    #[error(transparent)]
    Damaged(#[from] Damaged),
    /// The file is a complete snapshot, but its log position differs from the position in the file name.
    #[error("the file name is wrong: based on the snapshot's log position, the name should be {0}")]
    Renamed(FileName),
}

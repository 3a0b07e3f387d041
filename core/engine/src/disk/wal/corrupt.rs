//! The errors that recovery reports for a corrupt log, with advice for the operator.

use crate::disk::file::FileName;
use crate::id::{Index, Term, WriteSeq};
use crate::raft::Position;

/// The error for a corrupt log. Recovery has not modified any files.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {file}, byte {offset}: {problem}. Nothing was changed. {}", problem.summary(), problem.advice())]
pub struct Corrupt {
    /// The file, relative to the data directory.
    pub file: FileName,
    /// The byte offset in the file.
    pub offset: u64,
    /// The kind of corruption.
    pub problem: Problem,
}

/// A kind of log corruption.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// The file name is not a valid segment name.
    #[error("the file name is not a valid log segment name")]
    Name,
    /// A segment is missing.
    #[error("the preceding segment, {0}, is missing")]
    Missing(FileName),
    /// The header of a segment is invalid.
    #[error("the segment header is damaged")]
    SegmentHeader,
    /// The segment has an unsupported format version.
    #[error("the segment has format version {0}, which this version of Lictor cannot read")]
    Version(u32),
    /// The header's segment number differs from the number in the file name.
    #[error("the segment header has segment number {0}, but the file name has a different number")]
    Renamed(u64),
    /// The header of a frame is invalid.
    #[error("the header of a log frame is damaged")]
    FrameHeader,
    /// The checksum of a frame's body does not match.
    #[error("the checksum of log frame {0} does not match its data")]
    Checksum(WriteSeq),
    /// A frame has an unexpected sequence number.
    #[error("log frames are out of sequence: expected frame {expected}, but found frame {found}")]
    Sequence {
        /// The expected sequence number.
        expected: WriteSeq,
        /// The sequence number that was found.
        found: WriteSeq,
    },
    /// A write that was known to be durable is missing.
    #[error(
        "log frame {missing} is lost, although a later frame ({file}, byte {offset}) shows that it was synced to disk"
    )]
    Lost {
        /// The lost write.
        missing: WriteSeq,
        /// The segment file that proves the loss. It contains a later frame, which records the missing write as
        /// durable.
        file: FileName,
        /// The byte offset of a later frame in `file`. That frame shows that the missing write had been synced to disk.
        offset: u64,
    },
    /// The log ends too early. A later segment exists, which proves that the log once extended past this point.
    #[error("log frame {missing} is missing, although the later segment {later} exists")]
    EndsEarly {
        /// The lost write.
        missing: WriteSeq,
        /// The later segment.
        later: FileName,
    },
    /// A frame's body has a valid checksum but cannot be decoded.
    #[error("log frame {0} has a valid checksum but cannot be decoded")]
    Record(WriteSeq),
    /// An entry's index does not directly follow the previous entry's index.
    #[error("log entries are out of sequence: index {last} is followed by index {found}")]
    EntryIndex {
        /// The index of the previous entry.
        last: Index,
        /// The index of the entry.
        found: Index,
    },
    /// An entry's term is lower than the previous entry's term, or higher than the term in the hard state.
    #[error("entry {index} has term {found}, which conflicts with term {other} recorded elsewhere in the log")]
    EntryTerm {
        /// The index of the entry.
        index: Index,
        /// The term of the entry.
        found: Term,
        /// The term that `found` conflicts with: either the previous entry's term or the term in the hard state.
        other: Term,
    },
    /// The log refers to snapshots in the wrong order: an older snapshot follows a newer one.
    #[error("the log lists snapshots in the wrong order: snapshot {found} is listed after snapshot {last}")]
    Base {
        /// The newest snapshot position seen so far.
        last: Position,
        /// The older snapshot position that followed.
        found: Position,
    },
    /// The first write of the oldest segment is incomplete. That write held the only copy of the raft state from
    /// earlier segments, which have been deleted.
    #[error("the first frame of this segment is damaged: the raft state that was stored in that frame is lost")]
    FirstWrite,
    /// There is a gap before the start of the log, and no complete snapshot covers it.
    #[error("the entries up to index {up_to} are missing: they are neither in the log nor in a complete snapshot")]
    NeedsSnapshot {
        /// The index that the snapshot must reach.
        up_to: Index,
        /// The position of the required snapshot, if the log records it.
        named: Option<Position>,
    },
}

impl Problem {
    const fn summary(&self) -> &'static str {
        match self {
            Self::Version(_) => "another release wrote the raft log",
            _ => "the raft log is damaged",
        }
    }

    fn advice(&self) -> &'static str {
        match self {
            Self::Version(_) => "Start the version of Lictor that wrote the log, or a newer version.",
            Self::Name | Self::Renamed(_) => {
                "If files in the data directory were renamed or copied, undo those changes and restart the agent."
            }
            Self::Missing(_) | Self::EndsEarly { .. } => {
                "If files were moved out of the data directory, put them back and restart the agent. Otherwise, if the \
                 other servers are healthy, move the whole data directory away and let this server rejoin and \
                 replicate their data. If this is the cluster's only server, restore it from a backup."
            }
            _ => {
                "If the other servers are healthy, move the whole data directory away and let this server rejoin and \
                 replicate their data. If this is the cluster's only server, restore it from a backup. Check the disk."
            }
        }
    }
}

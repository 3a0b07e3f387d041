//! The damage of a log that cannot be trusted, in words for the operator.

use crate::disk::file::FileName;
use crate::id::{Index, Term, WriteSeq};
use crate::raft::Position;

/// The damage of a log that cannot be trusted. Recovery has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the raft log is damaged: {file}, byte {offset}: {problem}. Nothing was changed. {}", problem.advice())]
pub struct Corrupt {
    /// The file, relative to the data directory.
    pub file: FileName,
    /// The position in the file, in bytes.
    pub offset: u64,
    /// The damage.
    pub problem: Problem,
}

/// A type of damage.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// The file name is not that of a segment.
    #[error("the file name is not a valid log segment name")]
    Name,
    /// A segment is missing.
    #[error("the preceding segment, {0}, is missing")]
    Missing(FileName),
    /// The header of a segment is invalid.
    #[error("the segment header is damaged")]
    SegmentHeader,
    /// This program does not read the version of the format.
    #[error("the segment has format version {0}, which this version of Lictor cannot read")]
    Version(u32),
    /// The header belongs to another segment.
    #[error("the segment header has segment number {0}, but the file name has a different number")]
    Renamed(u64),
    /// The header of a frame is invalid.
    #[error("the header of a log frame is damaged")]
    FrameHeader,
    /// The checksum of a frame's body does not match.
    #[error("the checksum of log frame {0} does not match its data")]
    Checksum(WriteSeq),
    /// A write is out of order.
    #[error("log frames are out of sequence: expected frame {expected}, but found frame {found}")]
    Sequence {
        /// The expected write.
        expected: WriteSeq,
        /// The write that was found.
        found: WriteSeq,
    },
    /// A write that had been durable is lost.
    #[error("log frame {missing} is missing, but the data at byte {offset} of {file} shows that it was synced to disk")]
    Lost {
        /// The lost write.
        missing: WriteSeq,
        /// The file that proves that the write had been durable.
        file: FileName,
        /// The position of the proof, in bytes.
        offset: u64,
    },
    /// The log ends although a later segment exists, which is only created once the log has continued.
    #[error("log frame {missing} is missing, although the later segment {later} exists")]
    EndsEarly {
        /// The lost write.
        missing: WriteSeq,
        /// The later segment.
        later: FileName,
    },
    /// A body has a valid checksum but is no record.
    #[error("log frame {0} has a valid checksum but cannot be decoded")]
    Record(WriteSeq),
    /// The index of an entry does not follow the previous one.
    #[error("an entry with index {found} follows the entry with index {last}")]
    EntryIndex {
        /// The index of the previous entry.
        last: Index,
        /// The index of the entry.
        found: Index,
    },
    /// An entry has a lower term than the previous one, or a higher one than the server has seen.
    #[error("the entry with index {index} has term {found}, which is inconsistent with term {other}")]
    EntryTerm {
        /// The index of the entry.
        index: Index,
        /// The term of the entry.
        found: Term,
        /// The term of the previous entry, or of the hard state.
        other: Term,
    },
    /// The position of a snapshot goes back.
    #[error("the log refers to a snapshot at {found} after it referred to a newer snapshot at {last}")]
    Base {
        /// The newest position so far.
        last: Position,
        /// The older position that follows it.
        found: Position,
    },
    /// The first write of the oldest segment is incomplete, although it alone has the state of the removed segments.
    #[error(
        "the first frame of the oldest log segment is damaged, and it held the only copy of the raft state that was \
         carried over from deleted segments"
    )]
    FirstWrite,
    /// No complete snapshot reaches the beginning of the log.
    #[error("the log starts after index {up_to}, but no complete snapshot reaches that index")]
    NeedsSnapshot {
        /// The index that the snapshot must reach.
        up_to: Index,
        /// The position of the snapshot, if the log names it.
        named: Option<Position>,
    },
}

impl Problem {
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

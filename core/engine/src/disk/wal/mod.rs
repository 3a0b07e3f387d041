//! The write-ahead log: its format, writer and recovery, implemented as pure functions over bytes. Drivers only perform
//! [`FileOp`]s and space reservations, so simulated and real disks share all code except the system calls.
//!
//! # Format
//!
//! The log consists of segment files named `raft/wal-<number>`. Numbers start at 1 and are padded to 20 digits, so that
//! the names sort numerically. A segment has a header followed by frames, each aligned to 32 bytes. The space after the
//! last frame reads as zeros, because space is preallocated and files are never reused. All numbers are little endian,
//! and all checksums are CRC-32C.
//!
//! | segment header | | frame header | |
//! |---|---|---|---|
//! | 0–7 | the letters `LICTORWL` | 0–3 | the letters `LWRT` |
//! | 8–11 | the format version | 4–7 | the length of the body |
//! | 12–19 | the segment's number | 8–15 | the write's [`WriteSeq`] |
//! | 20–27 | the first frame's [`WriteSeq`] | 16–23 | `stable`, see below |
//! | 28–31 | the checksum of bytes 0–27 | 24–27 | the checksum of the body |
//! | | | 28–31 | the checksum of bytes 0–27, the segment's number and the frame's offset |
//!
//! A frame's checksum covers the frame's location. A client's data is therefore never mistaken for a frame, even if
//! that data is a copy of a log. A frame's body has these parts:
//!
//! | part | effect on replay |
//! |---|---|
//! | an optional [`HardState`] | replaces the previous hard state |
//! | an optional [`Position`], the *base* | marks the end of a snapshot and drops the entries up to it, or *all* entries if the log does not contain that exact position |
//! | an optional [`Position`], the *end* | records where the log ended before this frame's entries |
//! | the entries | replace all entries from the first entry's index onward |
//! | the byte 255 | marks the end of the body |
//!
//! The first frame of a segment always contains all three optional parts, so that earlier segments can be removed.
//!
//! # Relation to snapshots
//!
//! A full segment is removed once a durable snapshot covers all of its entries. The oldest segment is removed first, so
//! a log may start with any segment. The first remaining frame then provides the hard state, the base, and the end of
//! the removed part. If later entries overwrite some of the removed entries, the log starts with those later entries.
//!
//! A snapshot must cover everything before the log's first entry. Without a snapshot, the log must contain no base, and
//! no entry may precede its first segment. With a snapshot, there are three cases:
//!
//! - The log contains the snapshot's last entry, or starts directly after that entry in the same or a later term. The
//!   entries after the snapshot are kept. (The leader of such a term had every entry that was committed in the
//!   snapshot's term, so that leader's entries follow the snapshot.)
//! - The log ends before the snapshot ends, or has a different entry at the snapshot's last index. In this case, a
//!   snapshot from the leader replaced the log, and the machine crashed before the log recorded the replacement. All
//!   entries are dropped, and the next write records the base.
//! - There is a gap between the snapshot and the start of the log. Recovery fails, because a newer snapshot is
//!   required.
//!
//! # What a crash may leave behind
//!
//! Each frame is one [`Write`](crate::file::Write), and several writes may be in flight when the machine crashes. Disks
//! write 512-byte sectors atomically but in any order. If a frame was not yet durable, any of its sectors may therefore
//! be missing. A missing sector reads as zeros or is beyond the end of the file. A header never spans two sectors, so
//! it is either intact or all zeros. A frame is *torn* if sectors of its body are missing.
//!
//! Corruption of durable data must never be mistaken for a crash, or recovery would silently truncate acknowledged
//! writes. Each frame therefore has a `stable` field. The field holds the highest write that was known to be durable
//! when the frame was written.
//!
//! Recovery keeps scanning past the apparent end of the log. If a later frame's `stable` covers the missing frame, data
//! was lost, and recovery fails. Otherwise the later frames belong to an unfinished group of unacknowledged writes, and
//! recovery overwrites them with zeros.
//!
//! The log itself cannot show that its end is missing. It simply looks shorter if its last segment is deleted, emptied,
//! truncated between two frames, or zeroed from some point on. [`Writer::poll_extent`] therefore reports how far the
//! log extends, and the agent stores this extent in a separate *log mark* (see [`recovery`](crate::recovery)). Segment
//! files never shrink.
//!
//! A new segment is created or preallocated only after the first write of the previous segment is known to be durable.
//! If a segment file exists but its predecessor is missing or empty, a crash therefore cannot be the cause.
//!
//! A segment is removed only after the first write of the next segment is known to be durable, and the oldest segment
//! is removed first. Any number of leading segments may therefore be missing, but the oldest remaining segment starts
//! with a complete frame. A crash cannot explain damage to that frame.
//!
//! Data from a killed process may exist only in the page cache. After a failed sync, the page cache may even consider
//! that data clean and never write it to disk. However, the agent treats all recovered data as durable.
//! [`Recovered::repairs`] therefore rewrites each trailing frame, unless a later frame's `stable` covers it.
//!
//! # Limits
//!
//! Some corruption is indistinguishable from a crash: zeroed sectors, a truncated file, or a corrupt body that also
//! contains a whole sector of zeros. (A client's value can contain such a sector.) This ambiguity affects only the most
//! recent writes. Older writes are covered by a later frame's `stable` or by the log mark. The mark is updated so often
//! that the uncovered writes span at most a tenth of a second.

mod corrupt;
mod format;
mod preallocation;
mod recovery;
mod replay;
mod window;
mod writer;

pub use corrupt::{Corrupt, Problem};
pub(crate) use format::is_header_of;
pub use format::{DIRECTORY, UNFINISHED, segment_name, segment_number};
pub use preallocation::Options;
pub use recovery::Recovery;
pub use writer::Writer;

use serde::{Deserialize, Serialize};

use crate::disk::file::FileOp;
use crate::id::{Index, WriteSeq};
use crate::protocol::Protocol;
use crate::raft::{Entry, HardState, Position};

/// The log as recovered from disk. The default is the empty log of a new server.
#[derive(Clone, Debug, Default)]
pub struct Recovered {
    /// The last written term, vote and commit index.
    pub hard_state: HardState,
    /// The log position that precedes the first recovered entry. This is the snapshot's position, or the start of the
    /// log if there is no snapshot.
    pub base: Position,
    /// The entries after `base`, in order.
    pub entries: Vec<Entry>,
    /// Whether a snapshot has replaced the log, but the log on disk does not record the snapshot's position (`base`)
    /// yet. If so, the [`Writer`] adds that position to its next write, even if the caller passes none.
    pub needs_base: bool,
    /// The file operations that repair the log. They zero a torn tail, and rewrite data that may not have reached the
    /// disk. The driver must perform them in order and make them durable before the agent starts. Every start except
    /// the first needs some repairs.
    pub repairs: Vec<FileOp>,
    /// The position at which the [`Writer`] continues.
    pub end: LogEnd,
}

impl Recovered {
    /// Returns the newest protocol version that may be needed to read the log.
    #[must_use]
    pub fn protocol(&self) -> Protocol {
        self.end.current.protocol
    }

    /// Returns the position of the last entry, which may be in the snapshot.
    #[must_use]
    pub fn last(&self) -> Position {
        self.entries.last().map_or(self.base, Entry::position)
    }
}

/// The end of a log and the state of its segment files.
#[derive(Clone, Debug, Default)]
pub struct LogEnd {
    last_seq: WriteSeq,
    current: Segment,
    /// The size of the preallocated file for the next segment, or 0 if there is none.
    next_reserved: u64,
    old: Vec<OldSegment>,
    /// The log's state. The first frame of the next segment repeats this state.
    state: LogState,
}

impl LogEnd {
    /// Returns how far the log extends on disk.
    #[must_use]
    pub fn extent(&self) -> Extent {
        Extent { segment: self.current.number, bytes: self.current.reserved, seq: self.last_seq }
    }
}

/// The position of the log's end on disk. Log files never shrink while they are in use, so data was lost if this
/// position moves backward.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// The number of the segment that is being written.
    pub segment: u64,
    /// The file size of the current segment, including preallocated space.
    pub bytes: u64,
    /// The sequence number of the last write.
    pub seq: WriteSeq,
}

impl Extent {
    /// Returns whether this extent reaches at least as far as `other`.
    #[must_use]
    pub fn covers(self, other: Self) -> bool {
        (self.segment, self.bytes) >= (other.segment, other.bytes) && self.seq >= other.seq
    }
}

/// A log's metadata: the hard state, and the positions at which the log starts and ends.
#[derive(Clone, Copy, Debug, Default)]
struct LogState {
    hard_state: HardState,
    /// The most recent snapshot position that is recorded in the log.
    base: Position,
    /// The position of the last entry.
    end: Position,
}

impl LogState {
    /// Records that a snapshot covers the log up to `base`. If the log's last entry has a lower index or term than
    /// `base`, then `base` becomes the end of the log.
    fn cover(&mut self, base: Position) {
        self.base = base;
        if self.end.index < base.index || self.end.term < base.term {
            self.end = base;
        }
    }
}

/// The segment that is being written.
#[derive(Clone, Debug)]
struct Segment {
    number: u64,
    /// The sequence number of the segment's first write. It is set even before that write has happened.
    first_seq: WriteSeq,
    /// The offset of the next frame, or 0 if the segment header has not been written yet.
    used: u64,
    /// The size of the file.
    reserved: u64,
    /// The highest entry index that was written to the segment.
    last_index: Index,
    /// The newest protocol version that the segment's commands may require, as recorded in its header.
    protocol: Protocol,
}

impl Default for Segment {
    fn default() -> Self {
        Self::new(format::FIRST_SEGMENT, WriteSeq(1), 0)
    }
}

impl Segment {
    fn new(number: u64, first_seq: WriteSeq, reserved: u64) -> Self {
        Self { number, first_seq, used: 0, reserved, last_index: Index(0), protocol: Protocol::BASE }
    }

    fn name(&self) -> crate::disk::file::FileName {
        segment_name(self.number)
    }

    const fn into_old(self) -> OldSegment {
        OldSegment { number: self.number, last_index: self.last_index, bytes: self.reserved }
    }
}

/// A full log segment. It can be removed once both of these conditions hold:
///
/// - A snapshot covers its entries.
/// - The first write to the next segment is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OldSegment {
    /// The segment's number.
    pub number: u64,
    /// The highest entry index in the segment, or 0 if it has no entries.
    pub last_index: Index,
    /// The size of the file.
    pub bytes: u64,
}

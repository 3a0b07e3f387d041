//! The log on disk: its format, its writer and its recovery, as pure functions over bytes. Owners only carry out
//! [`FileOp`]s and reservations, so that a simulated disk and a real one share everything but the system calls.
//!
//! # Format
//!
//! Segments are files `raft/wal-<number>`, numbered from 1 with 20 digits, so that names sort as numbers do. A segment
//! begins with a header, followed by frames, each at a multiple of 32 bytes. Behind the last frame it reads as zeros,
//! as space is preallocated and files are never recycled. All numbers are little endian, all checksums CRC-32C.
//!
//! | segment header | | frame header | |
//! |---|---|---|---|
//! | 0–7 | the letters `LICTORWL` | 0–3 | the letters `LWRT` |
//! | 8–11 | version of the format | 4–7 | length of the body |
//! | 12–19 | the segment's number | 8–15 | the write's [`WriteSeq`] |
//! | 20–27 | the first frame's [`WriteSeq`] | 16–23 | `stable`, see below |
//! | 28–31 | checksum of bytes 0–27 | 24–27 | checksum of the body |
//! | | | 28–31 | checksum of bytes 0–27, the segment's number and the frame's offset |
//!
//! The checksum of a frame includes its position, so that bytes which a client stored (a copy of such a log, say) never
//! pass for a frame. The body consists of
//!
//! | part | on replay |
//! |---|---|
//! | an optional [`HardState`] | replaces the former one |
//! | an optional [`Position`], the *base* | everything up to it is in a snapshot: the entries up to it are dropped, and if the log does not hold just that entry, *all* entries are; the log goes on behind it |
//! | an optional [`Position`], the *end* | where the log ended before the entries that follow |
//! | the entries | replace everything from the index of the first of them on |
//! | one byte 255 | |
//!
//! The first frame of a segment always has the three optional parts, so that the segments before it can be removed.
//!
//! # Relation to snapshots
//!
//! Full segments are removed, the oldest first, once a durable snapshot includes all entries in them. So a log may
//! begin with any segment. Its first frame has the hard state, the base, and the end of what was removed; when entries
//! replace some of those that were removed, the log begins with these.
//!
//! A snapshot must include whatever precedes the log's first entry. Without a snapshot, the log must begin with segment
//! 1, at index 1, and name no base. With one, the entries behind it remain if the log holds the snapshot's last entry,
//! or begins right behind it in the same term or a later one. (An entry of a later term, or of the same, was created by
//! a leader that had all entries committed in that term; so it follows the snapshot's last entry.) If the log ends
//! before the snapshot does, or holds another entry at its end, a leader's snapshot replaced the log, and the machine
//! failed before the log recorded that; none of its entries remain, and the next write records the base. A log that
//! begins after the snapshot's end needs another snapshot, and recovery fails.
//!
//! # What a crash may leave behind
//!
//! One frame is one [`Write`](crate::file::Write); several may be in flight to the disk when the machine fails. Disks
//! write sectors of 512 bytes atomically, in any order. So of each frame that was not yet durable, any sectors may be
//! missing and read as zeros (or lie beyond the end of the file). A header never crosses a sector: it is there or reads
//! as zeros. A frame whose body lacks sectors is *torn*.
//!
//! Damage to data that had been durable must never look like that, or recovery would silently truncate acknowledged
//! writes. Therefore each frame has `stable`, the highest write that was known to be durable when the frame was
//! written. Where the log seems to end, recovery reads on: a later frame whose `stable` covers the missing one proves a
//! loss, and recovery fails. Later frames without such proof are the rest of an unfinished group of writes, none of
//! which was acknowledged; recovery overwrites them with zeros.
//!
//! Nothing inside the log shows that its end is missing: with its last segment deleted, emptied or cut between two frames, or with zeros
//! from some place on, it looks like a shorter log. Therefore [`Writer::poll_extent`] returns how far the log reaches, for a mark that is
//! stored apart from it (see [`recovery`](crate::recovery)), and files never get shorter.
//!
//! A new segment is created, or preallocated, only when the first write of the previous one is known to be durable. So
//! the file of a segment proves that its predecessor is not missing or empty by accident.
//!
//! A segment is removed only when the first write of the next one is known to be durable, and the oldest is removed
//! first. So any number of segments at the beginning may be missing, but the oldest remaining one begins with a
//! complete frame. If that frame is damaged, no crash explains it.
//!
//! Data from a process that was killed may be in the operating system's memory and not on the disk, and after a failed
//! sync it may look clean there and never reach the disk. Recovered data counts as durable from the start. Hence all
//! frames at the end that no `stable` covers are written once more: they are part of [`Recovered::repairs`].
//!
//! # Limits
//!
//! Some damage cannot be distinguished from a crash: sectors that turned into zeros; a damaged body that also holds a whole sector of
//! zeros, as a client's value may; a file that was truncated. All of it lies in the last writes, which neither a later `stable` nor
//! the mark covers. The mark is renewed so often that these are the writes of the last tenth of a second.

mod corrupt;
mod format;
mod preallocation;
mod recovery;
mod replay;
mod writer;

pub use corrupt::{Corrupt, Problem};
pub use format::{DIRECTORY, segment_name, segment_number};
pub use preallocation::Options;
pub use recovery::Recovery;
pub use writer::Writer;

use serde::{Deserialize, Serialize};

use crate::disk::file::FileOp;
use crate::id::{Index, WriteSeq};
use crate::protocol::Protocol;
use crate::raft::{Entry, HardState, Position};

/// The recovered log. The default is that of a new server.
#[derive(Clone, Debug, Default)]
pub struct Recovered {
    /// Term, vote and commit index as last written.
    pub hard_state: HardState,
    /// The position that the entries follow: that of the snapshot, or the start if there is none.
    pub base: Position,
    /// The entries of the log behind `base`, in order.
    pub entries: Vec<Entry>,
    /// Whether the log on disk does not record yet that a snapshot up to `base` replaced it. The [`Writer`] then
    /// records the base with the next write, whether the caller passes it or not.
    pub needs_base: bool,
    /// File operations that the owner carries out, in this order, and makes durable before the agent starts. They
    /// overwrite a torn tail with zeros, and rewrite what may not have reached the disk. After any start but the first there are
    /// some.
    pub repairs: Vec<FileOp>,
    /// The position at which the [`Writer`] continues.
    pub end: LogEnd,
}

impl Recovered {
    /// Returns the newest version of the protocol that the log may need.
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

/// The end of a log, and its files.
#[derive(Clone, Debug, Default)]
pub struct LogEnd {
    last_seq: WriteSeq,
    current: Segment,
    /// The size of the next segment's file, which holds only zeros; 0 if there is none.
    next_reserved: u64,
    old: Vec<OldSegment>,
    /// The state that the first frame of the next segment repeats.
    state: LogState,
}

impl LogEnd {
    /// Returns how far the log reaches on the disk.
    #[must_use]
    pub fn extent(&self) -> Extent {
        Extent { segment: self.current.number, bytes: self.current.reserved, seq: self.last_seq }
    }
}

/// The reach of a log on the disk. The files of a log never get shorter while it needs them, so a log that reaches less far than it once
/// did has lost something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// The number of the segment that is being written.
    pub segment: u64,
    /// The length of its file, preallocated space included.
    pub bytes: u64,
    /// The last write.
    pub seq: WriteSeq,
}

impl Extent {
    /// Returns whether a log of this extent includes one of extent `other`.
    #[must_use]
    pub fn covers(self, other: Self) -> bool {
        (self.segment, self.bytes) >= (other.segment, other.bytes) && self.seq >= other.seq
    }
}

/// The state of a log without its entries.
#[derive(Clone, Copy, Debug, Default)]
struct LogState {
    hard_state: HardState,
    /// The last base in the log.
    base: Position,
    /// The position of the last entry.
    end: Position,
}

impl LogState {
    /// Records that a snapshot includes everything up to `base`. The log continues behind its last entry only if that
    /// is of the same history.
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
    /// The first write in the segment, past or future.
    first_seq: WriteSeq,
    /// The position of the next frame; 0 if not even the header is written.
    used: u64,
    /// The size of the file.
    reserved: u64,
    /// The highest index of an entry that was written to it.
    last_index: Index,
    /// The newest version of the protocol that its commands may need, as its header says.
    protocol: Protocol,
}

impl Default for Segment {
    fn default() -> Self {
        Self::new(format::FIRST_SEGMENT, WriteSeq(1), 0)
    }
}

impl Segment {
    fn new(number: u64, first_seq: WriteSeq, reserved: u64) -> Self {
        Self { number, first_seq, used: 0, reserved, last_index: Index(0), protocol: Protocol::default() }
    }

    fn name(&self) -> crate::disk::file::FileName {
        segment_name(self.number)
    }
}

/// A full segment. It can be removed once a snapshot includes its entries and the first write of the next segment is
/// durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OldSegment {
    /// The segment's number.
    pub number: u64,
    /// The highest index of an entry in the segment; 0 if it has none.
    pub last_index: Index,
}

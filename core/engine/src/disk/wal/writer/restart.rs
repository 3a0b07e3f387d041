//! Lists the segments that must exist, and starts a new log if another program has removed one.

use bytes::Bytes;

use super::Writer;
use crate::disk::file::FileOp;
use crate::disk::wal::{LogState, Segment};
use crate::id::WriteSeq;
use crate::raft::{Entry, Position};

impl Writer {
    /// Returns whether the log has any write.
    pub(crate) fn has_written(&self) -> bool {
        self.last_seq > WriteSeq(0)
    }

    /// Returns the number of the segment that is being written.
    pub(crate) const fn current_segment(&self) -> u64 {
        self.current.number
    }

    /// Returns the number of the last segment that has a durable write, or 0.
    pub(crate) fn written_segment(&self) -> u64 {
        let is_written = self.may_have_next() || self.restarted == self.current.number;
        if is_written { self.current.number } else { self.old.last().map_or(0, |segment| segment.number) }
    }

    /// Returns the numbers of the segments whose files are known to exist.
    pub(crate) fn existing_segments(&self) -> impl Iterator<Item = u64> {
        let current = Some(self.current.number).filter(|number| *number == self.written_segment());
        let next = (self.next_reserved > 0).then_some(self.current.number + 1);
        self.old.iter().map(|segment| segment.number).chain(current).chain(next)
    }

    /// Returns whether a segment belongs to the log, or is the next one.
    pub(crate) fn uses_segment(&self, number: u64) -> bool {
        let oldest = self.old.first().map_or(self.current.number, |segment| segment.number);
        (oldest..=self.current.number + 1).contains(&number)
    }

    /// Gives up all segments, and returns the content of the segment `number`, in which the log continues. Its only frame
    /// has the latest hard state and `entries`, which follow the snapshot at `base`.
    ///
    /// The frame takes the sequence number of the last write, so the numbers of later writes do not change.
    ///
    /// # Panics
    /// Panics if the last write is known to be durable. No later write may start a segment before this one is on disk.
    pub(crate) fn restart(&mut self, number: u64, base: Position, entries: &[Entry]) -> Bytes {
        assert!(self.stable < self.last_seq, "a suspended server has a write that is not durable");
        self.current = Segment::new(number, self.last_seq, 0);
        self.last_seq = self.last_seq.prev();
        self.state = LogState { hard_state: self.state.hard_state, base, end: base };
        self.needs_base = false;
        self.next_reserved = 0;
        self.pending = None;
        self.old.clear();
        self.extents.clear();

        match self.write(self.stable, None, None, entries).ops.pop() {
            Some(FileOp::Write { offset: 0, bytes, .. }) => bytes,
            other => unreachable!("the first write of a segment starts at its beginning: {other:?}"),
        }
    }

    /// Records that the segment from [`restart`](Self::restart) is durable.
    pub(crate) const fn handle_restarted(&mut self) {
        self.restarted = self.current.number;
    }
}

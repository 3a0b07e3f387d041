//! Recovers the log from its segments at startup. The [parent module](super) describes which states a crash can and
//! cannot leave behind.

use std::collections::VecDeque;

use bytes::Bytes;

use super::format::{self, FrameHeader, HEADER_BYTES, SegmentHeader, Slot};
use super::replay::{Fit, Replay};
use super::window::Window;
use super::{Corrupt, LogEnd, LogState, Problem, Recovered, Segment};
use crate::disk::file::{FileName, FileOp};
use crate::id::{Index, WriteSeq};
use crate::protocol::Protocol;
use crate::raft::{Entry, Payload, Position};

/// The size of the blocks into which [`Recovery::segment`] divides a segment.
const BLOCK_BYTES: usize = 1 << 20;

/// A log recovery in progress. It holds only the last few frames of a segment in memory, and modifies no files.
#[derive(Debug, Default)]
pub struct Recovery {
    /// The highest index that is known to be covered by a snapshot.
    covered: Index,
    /// The total size of the entries after `covered`, including any that were replaced since.
    uncovered_bytes: usize,
    /// The needed part of the segment that is being read.
    window: Window,
    /// The progress within that segment.
    stage: Stage,
    /// The contents of the log replayed so far.
    replay: Replay,
    /// The end of the log, as far as it has been read. `end.current` is the last segment that has a valid write. If no
    /// segment has one, it is the first segment.
    end: LogEnd,
    /// The number of the first segment that was read, or 0 if none has been read.
    first_read: u64,
    /// Whether the first segment that was read says that no entry precedes it.
    begins_empty: bool,
    /// The number of the last segment that was read.
    last_read: u64,
    /// The newest protocol version that the commands in the last segment may require.
    protocol: Protocol,
    /// The state of the current segment's tail.
    tail: Tail,
    /// Whether recovery has read a segment that lies past the end of the log. No further segment may follow that one.
    past_end: bool,
    /// The segment files left over from an interrupted batch of writes. They contain no other data.
    leftovers: Vec<FileName>,
    /// The last write that is known to be durable. The proof is a later frame, whose `stable` field records that the
    /// write had reached the disk.
    proven: WriteSeq,
    /// The valid writes that no later frame has confirmed as durable. Each is paired with its offset in the current
    /// segment.
    unproven: VecDeque<(WriteSeq, usize)>,
    /// The file operations that rewrite the end of a segment. That data must be written again because no later frame
    /// proves that it is durable. Each operation comes with the sequence number of its last frame.
    rewrites: Vec<(WriteSeq, FileOp)>,
}

/// The progress within a segment.
#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    /// The segment's header has not been read.
    #[default]
    Header,
    /// The header is valid, and the next frame would start at this offset.
    Frames(usize),
    /// The segment lies past the end of the log, or its first write is incomplete.
    Unused,
}

#[derive(Clone, Copy, Debug, Default)]
struct Tail {
    /// Whether an incomplete frame follows the last valid one.
    torn: bool,
    /// The offset just past the segment's last nonzero byte. It is set only if leftover data follows the last valid
    /// frame.
    dirty_until: Option<usize>,
}

/// The outcome of trying to read the next frame: the end of the data, a torn frame, or a complete frame.
enum NextFrame {
    End,
    Torn { end: usize },
    Frame { header: FrameHeader, end: usize },
}

impl Recovery {
    /// Creates the initial state for recovering the log. No segment has been read yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Starts recovering a log that continues from `snapshot`. If the snapshot already covers an entry, the entry's
    /// payload is discarded.
    pub(crate) fn behind(snapshot: Option<Position>) -> Self {
        Self { covered: snapshot.unwrap_or(Position::START).index, ..Self::default() }
    }

    /// Reads one segment. Pass the segments in the order of their names. Each `name` must be valid for
    /// [`segment_number`](super::segment_number).
    ///
    /// # Errors
    /// Fails if the segment has corruption that a crash cannot explain.
    pub fn segment(&mut self, name: &str, bytes: &[u8]) -> Result<(), Corrupt> {
        bytes.chunks(BLOCK_BYTES).try_for_each(|block| self.feed(name, block))?;
        self.end_segment(name)
    }

    /// Reads the next block of a segment. Call [`end_segment`](Self::end_segment) after the last block. Fails like
    /// [`segment`](Self::segment).
    pub(crate) fn feed(&mut self, name: &str, block: &[u8]) -> Result<(), Corrupt> {
        self.window.push(block);
        if matches!(self.stage, Stage::Header) && self.window.file_bytes() >= HEADER_BYTES {
            self.stage = self.read_header(name)?;
        }

        // A frame that seems torn or missing may continue in the next block, so only `end_segment` judges it.
        while let Stage::Frames(offset) = self.stage
            && let NextFrame::Frame { header, end } = self.frame(name, offset)?
        {
            self.apply(name, offset, &header, end)?;
        }

        // The writes that are not known to be durable may have to be written again.
        if let (Stage::Frames(_), Some((_, offset))) = (self.stage, self.unproven.front()) {
            self.window.release(*offset);
        }
        Ok(())
    }

    /// Examines the rest of a segment after its last block. Fails like [`segment`](Self::segment).
    pub(crate) fn end_segment(&mut self, name: &str) -> Result<(), Corrupt> {
        if matches!(self.stage, Stage::Header) {
            self.stage = self.read_header(name)?;
        }

        if let Stage::Frames(offset) = self.stage {
            self.read_tail(name, offset)?;
        } else {
            self.check_for_lost_write(name, HEADER_BYTES)?;
            self.skip_segment(name);
        }

        self.stage = Stage::Header;
        self.window = Window::default();
        Ok(())
    }

    /// Passes the oldest committed entries that no snapshot covers to `apply`, and discards their payloads, until the
    /// other entries fit into `kept_bytes`. Stops at an entry for which `apply` returns `false`.
    pub(crate) fn hand_over(&mut self, kept_bytes: usize, mut apply: impl FnMut(&Entry) -> bool) {
        while self.uncovered_bytes > kept_bytes
            && let Some(entry) = self.replay.committed_mut(self.covered.next())
            && apply(entry)
        {
            self.uncovered_bytes -= entry.size();
            self.covered = entry.index;
            entry.payload = Payload::Noop;
        }
    }

    /// Checks the name and the header of the next segment, and returns how to read the rest.
    fn read_header(&mut self, name: &str) -> Result<Stage, Corrupt> {
        let number = format::segment_number(name).ok_or_else(|| corrupt(name, 0, Problem::Name))?;
        if self.last_read == 0 {
            self.first_read = number;
            self.end.current.number = number;
        } else if number != self.last_read + 1 {
            return Err(corrupt(name, 0, Problem::Missing(format::segment_name(self.last_read + 1))));
        }
        // The writer creates a segment only when the first write of the previous one is durable.
        if self.past_end || (self.last_read != 0 && self.end.current.used == 0) {
            return Err(self.at_end(Problem::EndsEarly { missing: self.next_seq(), later: name.to_owned() }));
        }
        let is_first = self.last_read == 0;
        self.last_read = number;
        self.unproven.clear();

        self.window.load(HEADER_BYTES);
        let header = SegmentHeader::read(self.window.tail(0));
        if let Slot::Good(header) = &header
            && let Some(protocol) = header.protocol()
        {
            self.protocol = protocol;
        }
        match header {
            Slot::Good(header) if header.protocol().is_none() => {
                Err(corrupt(name, 8, Problem::Version(header.version)))
            }
            Slot::Good(header) if header.number != number => Err(corrupt(name, 12, Problem::Renamed(header.number))),
            Slot::Good(header) if is_first && number != format::FIRST_SEGMENT => {
                self.end.current.first_seq = header.first_seq;
                self.end.last_seq = header.first_seq.prev();
                Ok(Stage::Frames(HEADER_BYTES))
            }
            Slot::Blank if is_first && number != format::FIRST_SEGMENT => Err(corrupt(name, 0, Problem::FirstWrite)),
            Slot::Good(header) if header.first_seq == self.next_seq() && !self.tail.torn => {
                Ok(Stage::Frames(HEADER_BYTES))
            }
            Slot::Good(header) if header.first_seq <= self.next_seq() || number == format::FIRST_SEGMENT => {
                Err(corrupt(name, 20, Problem::Sequence { expected: self.next_seq(), found: header.first_seq }))
            }
            Slot::Bad if !self.tail.torn => Err(corrupt(name, 0, Problem::SegmentHeader)),
            _ => Ok(Stage::Unused),
        }
    }

    /// Examines what follows the last valid frame of a segment. That frame ends at `offset`.
    fn read_tail(&mut self, name: &str, offset: usize) -> Result<(), Corrupt> {
        let (behind, torn) = match self.frame(name, offset)? {
            NextFrame::End => (offset, false),
            NextFrame::Torn { end } => (format::aligned(end), true),
            NextFrame::Frame { .. } => unreachable!("`feed` has read all complete frames"),
        };
        self.check_for_lost_write(name, behind)?;

        if offset == HEADER_BYTES {
            // Earlier segments are removed only after this segment's first write is durable, so that write must exist.
            if self.last_read == self.first_read && self.last_read != format::FIRST_SEGMENT {
                return Err(corrupt(name, offset, Problem::FirstWrite));
            }
            self.skip_segment(name);
            return Ok(());
        }

        self.tail = Tail { torn, dirty_until: self.window.end_of_data().filter(|end| *end > offset) };
        self.end.current.reserved = self.window.file_bytes().max(offset) as u64;
        self.record_rewrite(name, offset);
        Ok(())
    }

    /// Reads the frame at `offset`, as far as the file has been read.
    fn frame(&mut self, name: &str, offset: usize) -> Result<NextFrame, Corrupt> {
        self.window.load(offset + HEADER_BYTES);
        let header = match FrameHeader::read(self.last_read, self.window.tail(offset), offset) {
            Slot::Blank => return Ok(NextFrame::End),
            Slot::Bad => return Err(corrupt(name, offset, Problem::FrameHeader)),
            Slot::Good(header) => header,
        };
        if header.seq != self.next_seq() {
            return Err(corrupt(name, offset, Problem::Sequence { expected: self.next_seq(), found: header.seq }));
        }

        let end = header.body_end(offset);
        self.window.load(end);
        let Some(body) = self.window.tail(offset).get(HEADER_BYTES..end - offset) else {
            return Ok(NextFrame::Torn { end });
        };
        if crc32c::crc32c(body) == header.body_checksum {
            Ok(NextFrame::Frame { header, end })
        } else if self.window.is_torn(offset, end) {
            lictor_base::reached!("a log ends with a torn write");
            Ok(NextFrame::Torn { end })
        } else {
            Err(corrupt(name, offset, Problem::Checksum(header.seq)))
        }
    }

    /// Replays the valid frame from `offset` to `end`, and continues after it.
    fn apply(&mut self, name: &str, offset: usize, header: &FrameHeader, end: usize) -> Result<(), Corrupt> {
        let body = &self.window.tail(offset)[HEADER_BYTES..end - offset];
        let (preface, mut entries) =
            format::decode_body(body).ok_or_else(|| corrupt(name, offset, Problem::Record(header.seq)))?;
        let is_beginning = offset == HEADER_BYTES && self.last_read == self.first_read;
        if is_beginning && self.first_read != format::FIRST_SEGMENT && !self.replay.begin(&preface) {
            return Err(corrupt(name, offset, Problem::Record(header.seq)));
        }

        self.begins_empty |= is_beginning && preface.end == Some(Position::START);

        for entry in &mut entries {
            if entry.index <= self.covered {
                entry.payload = Payload::Noop;
            } else {
                self.uncovered_bytes += entry.size();
            }
        }
        let last_index = entries.last().map_or(Index(0), |entry| entry.index);
        self.replay.apply(&preface, entries).map_err(|problem| corrupt(name, offset, problem))?;

        self.proven = self.proven.max(header.stable);
        self.unproven.push_back((header.seq, offset));
        while self.unproven.front().is_some_and(|(seq, _)| *seq <= self.proven) {
            self.unproven.pop_front();
        }

        let next = format::aligned(end);
        self.advance(self.last_read, header, next, last_index);
        self.stage = Stage::Frames(next);
        Ok(())
    }

    /// Moves the end of the recovered log past a valid frame. The frame ends at byte offset `used` in segment `number`.
    fn advance(&mut self, number: u64, header: &FrameHeader, used: usize, last_index: Index) {
        let end = &mut self.end;
        if end.current.number != number {
            let next = Segment::new(number, header.seq, 0);
            let full = std::mem::replace(&mut end.current, next);
            end.old.push(full.into_old());
        }
        end.last_seq = header.seq;
        end.current.protocol = self.protocol;
        end.current.used = used as u64;
        end.current.last_index = end.current.last_index.max(last_index);
    }

    /// Checks that no durable write is missing at the point where the log appears to end. Scans the rest of the
    /// segment, and fails if a later frame records the next expected write as durable.
    fn check_for_lost_write(&mut self, name: &str, from: usize) -> Result<(), Corrupt> {
        let missing = self.next_seq();
        let end = format::aligned(self.window.end_of_data().unwrap_or(0));
        self.window.load(end);

        for offset in (from..end).step_by(HEADER_BYTES) {
            if let Slot::Good(header) = FrameHeader::read(self.last_read, self.window.tail(offset), offset)
                && header.seq > missing
                && header.stable >= missing
            {
                let proof = Problem::Lost { missing, file: name.to_owned(), offset: offset as u64 };
                return Err(self.at_end(proof));
            }
        }
        Ok(())
    }

    /// Records a segment that contains no valid write.
    fn skip_segment(&mut self, name: &str) {
        let end_of_data = self.window.end_of_data();
        let size = self.window.file_bytes() as u64;
        if self.last_read == format::FIRST_SEGMENT {
            self.tail.dirty_until = end_of_data;
            self.end.current.reserved = size;
            return;
        }
        self.past_end = true;
        if end_of_data.is_none() {
            self.end.next_reserved = size;
        } else {
            self.leftovers.push(name.to_owned());
        }
    }

    /// Schedules a repair that writes the tail of the segment to disk again. The tail starts at the first write that
    /// might not be durable, and ends at `end`.
    fn record_rewrite(&mut self, name: &str, end: usize) {
        self.rewrites.retain(|(last, _)| *last > self.proven);
        let Some((_, first)) = self.unproven.front().copied() else { return };
        // A segment's header is written together with its first frame, so rewrite it too.
        let from = if first == HEADER_BYTES { 0 } else { first };
        let bytes = Bytes::copy_from_slice(&self.window.tail(from)[..end.min(self.window.file_bytes()) - from]);
        let op = FileOp::Write { file: name.to_owned(), offset: from as u64, bytes };
        self.rewrites.push((self.end.last_seq, op));
    }

    /// Returns the recovered log. Call this after all segments have been read. `snapshot` is the position of the newest
    /// complete snapshot, and the log continues from there.
    ///
    /// Fails if the log's contents are inconsistent, or if there is a gap between the snapshot and the log.
    pub fn finish(mut self, snapshot: Option<Position>) -> Result<Recovered, Corrupt> {
        if let Some(last) = self.replay.last().filter(|last| last.term > self.replay.hard_state.term) {
            let (index, found, other) = (last.index, last.term, self.replay.hard_state.term);
            return Err(self.at_end(Problem::EntryTerm { index, found, other }));
        }
        let needs_base = self.apply_snapshot(snapshot)?;
        let Replay { mut hard_state, base: named, entries, .. } = self.replay;
        let base = snapshot.unwrap_or_default();
        let last = entries.last().map_or(base, |entry| entry.position());
        hard_state.commit = hard_state.commit.clamp(base.index, last.index);

        let mut end = self.end;
        end.state = LogState { hard_state, base: if needs_base { base } else { named }, end: last };
        let mut repairs = Vec::new();
        if let Some(until) = self.tail.dirty_until {
            // Zero the tail instead of truncating it, because a file that has shrunk indicates data loss.
            let bytes = Bytes::from(vec![0; until - end.current.used as usize]);
            repairs.push(FileOp::Write { file: end.current.name(), offset: end.current.used, bytes });
        }
        repairs.extend(self.leftovers.into_iter().map(|file| FileOp::Remove { file }));
        repairs.extend(self.rewrites.into_iter().map(|(_, op)| op));
        Ok(Recovered { hard_state, base, entries, needs_base, repairs, end })
    }

    /// Drops the entries that the snapshot covers. Returns whether the snapshot replaced the whole log.
    fn apply_snapshot(&mut self, snapshot: Option<Position>) -> Result<bool, Corrupt> {
        let Some(snapshot) = snapshot else {
            if self.first_read > format::FIRST_SEGMENT && !self.begins_empty && self.replay.base == Position::START {
                let (name, before) = (format::segment_name(self.first_read), self.first_read - 1);
                return Err(corrupt(&name, 0, Problem::Missing(format::segment_name(before))));
            }
            return self.replay.check_complete().map(|()| false).map_err(|problem| self.at_begin(problem));
        };
        let fit = self.replay.apply_snapshot(snapshot).map_err(|problem| self.at_begin(problem))?;
        Ok(fit == Fit::Replaced)
    }

    /// Returns the expected sequence number of the next write.
    fn next_seq(&self) -> WriteSeq {
        self.end.last_seq.next()
    }

    fn at_end(&self, problem: Problem) -> Corrupt {
        let current = &self.end.current;
        Corrupt { file: current.name(), offset: current.used, problem }
    }

    fn at_begin(&self, problem: Problem) -> Corrupt {
        corrupt(&format::segment_name(self.first_read.max(format::FIRST_SEGMENT)), 0, problem)
    }
}

fn corrupt(name: &str, offset: usize, problem: Problem) -> Corrupt {
    Corrupt { file: name.to_owned(), offset: offset as u64, problem }
}

#[cfg(test)]
#[path = "recovery_tests.rs"]
mod tests;

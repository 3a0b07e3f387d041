//! Recovers the log from its segments at startup. The [parent module](super) describes which states a crash can and
//! cannot leave behind.

use std::collections::VecDeque;

use bytes::Bytes;

use super::format::{self, FrameHeader, HEADER_BYTES, SegmentHeader, Slot};
use super::replay::{Fit, Replay};
use super::{Corrupt, LogEnd, LogState, OldSegment, Problem, Recovered, Segment};
use crate::disk::file::{FileName, FileOp};
use crate::id::{Index, WriteSeq};
use crate::protocol::Protocol;
use crate::raft::{Payload, Position};

/// A log recovery in progress. It reads the segments one at a time to limit memory use, and modifies no files.
#[derive(Debug, Default)]
pub struct Recovery {
    /// The highest index that is known to be covered by a snapshot.
    covered: Index,
    /// The contents of the log replayed so far.
    replay: Replay,
    /// The end of the log, as far as it has been read. `end.current` is the last segment that has a valid write. If no
    /// segment has one, it is the first segment.
    end: LogEnd,
    /// The number of the first segment that was read, or 0 if none has been read.
    first_read: u64,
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

#[derive(Clone, Copy, Debug, Default)]
struct Tail {
    /// Whether an incomplete frame follows the last valid one.
    torn: bool,
    /// The offset just past the segment's last nonzero byte. It is set only if leftover data follows the last valid
    /// frame.
    dirty_until: Option<usize>,
}

/// The outcome of trying to read the next frame: the end of the data, a torn frame, or a complete frame.
enum NextFrame<'a> {
    End,
    Torn { end: usize },
    Frame { header: FrameHeader, body: &'a [u8], end: usize },
}

impl Recovery {
    /// Creates the initial state for recovering the log. No segment has been read yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Starts recovering a log that continues from `snapshot`. If the snapshot already covers an entry, the entry's
    /// payload is discarded. Pass the same `snapshot` to [`finish`](Self::finish).
    pub(crate) fn behind(snapshot: Option<Position>) -> Self {
        Self { covered: snapshot.unwrap_or(Position::START).index, ..Self::default() }
    }

    /// Reads one segment. Pass the segments in the order of their names. Each `name` must be valid for
    /// [`segment_number`](super::segment_number).
    ///
    /// # Errors
    /// Fails if the segment has corruption that a crash cannot explain.
    pub fn segment(&mut self, name: &str, bytes: &[u8]) -> Result<(), Corrupt> {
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
        let header = SegmentHeader::read(bytes);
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
                self.read(number, name, bytes)
            }
            Slot::Blank if is_first && number != format::FIRST_SEGMENT => Err(corrupt(name, 0, Problem::FirstWrite)),
            Slot::Good(header) if header.first_seq == self.next_seq() && !self.tail.torn => {
                self.read(number, name, bytes)
            }
            Slot::Good(header) if header.first_seq <= self.next_seq() || number == format::FIRST_SEGMENT => {
                Err(corrupt(name, 20, Problem::Sequence { expected: self.next_seq(), found: header.first_seq }))
            }
            Slot::Bad if !self.tail.torn => Err(corrupt(name, 0, Problem::SegmentHeader)),
            _ => {
                self.check_for_lost_write(number, name, bytes, HEADER_BYTES)?;
                self.skip_segment(number, name, bytes);
                Ok(())
            }
        }
    }

    /// Reads the frames of a segment with a valid header.
    fn read(&mut self, number: u64, name: &str, bytes: &[u8]) -> Result<(), Corrupt> {
        self.unproven.clear();
        let mut offset = HEADER_BYTES;
        let (behind, torn) = loop {
            match self.frame(number, name, bytes, offset)? {
                NextFrame::End => break (offset, false),
                NextFrame::Torn { end } => break (format::aligned(end), true),
                NextFrame::Frame { header, body, end } => {
                    let last_index = self.apply(name, offset, &header, body)?;
                    self.proven = self.proven.max(header.stable);
                    self.unproven.push_back((header.seq, offset));
                    while self.unproven.front().is_some_and(|(seq, _)| *seq <= self.proven) {
                        self.unproven.pop_front();
                    }
                    offset = format::aligned(end);
                    self.advance(number, &header, offset, last_index);
                }
            }
        };
        self.check_for_lost_write(number, name, bytes, behind)?;
        if offset == HEADER_BYTES {
            // Earlier segments are removed only after this segment's first write is durable, so that write must exist.
            if number == self.first_read && number != format::FIRST_SEGMENT {
                return Err(corrupt(name, offset, Problem::FirstWrite));
            }
            self.skip_segment(number, name, bytes);
            return Ok(());
        }
        self.tail = Tail { torn, dirty_until: format::end_of_data(bytes).filter(|end| *end > offset) };
        self.end.current.reserved = bytes.len().max(offset) as u64;
        self.record_rewrite(name, &bytes[..bytes.len().min(offset)]);
        Ok(())
    }

    /// Reads the frame at `offset`, if there is one.
    fn frame<'a>(&self, number: u64, name: &str, bytes: &'a [u8], offset: usize) -> Result<NextFrame<'a>, Corrupt> {
        let header = match FrameHeader::read(number, bytes, offset) {
            Slot::Blank => return Ok(NextFrame::End),
            Slot::Bad => return Err(corrupt(name, offset, Problem::FrameHeader)),
            Slot::Good(header) => header,
        };
        if header.seq != self.next_seq() {
            return Err(corrupt(name, offset, Problem::Sequence { expected: self.next_seq(), found: header.seq }));
        }
        let end = header.body_end(offset);
        let Some(body) = bytes.get(offset + HEADER_BYTES..end) else { return Ok(NextFrame::Torn { end }) };
        if crc32c::crc32c(body) == header.body_checksum {
            Ok(NextFrame::Frame { header, body, end })
        } else if format::is_torn(bytes, offset, end) {
            lictor_base::reached!("a log ends with a torn write");
            Ok(NextFrame::Torn { end })
        } else {
            Err(corrupt(name, offset, Problem::Checksum(header.seq)))
        }
    }

    /// Replays a frame and returns the highest index among its entries.
    fn apply(&mut self, name: &str, offset: usize, header: &FrameHeader, body: &[u8]) -> Result<Index, Corrupt> {
        let (preface, mut entries) =
            format::decode_body(body).ok_or_else(|| corrupt(name, offset, Problem::Record(header.seq)))?;
        let is_beginning = offset == HEADER_BYTES && self.last_read == self.first_read;
        if is_beginning && self.first_read != format::FIRST_SEGMENT && !self.replay.begin(&preface) {
            return Err(corrupt(name, offset, Problem::Record(header.seq)));
        }
        for entry in entries.iter_mut().take_while(|entry| entry.index <= self.covered) {
            entry.payload = Payload::Noop;
        }
        let last_index = entries.last().map_or(Index(0), |entry| entry.index);
        self.replay.apply(&preface, entries).map_err(|problem| corrupt(name, offset, problem))?;
        Ok(last_index)
    }

    /// Moves the end of the recovered log past a valid frame. The frame ends at byte offset `used` in segment `number`.
    fn advance(&mut self, number: u64, header: &FrameHeader, used: usize, last_index: Index) {
        let end = &mut self.end;
        if end.current.number != number {
            let next = Segment::new(number, header.seq, 0);
            let full = std::mem::replace(&mut end.current, next);
            end.old.push(OldSegment { number: full.number, last_index: full.last_index });
        }
        end.last_seq = header.seq;
        end.current.protocol = self.protocol;
        end.current.used = used as u64;
        end.current.last_index = end.current.last_index.max(last_index);
    }

    /// Checks that no durable write is missing at the point where the log appears to end. Scans the rest of the
    /// segment, and fails if a later frame records the next expected write as durable.
    fn check_for_lost_write(&self, number: u64, name: &str, bytes: &[u8], from: usize) -> Result<(), Corrupt> {
        let missing = self.next_seq();
        if bytes.get(from..).is_none_or(format::is_zero) {
            return Ok(());
        }
        for offset in (from..bytes.len()).step_by(HEADER_BYTES) {
            if let Slot::Good(header) = FrameHeader::read(number, bytes, offset)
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
    fn skip_segment(&mut self, number: u64, name: &str, bytes: &[u8]) {
        let blank = format::is_zero(bytes);
        if number == format::FIRST_SEGMENT {
            self.tail.dirty_until = format::end_of_data(bytes);
            self.end.current.reserved = bytes.len() as u64;
            return;
        }
        self.past_end = true;
        if blank {
            self.end.next_reserved = bytes.len() as u64;
        } else {
            self.leftovers.push(name.to_owned());
        }
    }

    /// Schedules a repair that writes the tail of the segment to disk again. The tail starts at the first write that
    /// might not be durable.
    fn record_rewrite(&mut self, name: &str, valid: &[u8]) {
        self.rewrites.retain(|(last, _)| *last > self.proven);
        let Some((_, first)) = self.unproven.front().copied() else { return };
        // A segment's header is written together with its first frame, so rewrite it too.
        let from = if first == HEADER_BYTES { 0 } else { first };
        let bytes = Bytes::copy_from_slice(&valid[from..]);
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
            if self.first_read > format::FIRST_SEGMENT && self.replay.base == Position::START {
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
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::disk::wal::{Options, Writer, segment_name};
    use crate::id::Term;
    use crate::raft::{Entry, HardState, Payload};

    type Files = BTreeMap<FileName, Vec<u8>>;

    fn recover(files: &Files) -> Result<Recovered, Corrupt> {
        let mut recovery = Recovery::new();
        for (name, bytes) in files {
            recovery.segment(name, bytes)?;
        }
        recovery.finish(None)
    }

    fn problem(files: &Files) -> Corrupt {
        recover(files).expect_err("the damage must be found")
    }

    fn apply(files: &mut Files, ops: &[FileOp]) {
        for op in ops {
            match op {
                FileOp::Write { file, offset, bytes } => {
                    let (file, at) = (files.entry(file.clone()).or_default(), *offset as usize);
                    file.resize(file.len().max(at + bytes.len()), 0);
                    file[at..at + bytes.len()].copy_from_slice(bytes);
                }
                FileOp::Truncate { file, size } => files.get_mut(file).unwrap().truncate(*size as usize),
                FileOp::Remove { file } => drop(files.remove(file)),
                FileOp::Rename { .. } => panic!("the log renames nothing"),
            }
        }
    }

    fn hard_state(term: u64, commit: u64) -> Option<HardState> {
        Some(HardState { term: Term(term), vote: None, commit: Index(commit) })
    }

    fn entry(index: u64, term: u64, bytes: usize) -> Entry {
        Entry { index: Index(index), term: Term(term), payload: Payload::Command(vec![7; bytes].into()) }
    }

    /// Builds a log with `stable.len()` frames. Frame `i` records `stable[i]` as the sequence number of the last
    /// durable write. Each frame has one entry of 300 bytes, so three frames fit in a segment.
    fn log(stable: &[u64]) -> (Files, Vec<(FileName, usize)>) {
        let (mut files, mut places) = (Files::new(), Vec::new());
        let mut writer =
            Writer::with_options(&Recovered::default(), Options { segment_bytes: 1200, ..Options::default() });
        for (index, stable) in (1..).zip(stable) {
            let write = writer.write(WriteSeq(*stable), hard_state(1, 0), None, &[entry(index, 1, 300)]);
            apply(&mut files, &write.ops);
            let Some(FileOp::Write { file, offset, .. }) = write.ops.first() else { panic!("nothing is written") };
            places.push((file.clone(), (*offset as usize).max(HEADER_BYTES)));
        }
        (files, places)
    }

    /// Makes a frame look as if its header had not reached the disk.
    fn drop_header(files: &mut Files, (file, offset): &(FileName, usize)) {
        files.get_mut(file).unwrap()[*offset..offset + HEADER_BYTES].fill(0);
    }

    #[test]
    fn empty_log_recovers_as_new() {
        for files in [Files::new(), Files::from([(segment_name(1), Vec::new())])] {
            let recovered = recover(&files).unwrap();
            assert!(recovered.entries.is_empty() && recovered.repairs.is_empty());
            assert_eq!(Writer::new(&recovered).last_seq(), WriteSeq(0));
        }
        let reserved = Files::from([(segment_name(1), vec![0; 4096])]);
        assert_eq!(recover(&reserved).unwrap().end.current.reserved, 4096);
    }

    #[test]
    fn flipped_bit_after_the_last_write_is_repaired() {
        let (mut files, _) = log(&[0, 1]);
        let file = files.get_mut(&segment_name(1)).unwrap();
        let end = format::aligned(file.len());
        file.resize(end + HEADER_BYTES, 0);
        let sound = files.clone();
        files.get_mut(&segment_name(1)).unwrap()[end + 19] = 4;
        let recovered = recover(&files).unwrap();
        assert_eq!(recovered.entries.len(), 2);
        apply(&mut files, &recovered.repairs);
        assert_eq!(files, sound);
    }

    #[test]
    fn gap_before_durable_write_is_a_loss() {
        let (mut files, places) = log(&[0, 1, 2]);
        drop_header(&mut files, &places[1]);
        let corrupt = problem(&files);
        assert_eq!((corrupt.file.as_str(), corrupt.offset), (places[1].0.as_str(), places[1].1 as u64));
        let lost = Problem::Lost { missing: WriteSeq(2), file: places[2].0.clone(), offset: places[2].1 as u64 };
        assert_eq!(corrupt.problem, lost);
    }

    #[test]
    fn unfinished_group_is_overwritten() {
        let (mut files, places) = log(&[0, 1, 1]);
        drop_header(&mut files, &places[1]);
        let length = files[&segment_name(1)].len();
        let recovered = recover(&files).unwrap();
        assert_eq!(recovered.entries, [entry(1, 1, 300)]);
        let FileOp::Write { file, offset, .. } = &recovered.repairs[0] else { panic!("{:?}", recovered.repairs[0]) };
        assert_eq!((file, *offset), (&places[1].0, places[1].1 as u64));
        apply(&mut files, &recovered.repairs);
        let log = &files[&segment_name(1)];
        assert!(log.len() == length && format::is_zero(&log[places[1].1..]));
    }

    #[test]
    fn loss_is_proven_across_segments() {
        let (mut files, places) = log(&[0, 1, 1, 3]);
        assert_eq!(places[3].0, segment_name(2));
        drop_header(&mut files, &places[2]);
        assert!(matches!(problem(&files).problem, Problem::Lost { missing: WriteSeq(3), .. }));

        let (mut files, places) = log(&[0, 1, 1, 1, 1]);
        drop_header(&mut files, &places[2]);
        let recovered = recover(&files).unwrap();
        assert_eq!(recovered.entries.len(), 2);
        assert!(recovered.repairs.contains(&FileOp::Remove { file: segment_name(2) }));
    }

    #[test]
    fn unproven_writes_are_rewritten() {
        let (files, places) = log(&[0, 1, 1, 2, 3]);
        let repairs = recover(&files).unwrap().repairs;
        let from = places[3].1 - HEADER_BYTES;
        let bytes = Bytes::copy_from_slice(&files[&segment_name(2)][from..]);
        assert_eq!(repairs, [FileOp::Write { file: segment_name(2), offset: 0, bytes }], "writes 4 and 5");

        let (files, places) = log(&[0, 1, 1, 2]);
        let repairs = recover(&files).unwrap().repairs;
        let offsets: Vec<_> = repairs.iter().map(|op| (op.file().as_str(), offset_of(op))).collect();
        // Write 2 is rewritten too, because the proof of its durability is in a later segment.
        assert_eq!(offsets, [(segment_name(1).as_str(), places[1].1 as u64), (segment_name(2).as_str(), 0)]);
    }

    fn offset_of(op: &FileOp) -> u64 {
        let FileOp::Write { offset, .. } = op else { panic!("not a write: {op:?}") };
        *offset
    }

    #[test]
    fn missing_segment_is_named() {
        let (files, _) = log(&[0, 1, 2, 3, 4, 5, 6, 7]);
        assert_eq!(files.len(), 3);
        for missing in [1, 2] {
            let mut files = files.clone();
            files.remove(&segment_name(missing));
            let corrupt = problem(&files);
            assert_eq!(corrupt.file, segment_name(missing + 1));
            assert_eq!(corrupt.problem, Problem::Missing(segment_name(missing)));
        }
        for blank in [1, 2] {
            let mut files = files.clone();
            files.get_mut(&segment_name(blank)).unwrap().fill(0);
            assert!(matches!(problem(&files).problem, Problem::EndsEarly { .. }), "segment {blank}");
        }
    }

    #[test]
    fn foreign_and_newer_files_are_rejected() {
        let (files, _) = log(&[0, 1, 2, 3]);
        let renamed = Files::from([(segment_name(1), files[&segment_name(2)].clone())]);
        assert_eq!(problem(&renamed).problem, Problem::Renamed(2));
        let mut newer = files;
        SegmentHeader { version: 99, number: 1, first_seq: WriteSeq(1) }
            .encode(&mut newer.get_mut(&segment_name(1)).unwrap()[..HEADER_BYTES]);
        assert_eq!(problem(&newer).problem, Problem::Version(99));
        assert_eq!(Recovery::new().segment("raft/notes", b"").unwrap_err().problem, Problem::Name);
    }

    #[test]
    fn error_message_includes_location_and_advice() {
        let (mut files, places) = log(&[0, 1, 2]);
        files.get_mut(&segment_name(1)).unwrap()[places[1].1 + 100] ^= 4;
        let text = problem(&files).to_string();
        let place = format!("raft/wal-00000000000000000001, byte {}", places[1].1);
        for part in
            [place.as_str(), "checksum of log frame 2", "Nothing was changed", "move the whole data directory away"]
        {
            assert!(text.contains(part), "{part:?} is not in {text:?}");
        }
    }

    #[test]
    fn inconsistent_log_is_rejected() {
        let refused = |writes: &[(Option<HardState>, Vec<Entry>)]| {
            let (mut files, mut writer) = (Files::new(), Writer::new(&Recovered::default()));
            for (hard_state, entries) in writes {
                let stable = writer.last_seq();
                apply(&mut files, &writer.write(stable, *hard_state, None, entries).ops);
            }
            problem(&files).problem
        };
        let gap = refused(&[(hard_state(1, 0), vec![entry(1, 1, 3)]), (None, vec![entry(3, 1, 3)])]);
        assert_eq!(gap, Problem::EntryIndex { last: Index(1), found: Index(3) });
        let zero = refused(&[(hard_state(1, 0), vec![entry(0, 1, 3)])]);
        assert_eq!(zero, Problem::EntryIndex { last: Index(0), found: Index(0) });
        let falling = refused(&[(hard_state(2, 0), vec![entry(1, 2, 3), entry(2, 1, 3)])]);
        assert_eq!(falling, Problem::EntryTerm { index: Index(2), found: Term(1), other: Term(2) });
        let unseen = refused(&[(hard_state(1, 0), vec![entry(1, 2, 3)])]);
        assert_eq!(unseen, Problem::EntryTerm { index: Index(1), found: Term(2), other: Term(1) });
    }

    #[test]
    fn commit_is_clamped_to_log() {
        let (mut files, mut writer) = (Files::new(), Writer::new(&Recovered::default()));
        apply(&mut files, &writer.write(WriteSeq(0), hard_state(1, 9), None, &[entry(1, 1, 3)]).ops);
        assert_eq!(recover(&files).unwrap().hard_state.commit, Index(1));
    }
}

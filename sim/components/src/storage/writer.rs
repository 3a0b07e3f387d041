//! Tests the log writer on a disk that is sometimes full. A model predicts every byte written, every space reservation
//! and every segment removal.

use std::collections::BTreeMap;

use lictor_core::file::FileOp;
use lictor_core::id::{Index, WriteSeq};
use lictor_core::protocol::Protocol;
use lictor_core::raft::Position;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use lictor_core::wal::{Extent, Options, Recovered, Recovery, Writer};

use super::directory::Directory;
use super::format::{self, BASE_VERSION, HEADER};
use super::history::{History, members};
use super::preallocation::Policy;
use crate::harness::{CheckOutcome, RngExt as _};

/// The space that a write needs in addition to its entries.
const OVERHEAD: u64 = 192;

/// The documented default sizes.
const DEFAULTS: Options = Options {
    segment_bytes: 64 << 20,
    first_quantum: 1 << 20,
    min_quantum: 64 << 10,
    max_quantum: 16 << 20,
    emergency_bytes: 64 << 10,
    retry_after: Duration::from_secs(1),
};

#[derive(Clone, Copy, Debug, Default)]
struct Segment {
    number: u64,
    first_seq: u64,
    used: u64,
    size: u64,
    last_index: Index,
    protocol: Protocol,
}

/// A request for disk space.
#[derive(Clone, Copy, Debug)]
struct Reservation {
    segment: u64,
    size: u64,
    /// Whether the reservation asks for the full amount of disk space. False if the amount was reduced to fit the
    /// current segment.
    is_whole: bool,
}

struct Trial<'a> {
    rng: &'a mut Rng,
    options: Options,
    now: Instant,
    writer: Writer,
    directory: Directory,
    history: History,
    snapshot: Option<Position>,
    /// Whether the next write must record that a snapshot has replaced the log.
    owes_base: bool,
    old: Vec<Segment>,
    current: Segment,
    next_size: u64,
    protocol: Protocol,
    seq: u64,
    stable: u64,
    /// The end of the on-disk log after each write, keyed by the write's sequence number.
    extents: BTreeMap<u64, Extent>,
    reported: Option<Extent>,
    policy: Policy,
    pending: Option<Reservation>,
    /// The simulated free disk space, in bytes. A request to preallocate a segment succeeds only if the segment's
    /// unwritten part fits into this space.
    room: u64,
}

/// Runs one writer through random writes, reservations and restarts.
pub(crate) fn run(rng: &mut Rng) -> CheckOutcome {
    let small = Options {
        segment_bytes: *rng.pick(&[4096, 8192, 16_384, 32_768]),
        first_quantum: *rng.pick(&[256, 1024, 4096]),
        min_quantum: *rng.pick(&[256, 1024, 4096]),
        max_quantum: *rng.pick(&[2048, 4096, 1 << 20]),
        emergency_bytes: *rng.pick(&[0, 256]),
        retry_after: Duration::from_millis(500),
    };
    let (writer, options) = if rng.one_in(8) {
        (Writer::new(&Recovered::default()), DEFAULTS)
    } else {
        (Writer::with_options(&Recovered::default(), small.clone()), small)
    };
    let mut trial = Trial {
        rng,
        policy: Policy::new(&options),
        options,
        now: Instant::ZERO,
        writer,
        directory: Directory::default(),
        history: History::new(members(3)),
        snapshot: None,
        owes_base: false,
        old: Vec::new(),
        current: Segment { number: 1, first_seq: 1, ..Segment::default() },
        next_size: 0,
        protocol: Protocol::V7,
        seq: 0,
        stable: 0,
        extents: BTreeMap::new(),
        reported: None,
        pending: None,
        room: 0,
    };
    (0..250).try_for_each(|_| trial.step())
}

impl Trial<'_> {
    fn step(&mut self) -> CheckOutcome {
        match self.rng.below(60) {
            0..20 => self.write()?,
            20..28 => {
                self.stable = self.rng.between(self.stable, self.seq);
                self.writer.handle_persisted(WriteSeq(self.stable));
            }
            28..42 => self.answer(),
            42..49 => self.now = self.now + Duration::from_millis(250),
            49..53 => self.room = *self.rng.pick(&[0, 4096, 8192, u64::MAX, u64::MAX]),
            53..58 => self.discard()?,
            58 => {
                let protocol = Protocol(self.rng.between(7, 10) as u16);
                self.protocol = self.protocol.max(protocol);
                self.writer.raise(protocol);
            }
            _ if self.options != DEFAULTS => self.restart()?,
            _ => {}
        }
        self.check_reservation()?;
        self.check_state()
    }

    /// Returns whether the current segment has a durable write, so that the next segment may be created.
    fn is_established(&self) -> bool {
        self.stable >= self.current.first_seq
    }

    /// Returns how many preallocated bytes are still unused, as `(current segment, next segment)`.
    fn ahead(&self) -> (u64, u64) {
        let in_current = self.current.size.min(self.options.segment_bytes).saturating_sub(self.current.used);
        (in_current, self.next_size.saturating_sub(HEADER as u64))
    }

    fn write(&mut self) -> CheckOutcome {
        let change = self.history.draw(self.rng, &[1, 30, 200, 900]);
        self.snapshot = change.base.or(self.snapshot);
        (self.stable, self.seq) = (self.rng.between(self.stable, self.seq), self.seq + 1);
        let preface = if std::mem::take(&mut self.owes_base) {
            (change.full.0, change.full.1, None)
        } else {
            (change.hard_state, change.base, None)
        };
        let mut body = format::body(preface, &change.entries);
        let end = self.current.used + (HEADER + body.len()).next_multiple_of(HEADER) as u64;
        if end > self.options.segment_bytes && self.is_established() {
            self.old.push(self.current);
            let (number, size) = (self.current.number + 1, std::mem::take(&mut self.next_size));
            self.current = Segment { number, first_seq: self.seq, size, ..Segment::default() };
        }
        let Segment { number, first_seq, used, protocol, .. } = self.current;
        let version = if self.protocol == Protocol::V7 { BASE_VERSION } else { self.protocol.0.into() };
        let op = |offset, bytes: Vec<u8>| FileOp::Write { file: format::name(number), offset, bytes: bytes.into() };
        let (mut expected, mut bytes) = (Vec::new(), Vec::new());
        if used == 0 {
            (bytes, body) = (format::header(version, number, first_seq), format::body(change.full, &change.entries));
        } else if protocol != self.protocol {
            expected.push(op(0, format::header(version, number, first_seq)));
        }
        bytes.extend(format::frame(number, used as usize + bytes.len(), self.seq, self.stable, &body));
        let current = &mut self.current;
        (current.used, current.protocol) = (used + bytes.len() as u64, self.protocol);
        current.size = current.size.max(current.used);
        current.last_index = change.entries.iter().map(|entry| entry.index).fold(current.last_index, Index::max);
        expected.push(op(used, bytes));
        self.note_extent();
        let write = self.writer.write(WriteSeq(self.stable), change.hard_state, change.base, &change.entries);
        require!(
            write.seq.0 == self.seq && write.ops == expected,
            "log-files/frame",
            "write {} is {write:?}, expected {expected:?}",
            self.seq
        );
        self.directory.apply(&write.ops);
        exercised!("storage/writer: frames");
        Ok(())
    }

    fn note_extent(&mut self) {
        let extent = Extent { segment: self.current.number, bytes: self.current.size, seq: WriteSeq(self.seq) };
        self.extents.insert(self.seq, extent);
    }

    fn may_reserve(&self) -> bool {
        self.pending.is_none() && (self.current.size < self.options.segment_bytes || self.is_established())
    }

    fn next_reservation(&mut self) -> Option<Reservation> {
        let ((in_current, in_next), limit) = (self.ahead(), self.options.segment_bytes);
        let wanted = self.policy.wanted(self.now, in_current + in_next)?;
        let (segment, end, present) = if self.current.size < limit {
            (self.current.number, self.current.used + wanted, self.current.size)
        } else {
            (self.current.number + 1, HEADER as u64 + wanted - in_current, self.next_size)
        };
        let size = end.next_multiple_of(4096);
        if size.min(limit) <= present {
            self.policy.is_full = false;
            self.policy.satisfy(self.now);
            return None;
        }
        Some(Reservation { segment, size: size.min(limit), is_whole: size <= limit || segment != self.current.number })
    }

    fn check_reservation(&mut self) -> CheckOutcome {
        let request = if self.may_reserve() { self.next_reservation() } else { None };
        self.pending = self.pending.or(request);
        let expected = request.map(|request| (format::name(request.segment), request.size));
        let found = self.writer.poll_reserve(self.now);
        require!(found == expected, "log-files/reservation", "requested {found:?}, expected {expected:?}");
        Ok(())
    }

    /// Grants or refuses the pending disk reservation. Occasionally sends an answer with the wrong segment or size
    /// instead, which the writer must ignore.
    fn answer(&mut self) {
        let Some(request @ Reservation { segment, size, is_whole }) = self.pending.take() else { return };
        if self.rng.one_in(8) {
            let (segment, size) = *self.rng.pick(&[(segment + 1, size), (segment, size + 4096)]);
            self.pending = Some(request);
            return self.writer.handle_reserved(self.now, &format::name(segment), size, self.rng.one_in(2));
        }
        let used = if segment == self.current.number { self.current.used } else { 0 };
        let is_granted = size.saturating_sub(used) <= self.room;
        self.writer.handle_reserved(self.now, &format::name(segment), size, is_granted);
        if !is_granted {
            exercised!("storage/writer: reservations refused");
            let (in_current, in_next) = self.ahead();
            return self.policy.refuse(self.now, in_current + in_next);
        }
        if segment == self.current.number {
            self.current.size = self.current.size.max(size);
        } else if segment > self.current.number {
            self.next_size = size;
        }
        self.policy.is_full = false;
        if is_whole {
            self.policy.satisfy(self.now);
        }
    }

    fn check_state(&mut self) -> CheckOutcome {
        let (in_current, in_next) = self.ahead();
        let (space, fixed) = (in_current.max(in_next), OVERHEAD + self.options.emergency_bytes);
        let bytes = space.saturating_sub(fixed) + self.rng.below(2);
        let extent = self.extents.get(&self.stable).copied();
        let grown = extent.filter(|extent| self.reported.replace(*extent) != Some(*extent));
        let timeout = self.policy.retry_at.filter(|_| self.may_reserve());
        let has_room = self.policy.reduced.is_none() || bytes + fixed <= space;
        let old: Vec<_> = self.old.iter().map(|segment| (segment.number, segment.last_index)).collect();
        let expected = (self.seq, has_room, self.policy.is_full, timeout, grown, old);
        let writer = &mut self.writer;
        let found = (
            writer.last_seq().0,
            writer.has_room(bytes as usize),
            writer.is_full(),
            writer.poll_timeout(),
            writer.poll_extent(WriteSeq(self.stable)),
            writer.old_segments().iter().map(|segment| (segment.number, segment.last_index)).collect::<Vec<_>>(),
        );
        require!(found == expected, "log-files/state", "the writer reports {found:?}, expected {expected:?}");
        Ok(())
    }

    /// Takes a snapshot, and removes the segments that it covers.
    fn discard(&mut self) -> CheckOutcome {
        self.snapshot = self.history.committed.last().copied();
        let (up_to, mut expected) = (self.history.commit().index, Vec::new());
        while self.old.first().is_some_and(|oldest| oldest.last_index <= up_to)
            && self.old.get(1).unwrap_or(&self.current).first_seq <= self.stable
        {
            expected.push(FileOp::Remove { file: format::name(self.old.remove(0).number) });
        }
        let found = self.writer.discard(up_to);
        require!(found == expected, "log-files/removal", "removed {found:?}, expected {expected:?}");
        self.directory.apply(&found);
        if !found.is_empty() {
            exercised!("storage/writer: segments removed");
        }
        Ok(())
    }

    /// Simulates a restart in which no write is lost, and checks the recovered log. Sometimes a snapshot from the
    /// leader arrives just before the restart.
    fn restart(&mut self) -> CheckOutcome {
        if self.seq > 0 && self.rng.one_in(3) {
            (self.snapshot, self.owes_base) = (Some(self.history.replace(self.rng)), true);
        }
        for (segment, size) in [(self.current.number, self.current.size), (self.current.number + 1, self.next_size)] {
            if size > 0 {
                self.directory.files.entry(format::name(segment)).or_default().resize(size as usize, 0);
            }
        }
        let mut recovery = Recovery::new();
        let read = self.directory.files.iter().try_for_each(|(name, bytes)| recovery.segment(name, bytes));
        let log = read.and_then(|()| recovery.finish(self.snapshot));
        let log = log.map_err(|why| violation!("recovery/accepts-intact-data", "recovery failed: {why}"))?;
        self.history.check(&log, self.snapshot.unwrap_or_default(), self.owes_base)?;
        self.directory.apply(&log.repairs);
        self.writer = Writer::with_options(&log, self.options.clone());
        (self.stable, self.protocol) = (self.seq, self.current.protocol);
        (self.policy, self.pending, self.reported) = (Policy::new(&self.options), None, None);
        if self.seq > 0 {
            self.note_extent();
        }
        exercised!("storage/writer: restarts");
        Ok(())
    }
}

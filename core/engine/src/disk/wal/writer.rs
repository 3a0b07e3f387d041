//! Writes Raft's hard state and entries to the log's segments, and reserves disk space for them.

mod restart;

use std::collections::VecDeque;

use bytes::Bytes;

use super::format::{self, FrameHeader, HEADER_BYTES, Preface, SegmentHeader};
use super::preallocation::{Options, PreallocationPolicy};
use super::{Extent, LogEnd, LogState, OldSegment, Recovered, Segment};
use crate::disk::file::{FileName, FileOp, Write};
use crate::id::{Index, WriteSeq};
use crate::protocol::Protocol;
use crate::raft::{Entry, HardState, Position};
use crate::time::Instant;

/// The maximum size of a frame, not counting its entries. It covers the frame header, the hard state, the `base` and
/// `end` positions, padding and a segment header.
const OVERHEAD_BYTES: u64 = 192;

/// The granularity of reservations. It matches the block size of file systems, which allocate whole blocks anyway.
const BLOCK_BYTES: u64 = 4096;

/// The log writer, which turns Raft's state into file operations.
///
/// Invariants:
/// - `stable <= last_seq`, and neither decreases.
/// - The next segment's file exists or has been requested only if `stable` has reached `current.first_seq`. Recovery
///   relies on this.
/// - The first frame of every segment contains the log's state, so that earlier segments can be removed.
/// - Space in the next segment is requested only after the current segment is fully reserved.
#[derive(Debug)]
pub struct Writer {
    options: Options,
    /// The size up to which segments are reserved. It is below `options.segment_bytes` on a small disk.
    segment_limit: u64,
    last_seq: WriteSeq,
    /// The highest write known to be durable.
    stable: WriteSeq,
    current: Segment,
    /// The reserved size of the next segment's file.
    next_reserved: u64,
    old: Vec<OldSegment>,
    /// The state of the log after the last write.
    state: LogState,
    /// Whether the next write must record the position of the snapshot that has replaced the log.
    needs_base: bool,
    policy: PreallocationPolicy,
    /// The number of the last segment that was written as a whole and is durable, or 0.
    restarted: u64,
    /// The outstanding reservation request.
    pending: Option<PendingReservation>,
    /// The recent sizes of the log on disk, oldest first. A size is recorded whenever a write grows the last file or
    /// starts a new file. Only the first size is known to be durable.
    extents: VecDeque<Extent>,
    /// The extent that `poll_extent` last returned.
    last_extent: Extent,
    /// The protocol version that a build must support to be sure that it can read the log.
    protocol: Protocol,
}

#[derive(Debug)]
struct PendingReservation {
    file: FileName,
    size: u64,
    /// The number of bytes by which the file grows.
    growth: u64,
    /// Whether the reservation asks for all the space that the writer wanted. This is `false` if the reservation was
    /// capped at the segment size.
    whole: bool,
}

impl Writer {
    /// Creates a writer that continues where recovery ended. The recovery's repairs must already be durable.
    #[must_use]
    pub fn new(recovered: &Recovered) -> Self {
        Self::with_options(recovered, Options::default())
    }

    /// Like [`new`](Self::new), but with custom segment and reservation sizes.
    #[must_use]
    pub fn with_options(recovered: &Recovered, options: Options) -> Self {
        let LogEnd { last_seq, current, next_reserved, old, state } = recovered.end.clone();
        let needs_base = recovered.needs_base;
        let policy = PreallocationPolicy::new(&options);
        let stable = last_seq;
        // Start with the recovered extent. Otherwise no extent would be reported until the next write, which may be
        // much later.
        let Segment { number: segment, used, reserved, .. } = current;
        let protocol = current.protocol;
        let found = Extent { segment, bytes: reserved.max(used), seq: last_seq };
        Self {
            segment_limit: options.segment_bytes,
            options,
            last_seq,
            stable,
            current,
            next_reserved,
            old,
            state,
            needs_base,
            policy,
            restarted: 0,
            pending: None,
            extents: (used > 0).then_some(found).into_iter().collect(),
            last_extent: Extent::default(),
            protocol,
        }
    }

    /// Records that the log's commands require `protocol`, starting with the next write. A build that does not support
    /// this version then rejects the whole log, instead of failing on an individual command.
    pub fn raise(&mut self, protocol: Protocol) {
        self.protocol = self.protocol.max(protocol);
    }

    /// Returns the sequence number of the last write. Directly after recovery, this is the last durable write.
    #[must_use]
    pub fn last_seq(&self) -> WriteSeq {
        self.last_seq
    }

    /// Returns the full segments, oldest first.
    #[must_use]
    pub fn old_segments(&self) -> &[OldSegment] {
        &self.old
    }

    /// Returns the total size of the segments, including reserved space.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.old.iter().map(|segment| segment.bytes).sum::<u64>() + self.current.reserved + self.next_reserved
    }

    /// Returns an upper bound for the growth of the segments through writes that are not durable yet.
    pub(crate) fn unsynced_growth(&self) -> u64 {
        if self.stable == self.last_seq {
            return 0;
        }
        let durable = self.extents.front().filter(|extent| extent.seq <= self.stable).copied().unwrap_or_default();
        let later = self.old.iter().filter(|segment| segment.number >= durable.segment);
        (later.map(|segment| segment.bytes).sum::<u64>() + self.current.reserved).saturating_sub(durable.bytes)
    }

    /// Limits the size of segments, down to four times the first quantum. Space that is already reserved is still used.
    pub(crate) fn limit_segments(&mut self, bytes: u64) {
        self.segment_limit = bytes.max(4 * self.options.first_quantum).min(self.options.segment_bytes);
        self.policy.resize(&self.options, self.segment_limit);
    }

    /// Records that all writes up to `stable` are durable.
    ///
    /// Call this method even if there is nothing to write, because the next write may be waiting for
    /// [space](Self::has_room). The writer cannot reserve space in the next segment until it learns that a write in the
    /// current segment is durable.
    ///
    /// # Panics
    /// Panics if `stable` is greater than the last write.
    pub fn handle_persisted(&mut self, stable: WriteSeq) {
        assert!(
            stable <= self.last_seq,
            "log frame {stable} was reported as durable, but the last frame sent to the disk was {}",
            self.last_seq
        );
        self.stable = self.stable.max(stable);
    }

    /// Builds the next write. `stable` is the highest write that is known to be durable. The write has three optional
    /// parts, which are replayed in this order:
    ///
    /// - A new hard state.
    /// - A snapshot that replaces the log up to `base`.
    /// - Entries that replace the log from their first index onward.
    ///
    /// Pass `base` only for a durable snapshot that was received from the leader. The base invalidates the log up to
    /// its position. If the log does not contain that exact position, the base invalidates the whole log.
    ///
    /// A local snapshot needs no record in the log, only a call to [`discard`](Self::discard). The remaining log then
    /// still matches the previous snapshot, which is the fallback if the new snapshot turns out to be corrupt.
    ///
    /// # Panics
    /// Panics if `stable` is greater than the last write.
    #[must_use]
    pub fn write(
        &mut self,
        stable: WriteSeq,
        hard_state: Option<HardState>,
        base: Option<Position>,
        entries: &[Entry],
    ) -> Write {
        self.handle_persisted(stable);
        self.last_seq = self.last_seq.next();
        let (first, later) = self.record(hard_state, base, entries);

        let mut bytes = encode(&later, entries);
        self.maybe_roll((format::aligned(bytes.len()) - HEADER_BYTES) as u64);
        if self.current.used == 0 {
            bytes = encode(&first, entries);
        }
        let frame = FrameHeader::new(self.last_seq, self.stable, &bytes[2 * HEADER_BYTES..]);
        bytes.resize(format::aligned(bytes.len()), 0);

        let segment = &mut self.current;
        let offset = segment.used;
        let is_outdated = segment.protocol < self.protocol;
        segment.protocol = self.protocol;
        let header = SegmentHeader::new(segment.protocol, segment.number, segment.first_seq);
        let (skip, mut ops) = if offset == 0 {
            header.encode(&mut bytes[..HEADER_BYTES]);
            (0, Vec::new())
        } else if is_outdated {
            // Update the segment header before the frame that requires the new version. The header fits in one sector,
            // so the update is atomic.
            let mut bytes = vec![0; HEADER_BYTES];
            header.encode(&mut bytes);
            (HEADER_BYTES, vec![FileOp::Write { file: segment.name(), offset: 0, bytes: bytes.into() }])
        } else {
            (HEADER_BYTES, Vec::new())
        };
        let frame_offset = offset.max(HEADER_BYTES as u64);
        frame.encode(segment.number, frame_offset, &mut bytes[HEADER_BYTES..2 * HEADER_BYTES]);
        let bytes = Bytes::from(bytes).slice(skip..);

        segment.used = offset + bytes.len() as u64;
        segment.reserved = segment.reserved.max(segment.used);
        segment.last_index = segment.last_index.max(entries.last().map_or(Index(0), |entry| entry.index));
        ops.push(FileOp::Write { file: segment.name(), offset, bytes });
        let write = Write { seq: self.last_seq, ops };
        let extent = Extent { segment: segment.number, bytes: segment.reserved, seq: self.last_seq };
        if self.extents.back().is_none_or(|last| (last.segment, last.bytes) != (extent.segment, extent.bytes)) {
            self.extents.push_back(extent);
        }
        write
    }

    /// Returns how far the durable part of the log extends on disk, or `None` if that has not changed since the last
    /// call. `stable` is the sequence number of the latest write known to be durable.
    pub fn poll_extent(&mut self, stable: WriteSeq) -> Option<Extent> {
        // A sync makes a file's length durable together with its data.
        while self.extents.get(1).is_some_and(|next| next.seq <= stable) {
            self.extents.pop_front();
        }
        let reached = self.extents.front().filter(|extent| extent.seq <= stable)?;
        let extent = Extent { seq: stable, ..*reached };
        (std::mem::replace(&mut self.last_extent, extent) != extent).then_some(extent)
    }

    /// Updates the log's state for a write, and returns two alternative prefaces for the write's frame. Use the first
    /// if the frame starts a segment: it holds the full state. Otherwise use the second, which holds only the changes.
    fn record(
        &mut self,
        hard_state: Option<HardState>,
        base: Option<Position>,
        entries: &[Entry],
    ) -> (Preface, Preface) {
        let state = &mut self.state;
        state.hard_state = hard_state.unwrap_or(state.hard_state);
        let missing_base = std::mem::take(&mut self.needs_base).then_some(state.base);
        if let Some(base) = base {
            state.cover(base);
        }
        let LogState { hard_state: latest, base: current, end } = *state;
        state.end = entries.last().map_or(end, Entry::position);
        let first = Preface { hard_state: Some(latest), base: Some(current), end: Some(end) };
        // Write the hard state along with the missing base, whose term may not be in the log yet.
        let hard_state = hard_state.or(missing_base.map(|_| latest));
        (first, Preface { hard_state, base: base.or(missing_base), end: None })
    }

    /// Returns the operations that remove obsolete segments, oldest first. The caller must perform them in that order.
    ///
    /// `up_to` is the last index covered by a durable snapshot. A full segment is obsolete if it has no entries after
    /// that index.
    ///
    /// An obsolete segment is still kept until the next segment's first write is known to be durable. A later call may
    /// therefore return more removals.
    #[must_use]
    pub fn discard(&mut self, up_to: Index) -> Vec<FileOp> {
        let count = self.obsolete(up_to).count();
        self.old.drain(..count).map(|segment| FileOp::Remove { file: format::segment_name(segment.number) }).collect()
    }

    /// Returns the space that [`discard`](Self::discard) would free.
    pub(crate) fn obsolete_bytes(&self, up_to: Index) -> u64 {
        self.obsolete(up_to).map(|segment| segment.bytes).sum()
    }

    fn obsolete(&self, up_to: Index) -> impl Iterator<Item = &OldSegment> {
        let is_next_durable = self.current.used > 0 && self.stable >= self.current.first_seq;
        let removable = self.old.len() - usize::from(!is_next_durable && !self.old.is_empty());
        self.old[..removable].iter().take_while(move |segment| segment.last_index <= up_to)
    }

    /// Returns the size at which the current segment is full. It stays fixed once the next segment has space.
    fn capacity(&self) -> u64 {
        let reserved = self.current.reserved.min(self.options.segment_bytes);
        if self.next_reserved > 0 { reserved } else { reserved.max(self.segment_limit) }
    }

    /// Starts a new segment if the frame does not fit into the current one.
    fn maybe_roll(&mut self, frame_bytes: u64) {
        let fits = self.current.used + frame_bytes <= self.capacity();
        if fits || !self.may_have_next() {
            return;
        }
        let next = Segment::new(self.current.number + 1, self.last_seq, self.next_reserved);
        let full = std::mem::replace(&mut self.current, next);
        self.next_reserved = 0;
        self.old.push(full.into_old());
    }

    /// Returns whether the next segment's file may be created. The current segment must first contain a durable write.
    /// Otherwise a crash could lose the current file but keep the next one.
    fn may_have_next(&self) -> bool {
        self.current.used > 0 && self.stable >= self.current.first_seq
    }

    /// Returns whether the disk has space for a write with `bytes` bytes of entries.
    ///
    /// The result is always `true` until the disk refuses a reservation. After that, the write must fit into the
    /// reserved space, excluding the emergency space. The emergency space is for writes that Raft must always make, and
    /// those writes skip this check.
    #[must_use]
    pub fn has_room(&self, bytes: usize) -> bool {
        let needed = (bytes as u64).saturating_add(OVERHEAD_BYTES + self.options.emergency_bytes);
        !self.policy.is_cautious() || needed <= self.ahead_in_current() || needed <= self.ahead_in_next()
    }

    /// Returns whether the disk is full, meaning that it refused the smallest possible reservation. A disk that is not
    /// full may still be too small for a large write, which [`has_room`](Self::has_room) checks.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.policy.is_full()
    }

    /// Returns the unused reserved space in the current segment. Space beyond the maximum segment size does not count,
    /// because the log continues in the next segment.
    fn ahead_in_current(&self) -> u64 {
        self.current.reserved.min(self.options.segment_bytes).saturating_sub(self.current.used)
    }

    fn ahead_in_next(&self) -> u64 {
        self.next_reserved.min(self.options.segment_bytes).saturating_sub(HEADER_BYTES as u64)
    }

    /// Returns the space that is reserved but not used yet.
    fn ahead(&self) -> u64 {
        self.ahead_in_current() + self.ahead_in_next()
    }

    /// Returns by how much a write of `bytes` bytes would grow the files. A write that does not fit into the current
    /// segment skips the rest of it.
    pub(crate) fn growth_by(&self, bytes: u64) -> u64 {
        let stays = self.current.used + bytes <= self.capacity() || !self.may_have_next();
        bytes.saturating_sub(if stays { self.ahead_in_current() } else { self.ahead_in_next() })
    }

    /// Returns the next reservation to request, as a file name and the desired file size. At most one request is
    /// outstanding.
    ///
    /// Call this after every write, after every reservation result, after every call to
    /// [`handle_persisted`](Self::handle_persisted), and at the time that [`poll_timeout`](Self::poll_timeout) returns.
    pub fn poll_reserve(&mut self, now: Instant) -> Option<(FileName, u64)> {
        if !self.may_reserve() {
            return None;
        }
        let in_next = self.is_current_reserved();
        let wanted = self.policy.wanted(now, self.ahead())?;
        let (file, reserved, size) = if in_next {
            let size = HEADER_BYTES as u64 + wanted.saturating_sub(self.ahead_in_current());
            (format::segment_name(self.current.number + 1), self.next_reserved, size)
        } else {
            (self.current.name(), self.current.reserved, self.current.used + wanted)
        };
        let size = size.next_multiple_of(BLOCK_BYTES);
        let whole = in_next || size <= self.segment_limit;
        let size = size.min(self.segment_limit);
        if size <= reserved {
            // Both segments are already reserved as far as needed, and a third is never reserved.
            self.policy.granted(now, true);
            return None;
        }
        self.pending = Some(PendingReservation { file: file.clone(), size, growth: size - reserved, whole });
        Some((file, size))
    }

    /// Returns the space that the outstanding reservation would take.
    pub(crate) fn requested_bytes(&self) -> u64 {
        self.pending.as_ref().map_or(0, |pending| pending.growth)
    }

    /// Repeats a refused reservation without the usual pause, because files have been removed.
    pub(crate) fn retry_reservation(&mut self, now: Instant) {
        self.policy.retry_now(now);
    }

    /// Handles the result of a request from [`poll_reserve`](Self::poll_reserve). A result that does not match the
    /// outstanding request is ignored.
    pub fn handle_reserved(&mut self, now: Instant, file: &str, size: u64, granted: bool) {
        let Some(pending) = self.pending.take_if(|pending| pending.file == file && pending.size == size) else {
            return;
        };
        if !granted {
            return self.policy.refused(now, self.ahead());
        }
        // In the meantime, the log may have advanced to the next segment or beyond.
        if file == self.current.name() {
            self.current.reserved = self.current.reserved.max(size);
        } else if file == format::segment_name(self.current.number + 1) {
            self.next_reserved = self.next_reserved.max(size);
        }
        self.policy.granted(now, pending.whole);
    }

    /// Returns when [`poll_reserve`](Self::poll_reserve) must be called again, even if there is no other input.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        // While no reservation may be requested, the writer is waiting for a result or a durable write and needs no
        // timeout.
        if self.may_reserve() { self.policy.retry_at() } else { None }
    }

    /// Returns whether a reservation may be requested: no request is outstanding, and there is a segment that can grow.
    fn may_reserve(&self) -> bool {
        self.pending.is_none() && (!self.is_current_reserved() || self.may_have_next())
    }

    fn is_current_reserved(&self) -> bool {
        self.current.reserved >= self.capacity()
    }
}

/// Encodes a frame's body, and leaves space in front of it for a segment header and a frame header.
///
/// The first frame of a segment uses both headers. They go to disk in one write, so a crash keeps both or neither. For
/// all other frames, the caller strips the unused space for the segment header.
fn encode(preface: &Preface, entries: &[Entry]) -> Vec<u8> {
    let size: usize = entries.iter().map(Entry::size).sum();
    let mut bytes = Vec::with_capacity(size + OVERHEAD_BYTES as usize);
    bytes.resize(2 * HEADER_BYTES, 0);
    format::encode_body(preface, entries, &mut bytes);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Term;
    use crate::raft::{Configuration, Payload};
    use crate::time::Duration;

    const MIB: u64 = 1 << 20;

    fn writer() -> Writer {
        Writer::new(&Recovered::default())
    }

    fn entries(from: u64, count: u64, bytes: usize) -> Vec<Entry> {
        let payload = Payload::Command(vec![1; bytes].into());
        (from..from + count).map(|i| Entry { index: Index(i), term: Term(1), payload: payload.clone() }).collect()
    }

    fn size(entries: &[Entry]) -> usize {
        entries.iter().map(Entry::size).sum()
    }

    /// Answers all of the writer's requests to reserve disk space. The callback `disk` decides whether to grant each
    /// request.
    fn answer(writer: &mut Writer, now: Instant, mut disk: impl FnMut(&str, u64) -> bool) {
        while let Some((file, size)) = writer.poll_reserve(now) {
            let granted = disk(&file, size);
            writer.handle_reserved(now, &file, size, granted);
        }
    }

    #[test]
    fn only_one_reservation_is_outstanding() {
        let (mut writer, now) = (writer(), Instant::ZERO);
        assert!(writer.has_room(600 << 10), "nothing was refused");
        let (file, size) = writer.poll_reserve(now).unwrap();
        assert_eq!((file.as_str(), size), ("raft/wal-00000000000000000001", 2 * MIB));
        assert_eq!(writer.poll_reserve(now), None);
        writer.handle_reserved(now, "raft/other", size, true);
        assert_eq!(writer.poll_reserve(now), None, "an answer to something else");
        writer.handle_reserved(now, &file, size, true);
        assert_eq!(writer.poll_reserve(now), None, "there is enough");
        assert_eq!(writer.poll_timeout(), None);
    }

    #[test]
    fn full_disk_leaves_emergency_space() {
        let (mut writer, mut now) = (writer(), Instant::ZERO);
        let mut disk_bytes = 2 * MIB;
        answer(&mut writer, now, |_, size| size <= disk_bytes);
        // Write 10 KiB at a time until the writer reports that there is no space.
        let mut next = 1;
        loop {
            let batch = entries(next, 1, 10 << 10);
            if !writer.has_room(size(&batch)) {
                break;
            }
            next += 1;
            let stable = writer.last_seq();
            let _ = writer.write(stable, None, None, &batch);
            assert!(writer.current.used + writer.options.emergency_bytes <= disk_bytes, "beyond the disk's end");
            now = now + Duration::from_millis(1);
            answer(&mut writer, now, |_, size| size <= disk_bytes);
        }
        assert!(next > 150, "only {next} entries fitted");
        // Hundreds of term and vote updates still fit.
        for term in 1..300 {
            let state = HardState { term: Term(term), ..HardState::default() };
            let stable = writer.last_seq();
            let _ = writer.write(stable, Some(state), None, &[]);
        }
        assert!(writer.current.used <= disk_bytes);
        // The writer retries every second until there is space.
        for _ in 0..3 {
            now = writer.poll_timeout().expect("it asks again");
            answer(&mut writer, now, |_, size| size <= disk_bytes);
            assert!(writer.is_full() && !writer.has_room(0));
            assert_eq!(writer.poll_timeout(), Some(now + Duration::from_secs(1)));
        }
        disk_bytes = 100 * MIB;
        now = now + Duration::from_secs(1);
        answer(&mut writer, now, |_, size| size <= disk_bytes);
        assert!(!writer.is_full() && writer.has_room(1 << 20));
    }

    #[test]
    fn next_segment_is_reserved_early() {
        let options = Options { segment_bytes: 4 * MIB, ..Options::default() };
        let (mut writer, now) = (Writer::with_options(&Recovered::default(), options), Instant::ZERO);
        let mut files = std::collections::BTreeMap::new();
        for n in 1..60 {
            answer(&mut writer, now, |file, size| files.insert(file.to_owned(), size).is_none_or(|old| old < size));
            let stable = writer.last_seq();
            let write = writer.write(stable, None, None, &entries(n, 1, 300 << 10));
            let [FileOp::Write { file, offset, bytes }] = &write.ops[..] else { panic!("one operation") };
            let end = offset + bytes.len() as u64;
            assert!(end <= 4 * MIB && end <= files[file], "write {n} ends at {end} of {file}: {files:?}");
        }
        assert_eq!(writer.old_segments().len(), 4);
        assert_eq!(writer.old_segments()[1], OldSegment { number: 2, last_index: Index(26), bytes: 4 * MIB });
    }

    #[test]
    fn changing_limit_keeps_writes_within_reserved_space() {
        let mut writer = writer();
        let mut files = std::collections::BTreeMap::new();
        for n in 1..400 {
            writer.limit_segments([4 * MIB, u64::MAX, 0, 8 * MIB][n as usize / 7 % 4]);
            writer.handle_persisted(WriteSeq(n - 1));
            answer(&mut writer, Instant::ZERO, |file, size| files.insert(file.to_owned(), size) < Some(size));
            let write = writer.write(WriteSeq(n - 1), None, None, &entries(n, 1, 100 << 10));
            let [FileOp::Write { file, offset, bytes }] = &write.ops[..] else { panic!("one operation") };
            assert!(offset + bytes.len() as u64 <= files[file], "write {n} exceeds {file}: {files:?}");
            assert_eq!(writer.disk_bytes(), files.values().sum::<u64>());
        }
        assert!(writer.old_segments().len() > 1);
    }

    #[test]
    fn extent_covers_exactly_the_durable_writes() {
        let options = Options { segment_bytes: 8192, first_quantum: 4096, min_quantum: 4096, ..Options::default() };
        let mut writer = Writer::with_options(&Recovered::default(), options);
        let mut reached = vec![Extent::default()];
        for n in 1..=9 {
            answer(&mut writer, Instant::ZERO, |_, _| true);
            let _ = writer.write(WriteSeq(n - 1), None, None, &entries(n, 1, 2000));
            let Segment { number: segment, reserved: bytes, .. } = writer.current;
            reached.push(Extent { segment, bytes, seq: WriteSeq(n) });
            if n % 3 == 0 {
                // The disk confirms some writes while later writes are still in flight.
                let (stable, last) = (WriteSeq(n - 1), reached[n as usize - 1]);
                assert_eq!(writer.poll_extent(stable), Some(last), "write {stable} of {n}");
                assert_eq!(writer.poll_extent(stable), None, "nothing new");
            }
        }
        assert_eq!(writer.poll_extent(WriteSeq(9)).as_ref(), reached.last());
    }

    #[test]
    fn new_segment_requires_durable_predecessor() {
        let options = Options { segment_bytes: 8192, ..Options::default() };
        let (mut writer, now) = (Writer::with_options(&Recovered::default(), options), Instant::ZERO);
        for n in 1..10 {
            answer(&mut writer, now, |file, _| file == "raft/wal-00000000000000000001");
            let write = writer.write(WriteSeq(0), None, None, &entries(n, 1, 2000));
            assert_eq!(write.ops[0].file(), "raft/wal-00000000000000000001");
        }
        let write = writer.write(WriteSeq(1), None, None, &entries(10, 1, 2000));
        assert_eq!(write.ops[0].file(), "raft/wal-00000000000000000002");
    }

    #[test]
    fn segment_is_removed_once_covered_and_the_next_is_durable() {
        let options = Options { segment_bytes: 8192, ..Options::default() };
        let mut writer = Writer::with_options(&Recovered::default(), options);
        for n in 1..=9 {
            let stable = writer.last_seq();
            let _ = writer.write(stable, None, None, &entries(n, 1, 2000));
        }
        let last: Vec<_> = writer.old_segments().iter().map(|segment| segment.last_index.0).collect();
        assert_eq!(last, [3, 6]);
        assert_eq!(writer.discard(Index(2)), []);
        let remove = |number| FileOp::Remove { file: format::segment_name(number) };
        assert_eq!(writer.discard(Index(5)), [remove(1)]);
        assert_eq!(writer.old_segments().len(), 1);
        // Write 7, the first in the third segment, is durable, so the second segment can be removed.
        assert_eq!(writer.discard(Index(9)), [remove(2)]);
        let stable = writer.last_seq();
        let _ = writer.write(stable, None, None, &entries(10, 1, 2000));
        assert_eq!(writer.discard(Index(10)), [], "the fourth segment's first write may not be on disk yet");
        let _ = writer.write(stable.next(), None, None, &entries(11, 1, 10));
        assert_eq!(writer.discard(Index(10)), [remove(3)]);
        assert_eq!(writer.discard(Index(11)), [], "the current one stays");
    }

    #[test]
    fn oversized_batches_are_written() {
        let options = Options { segment_bytes: MIB, ..Options::default() };
        let mut writer = Writer::with_options(&Recovered::default(), options);
        for (n, count) in [(1, 1), (2, 20), (22, 1)] {
            let stable = writer.last_seq();
            let write = writer.write(stable, None, None, &entries(n, count, 512 << 10));
            let FileOp::Write { offset, .. } = &write.ops[0] else { panic!("a write") };
            assert_eq!(*offset, 0, "each in its own segment");
        }
        assert_eq!(writer.old_segments().len(), 2);
    }

    #[test]
    fn entry_size_bounds_its_encoding() {
        let voters =
            (0..7).map(|n| (crate::id::PeerId(uuid::Uuid::from_u128(u128::MAX - n)), "[::1]:8300".parse().unwrap()));
        let payloads = [
            Payload::Noop,
            Payload::Configuration(Configuration::new(voters)),
            Payload::Command(vec![0; 70_000].into()),
        ];
        let state =
            HardState { term: Term(u64::MAX), vote: Some(crate::id::PeerId::numbered(1)), commit: Index(u64::MAX) };
        for payload in payloads {
            let entry = Entry { index: Index(u64::MAX), term: Term(u64::MAX), payload };
            let mut bytes = Vec::new();
            format::encode_body(&Preface::default(), std::slice::from_ref(&entry), &mut bytes);
            assert!(bytes.len() <= 4 + entry.size(), "{} bytes for {entry:?}", bytes.len());
            let write = writer().write(WriteSeq(0), Some(state), None, std::slice::from_ref(&entry));
            let FileOp::Write { bytes, .. } = &write.ops[0] else { panic!("a write") };
            assert!(bytes.len() as u64 <= entry.size() as u64 + OVERHEAD_BYTES);
        }
    }
}

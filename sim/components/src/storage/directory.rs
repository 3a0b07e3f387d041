//! A data directory in memory, and a generator for its contents.

use std::collections::BTreeMap;

use lictor_core::file::FileOp;
use lictor_core::id::{Index, PeerId, WriteSeq};
use lictor_core::raft::{Position, SnapshotMeta};
use lictor_core::recovery::{self, Failure, Files, Recovered};
use lictor_core::rng::Rng;
use lictor_core::snapshot::Encoder;
use lictor_core::store::Store;
use lictor_core::wal::{Corrupt, Extent, Problem};

use super::format::{self, BASE_VERSION, HEADER};
use super::history::{Change, History, members};
use crate::harness::{CheckOutcome, RngExt as _};

/// The server that owns the directory.
pub(super) const OWNER: PeerId = PeerId::numbered(1);

/// The name of a simulated oversized state file. Reading it returns one byte more than the limit of 64 MiB, regardless
/// of its stored content.
pub(super) const OVERSIZED: &str = "agent/oversized";

static MEBIBYTE: [u8; 1 << 20] = [0; 1 << 20];

/// The files of a server.
#[derive(Clone, Debug, Default)]
pub(super) struct Directory {
    pub(super) files: BTreeMap<String, Vec<u8>>,
    /// The number of operations so far.
    pub(super) operations: u64,
    /// The number of the operation that fails, counted from 1.
    pub(super) fails_at: u64,
}

impl Directory {
    pub(super) fn put(&mut self, name: impl Into<String>, bytes: impl Into<Vec<u8>>) {
        self.files.insert(name.into(), bytes.into());
    }

    pub(super) fn apply(&mut self, operations: &[FileOp]) {
        crate::harness::apply(&mut self.files, operations);
    }

    fn operate(&mut self) -> Result<(), ()> {
        self.operations += 1;
        if self.operations == self.fails_at { Err(()) } else { Ok(()) }
    }

    /// Requires that recovery succeeds.
    pub(super) fn recover(&mut self) -> Result<Recovered, String> {
        let result = recovery::recover(self, Some(OWNER), usize::MAX);
        result.map_err(|why| violation!("recovery/accepts-intact-data", "recovery failed: {why}"))
    }

    /// Requires that recovery fails with `expected`, and that the message contains `advice`.
    pub(super) fn expect(&mut self, expected: &Failure<()>, advice: &str) -> CheckOutcome {
        let found = recovery::recover(self, Some(OWNER), usize::MAX).err();
        require!(
            found.as_ref().is_some_and(|found| found == expected && found.to_string().contains(advice)),
            "recovery/reports-damage",
            "recovery reported {found:?}, expected {expected:?} with the advice {advice:?}"
        );
        Ok(())
    }
}

impl Files for Directory {
    type Error = ();

    fn names(&mut self) -> Result<Vec<String>, ()> {
        self.operate().map(|()| self.files.keys().rev().cloned().collect())
    }

    fn read(&mut self, name: &str, take: &mut dyn FnMut(&[u8])) -> Result<(), ()> {
        self.operate()?;
        if name == OVERSIZED {
            std::iter::repeat_n(&MEBIBYTE[..], 64).chain([&MEBIBYTE[..1]]).for_each(take);
        } else {
            self.files.get(name).ok_or(())?.chunks(300).for_each(take);
        }
        Ok(())
    }
}

pub(super) fn corrupt(segment: u64, offset: usize, problem: Problem) -> Failure<()> {
    Failure::Corrupt(Corrupt { file: format::name(segment), offset: offset as u64, problem })
}

pub(super) fn snapshot_name(position: Position) -> String {
    format!("raft/snapshot-{:020}-{:020}", position.index.0, position.term.0)
}

/// A frame in a generated log.
#[derive(Clone, Debug)]
pub(super) struct Frame {
    pub(super) segment: u64,
    pub(super) offset: usize,
    /// The offset of the next frame.
    pub(super) end: usize,
    pub(super) seq: u64,
    pub(super) stable: u64,
    pub(super) body: Vec<u8>,
}

/// A generated log.
#[derive(Clone, Debug)]
pub(super) struct Case {
    pub(super) directory: Directory,
    pub(super) history: History,
    /// The frames in the segments that remain.
    pub(super) frames: Vec<Frame>,
    /// The writes that these frames hold.
    pub(super) changes: Vec<Change>,
}

impl Case {
    /// Generates a data directory that contains only a write-ahead log. The log is complete: no segment has been
    /// compacted away.
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let history = History::new(members(*rng.pick(&[1, 2, 3])));
        let mut case = Self { directory: Directory::default(), history, frames: Vec::new(), changes: Vec::new() };
        let (mut stable, mut first_seq) = (0, 1);
        for seq in 1..=rng.between(2, 20) {
            stable = rng.between(stable, seq - 1);
            let (change, rolls) = (case.history.draw(rng, &[1, 40, 300]), stable >= first_seq && rng.one_in(2));
            first_seq = if rolls { seq } else { first_seq };
            let preface = if seq == first_seq { change.full } else { (change.hard_state, change.base, None) };
            case.append(seq == first_seq, stable, format::body(preface, &change.entries));
            case.changes.push(change);
        }
        for file in case.directory.files.values_mut() {
            file.resize(file.len() + *rng.pick(&[0, 32, 700, 5000]), 0);
        }
        case
    }

    /// Appends a frame to the log. If `rolls` is set, the frame goes into a new segment.
    pub(super) fn append(&mut self, rolls: bool, stable: u64, body: Vec<u8>) -> Frame {
        let (mut segment, mut offset, seq) =
            self.frames.last().map_or((0, 0, 1), |at| (at.segment, at.end, at.seq + 1));
        if rolls {
            (segment, offset) = (segment + 1, HEADER);
            self.write(segment, 0, format::header(BASE_VERSION, segment, seq));
        }
        let bytes = format::frame(segment, offset, seq, stable, &body);
        let frame = Frame { segment, offset, end: offset + bytes.len(), seq, stable, body };
        self.write(segment, offset, bytes);
        self.frames.push(frame.clone());
        frame
    }

    pub(super) fn write(&mut self, segment: u64, offset: usize, bytes: Vec<u8>) {
        self.directory.apply(&[FileOp::Write {
            file: format::name(segment),
            offset: offset as u64,
            bytes: bytes.into(),
        }]);
    }

    pub(super) fn file(&mut self, segment: u64) -> &mut Vec<u8> {
        self.directory.files.entry(format::name(segment)).or_default()
    }

    pub(super) fn last(&self) -> Frame {
        self.frames[self.frames.len() - 1].clone()
    }

    /// Returns how far the log reached when `frame` was written.
    pub(super) fn extent(&self, frame: &Frame) -> Extent {
        let bytes = self.directory.files[&format::name(frame.segment)].len() as u64;
        Extent { segment: frame.segment, bytes, seq: WriteSeq(frame.seq) }
    }

    /// Removes a random number of segments from the start of the log. Never removes a segment with entries after
    /// `up_to`.
    pub(super) fn remove_leading(&mut self, rng: &mut Rng, up_to: Index) {
        let is_needed = |change: &Change| change.entries.iter().any(|entry| entry.index > up_to);
        let needed = self.changes.iter().position(is_needed).unwrap_or(self.changes.len() - 1);
        let first = self.frames[rng.between(0, needed as u64) as usize].segment;
        let removed = self.frames.partition_point(|frame| frame.segment < first);
        self.changes.drain(..removed);
        for frame in self.frames.drain(..removed) {
            self.directory.files.remove(&format::name(frame.segment));
        }
    }

    /// Returns the contents of a snapshot at `position`.
    pub(super) fn snapshot(&self, position: Position) -> Vec<u8> {
        let mut store = Store::default();
        store.note_applied(position.index);
        let meta =
            SnapshotMeta { position, configuration: self.history.members.clone(), configuration_index: Index(1) };
        Encoder::new(&meta, store, 4096).flatten().collect()
    }

    /// Adds a snapshot of all committed entries. If `compacts` is set, also removes some of the covered segments.
    pub(super) fn add_snapshot(&mut self, rng: &mut Rng, compacts: bool) {
        let position = self.history.commit();
        self.directory.put(snapshot_name(position), self.snapshot(position));
        if compacts {
            self.remove_leading(rng, position.index);
        }
    }

    /// Runs recovery, and checks that it finds every log entry after the snapshot. The snapshot is the one written by
    /// [`add_snapshot`](Self::add_snapshot).
    pub(super) fn recover(&mut self) -> Result<Recovered, String> {
        let recovered = self.directory.recover()?;
        self.history.check(&recovered.log, self.history.commit(), false)?;
        Ok(recovered)
    }
}

//! One server of the group: its disk and its raft state machine.

use std::collections::{BTreeSet, VecDeque};

use lictor_core::id::{PeerId, Term, WriteSeq};
use lictor_core::raft::{
    Configuration, Entry, HardState, InitialState, Options, Position, Raft, SnapshotMeta, Status, UnstableEntries,
};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use super::calls::{Call, Outcome, Shift};

/// The offsets by which the twin's clock and write sequence numbers are shifted. The *twin* is a second raft state
/// machine that receives the same calls as the first.
const TWIN: Shift = Shift { time: Duration::from_millis(7_777), writes: 1_000 };

/// The durable state of a server.
#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    hard_state: HardState,
    pub(super) snapshot: Option<SnapshotMeta>,
    /// The position before the first entry.
    base: Position,
    entries: Vec<Entry>,
    seq: WriteSeq,
}

impl Disk {
    pub(super) fn write(&mut self, (seq, write, entries): (WriteSeq, UnstableEntries, Vec<Entry>)) {
        (self.seq, self.hard_state, self.base) = (seq, write.hard_state, write.base.unwrap_or(self.base));
        self.entries.retain(|entry| self.base.index < entry.index && entry.index < write.first);
        self.entries.extend(entries);
    }

    /// Drops the entries that the snapshot covers or contradicts.
    fn recover(&mut self) {
        let Some(position) = self.snapshot.as_ref().map(|meta| meta.position) else { return };
        let follows = self.base == position || self.entries.iter().any(|entry| entry.position() == position);
        self.entries.retain(|entry| follows && entry.index > position.index);
        self.base = position;
    }
}

/// The raft configurations that a server receives at startup: one to bootstrap with, and one forced by an operator.
/// Both are optional.
#[derive(Clone, Debug, Default)]
pub(super) struct Start {
    pub(super) bootstrap: Option<Configuration>,
    pub(super) forced: Option<Configuration>,
}

/// A running server.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) id: PeerId,
    pub(super) raft: Raft,
    /// A second state machine that receives the same calls, but with a shifted clock and shifted write sequence
    /// numbers.
    twin: Option<Raft>,
    /// The last result of calling `encode_relative` on the `twin` state machine, with the status at that
    /// time. It is kept to check that the encoding changes whenever the status does.
    encoded: Option<(Vec<u8>, Status)>,
    pub(super) disk: Disk,
    /// The writes in progress.
    pub(super) writes: VecDeque<(WriteSeq, UnstableEntries, Vec<Entry>)>,
    /// The snapshot that this server is receiving, as `((term, transfer_number), received_chunks)`.
    pub(super) incoming: ((Term, u64), BTreeSet<u32>),
    /// A complete snapshot that is not installed yet.
    pub(super) received: Option<SnapshotMeta>,
}

impl Server {
    pub(super) fn start(id: PeerId, mut disk: Disk, options: &Options, start: &Start, now: Instant) -> Self {
        disk.recover();
        let state = |shift: Shift| InitialState {
            hard_state: disk.hard_state,
            snapshot: disk.snapshot.clone(),
            entries: disk.entries.clone(),
            last_seq: WriteSeq(disk.seq.0 + shift.writes),
            bootstrap: start.bootstrap.clone(),
            forced: start.forced.clone(),
        };
        let seed = now.as_nanos() ^ id.0.as_u64_pair().0 ^ id.0.as_u64_pair().1;
        let raft = |shift: Shift| Raft::new(id, options.clone(), Rng::seeded(seed), state(shift), now + shift.time);
        Self {
            id,
            raft: raft(Shift::default()),
            twin: (id == PeerId::numbered(1) && options.election_spread.is_zero()).then(|| raft(TWIN)),
            encoded: None,
            disk,
            writes: VecDeque::new(),
            incoming: ((Term(0), 0), BTreeSet::new()),
            received: None,
        }
    }

    /// Makes a call, and compares its result and the resulting state with the twin's.
    pub(super) fn call(&mut self, call: &Call, now: Instant) -> Result<Outcome, String> {
        let id = self.id;
        let found = call.make(&mut self.raft, now, Shift::default());
        let Some(twin) = &mut self.twin else { return Ok(found) };
        let shifted = call.make(twin, now, TWIN);
        require!(shifted == found, "raft-group/clock-independent", "{id}: {call:?} returned {shifted:?}");
        if matches!(call, Call::Ready(_)) {
            let (bytes, status) = (twin.encode_relative(), twin.status());
            let hides_a_change = self.encoded.as_ref().is_some_and(|old| old.0 == bytes && old.1 != status);
            require!(
                bytes == self.raft.encode_relative() && !hides_a_change,
                "raft-group/relative-encoding",
                "{id}: the relative encoding depends on the clock, or omits a change ({hides_a_change})"
            );
            self.encoded = Some((bytes, status));
        }
        Ok(found)
    }

    /// Returns the sequence number of the next write.
    pub(super) fn next_seq(&self) -> WriteSeq {
        self.writes.back().map_or(self.disk.seq, |write| write.0).next()
    }
}

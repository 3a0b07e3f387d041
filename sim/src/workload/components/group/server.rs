//! One server of the group: its disk, its raft state machine and the model that the state machine must agree with.

use std::collections::{BTreeSet, VecDeque};

use lictor_core::id::{PeerId, Term, WriteSeq};
use lictor_core::raft::{
    Configuration, Entry, HardState, InitialState, Options, Position, Raft, SnapshotMeta, Status, UnstableEntries,
};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use super::calls::{Call, Outcome, Shift, View};
use super::model::Model;
use crate::require;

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
    /// The last result of calling `encode_relative` on the `twin` state machine, with the status and timers at that
    /// time. It is kept to check that the encoding changes whenever the status or a timer does.
    encoded: Option<(Vec<u8>, Status, Vec<Duration>)>,
    pub(super) model: Model,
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
            model: Model::new(id, options.clone(), state(Shift::default()), now),
            disk,
            writes: VecDeque::new(),
            incoming: ((Term(0), 0), BTreeSet::new()),
            received: None,
        }
    }

    /// Makes a call, and compares its result and the resulting state with the model.
    pub(super) fn call(&mut self, call: &Call, now: Instant) -> Result<Outcome, String> {
        let id = self.id;
        self.check_timeout(call)?;
        let found = call.make(&mut self.raft, now, Shift::default(), false);
        let expected = self.model.call(call.clone(), now);
        require!(
            found == expected,
            "raft-group/result",
            [],
            "{id}: {call:?} returned {found:?}, expected {expected:?}"
        );
        let (view, modeled) = (View::of(&self.raft), self.model.view());
        require!(view == modeled, "raft-group/state", [], "{id}: after {call:?}: {view:?}, expected {modeled:?}");
        let (members, modeled) = (&**self.raft.members(), self.model.members());
        require!(members == modeled, "raft-group/members", [], "{id}: after {call:?}: {members}, expected {modeled}");
        if let Some(twin) = &mut self.twin {
            let shifted = call.make(twin, now, TWIN, true);
            require!(shifted == found, "raft-group/clock-independent", [], "{id}: {call:?} returned {shifted:?}");
            if matches!(call, Call::Ready(_)) {
                let (bytes, times) = (twin.encode_relative(), self.model.relative_times());
                let hides_a_change = self.encoded.as_ref().is_some_and(|(old_bytes, old_status, old_times)| {
                    *old_bytes == bytes && (*old_status, old_times) != (view.status, &times)
                });
                require!(
                    bytes == self.raft.encode_relative() && !hides_a_change,
                    "raft-group/relative-encoding",
                    [],
                    "{id}: the relative encoding depends on the clock, or omits a change ({hides_a_change})"
                );
                self.encoded = Some((bytes, view.status, times));
            }
        }
        Ok(found)
    }

    /// Checks the pending timeout, and tells the model which election deadline the server has drawn.
    fn check_timeout(&mut self, call: &Call) -> Result<(), String> {
        let (found, expected) = (self.raft.poll_timeout(), self.model.timeout());
        let is_right = match (found, expected) {
            (Some(at), Some((earliest, latest))) => (earliest..=latest).contains(&at),
            _ => found.is_none() && expected.is_none(),
        };
        let id = self.id;
        require!(is_right, "raft-group/timeout", [], "{id}: before {call:?}: timeout {found:?}, expected {expected:?}");
        if let Some(at) = found.filter(|_| !self.model.is_leader()) {
            self.model.deadline = (at, at);
        }
        Ok(())
    }
}

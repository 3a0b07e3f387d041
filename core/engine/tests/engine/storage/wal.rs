//! Tests of the write-ahead log against a model. Completed writes are recovered, only torn writes are truncated, and
//! any other corruption is rejected.

use bytes::Bytes;
use lictor_core::file::{FileName, FileOp};
use lictor_core::id::{Index, PeerId, Term, WriteSeq};
use lictor_core::raft::{Entry, HardState, Payload, Position};
use lictor_core::time::Instant;
use lictor_core::wal::{Corrupt, Options, Recovered, Recovery, Writer};
use proptest::prelude::*;

use super::files::{Files, SECTOR_BYTES};

/// Returns options with small segments, so that the tests span many of them.
fn options(segment_bytes: u64) -> Options {
    Options { segment_bytes, first_quantum: 4096, min_quantum: 4096, max_quantum: 16_384, ..Options::default() }
}

impl Files {
    fn recover_log(&self, snapshot: Option<Position>) -> Result<Recovered, Corrupt> {
        let mut recovery = Recovery::new();
        for (name, bytes) in &self.0 {
            recovery.segment(name, bytes)?;
        }
        recovery.finish(snapshot)
    }

    /// Returns the contents of the last segment.
    fn last(&mut self) -> &mut Vec<u8> {
        self.0.values_mut().next_back().unwrap()
    }
}

/// A plain model of the log: all entries after a base.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    hard_state: HardState,
    base: Position,
    entries: Vec<Entry>,
}

impl Model {
    fn apply(&mut self, hard_state: Option<HardState>, entries: &[Entry]) {
        self.hard_state = hard_state.unwrap_or(self.hard_state);
        if let Some(first) = entries.first() {
            self.entries.retain(|entry| entry.index < first.index);
            self.entries.extend_from_slice(entries);
        }
    }

    fn last(&self) -> Position {
        self.entries.last().map_or(self.base, Entry::position)
    }

    /// Drops the entries that the snapshot covers. If the log conflicts with the snapshot, drops the whole log.
    fn install(&mut self, snapshot: Position) {
        let holds = self.base == snapshot || self.entries.iter().any(|entry| entry.position() == snapshot);
        self.entries.retain(|entry| holds && entry.index > snapshot.index);
        self.base = snapshot;
        if self.hard_state.term < snapshot.term {
            self.hard_state = HardState { term: snapshot.term, vote: None, commit: Index(0) };
        }
        self.hard_state.commit = snapshot.index;
    }

    /// Returns the state that a server has after it starts from this log and `snapshot`.
    fn joined(&self, snapshot: Option<Position>) -> Self {
        let mut model = self.clone();
        if let Some(snapshot) = snapshot {
            model.install(snapshot);
        }
        model
    }

    fn of(recovered: &Recovered) -> Self {
        Self { hard_state: recovered.hard_state, base: recovered.base, entries: recovered.entries.clone() }
    }
}

/// A writer, its disk, and the expected state after each write.
struct Bench {
    writer: Writer,
    disk: Files,
    /// The position of the newest snapshot. `older` holds the previous snapshot, as long as the log still has all
    /// entries after it. Both snapshots are always durable.
    snapshot: Option<Position>,
    older: Option<Position>,
    /// The pending removals of obsolete segments.
    removals: Vec<FileOp>,
    /// The expected state after each write, starting with the state before the first write.
    states: Vec<Model>,
    /// The file and byte range of each write.
    places: Vec<(FileName, usize, usize)>,
}

impl Bench {
    fn new(segment_bytes: u64) -> Self {
        Self::resumed(Files::default(), &Recovered::default(), None, segment_bytes)
    }

    fn resumed(disk: Files, recovered: &Recovered, snapshot: Option<Position>, segment_bytes: u64) -> Self {
        let writer = Writer::with_options(recovered, options(segment_bytes));
        let states = vec![Model::of(recovered); usize::try_from(writer.last_seq().0).unwrap() + 1];
        Self { writer, disk, snapshot, older: None, removals: Vec::new(), states, places: Vec::new() }
    }

    fn of(steps: &[Step], segment_bytes: u64) -> Self {
        let mut bench = Self::new(segment_bytes);
        for step in steps {
            bench.step(step);
        }
        bench
    }

    fn recover(&self) -> Result<Recovered, Corrupt> {
        self.disk.recover_log(self.snapshot)
    }

    /// Returns the state that recovery should produce if all writes up to `seq` survived.
    fn expected(&self, seq: usize) -> Model {
        self.states[seq].joined(self.snapshot)
    }

    fn expected_now(&self) -> Model {
        self.expected(self.states.len() - 1)
    }

    /// Performs a write. All earlier writes count as durable.
    fn step(&mut self, step: &Step) {
        self.step_with(self.states.len() as u64 - 1, step);
    }

    fn step_with(&mut self, stable: u64, step: &Step) {
        let mut model = self.states.last().unwrap().clone();
        let (hard_state, base, entries) = step.after(&model, self.snapshot.unwrap_or_default());
        if let Some(base) = base {
            model.install(base);
            (self.snapshot, self.older) = (Some(base), None);
        }
        model.apply(hard_state, &entries);
        let write = self.writer.write(WriteSeq(stable), hard_state, base, &entries);
        self.states.push(model);
        assert_eq!(write.seq, WriteSeq(self.states.len() as u64 - 1));
        for op in &write.ops {
            self.disk.apply_log_op(op);
            let FileOp::Write { file, offset, bytes } = op else { panic!("a write only writes") };
            let offset = usize::try_from(*offset).unwrap();
            self.places.push((file.clone(), offset, offset + bytes.len()));
        }
        if let Some(back) = step.cut_snapshot {
            self.cut_snapshot(back);
        }
        while let Some((file, size)) = self.writer.poll_reserve(Instant::ZERO) {
            self.disk.preallocate(&file, usize::try_from(size).unwrap());
            self.writer.handle_reserved(Instant::ZERO, &file, size, true);
        }
    }

    /// Takes a snapshot, and compacts the log up to the previous snapshot.
    fn cut_snapshot(&mut self, back: usize) {
        let model = self.states.last().unwrap();
        let place = model.entries.len().checked_sub(back + 1);
        let Some(position) = place.map(|at| model.entries[at].position()) else { return };
        if self.snapshot.is_some_and(|newest| newest.index >= position.index) {
            return;
        }
        self.older = self.snapshot.replace(position);
        let up_to = self.older.map_or(Index(0), |older| older.index);
        self.removals.extend(self.writer.discard(up_to));
        // Leave the last removal pending.
        for op in self.removals.drain(..self.removals.len().saturating_sub(1)) {
            self.disk.apply_log_op(&op);
        }
    }

    fn finish_removals(&mut self) {
        for op in self.removals.drain(..) {
            self.disk.apply_log_op(&op);
        }
    }

    /// Returns the byte ranges of the writes whose files still exist.
    fn live_places(&self) -> Vec<(FileName, usize, usize)> {
        self.places.iter().filter(|(file, _, _)| self.disk.0.contains_key(file)).cloned().collect()
    }

    /// Checks that recovery detects single-bit corruption in a log write. Flips the given bit in each byte of the write
    /// in turn. Only flips in the trailing padding may go undetected.
    fn check_flips(&self, place: &(FileName, usize, usize), bit: u32) -> Result<(), TestCaseError> {
        let (file, begin, end) = place;
        for offset in *begin..*end {
            let mut disk = self.disk.clone();
            disk.0.get_mut(file).unwrap()[offset] ^= 1 << bit;
            if let Ok(recovered) = disk.recover_log(self.snapshot) {
                prop_assert!(end - offset < 32, "a bit flipped at {file}:{offset} of {begin}..{end} went unnoticed");
                prop_assert_eq!(Model::of(&recovered), self.expected_now());
            }
        }
        Ok(())
    }
}

/// One write, described relative to the preceding state.
#[derive(Clone, Debug, Default)]
struct Step {
    new_term: bool,
    cut: usize,
    values: Vec<Vec<u8>>,
    /// A snapshot from the leader to install in this step, as `(offset, conflicts)`. The snapshot ends at the log's
    /// last index plus `offset`. `conflicts` is true if the snapshot conflicts with the log.
    install: Option<(i64, bool)>,
    /// `Some(n)` takes a snapshot after the write. The snapshot covers all but the last `n` log entries.
    cut_snapshot: Option<usize>,
}

impl Step {
    /// Returns what this test step writes to the log: a hard state, a snapshot position and entries. `model` is the log
    /// before the step.
    ///
    /// The step never overwrites entries up to `snapshot`, because they are committed. If it overwrites later entries,
    /// it starts a new term.
    fn after(&self, model: &Model, snapshot: Position) -> (Option<HardState>, Option<Position>, Vec<Entry>) {
        let conflicts = matches!(self.install, Some((_, true)));
        let is_new = self.new_term || self.cut > 0 || conflicts || model.hard_state.term.0 == 0;
        let term = Term(model.hard_state.term.0 + u64::from(is_new));
        let base = self.base(model, snapshot, term);
        let mut after = model.clone();
        if let Some(base) = base {
            after.install(base);
        }
        let floor = snapshot.index.max(after.base.index).0;
        let keep = floor.max(after.last().index.0.saturating_sub(self.cut as u64));
        let entries: Vec<_> = (keep + 1..)
            .map(Index)
            .zip(&self.values)
            .map(|(index, value)| Entry { index, term, payload: Payload::Command(Bytes::from(value.clone())) })
            .collect();
        let hard_state = HardState { term, vote: Some(PeerId::numbered(term.0 % 5)), commit: Index(0) };
        ((term != model.hard_state.term).then_some(hard_state), base, entries)
    }

    fn base(&self, model: &Model, snapshot: Position, term: Term) -> Option<Position> {
        let (ahead, conflicts) = self.install?;
        let index = Index(model.last().index.0.checked_add_signed(ahead)?);
        let own = model.entries.iter().find(|entry| entry.index == index).map(Entry::position);
        let position = own.filter(|_| !conflicts).unwrap_or(Position { index, term });
        (index > snapshot.index.max(model.base.index)).then_some(position)
    }
}

fn steps(count: std::ops::Range<usize>, value: impl Strategy<Value = Vec<u8>>) -> impl Strategy<Value = Vec<Step>> {
    let cut = prop_oneof![4 => Just(0_usize), 1 => 0..6_usize];
    let step = (prop::bool::weighted(0.2), cut, prop::collection::vec(value, 0..4))
        .prop_map(|(new_term, cut, values)| Step { new_term, cut, values, ..Step::default() });
    prop::collection::vec(step, count)
}

/// Generates steps like [`steps`], but with snapshots.
fn compacted(count: std::ops::Range<usize>, value: impl Strategy<Value = Vec<u8>>) -> impl Strategy<Value = Vec<Step>> {
    let install = prop_oneof![8 => Just(None), 1 => (-4..6_i64, any::<bool>()).prop_map(Some)];
    let cut_snapshot = prop_oneof![2 => Just(None), 1 => (0..3_usize).prop_map(Some)];
    steps(count, value).prop_flat_map(move |steps| {
        let more = prop::collection::vec((install.clone(), cut_snapshot.clone()), steps.len());
        more.prop_map(move |more| {
            let join = |(step, (install, cut_snapshot)): (&Step, _)| Step { install, cut_snapshot, ..step.clone() };
            steps.iter().zip(more).map(join).collect()
        })
    })
}

/// Generates values without zero bytes, up to a few sectors long.
fn dense() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        3 => prop::collection::vec(1..=255_u8, 0..80),
        1 => (1..=255_u8, 400..1800_usize).prop_map(|(byte, length)| vec![byte; length]),
    ]
}

/// Generates arbitrary values, some with whole sectors of zeros.
fn any_value() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![3 => dense(), 1 => (400..2500_usize).prop_map(|length| vec![0; length])]
}

/// Applies the repairs from a recovery. Then checks that a second recovery yields the same log, and that this log
/// accepts further writes.
fn check_continues(
    mut disk: Files,
    snapshot: Option<Position>,
    recovered: &Recovered,
    segment_bytes: u64,
) -> Result<(), TestCaseError> {
    for op in &recovered.repairs {
        disk.apply_log_op(op);
    }
    let again = disk.recover_log(snapshot).map_err(|corrupt| TestCaseError::fail(corrupt.to_string()))?;
    prop_assert_eq!(Model::of(&again), Model::of(recovered));
    prop_assert!(again.repairs.iter().all(|op| matches!(op, FileOp::Write { .. })), "{:?}", again.repairs);
    let mut bench = Bench::resumed(disk, &again, snapshot, segment_bytes);
    for byte in 1..4 {
        bench.step(&Step { new_term: byte == 2, values: vec![vec![byte; 700]], ..Step::default() });
        let now = bench.recover().map_err(|corrupt| TestCaseError::fail(corrupt.to_string()))?;
        prop_assert!(!now.needs_base, "the first write records the snapshot's position");
    }
    let end = bench.recover().map_err(|corrupt| TestCaseError::fail(corrupt.to_string()))?;
    prop_assert_eq!(Model::of(&end), bench.expected_now());
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: lictor_test_require::sweep(16, 96), ..ProptestConfig::default() })]

    /// The log survives restarts over many segments.
    #[test]
    fn log_survives_restarts(
        steps in compacted(1..60, any_value()),
        segment_bytes in 1024..16_384_u64,
        restart_every in 1..20_usize,
    ) {
        let mut bench = Bench::new(segment_bytes);
        for (n, step) in steps.iter().enumerate() {
            bench.step(step);
            if n % restart_every == 0 {
                let recovered = bench.recover().unwrap();
                prop_assert_eq!(Model::of(&recovered), bench.expected_now());
                prop_assert!(!recovered.needs_base, "nothing was torn");
                bench.finish_removals();
                let recovered = bench.recover().unwrap();
                prop_assert_eq!(Model::of(&recovered), bench.expected_now());
                if let Some(older) = bench.older {
                    let older = bench.disk.recover_log(Some(older)).unwrap();
                    let mut expected = bench.states.last().unwrap().joined(bench.older);
                    expected.hard_state.commit = older.hard_state.commit;
                    prop_assert_eq!(Model::of(&older), expected, "from the older snapshot");
                }
                let before = bench.disk.clone();
                for op in &recovered.repairs {
                    bench.disk.apply_log_op(op);
                }
                prop_assert_eq!(&bench.disk, &before, "nothing was torn");
                let old = bench.writer.old_segments().to_vec();
                bench.writer = Writer::with_options(&recovered, options(segment_bytes));
                prop_assert_eq!(bench.writer.last_seq().0, n as u64 + 1);
                prop_assert_eq!(bench.writer.old_segments(), &old);
            }
        }
        prop_assert_eq!(Model::of(&bench.recover().unwrap()), bench.expected_now());
    }

    /// Truncates the last segment file at every possible offset. Checks that recovery keeps all writes before the
    /// offset, and that the log then accepts new writes. The short form samples the offsets.
    #[test]
    fn truncated_segment_yields_a_prefix(steps in steps(2..8, any_value()), segment_bytes in 1024..4096_u64) {
        let mut bench = Bench::of(&steps, segment_bytes);
        // Remove any preallocated next segment, because it would prove that the last write was durable.
        let last_file = bench.places.last().unwrap().0.clone();
        bench.disk.0.retain(|name, _| *name <= last_file);
        for length in (0..=bench.disk.last().len()).step_by(lictor_test_require::sweep(7, 1)) {
            let mut disk = bench.disk.clone();
            disk.last().truncate(length);
            let recovered = disk.recover_log(None).map_err(|c| TestCaseError::fail(format!("cut to {length}: {c}")))?;
            let whole = bench.places.iter().filter(|(file, _, end)| *file < last_file || *end <= length).count();
            let found = Writer::new(&recovered).last_seq().0 as usize;
            prop_assert!(found == whole || found == whole + 1, "cut to {length}: {found} of {whole} writes");
            prop_assert_eq!(Model::of(&recovered), bench.expected(found));
            if length % 16 == 1 {
                check_continues(disk, None, &recovered, segment_bytes)?;
            }
        }
    }

    /// A flipped bit is detected unless it is in padding.
    #[test]
    fn flipped_bit_is_detected(
        steps in compacted(2..16, dense()),
        segment_bytes in 1024..8192_u64,
        at in any::<prop::sample::Index>(),
        bit in 0..8_u32,
    ) {
        let bench = Bench::of(&steps, segment_bytes);
        bench.check_flips(at.get(&bench.live_places()), bit)?;
    }

    /// A flipped bit is detected even among whole sectors of zeros, which look like torn writes.
    #[test]
    fn flipped_bit_among_zeros_is_detected(
        steps in compacted(3..16, any_value()),
        segment_bytes in 1024..8192_u64,
        at in any::<prop::sample::Index>(),
        bit in 0..8_u32,
    ) {
        let bench = Bench::of(&steps, segment_bytes);
        let places = bench.live_places();
        prop_assume!(places.len() > 1);
        bench.check_flips(at.get(&places[..places.len() - 1]), bit)?;
    }

    /// Checks that recovery notices if any part of the durable data is overwritten with zeros or garbage.
    #[test]
    fn overwritten_durable_data_is_detected(
        steps in compacted(3..20, any_value()),
        segment_bytes in 1024..8192_u64,
        at in any::<prop::sample::Index>(),
        range in any::<(prop::sample::Index, prop::sample::Index)>(),
        rubbish in prop_oneof![Just(vec![0_u8]), prop::collection::vec(any::<u8>(), 1..600)],
    ) {
        let bench = Bench::of(&steps, segment_bytes);
        let places = bench.live_places();
        prop_assume!(places.len() > 1);
        let (file, begin, end) = at.get(&places[..places.len() - 1]);
        let (one, other) = (begin + range.0.index(end - begin), begin + range.1.index(end - begin));
        let mut disk = bench.disk.clone();
        let damaged = &mut disk.0.get_mut(file).unwrap()[one.min(other)..=one.max(other)];
        for (byte, rubbish) in damaged.iter_mut().zip(rubbish.iter().cycle()) {
            *byte = *rubbish;
        }
        if let Ok(recovered) = disk.recover_log(bench.snapshot) {
            prop_assert_eq!(Model::of(&recovered), bench.expected_now());
            prop_assert!(disk == bench.disk || end - one.min(other) < 32, "only padding may change");
        }
    }

    /// Simulates a power failure during a group of log writes. Any newly written sector may be lost, and any affected
    /// file may be truncated. Recovery must return a prefix of the log that includes all durable writes.
    #[test]
    fn torn_writes_lose_nothing_durable(
        durable in compacted(0..16, any_value()),
        group in compacted(1..10, any_value()),
        segment_bytes in 1024..16_384_u64,
        lost in prop::collection::vec(any::<bool>(), 256),
        shorten in any::<bool>(),
    ) {
        let mut bench = Bench::of(&durable, segment_bytes);
        let synced = bench.disk.clone();
        for step in &group {
            bench.step_with(durable.len() as u64, step);
        }
        let mut disk = bench.disk.clone();
        let mut lost = lost.into_iter().cycle();
        for (name, bytes) in &mut disk.0 {
            let old = synced.0.get(name).cloned().unwrap_or_default();
            for (n, sector) in bytes.chunks_mut(SECTOR_BYTES).enumerate() {
                let mut before = old.get(n * SECTOR_BYTES..).unwrap_or_default().to_vec();
                before.resize(sector.len(), 0);
                if sector != before && lost.next().unwrap() {
                    sector.copy_from_slice(&before);
                }
            }
            if shorten {
                let content = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1);
                bytes.truncate(content.max(old.len()));
            }
        }
        disk.0.retain(|name, bytes| !bytes.is_empty() || synced.0.contains_key(name));
        let recovered = disk.recover_log(bench.snapshot).map_err(|corrupt| TestCaseError::fail(corrupt.to_string()))?;
        let found = Writer::new(&recovered).last_seq().0 as usize;
        prop_assert!(found >= durable.len(), "{found} of {} durable writes", durable.len());
        prop_assert_eq!(Model::of(&recovered), bench.expected(found));
        check_continues(disk, bench.snapshot, &recovered, segment_bytes)?;
    }
}

//! Runs the log writer on a disk that is sometimes full. Its reservations must stay bounded, every restart must recover
//! the whole log, and the writer must notice when the disk has space again.

use lictor_core::file::FileOp;
use lictor_core::id::WriteSeq;
use lictor_core::protocol::Protocol;
use lictor_core::raft::Position;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use lictor_core::wal::{Options, Recovered, Recovery, Writer};

use super::directory::Directory;
use super::format::{self, BASE_VERSION};
use super::history::{History, members};
use crate::harness::{CheckOutcome, RngExt as _};

struct Test {
    options: Options,
    now: Instant,
    writer: Writer,
    directory: Directory,
    history: History,
    snapshot: Option<Position>,
    /// Whether the next write must record that a snapshot has replaced the log.
    owes_base: bool,
    protocol: Protocol,
    stable: WriteSeq,
    reservation: Option<(String, u64)>,
    /// The segment of the last write.
    current: String,
    has_space: bool,
}

/// Runs one writer through random writes, reservations and restarts.
pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    let options = Options {
        segment_bytes: *rng.pick(&[4096, 8192, 16_384, 32_768]),
        first_quantum: *rng.pick(&[256, 1024, 4096]),
        min_quantum: *rng.pick(&[256, 1024, 4096]),
        max_quantum: *rng.pick(&[2048, 4096, 1 << 20]),
        emergency_bytes: *rng.pick(&[0, 256]),
        retry_after: Duration::from_millis(500),
    };
    let mut test = Test {
        writer: Writer::with_options(&Recovered::default(), options.clone()),
        options,
        now: Instant::ZERO,
        directory: Directory::default(),
        history: History::new(members(3)),
        snapshot: None,
        owes_base: false,
        protocol: Protocol::V7,
        stable: WriteSeq(0),
        reservation: None,
        current: String::new(),
        has_space: false,
    };
    for _ in 0..250 {
        match rng.below(60) {
            0..20 => test.write(rng)?,
            20..28 => test.stable = WriteSeq(rng.between(test.stable.0, test.writer.last_seq().0)),
            28..42 => test.answer(),
            42..49 => test.now = test.now + Duration::from_millis(250),
            49..53 => test.has_space = rng.one_in(2),
            53..58 => test.discard(),
            58 => test.protocol = test.protocol.max(Protocol(rng.between(7, Protocol::NEWEST.0.into()) as u16)),
            _ => test.restart(rng)?,
        }
        test.poll()?;
    }
    test.has_space = true;
    test.stable = test.writer.last_seq();
    for _ in 0..8 {
        test.poll()?;
        test.answer();
        test.now = test.writer.poll_timeout().unwrap_or_default().max(test.now);
    }
    require!(
        !test.writer.is_full() && test.writer.has_room(900),
        "log-files/recovers",
        "the disk still counts as full"
    );
    test.restart(rng)
}

impl Test {
    fn size(&self, file: &str) -> u64 {
        self.directory.files.get(file).map_or(0, Vec::len) as u64
    }

    fn write(&mut self, rng: &mut Rng) -> CheckOutcome {
        let change = self.history.draw(rng, &[1, 30, 200, 900]);
        self.snapshot = change.base.or(self.snapshot);
        self.owes_base = false;
        self.writer.raise(self.protocol);
        let write = self.writer.write(self.stable, change.hard_state, change.base, &change.entries);
        self.directory.apply(&write.ops);
        self.current.clone_from(write.ops[0].file());
        let version = if self.protocol == Protocol::V7 { BASE_VERSION } else { self.protocol.0.into() };
        same!(
            "log-files/version",
            &self.directory.files[&self.current][8..12],
            version.to_le_bytes(),
            "the segment's version"
        );
        Ok(())
    }

    fn answer(&mut self) {
        let Some((file, size)) = self.reservation.take() else { return };
        self.writer.handle_reserved(self.now, &file, size, self.has_space);
        if self.has_space && file >= self.current && size > self.size(&file) {
            self.directory.apply(&[FileOp::Truncate { file, size }]);
        }
        if self.writer.is_full() {
            exercised!("storage/writer: full disks");
        }
    }

    fn poll(&mut self) -> CheckOutcome {
        self.writer.handle_persisted(self.stable);
        if let Some((file, size)) = self.writer.poll_reserve(self.now) {
            let Options { min_quantum, max_quantum, segment_bytes, .. } = self.options;
            let present = self.size(&file);
            let limit = segment_bytes.min(present + 2 * max_quantum.max(min_quantum) + 4096);
            require!(
                present < size && size <= limit,
                "log-files/reservation",
                "{file} grows from {present} to {size} bytes"
            );
            same!("log-files/reservation", self.reservation.replace((file, size)), None, "the outstanding reservation");
        }
        if let Some(extent) = self.writer.poll_extent(self.stable) {
            let is_durable = extent.seq == self.stable && extent.bytes <= self.size(&format::name(extent.segment));
            require!(is_durable, "log-files/extent", "{extent:?} is not on the disk");
        }
        Ok(())
    }

    /// Takes a snapshot, and removes the segments that it covers.
    fn discard(&mut self) {
        self.snapshot = self.history.committed.last().copied();
        for removal in self.writer.discard(self.history.commit().index) {
            exercised!("storage/writer: segments removed");
            self.directory.apply(&[removal]);
        }
    }

    /// Restarts without losing a write, sometimes just after a snapshot from the leader has arrived.
    fn restart(&mut self, rng: &mut Rng) -> CheckOutcome {
        self.stable = self.writer.last_seq();
        self.reservation = None;
        if self.stable.0 > 0 && rng.one_in(3) {
            self.snapshot = Some(self.history.replace(rng));
            self.owes_base = true;
        }
        let mut recovery = Recovery::new();
        let read = self.directory.files.iter().try_for_each(|(name, bytes)| recovery.segment(name, bytes));
        let log = read.and_then(|()| recovery.finish(self.snapshot));
        let log = log.map_err(|why| violation!("recovery/accepts-intact-data", "recovery failed: {why}"))?;
        self.history.check(&log, self.snapshot.unwrap_or_default(), self.owes_base)?;
        self.directory.apply(&log.repairs);
        self.writer = Writer::with_options(&log, self.options.clone());
        Ok(())
    }
}

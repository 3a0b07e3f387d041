//! Tests one follower by acting as both its leader and its disk. The leader sends entries and snapshot chunks, some of
//! them damaged or out of order, and the disk is slow and sometimes full. The data directory must be recoverable at all
//! times, and the follower must catch up when the faults end.

use std::collections::VecDeque;

use bytes::Bytes;
use lictor_core::agent::Agent;
use lictor_core::config::Config;
use lictor_core::id::{Index, JobId, Round, Term, WriteSeq};
use lictor_core::io::{FileOp, Input, JobOutcome, Notice, Output, SnapshotEvent, Write};
use lictor_core::protocol::Protocol;
use lictor_core::raft::{Entry, Message, MessageKind, Payload, Piece, Position, SnapshotMeta};
use lictor_core::recovery::Recovered;
use lictor_core::rng::Rng;
use lictor_core::rpc::Body;
use lictor_core::snapshot::{self, Decoder, Encoder};
use lictor_core::store::{Command, Store};
use lictor_core::time::{Duration, Instant};
use lictor_core::wal;
use uuid::Uuid;

use super::directory::{Directory, OWNER};
use super::history::members;
use crate::harness::cluster::run_batch;
use crate::harness::interceptor::envelope;
use crate::harness::packets::Header;
use crate::harness::{CheckOutcome, RngExt as _};

const TERM: Term = Term(2);
const UPGRADE: Command = Command::Upgrade { to: Protocol::NEWEST };
/// How long a follower pauses its work on snapshots after a failure.
const PAUSE: Duration = Duration::from_secs(5);

/// The shortest lack of log space whose end also ends that pause.
const LASTING_SHORTAGE: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Disk {
    directory: Directory,
    writes: VecDeque<Write>,
    jobs: VecDeque<(JobId, Vec<FileOp>)>,
    reservation: Option<(String, u64)>,
    persisted: WriteSeq,
    /// The segment of the last durable write.
    segment: String,
    refuses_reservations: bool,
    /// Whether the driver has reported that a write is blocked.
    is_blocked: bool,
}

struct Test {
    agent: Agent,
    now: Instant,
    disk: Disk,
    /// Whether the agent's last notice about its disk said that the disk is full.
    reports_full: bool,
    paused_until: Instant,
    /// The chunks of each snapshot transfer.
    transfers: Vec<Vec<Piece>>,
}

/// Runs one follower through random messages and disk events.
pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    let configuration = members(2);
    let mut config = Config::new(OWNER, "follower", configuration.servers[&OWNER].address);
    (config.server, config.local.sync_interval) = (true, Duration::ZERO);
    (config.snapshots.entries, config.snapshots.bytes) = *rng.pick(&[(2, 9999), (8, 9999), (99, 512), (6, 384)]);
    config.snapshots.trailing_entries = rng.below(3);
    config.wal = wal::Options {
        segment_bytes: 4096,
        first_quantum: 512,
        min_quantum: 256,
        emergency_bytes: *rng.pick(&[0, 1500, 3000]),
        ..config.wal
    };
    let now = Instant::from_millis(1_000);
    let agent = Agent::start(config, rng.u64(), Recovered::default(), now);
    let mut test =
        Test { agent, now, disk: Disk::default(), reports_full: false, paused_until: now, transfers: Vec::new() };
    test.append(rng)?;
    for _ in 0..400 {
        match rng.below(100) {
            0..18 => test.append(rng)?,
            18..22 => test.send(MessageKind::Heartbeat { commit: test.agent.store().index(), round: Round(1) })?,
            22..40 => test.finish_write()?,
            40..64 => test.finish_job(!rng.one_in(25))?,
            64..70 => test.finish_reservation()?,
            70 | 71 => test.disk.refuses_reservations = rng.one_in(2),
            72 | 73 => test.block(rng.one_in(4))?,
            74 | 75 => test.begin_transfer(rng, true),
            76..88 => {
                let Some(chunks) = test.transfers.iter().nth_back(usize::from(rng.one_in(8))) else { continue };
                test.send(MessageKind::Piece(rng.pick(chunks).clone()))?;
            }
            88..91 => drop(test.disk.directory.clone().recover()?),
            _ => test.wait(Duration::from_millis(*rng.pick(&[25, 50, 50, 500, 1_000, 1_000, 5_000])))?,
        }
    }
    test.catch_up(rng)
}

impl Test {
    fn send(&mut self, kind: MessageKind) -> CheckOutcome {
        let envelope = envelope(1, 0, Body::Raft(Message { term: TERM, kind }));
        self.feed(Header::founded(Uuid::max(), 1).wrap(&envelope))
    }

    fn wait(&mut self, time: Duration) -> CheckOutcome {
        self.now = self.now + time;
        self.feed(Input::Timeout)
    }

    fn block(&mut self, is_blocked: bool) -> CheckOutcome {
        self.disk.is_blocked = is_blocked;
        self.feed(Input::DiskSpace { is_available: !is_blocked })?;
        require!(self.reports_full || !is_blocked, "follower/full-disk", "a blocked write is not reported");
        Ok(())
    }

    /// Sends an entry. A follower with a blocked disk must accept only no-op entries.
    fn append(&mut self, rng: &mut Rng) -> CheckOutcome {
        let prev = self.agent.raft().log().last();
        let is_noop = prev.index.0 > 0 && rng.one_in(2);
        let payload = if is_noop {
            Payload::Noop
        } else if prev.index.0 > 0 && self.agent.store().protocol() < Protocol::NEWEST {
            Payload::Command(UPGRADE.encode().0)
        } else {
            Payload::Configuration(members(2))
        };
        let entries = vec![Entry { index: prev.index.next(), term: TERM, payload }];
        let commit = Index(rng.between(self.agent.store().index().0, prev.index.0));
        self.send(MessageKind::Append { prev, entries, commit })?;
        if is_noop || self.disk.is_blocked {
            same!(
                "follower/full-disk",
                self.agent.raft().log().last() != prev,
                is_noop,
                "whether the entry is accepted"
            );
        }
        Ok(())
    }

    /// Prepares a snapshot, which may be corrupt, truncated or announced with the wrong position.
    fn begin_transfer(&mut self, rng: &mut Rng, may_be_damaged: bool) {
        let snapshot = Position { index: Index(self.agent.store().index().0 + rng.between(1, 25)), term: TERM };
        let flaw = may_be_damaged.then(|| rng.below(12));
        let position = Position { index: Index(snapshot.index.0 + u64::from(flaw == Some(0))), term: TERM };
        let mut store = Store::default();
        store.apply(position.index, UPGRADE);
        let meta = SnapshotMeta { position, configuration: members(2), configuration_index: Index(1) };
        let mut bytes: Vec<u8> = Encoder::new(&meta, store, 4096).flatten().collect();
        bytes[0] ^= u8::from(flaw == Some(1));
        bytes.truncate(bytes.len() - usize::from(flaw == Some(2)));
        let chunks = bytes.chunks(bytes.len().div_ceil(rng.between(1, 4) as usize)).map(Bytes::copy_from_slice);
        let count = chunks.len() as u32;
        let transfer = self.transfers.len() as u64 + 1;
        let piece = |(bytes, number)| Piece { transfer, snapshot, number, last: number + 1 == count, bytes };
        self.transfers.push(chunks.zip(0..).map(piece).collect());
    }

    fn finish_write(&mut self) -> CheckOutcome {
        let Some(write) = self.disk.writes.pop_front() else { return Ok(()) };
        self.disk.directory.apply(&write.ops);
        self.disk.segment.clone_from(write.ops[0].file());
        self.disk.persisted = write.seq;
        self.feed(Input::Persisted(write.seq))
    }

    fn finish_reservation(&mut self) -> CheckOutcome {
        let Some((file, size)) = self.disk.reservation.take() else { return Ok(()) };
        let granted = !self.disk.refuses_reservations;
        if granted && file >= self.disk.segment {
            let content = self.disk.directory.files.entry(file.clone()).or_default();
            content.resize(content.len().max(size as usize), 0);
        }
        self.feed(Input::Reserved { file, size, granted })
    }

    fn finish_job(&mut self, has_room: bool) -> CheckOutcome {
        let Some((id, ops)) = self.disk.jobs.pop_front() else { return Ok(()) };
        if !has_room && ops.iter().any(|op| !matches!(op, FileOp::Remove { .. })) {
            return self.feed(Input::JobDone { id, outcome: JobOutcome::NoRoom });
        }
        self.disk.directory.apply(&ops);
        for (position, bytes) in self.snapshots() {
            let mut decoder = Decoder::new();
            let found = decoder.feed(bytes).and_then(|()| decoder.finish()).map(|snapshot| snapshot.meta.position);
            same!("follower/intact-snapshots", found, Ok(position), "the position of a snapshot file");
        }
        self.feed(Input::JobDone { id, outcome: JobOutcome::Done })
    }

    fn snapshots(&self) -> impl Iterator<Item = (Position, &Vec<u8>)> {
        self.disk.directory.files.iter().filter_map(|(name, bytes)| Some((snapshot::position_of(name)?, bytes)))
    }

    fn feed(&mut self, input: impl Into<Input>) -> CheckOutcome {
        let input: Input = input.into();
        let was_full = self.reports_full;
        // A reply that has waited for a write describes an earlier state.
        let must_tell = was_full && self.disk.writes.is_empty() && matches!(input, Input::Packet(_));
        for output in run_batch(&mut self.agent, self.now, [input]) {
            match output {
                Output::Packet { packet, .. } => {
                    let claims_health = matches!(
                        packet.envelope().body,
                        Body::Raft(Message { kind: MessageKind::HeartbeatReply { hampered: false, .. }, .. })
                    );
                    require!(!(must_tell && claims_health), "follower/full-disk", "the leader is not told");
                }
                Output::Persist(write) => self.disk.writes.push_back(write),
                Output::Reserve { file, size } => self.disk.reservation = Some((file, size)),
                Output::Job(job) => {
                    let begins = |op: &FileOp| matches!(op, FileOp::Write { file, offset: 0, .. } if file == "raft/snapshot.new");
                    require!(
                        self.now >= self.paused_until || !job.ops.iter().any(begins),
                        "follower/backoff",
                        "a snapshot begins right after a failure"
                    );
                    self.disk.jobs.push_back((job.id, job.ops));
                }
                Output::Notice(notice @ (Notice::DiskFull | Notice::DiskHasRoom { .. })) => {
                    exercised!("storage/follower: full disks");
                    self.reports_full = notice == Notice::DiskFull;
                    require!(self.reports_full != was_full, "follower/full-disk", "{notice:?} is repeated");
                    if matches!(notice, Notice::DiskHasRoom { after } if after >= LASTING_SHORTAGE) {
                        self.paused_until = self.now;
                    }
                }
                Output::Notice(Notice::Snapshot(SnapshotEvent::Refused { .. })) => {
                    exercised!("storage/follower: snapshots refused");
                }
                Output::Notice(Notice::Snapshot(SnapshotEvent::NoRoom)) => self.paused_until = self.now + PAUSE,
                _ => {}
            }
        }
        require!(!self.agent.has_marked(self.disk.persisted.next()), "follower/marked", "the mark is ahead of the log");
        Ok(())
    }

    /// Finishes all work of the disk, and checks that the disk then has the follower's state and no surplus snapshots.
    fn settle(&mut self) -> CheckOutcome {
        for _ in 0..4 {
            self.wait(PAUSE)?;
            self.finish_reservation()?;
            for _ in 0..1_000 {
                self.finish_write()?;
                self.finish_job(true)?;
            }
        }
        require!(!self.reports_full, "follower/full-disk", "the disk still counts as full");
        require!(self.agent.has_marked(self.disk.persisted), "follower/marked", "the mark lags behind the log");
        require!(
            self.snapshots().count() <= 2,
            "follower/cleanup",
            "the files are {:?}",
            self.disk.directory.files.keys()
        );
        let recovered = self.disk.directory.clone().recover()?;
        let restarted = Agent::start(Config::clone(self.agent.view().config()), 0, recovered, self.now);
        let ends = |agent: &Agent| (agent.raft().log().last(), agent.raft().log().commit());
        same!("follower/durable", ends(&restarted), ends(&self.agent), "the log after a restart");
        Ok(())
    }

    /// Ends the faults. The follower must install a snapshot, and later take one of its own.
    fn catch_up(&mut self, rng: &mut Rng) -> CheckOutcome {
        self.disk.refuses_reservations = false;
        self.block(false)?;
        self.settle()?;
        self.begin_transfer(rng, false);
        let chunks = self.transfers.pop().unwrap_or_default();
        let installed = chunks[0].snapshot.index;
        chunks.into_iter().rev().try_for_each(|chunk| self.send(MessageKind::Piece(chunk)))?;
        self.settle()?;
        same!("follower/installs", self.agent.store().index(), installed, "the index after a snapshot transfer");
        (0..40).try_for_each(|_| self.append(rng))?;
        self.settle()?;
        let base = self.agent.raft().log().base().index;
        require!(base > installed, "follower/compacts", "the log still starts at {base}");
        Ok(())
    }
}

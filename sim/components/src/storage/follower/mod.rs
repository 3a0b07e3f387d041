//! Tests one follower by acting as both its leader and its disk. The test predicts all of the follower's storage
//! activity: log writes, space reservations, log mark updates, snapshots and notices.
//!
//! A second log writer produces the expected log writes. The log writer itself is tested in [`super::writer`].

mod snapshots;

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;

use bytes::Bytes;
use lictor_core::agent::Agent;
use lictor_core::config::Config;
use lictor_core::id::{Index, JobId, PeerId, Round, Term, WriteSeq};
use lictor_core::io::{FileOp, Input, JobOutcome, Notice, Output, SnapshotEvent};
use lictor_core::protocol::Protocol;
use lictor_core::raft::{Entry, HardState, Message, MessageKind, Payload, Piece, Position, SnapshotMeta};
use lictor_core::recovery::{LogMark, Recovered};
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, Envelope};
use lictor_core::time::{Duration, Instant};
use lictor_core::{state_file, wal, wire};

use super::directory::OWNER;
use super::history::members;
use crate::harness::{CheckOutcome, RngExt as _};
use snapshots::{Flaw, Offer, Sign, Snapshots, Task};

const LEADER: PeerId = PeerId::numbered(2);
const TERM: Term = Term(2);
const MARK: &str = "agent/log";

/// The expected state of the log mark.
#[derive(Debug, Default)]
struct Mark {
    wanted: Option<LogMark>,
    pending: Option<LogMark>,
    on_disk: Option<LogMark>,
    not_before: Instant,
}

impl Mark {
    /// Returns when the log mark (the file that records where the log ends) should be written next. Returns `None` if
    /// the mark is up to date or a write is in progress.
    fn due(&self) -> Option<Instant> {
        (self.pending.is_none() && self.wanted != self.on_disk).then_some(self.not_before)
    }

    /// Starts an update of the log mark if one is due. Returns the encoded mark, and whether it overwrites the old mark
    /// in place.
    fn poll(&mut self, now: Instant) -> Option<(Bytes, bool)> {
        self.due().filter(|due| *due <= now)?;
        let bytes = state_file::seal(&self.wanted?);
        (self.pending, self.not_before) = (self.wanted, now + Duration::from_millis(50));
        let is_in_place = self.on_disk.is_some_and(|old| state_file::seal(&old).len() == bytes.len());
        Some((bytes.into(), is_in_place))
    }
}

struct Trial<'a> {
    rng: &'a mut Rng,
    config: Config,
    agent: Agent,
    now: Instant,
    writer: wal::Writer,
    snapshots: Snapshots,
    mark: Mark,
    /// The entries that the agent has received but not yet applied.
    unapplied: VecDeque<Entry>,
    applied: SnapshotMeta,
    /// The log write expected in the current step, if any. It consists of the log's new base position (set only after
    /// installing a snapshot) and the entries to append.
    unwritten: Option<(Option<Position>, Vec<Entry>)>,
    persisted: WriteSeq,
    /// The commit index in the last write, and the time since which a higher index has been unsaved.
    saved: (Index, Option<Instant>),
    jobs: VecDeque<(JobId, Task)>,
    reservation: Option<(String, u64)>,
    /// Whether the disk refuses reservations.
    is_crowded: bool,
    /// Whether the driver has reported that a write is blocked.
    is_blocked: bool,
    full_since: Option<Instant>,
    /// The write whose latency is being measured, and the start of the measurement.
    measured: (WriteSeq, Instant),
    is_unfit: bool,
    /// The leader's snapshot transfers, by number.
    offers: BTreeMap<u64, Offer>,
}

/// Runs one follower through random messages and disk events.
pub(crate) fn run(rng: &mut Rng) -> CheckOutcome {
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
    let mut trial = Trial {
        agent: Agent::new(config.clone(), rng.u64(), Recovered::default(), now),
        writer: wal::Writer::with_options(&wal::Recovered::default(), config.wal.clone()),
        rng,
        config,
        now,
        snapshots: Snapshots::default(),
        mark: Mark::default(),
        unapplied: VecDeque::new(),
        applied: SnapshotMeta { position: Position::START, configuration, configuration_index: Index(0) },
        unwritten: None,
        persisted: WriteSeq(0),
        saved: (Index(0), None),
        jobs: VecDeque::new(),
        reservation: None,
        is_crowded: false,
        is_blocked: false,
        full_since: None,
        measured: (WriteSeq(0), now),
        is_unfit: false,
        offers: BTreeMap::new(),
    };
    let first = trial.append();
    trial.step(&first)?;
    (0..400).try_for_each(|_| trial.draw().map_or(Ok(()), |input| trial.step(&input)))
}

impl Trial<'_> {
    fn last(&self) -> Position {
        self.unapplied.back().map_or(self.applied.position, Entry::position)
    }

    fn has_log(&self) -> bool {
        self.persisted > WriteSeq(0)
    }

    fn message(&self, kind: MessageKind) -> Input {
        Input::Message(Envelope {
            from: LEADER,
            to: OWNER,
            address: self.applied.configuration.servers[&LEADER].address,
            cluster: wire::cluster_tag(&self.config.datacenter),
            body: Body::Raft(Message { term: TERM, kind }),
            knows: Protocol::NEWEST,
            reads: Protocol::NEWEST,
        })
    }

    /// Draws an input, and applies it to the model.
    fn draw(&mut self) -> Option<Input> {
        Some(match self.rng.below(100) {
            0..18 => self.append(),
            18..26 if self.has_log() => {
                self.snapshots.signs.push(Sign::Unfit(self.is_unfit));
                self.snapshots.signs.extend(self.full_since.map(|_| Sign::NoSpace));
                self.message(MessageKind::Heartbeat { commit: self.applied.position.index, round: Round(1) })
            }
            18..34 => {
                self.persisted = WriteSeq(self.rng.between(self.persisted.0, self.writer.last_seq().0));
                Input::Persisted(self.persisted)
            }
            34..64 => self.finish_job()?,
            64..70 => {
                let ((file, size), granted) = (self.reservation.take()?, !self.is_crowded);
                self.writer.handle_reserved(self.now, &file, size, granted);
                Input::Reserved { file, size, granted }
            }
            70 | 71 => {
                self.is_crowded = self.rng.one_in(2);
                return None;
            }
            72 | 73 => {
                self.is_blocked = self.rng.one_in(4);
                Input::DiskSpace { is_available: !self.is_blocked }
            }
            74..86 => self.send_chunk()?,
            _ => {
                self.now = self.now + Duration::from_millis(*self.rng.pick(&[25, 50, 50, 500, 1_000, 1_000, 5_000]));
                Input::Timeout
            }
        })
    }

    /// Generates an append message from the leader. The agent must accept the entries in order, until one does not fit
    /// on its disk. A no-op entry always counts as fitting.
    fn append(&mut self) -> Input {
        let (prev, mut entries, mut accepted, mut claimed) = (self.last(), Vec::new(), Vec::new(), 0);
        for index in prev.index.0 + 1..=prev.index.0 + self.rng.between(1, 4) {
            let is_noop = index > 1 && self.rng.one_in(2);
            let payload = if is_noop { Payload::Noop } else { Payload::Configuration(members(2)) };
            let entry = Entry { index: Index(index), term: TERM, payload };
            let fits = !self.is_blocked && self.writer.has_room(claimed + entry.size());
            claimed += if fits { entry.size() } else { 0 };
            if accepted.len() == entries.len() && (fits || is_noop) {
                accepted.push(entry.clone());
            }
            entries.push(entry);
        }
        self.snapshots.signs.extend((accepted.len() < entries.len()).then_some(Sign::NoSpace));
        self.unapplied.extend(accepted.iter().cloned());
        self.unwritten = (!accepted.is_empty()).then_some((None, accepted));
        let commit = Index(self.rng.between(self.applied.position.index.0, self.last().index.0));
        while let Some(entry) = self.unapplied.pop_front_if(|entry| entry.index <= commit) {
            self.snapshots.growth.push(entry.size() as u64);
            self.applied.position = entry.position();
            if entry.payload != Payload::Noop {
                self.applied.configuration_index = entry.index;
            }
        }
        self.message(MessageKind::Append { prev, entries, commit })
    }

    fn draw_offer(&mut self, transfer: u64) -> Offer {
        let snapshot = Position { index: Index(self.applied.position.index.0 + self.rng.between(1, 25)), term: TERM };
        let flaws = [Flaw::FirstChunk, Flaw::Truncated, Flaw::OtherPosition];
        let flaw = self.rng.one_in(4).then(|| *self.rng.pick(&flaws));
        let index = Index(snapshot.index.0 + u64::from(flaw == Some(Flaw::OtherPosition)));
        let position = Position { index, term: TERM };
        let meta = SnapshotMeta { position, configuration: members(2), configuration_index: Index(1) };
        let mut bytes = snapshots::encode(&meta).concat();
        bytes[0] ^= u8::from(flaw == Some(Flaw::FirstChunk));
        bytes.truncate(bytes.len() - usize::from(flaw == Some(Flaw::Truncated)));
        let chunks = bytes.chunks(bytes.len().div_ceil(self.rng.between(1, 4) as usize));
        let count = chunks.len() as u32;
        let piece = |(bytes, number): (&[u8], u32)| Piece {
            transfer,
            snapshot,
            number,
            last: number + 1 == count,
            bytes: Bytes::copy_from_slice(bytes),
        };
        Offer { pieces: chunks.zip(0..).map(piece).collect(), flaw }
    }

    /// Sends a random chunk of the current transfer, or a delayed chunk of the previous one.
    fn send_chunk(&mut self) -> Option<Input> {
        if self.rng.one_in(10) {
            let transfer = self.offers.len() as u64 + 1;
            let offer = self.draw_offer(transfer);
            self.offers.insert(transfer, offer);
        }
        let offer = self.offers.values().nth_back(usize::from(self.rng.one_in(8)))?;
        let piece = self.rng.pick(&offer.pieces).clone();
        if self.has_log() && piece.snapshot.index > self.applied.position.index {
            self.snapshots.receive(self.now, offer, piece.number);
        }
        Some(self.message(MessageKind::Piece(piece)))
    }

    fn finish_job(&mut self) -> Option<Input> {
        let (id, task) = self.jobs.pop_front()?;
        let has_room = task == Task::Other || !self.rng.one_in(25);
        if task == Task::Mark {
            self.mark.on_disk = self.mark.pending.take().filter(|_| has_room);
            if !has_room {
                self.mark.not_before = self.now + Duration::from_secs(1);
            }
        } else if !has_room {
            self.snapshots.fail(self.now, task);
        } else if let Some(position) = self.snapshots.complete(self.now, task, &mut self.writer) {
            self.unapplied.retain(|entry| entry.index > position.index);
            (self.applied.position, self.applied.configuration_index) = (position, Index(1));
            self.unwritten = Some((Some(position), Vec::new()));
        }
        if self.agent.raft().leader().is_none() {
            self.snapshots.signs.retain(|sign| !matches!(sign, Sign::Acknowledged { .. }));
        }
        Some(Input::JobDone { id, outcome: if has_room { JobOutcome::Done } else { JobOutcome::NoRoom } })
    }

    /// Updates the model at the end of a step. Returns the log write that the real follower is expected to issue, if
    /// any.
    fn end_step(&mut self) -> Option<lictor_core::io::Write> {
        let (now, has_log, commit) = (self.now, self.has_log(), self.applied.position.index);
        self.snapshots.poll(now, &self.config.snapshots, &self.applied, has_log);
        self.writer.handle_persisted(self.persisted);
        let hard_state = Some(HardState { term: TERM, vote: None, commit });
        if self.saved.0 < commit && now >= *self.saved.1.get_or_insert(now) + Duration::from_secs(1) {
            self.unwritten.get_or_insert_default();
        }
        if self.unwritten.is_some() {
            self.saved = (commit, None);
        }
        let write = self.unwritten.take().map(|(base, all)| self.writer.write(self.persisted, hard_state, base, &all));
        if let Some((file, size)) = self.writer.poll_reserve(now) {
            self.snapshots.signs.push(Sign::Reserve(file.clone(), size));
            self.reservation = Some((file, size));
        }
        let is_full = self.writer.is_full() || self.is_blocked;
        if is_full != self.full_since.is_some() {
            let since = std::mem::replace(&mut self.full_since, is_full.then_some(now));
            self.snapshots.signs.push(since.map_or(Sign::DiskFull, |since| Sign::DiskHasRoom(now.since(since))));
        }
        if let Some(extent) = self.writer.poll_extent(self.persisted) {
            self.mark.wanted = Some(LogMark { extent, has_peers: true });
        }
        if self.persisted >= self.measured.0 {
            self.measured = (self.writer.last_seq(), now);
        }
        self.is_unfit = is_full || now >= self.measured.1 + self.config.raft.election_timeout;
        write
    }

    fn step(&mut self, input: &Input) -> CheckOutcome {
        let (write, mark) = (self.end_step(), self.mark.poll(self.now));
        let (mut signs, tasks) = (take(&mut self.snapshots.signs), take(&mut self.snapshots.tasks));
        self.agent.handle_input(self.now, input.clone());
        let (mut found_writes, mut found_marks, mut found_tasks, mut found_signs) = (vec![], vec![], vec![], vec![]);
        while let Some(output) = self.agent.poll_output() {
            match output {
                Output::Persist(write) => found_writes.push(write),
                Output::Job(job) if job.ops[0].file().starts_with("raft/") => {
                    let task = tasks.get(found_tasks.len()).map_or(Task::Other, |(task, _)| *task);
                    self.jobs.push_back((job.id, task));
                    found_tasks.push((task, job.ops));
                }
                Output::Job(job) if job.ops[0].file().starts_with(MARK) => {
                    self.jobs.push_back((job.id, Task::Mark));
                    found_marks.extend(job.ops.into_iter().filter_map(|op| match op {
                        FileOp::Write { file, bytes, .. } => Some((bytes, file == MARK)),
                        _ => None,
                    }));
                }
                Output::Job(job) => self.jobs.push_back((job.id, Task::Other)),
                output => found_signs.extend(self.sign(output)),
            }
        }
        signs.sort();
        found_signs.sort();
        let found = (found_signs, found_tasks, found_marks, found_writes);
        let expected = (signs, tasks, Vec::from_iter(mark), Vec::from_iter(write));
        require!(found == expected, "follower/outputs", "{input:?} caused {found:?}, expected {expected:?}");
        self.check_state()
    }

    fn sign(&mut self, output: Output) -> Option<Sign> {
        let sign = match output {
            Output::Notice(Notice::Snapshot(event)) => match event {
                SnapshotEvent::Taken { position, bytes } => {
                    exercised!("storage/follower: snapshots taken");
                    Sign::Taken(position, bytes)
                }
                SnapshotEvent::Installed { from: LEADER, position, bytes } => {
                    exercised!("storage/follower: snapshots installed");
                    Sign::Installed(position, bytes)
                }
                SnapshotEvent::Refused { from: LEADER, .. } => {
                    exercised!("storage/follower: snapshots refused");
                    Sign::Refused
                }
                event => return matches!(event, SnapshotEvent::NoRoom).then_some(Sign::NoRoom),
            },
            Output::Notice(Notice::DiskFull) => {
                exercised!("storage/follower: full disks");
                Sign::DiskFull
            }
            Output::Notice(Notice::DiskHasRoom { after }) => return Some(Sign::DiskHasRoom(after)),
            Output::Reserve { file, size } => return Some(Sign::Reserve(file, size)),
            Output::Discard(_) => return Some(Sign::StoreDiscarded),
            Output::Message { envelope: Envelope { body: Body::Raft(message), .. }, .. } => {
                return match message.kind {
                    MessageKind::PieceReply { transfer, next, missing } => {
                        Some(Sign::Acknowledged { transfer, next, missing })
                    }
                    MessageKind::HeartbeatReply { hampered, .. } => Some(Sign::Unfit(hampered)),
                    _ => None,
                };
            }
            Output::Message { envelope, .. } => return (envelope.body == Body::NoSpace).then_some(Sign::NoSpace),
            _ => return None,
        };
        Some(sign)
    }

    fn check_state(&self) -> CheckOutcome {
        let marked = self.mark.on_disk.map_or(WriteSeq(0), |mark| mark.extent.seq);
        require!(
            self.agent.has_marked(marked) && !self.agent.has_marked(marked.next()),
            "follower/marked",
            "the log mark on disk covers write {marked}, but the agent reports otherwise"
        );
        let (found, due) = (self.agent.poll_timeout(), Instant::earlier(self.mark.due(), self.writer.poll_timeout()));
        require!(
            Instant::earlier(found, due) == found,
            "follower/timeout",
            "at {}, the agent's next timeout is {found:?}, and its storage needs one at {due:?}",
            self.now
        );
        let (base, newest) = (self.agent.raft().log().base().index, self.snapshots.newest());
        require!(
            base <= newest && base.0 + self.config.snapshots.trailing_entries >= newest.0,
            "follower/compacted",
            "the log in memory starts after entry {base}, and the newest snapshot is at {newest}"
        );
        Ok(())
    }
}

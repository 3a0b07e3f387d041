//! A model of the snapshots that a follower takes, receives and keeps.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use bytes::Bytes;
use lictor_core::config;
use lictor_core::file::FileOp;
use lictor_core::id::Index;
use lictor_core::raft::{Piece, Position, SnapshotMeta};
use lictor_core::snapshot::Encoder;
use lictor_core::store::Store;
use lictor_core::time::{Duration, Instant};
use lictor_core::wal::Writer;

use crate::storage::directory::snapshot_name;

const OWN: &str = "raft/snapshot.new";
const RECEIVED: &str = "raft/snapshot.received";

/// How long the follower pauses its work on snapshots after it runs out of disk space or receives an invalid snapshot.
const PAUSE: Duration = Duration::from_secs(5);

/// Returns the chunks of a snapshot of an empty store.
pub(super) fn encode(meta: &SnapshotMeta) -> Vec<Bytes> {
    let mut store = Store::default();
    store.note_applied(meta.position.index);
    Encoder::new(meta, store, 4096).collect()
}

/// The purpose of a file task. In the tasks that store a snapshot from the leader, `attempt` identifies the attempt to
/// receive that snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Task {
    OwnChunk,
    OwnName(Position),
    Chunks { attempt: u64, next: u32 },
    Name { attempt: u64, position: Position },
    Cleanup,
    Mark,
    Other,
}

/// An observable effect of a step, such as a reply to the leader, a notice to the operator or a request to the driver.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sign {
    Taken(Position, u64),
    Installed(Position, u64),
    Refused,
    NoRoom,
    Acknowledged { transfer: u64, next: u32, missing: Option<u32> },
    StoreDiscarded,
    DiskFull,
    DiskHasRoom(Duration),
    NoSpace,
    Unfit(bool),
    Reserve(String, u64),
}

/// What is wrong with the snapshot that the leader sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    FirstChunk,
    Truncated,
    OtherPosition,
}

/// A snapshot that the leader sends.
#[derive(Clone, Debug)]
pub(super) struct Offer {
    pub(super) pieces: Vec<Piece>,
    pub(super) flaw: Option<Flaw>,
}

#[derive(Debug)]
struct Incoming {
    offer: Offer,
    held: BTreeSet<u32>,
    written: u32,
    durable: u32,
}

impl Incoming {
    fn bytes(&self, chunks: u32) -> u64 {
        self.offer.pieces[..chunks as usize].iter().map(|piece| piece.bytes.len() as u64).sum()
    }

    fn acknowledgement(&self) -> Sign {
        let (transfer, last) = (self.offer.pieces[0].transfer, self.offer.pieces.len() as u32 - 1);
        let missing = (self.held.len() > self.written as usize).then_some(self.written);
        Sign::Acknowledged { transfer, next: self.durable.min(last), missing }
    }
}

/// A model of the follower's snapshots. It also holds the results that the current test step must produce.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// The sizes of the entries that have been applied since the last snapshot.
    pub(super) growth: Vec<u64>,
    /// The snapshot that the follower is taking of its own state, as `(position, size, entry_sizes)`. `entry_sizes` is
    /// moved out of `growth` when the snapshot starts, and is put back if the snapshot is abandoned.
    own: Option<(Position, u64, Vec<u64>)>,
    own_tasks: usize,
    incoming: Option<Incoming>,
    attempt: u64,
    on_disk: BTreeMap<Position, u64>,
    paused_until: Instant,
    pub(super) tasks: Vec<(Task, Vec<FileOp>)>,
    pub(super) signs: Vec<Sign>,
}

fn remove(file: impl Into<String>) -> FileOp {
    FileOp::Remove { file: file.into() }
}

fn write(file: &str, offset: u64, bytes: &Bytes) -> Vec<FileOp> {
    let write = FileOp::Write { file: file.to_owned(), offset, bytes: bytes.clone() };
    if offset == 0 { vec![remove(file), write] } else { vec![write] }
}

fn rename(file: &str, position: Position) -> Vec<FileOp> {
    vec![FileOp::Rename { file: file.to_owned(), to: snapshot_name(position) }]
}

impl Snapshots {
    /// Ends a step, and starts a snapshot if one is due. `meta` describes the applied state.
    pub(super) fn poll(&mut self, now: Instant, options: &config::Snapshots, meta: &SnapshotMeta, has_log: bool) {
        self.incoming.take_if(|incoming| incoming.offer.pieces[0].snapshot.index <= meta.position.index);
        let (bytes, newest) = (self.growth.iter().sum::<u64>(), self.on_disk.values().next_back().unwrap_or(&0));
        let is_due = (self.growth.len() as u64 >= options.entries || bytes >= options.bytes) && bytes >= newest / 2;
        if is_due && has_log && self.own_tasks == 0 && self.incoming.is_none() && now >= self.paused_until {
            let mut size = 0;
            for chunk in encode(meta) {
                self.tasks.push((Task::OwnChunk, write(OWN, size, &chunk)));
                (size, self.own_tasks) = (size + chunk.len() as u64, self.own_tasks + 1);
            }
            self.own = Some((meta.position, size, take(&mut self.growth)));
        }
    }

    fn abandon_own(&mut self) {
        if let Some((_, _, growth)) = self.own.take() {
            self.growth.extend(growth);
            self.signs.push(Sign::StoreDiscarded);
        }
    }

    fn refuse(&mut self, now: Instant) {
        (self.incoming, self.paused_until) = (None, now + PAUSE);
        self.signs.push(Sign::Refused);
    }

    pub(super) fn receive(&mut self, now: Instant, offer: &Offer, number: u32) {
        let (transfer, current) =
            (offer.pieces[0].transfer, self.incoming.as_ref().map(|it| it.offer.pieces[0].transfer));
        if now < self.paused_until || Some(transfer) < current {
            return;
        }
        if Some(transfer) > current {
            self.abandon_own();
            self.attempt += 1;
            self.incoming = Some(Incoming { offer: offer.clone(), held: BTreeSet::new(), written: 0, durable: 0 });
        }
        let Some(incoming) = &mut self.incoming else { return };
        incoming.held.insert(number);
        let mut ops = Vec::new();
        while incoming.held.contains(&incoming.written) {
            let piece = &offer.pieces[incoming.written as usize];
            if offer.flaw == Some(Flaw::FirstChunk) || piece.last && offer.flaw == Some(Flaw::Truncated) {
                return self.refuse(now);
            }
            ops.extend(write(RECEIVED, incoming.bytes(incoming.written), &piece.bytes));
            incoming.written += 1;
        }
        if ops.is_empty() {
            self.signs.push(incoming.acknowledgement());
        } else {
            self.tasks.push((Task::Chunks { attempt: self.attempt, next: incoming.written }, ops));
        }
    }

    /// Handles a task that failed because the disk is full.
    pub(super) fn fail(&mut self, now: Instant, task: Task) {
        let draft = match task {
            Task::OwnChunk | Task::OwnName(_) => {
                self.own_tasks -= 1;
                self.abandon_own();
                OWN
            }
            Task::Chunks { .. } | Task::Name { .. } => {
                self.incoming = None;
                RECEIVED
            }
            _ => return,
        };
        self.paused_until = now + PAUSE;
        self.tasks.push((Task::Cleanup, vec![remove(draft)]));
        self.signs.push(Sign::NoRoom);
    }

    /// Handles a completed task. Returns the position of the leader's snapshot if the task has installed it.
    pub(super) fn complete(&mut self, now: Instant, task: Task, writer: &mut Writer) -> Option<Position> {
        self.own_tasks -= usize::from(matches!(task, Task::OwnChunk | Task::OwnName(_)));
        match (task, &self.own, &mut self.incoming) {
            (Task::OwnChunk, Some((position, ..)), _) if self.own_tasks == 0 => {
                self.tasks.push((Task::OwnName(*position), rename(OWN, *position)));
                self.own_tasks += 1;
            }
            (Task::OwnName(position), &Some((_, size, _)), _) => {
                self.own = None;
                self.signs.extend([Sign::Taken(position, size), Sign::StoreDiscarded]);
                self.keep(position, size, 2, writer);
            }
            (Task::Chunks { attempt, next }, _, Some(incoming)) if attempt == self.attempt => {
                incoming.durable = next;
                let (position, is_whole) =
                    (incoming.offer.pieces[0].snapshot, next as usize == incoming.offer.pieces.len());
                if is_whole && incoming.offer.flaw.is_some() {
                    self.refuse(now);
                } else {
                    self.signs.push(incoming.acknowledgement());
                    self.tasks.extend(is_whole.then(|| (Task::Name { attempt, position }, rename(RECEIVED, position))));
                }
            }
            (Task::Name { attempt, position }, _, Some(incoming)) if attempt == self.attempt => {
                let size = incoming.bytes(incoming.written);
                (self.incoming, self.growth) = (None, Vec::new());
                self.signs.extend([Sign::Installed(position, size), Sign::StoreDiscarded]);
                self.keep(position, size, 1, writer);
                return Some(position);
            }
            (Task::OwnName(position) | Task::Name { position, .. }, ..) if !self.on_disk.contains_key(&position) => {
                self.tasks.push((Task::Cleanup, vec![remove(snapshot_name(position))]));
            }
            _ => {}
        }
        None
    }

    /// Adds a snapshot, and deletes all but the newest `count` snapshots. Also discards the log segments that the
    /// oldest remaining snapshot covers.
    fn keep(&mut self, position: Position, size: u64, count: usize, writer: &mut Writer) {
        self.on_disk.insert(position, size);
        let oldest = self.on_disk.keys().nth_back(count - 1).copied().unwrap_or_default();
        let surplus = self.on_disk.keys().rev().skip(count);
        let mut ops: Vec<FileOp> = surplus.map(|position| remove(snapshot_name(*position))).collect();
        self.on_disk.retain(|position, _| *position >= oldest);
        ops.extend(writer.discard(oldest.index));
        self.tasks.extend((!ops.is_empty()).then_some((Task::Cleanup, ops)));
    }

    /// Returns the index of the newest snapshot on disk.
    pub(super) fn newest(&self) -> Index {
        self.on_disk.keys().next_back().map_or(Index(0), |position| position.index)
    }
}

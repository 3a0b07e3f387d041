//! Drives a group of raft state machines through their public interface, with random calls. The servers must agree on
//! the committed entries and on each term's leader, ignore invalid messages, and not depend on the absolute time.
//!
//! The group has tiny windows and logs, and a network that drops, duplicates and reorders messages. Time advances in
//! whole ticks and sizes are multiples of 16 bytes, so that timeouts and limits are often hit exactly.

mod calls;
mod long_log;
mod server;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use lictor_core::id::{Index, PeerId, Round, Term};
use lictor_core::raft::{
    Change, Configuration, Entry, Event, Message, MessageKind as Kind, Options, Payload, Piece, Position, SnapshotMeta,
    SnapshotRequest,
};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use crate::harness::{CheckOutcome, RngExt as _};
use calls::{Call, Outcome, WINDOW};
use server::{Disk, Server, Start};

const TICK: Duration = Duration::from_millis(10);

/// The number of ticks for which each raft group is simulated.
const TICKS: u64 = 220;

/// The highest term that a server with an ordinary term accepts in a message.
const HIGHEST_TERM: Term = Term((1 << 62) + (1 << 20));

fn peer(number: usize) -> PeerId {
    PeerId::numbered(number as u64 + 1)
}

fn address(number: u64) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, number as u8], 8300))
}

/// Returns the number of chunks of the snapshot at `position`.
fn chunks(position: Position) -> u32 {
    1 + (position.index.0 % 7) as u32
}

struct Group<'a> {
    rng: &'a mut Rng,
    options: Options,
    now: Instant,
    founders: Configuration,
    servers: Vec<Server>,
    /// The messages in transit, with their arrival times, senders and receivers.
    network: Vec<(Instant, PeerId, PeerId, Message)>,
    loss_percent: u64,
    /// For each server, the time until which it receives no messages.
    deaf_until: Vec<Instant>,
    snapshots: BTreeMap<Position, SnapshotMeta>,
    committed: BTreeMap<Index, Entry>,
    leaders: BTreeMap<Term, PeerId>,
}

/// Runs one raft group. The run starts with the bootstrap, and ends by recovering the group from a single surviving
/// server.
pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    let options = Options {
        election_timeout: TICK * 10,
        election_spread: TICK * *rng.pick(&[0, 0, 6]),
        heartbeat_interval: TICK * *rng.pick(&[2, 3]),
        clock_drift_percent: *rng.pick(&[5, 10]),
        append_bytes: *rng.pick(&[32, 96, 256]),
        inflight_messages: *rng.pick(&[1, 2, 8]),
        inflight_bytes: *rng.pick(&[96, 192, 4096]),
        rare_choices: false,
    };
    let (size, now) = (rng.between(3, 5) as usize, Instant::from_millis(10_000));
    let founders = Configuration::new((0..size - rng.below(3) as usize).map(|at| (peer(at), address(at as u64))));
    let mut start = |at: usize| {
        let bootstrap = Some(founders.clone()).filter(|members| members.is_member(peer(at)) && !rng.one_in(3));
        Server::start(peer(at), Disk::default(), &options, &Start { bootstrap, forced: None }, now)
    };
    let servers = (0..size).map(&mut start).collect();
    let mut group = Group {
        loss_percent: *rng.pick(&[0, 5, 15, 30]),
        rng,
        options,
        now,
        founders,
        servers,
        network: Vec::new(),
        deaf_until: vec![now; size],
        snapshots: BTreeMap::new(),
        committed: BTreeMap::new(),
        leaders: BTreeMap::new(),
    };
    (0..TICKS).try_for_each(|_| group.tick())?;
    // The operator forces a membership on the only server that is left, which may lack committed entries.
    group.servers.truncate(1);
    group.network.clear();
    group.committed.clear();
    group.leaders.clear();
    group.restart(0, Some(Configuration::new([(peer(0), address(9))])));
    (0..8).try_for_each(|_| group.tick())?;
    if rng.one_in(2) { long_log::run(rng) } else { Ok(()) }
}

impl Group<'_> {
    fn call(&mut self, at: usize, call: &Call) -> Result<Outcome, String> {
        exercised!("raft/group: calls");
        self.servers[at].call(call, self.now)
    }

    fn tick(&mut self) -> CheckOutcome {
        self.now = self.now + TICK;
        for at in 0..self.servers.len() {
            if self.rng.one_in(150) {
                self.deaf_until[at] = self.now + TICK * *self.rng.pick(&[6, 12, 12, 25, 25, 110]);
            }
            if self.rng.one_in(200) && self.servers.len() > 1 {
                self.restart(at, None);
            }
            if !self.rng.one_in(8) {
                self.take_inputs(at)?;
                self.act(at)?;
                self.end_batch(at)?;
            }
        }
        Ok(())
    }

    fn restart(&mut self, at: usize, forced: Option<Configuration>) {
        let server = &mut self.servers[at];
        let mut disk = server.disk.clone();
        let completed = self.rng.below(server.writes.len() as u64 + 1) as usize;
        server.writes.drain(..completed).for_each(|write| disk.write(write));
        let bootstrap = Some(self.founders.clone()).filter(|members| members.is_member(server.id) && forced.is_none());
        *server = Server::start(server.id, disk, &self.options, &Start { bootstrap, forced }, self.now);
    }

    fn take_inputs(&mut self, at: usize) -> CheckOutcome {
        let (id, now) = (peer(at), self.now);
        while !self.rng.one_in(3)
            && let Some(write) = self.servers[at].writes.pop_front()
        {
            let seq = write.0;
            self.servers[at].disk.write(write);
            self.call(at, &Call::Persisted(seq))?;
        }
        let arrived: Vec<_> = self.network.extract_if(.., |(due, _, to, _)| *to == id && *due <= now).collect();
        for (_, from, _, message) in arrived {
            if now >= self.deaf_until[at] {
                self.call(at, &Call::Message(from, message))?;
            }
        }
        // A timeout may fire early or late. Late timeouts also break ties between candidates.
        let due = self.servers[at].raft.poll_timeout();
        if due.is_some_and(|due| self.rng.one_in(if due <= now { 2 } else { 6 })) {
            self.call(at, &Call::Timeout)?;
        }
        Ok(())
    }

    /// Simulates the application on server `at`: sometimes installs a received snapshot, and then makes a few random
    /// calls to the raft API.
    fn act(&mut self, at: usize) -> CheckOutcome {
        if self.rng.one_in(3)
            && let Some(meta) = self.servers[at].received.take()
            && self.call(at, &Call::Install(meta.clone()))? == Outcome::Flag(true)
        {
            self.servers[at].disk.snapshot = Some(meta);
            exercised!("raft/group: snapshots installed");
        }
        let calls = if self.servers[at].raft.is_leader() { self.rng.below(4) } else { self.rng.below(4) / 3 };
        for _ in 0..calls {
            if self.rng.one_in(16) {
                let (call, before) = (self.draw_invalid(at), self.servers[at].raft.status());
                self.call(at, &call)?;
                let after = self.servers[at].raft.status();
                require!(after == before, "raft-group/invalid-message", "{call:?} changed {before:?} to {after:?}");
            }
            let call = self.draw_call(at);
            let outcome = self.call(at, &call)?;
            if matches!(outcome, Outcome::Changed(Ok(_))) {
                exercised!("raft/group: membership changes");
            }
        }
        Ok(())
    }

    fn draw_call(&mut self, at: usize) -> Call {
        let (rng, server) = (&mut *self.rng, &mut self.servers[at]);
        let number = rng.below(self.deaf_until.len() as u64);
        let (id, kept) = (peer(number as usize), 16 * rng.below(24) as usize);
        let address = address(if rng.one_in(2) { number } else { rng.below(8) });
        let applied = server.raft.log().applied();
        match rng.below(400) {
            0 => Call::StepAside,
            1 | 2 => Call::Transfer(rng.one_in(2).then_some(id)),
            3..8 => Call::TransferIfUnfit,
            8..14 => Call::SetUnfit(rng.one_in(2)),
            14..17 => Call::Forget(id),
            17..20 => Call::BeginTransfer(id, None),
            20..26 => Call::Change(Change::Remove(id)),
            26..42 => Call::Change(Change::Add { id, address }),
            42..58 => Call::Change(Change::Promote(id)),
            58..64 => Call::Change(Change::Move { id, address }),
            64..90 => Call::ReadIndex,
            90..110 => Call::Bootstrap(self.founders.clone()),
            110..130 => {
                Call::Trim { applied: Index(applied.0 + 1 - rng.below(2)), bytes: 16 * rng.below(16) as usize, kept }
            }
            130..170 if applied > Index(0) && applied <= server.raft.status().durable => {
                server.disk.snapshot = Some(server.raft.snapshot_meta());
                Call::Compact { snapshot: applied, trailing: rng.below(4), kept }
            }
            _ => Call::Propose(Bytes::from(vec![rng.below(256) as u8; 16 * rng.below(4) as usize])),
        }
    }

    /// Generates an invalid raft message, as a faulty peer might send. The message is chosen so that wrongly accepting
    /// it would change the server's state.
    fn draw_invalid(&mut self, at: usize) -> Call {
        let other = peer(self.rng.below(self.deaf_until.len() as u64) as usize);
        exercised!("raft/group: invalid messages");
        let (raft, stranger) = (&self.servers[at].raft, peer(20));
        let (term, last) = (raft.status().term, raft.log().last());
        let entry = |step: u64, term: Term| Entry { index: Index(last.index.0 + step), term, payload: Payload::Noop };
        let append = |entries| Kind::Append { prev: last, entries, commit: raft.log().commit() };
        let heartbeat = Kind::Heartbeat { commit: last.index, round: Round(1) };
        let snapshot = Position { index: last.index.next(), term };
        let piece = Kind::Piece(Piece { transfer: 1, snapshot, number: 0, last: true, bytes: Bytes::new() });
        let (from, term, kind) = match (self.rng.below(10), raft.leader()) {
            (0, _) => (other, HIGHEST_TERM.next(), heartbeat),
            (1, _) => {
                let replies = [Kind::VoteReply { granted: true }, Kind::Appended { matched: last.index }];
                (stranger, Term(term.0 + self.rng.below(2)), self.rng.pick(&replies).clone())
            }
            (2, _) => (stranger, term.next(), Kind::PreVoteReply { granted: true }),
            (3 | 4, Some(_)) => {
                let requests = [heartbeat, piece, append(vec![entry(1, term)]), Kind::TimeoutNow];
                (stranger, term, self.rng.pick(&requests).clone())
            }
            (5..9, Some(_)) if raft.is_leader() => {
                let replies = [
                    Kind::Appended { matched: last.index.next() },
                    Kind::HeartbeatReply { round: Round(1 << 40), hampered: false },
                    Kind::PieceReply { transfer: self.rng.below(4), next: 99, missing: None },
                ];
                (other, term, self.rng.pick(&replies).clone())
            }
            (5..9, Some(leader)) => {
                let gap = vec![entry(1, term), entry(3, term)];
                let lists = [
                    vec![entry(2, term)],
                    gap,
                    vec![entry(1, term.next())],
                    vec![entry(1, term), entry(2, term.prev())],
                ];
                (leader, term, append(self.rng.pick(&lists).clone()))
            }
            _ => (peer(at), term.next(), heartbeat),
        };
        Call::Message(from, Message { term, kind })
    }

    fn end_batch(&mut self, at: usize) -> CheckOutcome {
        let log = self.servers[at].raft.log();
        if (log.applied() < log.commit() && !self.rng.one_in(4) || self.rng.one_in(16))
            && let Outcome::Committed(entries) = self.call(at, &Call::Committed)?
        {
            for entry in entries {
                let first = self.committed.entry(entry.index).or_insert_with(|| entry.clone());
                require!(*first == entry, "raft-group/agreement", "{entry:?} and {first:?} were both committed");
            }
        }
        self.receive_chunks(at)?;
        self.send_chunks(at)?;
        if self.servers[at].raft.is_leader() {
            let term = self.servers[at].raft.status().term;
            let first = *self.leaders.entry(term).or_insert(peer(at));
            require!(first == peer(at), "raft-group/one-leader", "{first} and {} both led term {term}", peer(at));
            self.call(at, &Call::BeginRound)?;
        }
        let seq = self.servers[at].next_seq();
        let Outcome::Ready(write, events, messages) = self.call(at, &Call::Ready(seq))? else { return Ok(()) };
        if events.iter().any(|event| matches!(event, Event::BecameLeader { .. })) {
            exercised!("raft/group: elections");
        }
        let server = &mut self.servers[at];
        if let Some(write) = write {
            server.writes.push_back((seq, write, server.raft.log().from(write.first).cloned().collect()));
        }
        for (to, message) in messages {
            let copies = if self.rng.percent(self.loss_percent) { 0 } else { 1 + self.rng.below(20) / 19 };
            for _ in 0..copies {
                let delay = if self.rng.one_in(8) { self.rng.below(14) } else { self.rng.below(2) };
                self.network.push((self.now + TICK * delay as u32, peer(at), to, message.clone()));
            }
        }
        Ok(())
    }

    fn send_chunks(&mut self, at: usize) -> CheckOutcome {
        while let Some(request) = self.servers[at].raft.poll_snapshot(WINDOW) {
            let server = &self.servers[at];
            let call = match request {
                SnapshotRequest::Begin(peer) => {
                    let meta = server.raft.snapshot_meta();
                    let position = meta.position;
                    self.snapshots.insert(position, meta);
                    Call::BeginTransfer(peer, Some(position))
                }
                SnapshotRequest::Piece { peer, number, .. } => {
                    let last = server.raft.snapshot_in_transfer(peer).is_none_or(|at| number + 1 == chunks(at));
                    Call::SendPiece { peer, number, bytes: Bytes::from_static(&[0; 48]), last }
                }
            };
            self.call(at, &call)?;
        }
        Ok(())
    }

    fn receive_chunks(&mut self, at: usize) -> CheckOutcome {
        if self.servers[at].raft.is_leader() {
            return Ok(());
        }
        let Outcome::Pieces(pieces) = self.call(at, &Call::TakePieces)? else { return Ok(()) };
        for (leader, piece) in pieces {
            let server = &mut self.servers[at];
            let (current, chunks_held) = &mut server.incoming;
            let transfer = (server.raft.status().term, piece.transfer);
            if transfer < *current {
                continue;
            }
            // A follower that loses its chunks looks to the leader like one that has restarted.
            if transfer > *current || self.rng.one_in(25) {
                *current = transfer;
                chunks_held.clear();
            }
            chunks_held.insert(piece.number);
            let next = chunks_held.iter().zip(0..).take_while(|(held, number)| **held == *number).count() as u32;
            let missing = (chunks_held.len() > next as usize).then_some(next);
            if next == chunks(piece.snapshot) && !self.rng.one_in(4) {
                server.received = self.snapshots.get(&piece.snapshot).cloned();
            }
            self.call(at, &Call::Acknowledge { leader, transfer: piece.transfer, next, missing })?;
        }
        Ok(())
    }
}

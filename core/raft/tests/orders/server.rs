//! The model of one server, including its disk and its clock.

use std::collections::VecDeque;
use std::net::SocketAddr;

use lictor_base::codec;
use lictor_base::id::{Index, PeerId, Term, WriteSeq};
use lictor_base::rng::Rng;
use lictor_base::time::{Duration, Instant};
use lictor_raft::{Configuration, Entry, HardState, InitialState, Message, MessageKind, Options, Position, Raft};

/// The number of servers.
pub(crate) const SERVERS: usize = 3;

/// The highest term that a server may start.
pub(crate) const LAST_TERM: Term = Term(5);

/// The length of a *moment* in milliseconds. Time in the model advances in whole moments.
pub(crate) const MOMENT_MS: u64 = 20;

/// How far a leader's clock advances in one moment (a time step of the model), in milliseconds. Clocks may drift by
/// five percent in either direction, and the model uses the worst case. The leader's clock is slow, which extends its
/// lease. All other clocks are fast, which lets the followers vote early.
const SLOW_MOMENT_MS: u64 = 19;

/// How far the clock of a follower or candidate advances in one moment (a time step of the model), in milliseconds.
const FAST_MOMENT_MS: u64 = 21;

/// Returns the options for all servers. Election timeouts need no jitter, because the model can fire an expired timeout
/// at any later time.
fn options() -> Options {
    Options {
        // Votes are unblocked after 20 moments, and a lease ends just before that.
        election_timeout: Duration::from_millis(20 * FAST_MOMENT_MS),
        election_spread: Duration::ZERO,
        heartbeat_interval: Duration::from_millis(10 * SLOW_MOMENT_MS),
        // Send one entry per message, so that a follower can end up with any prefix of the log.
        append_bytes: 0,
        ..Options::default()
    }
}

/// An event at a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Input {
    /// The given number of moments elapses.
    Moments(u32),
    /// The server's expired timeout fires.
    Timeout,
    /// The packet with this number arrives.
    Packet(u32),
    /// The oldest write in progress becomes durable.
    Persisted,
    /// The server crashes, loses its unfinished writes, and restarts.
    ///
    /// A write that reaches the disk just before a crash needs no separate step. It is modeled as `Persisted` followed
    /// by `Crash`, where the messages triggered by `Persisted` are never delivered.
    Crash,
    /// A client proposes a command.
    Propose,
}

/// The messages that a server sends to one peer in one batch. They are delivered together.
#[derive(Clone, Debug)]
pub(crate) struct Packet {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) messages: Vec<Message>,
}

#[derive(Clone)]
struct Write {
    hard_state: HardState,
    first: Index,
    entries: Vec<Entry>,
}

#[derive(Clone, Default)]
struct Disk {
    hard_state: HardState,
    entries: Vec<Entry>,
    in_progress: VecDeque<Write>,
    /// Whether a crash erases the vote. This is an injected bug.
    forgets_vote: bool,
}

/// A server with its own independent clock.
#[derive(Clone)]
pub(crate) struct Server {
    number: usize,
    clock: Instant,
    raft: Raft,
    disk: Disk,
    seq: WriteSeq,
    /// The last vote that was reported to raft as durable. The test keeps this record across crashes, even if the disk
    /// loses the vote.
    confirmed_vote: Option<(Term, PeerId)>,
}

pub(crate) fn id(number: usize) -> PeerId {
    PeerId::numbered(number as u64 + 1)
}

impl Disk {
    fn complete_oldest(&mut self) {
        let Some(write) = self.in_progress.pop_front() else { return };
        self.hard_state = write.hard_state;
        self.entries.retain(|entry| entry.index < write.first);
        self.entries.extend(write.entries);
    }

    fn start(&self, number: usize, clock: Instant) -> Raft {
        let address = SocketAddr::from(([127, 0, 0, 1], 8300));
        let start = InitialState {
            hard_state: self.hard_state,
            snapshot: None,
            entries: self.entries.clone(),
            last_seq: WriteSeq(0),
            bootstrap: Some(Configuration::new((0..SERVERS).map(|number| (id(number), address)))),
            forced: None,
        };
        Raft::new(id(number), options(), Rng::seeded(0), start, clock)
    }
}

impl Server {
    /// Creates a server whose bootstrap entry is already durable.
    pub(crate) fn new(number: usize, forgets_vote: bool) -> Self {
        let disk = Disk { forgets_vote, ..Disk::default() };
        let raft = disk.start(number, Instant::ZERO);
        let mut server = Self { number, clock: Instant::ZERO, raft, disk, seq: WriteSeq(0), confirmed_vote: None };
        for input in [Input::Timeout, Input::Persisted] {
            server.handle(input, None).expect("nothing is due yet");
        }
        server
    }

    /// Handles an input. Returns the packets that the server sends, or a description of the violated invariant.
    pub(crate) fn handle(&mut self, input: Input, packet: Option<&Packet>) -> Result<Vec<Packet>, String> {
        match input {
            Input::Moments(moments) => {
                self.clock = self.clock + self.clock_per_moment() * moments;
                // This call only updates raft's clock, because the write is already known to be durable.
                self.raft.handle_persisted(self.clock, self.raft.persisted_seq());
                return Ok(Vec::new());
            }
            Input::Timeout => self.raft.handle_timeout(self.clock),
            Input::Packet(_) => {
                let packet = packet.expect("a packet that arrives");
                for message in &packet.messages {
                    self.raft.handle_message(self.clock, id(packet.from), message.clone());
                }
            }
            Input::Persisted => {
                self.disk.complete_oldest();
                let in_progress = self.disk.in_progress.len() as u64;
                self.raft.handle_persisted(self.clock, WriteSeq(self.seq.0 - in_progress));
                let HardState { term, vote, .. } = self.disk.hard_state;
                self.confirmed_vote = vote.map(|vote| (term, vote)).or(self.confirmed_vote);
            }
            Input::Crash => {
                self.disk.in_progress.clear();
                if self.disk.forgets_vote {
                    self.disk.hard_state.vote = None;
                }
                self.seq = WriteSeq(0);
                self.raft = self.disk.start(self.number, self.clock);
            }
            Input::Propose => {
                self.raft.propose("x".into());
            }
        }
        let sent = self.close_batch();
        self.check_vote()?;
        sent.iter().flat_map(|packet| &packet.messages).try_for_each(|message| self.check_durable(message))?;
        Ok(sent)
    }

    fn close_batch(&mut self) -> Vec<Packet> {
        while self.raft.poll_committed().is_some() {}
        let seq = self.seq.next();
        if let Some(write) = self.raft.poll_ready(seq).write {
            let entries = self.raft.log().from(write.first).cloned().collect();
            self.disk.in_progress.push_back(Write { hard_state: write.hard_state, first: write.first, entries });
            self.seq = seq;
        }
        let mut packets: Vec<Packet> = Vec::new();
        while let Some((to, message)) = self.raft.poll_message() {
            match packets.iter_mut().find(|packet| id(packet.to) == to) {
                Some(packet) => packet.messages.push(message),
                None => {
                    let to = (0..SERVERS).find(|number| id(*number) == to).expect("a message to a member");
                    packets.push(Packet { from: self.number, to, messages: vec![message] });
                }
            }
        }
        packets
    }

    const fn clock_per_moment(&self) -> Duration {
        Duration::from_millis(if self.raft.is_leader() { SLOW_MOMENT_MS } else { FAST_MOMENT_MS })
    }

    /// Encodes all state that determines the server's future behavior. The encoding does not depend on the absolute
    /// time on the server's clock.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let Disk { hard_state, entries, in_progress, forgets_vote } = &self.disk;
        let writes: Vec<_> = in_progress.iter().map(|write| (write.hard_state, write.first, &write.entries)).collect();
        let disk = (hard_state, entries, writes, forgets_vote);
        codec::encode(&(self.number, self.raft.encode_relative(), disk, self.confirmed_vote))
    }

    /// Summarizes the server's state, for choosing steps and for checking cluster-wide invariants.
    pub(crate) fn facts(&self) -> ServerSummary {
        let status = self.raft.status();
        let deadline = self.raft.poll_timeout().filter(|_| status.role == "leader" || status.term < LAST_TERM);
        let lease = self.raft.lease_until();
        let ahead = [deadline, Some(lease)].into_iter().flatten().filter(|at| *at > self.clock);
        let moments = |at: Instant| at.since(self.clock).as_nanos().div_ceil(self.clock_per_moment().as_nanos());
        let log = self.raft.log();
        let positions = |entries: &mut dyn Iterator<Item = &Entry>| entries.map(Entry::position).collect();
        ServerSummary {
            term: status.term,
            is_leader: self.raft.is_leader(),
            has_lease: lease > self.clock,
            is_due: deadline.is_some_and(|at| at <= self.clock),
            next_in: ahead.map(|at| u32::try_from(moments(at)).unwrap()).min(),
            writes: self.disk.in_progress.len(),
            log: positions(&mut log.from(Index(1))),
            committed: positions(&mut log.from(Index(1)).take_while(|entry| entry.index <= log.commit())),
            durable: positions(&mut self.disk.entries.iter().take_while(|entry| log.has(entry.position()))),
        }
    }

    /// Checks that the server does not change a durable vote within a term.
    fn check_vote(&self) -> Result<(), String> {
        let (me, status) = (id(self.number), self.raft.status());
        match (self.confirmed_vote, status.vote) {
            (Some((term, first)), Some(second)) if term == status.term && first != second => {
                Err(format!("{me} votes for {second} in term {term}, and its vote for {first} was durable"))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a message is sent only after the state that it confirms is durable.
    fn check_durable(&self, message: &Message) -> Result<(), String> {
        let HardState { term, vote, .. } = self.disk.hard_state;
        let is_durable = match message.kind {
            MessageKind::Vote { .. } => (term, vote) == (message.term, Some(id(self.number))),
            MessageKind::VoteReply { granted: true } => term == message.term && vote.is_some(),
            MessageKind::Appended { matched } => self.disk.entries.iter().any(|entry| entry.index == matched),
            _ => true,
        };
        let broken = || format!("{} sends what is not durable: {message}", id(self.number));
        is_durable.then_some(()).ok_or_else(broken)
    }
}

/// A summary of a server's state.
pub(crate) struct ServerSummary {
    pub(crate) term: Term,
    pub(crate) is_leader: bool,
    /// Whether the server holds a lease according to its own clock.
    pub(crate) has_lease: bool,
    /// Whether the server's timeout has expired.
    pub(crate) is_due: bool,
    /// The time until the server's next timeout or the end of its lease, whichever comes first. The unit is the moment,
    /// the model's time step.
    pub(crate) next_in: Option<u32>,
    /// The number of writes in progress.
    pub(crate) writes: usize,
    pub(crate) log: Vec<Position>,
    pub(crate) committed: Vec<Position>,
    /// The prefix of the log on disk that matches the log in memory.
    pub(crate) durable: Vec<Position>,
}

impl ServerSummary {
    pub(crate) fn last_durable(&self) -> Position {
        self.durable.last().copied().unwrap_or_default()
    }
}

//! A model of one raft server, as `lictor_core::raft` documents it. This file has the rules for followers and
//! candidates. The rules for leaders are in [`leader`].

mod leader;

use std::collections::BTreeSet;
use std::mem::take;

use lictor_core::id::{Index, PeerId, Round, Term, WriteSeq};
use lictor_core::raft::{
    Configuration, Entry, Event, HardState, InitialState, Message, MessageKind as Kind, Options, Payload, Piece,
    Position, SnapshotMeta, Status, StepDown, UnstableEntries,
};
use lictor_core::time::{Duration, Instant};

use super::calls::{Call, Outcome, View};
use super::log::{Log, Write, Writes, voters};
use leader::Leader;

/// The highest term that a server accepts in a message. Messages with a higher term are ignored. This value assumes
/// that the server's own term is in the normal range.
pub(super) const HIGHEST_TERM: Term = Term((1 << 62) + (1 << 20));

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Follower,
    PreCandidate,
    Candidate,
    Leader,
}

/// The expected state of a server.
#[derive(Debug)]
pub(super) struct Model {
    id: PeerId,
    options: Options,
    now: Instant,
    pub(super) term: Term,
    vote: Option<PeerId>,
    pub(super) leader: Option<PeerId>,
    role: Role,
    granted: BTreeSet<PeerId>,
    /// The state of this server's leadership. It is empty unless the server leads.
    lead: Leader,
    pub(super) log: Log,
    pub(super) writes: Writes,
    /// An installed snapshot that the next write must record.
    unwritten_base: Option<Position>,
    forced: Option<Configuration>,
    is_unfit: bool,
    /// The earliest and the latest possible election deadline.
    pub(super) deadline: (Instant, Instant),
    blocked_until: Instant,
    last_contact: Instant,
    outbox: Vec<(PeerId, Message)>,
    /// The messages that are held back until a log write is durable. The write's sequence number is `None` until the
    /// current batch ends.
    held: Vec<(Option<WriteSeq>, PeerId, Message)>,
    pieces: Vec<(PeerId, Piece)>,
    events: Vec<Event>,
}

impl Model {
    pub(super) fn new(id: PeerId, options: Options, start: InitialState, now: Instant) -> Self {
        let base = start.snapshot.unwrap_or_else(|| SnapshotMeta {
            position: Position::START,
            configuration: Configuration::default(),
            configuration_index: Index(0),
        });
        let (stored, applied) = (start.hard_state, base.position.index);
        let mut log = Log { base, entries: start.entries, commit: applied, applied };
        let last = log.last();
        log.commit = stored.commit.clamp(applied, last.index);
        let mut model = Self {
            id,
            now,
            term: stored.term.max(last.term),
            vote: stored.vote.filter(|_| stored.term >= last.term),
            leader: None,
            role: Role::Follower,
            granted: BTreeSet::new(),
            lead: Leader::default(),
            log,
            writes: Writes(vec![Write { seq: start.last_seq, hard_state: stored, covers: last.index }]),
            unwritten_base: None,
            forced: start.forced,
            is_unfit: false,
            deadline: (now, now),
            blocked_until: if stored.term == Term(0) { now } else { now + options.election_timeout },
            options,
            last_contact: now,
            outbox: Vec::new(),
            held: Vec::new(),
            pieces: Vec::new(),
            events: Vec::new(),
        };
        if let Some(members) = start.bootstrap.filter(|_| model.is_blank()) {
            model.bootstrap(members);
        }
        if voters(model.members()) != [id] {
            model.restart_timer();
        }
        model
    }

    pub(super) fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    pub(super) fn members(&self) -> &Configuration {
        self.forced.as_ref().unwrap_or_else(|| self.log.members_at(Index(u64::MAX)).1)
    }

    fn is_voter(&self, id: PeerId) -> bool {
        self.members().servers.get(&id).is_some_and(|server| server.voter)
    }

    fn is_blank(&self) -> bool {
        self.term == Term(0) && self.forced.is_none()
    }

    /// Returns whether this server may become leader. It must be a voter, or a former voter whose removal is not yet
    /// committed.
    fn may_lead(&self) -> bool {
        let committed = self.log.members_at(self.log.commit).0;
        let mut open = self.log.memberships().take_while(|(at, _)| *at >= committed);
        self.is_voter(self.id) || self.forced.is_none() && open.any(|(_, members)| voters(members).contains(&self.id))
    }

    /// Returns the range in which the next timeout must lie, or `None` if the server needs no timeout.
    pub(super) fn timeout(&self) -> Option<(Instant, Instant)> {
        if self.is_leader() {
            return self.lead.timeout().map(|at| (at, at));
        }
        (self.leader.is_some() || self.may_lead()).then_some(self.deadline)
    }

    pub(super) fn view(&self) -> View {
        let (log, is_leader) = (&self.log, self.is_leader());
        let role = match self.role {
            Role::Follower => "follower",
            Role::PreCandidate => "pre-candidate",
            Role::Candidate => "candidate",
            Role::Leader => "leader",
        };
        let last_contact = if is_leader { self.now } else { self.last_contact };
        let (term, vote, leader, durable) = (self.term, self.vote, self.leader, self.writes.durable().covers);
        let (commit, applied, last) = (log.commit, log.applied, log.last());
        let serves_reads = is_leader && applied >= self.lead.term_start;
        View {
            status: Status { role, term, vote, leader, commit, applied, last, durable },
            base: log.base.position,
            bytes: log.bytes_after(Index(0)),
            uncommitted_bytes: if is_leader { log.bytes_after(commit) } else { 0 },
            persisted: self.writes.durable().seq,
            is_blank: self.is_blank(),
            is_forced: self.forced.is_some(),
            is_transferring: self.lead.transfer.is_some(),
            last_contact,
            contact_age: self.now.since(last_contact),
            lease_until: if serves_reads { self.lease_until() } else { Instant::ZERO },
            confirmed_round: serves_reads.then_some(self.lead.confirmed),
            term_start: is_leader.then_some(self.lead.term_start),
            snapshot_request: self.responsive().find_map(|(id, flow)| flow.request(*id)),
            followers: self.lead.flows.iter().map(|(id, flow)| flow.view(*id)).collect(),
        }
    }

    /// Returns some of the server's timer values, such as its election deadline, relative to the current time. These
    /// values affect the server's future behavior.
    pub(super) fn relative_times(&self) -> Vec<Duration> {
        if self.is_leader() {
            return self.leader_times();
        }
        vec![self.deadline.0.since(self.now), self.blocked_until.since(self.now)]
    }

    /// Applies a raft method call to the model. Returns the result that the real server must produce.
    pub(super) fn call(&mut self, call: Call, now: Instant) -> Outcome {
        if matches!(call, Call::Message(..) | Call::Timeout | Call::Persisted(_)) {
            self.now = now;
        }
        match call {
            Call::Message(from, message) => self.receive(from, message),
            Call::Timeout if self.is_leader() => self.tick(),
            Call::Timeout if self.deadline.0 <= now => self.campaign(),
            Call::Persisted(seq) => self.persist(seq),
            Call::Bootstrap(members) => {
                let is_accepted = self.is_blank() && voters(&members).contains(&self.id);
                if is_accepted {
                    (self.now, self.deadline) = (now, (now, now));
                    self.bootstrap(members);
                }
                return Outcome::Flag(is_accepted);
            }
            Call::Propose(command) => {
                return Outcome::Proposed(self.accepts_entries().then(|| self.append(Payload::Command(command))));
            }
            Call::Change(change) => return Outcome::Changed(self.change(change)),
            Call::Transfer(to) => return Outcome::Target(self.transfer(to)),
            Call::TransferIfUnfit => return Outcome::Target(self.transfer_if_unfit()),
            Call::SetUnfit(is_unfit) => {
                self.is_unfit = is_unfit;
                return Outcome::Flag(is_unfit);
            }
            Call::StepAside if self.is_leader() => {
                self.step_down(StepDown::LogRefused);
                self.learn_leader(None);
                let at = self.now + (self.options.election_timeout + self.options.election_spread) * 3;
                self.deadline = (at, at);
            }
            Call::Forget(peer) => self.forget(peer),
            Call::ReadIndex => {
                self.lead.is_round_requested = self.is_leader();
                return Outcome::Round(self.is_leader().then(|| self.lead.round().next()));
            }
            Call::BeginRound if self.lead.is_round_requested => self.begin_round(),
            Call::Committed => {
                let entries = self.log.after(self.log.applied).iter().filter(|entry| entry.index <= self.log.commit);
                let entries = entries.cloned().collect();
                self.log.applied = self.log.commit;
                return Outcome::Committed(entries);
            }
            Call::TakePieces => return Outcome::Pieces(take(&mut self.pieces)),
            Call::Acknowledge { leader, transfer, next, missing } if self.leader == Some(leader) => {
                self.send(leader, Kind::PieceReply { transfer, next, missing });
            }
            Call::Install(meta) => return Outcome::Flag(self.install(meta)),
            Call::BeginTransfer(peer, position) => self.begin_transfer(peer, position),
            Call::SendPiece { peer, number, bytes, last } => self.send_piece(peer, number, bytes, last),
            Call::Compact { snapshot, trailing, kept } => {
                self.compact(Index(snapshot.0.saturating_sub(trailing)), kept);
                return Outcome::Flag(false);
            }
            Call::Trim { applied, bytes, kept } => {
                self.trim(applied, bytes, kept);
                return Outcome::Flag(false);
            }
            Call::Ready(seq) => return self.end_batch(seq),
            Call::Timeout | Call::StepAside | Call::BeginRound | Call::Acknowledge { .. } => {}
        }
        Outcome::Nothing
    }

    fn bootstrap(&mut self, members: Configuration) {
        self.term = Term(1);
        self.append(Payload::Configuration(members));
    }

    fn append(&mut self, payload: Payload) -> Position {
        self.log.entries.push(Entry { index: self.log.last().index.next(), term: self.term, payload });
        self.log.last()
    }

    fn send(&mut self, to: PeerId, kind: Kind) {
        self.outbox.push((to, Message { term: self.term, kind }));
    }

    fn send_when_durable(&mut self, to: PeerId, kind: Kind) {
        self.held.push((None, to, Message { term: self.term, kind }));
    }

    /// Sends the messages whose writes are durable.
    fn release(&mut self) {
        let durable = self.writes.durable().seq;
        let ready = self.held.extract_if(.., |(seq, ..)| seq.is_some_and(|seq| seq <= durable));
        self.outbox.extend(ready.map(|(_, to, message)| (to, message)));
    }

    fn end_batch(&mut self, seq: WriteSeq) -> Outcome {
        self.replicate();
        let (written, last, base) = (self.writes.latest(), self.log.last().index, self.unwritten_base.take());
        let hard_state = HardState { term: self.term, vote: self.vote, commit: self.log.commit };
        let has_voted = (written.hard_state.term, written.hard_state.vote) != (self.term, self.vote);
        let write = (has_voted || base.is_some() || written.covers != last).then(|| {
            self.writes.0.push(Write { seq, hard_state, covers: last });
            UnstableEntries { hard_state, base, first: written.covers.next() }
        });
        for (seq, ..) in &mut self.held {
            seq.get_or_insert(self.writes.latest().seq);
        }
        self.release();
        Outcome::Ready(write, take(&mut self.events), take(&mut self.outbox))
    }

    fn persist(&mut self, seq: WriteSeq) {
        self.writes.0.retain(|write| write.seq >= seq);
        self.release();
        let HardState { term, vote, .. } = self.writes.durable().hard_state;
        if self.is_leader() {
            self.commit();
        } else if self.role == Role::Candidate && (term, vote) == (self.term, Some(self.id)) {
            self.count(self.id);
        }
    }

    fn restart_timer(&mut self) {
        let earliest = self.now + self.options.election_timeout;
        self.deadline = (earliest, earliest + self.options.election_spread);
    }

    fn learn_leader(&mut self, leader: Option<PeerId>) {
        if std::mem::replace(&mut self.leader, leader) != leader {
            self.events.push(Event::LeaderChanged { leader, term: self.term });
        }
    }

    fn other_voters(&self) -> Vec<PeerId> {
        voters(self.members()).into_iter().filter(|id| *id != self.id).collect()
    }

    fn campaign(&mut self) {
        self.restart_timer();
        self.learn_leader(None);
        if self.may_lead() {
            (self.role, self.granted) = (Role::PreCandidate, BTreeSet::new());
            let request = Message { term: self.term.next(), kind: Kind::PreVote { last: self.log.last() } };
            self.outbox.extend(self.other_voters().into_iter().map(|id| (id, request.clone())));
            self.count(self.id);
        }
    }

    /// Counts a granted vote or pre-vote.
    fn count(&mut self, voter: PeerId) {
        if !self.is_voter(voter) {
            return;
        }
        self.granted.insert(voter);
        if 2 * self.granted.len() > voters(self.members()).len() {
            if self.role == Role::PreCandidate { self.begin_term(false) } else { self.take_office() }
        }
    }

    fn begin_term(&mut self, transfer: bool) {
        (self.term, self.vote, self.role) = (self.term.next(), Some(self.id), Role::Candidate);
        self.granted.clear();
        self.pieces.clear();
        self.learn_leader(None);
        self.events.push(Event::Campaigning { term: self.term });
        self.restart_timer();
        for id in self.other_voters() {
            self.send_when_durable(id, Kind::Vote { last: self.log.last(), transfer });
        }
    }

    fn is_blocked(&self) -> bool {
        self.now < if self.is_leader() { self.end_of_vote_block() } else { self.blocked_until }
    }

    fn would_elect(&self, last: Position) -> bool {
        let own = self.log.last();
        last.term > own.term || last.term == own.term && last.index >= own.index
    }

    fn receive(&mut self, from: PeerId, Message { term, kind }: Message) {
        if from == self.id || term > HIGHEST_TERM {
            return;
        }
        let is_from_leader = matches!(kind, Kind::Append { .. } | Kind::Heartbeat { .. });
        let is_request = is_from_leader || matches!(kind, Kind::Vote { .. } | Kind::Piece(_) | Kind::TimeoutNow);
        match kind {
            Kind::PreVote { last } => {
                let granted = term > self.term && !self.is_blocked() && self.would_elect(last);
                let term = if granted { term } else { self.term };
                self.outbox.push((from, Message { term, kind: Kind::PreVoteReply { granted } }));
            }
            Kind::PreVoteReply { granted: true } => {
                let is_awaited = self.role == Role::PreCandidate && term == self.term.next();
                if is_awaited {
                    self.count(from);
                }
            }
            Kind::Vote { transfer: false, .. } if self.is_blocked() => {}
            Kind::Vote { .. } if term < self.term => self.send(from, Kind::VoteReply { granted: false }),
            _ if term < self.term && is_from_leader => {
                self.send(from, Kind::HeartbeatReply { round: Round(0), hampered: false });
            }
            _ if term == self.term => self.handle(from, kind),
            _ if term > self.term
                && (is_request
                    || self.members().servers.contains_key(&from)
                    || self.lead.flows.contains_key(&from)) =>
            {
                self.step_down(StepDown::HigherTerm);
                (self.term, self.vote, self.role) = (term, None, Role::Follower);
                self.pieces.clear();
                self.learn_leader(is_from_leader.then_some(from));
                self.handle(from, kind);
            }
            _ => {}
        }
    }

    /// Handles a message of the current term.
    fn handle(&mut self, from: PeerId, kind: Kind) {
        match kind {
            Kind::Vote { last, .. } => {
                if self.vote.map_or(self.leader.is_none(), |vote| vote == from) && self.would_elect(last) {
                    self.vote = Some(from);
                    self.restart_timer();
                    self.send_when_durable(from, Kind::VoteReply { granted: true });
                } else {
                    self.send(from, Kind::VoteReply { granted: false });
                }
            }
            Kind::VoteReply { granted: true } if self.role == Role::Candidate => self.count(from),
            Kind::TimeoutNow if self.leader == Some(from) && self.is_voter(self.id) => self.begin_term(true),
            Kind::Append { .. } | Kind::Heartbeat { .. } | Kind::Piece(_) => {
                if self.leader.is_none_or(|leader| leader == from) {
                    self.follow(from, kind);
                }
            }
            _ => self.handle_reply(from, &kind),
        }
    }

    /// Handles a message from the leader.
    fn follow(&mut self, leader: PeerId, kind: Kind) {
        (self.role, self.last_contact) = (Role::Follower, self.now);
        self.blocked_until = self.now + self.options.election_timeout;
        self.learn_leader(Some(leader));
        self.restart_timer();
        let known = self.log.commit;
        match kind {
            Kind::Heartbeat { commit, round } => {
                self.log.commit = commit.clamp(known, self.log.last().index);
                let reply = Kind::HeartbeatReply { round, hampered: self.is_unfit };
                let is_new = self.writes.durable().hard_state.term == Term(0);
                if is_new { self.send_when_durable(leader, reply) } else { self.send(leader, reply) }
            }
            Kind::Piece(piece) if piece.snapshot.index > known => self.pieces.push((leader, piece)),
            Kind::Append { prev, entries, commit } if prev.index >= known => {
                if self.log.term(prev.index) == Some(prev.term) {
                    self.accept(leader, prev, entries, commit);
                } else {
                    self.send(leader, Kind::Rejected { prev: prev.index, hint: self.log.hint(prev) });
                }
            }
            _ => self.send_when_durable(leader, Kind::Appended { matched: known }),
        }
    }

    fn accept(&mut self, leader: PeerId, prev: Position, entries: Vec<Entry>, commit: Index) {
        let mut end = prev;
        for entry in &entries {
            if entry.index != end.index.next() || !(end.term..=self.term).contains(&entry.term) {
                return;
            }
            end = Position { index: entry.index, term: entry.term };
        }
        for entry in entries {
            if self.log.term(entry.index) != Some(entry.term) {
                self.log.entries.retain(|kept| kept.index < entry.index);
                self.writes.invalidate_after(entry.index.prev());
                self.log.entries.push(entry);
            }
        }
        self.log.commit = self.log.commit.max(commit.min(end.index));
        self.send_when_durable(leader, Kind::Appended { matched: end.index });
    }

    fn install(&mut self, meta: SnapshotMeta) -> bool {
        let Position { index, term } = meta.position;
        if self.is_leader() || index <= self.log.commit || term > self.term {
            return false;
        }
        let follows = self.log.term(index) == Some(term);
        self.log.entries.retain(|entry| follows && entry.index > index);
        if !follows {
            self.writes.invalidate_after(index);
        }
        self.writes.cover(index);
        (self.role, self.unwritten_base) = (Role::Follower, Some(meta.position));
        (self.log.base, self.log.commit, self.log.applied) = (meta, index, index);
        if let Some(leader) = self.leader {
            self.send_when_durable(leader, Kind::Appended { matched: index });
        }
        true
    }
}

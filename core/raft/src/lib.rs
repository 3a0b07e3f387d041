//! Raft consensus as a pure state machine without I/O: a group of servers agrees on one log of opaque commands. In this
//! example, a single server with an in-memory disk elects itself and commits a command:
//!
//! ```
//! use lictor_base::id::{PeerId, WriteSeq};
//! use lictor_base::{rng::Rng, time::Instant};
//! use lictor_raft::{Configuration, HardState, InitialState, Options, Payload, Raft};
//!
//! let id = PeerId::numbered(1);
//! let start = InitialState {
//!     hard_state: HardState::default(),
//!     snapshot: None,
//!     entries: Vec::new(),
//!     last_seq: WriteSeq(0),
//!     bootstrap: Some(Configuration::new([(id, "127.0.0.1:8300".parse()?)])),
//!     forced: None,
//! };
//! let now = Instant::ZERO;
//! let mut raft = Raft::new(id, Options::default(), Rng::seeded(1), start, now);
//!
//! // Ends batches until nothing is left to write.
//! let (mut disk, mut seq) = (Vec::new(), WriteSeq(0));
//! let mut flush = |raft: &mut Raft| {
//!     while let Some(write) = raft.poll_ready(seq.next()).write {
//!         seq = seq.next();
//!         // A real application also persists `write.hard_state`.
//!         disk.extend(raft.log().from(write.first).cloned());
//!         raft.handle_persisted(now, seq);
//!     }
//! };
//!
//! raft.handle_timeout(now);
//! flush(&mut raft);
//! assert!(raft.is_leader());
//!
//! let position = raft.propose("x = 1".into()).ok_or("not the leader")?;
//! flush(&mut raft);
//! let committed = std::iter::from_fn(|| raft.poll_committed()).last().ok_or("nothing is committed")?;
//! assert_eq!((committed.position(), committed.payload), (position, Payload::Command("x = 1".into())));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! `examples/replicate.rs` runs a cluster of three servers.
//!
//! The crate does not access the clock, the disk, the network or the system's random number generator. The application
//! passes in messages, timeouts and completed writes, and performs the writes and sends that [`Raft`] requests. The
//! same inputs in the same order produce identical outputs, so a whole cluster can run inside one test, and a seed
//! reproduces any failure. The log survives any crash, provided that a majority of the servers recovers.
//!
//! # The algorithm
//!
//! The crate follows Diego Ongaro's thesis ("Consensus: Bridging Theory and Practice", 2014). Comments in the code cite
//! the sections that they implement.
//!
//! **Terms and elections.** Time is divided into terms. A term has at most one leader, because each server votes once
//! per term and a leader needs a majority. A server that sees a higher term adopts it. A follower that has not heard
//! from a leader for a randomized timeout first asks whether the other servers would vote for it (*pre-vote*). It
//! starts a new term and requests votes only if a majority agrees. A voter rejects a candidate whose log is less up to
//! date than its own, so every leader has all committed entries. See [`election`].
//!
//! **Replication.** The leader appends proposed commands to its log and sends them to its followers. A follower accepts
//! new entries only if its log contains the entry that precedes them. Otherwise the leader backs up, one term at a
//! time, to the point where the logs match. See [`replication`] and [`progress`].
//!
//! **Commitment.** An entry is committed once a majority has it *on disk*. That majority must also have an entry from
//! the leader's current term at the same or a later index. Counting replicas is not enough for entries from older terms
//! (thesis 3.6.2), so each leader starts its term with an empty entry.
//!
//! **Durability.** A server sends a vote or an acknowledgement only after the corresponding state is durable. Nothing
//! else waits for the disk: the leader writes and replicates in parallel, and one write covers a whole batch of inputs.
//! See [`stable`].
//!
//! **Reads** do not go through the log. A majority that acknowledges a round of heartbeats proves that no other leader
//! existed when the round began (*read index*). Voters also refuse to elect a new leader for one election timeout after
//! they last heard from the current leader (*leader stickiness*). This gives the leader a *lease*, during which it
//! serves reads without contacting other servers. See [`read`].
//!
//! **Check-quorum.** A leader steps down if it has not heard from a majority for one election timeout, so that its
//! clients look for the new leader.
//!
//! **Membership** changes by one voter at a time. A change is a log entry that takes effect as soon as it is appended.
//! A server joins as a non-voter and is promoted when it has caught up (thesis 4.1, 4.2.1). See [`change`] and
//! [`membership`].
//!
//! **Leadership transfer.** A leader can ask a follower to take over. It gives up its lease first. See [`transfer`].
//!
//! **Snapshots** replace a prefix of the log. The crate tracks which entries a snapshot covers, and sends the snapshot
//! in chunks to followers that need compacted entries. The application defines the snapshot's contents. See
//! [`snapshot`].
//!
//! # Driving the state machine
//!
//! The `handle_*` methods take inputs, and the `poll_*` methods return outputs. Each iteration of the application's
//! event loop processes one *batch*:
//!
//! 1. Pass in all available inputs. Call [`handle_message`](Raft::handle_message) for a message from a peer,
//!    [`handle_persisted`](Raft::handle_persisted) for a completed write, and [`propose`](Raft::propose) for a command.
//!    Call [`handle_timeout`](Raft::handle_timeout) at the time that [`poll_timeout`](Raft::poll_timeout) returns.
//! 2. Apply every entry that [`poll_committed`](Raft::poll_committed) returns.
//! 3. If you use snapshots, store the chunks that [`take_pieces`](Raft::take_pieces) returns. Then handle the requests
//!    from [`poll_snapshot`](Raft::poll_snapshot) until it returns `None`.
//! 4. If a read has requested a heartbeat round, call [`begin_requested_round`](Raft::begin_requested_round).
//! 5. End the batch with [`poll_ready`](Raft::poll_ready). If the result contains a write, start that write.
//! 6. Send every message that [`poll_message`](Raft::poll_message) returns. You do not need to wait for the write,
//!    because the state machine holds back the messages that depend on it.
//!
//! A batch can contain any number of inputs. In a larger batch, more commands share each write and each message.
//!
//! # Durability requirements
//!
//! - Perform writes in the order in which they are returned. Call [`handle_persisted`](Raft::handle_persisted) only
//!   when a write *and all earlier writes* are durable.
//! - A write contains the term, the vote, and the entries from [`first`](UnstableEntries::first) to the end of the log.
//!   These entries replace all stored entries from that index onward.
//! - Make a snapshot durable before you call [`install`](Raft::install) or [`compact`](Raft::compact) for it.
//! - After a restart, [`InitialState`] must contain everything that was reported as durable. It may contain more.
//!
//! Stop the process if the disk fails. A server that continues after losing acknowledged state breaks Raft's safety,
//! unless it is on [`probation`]. If stored state is lost while the server runs, begin a [`suspension`].
//!
//! # Reading order
//!
//! | module | subject |
//! |---|---|
//! | [`message`] | the messages between servers, and the role of each in the protocol |
//! | [`log`] | entries, positions and the in-memory log |
//! | [`election`] | terms, pre-votes, votes, leader stickiness and check-quorum |
//! | [`replication`], [`progress`] | sending entries to followers, and tracking each follower's progress |
//! | [`stable`], [`quorum`] | durable state, the messages that wait for it, and quorum calculations |
//! | [`read`] | read-index rounds and the leader lease |
//! | [`bootstrap`], [`membership`], [`change`] | the initial membership, and membership changes |
//! | [`snapshot`] | log compaction, and snapshots for lagging followers |
//! | [`transfer`] | leadership transfer |
//! | `staleness` | how outdated a server's state may be |
//! | [`probation`] | servers that have lost their state |
//! | [`suspension`] | running servers that have lost their files |
//!
//! # Not included
//!
//! The crate does not implement joint consensus or pipelining of pre-votes.

pub mod bootstrap;
pub mod change;
mod configuration;
pub mod election;
mod event;
pub mod log;
pub mod membership;
pub mod message;
mod options;
pub mod probation;
pub mod progress;
pub mod quorum;
pub mod read;
mod relative;
pub mod replication;
pub mod snapshot;
pub mod stable;
mod staleness;
pub mod suspension;
#[cfg(test)]
mod tests;
pub mod transfer;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;

#[doc(inline)]
pub use change::{Change, ChangeError};
#[doc(inline)]
pub use configuration::{Configuration, Server};
#[doc(inline)]
pub use event::{Event, StepDown};
#[doc(inline)]
pub use log::{Entry, HardState, Log, Payload, Position};
#[doc(inline)]
pub use membership::Membership;
#[doc(inline)]
pub use message::{Message, MessageKind, Piece};
#[doc(inline)]
pub use options::Options;
#[doc(inline)]
pub use probation::Annotation;
use probation::Probation;
#[doc(inline)]
pub use progress::Progress;
use read::ReadIndexRounds;
#[doc(inline)]
pub use snapshot::{SnapshotMeta, SnapshotRequest};
use stable::Stable;
#[doc(inline)]
pub use stable::UnstableEntries;
use transfer::LeadershipTransfer;

use lictor_base::id::{Index, PeerId, Term, WriteSeq};
use lictor_base::rare::{Choice, Odds};
use lictor_base::rng::Rng;
use lictor_base::time::{Duration, Instant};

/// The role of a server in its current term.
#[derive(Clone, Debug)]
pub enum Role {
    /// Accepts entries from a leader, if there is one.
    Follower,
    /// Runs a pre-vote, which asks whether the other servers would vote for this server.
    PreCandidate {
        /// The servers that granted the pre-vote, including this server. Using a set makes duplicate replies harmless.
        granted: BTreeSet<PeerId>,
    },
    /// Requests votes in an election.
    Candidate {
        /// The servers that granted their vote. This server is added once its own vote is durable. Using a set makes
        /// duplicate replies harmless.
        granted: BTreeSet<PeerId>,
    },
    /// Leads the cluster.
    Leader(Leader),
}

/// The state that only a leader has.
#[derive(Clone, Debug)]
pub struct Leader {
    /// Replication progress of the other servers.
    pub progress: BTreeMap<PeerId, Progress>,
    rounds: ReadIndexRounds,
    next_heartbeat: Instant,
    /// The index of the no-op entry that starts this term. Until that entry is committed, the leader does not know the
    /// true commit index (thesis 6.4).
    term_start: Index,
    /// The index that must be applied before this leader serves reads. See [`Raft::allow_reads_without_commit`].
    reads_from: Index,
    /// The total size of the uncommitted entries in the log, in bytes.
    uncommitted_bytes: usize,
    /// The number of snapshot transfers started in this term.
    snapshot_transfers: u64,
    /// The leadership transfer in progress.
    transfer: Option<LeadershipTransfer>,
    /// Whether this leader has asked another server to take over in this term. That server may take over at any time,
    /// so the lease is no longer valid.
    lease_given_up: bool,
}

/// The raft state machine of one server.
///
/// Invariants:
///
/// - `term` never decreases.
/// - `vote` changes at most once per term.
/// - Only a leader creates entries for its own term.
/// - `leader` is the server that sends this term's entries.
#[derive(Clone, Debug)]
pub struct Raft {
    id: PeerId,
    config: Options,
    rng: Rng,
    rare_odds: Odds,
    now: Instant,
    term: Term,
    vote: Option<PeerId>,
    log: Log,
    membership: Membership,
    stable: Stable,
    role: Role,
    leader: Option<PeerId>,
    /// Whether the application has reported that this server is unfit to lead.
    unfit_to_lead: bool,
    is_suspended: bool,
    /// Whether this server has bootstrapped the cluster from a snapshot since its start.
    began_with_snapshot: bool,
    probation: Option<Probation>,
    /// The highest commit index that a leader has reported.
    leader_commit: Index,
    /// The value of `leader_commit` when this server had committed nothing yet.
    first_commit: Index,
    /// The number of elections in which this server has voted since it last knew a leader.
    undecided_elections: u32,
    /// The number of campaigns that may still start early, because the leader is suspected to be dead.
    early_campaigns: u8,
    /// The time until which a message from the suspected leader may have been sent before its death.
    suspected_until: Instant,
    /// The election deadline. This server starts an election at this time, unless it hears from a leader first. A
    /// leader does not use this field.
    election_deadline: Instant,
    /// The randomized timeout from which `election_deadline` was last computed.
    election_wait: Duration,
    /// The time until which this server rejects vote requests, because the last known leader may still hold a lease.
    votes_blocked_until: Instant,
    /// The time of the last message from the leader.
    last_contact: Instant,
    reports: staleness::Reports,
    outbox: VecDeque<(PeerId, Message)>,
    /// The snapshot chunks that have arrived from the leader. They stay here until the application fetches them.
    chunks: Vec<(PeerId, Piece)>,
    events: Vec<Event>,
}

/// The result of a batch: the state to persist and the events that occurred.
#[derive(Debug, Default)]
pub struct Ready {
    /// The write to start, or `None` if there is nothing to persist.
    pub write: Option<UnstableEntries>,
    /// The events of this batch, in order.
    pub events: Vec<Event>,
}

/// A summary of a server's raft state, for metrics, simulation checkers and tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    /// The role: `follower`, `pre-candidate`, `candidate` or `leader`.
    pub role: &'static str,
    /// The current term.
    pub term: Term,
    /// The candidate that this server voted for in the current term.
    pub vote: Option<PeerId>,
    /// The leader of this term, if known.
    pub leader: Option<PeerId>,
    /// The index of the last committed entry.
    pub commit: Index,
    /// The last applied index.
    pub applied: Index,
    /// The position of the last log entry.
    pub last: Position,
    /// The last durable index.
    pub durable: Index,
}

/// The state that a server starts from.
#[derive(Debug)]
pub struct InitialState {
    /// The term, vote and commit index that were read from disk.
    pub hard_state: HardState,
    /// The latest snapshot on disk, if any. The application must already have loaded it into its state machine.
    pub snapshot: Option<SnapshotMeta>,
    /// The entries on disk that follow the snapshot.
    pub entries: Vec<Entry>,
    /// The sequence number of the last durable write.
    pub last_seq: WriteSeq,
    /// The initial members, if this server may bootstrap a new cluster. Ignored unless the server [is
    /// blank](Raft::is_blank).
    pub bootstrap: Option<Configuration>,
    /// A configuration that the operator forces on this server (`raft/peers.json`). It lets a cluster recover after a
    /// majority of its servers is permanently lost.
    pub forced: Option<Configuration>,
}

impl Raft {
    /// Creates a server from its initial state. `now` is the current time.
    #[must_use]
    pub fn new(id: PeerId, config: Options, rng: Rng, start: InitialState, now: Instant) -> Self {
        let mut hard_state = start.hard_state;
        let base = start.snapshot.as_ref().map_or(Position::START, |meta| meta.position);
        let log = Log::restored(base, start.entries, hard_state.commit);
        // The snapshot's term may be higher than the term in the stored hard state.
        hard_state.term = hard_state.term.max(log.last().term);
        if hard_state.term > start.hard_state.term {
            hard_state.vote = None;
        }

        let stable = Stable::new(start.hard_state, log.last().index, start.last_seq);
        let mut membership = Membership::default();
        if let Some(meta) = &start.snapshot {
            membership.installed(meta, false);
        }
        membership.catch_up(&log);
        if let Some(forced) = start.forced {
            membership.force(forced, hard_state.term);
        }

        let mut raft = Self {
            id,
            rng,
            rare_odds: Odds::new(config.rare_choices),
            now,
            term: hard_state.term,
            vote: hard_state.vote,
            // Before the restart, this server may have heard from a leader that still holds a lease. A server that has
            // never persisted a term cannot have done so, and needs no vote block.
            votes_blocked_until: if start.hard_state.term > Term(0) { now + config.election_timeout } else { now },
            config,
            log,
            membership,
            stable,
            role: Role::Follower,
            leader: None,
            unfit_to_lead: false,
            is_suspended: false,
            began_with_snapshot: false,
            probation: None,
            leader_commit: Index(0),
            first_commit: Index(0),
            undecided_elections: 0,
            early_campaigns: 0,
            suspected_until: Instant::ZERO,
            election_deadline: now,
            election_wait: Duration::ZERO,
            last_contact: now,
            reports: staleness::Reports::default(),
            outbox: VecDeque::new(),
            chunks: Vec::new(),
            events: Vec::new(),
        };

        if let Some(configuration) = start.bootstrap.filter(|_| raft.is_blank()) {
            raft.append_bootstrap_entry(configuration);
        }
        // A sole voter has no rival, so it campaigns at once.
        if !raft.is_sole_voter() {
            raft.arm_election();
        }

        raft
    }

    /// Handles a message from a peer.
    pub fn handle_message(&mut self, now: Instant, from: PeerId, message: Message) {
        self.handle_annotated(now, from, message, None);
    }

    /// Handles a message from a peer, together with its [annotation](Self::annotate) if the peer sent one.
    pub fn handle_annotated(
        &mut self,
        now: Instant,
        from: PeerId,
        mut message: Message,
        annotation: Option<Annotation>,
    ) {
        self.advance_clock(now);
        // A server never sends messages to itself, so a message with our own ID is bogus.
        if from == self.id || self.is_suspended_for(&message.kind) || !self.accept_term(from, &message) {
            return;
        }

        // Only replies prove that the peer receives our messages. A peer that can send to us but cannot hear us must
        // not count towards check-quorum.
        let is_answer = matches!(
            message.kind,
            MessageKind::Appended { .. }
                | MessageKind::Rejected { .. }
                | MessageKind::HeartbeatReply { .. }
                | MessageKind::PieceReply { .. }
        );
        if is_answer && !self.review_follower(from, &message.kind, annotation) {
            return;
        }
        if self.leader.is_none_or(|leader| leader == from) {
            self.review_own_log(&mut message.kind, annotation);
        }
        if is_answer
            && let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&from)
        {
            progress.heard = now;
        }

        match message.kind {
            MessageKind::PreVote { last } => self.handle_pre_vote(from, message.term, last),
            MessageKind::PreVoteReply { granted } => self.handle_pre_vote_reply(from, message.term, granted),
            MessageKind::Vote { last, .. } => self.handle_vote(from, last),
            MessageKind::VoteReply { granted } => self.handle_vote_reply(from, granted),
            MessageKind::Append { prev, entries, commit } => self.handle_append(from, prev, entries, commit),
            MessageKind::Appended { matched } => self.handle_appended(from, matched),
            MessageKind::Rejected { prev, hint } => self.handle_rejected(from, prev, hint),
            MessageKind::Piece(chunk) => self.handle_chunk(from, chunk),
            MessageKind::PieceReply { transfer, next, missing } => {
                self.handle_chunk_reply(from, transfer, next, missing);
            }
            MessageKind::TimeoutNow => self.handle_timeout_now(from),
            MessageKind::Heartbeat { commit, round } => self.handle_heartbeat(from, commit, round, annotation),
            MessageKind::HeartbeatReply { round, hampered } => self.handle_heartbeat_reply(from, round, hampered),
        }
    }

    /// Performs the timed actions that are due: sending heartbeats, resending lost messages, or starting an election.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.advance_clock(now);
        match &self.role {
            Role::Leader(leader) => {
                let heartbeat_due = leader.next_heartbeat <= now;
                self.check_quorum();
                self.maybe_abort_transfer();
                if heartbeat_due && self.is_leader() {
                    self.drop_removed_peers();
                    self.retry_stalled();
                    self.begin_timed_round();
                }
            }
            _ if self.election_deadline <= now => self.campaign(),
            _ => {}
        }
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) should be called next, or `None` if no timeout is pending.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        match &self.role {
            Role::Leader(leader) if leader.progress.is_empty() && leader.transfer.is_none() => None,
            Role::Leader(leader) => Some(leader.next_heartbeat),
            // A non-voter also needs the timeout, to detect that its leader is gone.
            _ if self.may_lead() || self.leader.is_some() => Some(self.election_deadline),
            _ => None,
        }
    }

    /// Handles a completed write. The write `seq` and all earlier writes must be durable.
    pub fn handle_persisted(&mut self, now: Instant, seq: WriteSeq) {
        self.advance_clock(now);
        if self.is_suspended {
            return;
        }

        let was_voting = self.is_vote_pending();
        self.stable.persisted(seq, &mut self.outbox);
        let has_just_voted = was_voting && !self.is_vote_pending();
        if has_just_voted && self.leader.is_none() {
            self.await_election_result();
        }

        match self.role {
            Role::Candidate { .. } => self.count_own_vote(),
            Role::Leader(_) => self.maybe_commit(),
            _ => {}
        }
    }

    /// Appends a command to the log and returns its position. Returns `None` if this server is not the leader or is
    /// transferring leadership.
    ///
    /// The outcome is known once an entry with the returned index is applied. If that entry also has the returned term,
    /// it contains this command. Otherwise the command was not executed and never will be.
    pub fn propose(&mut self, command: bytes::Bytes) -> Option<Position> {
        if self.is_transferring() {
            return None;
        }
        self.append(Payload::Command(command))
    }

    /// Ends a batch. Queues append messages for the followers, and returns the batch's write and events. The write, if
    /// there is one, has the sequence number `next_seq`.
    ///
    /// Before calling this method, handle the requests from [`poll_snapshot`](Self::poll_snapshot) until it returns
    /// `None`. Afterwards, fetch the messages with [`poll_message`](Self::poll_message).
    pub fn poll_ready(&mut self, next_seq: WriteSeq) -> Ready {
        self.send_appends();
        self.maybe_transfer();

        let hard_state = self.hard_state();
        let write = self.stable.unstable(hard_state, &self.log);
        if write.is_some() {
            self.stable.submitted(next_seq, hard_state, &self.log);
        }

        self.stable.close_batch(&mut self.outbox);
        Ready { write, events: std::mem::take(&mut self.events) }
    }

    /// Returns whether the commit index has advanced since the last write.
    #[must_use]
    pub fn has_unsaved_commit(&self) -> bool {
        self.stable.saved_commit() < self.log.commit()
    }

    /// Makes this batch write the commit index, which is otherwise saved only together with other changes. Safety does
    /// not depend on this write, but a server that restarts without a quorum applies its log only up to the saved index.
    pub const fn save_commit(&mut self) {
        self.stable.request_write();
    }

    /// Returns the next message to send, together with its recipient.
    pub fn poll_message(&mut self) -> Option<(PeerId, Message)> {
        self.outbox.pop_front()
    }

    /// Returns the next committed entry and marks it as applied.
    pub fn poll_committed(&mut self) -> Option<Entry> {
        self.log.poll_committed()
    }

    /// Returns the log, from which the application reads the entries to persist.
    #[must_use]
    pub const fn log(&self) -> &Log {
        &self.log
    }

    /// Returns the active configuration, which is the latest configuration in the log.
    #[must_use]
    #[inline]
    pub fn members(&self) -> &Arc<Configuration> {
        self.membership.latest()
    }

    /// Returns the history of the configurations that the log still contains.
    #[must_use]
    pub const fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Returns the position of the last applied entry.
    #[must_use]
    #[inline]
    pub fn applied(&self) -> Position {
        let index = self.log.applied();
        let term = self.log.term(index);
        Position { index, term: term.expect("the log contains the term of the last applied entry") }
    }

    /// Returns the leader of this term, if known.
    #[must_use]
    pub const fn leader(&self) -> Option<PeerId> {
        self.leader
    }

    /// Returns whether this server considers itself the leader.
    #[must_use]
    pub const fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Returns the role of this server in its term.
    #[must_use]
    pub const fn role(&self) -> &Role {
        &self.role
    }

    /// Returns the time of the latest input.
    #[must_use]
    pub const fn now(&self) -> Instant {
        self.now
    }

    /// Returns the size in bytes of the entries that this leader has appended but not yet committed. Returns 0 on other
    /// servers.
    #[must_use]
    pub const fn uncommitted_bytes(&self) -> usize {
        match &self.role {
            Role::Leader(leader) => leader.uncommitted_bytes,
            _ => 0,
        }
    }

    /// Returns the sequence number of the last durable write. All earlier writes are durable too.
    #[must_use]
    pub const fn persisted_seq(&self) -> WriteSeq {
        self.stable.persisted_seq()
    }

    /// Returns a summary of the state.
    #[must_use]
    #[inline]
    pub fn status(&self) -> Status {
        Status {
            role: match self.role {
                Role::Follower => "follower",
                Role::PreCandidate { .. } => "pre-candidate",
                Role::Candidate { .. } => "candidate",
                Role::Leader(_) => "leader",
            },
            term: self.term,
            vote: self.vote,
            leader: self.leader,
            commit: self.log.commit(),
            applied: self.log.applied(),
            last: self.log.last(),
            durable: self.stable.durable(),
        }
    }

    fn hard_state(&self) -> HardState {
        HardState { term: self.term, vote: self.vote, commit: self.log.commit() }
    }

    fn may_lead(&self) -> bool {
        !self.is_suspended && self.probation.is_none() && self.membership.may_lead(self.id, self.log.commit())
    }

    /// Replaces the odds that [`Options::rare_choices`] has set. Intended for simulations only.
    pub const fn set_rare_odds(&mut self, odds: Odds) {
        self.rare_odds = odds;
    }

    /// Decides whether to exercise a rare behavior that the protocol always permits.
    fn chooses_rarely(&mut self, choice: Choice) -> bool {
        self.rare_odds.chooses(choice, &mut self.rng)
    }

    fn is_sole_voter(&self) -> bool {
        let mut voters = self.membership.latest().voters();
        voters.next() == Some(self.id) && voters.next().is_none()
    }

    fn send(&mut self, to: PeerId, kind: MessageKind) {
        self.outbox.push_back((to, Message { term: self.term, kind }));
    }

    /// Sends a message once all changes in this batch are durable.
    fn send_when_durable(&mut self, to: PeerId, kind: MessageKind) {
        self.stable.send_when_durable(to, Message { term: self.term, kind });
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { role, term, commit, applied, last, durable, .. } = self;
        write!(f, "{role} term={term} leader=")?;
        match self.leader {
            Some(leader) => write!(f, "{leader}")?,
            None => f.write_str("none")?,
        }
        write!(f, " commit={commit} applied={applied} last={last} durable={durable}")
    }
}

//! Gossip membership as a pure state machine without I/O: the members of a pool discover each other, detect failures
//! and broadcast events without a central server. In this example, two members form a pool over a lossless network:
//!
//! ```
//! use std::net::SocketAddr;
//!
//! use lictor_base::{rng::Rng, time::Instant};
//! use lictor_gossip::{Gossip, Identity, Options, Tags, Transmit};
//!
//! let now = Instant::ZERO;
//! let [at_a, at_b] = [7001, 7002].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
//! let start = |name: &str, address| {
//!     let identity = Identity { name: name.to_owned(), address, tags: Tags::new() };
//!     Gossip::new(Options::default(), identity, Rng::seeded(1), now)
//! };
//! let (mut a, mut b) = (start("a", at_a)?, start("b", at_b)?);
//!
//! b.join(now, [at_a]);
//! loop {
//!     let (from, receiver, packet) = match (a.poll_transmit(), &mut a, &mut b) {
//!         (Some(packet), _, b) => (at_a, b, packet),
//!         (None, a, b) => match b.poll_transmit() {
//!             Some(packet) => (at_b, a, packet),
//!             None => break,
//!         },
//!     };
//!     match packet {
//!         Transmit::Datagram { bytes, .. } => receiver.handle_datagram(now, from, &bytes),
//!         Transmit::Stream { bytes, .. } => receiver.handle_stream(now, from, &bytes),
//!     }
//! }
//! assert_eq!((a.live(), b.live()), (2, 2));
//! # Ok::<(), lictor_gossip::BadIdentity>(())
//! ```
//!
//! `examples/pool.rs` runs a larger pool in which one member fails.
//!
//! The crate does not access the clock, the network or the system's random number generator. The application passes in
//! packets and timeouts, and sends the packets that [`Gossip`] returns. The same inputs in the same order produce
//! identical outputs, so a pool of a hundred members can run inside one test, and a seed reproduces any failure.
//!
//! # The protocol
//!
//! The protocol is SWIM (Das, Gupta, Motivala: "SWIM: Scalable Weakly-consistent Infection-style Process Group
//! Membership Protocol", 2002) with Lifeguard (Dadgar, Phillips, Currey: "Lifeguard: Local Health Awareness for More
//! Accurate Failure Detection", 2017). Network coordinates follow Vivaldi (Dabek, Cox, Kaashoek, Morris, 2004) and
//! Ledlie, Gardner, Seltzer ("Network Coordinates in the Wild", 2007). Comments in the code cite the relevant sections.
//!
//! **Probing.** Each member pings one other member at a time, going through a shuffled list of all members. If the
//! target does not respond, the member asks a few others to ping it, and also tries a stream connection. Neither the
//! load per member nor the expected time to the first suspicion depends on the pool size. See [`probe`].
//!
//! **Suspicion.** An unresponsive member is first marked as suspect and has time to refute the suspicion. The timeout
//! starts long and gets shorter with each member that confirms the suspicion. See [`suspicion`].
//!
//! **Refutation.** A *claim* is a message about a member's state, such as alive, suspect or dead. A member refutes a
//! claim about itself by increasing its incarnation number, which no other member may do. Incarnations order the
//! claims. Members that receive the same claims therefore reach the same state, regardless of the order of arrival. See
//! [`member`] and [`claims`].
//!
//! **Local health.** A member that misses several acks assumes that it may itself be slow, and extends its timeouts.
//! Otherwise, one slow host would declare all other members dead. See [`awareness`].
//!
//! **Dissemination.** Broadcasts are piggybacked on probes, and are also sent to a few random members several times per
//! second. The number of retransmissions grows with the logarithm of the pool size, so a broadcast reaches all members
//! with high probability. See [`broadcast`].
//!
//! **Push/pull.** Pairs of members periodically exchange their full state, which repairs missed broadcasts. Members
//! also use push/pull to join a pool and to reconnect after a partition. See [`sync`].
//!
//! **Leaving** is distinct from failing. A member announces its *intent* to leave, or an operator announces it for a
//! failed member. Lamport clocks order these intents and user events. See [`leave`] and [`user_event`].
//!
//! **Name conflicts.** Names are unique, and the first member to use a name keeps it. A member that sees its name at
//! another address asks the other members which address they have for that name. An agent that returns at a new address
//! is recognized by its ID and causes no conflict. IDs are also unique, so an agent that starts from a copy of another
//! agent's data is rejected under any name. See [`conflict`] and [`ids`].
//!
//! **Encryption.** With a keyring, all packets are encrypted and authenticated, and unauthenticated packets are
//! dropped. Keys can be rotated on all members while the pool is running. See [`encryption`], [`keyring`] and
//! [`key_query`].
//!
//! **Network coordinates** are computed from the round-trip times of pings. They estimate the round-trip time between
//! any two members, even if those members have never exchanged a packet. See [`vivaldi`] and [`coordinate`].
//!
//! # Driving the state machine
//!
//! 1. Pass in an input. Call [`handle_datagram`](Gossip::handle_datagram) or [`handle_stream`](Gossip::handle_stream)
//!    for a packet, and [`handle_unreachable`](Gossip::handle_unreachable) if a stream could not be opened. Call
//!    [`handle_timeout`](Gossip::handle_timeout) at the time that [`poll_timeout`](Gossip::poll_timeout) returns.
//!    [`join`](Gossip::join), [`leave`](Gossip::leave), [`set_tags`](Gossip::set_tags) and [`fire`](Gossip::fire) are
//!    also inputs.
//! 2. Send every packet that [`poll_transmit`](Gossip::poll_transmit) returns.
//! 3. Handle every event that [`poll_event`](Gossip::poll_event) returns.
//!
//! A stream carries one packet in one direction. Requests and responses are separate packets, each with a destination
//! address, so the application does not need to match them.
//!
//! # What to persist
//!
//! Membership needs no disk. To deliver user events at most once across restarts, store [`clock`](Gossip::clock) and
//! [`event_clock`](Gossip::event_clock) before you act on an event. After a restart, pass both values to
//! [`restore`](Gossip::restore). To know whom to rejoin and to wait for, also store the members, and pass them to
//! [`restore_member`](Gossip::restore_member).
//!
//! # Limits
//!
//! Other members cannot make any state grow without bound. There are limits on members, queues, relayed pings, early
//! intents, conflicts and events. Packets are dropped and counted ([`Counters`]) if they are malformed, belong to
//! another version or pool, or lack the required encryption. Extremely high incarnations and Lamport times can advance
//! only in small steps, so a peer cannot exhaust these counters and make a claim irrefutable. See [`bounds`].
//!
//! # Reading order
//!
//! | module | subject |
//! |---|---|
//! | [`member`] | members, and how claims about them are merged |
//! | [`message`], [`packet`] | messages and their encoding |
//! | [`encryption`], [`keyring`], [`key_query`] | packet encryption, keys and key rotation |
//! | [`probe`], [`suspicion`], [`awareness`], `recheck` | failure detection |
//! | `packet_size` | paths that lose large packets |
//! | [`claims`], [`bounds`] | applying, forwarding and refuting claims, and the limits on their incarnations |
//! | [`broadcast`], [`sync`] | dissemination and push/pull |
//! | `join` | joins, and their share of the connections |
//! | [`leave`], [`user_event`] | intents and user events |
//! | `unseen` | saved members that have not been seen since a restart |
//! | [`conflict`], [`ids`] | duplicate names and IDs |
//! | [`boundary`] | pools that have the same name |
//! | `allowlist` | the networks in which members may be, and the tags that they may not have |
//! | [`coordinate`], [`vivaldi`] | network coordinates |
//!
//! # Not included
//!
//! The probe timeout does not adapt to measured round-trip times, an option that the SWIM paper mentions.

mod allowlist;
pub mod awareness;
pub mod boundary;
pub mod bounds;
pub mod broadcast;
pub mod claims;
pub mod conflict;
pub mod coordinate;
pub mod encryption;
mod event;
pub mod ids;
mod join;
pub mod key_query;
mod key_request;
pub mod keyring;
mod label;
pub mod leave;
pub mod member;
pub mod message;
mod options;
pub mod packet;
mod packet_size;
pub mod probe;
mod recheck;
pub mod suspicion;
pub mod sync;
mod unseen;
pub mod user_event;
pub mod vivaldi;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use allowlist::Allowlist;
pub use allowlist::{Admission, Network, Networks, Outsider, is_private};
#[doc(inline)]
pub use awareness::Awareness;
use boundary::Boundary;
#[doc(inline)]
pub use broadcast::{Broadcasts, Queue};
use conflict::Vote;
#[doc(inline)]
pub use encryption::Encryption;
use encryption::{Opened, Sealer};
#[doc(inline)]
pub use event::{Counters, Event, JoinError, KeyOutcome, Received, Transmit};
use ids::IdHolders;
use join::JoinQueue;
pub use join::MAX_STREAM_LIFETIME;
use key_query::KeyQuery;
#[doc(inline)]
pub use key_query::{KeyDecision, KeyTerms};
use key_request::KeyringState;
#[doc(inline)]
pub use keyring::{Key, KeyError, Keyring};
#[doc(inline)]
pub use member::{BadIdentity, ID_TAG, Identity, Member, Name, Profile, State, Status, Tags};
use member::{Claim, Intent};
#[doc(inline)]
pub use message::KeyOperation;
use message::Message;
#[doc(inline)]
pub use options::Options;
use packet::Malformed;
use probe::{Probe, Relay};
#[doc(inline)]
pub use suspicion::Suspicion;
use sync::{Exchange, Newcomers};
pub use unseen::Unseen;
#[doc(inline)]
pub use user_event::{EventBuffer, FireError, LamportClock, PER_TIME, Reception, TimedEvent, UserEvent, WINDOW};
#[doc(inline)]
pub use vivaldi::Vivaldi;

use crate::coordinate::Coordinate;
use lictor_base::id::{Incarnation, LamportTime};
use lictor_base::rng::Rng;
use lictor_base::time::{Deadlines, Duration, Instant};

/// A timer of the gossip state machine.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    /// The timer that advances the current probe or starts a new one.
    Probe,
    /// The timeout of an indirect ping that this member sent on behalf of another member.
    Relay(u64),
    /// The suspicion timer of this member. It fires in several steps, and the last step declares the member dead.
    Suspicion(Name),
    /// The next round of broadcasts.
    Gossip,
    /// The next push/pull exchange.
    PushPull,
    /// The timeout of a push/pull exchange.
    Exchange(u64),
    /// The time at which a stream is free for a waiting join.
    Joins,
    /// The next attempt to reach a failed member.
    Reconnect,
    /// A round of pings to all failed members.
    Recheck(u32),
    /// The timer for removing long-failed and long-departed members from the member list.
    Reap,
    /// The timer for forgetting the members that have not been seen since the restart.
    ForgetUnseen,
    /// The timeout of the current step of leaving the pool.
    Leave,
    /// The timer that starts or ends a conflict vote. The vote decides which machine keeps this member's name.
    Vote,
    /// The timer for resending a keyring request to the members that have not answered.
    KeyQuery(u64),
}

/// The maximum number of addresses that are remembered as sources of rejected packets.
const MAX_REFUSED_SOURCES: usize = 256;

/// The local member's progress in leaving the pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The member is not leaving.
    Active,
    /// The member is broadcasting its intent to leave.
    Announcing,
    /// The member is broadcasting that it has left.
    Leaving,
    /// The member has left and sends nothing more.
    Gone,
}

/// The gossip state machine of one member, including that member's view of the pool.
///
/// Invariants (see [`Gossip::assert_invariants`]):
///
/// - `members` contains the local member.
/// - `probe_list` contains every other member exactly once.
/// - `live` is the number of live members.
/// - Another member has a suspicion and a suspicion deadline if and only if that member is suspected.
#[derive(Debug)]
pub struct Gossip {
    options: Options,
    sealer: Sealer,
    boundary: Boundary,
    allowlist: Allowlist,
    rng: Rng,
    now: Instant,
    /// The local member's name.
    name: Name,
    members: BTreeMap<Name, Member>,
    /// The saved members that have not been seen since the restart. No name is also in `members`.
    unseen: BTreeMap<Name, Unseen>,
    /// All other members, in the order in which they are probed.
    probe_list: Vec<Name>,
    /// The next position in the probe list.
    cursor: usize,
    /// The number of live members, including the local member.
    live: usize,
    suspicions: BTreeMap<Name, Suspicion>,
    health: Awareness,
    probe: Option<Probe>,
    relays: BTreeMap<u64, Relay>,
    rechecks: recheck::Rechecks,
    size_tests: packet_size::SizeTests,
    /// The sequence number of the most recent probe, relayed ping or exchange.
    seq: u64,
    exchanges: BTreeMap<u64, Exchange>,
    join_queue: JoinQueue,
    broadcasts: Broadcasts,
    next_gossip: Instant,
    /// Whether received claims are merged without being rebroadcast. This is set while a member without peers merges
    /// the state of an existing pool. A rebroadcast would be useless, because the claims came from that pool.
    suppress_rebroadcast: bool,
    /// The Lamport clock for ordering intents. An intent announces that a member will leave the pool or stay in it.
    clock: LamportClock,
    events: EventBuffer,
    /// Whether this member is dropping user events while it waits for the reply to its join. The member must not
    /// deliver events from before the join, and it needs the reply to recognize them.
    awaits_events: bool,
    /// Whether the Lamport clocks were restored after a restart. If so, this member must still deliver the user events
    /// that were fired while it was down.
    restored: bool,
    /// Join and leave intents for members that are not known yet. A member becomes known when gossip delivers the first
    /// claim about its state.
    early_intents: BTreeMap<Name, (Intent, Instant)>,
    /// Name conflicts that were reported recently.
    conflicts: BTreeMap<Name, (SocketAddr, Instant)>,
    /// The member that holds each ID.
    ids: IdHolders,
    /// The current or upcoming vote on whether the local member owns its name.
    vote: Option<Vote>,
    /// Whether the local member was alone when its join reply arrived, meaning that it knew no other live member. The
    /// flag is cleared once the reply has been merged.
    joined_alone: bool,
    /// The limit on how many new members the current packet may add.
    newcomers: Newcomers,
    /// The time at which the local member first learned of another member in this run.
    first_contact: Option<Instant>,
    /// Whether the first accusations are taken to concern an earlier run.
    expects_earlier_run: bool,
    /// Whether the local member has refuted a leave since the last call of `take_refuted_leave`.
    has_refuted_leave: bool,
    /// The senders of rejected packets, each with the reason for the rejection.
    refused_sources: BTreeSet<(IpAddr, Malformed)>,
    /// The pool-wide keyring operations in progress. The key is the sequence number of an operation's current step.
    key_queries: BTreeMap<u64, KeyQuery>,
    keyring_state: KeyringState,
    vivaldi: Vivaldi,
    /// The coordinates that other members have reported.
    coordinates: BTreeMap<Name, Coordinate>,
    phase: Phase,
    timers: Deadlines<Due>,
    outbox: VecDeque<Transmit>,
    pool_events: VecDeque<Event>,
    counters: Counters,
}

impl Gossip {
    /// Creates a member in a pool of one. The pool grows when this member joins other members, or when they join this
    /// member.
    ///
    /// # Errors
    /// Fails if the member's name or tags are too long to be sent.
    pub fn new(options: Options, me: Identity, mut rng: Rng, now: Instant) -> Result<Self, BadIdentity> {
        me.check()?;
        let name = Name::from(me.name.as_str());
        let profile = Profile { address: me.address, tags: Arc::new(me.tags) };
        let us = Member::new(name.clone(), profile, Incarnation(1), State::Alive, now);
        let mut ids = IdHolders::default();
        ids.note(&us);
        // Stagger the timers, so that members that start together do not all send at the same time.
        let mut timers = Deadlines::default();
        let mut stagger = |interval: Duration| now + rng.duration(Duration::ZERO, interval);
        timers.set(Due::Probe, stagger(options.probe_interval));
        timers.set(Due::PushPull, stagger(options.push_pull_interval));
        timers.set(Due::Reconnect, stagger(options.reconnect_interval));
        timers.set(Due::Reap, now + options.reap_interval);
        Ok(Self {
            sealer: Sealer::new(options.pool_tag(), &options.pool),
            boundary: Boundary::default(),
            allowlist: Allowlist::default(),
            // Start at a random number, so that a reply to the previous run is not mistaken for a reply to this one.
            seq: rng.below(1 << 32),
            rng,
            now,
            members: BTreeMap::from([(name.clone(), us)]),
            name,
            unseen: BTreeMap::new(),
            probe_list: Vec::new(),
            cursor: 0,
            live: 1,
            suspicions: BTreeMap::new(),
            health: Awareness::new(options.awareness_max),
            probe: None,
            relays: BTreeMap::new(),
            rechecks: recheck::Rechecks::default(),
            size_tests: packet_size::SizeTests::default(),
            exchanges: BTreeMap::new(),
            join_queue: JoinQueue::default(),
            broadcasts: Broadcasts::default(),
            next_gossip: now,
            suppress_rebroadcast: false,
            clock: LamportClock::default(),
            events: EventBuffer::default(),
            awaits_events: false,
            restored: false,
            early_intents: BTreeMap::new(),
            conflicts: BTreeMap::new(),
            ids,
            vote: None,
            joined_alone: false,
            newcomers: Newcomers::default(),
            first_contact: None,
            expects_earlier_run: false,
            has_refuted_leave: false,
            refused_sources: BTreeSet::new(),
            key_queries: BTreeMap::new(),
            keyring_state: KeyringState::default(),
            vivaldi: Vivaldi::default(),
            coordinates: BTreeMap::new(),
            phase: Phase::Active,
            timers,
            outbox: VecDeque::new(),
            pool_events: VecDeque::new(),
            counters: Counters::default(),
            options,
        })
    }

    /// Restores the Lamport clocks ([`clock`](Self::clock) and [`event_clock`](Self::event_clock)) after a restart.
    /// Call this before joining a pool. Only user events newer than `event_clock` are delivered afterwards.
    pub fn restore(&mut self, clock: LamportTime, event_clock: LamportTime) {
        self.clock.restore(clock);
        self.events.restore(event_clock);
        self.restored = true;
    }

    /// Advances the Lamport clock for user events past `time`. This member's future events then have later times.
    pub fn skip_event_times(&mut self, time: LamportTime) {
        self.events.witness(time);
    }

    /// Handles a datagram, a stream or a connection failure.
    pub fn handle_received(&mut self, now: Instant, received: &Received) {
        match received {
            Received::Datagram { from, bytes } => self.handle_datagram(now, *from, bytes),
            Received::Stream { from, bytes } => self.handle_stream(now, *from, bytes),
            Received::Unreachable { to, reason } => self.handle_unreachable(now, *to, reason),
        }
    }

    /// Handles a datagram.
    pub fn handle_datagram(&mut self, now: Instant, from: SocketAddr, bytes: &[u8]) {
        self.now = now;
        if self.allowlist.rejects(now, from) {
            self.counters.foreign += 1;
            return;
        }
        let Some(messages) = self.open(from, bytes) else { return };
        self.newcomers = Newcomers::up_to(self.options.max_newcomers);
        let is_accused = self.is_accused_by(from, &messages);
        for message in messages {
            self.handle_message(from, message);
        }
        if is_accused {
            self.answer_accuser(from);
        }
    }

    /// Handles a packet that was received over a stream.
    pub fn handle_stream(&mut self, now: Instant, from: SocketAddr, bytes: &[u8]) {
        self.now = now;
        // All connections between loopback addresses have the same source, which says nothing about the sender.
        if !from.ip().to_canonical().is_loopback() && self.allowlist.rejects(now, from) {
            self.counters.foreign += 1;
            return;
        }
        let Some(messages) = self.open(from, bytes) else { return };
        self.newcomers = Newcomers::up_to(self.options.max_newcomers);
        // Handle at most two messages and one push/pull. Otherwise a small packet could request many full states. The
        // second message may be a suspicion of this member.
        for message in messages.into_iter().take(2) {
            match message {
                Message::PushPull(state) => return self.handle_push_pull(&state),
                Message::Suspect { name, incarnation, from } => {
                    self.handle_claim(&name, &Claim { incarnation, state: State::Suspect, profile: None }, &from);
                }
                Message::Ping { seq, target, from, reply_to } => self.handle_ping(seq, &target, &from, reply_to, true),
                Message::Ack { seq, coordinate } => self.handle_ack(from, seq, coordinate, true),
                Message::Event(event) => self.handle_event(&event),
                Message::KeyRequest { seq, reply_to, operation, revision } => {
                    self.handle_key_request((Some((reply_to, true)), seq), &operation, revision);
                }
                Message::KeyReply { seq, from, revision, error, keys } => {
                    self.handle_key_reply(seq, from, revision, error, keys);
                }
                _ => self.counters.unexpected += 1,
            }
        }
    }

    fn open(&mut self, from: SocketAddr, bytes: &[u8]) -> Option<Vec<Message>> {
        if self.phase == Phase::Gone {
            return None;
        }
        match self.sealer.open(bytes) {
            Ok(Opened { label, mut messages, is_encrypted }) => {
                if self.allowlist.rejects_sender(self.now, &messages) || self.refuses(from, &label, &messages) {
                    self.counters.foreign += 1;
                    return None;
                }
                if !is_encrypted {
                    // Drop key messages from unencrypted packets, because anyone could have sent them.
                    let received = messages.len();
                    messages.retain(|it| !matches!(it, Message::KeyRequest { .. } | Message::KeyReply { .. }));
                    self.counters.unexpected += (received - messages.len()) as u64;
                }
                Some(messages)
            }
            Err(reason) => {
                self.refuse_packet(from.ip(), reason);
                None
            }
        }
    }

    /// Counts a packet that cannot be decoded or decrypted. Also emits an event if the sender may be a misconfigured
    /// agent.
    fn refuse_packet(&mut self, from: IpAddr, reason: Malformed) {
        let counters = &mut self.counters;
        let (counter, is_reported) = match reason {
            Malformed::Version(_) => (&mut counters.version, true),
            Malformed::ForeignPool => (&mut counters.foreign, true),
            Malformed::Unencrypted => (&mut counters.unencrypted, true),
            Malformed::Encrypted => (&mut counters.encrypted, true),
            Malformed::Undecryptable => (&mut counters.undecryptable, true),
            Malformed::Magic | Malformed::Checksum | Malformed::Body => (&mut counters.malformed, false),
        };
        *counter += 1;
        let has_space = self.refused_sources.len() < MAX_REFUSED_SOURCES;
        if is_reported && has_space && self.refused_sources.insert((from, reason)) {
            self.pool_events.push_back(match reason {
                Malformed::ForeignPool => Event::ForeignPacket { from },
                _ => Event::RefusedPacket { from, reason },
            });
        }
    }

    fn handle_message(&mut self, from: SocketAddr, message: Message) {
        let claim = |incarnation, state, profile| Claim { incarnation, state, profile };
        match message {
            Message::Ping { seq, target, from: asker, reply_to } => {
                self.handle_ping(seq, &target, &asker, from, false);
                self.exchange_with_unknown(&asker, reply_to);
            }
            Message::Ack { seq, coordinate } => self.handle_ack(from, seq, coordinate, false),
            Message::IndirectPing { seq, target, address } => self.handle_indirect_ping(from, seq, target, address),
            Message::Nack { seq } => self.handle_nack(from, seq),
            Message::Alive { name, incarnation, profile } => {
                self.handle_claim(&name, &claim(incarnation, State::Alive, Some(profile)), &name);
            }
            Message::Suspect { name, incarnation, from } => {
                self.handle_claim(&name, &claim(incarnation, State::Suspect, None), &from);
            }
            Message::Dead { name, incarnation, from } => {
                self.handle_claim(&name, &claim(incarnation, State::Dead, None), &from);
            }
            Message::Left { name, incarnation } => {
                self.handle_claim(&name, &claim(incarnation, State::Left, None), &name);
            }
            Message::Intent { name, intent } => self.handle_intent(&name, intent),
            Message::Event(event) => self.handle_event(&event),
            Message::WhoIs { seq, name } => self.answer_who_is(from, seq, &name),
            Message::Known { seq, address } => self.count_vote(from, seq, address),
            Message::KeyRequest { seq, reply_to, operation, revision } => {
                self.handle_key_request((Some((reply_to, false)), seq), &operation, revision);
            }
            Message::KeyReply { seq, from, revision, error, keys } => {
                self.handle_key_reply(seq, from, revision, error, keys);
            }
            Message::PushPull(_) => self.counters.unexpected += 1,
        }
    }

    /// Runs all timers that are due at `now`.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.now = now;
        while let Some(due) = self.timers.pop_due(now) {
            match due {
                Due::Probe => self.advance_probe(),
                Due::Relay(seq) => self.relay_failed(seq),
                Due::Suspicion(name) => self.advance_suspicion(&name),
                Due::Gossip => self.gossip(),
                Due::PushPull => self.sync(),
                Due::Exchange(seq) => self.exchange_failed(seq, JoinError::Silent),
                Due::Joins => self.begin_waiting_joins(),
                Due::Reconnect => self.reconnect(),
                Due::Recheck(round) => self.run_recheck_round(round),
                Due::Reap => self.reap(),
                Due::ForgetUnseen => self.unseen.clear(),
                Due::Leave => self.leave_timed_out(),
                Due::Vote => self.advance_vote(),
                Due::KeyQuery(seq) => self.advance_key_query(seq),
            }
        }
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) must be called next, or `None` if no timer is set.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.timers.next()
    }

    /// Returns the next packet to send.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        self.outbox.pop_front()
    }

    /// Returns the next event.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.pool_events.pop_front()
    }

    /// Returns whether [`poll_transmit`](Self::poll_transmit) or [`poll_event`](Self::poll_event) has a result.
    #[must_use]
    pub fn has_outputs(&self) -> bool {
        !self.outbox.is_empty() || !self.pool_events.is_empty()
    }

    /// Returns the local member's name.
    #[must_use]
    pub const fn name(&self) -> &Name {
        &self.name
    }

    fn address(&self) -> SocketAddr {
        self.members[&self.name].address
    }

    /// Returns all known members in name order, including the local member and members that have failed or left.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// Returns a member, if it is known.
    #[must_use]
    pub fn member(&self, name: &str) -> Option<&Member> {
        self.members.get(&Name::from(name))
    }

    /// Returns the number of live members, including the local member.
    #[must_use]
    pub const fn live(&self) -> usize {
        self.live
    }

    /// Returns the local health score, where 0 is healthy.
    #[must_use]
    pub const fn health(&self) -> u32 {
        self.health.score()
    }

    /// Returns the local member's network coordinate.
    #[must_use]
    pub const fn coordinate(&self) -> &Coordinate {
        self.vivaldi.coordinate()
    }

    /// Returns the latest network coordinate of a member. Coordinates are known only for the local member and for
    /// members that have answered a probe.
    #[must_use]
    pub fn coordinate_of(&self, name: &str) -> Option<&Coordinate> {
        let name = &Name::from(name);
        if *name == self.name { Some(self.coordinate()) } else { self.coordinates.get(name) }
    }

    /// Returns the value of the Lamport clock for join and leave intents. The caller should persist this value, and
    /// pass it to [`restore`](Self::restore) after a restart.
    #[must_use]
    pub const fn clock(&self) -> LamportTime {
        self.clock.latest()
    }

    /// Returns the Lamport time of the newest user event. The driver must persist this time before it acts on the
    /// event, and pass it to [`restore`](Self::restore) after a restart.
    #[must_use]
    pub const fn event_clock(&self) -> LamportTime {
        self.events.latest()
    }

    /// Returns the queued broadcasts, for statistics.
    #[must_use]
    pub const fn broadcasts(&self) -> &Broadcasts {
        &self.broadcasts
    }

    /// Returns the suspicion of a member, if it is suspected.
    #[must_use]
    pub fn suspicion(&self, name: &str) -> Option<&Suspicion> {
        self.suspicions.get(&Name::from(name))
    }

    /// Returns the counters accumulated since this member was created.
    #[must_use]
    pub const fn counters(&self) -> Counters {
        self.counters
    }

    /// Checks the invariants that must hold between inputs. This examines every member, so it is meant for tests and
    /// simulations.
    ///
    /// # Panics
    /// Panics if an invariant does not hold, which indicates a bug.
    pub fn assert_invariants(&self) {
        let others: Vec<&Name> = self.members.keys().filter(|name| **name != self.name).collect();
        let mut probe_list: Vec<&Name> = self.probe_list.iter().collect();
        probe_list.sort();
        assert_eq!(probe_list, others, "the probe list must contain every other member exactly once");
        assert!(self.unseen.keys().all(|name| !self.members.contains_key(name)), "a member is both seen and unseen");
        let live = others.iter().filter(|name| self.members[**name].status().is_live()).count();
        assert_eq!(self.live, live + 1, "the count of live members is wrong");
        let suspects: Vec<&Name> =
            others.into_iter().filter(|name| self.members[*name].state == State::Suspect).collect();
        assert_eq!(
            self.suspicions.keys().collect::<Vec<_>>(),
            suspects,
            "suspicions do not match the suspected members"
        );
        if self.phase != Phase::Gone {
            for name in suspects {
                let deadline = self.timers.get(&Due::Suspicion(name.clone()));
                assert_eq!(deadline, Some(self.suspicions[name].next_step()), "wrong suspicion deadline for {name}");
            }
        }
        let longest =
            self.broadcasts.members.len().max(self.broadcasts.intents.len()).max(self.broadcasts.events.len());
        assert!(longest <= self.options.queue_depth.max(1), "a broadcast queue exceeds `queue_depth`");
    }
}

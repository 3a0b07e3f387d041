//! A test harness that runs one real gossip member on a virtual clock. The test code simulates all other members.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use lictor_core::gossip::message::{Message, PushPull, Record};
use lictor_core::gossip::packet::{self, Packer};
use lictor_core::gossip::{Event, Gossip, ID_TAG, Identity, Name, Options, Profile, State, Tags, Transmit};
use lictor_core::id::{Incarnation, LamportTime};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

pub(crate) use super::cluster::millis;

/// The number of the member under test.
pub(crate) const US: usize = 0;
/// An interval that is long enough to disable a timer.
const DISABLED: Duration = Duration::from_secs(10 * 365 * 86_400);
/// The time at which each test starts.
pub(crate) const START: Instant = Instant::from_millis(1_000_000);

pub(crate) fn name(member: usize) -> Name {
    Name::from(format!("m{member}").as_str())
}

pub(crate) fn address(member: usize) -> SocketAddr {
    SocketAddr::new(super::address(member).ip(), 8301)
}

/// Returns a profile with the address of `member` and the ID `id`.
pub(crate) fn profile(member: usize, id: &str) -> Profile {
    Profile { address: address(member), tags: Arc::new(Tags::from([(ID_TAG.to_owned(), id.to_owned())])) }
}

/// Returns the record of a member in its first incarnation.
pub(crate) fn record(member: usize, state: State) -> Record {
    let (name, profile) = (name(member), profile(member, &format!("id{member}")));
    Record { name, incarnation: Incarnation(1), state, profile, age: Duration::ZERO, intent: None }
}

/// Returns the claim that a member is alive.
pub(crate) fn alive(member: usize, incarnation: u64) -> Message {
    let Record { name, profile, .. } = record(member, State::Alive);
    Message::Alive { name, incarnation: Incarnation(incarnation), profile }
}

/// Returns a ping from the member `from` to the member under test.
pub(crate) fn ping(seq: u64, from: usize) -> Message {
    Message::Ping { seq, target: name(US), from: name(from), reply_to: address(from) }
}

/// Returns a push/pull message. The message is a reply if `answers` holds the sequence number of a request.
pub(crate) fn state(from: usize, answers: Option<u64>, members: Vec<Record>) -> Box<PushPull> {
    Box::new(PushPull {
        seq: answers.unwrap_or(0),
        is_reply: answers.is_some(),
        from: name(from),
        reply_to: address(from),
        clock: LamportTime(0),
        event_clock: LamportTime(0),
        members,
        events: Vec::new(),
    })
}

/// Returns gossip options that disable a member's periodic tasks: probing, push/pull exchanges, reconnecting and
/// reaping.
pub(crate) fn quiet() -> Options {
    Options {
        probe_interval: DISABLED,
        push_pull_interval: DISABLED,
        reconnect_interval: DISABLED,
        reap_interval: DISABLED,
        ..Options::default()
    }
}

/// Creates the gossip member under test.
///
/// The tests disable a timer by giving it a very long interval, but its first deadline is random and could still come
/// early. This function therefore picks a seed with which no disabled timer fires during the first day.
pub(crate) fn start(member: usize, options: &Options, rng: &mut Rng) -> Gossip {
    let Record { name, profile, .. } = record(member, State::Alive);
    let identity = Identity { name: name.to_string(), address: profile.address, tags: Tags::clone(&profile.tags) };
    let create = |options: Options, seed| {
        Gossip::new(options, identity.clone(), Rng::seeded(seed), START).expect("the identity should be valid")
    };
    let is_quiet = |seed: &u64| create(quiet(), *seed).poll_timeout() > Some(START + Duration::from_secs(86_400));
    let seed = (0..20).map(|_| rng.u64()).find(is_quiet).expect("timers should be staggered over their interval");
    create(options.clone(), seed)
}

/// Packs messages into a plaintext packet.
pub(crate) fn pack(options: &Options, messages: &[Message]) -> Bytes {
    let mut packer = Packer::new(options.pool_tag(), packet::MAX_STREAM_BYTES);
    for message in messages {
        packer.push(&packet::encode(message));
    }
    packer.finish()
}

/// A packet that the member has sent.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Sent {
    pub(crate) at: Instant,
    pub(crate) to: SocketAddr,
    pub(crate) is_stream: bool,
    pub(crate) messages: Vec<Message>,
}

impl Sent {
    /// Returns the packet's push/pull message, if it has one.
    pub(crate) fn state(&self) -> Option<&PushPull> {
        match self.messages.first() {
            Some(Message::PushPull(state)) if self.is_stream => Some(state),
            _ => None,
        }
    }
}

/// A test harness for one gossip member. It buffers the member's sent messages and events until the test reads them.
#[derive(Debug)]
pub(crate) struct Pool {
    pub(crate) gossip: Gossip,
    pub(crate) options: Options,
    pub(crate) now: Instant,
    /// Whether the pool answers the member's probes. The pool does not record the probes that it answers.
    pub(crate) answers_probes: bool,
    pub(crate) sent: Vec<Sent>,
    pub(crate) events: Vec<(Instant, Event)>,
}

impl Pool {
    /// Creates a member that knows the live members `1..=peers`, and has nothing to broadcast.
    pub(crate) fn new(options: Options, peers: usize, rng: &mut Rng) -> Self {
        Self::knowing(options, (1..=peers).map(|peer| record(peer, State::Alive)).collect(), rng)
    }

    /// Creates a member that knows `members`, and has nothing to broadcast.
    pub(crate) fn knowing(options: Options, members: Vec<Record>, rng: &mut Rng) -> Self {
        let gossip = start(US, &options, rng);
        let mut pool = Self { gossip, options, now: START, answers_probes: true, sent: Vec::new(), events: Vec::new() };
        pool.stream(1, &[Message::PushPull(state(1, None, members))]);
        pool.sent.clear();
        pool.events.clear();
        pool
    }

    pub(crate) fn datagram(&mut self, from: usize, messages: &[Message]) {
        self.gossip.handle_datagram(self.now, address(from), &pack(&self.options, messages));
        self.collect();
    }

    pub(crate) fn stream(&mut self, from: usize, messages: &[Message]) {
        self.gossip.handle_stream(self.now, address(from), &pack(&self.options, messages));
        self.collect();
    }

    /// Records the member's outputs.
    pub(crate) fn collect(&mut self) {
        while let Some(transmit) = self.gossip.poll_transmit() {
            let (to, is_stream, bytes) = match transmit {
                Transmit::Datagram { to, bytes } => (to, false, bytes),
                Transmit::Stream { to, bytes } => (to, true, bytes),
            };
            assert!(is_stream || bytes.len() <= self.options.datagram_bytes, "a datagram exceeds the size limit");
            let messages = packet::open(self.options.pool_tag(), &bytes).expect("a sent packet should be valid");
            if let Some(Message::Ping { seq, target, .. }) = messages.first()
                && self.answers_probes
                && self.gossip.member(target.as_str()).is_some_and(|member| member.address == to)
            {
                let ack = Message::Ack { seq: *seq, coordinate: None };
                self.gossip.handle_datagram(self.now, to, &pack(&self.options, &[ack]));
            } else {
                self.sent.push(Sent { at: self.now, to, is_stream, messages });
            }
        }
        while let Some(event) = self.gossip.poll_event() {
            self.events.push((self.now, event));
        }
    }

    /// Runs all timers that are due at or before `end`.
    pub(crate) fn run_until(&mut self, end: Instant) {
        while let Some(due) = self.gossip.poll_timeout().filter(|due| *due <= end) {
            self.now = self.now.max(due);
            self.gossip.handle_timeout(self.now);
            assert!(self.gossip.poll_timeout().is_none_or(|next| next > self.now), "an expired timer is still set");
            self.collect();
        }
        self.now = self.now.max(end);
    }

    pub(crate) fn wait(&mut self, time: Duration) {
        self.run_until(self.now + time);
    }

    pub(crate) fn take_sent(&mut self) -> Vec<Sent> {
        std::mem::take(&mut self.sent)
    }

    pub(crate) fn take_events(&mut self) -> Vec<Event> {
        self.events.drain(..).map(|(_, event)| event).collect()
    }

    /// Builds the record of a sent packet, with the current time as its send time.
    pub(crate) fn packet(&self, to: usize, is_stream: bool, messages: Vec<Message>) -> Sent {
        Sent { at: self.now, to: address(to), is_stream, messages }
    }
}

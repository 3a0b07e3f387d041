//! An in-memory network of gossip state machines for the experiments. Links have latency, the clock jumps from one
//! event to the next, and members can fail or have their messages delayed.
//!
//! Each member is a `lictor_core::gossip::Gossip`, the same state machine that agents run. It runs without an agent, so
//! that several thousand members fit in one process.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use lictor_core::gossip::message::{Message, PushPull, Record};
use lictor_core::gossip::{
    Event as GossipEvent, Gossip, Identity, Name, Options, Profile, State, Tags, Transmit, UserEvent, packet,
};
use lictor_core::id::{Incarnation, LamportTime};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use lictor_sim::shared::{RngExt as _, Stream, stream};

/// Latency of a packet, in microseconds.
const LATENCY_US: (u64, u64) = (500, 1_500);

/// A gossip event observed by one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Observation {
    pub(super) at: Instant,
    /// The member that made the observation.
    pub(super) by: usize,
    pub(super) what: ObservationKind,
}

/// The kind of an observation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ObservationKind {
    /// A member is suspected.
    Suspected(usize),
    /// A member is declared dead.
    Failed(usize),
    /// A user event has arrived.
    Event,
}

struct Member {
    /// The member's state machine, or `None` after the member has been killed.
    gossip: Option<Box<Gossip>>,
    /// The time of the member's next wake-up. Wake-ups that were scheduled for any other time are ignored.
    armed: Instant,
    /// The end of the member's stall. Its incoming and outgoing messages are held back until then.
    blocked_until: Instant,
}

#[derive(Debug)]
enum Event {
    Deliver { from: usize, to: usize, is_stream: bool, bytes: Bytes },
    Unreachable { to: usize, address: SocketAddr },
    Wake { member: usize },
}

/// A scheduled event. Events are ordered by time, and events with the same time keep their scheduling order.
struct Scheduled {
    key: Reverse<(Instant, u64)>,
    event: Event,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.key.cmp(&other.key)
    }
}

/// A gossip pool whose members all know each other from the start.
pub(super) struct Network {
    pub(super) now: Instant,
    /// Observations of all members.
    pub(super) seen: Vec<Observation>,
    /// Number of packets and bytes sent.
    pub(super) sent: (u64, u64),
    members: Vec<Member>,
    events: BinaryHeap<Scheduled>,
    scheduled: u64,
    latencies: Rng,
}

impl Network {
    pub(super) fn new(size: usize, options: &Options, seed: u64) -> Self {
        let latencies = stream(seed, Stream::Network);
        let mut network = Self {
            now: Instant::ZERO,
            seen: Vec::new(),
            sent: (0, 0),
            members: Vec::with_capacity(size),
            events: BinaryHeap::new(),
            scheduled: 0,
            latencies,
        };
        for number in 0..size {
            let rng = Rng::seeded(stream(seed, Stream::Host(number)).u64());
            let me = Identity { name: name(number), address: address(number), tags: Tags::new() };
            let mut gossip = Gossip::new(options.clone(), me, rng, network.now)
                .expect("the member name should be within the length limit");
            if size > 1 {
                // Simulate a join. A member without peers does not rebroadcast the first state that it receives.
                let introducer = usize::from(number == 0);
                gossip.handle_stream(network.now, address(introducer), &introduction(size, introducer, options));
                while gossip.poll_transmit().is_some() {}
                while gossip.poll_event().is_some() {}
            }
            let member = Member { gossip: Some(Box::new(gossip)), armed: Instant::NEVER, blocked_until: Instant::ZERO };
            network.members.push(member);
            network.settle(number);
        }
        network
    }

    pub(super) fn size(&self) -> usize {
        self.members.len()
    }

    pub(super) fn is_up(&self, member: usize) -> bool {
        self.members[member].gossip.is_some()
    }

    /// Processes the next event at or before `until`. If there is none, advances the clock to `until` and returns
    /// false.
    pub(super) fn step(&mut self, until: Instant) -> bool {
        match self.events.peek() {
            Some(Scheduled { key: Reverse((at, _)), .. }) if *at <= until => self.now = *at,
            _ => {
                self.now = self.now.max(until);
                return false;
            }
        }
        match self.events.pop().map(|scheduled| scheduled.event) {
            Some(Event::Deliver { from, to, is_stream, bytes }) => self.deliver(from, to, is_stream, bytes),
            Some(Event::Unreachable { to, address }) => {
                self.with(to, |gossip, now| gossip.handle_unreachable(now, address, "nobody listens there"));
            }
            Some(Event::Wake { member }) if self.members[member].armed == self.now => {
                self.members[member].armed = Instant::NEVER;
                self.with(member, Gossip::handle_timeout);
            }
            Some(Event::Wake { .. }) | None => {}
        }
        true
    }

    pub(super) fn run(&mut self, until: Instant) {
        while self.step(until) {}
    }

    /// Fires a user event at a member.
    pub(super) fn fire(&mut self, member: usize) {
        let event =
            UserEvent { id: self.latencies.uuid(), name: "deploy".to_owned(), payload: Bytes::from_static(&[0; 64]) };
        self.with(member, |gossip, now| {
            gossip
                .fire(now, event)
                .map(drop)
                .expect("firing should succeed, because the event is small and no member is leaving");
        });
    }

    /// Kills a member without notifying the others.
    pub(super) fn kill(&mut self, member: usize) {
        self.members[member].gossip = None;
    }

    /// Delays a member's incoming and outgoing messages until `until`. Its clock keeps running, so its probes time out.
    pub(super) fn block(&mut self, member: usize, until: Instant) {
        self.members[member].blocked_until = until;
    }

    fn with(&mut self, member: usize, act: impl FnOnce(&mut Gossip, Instant)) {
        let now = self.now;
        if let Some(gossip) = &mut self.members[member].gossip {
            act(gossip, now);
            self.settle(member);
        }
    }

    fn deliver(&mut self, from: usize, to: usize, is_stream: bool, bytes: Bytes) {
        let target = &mut self.members[to];
        if target.gossip.is_none() {
            if is_stream {
                let at = self.now + self.latencies.micros(LATENCY_US);
                self.schedule(at, Event::Unreachable { to: from, address: address(to) });
            }
            return;
        }
        if target.blocked_until > self.now {
            let at = target.blocked_until;
            return self.schedule(at, Event::Deliver { from, to, is_stream, bytes });
        }
        let from = address(from);
        self.with(to, |gossip, now| {
            if is_stream { gossip.handle_stream(now, from, &bytes) } else { gossip.handle_datagram(now, from, &bytes) }
        });
    }

    fn schedule(&mut self, at: Instant, event: Event) {
        self.scheduled += 1;
        self.events.push(Scheduled { key: Reverse((at, self.scheduled)), event });
    }

    /// Sends a member's packets, and records its observations.
    fn settle(&mut self, number: usize) {
        let (now, leaves) = (self.now, self.now.max(self.members[number].blocked_until));
        loop {
            let Some(transmit) = self.members[number].gossip.as_mut().and_then(|gossip| gossip.poll_transmit()) else {
                break;
            };
            let (to, bytes, is_stream) = match transmit {
                Transmit::Datagram { to, bytes } => (to, bytes, false),
                Transmit::Stream { to, bytes } => (to, bytes, true),
            };
            self.sent.0 += 1;
            self.sent.1 += bytes.len() as u64;
            let at = leaves + self.latencies.micros(LATENCY_US);
            self.schedule(at, Event::Deliver { from: number, to: number_of(to), is_stream, bytes });
        }
        let member = &mut self.members[number];
        let Some(gossip) = &mut member.gossip else { return };
        while let Some(event) = gossip.poll_event() {
            let what = match event {
                GossipEvent::Suspected { name, .. } => {
                    gossip.member(name.as_str()).map(|m| ObservationKind::Suspected(number_of(m.address)))
                }
                GossipEvent::Failed(member) => Some(ObservationKind::Failed(number_of(member.address))),
                GossipEvent::UserEvent(_) => Some(ObservationKind::Event),
                _ => None,
            };
            self.seen.extend(what.map(|what| Observation { at: now, by: number, what }));
        }
        let wanted = gossip.poll_timeout().unwrap_or(Instant::NEVER).max(now);
        if wanted < member.armed {
            member.armed = wanted;
            self.schedule(wanted, Event::Wake { member: number });
        }
    }
}

fn name(number: usize) -> String {
    format!("m{number:05}")
}

fn address(number: usize) -> SocketAddr {
    let [_, a, b, c] = u32::try_from(number).expect("the member number should fit in a u32").to_be_bytes();
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, a, b, c)), 8301)
}

fn number_of(address: SocketAddr) -> usize {
    match address.ip() {
        IpAddr::V4(ip) => {
            let [_, a, b, c] = ip.octets();
            u32::from_be_bytes([0, a, b, c]) as usize
        }
        IpAddr::V6(_) => unreachable!("all members have IPv4 addresses"),
    }
}

/// Returns a push/pull message from `introducer` that lists all members as alive.
fn introduction(size: usize, introducer: usize, options: &Options) -> Bytes {
    let tags = Arc::new(Tags::new());
    let record = |number: usize| Record {
        name: Name::from(name(number).as_str()),
        incarnation: Incarnation(1),
        state: State::Alive,
        profile: Profile { address: address(number), tags: Arc::clone(&tags) },
        age: Duration::ZERO,
        intent: None,
    };
    let state = PushPull {
        seq: 0,
        is_reply: false,
        from: Name::from(name(introducer).as_str()),
        reply_to: address(introducer),
        clock: LamportTime(0),
        event_clock: LamportTime(0),
        members: (0..size).map(record).collect(),
        events: Vec::new(),
    };
    let mut packer = packet::Packer::new(options.pool_tag(), packet::MAX_STREAM_BYTES);
    assert!(
        packer.push(&packet::encode(&Message::PushPull(Box::new(state)))),
        "the full state should fit in one stream message"
    );
    packer.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stable_pool_has_no_events() {
        let mut network = Network::new(20, &Options::default(), 3);
        network.run(Instant::from_millis(60_000));
        assert_eq!(network.seen, []);
        for member in &network.members {
            assert_eq!(member.gossip.as_ref().map(|gossip| gossip.live()), Some(20));
        }
        let (packets, _) = network.sent;
        assert!((2_000..4_000).contains(&packets), "a ping and an answer a second each, and little else: {packets}");
    }

    #[test]
    fn blocked_member_delays_its_messages() {
        let mut network = Network::new(5, &Options::default(), 3);
        network.run(Instant::from_millis(1_000));
        network.block(0, Instant::from_millis(4_000));
        network.fire(0);
        network.run(Instant::from_millis(4_000));
        let received =
            |network: &Network| network.seen.iter().filter(|seen| seen.what == ObservationKind::Event).count();
        assert_eq!(received(&network), 1, "only the member itself");
        network.run(Instant::from_millis(6_000));
        assert_eq!(received(&network), 5);
    }

    #[test]
    fn member_numbers_round_trip_through_addresses() {
        for number in [0, 7, 300, 70_000] {
            assert_eq!(number_of(address(number)), number);
        }
    }
}

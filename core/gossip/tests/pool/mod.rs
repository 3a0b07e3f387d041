//! An in-memory network for gossip tests. Links drop and delay packets, and a virtual clock jumps from one event to the
//! next. The seed determines the whole run.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::SocketAddr;

use bytes::Bytes;
use lictor_base::id::LamportTime;
use lictor_base::rng::Rng;
use lictor_base::time::{Duration, Instant};
use lictor_gossip::message::Message;
use lictor_gossip::{
    Encryption, Event, Gossip, ID_TAG, Identity, Key, Keyring, Member, Options, Status, Transmit, UserEvent, packet,
};
use uuid::Uuid;

/// A simulated machine that runs gossip, and the events that it has reported.
pub(crate) struct Machine {
    /// The gossip state machine, or `None` while the machine is down.
    pub(crate) gossip: Option<Gossip>,
    pub(crate) address: SocketAddr,
    pub(crate) events: Vec<(Instant, Event)>,
    /// The Lamport clocks that a real driver would persist.
    clocks: (LamportTime, LamportTime),
    /// The end of the machine's stall. Until then, the machine handles neither packets nor timeouts.
    stalled_until: Instant,
    /// The time until which this machine's incoming and outgoing packets are held back. The machine's timers keep
    /// running meanwhile.
    blocked_until: Instant,
    side: u32,
}

struct Flight {
    from: SocketAddr,
    transmit: Transmit,
}

pub(crate) struct Pool {
    pub(crate) machines: BTreeMap<String, Machine>,
    pub(crate) now: Instant,
    pub(crate) loss_percent: u64,
    pub(crate) latency: (Duration, Duration),
    /// The machines that receive no datagrams.
    pub(crate) deaf: BTreeSet<String>,
    /// The pairs of machines that cannot reach each other. Their other links are unaffected.
    pub(crate) separate: BTreeSet<(String, String)>,
    pub(crate) traced: bool,
    pub(crate) options: Options,
    /// The encryption settings for newly started machines: the keys, `verify_incoming` and `verify_outgoing`.
    pub(crate) keys: (Vec<u8>, bool, bool),
    pub(crate) bytes_sent: usize,
    flights: BTreeMap<(Instant, u64), Flight>,
    by_address: BTreeMap<SocketAddr, String>,
    sent: u64,
    rng: Rng,
    /// A separate generator for nonces, so that enabling encryption does not affect other random choices.
    nonce_rng: Rng,
    out: String,
}

impl Pool {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            machines: BTreeMap::new(),
            now: Instant::ZERO,
            loss_percent: 0,
            latency: (Duration::from_micros(200), Duration::from_millis(2)),
            deaf: BTreeSet::new(),
            separate: BTreeSet::new(),
            traced: false,
            options: Options::default(),
            keys: (Vec::new(), true, true),
            bytes_sent: 0,
            flights: BTreeMap::new(),
            by_address: BTreeMap::new(),
            sent: 0,
            rng: Rng::seeded(seed),
            nonce_rng: Rng::seeded(!seed),
            out: String::new(),
        }
    }

    /// Creates a pool of `count` machines, named `n1`, `n2` and so on. All machines have joined `n1` and know each
    /// other.
    pub(crate) fn joined(seed: u64, count: usize) -> Self {
        let mut pool = Self::new(seed);
        for n in 1..=count {
            pool.start(&format!("n{n}"), address(n), false);
        }
        for n in 2..=count {
            pool.join(&format!("n{n}"), "n1");
        }
        pool.run(Duration::from_secs(20));
        pool.check_all_know_each_other();
        pool.out.clear();
        pool
    }

    pub(crate) fn start(&mut self, name: &str, address: SocketAddr, restored: bool) {
        self.start_as(name, name, None, address, restored);
    }

    /// Starts a machine with the member name `name` and an optional ID. Tests refer to the machine as `machine`.
    pub(crate) fn start_as(
        &mut self,
        machine: &str,
        name: &str,
        id: Option<&str>,
        address: SocketAddr,
        restored: bool,
    ) {
        let id = id.map(|id| (ID_TAG.to_owned(), id.to_owned()));
        let tags = [("role".to_owned(), "node".to_owned())].into_iter().chain(id).collect();
        let (name, me) = (machine, Identity { name: name.to_owned(), address, tags });
        let seed = Rng::seeded(self.rng.u64());
        let mut gossip = Gossip::new(self.options.clone(), me, seed, self.now).unwrap();
        let (keys, verify_incoming, verify_outgoing) = &self.keys;
        if let Ok(keyring) = Keyring::new(keys.iter().map(|n| key(*n))) {
            let (verify_incoming, verify_outgoing) = (*verify_incoming, *verify_outgoing);
            gossip.encrypt(Encryption { keyring, verify_incoming, verify_outgoing }, self.nonce_rng.bytes());
        }
        let earlier = self.machines.remove(name);
        let clocks = earlier.as_ref().map_or_else(Default::default, |machine| machine.clocks);
        if restored {
            gossip.restore(clocks.0, clocks.1);
        }
        if let Some(machine) = &earlier {
            self.by_address.remove(&machine.address);
        }
        self.by_address.insert(address, name.to_owned());
        let (events, side) = earlier.map_or_else(Default::default, |machine| (machine.events, machine.side));
        let machine = Machine {
            gossip: Some(gossip),
            address,
            events,
            clocks,
            stalled_until: Instant::ZERO,
            blocked_until: Instant::ZERO,
            side,
        };
        self.machines.insert(name.to_owned(), machine);
    }

    /// Calls `act` on a machine's gossip state machine, then processes the resulting outputs.
    pub(crate) fn with<T>(&mut self, name: &str, act: impl FnOnce(&mut Gossip, Instant) -> T) -> T {
        let now = self.now;
        let machine = self.machines.get_mut(name).unwrap_or_else(|| panic!("no machine {name}"));
        let gossip = machine.gossip.as_mut().unwrap_or_else(|| panic!("{name} is down"));
        let result = act(gossip, now);
        gossip.assert_invariants();
        let mut sent = Vec::new();
        while let Some(transmit) = gossip.poll_transmit() {
            sent.push(transmit);
        }
        machine.clocks = (gossip.clock(), gossip.event_clock());
        let from = machine.address;
        while let Some(events) = gossip.poll_event() {
            if let Event::KeyringChanged { revision } = events {
                // Simulate a driver that persists the keyring immediately.
                gossip.handle_keyring_stored(now, revision, None);
                while let Some(transmit) = gossip.poll_transmit() {
                    sent.push(transmit);
                }
            }
            writeln!(self.out, "{} {name}: {}", seconds(now), show(&events)).unwrap();
            machine.events.push((now, events));
        }
        for transmit in sent {
            self.send(from, transmit);
        }
        result
    }

    fn send(&mut self, from: SocketAddr, transmit: Transmit) {
        if self.traced {
            self.trace(from, &transmit);
        }
        let (Transmit::Datagram { bytes, .. } | Transmit::Stream { bytes, .. }) = &transmit;
        self.bytes_sent += bytes.len();
        let is_datagram = matches!(transmit, Transmit::Datagram { .. });
        assert!(!is_datagram || bytes.len() <= 1400, "a datagram of {} bytes", bytes.len());
        if is_datagram && self.rng.below(100) < self.loss_percent {
            return;
        }
        let sender = self.by_address.get(&from).map(|name| self.machines[name].blocked_until);
        let leaves = sender.unwrap_or(Instant::ZERO).max(self.now);
        let arrives = leaves + self.rng.duration(self.latency.0, self.latency.1);
        self.sent += 1;
        self.flights.insert((arrives, self.sent), Flight { from, transmit });
    }

    fn trace(&mut self, from: SocketAddr, transmit: &Transmit) {
        let (way, to, bytes) = match transmit {
            Transmit::Datagram { to, bytes } => ("→", to, bytes),
            Transmit::Stream { to, bytes } => ("⇒", to, bytes),
        };
        let name = |address| self.by_address.get(address).map_or("?", String::as_str);
        for message in packet::open(self.options.pool_tag(), bytes).unwrap() {
            let quiet = matches!(message, Message::Ping { .. } | Message::Ack { .. } | Message::PushPull(_));
            if !quiet {
                let line = format!("{} {} {way} {}: {message}", seconds(self.now), name(&from), name(to));
                writeln!(self.out, "{line}").unwrap();
            }
        }
    }

    fn arrive(&mut self, Flight { from, transmit }: Flight) {
        let (to, bytes, is_stream) = match transmit {
            Transmit::Datagram { to, bytes } => (to, bytes, false),
            Transmit::Stream { to, bytes } => (to, bytes, true),
        };
        let sender = self.by_address.get(&from).cloned();
        let side = sender.as_ref().map(|name| self.machines[name].side);
        let target = self.by_address.get(&to).cloned();
        let up = target.as_ref().filter(|name| self.machines[*name].gossip.is_some());
        let Some(name) = up.cloned() else {
            // The target is down, so a stream is refused and a datagram is lost.
            if let Some(sender) = sender.filter(|name| is_stream && self.machines[name].gossip.is_some()) {
                self.with(&sender, |gossip, now| gossip.handle_unreachable(now, to, "connection refused"));
            }
            return;
        };
        let machine = &self.machines[&name];
        if side.is_some_and(|side| side != machine.side) || (!is_stream && self.deaf.contains(&name)) {
            return;
        }
        let is_between = |(one, other): &(String, String)| {
            sender.as_ref().is_some_and(|sender| (one, other) == (sender, &name) || (other, one) == (sender, &name))
        };
        if self.separate.iter().any(is_between) {
            return;
        }
        let ready = machine.stalled_until.max(machine.blocked_until);
        if ready > self.now {
            self.sent += 1;
            let transmit = if is_stream { Transmit::Stream { to, bytes } } else { Transmit::Datagram { to, bytes } };
            self.flights.insert((ready, self.sent), Flight { from, transmit });
            return;
        }
        self.with(&name, |gossip, now| {
            if is_stream { gossip.handle_stream(now, from, &bytes) } else { gossip.handle_datagram(now, from, &bytes) }
        });
    }

    /// Delivers a message to the machine `to` from an unknown address.
    pub(crate) fn inject(&mut self, to: &str, message: &Message) {
        let mut packer = packet::Packer::new(self.options.pool_tag(), 1400);
        assert!(packer.push(&packet::encode(message)));
        let bytes: Bytes = packer.finish();
        self.with(to, |gossip, now| gossip.handle_datagram(now, address(999), &bytes));
    }

    /// Runs the simulation for the duration `time`.
    pub(crate) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let due = self.machines.iter().filter_map(|(name, machine)| {
                let at = machine.gossip.as_ref()?.poll_timeout()?.max(machine.stalled_until);
                Some((at.max(self.now), name))
            });
            let timer = due.min().map(|(at, name)| (at, name.clone()));
            let flight = self.flights.first_key_value().map(|(key, _)| key.0.max(self.now));
            match (timer, flight) {
                (timer, Some(at)) if at <= end && timer.as_ref().is_none_or(|(due, _)| at <= *due) => {
                    self.now = at;
                    let (_, flight) = self.flights.pop_first().unwrap();
                    self.arrive(flight);
                }
                (Some((at, name)), _) if at <= end => {
                    self.now = at;
                    self.with(&name, |gossip, now| gossip.handle_timeout(now));
                    let next = self.machines[&name].gossip.as_ref().unwrap().poll_timeout();
                    assert!(next.is_none_or(|next| next > at), "{name} spins at {at}");
                }
                _ => break,
            }
        }
        self.now = end;
    }

    /// Runs until `condition` holds and returns the elapsed time. Panics if that takes longer than `limit`.
    pub(crate) fn run_until(&mut self, limit: Duration, condition: impl Fn(&Self) -> bool) -> Duration {
        let begun = self.now;
        while !condition(self) {
            assert!(self.now.since(begun) < limit, "not within {limit:?}:\n{}", self.views());
            self.run(Duration::from_millis(100));
        }
        self.now.since(begun)
    }

    pub(crate) fn join(&mut self, name: &str, other: &str) {
        let address = self.machines[other].address;
        self.with(name, |gossip, now| gossip.join(now, [address]));
    }

    pub(crate) fn kill(&mut self, name: &str) {
        self.machines.get_mut(name).unwrap().gossip = None;
    }

    pub(crate) fn block(&mut self, name: &str, time: Duration) {
        self.machines.get_mut(name).unwrap().blocked_until = self.now + time;
    }

    pub(crate) fn stall(&mut self, name: &str, time: Duration) {
        self.machines.get_mut(name).unwrap().stalled_until = self.now + time;
    }

    /// Partitions the machines in `names` from the others.
    pub(crate) fn partition(&mut self, names: &[String]) {
        for (name, machine) in &mut self.machines {
            machine.side = u32::from(names.contains(name));
        }
    }

    pub(crate) fn fire(&mut self, name: &str, event: &str) {
        let id = Uuid::from_u128(self.rng.u64().into());
        let event = UserEvent { id, name: event.to_owned(), payload: Bytes::new() };
        self.with(name, |gossip, now| gossip.fire(now, event)).unwrap();
    }

    pub(crate) fn up(&self) -> impl Iterator<Item = (&String, &Gossip)> {
        self.machines.iter().filter_map(|(name, machine)| Some((name, machine.gossip.as_ref()?)))
    }

    /// Returns whether membership has converged. On every running machine, the live members must be exactly the running
    /// machines.
    pub(crate) fn agree(&self) -> bool {
        let up: Vec<&str> = self.up().map(|(name, _)| name.as_str()).collect();
        self.up().all(|(_, gossip)| {
            let alive = gossip.members().filter(|member| member.status() == Status::Alive);
            alive.map(|member| member.name.as_str()).eq(up.iter().copied())
        })
    }

    fn check_all_know_each_other(&self) {
        assert!(self.agree(), "they do not know each other:\n{}", self.views());
    }

    /// Returns whether all other running machines see the member `name` with the given status.
    pub(crate) fn all_see(&self, name: &str, status: Status) -> bool {
        let mut others = self.up().filter(|(other, _)| *other != name);
        others.all(|(_, gossip)| gossip.member(name).is_some_and(|member| member.status() == status))
    }

    pub(crate) fn views(&self) -> String {
        let mut text = String::new();
        for (name, gossip) in self.up() {
            let odd = gossip.members().filter(|member| {
                let up = self.machines.get(member.name.as_str()).is_some_and(|machine| machine.gossip.is_some());
                up != (member.status() == Status::Alive)
            });
            let odd: Vec<String> = odd.map(|member| format!("{} {}", member.name, member.status())).collect();
            let known = gossip.members().count();
            writeln!(text, "{name} knows {known}, odd: {}", odd.join(", ")).unwrap();
        }
        text
    }

    /// Returns the number of events that match `is`, summed over all machines.
    pub(crate) fn count(&self, is: impl Fn(&Event) -> bool) -> usize {
        self.machines.values().flat_map(|machine| &machine.events).filter(|(_, events)| is(events)).count()
    }

    pub(crate) fn clear_events(&mut self) {
        self.machines.values_mut().for_each(|machine| machine.events.clear());
    }

    pub(crate) fn show_members(&mut self, name: &str) {
        let gossip = self.machines[name].gossip.as_ref().unwrap();
        let text: String = gossip.members().map(|member| line(name, member)).collect();
        self.out.push_str(&text);
    }

    /// Returns the packets in flight.
    pub(crate) fn in_flight(&self) -> Vec<Vec<u8>> {
        let bytes = |flight: &Flight| match &flight.transmit {
            Transmit::Datagram { bytes, .. } | Transmit::Stream { bytes, .. } => bytes.to_vec(),
        };
        self.flights.values().map(bytes).collect()
    }

    pub(crate) fn take_output(&mut self) -> String {
        std::mem::take(&mut self.out)
    }
}

fn line(name: &str, member: &Member) -> String {
    let tags: Vec<String> = member.tags.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let Member { name: other, address, incarnation, .. } = member;
    format!("{name} sees {other} {} inc={incarnation} {address} {}\n", member.status(), tags.join(" "))
}

pub(crate) fn key(n: u8) -> Key {
    Key::new(&[n; 32]).unwrap()
}

pub(crate) fn address(n: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, u8::try_from(n / 256).unwrap(), u8::try_from(n % 256).unwrap()], 8301))
}

fn seconds(at: Instant) -> String {
    format!("{:.3}", at.since(Instant::ZERO).as_secs_f64())
}

fn show(events: &Event) -> String {
    match events {
        Event::Joined(member) => format!("{} joined", member.name),
        Event::Updated(member) => format!("{} updated", member.name),
        Event::Failed(member) => format!("{} failed", member.name),
        Event::Left(member) => format!("{} left", member.name),
        Event::Reaped(member) => format!("{} reaped", member.name),
        Event::Suspected { name, from } => format!("{name} suspected by {from}"),
        Event::Refuted { incarnation } => format!("refuted inc={incarnation}"),
        Event::Conflict { name, known, claimed } => format!("conflict of {name}: {known}, not {claimed}"),
        Event::UserEvent(timed) => format!("event {}@{}", timed.event.name, timed.time),
        Event::JoinSucceeded { address } => format!("join of {address} succeeded"),
        Event::JoinFailed { address, reason } => format!("join of {address} failed: {reason}"),
        Event::NameLost { holder } => format!("name lost to {holder}"),
        Event::IdConflict { known, at, claimed_by, claimed } => {
            format!("conflict of IDs: {known} at {at}, not {claimed_by} at {claimed}")
        }
        Event::IdLost { holder, at } => format!("ID lost to {holder} at {at}"),
        Event::ForeignPacket { from } => format!("foreign packet from {from}"),
        Event::RefusedPacket { from, reason } => format!("packet from {from} refused: {reason}"),
        Event::KeyringChanged { revision } => format!("keyring changed: {revision}"),
        Event::KeysAnswered { outcome, .. } => {
            format!("{} members answered about keys, {} errors", outcome.members, outcome.errors.len())
        }
        Event::LeaveDone => "leave done".to_owned(),
    }
}

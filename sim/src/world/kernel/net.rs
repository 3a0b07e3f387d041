//! The simulated network, which decides whether and when each message arrives. It does not inspect message contents.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use super::disturbances::Channel;
use super::messages::{Filter, MessageType, Treatment};
use super::plan::NetworkPlan;
use super::rng::RngExt as _;
use super::zones::Zones;

/// The maximum extra delay that a `Narrow` link adds to a large message.
const MAX_NARROW_DELAY: Duration = Duration::from_secs(2);

/// Maximum queueing delay for frames to a throttled host. Further frames are dropped.
const MAX_QUEUE_DELAY: Duration = Duration::from_secs(10);

/// Links between all pairs of hosts.
#[derive(Debug)]
pub struct Net {
    hosts: usize,
    plan: NetworkPlan,
    rng: Rng,
    links: Vec<Link>,
    lossy_phases: Vec<LossyNetwork>,
    narrow: Vec<Narrow>,
    /// The active message duplication faults. Each entry is the delay after which that fault delivers the duplicate.
    duplications: Vec<Duration>,
    /// The last arrival of a duplicate, for each delay of those faults.
    duplicated_until: BTreeMap<Duration, Instant>,
    /// The hosts with limited inbound bandwidth. Each entry holds the rate in bytes per second, and the time at which
    /// the last queued frame finishes transmitting.
    throttled: BTreeMap<usize, (u64, Instant)>,
    /// The hosts with a blocked port, each with the traffic of that port.
    blocked_ports: Vec<(usize, Channel)>,
    filters: Vec<Filter>,
    /// The time until which messages of former filters may still arrive.
    filtered_until: Instant,
}

/// A network fault that drops or delays the large messages that one host sends.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Narrow {
    pub(crate) from: usize,
    /// Size in bytes above which a message is large.
    pub(crate) above: usize,
    pub(crate) loss_ppm: u32,
    /// Additional latency for each byte.
    pub(crate) byte: Duration,
}

/// A one-way link between two hosts.
#[derive(Clone, Debug)]
struct Link {
    latency: Duration,
    /// Number of faults that block the link.
    blocked: u32,
    /// Additional latency caused by faults.
    extra: Duration,
    /// The time until which the link holds back all messages.
    held_until: Instant,
    /// Arrival time of the last in-order message.
    last: Instant,
    /// The time until which new messages wait behind a late one, on a link that keeps order. The fault that delayed that
    /// message may have ended long before.
    queued_until: Instant,
}

impl Link {
    /// Returns the time until which new messages wait.
    fn waits_until(&self) -> Instant {
        self.held_until.max(self.queued_until)
    }
}

/// Loss, duplication and delay of messages during a fault.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct LossyNetwork {
    pub(crate) loss_ppm: u32,
    pub(crate) duplicate_ppm: u32,
    pub(crate) held_ppm: u32,
    pub(crate) held_ms: u64,
}

/// The delivery outcome of a message.
#[derive(Debug, Default)]
pub struct Fate {
    /// The arrival times. A lost message has none, and a duplicated message has two.
    pub arrivals: [Option<Instant>; 2],
    /// Whether the message arrives damaged.
    pub(crate) damaged: bool,
}

impl Net {
    /// Creates the links, and draws their latencies.
    pub fn new(plan: &NetworkPlan, hosts: usize, mut rng: Rng) -> Self {
        let links = (0..hosts * hosts)
            .map(|_| Link {
                latency: rng.micros(plan.latency_us),
                blocked: 0,
                extra: Duration::ZERO,
                held_until: Instant::ZERO,
                last: Instant::ZERO,
                queued_until: Instant::ZERO,
            })
            .collect();
        Self {
            hosts,
            plan: plan.clone(),
            rng,
            links,
            lossy_phases: Vec::new(),
            narrow: Vec::new(),
            duplications: Vec::new(),
            duplicated_until: BTreeMap::new(),
            throttled: BTreeMap::new(),
            blocked_ports: Vec::new(),
            filters: Vec::new(),
            filtered_until: Instant::ZERO,
        }
    }

    /// Adds the latency between zones to the links.
    pub(super) fn with_zones(mut self, zones: &Zones) -> Self {
        for (number, link) in self.links.iter_mut().enumerate() {
            link.latency += zones.delay(number / self.hosts, number % self.hosts);
        }
        self
    }

    /// Gives all links the same latency. Each message gets an additional random delay of up to `jitter`.
    pub(crate) fn set_latency(&mut self, latency: Duration, jitter: Duration) {
        let micros = latency.as_micros() as u64;
        (self.plan.latency_us, self.plan.jitter_us) = ((micros, micros), jitter.as_micros() as u64);
        self.links.iter_mut().for_each(|link| link.latency = latency);
    }

    /// Returns whether messages can pass from `from` to `to`.
    pub(crate) fn is_open(&self, from: usize, to: usize) -> bool {
        self.links[from * self.hosts + to].blocked == 0
    }

    /// Returns whether messages from `from` to `to` are neither blocked nor held back.
    pub(crate) fn delivers(&self, now: Instant, from: usize, to: usize) -> bool {
        self.is_open(from, to) && self.links[from * self.hosts + to].held_until <= now
    }

    /// Returns a random round-trip time, which is how long a sender takes to learn that a peer is unreachable.
    pub(crate) fn round_trip(&mut self) -> Duration {
        self.rng.micros(self.plan.latency_us) * 2
    }

    /// Sends a frame of `bytes` bytes. A frame to a throttled host queues behind earlier frames.
    pub(crate) fn send_frame(&mut self, now: Instant, from: usize, to: usize, bytes: usize) -> Fate {
        let Some((rate, busy_until)) = self.throttled.get_mut(&to) else { return self.send(now, from, to, bytes) };
        if busy_until.since(now) > MAX_QUEUE_DELAY {
            return Fate::default();
        }
        *busy_until = now.max(*busy_until) + Duration::from_nanos(bytes as u64 * 1_000_000_000 / *rate);
        let through = *busy_until;
        self.send_at(now, through, from, to, bytes)
    }

    /// Limits a host's inbound frames to `rate` bytes per second. `None` removes the limit.
    pub(crate) fn throttle(&mut self, host: usize, rate: Option<u64>) {
        match rate {
            Some(rate) => self.throttled.insert(host, (rate.max(1), Instant::ZERO)),
            None => self.throttled.remove(&host),
        };
    }

    /// Returns a host's inbound bandwidth limit in bytes per second, if there is one.
    pub(crate) fn bandwidth(&self, host: usize) -> Option<u64> {
        self.throttled.get(&host).map(|(rate, _)| *rate)
    }

    /// Returns whether the network delivers all messages with normal latency. `is_old` receives the time at which a
    /// fault ended, and returns true if that fault is old enough to ignore.
    pub(crate) fn is_sound(&self, is_old: impl Fn(Instant) -> bool) -> bool {
        let is_clear = |link: &Link| link.blocked == 0 && link.extra.is_zero() && is_old(link.waits_until());
        self.plan.loss_ppm + self.plan.damage_ppm == 0
            && self.lossy_phases.is_empty()
            && self.narrow.is_empty()
            && self.throttled.is_empty()
            && self.blocked_ports.is_empty()
            && self.filters.is_empty()
            && is_old(self.filtered_until)
            && self.links.iter().all(is_clear)
    }

    /// Returns whether all messages between two hosts arrive with normal latency, in both directions.
    pub(crate) fn is_loss_free(&self, now: Instant, one: usize, other: usize) -> bool {
        let is_clear = |from: usize, to: usize| {
            let link = &self.links[from * self.hosts + to];
            link.blocked == 0
                && link.extra.is_zero()
                && link.waits_until() <= now
                && !self.throttled.contains_key(&to)
                && self.blocked_ports.iter().all(|(host, _)| *host != to)
                && self.narrow.iter().all(|narrow| narrow.from != from)
        };
        let is_reliable = self.plan.loss_ppm + self.plan.damage_ppm == 0
            && self.lossy_phases.is_empty()
            && self.filters.is_empty()
            && self.filtered_until <= now;
        one == other || is_reliable && is_clear(one, other) && is_clear(other, one)
    }

    /// Returns whether a host's large gossip, or the answer to it, may be lost while other gossip arrives.
    pub(crate) fn may_lose_large_gossip(&self, host: usize) -> bool {
        /// An upper bound for the size of an answer.
        const ANSWER_BYTES: usize = 300;
        let affects_host = |narrow: &Narrow| narrow.from == host || narrow.above < ANSWER_BYTES;
        let drops_gossip =
            |filter: &Filter| filter.message == MessageType::Gossip && filter.treatment == Treatment::Drop;
        self.plan.loss_ppm > 0
            || self.lossy_phases.iter().any(|phase| phase.loss_ppm > 0)
            || self.narrow.iter().any(|narrow| narrow.loss_ppm > 0 && affects_host(narrow))
            || self.filters.iter().any(drops_gossip)
    }

    /// Sends a message of `bytes` bytes, and returns whether and when it arrives.
    pub fn send(&mut self, now: Instant, from: usize, to: usize, bytes: usize) -> Fate {
        self.send_at(now, now, from, to, bytes)
    }

    /// Sends a message that enters its link at `departure`.
    fn send_at(&mut self, now: Instant, departure: Instant, from: usize, to: usize, bytes: usize) -> Fate {
        let sum = |base: u32, of: fn(&LossyNetwork) -> u32, lossy_phases: &[LossyNetwork]| {
            lossy_phases.iter().map(of).fold(base, u32::saturating_add)
        };
        let loss = sum(self.plan.loss_ppm, |w| w.loss_ppm, &self.lossy_phases);
        if !self.is_open(from, to) || self.rng.chance_ppm(loss) {
            return Fate::default();
        }
        let mut slower = Duration::ZERO;
        for narrow in self.narrow.iter().filter(|narrow| narrow.from == from && bytes > narrow.above) {
            if self.rng.chance_ppm(narrow.loss_ppm) {
                return Fate::default();
            }
            slower += narrow.byte * u32::try_from(bytes).unwrap_or(u32::MAX);
        }
        let departure = departure + slower.min(MAX_NARROW_DELAY);
        let duplicate = sum(self.plan.duplicate_ppm, |w| w.duplicate_ppm, &self.lossy_phases);
        let first = self.arrival(departure, from, to);
        let mut second = self.rng.chance_ppm(duplicate).then(|| self.arrival(departure, from, to));
        if let Some(after) = self.duplications.first() {
            second = Some(first + *after);
            let until = self.duplicated_until.entry(*after).or_default();
            *until = (first + *after).max(*until);
        }

        let link = &mut self.links[from * self.hosts + to];
        if self.plan.in_order && link.last > now + link.latency + Duration::from_micros(self.plan.jitter_us) {
            link.queued_until = link.last;
        }
        Fate { arrivals: [Some(first), second], damaged: self.rng.chance_ppm(self.plan.damage_ppm) }
    }

    /// Applies the blocked ports and the filters for a type of message to the fate of one such message.
    pub(crate) fn filter(&mut self, message: MessageType, from: usize, to: usize, mut fate: Fate) -> Fate {
        // A host can still send datagrams, but a connection needs both directions.
        let is_blocked = match message {
            MessageType::Gossip => self.is_port_blocked(to, Channel::Gossip),
            _ => self.is_server_port_blocked(from, to),
        };
        if is_blocked {
            return Fate::default();
        }

        for filter in &self.filters {
            if !filter.matches(message, from, to) || !self.rng.chance_ppm(filter.share_ppm) {
                continue;
            }
            let late = fate.arrivals.map(|arrival| arrival.map(|at| at + filter.delay));
            fate.arrivals = match filter.treatment {
                Treatment::Drop => [None; 2],
                Treatment::Hold => late,
                Treatment::Repeat => [fate.arrivals[0], late[0]],
            };
        }
        fate
    }

    pub(crate) fn block_port(&mut self, host: usize, channel: Channel) {
        self.blocked_ports.push((host, channel));
    }

    pub(crate) fn unblock_port(&mut self, host: usize, channel: Channel) {
        if let Some(at) = self.blocked_ports.iter().position(|port| *port == (host, channel)) {
            self.blocked_ports.remove(at);
        }
    }

    pub(crate) fn is_port_blocked(&self, host: usize, channel: Channel) -> bool {
        self.blocked_ports.contains(&(host, channel))
    }

    /// Returns whether a blocked port stops Raft and calls between two hosts.
    pub(crate) fn is_server_port_blocked(&self, one: usize, other: usize) -> bool {
        one != other && (self.is_port_blocked(one, Channel::Rpc) || self.is_port_blocked(other, Channel::Rpc))
    }

    pub(crate) fn add_filter(&mut self, filter: Filter) {
        self.filters.push(filter);
    }

    pub(crate) fn remove_filter(&mut self, filter: &Filter, now: Instant) {
        if let Some(at) = self.filters.iter().position(|active| active == filter) {
            self.filters.remove(at);
        }
        self.filtered_until = self.filtered_until.max(now + filter.delay);
    }

    fn arrival(&mut self, now: Instant, from: usize, to: usize) -> Instant {
        let link = &mut self.links[from * self.hosts + to];
        let jitter = Duration::from_nanos(self.rng.below(self.plan.jitter_us * 1_000 + 1));
        let mut at = now + link.latency + link.extra + jitter;
        let mut held = false;
        for lossy_phases in &self.lossy_phases {
            if self.rng.chance_ppm(lossy_phases.held_ppm) {
                held = true;
                at = at + Duration::from_nanos(self.rng.below(lossy_phases.held_ms * 1_000_000 + 1));
            }
        }
        if at < link.held_until {
            at = link.held_until.max(link.last);
            link.last = at;
        }
        if self.plan.in_order && !held {
            at = at.max(link.last);
            link.last = at;
        }
        at
    }

    /// Flips one bit of a message in flight.
    pub(crate) fn damage(&mut self, frame: &Bytes) -> Bytes {
        let mut bytes = frame.to_vec();
        let bit = self.rng.below(bytes.len() as u64 * 8);
        bytes[(bit / 8) as usize] ^= 1 << (bit % 8);
        bytes.into()
    }

    /// Blocks each of these one-way links.
    pub fn block(&mut self, links: &[(usize, usize)]) {
        for (from, to) in links {
            self.links[from * self.hosts + to].blocked += 1;
        }
    }

    pub(crate) fn unblock(&mut self, links: &[(usize, usize)]) {
        for (from, to) in links {
            let link = &mut self.links[from * self.hosts + to];
            link.blocked = link.blocked.saturating_sub(1);
        }
    }

    /// Holds back all messages on these links until `until`.
    pub(crate) fn hold(&mut self, links: &[(usize, usize)], until: Instant) {
        for (from, to) in links {
            let link = &mut self.links[from * self.hosts + to];
            link.held_until = link.held_until.max(until);
        }
    }

    /// Sets the additional latency of everything that `from` sends.
    pub(crate) fn slow_down(&mut self, from: usize, extra: Duration) {
        for to in 0..self.hosts {
            self.links[from * self.hosts + to].extra = extra;
        }
    }

    pub(crate) fn worsen(&mut self, lossy_phases: LossyNetwork) {
        self.lossy_phases.push(lossy_phases);
    }

    pub(crate) fn improve(&mut self, lossy_phases: &LossyNetwork) {
        if let Some(at) = self.lossy_phases.iter().position(|w| w == lossy_phases) {
            self.lossy_phases.swap_remove(at);
        }
    }

    pub(crate) fn narrow(&mut self, narrow: Narrow) {
        self.narrow.push(narrow);
    }

    pub(crate) fn widen(&mut self, narrow: &Narrow) {
        if let Some(at) = self.narrow.iter().position(|n| n == narrow) {
            self.narrow.swap_remove(at);
        }
    }

    pub(crate) fn start_duplication(&mut self, after: Duration) {
        self.duplications.push(after);
    }

    pub(crate) fn end_duplication(&mut self, after: Duration) {
        if let Some(at) = self.duplications.iter().position(|duplication| *duplication == after) {
            self.duplications.swap_remove(at);
        }
    }

    /// Returns the longest delay that a duplication fault has given to a message that is still in transit.
    pub(crate) fn duplicate_delay(&self, now: Instant) -> Duration {
        self.duplicated_until.iter().rfind(|(_, until)| **until >= now).map_or_default(|(delay, _)| *delay)
    }

    /// Returns whether any link or port is blocked.
    pub(crate) fn is_cut(&self) -> bool {
        self.links.iter().any(|link| link.blocked > 0) || !self.blocked_ports.is_empty()
    }

    /// Ends all network faults, including the plan's baseline loss and corruption.
    pub fn heal(&mut self) {
        for link in &mut self.links {
            link.blocked = 0;
            link.extra = Duration::ZERO;
            link.held_until = Instant::ZERO;
        }
        self.lossy_phases.clear();
        self.narrow.clear();
        self.duplications.clear();
        self.throttled.clear();
        self.blocked_ports.clear();
        self.filters.clear();
        self.plan.loss_ppm = 0;
        self.plan.damage_ppm = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan() -> NetworkPlan {
        NetworkPlan {
            latency_us: (100, 200),
            jitter_us: 500,
            in_order: false,
            loss_ppm: 0,
            duplicate_ppm: 0,
            damage_ppm: 0,
        }
    }

    fn arrivals(net: &mut Net, count: u64) -> Vec<Instant> {
        (0..count).flat_map(|n| net.send(Instant::from_nanos(n * 1_000), 0, 1, 100).arrivals).flatten().collect()
    }

    #[test]
    fn jitter_reorders_unless_the_link_keeps_order() {
        let mut net = Net::new(&plan(), 2, Rng::seeded(1));
        assert!(!arrivals(&mut net, 200).is_sorted());
        let mut net = Net::new(&NetworkPlan { in_order: true, ..plan() }, 2, Rng::seeded(1));
        assert!(arrivals(&mut net, 200).is_sorted());
    }

    #[test]
    fn lossy_network_loses_and_duplicates_until_it_ends() {
        let mut net = Net::new(&plan(), 2, Rng::seeded(2));
        let lossy_phases = LossyNetwork { loss_ppm: 500_000, duplicate_ppm: 0, held_ppm: 0, held_ms: 0 };
        net.worsen(lossy_phases.clone());
        assert!((300..700).contains(&arrivals(&mut net, 1000).len()));
        net.improve(&lossy_phases);
        assert_eq!(arrivals(&mut net, 1000).len(), 1000);
        net.worsen(LossyNetwork { loss_ppm: 0, duplicate_ppm: 1_000_000, held_ppm: 0, held_ms: 0 });
        assert_eq!(arrivals(&mut net, 100).len(), 200);
    }

    #[test]
    fn narrow_link_loses_large_messages() {
        let mut net = Net::new(&plan(), 2, Rng::seeded(4));
        let narrow = Narrow { from: 0, above: 99, loss_ppm: 500_000, byte: Duration::from_millis(1) };
        net.narrow(narrow.clone());
        let got: Vec<_> = (0..1000).filter_map(|_| net.send(Instant::ZERO, 0, 1, 100).arrivals[0]).collect();
        assert!((300..700).contains(&got.len()));
        assert!(got.iter().all(|at| *at >= Instant::from_millis(100)));
        assert!((0..100).all(|_| net.send(Instant::ZERO, 0, 1, 99).arrivals[0].is_some()));
        net.widen(&narrow);
        assert_eq!(arrivals(&mut net, 100).len(), 100);
    }

    #[test]
    fn duplication_repeats_messages_in_order() {
        let mut net = Net::new(&NetworkPlan { in_order: true, ..plan() }, 2, Rng::seeded(5));
        let after = Duration::from_secs(1);
        net.start_duplication(after);
        let fates: Vec<_> = (0..100).map(|n| net.send(Instant::from_nanos(n * 1_000), 0, 1, 9).arrivals).collect();
        assert!(fates.iter().all(|[first, second]| first.map(|first| first + after) == *second));
        net.end_duplication(after);
        assert_eq!(arrivals(&mut net, 100).len(), 100);
        assert_eq!(net.duplicate_delay(Instant::from_millis(999)), after);
        assert_eq!(net.duplicate_delay(Instant::from_millis(2_000)), Duration::ZERO);
    }

    #[test]
    fn held_messages_arrive_afterwards_in_order() {
        let mut net = Net::new(&plan(), 2, Rng::seeded(3));
        let until = Instant::from_millis(500);
        net.hold(&[(0, 1)], until);
        let mut last = until;
        for sent in 0..100 {
            let at = net.send(Instant::from_millis(sent), 0, 1, 10).arrivals[0].unwrap();
            assert!(at >= last, "{at} after {last}");
            last = at;
        }
        assert!(net.send(Instant::ZERO, 1, 0, 10).arrivals[0].unwrap() < until, "the way back is open");
    }

    #[test]
    fn link_is_not_clear_while_messages_wait_behind_those_of_an_ended_fault() {
        let faults: [fn(&mut Net); 4] = [
            |net| net.throttle(1, Some(100)),
            |net| net.slow_down(0, Duration::from_secs(1)),
            |net| net.narrow(Narrow { from: 0, above: 0, loss_ppm: 0, byte: Duration::from_millis(10) }),
            |net| net.hold(&[(0, 1)], Instant::from_millis(1_000)),
        ];
        for (fault, in_order) in faults.into_iter().flat_map(|fault| [(fault, true), (fault, false)]) {
            let mut net = Net::new(&NetworkPlan { in_order, ..plan() }, 2, Rng::seeded(6));
            fault(&mut net);
            net.send_frame(Instant::ZERO, 0, 1, 100);
            net.heal();

            for (millis, waits) in [(500, in_order), (1_010, false), (1_011, false)] {
                let now = Instant::from_millis(millis);
                let arrival = net.send(now, 0, 1, 10).arrivals[0].unwrap();
                assert_eq!(arrival.since(now) > Duration::from_millis(1), waits, "at {now}");
                assert_eq!(net.is_loss_free(now, 0, 1), !waits, "at {now}");
                assert_eq!(net.is_sound(|end| end <= now), !waits, "at {now}");
            }
        }
    }

    #[test]
    fn filter_affects_only_its_type_and_host() {
        let sent = Instant::from_millis(1);
        let delay = Duration::from_secs(1);
        for (treatment, expected) in [
            (Treatment::Drop, [None, None]),
            (Treatment::Hold, [Some(sent + delay), None]),
            (Treatment::Repeat, [Some(sent), Some(sent + delay)]),
        ] {
            let mut net = Net::new(&plan(), 3, Rng::seeded(3));
            net.add_filter(Filter {
                message: MessageType::Vote,
                host: Some(1),
                treatment,
                share_ppm: 1_000_000,
                delay,
            });
            let mut arrivals = |message, to| {
                net.filter(message, 0, to, Fate { arrivals: [Some(sent), None], damaged: false }).arrivals
            };

            assert_eq!(arrivals(MessageType::Vote, 1), expected);
            assert_eq!(arrivals(MessageType::Vote, 2), [Some(sent), None]);
            assert_eq!(arrivals(MessageType::Append, 1), [Some(sent), None]);
        }
    }

    #[test]
    fn blocked_link_opens_when_the_last_fault_ends() {
        let mut net = Net::new(&plan(), 2, Rng::seeded(3));
        net.block(&[(0, 1)]);
        net.block(&[(0, 1)]);
        net.unblock(&[(0, 1)]);
        assert!(!net.is_open(0, 1));
        assert!(net.is_open(1, 0));
        net.unblock(&[(0, 1)]);
        assert!(net.is_open(0, 1));
    }
}

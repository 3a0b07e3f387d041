//! Checks gossip failure detection: probe scheduling, the local health multiplier, indirect pings and suspicion
//! timeouts.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use lictor_core::gossip::message::Message;
use lictor_core::gossip::{Counters, Event, Options, State, Suspicion};
use lictor_core::id::Incarnation;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use super::coordinates;
use crate::harness::pool::{self, Pool, START, Sent, US, address, millis, name};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "gossip/probes";

/// Takes the sent packets, and returns those that belong to a probe.
fn take_probes(pool: &mut Pool) -> Vec<Sent> {
    let is_probe = |sent: &Sent| matches!(sent.messages[0], Message::Ping { .. } | Message::IndirectPing { .. });
    pool.take_sent().into_iter().filter(is_probe).collect()
}

fn suspect(member: usize, incarnation: u64, from: usize) -> Message {
    Message::Suspect { name: name(member), incarnation: Incarnation(incarnation), from: name(from) }
}

/// A member that probes its peers, and the model of that member.
struct Prober {
    pool: Pool,
    /// The incarnation of each member, and whether the member is suspected.
    peers: Vec<(u64, bool)>,
    health: u32,
    counters: Counters,
}

impl Prober {
    /// Returns the messages of a ping to `target`.
    fn ping(&self, seq: u64, target: usize) -> Vec<Message> {
        let ping = Message::Ping { seq, target: name(target), from: name(US), reply_to: address(US) };
        let (incarnation, is_suspected) = self.peers[target];
        let buddy = (is_suspected && self.pool.options.buddy).then(|| suspect(target, incarnation, US));
        [ping].into_iter().chain(buddy).collect()
    }

    /// Checks the fallback requests that are sent after a ping gets no ack. Returns the members that were asked to send
    /// an indirect ping.
    fn check_fallback(&mut self, seq: u64, target: usize) -> Result<Vec<usize>, String> {
        let (streams, requests): (Vec<Sent>, Vec<Sent>) =
            take_probes(&mut self.pool).into_iter().partition(|it| it.is_stream);
        let Options { stream_probe, indirect_checks, .. } = self.pool.options;
        let expected = stream_probe.then(|| self.pool.packet(target, true, self.ping(seq, target)));
        same!(RULE, streams, expected.into_iter().collect::<Vec<_>>(), "the pings over a stream");
        let request = Message::IndirectPing { seq, target: name(target), address: address(target) };
        let is_valid = |sent: &&Sent| sent.at == self.pool.now && sent.messages[0] == request;
        let asked: Vec<SocketAddr> = requests.iter().filter(is_valid).map(|sent| sent.to).collect();
        let able: Vec<usize> = (1..self.peers.len()).filter(|peer| *peer != target && !self.peers[*peer].1).collect();
        let helpers: Vec<usize> = able.iter().copied().filter(|peer| asked.contains(&address(*peer))).collect();
        // In a large pool, helpers are sampled. Sampling is reliable only if most members are eligible.
        let is_certain = self.peers.len() - 1 <= 4 * indirect_checks || 2 * able.len() >= self.peers.len();
        let wanted = if is_certain { indirect_checks.min(able.len()) } else { helpers.len().min(indirect_checks) };
        same!(RULE, (requests.len(), helpers.len()), (wanted, wanted), "the numbers of indirect pings and helpers");
        Ok(helpers)
    }

    /// Simulates and checks one probe round, from the ping to `target` until the next round's ping.
    fn play(&mut self, rng: &mut Rng, seq: u64, target: usize) -> CheckOutcome {
        let Options { probe_interval, probe_timeout, awareness_max, .. } = self.pool.options;
        let (timeout, incarnation) = (probe_timeout * (self.health + 1), self.peers[target].0);
        same!(RULE, self.pool.gossip.probe_timeout(), timeout, "the probe timeout");
        let mut end = self.pool.now + probe_interval * (self.health + 1);
        for peer in 1..self.peers.len() {
            if self.peers[peer].1 && rng.one_in(3) {
                self.peers[peer] = (self.peers[peer].0 + 1, false);
                self.pool.datagram(peer, &[pool::alive(peer, self.peers[peer].0)]);
            }
        }
        let (before, reported) = (self.pool.gossip.coordinate().clone(), coordinates::draw(rng, 0.1));
        let ack = [Message::Ack { seq, coordinate: Some(Box::new(reported.clone())) }];
        self.pool.datagram(target, &[Message::Ack { seq: seq + 9, coordinate: None }, Message::Nack { seq: seq + 9 }]);
        self.counters.unexpected += 2;
        let mut events = Vec::new();
        if rng.one_in(2) {
            let round_trip = rng.duration(millis(1), timeout);
            self.pool.wait(round_trip);
            self.pool.datagram(target, &ack);
            self.pool.datagram(target, &[ack[0].clone(), Message::Nack { seq }]);
            self.health = self.health.saturating_sub(1);
            require!(*self.pool.gossip.coordinate() != before, RULE, "an ack did not update the coordinate");
            let stored = self.pool.gossip.coordinate_of(name(target).as_str());
            same!(RULE, stored, Some(&reported), "the coordinate of a peer");
        } else {
            self.pool.wait(timeout);
            let helpers = self.check_fallback(seq, target)?;
            end = end.max(self.pool.now + timeout);
            let nacks = rng.below(helpers.len() as u64 + 1) as usize;
            for (at, helper) in helpers.iter().enumerate() {
                let seq = if at < nacks { seq } else { seq + 9 };
                self.pool.datagram(*helper, &[Message::Nack { seq }, Message::Nack { seq }]);
                self.counters.unexpected += if at < nacks { 0 } else { 2 };
            }
            if rng.one_in(2) {
                match helpers.first().filter(|_| rng.one_in(2)) {
                    Some(helper) => self.pool.datagram(*helper, &ack),
                    None => self.pool.stream(target, &ack),
                }
                self.health = self.health.saturating_sub(1);
            } else {
                let missing = if helpers.is_empty() { 1 } else { helpers.len() - nacks };
                self.health = (self.health + missing as u32).min(awareness_max - 1);
                self.counters.probes_failed += 1;
                if self.peers[target] == (incarnation, false) {
                    self.peers[target].1 = true;
                    events.push((end, Event::Suspected { name: name(target), from: name(US) }));
                }
            }
            same!(RULE, self.pool.gossip.coordinate_of("m0"), Some(&before), "the coordinate after an indirect probe");
        }
        self.pool.run_until(end);
        same!(RULE, std::mem::take(&mut self.pool.events), events, "the events of a probe");
        let gossip = &self.pool.gossip;
        same!(RULE, (gossip.health(), gossip.counters()), (self.health, self.counters), "the health and counters");
        Ok(())
    }
}

/// Checks a gossip member's probe schedule. Each probe randomly gets a direct ack, an indirect ack or no ack.
pub(super) fn schedule(rng: &mut Rng) -> CheckOutcome {
    let options = Options {
        probe_interval: millis(*rng.pick(&[600, 1_000])),
        probe_timeout: millis(*rng.pick(&[200, 500])),
        indirect_checks: rng.below(4) as usize,
        stream_probe: !rng.one_in(4),
        buddy: !rng.one_in(4),
        awareness_max: rng.between(1, 8) as u32,
        suspicion_mult: 10_000,
        ..pool::quiet()
    };
    let count = *rng.pick(&[1, 2, 3, 4, 5, 8, 14]);
    let members = (1..=count).map(|peer| pool::record(peer, State::Alive)).chain([pool::record(99, State::Left)]);
    let mut pool = Pool::knowing(options, members.collect(), rng);
    pool.answers_probes = false;
    let first = pool.gossip.poll_timeout().unwrap_or(Instant::NEVER);
    require!((START..START + pool.options.probe_interval).contains(&first), RULE, "the first probe is not due in time");
    pool.run_until(first);
    let peers = vec![(1, false); count + 1];
    let mut prober = Prober { pool, peers, health: 0, counters: Counters::default() };
    let (mut round, mut orders) = (Vec::new(), BTreeSet::new());
    for _ in 0..30 {
        let pings = take_probes(&mut prober.pool);
        // With one live peer, a search can span two rounds and meet the member that has left twice.
        if pings.is_empty() && count == 1 {
            prober.pool.wait(prober.pool.options.probe_interval);
            continue;
        }
        let target = pings.first().and_then(|ping| (1..=count).find(|peer| address(*peer) == ping.to));
        let (Some(target), [Sent { at, messages, .. }]) = (target, &pings[..]) else {
            return Err(violation!(RULE, "expected one ping to a live member, but found {pings:?}"));
        };
        let seq = if let Message::Ping { seq, .. } = messages[0] { seq } else { 0 };
        let is_due = *at == prober.pool.now && messages.starts_with(&prober.ping(seq, target));
        require!(is_due, RULE, "expected a ping at {}, but found {pings:?}", prober.pool.now);
        require!(!round.contains(&target), RULE, "m{target} is probed twice in the round {round:?}");
        round.push(target);
        if round.len() == count {
            orders.insert(std::mem::take(&mut round));
        }
        prober.play(rng, seq, target)?;
    }
    require!(count != 14 || orders.len() == 2, RULE, "two rounds probed 14 members in the same order");
    Ok(())
}

/// Checks how a gossip member responds to direct pings and to indirect ping requests.
pub(super) fn answers(rng: &mut Rng) -> CheckOutcome {
    let options = Options { probe_timeout: millis(rng.between(1, 60) * 50), buddy: !rng.one_in(3), ..pool::quiet() };
    let members = vec![pool::record(1, State::Alive), pool::record(2, State::Alive), pool::record(3, State::Dead)];
    let mut pool = Pool::knowing(options, members, rng);
    pool.answers_probes = false;
    let ack = Message::Ack { seq: 7, coordinate: Some(Box::new(pool.gossip.coordinate().clone())) };
    let (from, is_stream) = (rng.between(2, 3) as usize, rng.one_in(2));
    let stray = Message::Ping { seq: 8, target: name(1), from: name(from), reply_to: address(from) };
    let mut answer = vec![ack];
    if is_stream {
        // Only the first two messages of a stream count.
        pool.stream(9, &[pool::ping(7, from), stray, pool::ping(9, from)]);
        pool.stream(9, &[pool::alive(4, 1)]);
    } else {
        pool.datagram(from, &[pool::ping(7, from), stray, Message::PushPull(pool::state(from, None, Vec::new()))]);
        let dead = Message::Dead { name: name(3), incarnation: Incarnation(1), from: name(US) };
        answer.extend((from == 3 && pool.options.buddy).then_some(dead));
    }
    same!(RULE, pool.take_sent(), vec![pool.packet(from, is_stream, answer)], "the answer to a ping");
    same!(RULE, pool.gossip.counters().unexpected, 2, "the unexpected messages");

    let request = Message::IndirectPing { seq: 5, target: name(2), address: address(2) };
    pool.datagram(1, std::slice::from_ref(&request));
    let sent = pool.take_sent();
    let seq = if let Some(Message::Ping { seq, .. }) = sent.first().map(|it| &it.messages[0]) { *seq } else { 0 };
    let ping = Message::Ping { seq, target: name(2), from: name(US), reply_to: address(US) };
    same!(RULE, sent, vec![pool.packet(2, false, vec![ping])], "an indirect ping");
    let (is_answered, coordinate) = (rng.one_in(2), Some(Box::new(coordinates::draw(rng, 0.1))));
    pool.wait(pool.options.probe_timeout * 4 / 5 - millis(is_answered.into()));
    pool.datagram(2, &[Message::Ack { seq, coordinate: coordinate.clone() }]);
    let result = if is_answered { Message::Ack { seq: 5, coordinate } } else { Message::Nack { seq: 5 } };
    let expected = vec![pool.packet(1, false, vec![result])];
    pool.wait(millis(5_000));
    same!(RULE, pool.take_sent(), expected, "the result of an indirect ping");
    if rng.one_in(10) {
        pool.datagram(1, &vec![request.clone(); 1_024]);
        pool.datagram(1, &[request]);
        same!(
            RULE,
            (pool.take_sent().len(), pool.gossip.counters().overflowed),
            (1_024, 1),
            "the relayed and dropped pings"
        );
    }
    pool.stream(1, &[suspect(US, 1, 1)]);
    same!(RULE, pool.take_events(), vec![Event::Refuted { incarnation: Incarnation(2) }], "a suspicion on a stream");
    Ok(())
}

/// Tests the suspicion timeout. Reports a member as suspect, and sends confirmations at random times. Checks when the
/// suspected member is warned, and when it is declared dead.
pub(super) fn suspicion(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "gossip/suspicion-timeout";
    let (mult, max_mult, interval) = (rng.between(1, 6), rng.between(1, 6), millis(*rng.pick(&[300, 1_000])));
    let (suspicion_mult, suspicion_max_mult) = (mult as u32, max_mult as u32);
    let options = Options { probe_interval: interval, suspicion_mult, suspicion_max_mult, ..pool::quiet() };
    let live = *rng.pick(&[2, 3, 4, 5, 6, 10, 11, 37]);
    let mut pool = Pool::new(options, live as usize - 1, rng);
    let least = interval.as_secs_f64() * mult as f64 * (live as f64).log10().max(1.0);
    let wanted = if live >= mult { mult.saturating_sub(2) } else { 0 };
    let timeout = |confirmations: u64| {
        let share = if wanted == 0 { 1.0 } else { (confirmations.min(wanted) as f64 + 1.0).log(wanted as f64 + 1.0) };
        least * (max_mult as f64 - (max_mult - 1) as f64 * share)
    };
    let (mut warning, mut verdict) = (None, START);
    let mut accusers = BTreeSet::new();
    while verdict >= pool.now && pool.gossip.live() == live as usize {
        let accuser = rng.between(50, 55) as usize;
        accusers.insert(accuser);
        pool.datagram(accuser, &[suspect(1, 1, accuser)]);
        let deadline = pool.gossip.suspicion("m1").map_or(START, Suspicion::deadline);
        let (actual, expected) = (deadline.since(START).as_secs_f64(), timeout(accusers.len() as u64 - 1));
        require!((actual - expected).abs() < 1e-6, RULE, "a suspicion lasts {actual} s, not {expected} s");
        let warns = (deadline - pool.options.suspicion_bounds(live as usize).0 / 4).max(pool.now);
        verdict = deadline.max(pool.now);
        let next = pool.now + rng.duration(millis(50), Duration::from_secs_f64(timeout(0) / 2.0));
        warning = warning.or((warns < deadline && warns <= next).then_some(warns));
        pool.run_until(next);
    }
    let warnings = pool.sent.iter().filter(|sent| sent.messages[0] == suspect(1, 1, US));
    let warnings: Vec<_> = warnings.map(|sent| (sent.at, sent.to)).collect();
    same!(
        RULE,
        warnings,
        warning.map(|at| (at, address(1))).into_iter().collect::<Vec<_>>(),
        "the warnings to a suspect"
    );
    let failures = pool.events.iter().filter(|(_, event)| matches!(event, Event::Failed(_)));
    same!(RULE, failures.map(|(at, _)| *at).collect::<Vec<_>>(), vec![verdict], "the time of a failure");
    Ok(())
}

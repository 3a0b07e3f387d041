//! Failure detection. Members are probed one at a time, in an order that is reshuffled for each round (SWIM, sections
//! 3.1 and 4.3).
//!
//! 1. The local member sends a **ping** to the target.
//! 2. If no ack arrives within the probe timeout, it asks a few other members for an **indirect ping** and retries over
//!    a stream, because one bad network path does not mean that the target has failed. A helper that cannot reach the
//!    target replies with a **nack**. Missing nacks suggest that the local member itself is slow (Lifeguard).
//! 3. If no ack has arrived by the end of the probe interval, the target is **suspected**.
//!
//! The probe list contains each member once, so the worst-case time to detect a failure is bounded.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::member::{Claim, Member, Name, State};
use super::message::Message;
use super::{Due, Gossip};
use crate::coordinate::Coordinate;
use lictor_base::id::Incarnation;
use lictor_base::time::{Duration, Instant};

/// The maximum number of concurrent indirect pings on behalf of other members. Further requests are ignored.
const MAX_RELAYS: usize = 1024;
/// The maximum number of random samples that `pick` takes in a large pool.
const MAX_PICK_ATTEMPTS: usize = 64;
/// The timeout of an indirect ping, as a percentage of the probe timeout. The nack must reach the prober before the
/// prober times out (Lifeguard, section IV-A).
const NACK_AFTER_PERCENT: u32 = 80;

/// The current probe.
#[derive(Clone, Debug)]
pub(super) struct Probe {
    seq: u64,
    target: Name,
    /// The target's incarnation. If no ack arrives, the suspicion refers to this incarnation.
    incarnation: Incarnation,
    sent: Instant,
    /// The time at which the next probe begins.
    ends: Instant,
    /// The progress of the probe.
    stage: Stage,
}

#[derive(Clone, Debug)]
enum Stage {
    /// A direct ping has been sent to the target.
    Direct,
    /// Indirect pings have been requested from `asked` members. `nacks` holds the members that replied with a nack.
    Indirect { asked: usize, nacks: BTreeSet<SocketAddr> },
    /// The target has answered.
    Answered,
}

/// An indirect ping that this member performs on behalf of another member.
#[derive(Clone, Debug)]
pub(super) struct Relay {
    origin: SocketAddr,
    origin_seq: u64,
}

impl Gossip {
    /// Handles the probe timer. If the direct ping has timed out, falls back to indirect pings. Otherwise, ends the
    /// current probe and starts the next one.
    pub(super) fn advance_probe(&mut self) {
        match self.probe.take() {
            Some(probe) if matches!(probe.stage, Stage::Direct) => return self.probe_indirectly(probe),
            Some(probe) => self.conclude_probe(&probe),
            None => {}
        }
        let Some(target) = self.next_target() else {
            return self.timers.set(Due::Probe, self.now + self.options.probe_interval);
        };
        let seq = self.next_seq();
        let Member { address, incarnation, state, .. } = self.members[&target];
        let messages = self.with_suspicion(self.ping(seq, target.clone()), &target);
        if state == State::Alive {
            self.send(address, &messages);
        } else {
            self.send_uncounted(address, &messages);
        }
        let ends = self.now + self.health.scale(self.options.probe_interval);
        self.probe = Some(Probe { seq, target, incarnation, sent: self.now, ends, stage: Stage::Direct });
        self.timers.set(Due::Probe, self.now + self.health.scale(self.options.probe_timeout));
    }

    pub(super) fn ping(&self, seq: u64, target: Name) -> Message {
        Message::Ping { seq, target, from: self.name.clone(), reply_to: self.address() }
    }

    /// Returns `ping`, followed by a `Suspect` message if the target is suspected. The target then learns of the
    /// suspicion early (Lifeguard's buddy system, section IV-C).
    fn with_suspicion(&self, ping: Message, target: &Name) -> Vec<Message> {
        let mut messages = vec![ping];
        if self.options.buddy
            && let Some(suspicion) = self.suspicions.get(target)
        {
            let (name, incarnation) = (target.clone(), suspicion.incarnation);
            messages.push(Message::Suspect { name, incarnation, from: self.name.clone() });
        }
        messages
    }

    fn next_target(&mut self) -> Option<Name> {
        for _ in 0..self.probe_list.len() {
            if self.cursor >= self.probe_list.len() {
                self.cursor = 0;
                self.shuffle_probe_list();
            }
            let name = &self.probe_list[self.cursor];
            self.cursor += 1;
            if self.members[name].state.is_live() {
                return Some(name.clone());
            }
        }
        None
    }

    fn shuffle_probe_list(&mut self) {
        for last in (1..self.probe_list.len()).rev() {
            let at = self.rng.below(last as u64 + 1) as usize;
            self.probe_list.swap(last, at);
        }
    }

    fn probe_indirectly(&mut self, mut probe: Probe) {
        let Some(target) = self.members.get(&probe.target) else {
            return self.timers.set(Due::Probe, probe.ends.max(self.now));
        };
        lictor_base::reached!("a probe is retried through other members");
        let address = target.address;
        let helpers = self
            .pick(self.options.indirect_checks, |member| member.state == State::Alive && member.name != probe.target);
        for helper in &helpers {
            let to = self.members[helper].address;
            self.send(to, &[Message::IndirectPing { seq: probe.seq, target: probe.target.clone(), address }]);
        }
        if self.options.stream_probe {
            let ping = self.ping(probe.seq, probe.target.clone());
            self.send_stream(address, &self.with_suspicion(ping, &probe.target));
        }
        // Give the helpers a full probe timeout, even if this timer fired late because the machine was busy.
        probe.ends = probe.ends.max(self.now + self.health.scale(self.options.probe_timeout));
        self.timers.set(Due::Probe, probe.ends);
        probe.stage = Stage::Indirect { asked: helpers.len(), nacks: BTreeSet::new() };
        self.probe = Some(probe);
    }

    fn conclude_probe(&mut self, probe: &Probe) {
        let Stage::Indirect { asked, nacks } = &probe.stage else { return };
        self.counters.probes_failed += 1;
        // Missing nacks suggest that this member is slow. Without helpers, the failed probe itself is the only
        // evidence.
        let missing = if *asked == 0 { 1 } else { asked.saturating_sub(nacks.len()) };
        self.health.worsen(u32::try_from(missing).unwrap_or(u32::MAX));
        let claim = Claim { incarnation: probe.incarnation, state: State::Suspect, profile: None };
        let us = self.name.clone();
        self.handle_claim(&probe.target, &claim, &us);
    }

    /// Answers a ping.
    pub(super) fn handle_ping(&mut self, seq: u64, target: &Name, from: &Name, answer_to: SocketAddr, by_stream: bool) {
        if *target != self.name {
            self.counters.unexpected += 1;
            return;
        }
        self.detect_own_ping(seq, from);
        let ack = Message::Ack { seq, coordinate: Some(Box::new(self.vivaldi.coordinate().clone())) };
        if by_stream {
            return self.send_stream(answer_to, &[ack]);
        }
        let doubted = self.members.get(from).filter(|member| self.options.buddy && member.state != State::Alive);
        match doubted.and_then(|member| self.claim_message(member, &self.name)) {
            // The buddy system in reverse: notify the sender that it is not considered alive.
            Some(claim) => self.send(answer_to, &[ack, claim]),
            None => self.send(answer_to, &[ack]),
        }
    }

    /// Pings a member on behalf of another one.
    pub(super) fn handle_indirect_ping(&mut self, from: SocketAddr, seq: u64, target: Name, address: SocketAddr) {
        if self.relays.len() >= MAX_RELAYS {
            self.counters.overflowed += 1;
            return;
        }
        let own_seq = self.next_seq();
        self.relays.insert(own_seq, Relay { origin: from, origin_seq: seq });
        self.timers.set(Due::Relay(own_seq), self.now + self.options.probe_timeout * NACK_AFTER_PERCENT / 100);
        let ping = self.ping(own_seq, target);
        self.send(address, &[ping]);
    }

    /// Sends a nack for an indirect ping that timed out.
    pub(super) fn relay_failed(&mut self, own_seq: u64) {
        if let Some(relay) = self.relays.remove(&own_seq) {
            self.send(relay.origin, &[Message::Nack { seq: relay.origin_seq }]);
        }
    }

    /// Handles an ack. The ack answers either this member's own probe, or a ping that this member sent on behalf of
    /// another member.
    pub(super) fn handle_ack(
        &mut self,
        from: SocketAddr,
        seq: u64,
        coordinate: Option<Box<Coordinate>>,
        by_stream: bool,
    ) {
        if let Some(relay) = self.relays.remove(&seq) {
            self.timers.clear(&Due::Relay(seq));
            return self.send(relay.origin, &[Message::Ack { seq: relay.origin_seq, coordinate }]);
        }
        if self.rival_answers(seq) || self.recheck_answers(seq) || self.size_test_answers(seq) {
            return;
        }
        let Some(probe) = self.probe.as_mut().filter(|probe| probe.seq == seq) else {
            self.counters.unexpected += 1;
            return;
        };
        if matches!(probe.stage, Stage::Answered) {
            return;
        }
        probe.stage = Stage::Answered;
        let (target, round_trip, ends) = (probe.target.clone(), self.now.since(probe.sent), probe.ends);
        self.timers.set(Due::Probe, ends.max(self.now));
        self.health.improve();
        // An ack that arrived over a stream or through a helper does not measure the direct round-trip time.
        let is_direct = !by_stream && self.members.get(&target).is_some_and(|member| member.address == from);
        if let Some(coordinate) = coordinate
            && is_direct
        {
            self.vivaldi.learn(&target, &coordinate, round_trip, &mut self.rng);
            self.coordinates.insert(target, *coordinate);
        }
    }

    /// Handles a nack from a member that was asked for an indirect ping.
    pub(super) fn handle_nack(&mut self, from: SocketAddr, seq: u64) {
        if self.is_recheck(seq) {
            return;
        }
        match &mut self.probe {
            Some(Probe { seq: ours, stage: Stage::Indirect { nacks, asked }, .. }) if *ours == seq => {
                if nacks.len() < *asked {
                    nacks.insert(from);
                }
            }
            // A nack may arrive after the ack.
            Some(probe) if probe.seq == seq => {}
            _ => self.counters.unexpected += 1,
        }
    }

    /// Returns up to `count` distinct, randomly chosen members that satisfy `is_eligible`. The local member is never
    /// included.
    pub(super) fn pick(&mut self, count: usize, is_eligible: impl Fn(&Member) -> bool) -> Vec<Name> {
        let mut picked: Vec<Name> = Vec::with_capacity(count);
        if self.probe_list.len() <= 4 * count {
            // In a small pool, random samples would often repeat, so visit all members in random order.
            let mut all: Vec<usize> = (0..self.probe_list.len()).collect();
            while picked.len() < count && !all.is_empty() {
                let name = &self.probe_list[all.swap_remove(self.rng.below(all.len() as u64) as usize)];
                if is_eligible(&self.members[name]) {
                    picked.push(name.clone());
                }
            }
            return picked;
        }
        // In a large pool, a few wasted samples are cheaper than visiting every member.
        for _ in 0..MAX_PICK_ATTEMPTS {
            if picked.len() == count {
                break;
            }
            let name = &self.probe_list[self.rng.below(self.probe_list.len() as u64) as usize];
            if !picked.contains(name) && is_eligible(&self.members[name]) {
                picked.push(name.clone());
            }
        }
        picked
    }

    pub(super) fn next_seq(&mut self) -> u64 {
        self.seq += 1;
        self.seq
    }

    /// Returns a new sequence number for a push/pull exchange. Probes use the same counter.
    pub(super) fn exchange_seq(&mut self) -> u64 {
        self.next_seq()
    }

    /// Returns a new sequence number for a vote on a name conflict. Probes use the same counter.
    pub(super) fn vote_seq(&mut self) -> u64 {
        self.next_seq()
    }

    /// Returns the timeout of a direct ping, scaled by the local health multiplier.
    #[must_use]
    pub fn probe_timeout(&self) -> Duration {
        self.health.scale(self.options.probe_timeout)
    }
}

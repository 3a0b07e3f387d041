//! Checks keyring operations that overlap, wait for a slow disk, or fail during their rollback.

use lictor_core::gossip::message::Message;
use lictor_core::gossip::{
    Encryption, Event, Gossip, Key, KeyDecision, KeyOperation, KeyOutcome, KeyTerms, Keyring, State, Transmit,
};
use lictor_core::rng::Rng;

use crate::harness::CheckOutcome;
use crate::harness::pool::{self, START, address, millis};

const RULE: &str = "gossip/key-races";

fn key(number: u8) -> Key {
    Key::new(&[number; 16]).expect("the key length should be valid")
}

/// Two members that have the keys 0 and 1. The test decides when their packets arrive.
struct Pair {
    members: [Gossip; 2],
    outcomes: [Option<KeyOutcome>; 2],
    /// Whether the second member's keyring writes stay pending.
    has_slow_disk: bool,
    /// The revision of the pending write.
    pending: u64,
}

impl Pair {
    fn new(rng: &mut Rng) -> Self {
        let members = [0, 1].map(|number| {
            let mut member = pool::start(number, &pool::quiet(), rng);
            let other = Message::PushPull(pool::state(9, None, vec![pool::record(1 - number, State::Alive)]));
            member.handle_stream(START, address(9), &pool::pack(&pool::quiet(), &[other]));
            while member.poll_transmit().is_some() {}
            let keyring = Keyring::new([key(0), key(1)]).expect("the keyring should be valid");
            member.encrypt(Encryption { keyring, verify_incoming: false, verify_outgoing: true }, rng.bytes());
            member
        });
        Self { members, outcomes: [None, None], has_slow_disk: false, pending: 0 }
    }

    fn handle_events(&mut self, member: usize) {
        while let Some(event) = self.members[member].poll_event() {
            match event {
                Event::KeyringChanged { revision } if member == 1 && self.has_slow_disk => self.pending = revision,
                Event::KeyringChanged { revision } => self.members[member].handle_keyring_stored(START, revision, None),
                Event::KeysAnswered { outcome, .. } => self.outcomes[member] = Some(outcome),
                _ => {}
            }
        }
    }

    /// Delivers a member's packets twice over streams, and returns the number of packets.
    fn deliver_from(&mut self, from: usize) -> usize {
        self.handle_events(from);
        let packets: Vec<_> = std::iter::from_fn(|| self.members[from].poll_transmit()).collect();
        for Transmit::Datagram { bytes, .. } | Transmit::Stream { bytes, .. } in packets.iter().chain(&packets) {
            self.members[1 - from].handle_stream(START, address(from), bytes);
        }
        packets.len()
    }

    /// Delivers packets for more round trips than an operation takes.
    fn settle(&mut self) {
        for turn in 0..12 {
            self.deliver_from(turn % 2);
        }
    }

    /// Checks that a member's operation has ended. `expected` has the name and a key word of each error.
    fn check(&mut self, member: usize, expected: &[(&str, &str)]) -> CheckOutcome {
        self.handle_events(member);
        let errors = self.outcomes[member].take().map(|outcome| outcome.errors);
        let agrees = errors.as_ref().is_some_and(|errors| {
            errors.len() == expected.len()
                && errors.iter().zip(expected).all(|((name, text), it)| name.as_str() == it.0 && text.contains(it.1))
        });
        require!(agrees, RULE, "the operation of m{member} has the errors {errors:?}, but expected {expected:?}");
        Ok(())
    }
}

/// Checks that exactly one of two overlapping changes succeeds, and that a listing never conflicts with a change.
pub(super) fn overlaps(rng: &mut Rng) -> CheckOutcome {
    let (mut pair, has_head_start) = (Pair::new(rng), rng.one_in(2));
    let lists = [rng.one_in(4), rng.one_in(4)];
    for member in [1, 0] {
        pair.members[member].begin_keys(
            START,
            if lists[member] { KeyOperation::List } else { KeyOperation::Use(key(1)) },
            &KeyTerms::default(),
        );
        if !lists[member] {
            pair.members[member].begin_keys(START, KeyOperation::Install(key(2)), &KeyTerms::default());
            pair.check(member, &[(["m0", "m1"][member], "another")])?;
        }
        if member == 1 && has_head_start {
            pair.deliver_from(1);
            pair.deliver_from(0);
        }
    }
    pair.settle();
    // Without a head start, the member whose name sorts first wins.
    let winner = usize::from(has_head_start);
    pair.check(winner, &[])?;
    pair.check(1 - winner, (lists == [false; 2]).then_some((["m0", "m1"][winner], "another")).as_slice())
}

/// Checks that a member confirms a change once, and only after the change is on disk.
pub(super) fn slow_disk(rng: &mut Rng) -> CheckOutcome {
    let mut pair = Pair { has_slow_disk: true, ..Pair::new(rng) };
    pair.members[0].begin_keys(START, KeyOperation::Install(key(2)), &KeyTerms::default());
    pair.settle();
    let error = rng.one_in(2).then_some("disk");
    for (revision, replies) in [(pair.pending.saturating_sub(1), 0), (pair.pending, 1)] {
        pair.members[1].handle_keyring_stored(START, revision, error);
        same!(RULE, pair.deliver_from(1), replies, "the number of replies after a write");
    }
    pair.check(0, error.map(|error| ("m1", error)).as_slice())
}

/// Disturbs a staged change between its steps, and checks the reported errors.
pub(super) fn interruptions(rng: &mut Rng) -> CheckOutcome {
    let mut pair = Pair::new(rng);
    let change = if rng.one_in(2) { KeyOperation::Use(key(1)) } else { KeyOperation::Remove(key(1)) };
    let terms = KeyTerms { unmet: Vec::new(), is_staged: true };
    let id = pair.members[0].begin_keys(START, change, &terms).unwrap_or(0);
    pair.settle();
    pair.check(0, &[])?;
    let disturbance = rng.below(4);
    if disturbance == 0 {
        // Without a decision, the change blocks other changes for two minutes.
        for (time, is_blocked) in [(119_999, true), (120_000, false)] {
            pair.members[0].handle_timeout(START + millis(time));
            pair.members[0].begin_keys(START + millis(time), KeyOperation::Install(key(2)), &KeyTerms::default());
            same!(RULE, pair.members[0].poll_event().is_some(), is_blocked, "whether a new change is rejected");
        }
        return Ok(());
    }
    if disturbance == 1 {
        pair.members[0].handle_datagram(START, address(2), &pool::pack(&pool::quiet(), &[pool::alive(2, 1)]));
    }
    pair.members[0].decide_keys(START, id + 1, KeyDecision::TakeBack);
    pair.members[0].decide_keys(START, id, KeyDecision::Proceed);
    pair.settle();
    if disturbance == 1 {
        return pair.check(0, &[("m2", "joined")]);
    }
    pair.check(0, &[])?;
    pair.has_slow_disk = true;
    pair.members[0].decide_keys(START, id, KeyDecision::TakeBack);
    pair.settle();
    if disturbance == 2 {
        pair.members[0].handle_timeout(START + millis(3_000));
    } else {
        pair.members[1].handle_keyring_stored(START, pair.pending, Some("disk"));
        pair.settle();
    }
    pair.check(0, &[("m1", "roll")])
}

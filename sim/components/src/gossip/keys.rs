//! Runs keyring operations in a small pool, and compares the outcomes and all keyrings with a model.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::gossip::message::Message;
use lictor_core::gossip::{
    Encryption, Event, Gossip, Key, KeyDecision, KeyError, KeyOperation, KeyOutcome, KeyTerms, Keyring, State, Transmit,
};
use lictor_core::rng::Rng;
use lictor_core::time::Instant;

use crate::harness::pool::{self, START, US, address, millis, name};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "gossip/key-operations";
/// The number of running members.
const MEMBERS: usize = 3;

fn key(number: u8) -> Key {
    Key::new(&vec![number; 16 + 8 * usize::from(number % 3)]).expect("the key length should be valid")
}

fn draw_operation(rng: &mut Rng, keys: u64) -> (KeyOperation, u8) {
    let number = rng.below(keys) as u8;
    let kinds: [fn(Key) -> KeyOperation; 4] =
        [KeyOperation::Install, KeyOperation::Install, KeyOperation::Use, KeyOperation::Remove];
    (rng.pick(&kinds)(key(number)), number)
}

/// Applies an operation to the model of a keyring. Returns whether the keyring has changed.
fn apply(ring: &mut Vec<u8>, operation: &KeyOperation, key: u8) -> Result<bool, KeyError> {
    let before = ring.clone();
    match (operation, ring.contains(&key)) {
        (KeyOperation::Install(_), false) if ring.len() == 16 => return Err(KeyError::Full),
        (KeyOperation::Install(_), false) => ring.push(key),
        (KeyOperation::Use(_), false) => return Err(KeyError::NotInstalled),
        (KeyOperation::Use(_), true) => ring.sort_by_key(|other| *other != key),
        (KeyOperation::Remove(_), _) if ring[0] == key => return Err(KeyError::Primary),
        (KeyOperation::Remove(_), _) => ring.retain(|other| *other != key),
        _ => {}
    }
    Ok(*ring != before)
}

fn numbers(ring: &Keyring) -> Vec<u8> {
    ring.keys().iter().map(|key| key.as_bytes()[0]).collect()
}

/// Changes a keyring that is nearly full.
pub(super) fn keyring(rng: &mut Rng) -> CheckOutcome {
    same!(RULE, Keyring::new([]), Err(KeyError::Empty), "a keyring without keys");
    let mut model: Vec<u8> = (0..15).collect();
    let mut ring = Keyring::new((0..15).chain([3]).map(key)).expect("15 keys should fit in a keyring");
    for _ in 0..20 {
        let (operation, number) = draw_operation(rng, 20);
        let result = match &operation {
            KeyOperation::Install(key) => ring.install(key.clone()),
            KeyOperation::Use(key) => ring.make_primary(key),
            _ => ring.remove(&key(number)),
        };
        let expected = apply(&mut model, &operation, number);
        same!(RULE, (result, &numbers(&ring)), (expected, &model), "{}", operation.name());
    }
    Ok(())
}

/// A pool whose network has no delay.
struct Pool {
    members: Vec<Gossip>,
    now: Instant,
    /// The number of packets that will still be delivered to the pool's last member. All later packets to that member
    /// are dropped.
    receives: u64,
    /// The packets that were dropped on their way to the pool's last member, as `(time, is_stream)` pairs.
    missed: Vec<(Instant, bool)>,
    /// The packets that the first member has delivered, each with its recipient.
    requests: Vec<(usize, Bytes)>,
}

impl Pool {
    /// Runs the pool until the first member reports the outcome of the operation `id`.
    fn outcome(&mut self, id: u64) -> Result<KeyOutcome, String> {
        let (mut outcome, end) = (None, self.now + millis(20_000));
        while self.now <= end {
            let mut is_idle = true;
            for from in 0..MEMBERS {
                while let Some(event) = self.members[from].poll_event() {
                    is_idle = false;
                    match event {
                        Event::KeyringChanged { revision } => {
                            self.members[from].handle_keyring_stored(self.now, revision, None);
                        }
                        Event::KeysAnswered { id: answered, outcome: found } if answered == id => outcome = Some(found),
                        _ => {}
                    }
                }
                while let Some(transmit) = self.members[from].poll_transmit() {
                    is_idle = false;
                    let is_stream = matches!(transmit, Transmit::Stream { .. });
                    let (Transmit::Datagram { to, bytes } | Transmit::Stream { to, bytes }) = transmit;
                    require!(bytes[5] == 1, RULE, "a key message was sent as plaintext");
                    let Some(to) = (0..MEMBERS).find(|member| address(*member) == to) else { continue };
                    if to == MEMBERS - 1 && self.receives == 0 {
                        self.missed.push((self.now, is_stream));
                        continue;
                    }
                    self.receives -= u64::from(to == MEMBERS - 1);
                    // Each packet arrives twice.
                    self.members[to].handle_datagram(self.now, address(from), &bytes);
                    if from == US {
                        self.members[to].handle_stream(self.now, address(from), &bytes);
                        self.requests.push((to, bytes));
                    }
                }
            }
            if is_idle {
                if let Some(outcome) = outcome {
                    return Ok(outcome);
                }
                self.now = self.members[US].poll_timeout().unwrap_or(Instant::NEVER).min(end + millis(1));
                self.members[US].handle_timeout(self.now);
            }
        }
        Err(violation!(RULE, "a keyring operation did not end"))
    }

    /// Checks each member's primary key and set of keys.
    fn check_rings(&self, subject: &str, model: &[Vec<u8>]) -> CheckOutcome {
        let sorted = |mut ring: Vec<u8>| {
            ring[1..].sort_unstable();
            ring
        };
        let rings = self.members.iter().filter_map(|member| Some(sorted(numbers(&member.encryption()?.keyring))));
        let expected: Vec<Vec<u8>> = model.iter().cloned().map(sorted).collect();
        same!(RULE, rings.collect::<Vec<_>>(), expected, "the keyrings after {subject}");
        Ok(())
    }
}

/// Tests one keyring operation in a pool with random problems. A member may lack a key, stop responding or be marked as
/// failed. A member may also not have been rediscovered after a restart.
pub(super) fn operation(rng: &mut Rng) -> CheckOutcome {
    let (options, obstacle) = (pool::quiet(), rng.below(8));
    let (has_failed, has_unmet, is_silent) = (obstacle == 0, obstacle == 1, obstacle == 2 || obstacle == 3);
    let mut model: Vec<Vec<u8>> =
        (0..MEMBERS).map(|_| if rng.one_in(6) { vec![0, 2] } else { vec![0, 1, 2] }).collect();
    let mut records: Vec<_> = (0..MEMBERS).map(|member| pool::record(member, State::Alive)).collect();
    records.push(pool::record(5, if has_failed { State::Dead } else { State::Left }));
    let everyone = pool::pack(&options, &[Message::PushPull(pool::state(9, None, records))]);
    let mut pool =
        Pool { members: Vec::new(), now: START, receives: u64::MAX, missed: Vec::new(), requests: Vec::new() };
    let initial = model.clone();
    let start = |number: usize, rng: &mut Rng| {
        let mut member = pool::start(number, &options, rng);
        member.handle_stream(START, address(9), &everyone);
        while member.poll_transmit().is_some() {}
        let keyring = Keyring::new(initial[number].iter().copied().map(key)).expect("the keyring should be valid");
        member.encrypt(
            Encryption { keyring, verify_incoming: rng.one_in(2), verify_outgoing: rng.one_in(2) },
            rng.bytes(),
        );
        member
    };
    pool.members.extend((0..MEMBERS).map(|number| start(number, rng)));
    let (operation, number) = if rng.one_in(6) { (KeyOperation::List, 0) } else { draw_operation(rng, 4) };
    let (is_list, is_install) = (operation == KeyOperation::List, matches!(operation, KeyOperation::Install(_)));
    let steps = if is_list { 1 } else { 3 - u64::from(is_install) };
    // A silent member answers the steps before `answered`.
    let answered = if is_silent { rng.below(steps) } else { u64::MAX };
    pool.receives = answered;
    let mut unmet = vec![(name(1), address(7)), (name(8), address(1))];
    unmet.extend(has_unmet.then(|| (name(6), address(6))));
    let is_staged = steps == 3 && !is_silent && rng.one_in(2);
    let id = pool.members[US].begin_keys(START, operation.clone(), &KeyTerms { unmet, is_staged }).unwrap_or(0);

    let (mut errors, mut changed) = (BTreeMap::new(), model.clone());
    for (member, ring) in changed.iter_mut().enumerate().filter(|(member, _)| *member < MEMBERS - 1 || answered > 0) {
        errors.extend(apply(ring, &operation, number).err().map(|error| (name(member), error.to_string())));
    }
    if is_silent && (answered == 0 || errors.is_empty()) {
        errors.insert(name(MEMBERS - 1), "no answer within 3s".to_owned());
        changed[MEMBERS - 1].clone_from(&model[MEMBERS - 1]);
    }
    errors.extend(has_failed.then(|| (name(5), "the member has failed".to_owned())));
    errors.extend(has_unmet.then(|| (name(6), "this agent has received no message".to_owned())));
    let mut outcome = pool.outcome(id)?;
    let subject = format!("{} {number}", operation.name());
    if is_staged && errors.is_empty() {
        for rings in [&model, &changed] {
            pool.check_rings(&subject, rings)?;
            if rng.one_in(3) {
                pool.members[US].decide_keys(pool.now, id, KeyDecision::TakeBack);
                same!(RULE, pool.outcome(id)?.errors, errors, "the errors of a rollback");
                return pool.check_rings("a rollback", &model);
            }
            pool.members[US].decide_keys(pool.now, id, KeyDecision::Proceed);
            if std::ptr::eq(rings, &model) {
                outcome = pool.outcome(id)?;
            }
        }
    }
    let agrees = outcome.errors.keys().eq(errors.keys())
        && outcome.errors.values().zip(errors.values()).all(|(actual, expected)| actual.starts_with(expected));
    require!(agrees, RULE, "{subject} failed with {:?}, but expected {errors:?}", outcome.errors);
    same!(RULE, outcome.members, (MEMBERS + usize::from(has_failed || has_unmet)), "the number of members");
    let mut listed = BTreeMap::new();
    for number in model.iter().take(if is_list { MEMBERS - usize::from(is_silent) } else { 0 }).flatten() {
        *listed.entry(*number).or_insert(0) += 1;
    }
    same!(
        RULE,
        outcome.keys.iter().map(|(key, count)| (key.as_bytes()[0], *count)).collect::<BTreeMap<_, _>>(),
        listed,
        "the listed keys"
    );
    if !pool.missed.is_empty() {
        let resends: Vec<_> = (0..8).map(|attempt| (START + millis(400 * attempt), attempt % 3 == 2)).collect();
        require!(pool.missed.starts_with(&resends), RULE, "a request was resent as {:?}", pool.missed);
    }
    if errors.is_empty() || is_install {
        model = changed;
    }
    pool.check_rings(&subject, &model)?;
    // Delayed duplicates of requests from before a restart must not change the keyring.
    let mut restarted = start(1, rng);
    for (_, bytes) in pool.requests.iter().filter(|(to, _)| *to == 1) {
        restarted.handle_datagram(pool.now, address(US), bytes);
        let ring = restarted.encryption().map(|encryption| numbers(&encryption.keyring));
        same!(RULE, ring.as_ref(), Some(&initial[1]), "the keyring after a request from before a restart");
    }
    // The operation has ended, so all 16 slots for operations are free.
    let accepted =
        (0..17).filter_map(|_| pool.members[US].begin_keys(pool.now, KeyOperation::List, &KeyTerms::default())).count();
    same!(RULE, accepted, 16, "the number of concurrent operations");
    Ok(())
}

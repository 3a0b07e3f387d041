//! Sends random claims and intents to a member, and checks the guarantees of its member list after each input.

use std::collections::BTreeMap;

use lictor_core::gossip::member::{Intent, IntentKind};
use lictor_core::gossip::message::{Message, Record};
use lictor_core::gossip::{Event, ID_TAG, Member, Name, Options, State, Status};
use lictor_core::id::{Incarnation, LamportTime};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use crate::harness::pool::{self, Pool, US, name};
use crate::harness::{CheckOutcome, RngExt as _};

/// The member that sends the packets. It is always alive.
const SENDER: usize = 1;
/// The highest incarnation or Lamport time that a message may jump to freely. Above this value, `STEP` limits each
/// increase.
const FREE: u64 = 1 << 62;
/// The limit on how far one message can raise an incarnation or a Lamport clock. It applies only to values above
/// `FREE`.
const STEP: u64 = 1 << 20;

/// Returns the message that reports a member's state.
fn message_of(record: &Record, from: &Name) -> Message {
    let (name, incarnation, from) = (record.name.clone(), record.incarnation, from.clone());
    match record.state {
        State::Alive => Message::Alive { name, incarnation, profile: record.profile.clone() },
        State::Suspect => Message::Suspect { name, incarnation, from },
        State::Dead => Message::Dead { name, incarnation, from },
        State::Left => Message::Left { name, incarnation },
    }
}

/// Generates a counter value close to `known`. If `may_jump` is true, occasionally generates a large jump instead.
/// Gossip limits how far one message may raise a counter, and the jump lands on or just above such a limit.
fn near(rng: &mut Rng, known: u64, may_jump: bool) -> u64 {
    if may_jump && rng.one_in(25) {
        known.max(FREE) + rng.between(1, 2) * STEP + rng.below(2)
    } else {
        (known + *rng.pick(&[0, 1, 1, 1, 2, 2])).saturating_sub(1)
    }
}

fn draw_record(rng: &mut Rng, pool: &Pool) -> Record {
    let member = *rng.pick(&[US, 2, 2, 2, 3, 3, 4]);
    let state = *rng.pick(&[State::Alive, State::Alive, State::Suspect, State::Suspect, State::Dead, State::Left]);
    let mut record = pool::record(member, state);
    let known = pool.gossip.member(record.name.as_str()).map_or(1, |member| member.incarnation.0);
    record.incarnation = Incarnation(near(rng, known, true));
    if rng.one_in(3) {
        record.profile = pool::profile(member, rng.pick(&[String::new(), format!("other{member}")]).as_str());
    }
    if member != US && rng.one_in(4) {
        record.profile.address.set_port(9);
    }
    if member != US && rng.one_in(6) {
        record.name = Name::from(format!("M{member}").as_str());
    }
    record.age = pool.options.reap_interval * rng.below(5) as u32;
    let kind = *rng.pick(&[IntentKind::Stay, IntentKind::Leave, IntentKind::Leave, IntentKind::Forget]);
    let (time, incarnation) =
        (LamportTime(near(rng, pool.gossip.clock().0, true)), Incarnation(near(rng, known, false)));
    record.intent = Some(Intent { time, kind, incarnation });
    record
}

/// Delivers a claim. The member must adopt and rebroadcast a newer accusation, or refute it if it is the accused.
fn send_claim(pool: &mut Pool, claim: &Record, from: &Name) -> CheckOutcome {
    let version = |pool: &Pool| pool.gossip.member(claim.name.as_str()).map(|it| (it.incarnation, it.state));
    let before = version(pool);
    pool.datagram(SENDER, &[message_of(claim, from), pool::ping(1, SENDER)]);
    let claimed = Some((claim.incarnation, claim.state));
    if claim.state == State::Alive || claim.incarnation.0 > FREE {
        return Ok(());
    }
    if claim.name == name(US) {
        require!(version(pool) > claimed, "gossip/refutes", "the member did not refute {claim:?}");
    } else {
        same!("gossip/newest-claim-wins", version(pool), before.and(before.max(claimed)), "the member after {claim:?}");
    }
    let is_broadcast = pool.sent.iter().flat_map(|sent| &sent.messages).any(|it| !matches!(it, Message::Ack { .. }));
    require!(is_broadcast || version(pool) == before, "gossip/rebroadcasts", "the member kept {claim:?} to itself");
    Ok(())
}

fn give_input(rng: &mut Rng, pool: &mut Pool) -> CheckOutcome {
    let mut record = draw_record(rng, pool);
    let was_live = pool.gossip.member(record.name.as_str()).map(|member| member.state.is_live());
    match (rng.below(14), record.intent) {
        (0..6, _) => send_claim(pool, &record, &name(*rng.pick(&[SENDER, 5, 6, 7])))?,
        (6 | 7, Some(intent)) => pool.datagram(SENDER, &[Message::Intent { name: record.name, intent }]),
        (8, _) => {
            let is_accepted = pool.gossip.force_leave(pool.now, record.name.as_str(), rng.one_in(2));
            same!("gossip/force-leave", is_accepted, was_live.is_some() && record.name != name(US), "the result");
            let status = pool.gossip.member(record.name.as_str()).filter(|_| is_accepted).map(Member::status);
            let is_leaving = matches!(status, None | Some(Status::Leaving | Status::Left));
            require!(
                is_leaving || pool.gossip.clock().0 >= FREE,
                "gossip/force-leave",
                "the member is still {status:?}"
            );
        }
        (9..12, _) => {
            record.intent = record.intent.filter(|_| rng.one_in(2));
            pool.stream(SENDER, &[Message::PushPull(pool::state(SENDER, None, vec![record.clone()]))]);
            let is_dead = pool.gossip.member(record.name.as_str()).is_some_and(|member| member.state == State::Dead);
            require!(was_live != Some(true) || !is_dead, "gossip/may-refute", "{record:?} skipped the suspicion");
        }
        _ => {
            let before: Vec<Member> = pool.gossip.members().cloned().collect();
            pool.wait(pool.options.reap_interval);
            for member in before {
                let Options { tombstone_timeout, reconnect_timeout, .. } = pool.options;
                let limit = if member.status() == Status::Left { tombstone_timeout } else { reconnect_timeout };
                let is_kept = member.state.is_live() || member.age(pool.now) < limit;
                same!(
                    "gossip/reaping",
                    pool.gossip.member(member.name.as_str()).is_some(),
                    is_kept,
                    "whether {member:?} is kept"
                );
            }
        }
    }
    Ok(())
}

fn check_change(old: &Member, new: &Member) -> CheckOutcome {
    let is_monotonic = (new.incarnation, new.state) >= (old.incarnation, old.state) && new.intent() >= old.intent();
    require!(is_monotonic, "gossip/monotonic", "{old:?} became {new:?}");
    let limit = old.incarnation.0.max(FREE) + 2 * STEP + 1;
    require!(new.incarnation.0 <= limit, "gossip/bounded-jump", "{old:?} became {new:?}");
    let is_same_agent = old.tags[ID_TAG] == new.tags[ID_TAG] && !old.tags[ID_TAG].is_empty();
    let may_move = is_same_agent || !old.state.is_live();
    require!(old.address == new.address || may_move, "gossip/name-is-kept", "{old:?} became {new:?}");
    Ok(())
}

/// Runs a sequence of random inputs.
pub(super) fn merging(rng: &mut Rng) -> CheckOutcome {
    let interval = Duration::from_secs(30);
    let options = Options {
        reap_interval: interval,
        tombstone_timeout: interval * rng.between(1, 4) as u32,
        reconnect_timeout: interval * rng.between(1, 4) as u32,
        intent_timeout: interval * rng.between(1, 3) as u32,
        retransmit_mult: 1,
        suspicion_mult: rng.between(2, 5) as u32,
        awareness_max: rng.between(1, 8) as u32,
        max_members: *rng.pick(&[4, 100, 100]),
        ..pool::quiet()
    };
    let mut pool = Pool::new(options, 1, rng);
    // Whether each member is live, according to the events alone.
    let mut reported = BTreeMap::from([(name(US), true), (name(SENDER), true)]);
    for _ in 0..60 {
        let before: Vec<Member> = pool.gossip.members().cloned().collect();
        give_input(rng, &mut pool)?;
        // The ack carries all queued broadcasts.
        pool.datagram(SENDER, &[pool::ping(1, SENDER)]);
        pool.sent.clear();
        for event in pool.take_events() {
            match event {
                Event::Joined(member) => reported.insert(member.name, true),
                Event::Failed(member) | Event::Left(member) => reported.insert(member.name, false),
                Event::Reaped(member) => reported.remove(&member.name),
                _ => None,
            };
        }
        let gossip = &pool.gossip;
        gossip.assert_invariants();
        before
            .iter()
            .try_for_each(|old| gossip.member(old.name.as_str()).map_or(Ok(()), |new| check_change(old, new)))?;
        let listed: BTreeMap<Name, bool> = gossip.members().map(|it| (it.name.clone(), it.state.is_live())).collect();
        same!("gossip/events", reported, listed, "the members according to the events");
        require!(listed.len() <= pool.options.max_members, "gossip/capacity", "too many members: {listed:?}");
        let us = gossip.member(name(US).as_str()).map(|us| (us.status(), us.profile()));
        same!("gossip/refutes", us, Some((Status::Alive, pool::profile(US, "id0"))), "the member's own record");
    }
    Ok(())
}

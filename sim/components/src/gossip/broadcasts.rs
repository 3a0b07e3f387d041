//! Checks dissemination: the queues, the number and timing of transmissions, leaving, and user events.

use std::collections::BTreeSet;

use bytes::Bytes;
use lictor_core::gossip::member::{Intent, IntentKind};
use lictor_core::gossip::message::{Message, Record};
use lictor_core::gossip::packet::{self, Packer};
use lictor_core::gossip::{
    Event, EventBuffer, FireError, Options, Queue, Reception, State, Tags, TimedEvent, UserEvent,
};
use lictor_core::id::{Incarnation, LamportTime};
use lictor_core::rng::Rng;
use uuid::Uuid;

use super::member_list::{FREE, STEP};
use super::rig::{self, Rig, START, US, address, ms, name};
use super::{CheckOutcome, RngExt as _, holds, same};

const RULE: &str = "gossip/broadcasts";

/// Returns a user event whose name and payload total `size` bytes. `size` must be at least 2.
pub(super) fn event(time: u64, id: u64, size: usize) -> TimedEvent {
    let event = UserEvent { id: Uuid::from_u128(id.into()), name: "up".to_owned(), payload: vec![7; size - 2].into() };
    TimedEvent { time: LamportTime(time), event }
}

/// Compares a queue with a sorted list.
pub(super) fn queue(rng: &mut Rng) -> CheckOutcome {
    let (depth, limit) = (*rng.pick(&[0, 1, 3, 40]), rng.between(1, 4) as u32);
    let mut queue = Queue::default();
    // The list holds the transmissions, the bytes and the subject. Newer broadcasts have smaller bytes.
    let mut model: Vec<(u32, Vec<u8>, Option<usize>)> = Vec::new();
    for number in (0..80).rev() {
        if rng.one_in(4) {
            let (room, counts) = (*rng.pick(&[1, 1, 10, 40]), !rng.one_in(4));
            let mut packer = Packer::new(0, 14 + room);
            queue.fill(&mut packer, counts.then_some(limit));
            let (mut expected, mut skipped) = (Vec::new(), 0);
            for (sent, bytes, _) in &mut model {
                if skipped < 16 && expected.len() + bytes.len() <= room {
                    expected.extend_from_slice(bytes);
                    *sent += u32::from(counts);
                } else {
                    skipped += 1;
                }
            }
            same(RULE, "the broadcasts in a packet", &&packer.finish()[14..], &&expected[..])?;
            model.retain(|(sent, ..)| *sent < limit);
            model.sort();
        } else {
            let (subject, bytes) =
                (rng.one_in(3).then(|| rng.below(3) as usize), vec![number; rng.between(1, 12) as usize]);
            model.retain(|(.., other)| subject.is_none() || *other != subject);
            model.insert(0, (0, bytes.clone(), subject));
            let dropped = model.len().saturating_sub(depth.max(1));
            model.truncate(depth.max(1));
            same(
                RULE,
                "the dropped broadcasts",
                &queue.push(subject.map(name), Bytes::from(bytes), depth),
                &(dropped as u64),
            )?;
        }
        let has_first = model.iter().any(|(.., subject)| *subject == Some(0));
        let summary = (queue.len(), queue.is_empty(), queue.is_about(&name(0)));
        same(RULE, "the state of a queue", &summary, &(model.len(), model.is_empty(), has_first))?;
    }
    Ok(())
}

/// Generates a random pool. Returns the gossip options, the number of peers, the number of transmissions per broadcast,
/// and the number of transmissions per gossip round.
fn draw_pool(rng: &mut Rng) -> (Options, usize, usize, usize) {
    let (mult, nodes) = (rng.between(1, 5) as usize, rng.between(1, 4) as usize);
    let gossip_interval = ms(*rng.pick(&[200, 500]));
    let options = Options { retransmit_mult: mult as u32, gossip_nodes: nodes, gossip_interval, ..rig::quiet() };
    let peers = *rng.pick(&[1, 2, 3, 3, 8, 9, 20, 98, 99]);
    (options, peers, mult * (peers + 1).to_string().len(), nodes.min(peers))
}

/// Fires an event, and checks when and to whom the member sends it.
pub(super) fn rounds(rng: &mut Rng) -> CheckOutcome {
    let (mut options, peers, limit, fanout) = draw_pool(rng);
    let (interval, size) = (options.gossip_interval, *rng.pick(&[2, 100, 512, 513]));
    let timed = event(1, 1, size);
    let fits = !rng.one_in(6);
    options.datagram_bytes = 14 + packet::encode(&Message::Event(timed.clone())).len() - usize::from(!fits);
    // The failed member counts as recent during the first two rounds.
    let failed = Record { age: options.gossip_to_dead - interval * 2, ..rig::record(200, State::Dead) };
    let members = (1..=peers).map(|peer| rig::record(peer, State::Alive)).chain((peers <= 3).then_some(failed));
    let mut rig = Rig::knowing(options, members.collect(), rng);
    let fired = rig.gossip.fire(START, timed.event.clone());
    if size > 512 {
        return same(RULE, "an oversized event", &fired, &Err(FireError::TooLarge { bytes: size, limit: 512 }));
    }
    rig.collect();
    same(
        RULE,
        "a fired event",
        &(fired, rig.take_events()),
        &(Ok(LamportTime(1)), vec![Event::UserEvent(timed.clone())]),
    )?;
    same(RULE, "the dropped broadcasts", &rig.gossip.counters().overflowed, &u64::from(!fits))?;
    let mut left = if fits { limit } else { 0 };
    for round in 0..=limit as u32 {
        rig.run_until(START + interval * round);
        let (sent, due) = (rig.take_sent(), left.min(fanout));
        left -= due;
        let is_valid = sent.iter().all(|sent| sent.at == rig.now && sent.messages == [Message::Event(timed.clone())]);
        holds(RULE, is_valid, format_args!("round {round} of a broadcast sent {sent:?}"))?;
        let mut targets: BTreeSet<_> = sent.iter().map(|sent| sent.to).collect();
        let to_failed = peers <= 3 && left > 0 && round < 2;
        let actual = (targets.remove(&address(200)), targets.len(), sent.len());
        same(
            RULE,
            format_args!("the targets of round {round}"),
            &actual,
            &(to_failed, due, due + usize::from(to_failed)),
        )?;
    }
    Ok(())
}

/// Makes a member leave the pool. Checks that the member broadcasts a leave intent, followed by a `Left` message.
pub(super) fn leave(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "gossip/leave";
    let (mut options, peers, limit, fanout) = draw_pool(rng);
    let (interval, rounds, is_hurried) = (options.gossip_interval, limit.div_ceil(fanout) as u32, rng.one_in(3));
    options.leave_timeout = if is_hurried { interval / 4 } else { ms(60_000) };
    let peers = if rng.one_in(8) { 0 } else { peers };
    let mut rig = Rig::new(options, peers, rng);
    rig.gossip.leave(START);
    rig.gossip.leave(START);
    same(RULE, "an event during a leave", &rig.gossip.fire(START, event(1, 1, 2).event), &Err(FireError::Leaving))?;
    same(RULE, "a change of tags", &rig.gossip.set_tags(START, Tags::new()), &Ok(()))?;
    rig.gossip.join(START, [address(300)]);
    // A member that is leaving refutes nothing.
    rig.datagram(1, &[Message::Suspect { name: name(US), incarnation: Incarnation(1), from: name(1) }]);
    rig.wait(ms(200_000));
    rig.datagram(1, &[rig::ping(1, 1)]);
    let (lasts, intents, farewells) = match (peers, is_hurried) {
        (0, _) => (ms(0), 0, 0),
        (_, true) => (interval / 4 * rounds.min(2), limit.min(fanout), 0),
        (_, false) => (interval * (2 * rounds - 1), limit, limit),
    };
    same(RULE, "the end of a leave", &rig.events, &vec![(START + lasts, Event::LeaveDone)])?;
    let intent = Intent { time: LamportTime(1), kind: IntentKind::Leave, incarnation: Incarnation(1) };
    let mut expected = vec![Message::Intent { name: name(US), intent }; intents];
    expected.extend(vec![Message::Left { name: name(US), incarnation: Incarnation(1) }; farewells]);
    same(RULE, "the announcements", &rig.take_sent().into_iter().flat_map(|sent| sent.messages).collect(), &expected)?;
    same(RULE, "the final state", &(rig.gossip.poll_timeout(), rig.gossip.is_contested()), &(None, true))
}

/// Tests the buffer of user events against a simple model, which keeps every accepted event in a list.
pub(super) fn events(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "gossip/event-buffer";
    let (mut buffer, mut accepted) = (EventBuffer::default(), Vec::<TimedEvent>::new());
    let (mut clock, mut first, is_crowded) = (0_u64, 0, rng.one_in(3));
    for _ in 0..50 {
        let ahead = *rng.pick(&[0, 0, 1, 1, 2, 511, 512]);
        let time = match rng.below(60) {
            _ if is_crowded => 5,
            0 => clock.max(FREE) + STEP + rng.below(2),
            1 | 2 => {
                buffer.ignore_known();
                first = clock + 1;
                clock
            }
            3 => {
                buffer.restore(LamportTime(clock + 2));
                (first, clock) = (clock + 3, clock + 2);
                clock + ahead
            }
            4..30 => clock + ahead,
            _ => clock.saturating_sub(ahead),
        };
        let timed = event(time, rng.below(if is_crowded { 30 } else { 2 }), 8);
        let limit = clock.max(FREE) + STEP;
        clock = if time > limit { limit - STEP / 2 } else { clock.max(time) };
        let expected = if time < first || time + 512 <= clock || time > limit {
            Reception::Old
        } else if accepted.contains(&timed) {
            Reception::Seen
        } else if accepted.iter().filter(|other| other.time == timed.time).count() == 16 {
            Reception::Crowded
        } else {
            accepted.retain(|other| other.time == timed.time || other.time.0 % 512 != time % 512);
            accepted.push(timed.clone());
            Reception::New
        };
        same(
            RULE,
            format_args!("an event at {time}"),
            &(buffer.receive(&timed), buffer.latest().0),
            &(expected, clock),
        )?;
    }
    // Each event counts for its 8 bytes and 32 bytes of overhead.
    let bytes = (40 * rng.below(20) as usize).saturating_sub(rng.below(2) as usize);
    let mut times: Vec<LamportTime> = accepted.iter().map(|timed| timed.time).collect();
    times.sort_unstable();
    let expected = times.split_off(times.len().saturating_sub(bytes / 40));
    same(RULE, "the recent events", &buffer.recent(bytes).iter().map(|timed| timed.time).collect(), &expected)
}

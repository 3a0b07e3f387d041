//! Checks dissemination: the number and timing of transmissions, leaving, and user events.

use std::collections::BTreeSet;

use lictor_core::gossip::member::{Intent, IntentKind};
use lictor_core::gossip::message::{Message, Record};
use lictor_core::gossip::packet;
use lictor_core::gossip::{Event, EventBuffer, FireError, Options, Reception, State, Tags, TimedEvent, UserEvent};
use lictor_core::id::{Incarnation, LamportTime};
use lictor_core::rng::Rng;
use uuid::Uuid;

use crate::harness::pool::{self, Pool, START, US, address, millis, name};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "gossip/broadcasts";

/// Returns a user event whose name and payload total `size` bytes. `size` must be at least 2.
pub(super) fn event(time: u64, id: u64, size: usize) -> TimedEvent {
    let event = UserEvent { id: Uuid::from_u128(id.into()), name: "up".to_owned(), payload: vec![7; size - 2].into() };
    TimedEvent { time: LamportTime(time), event }
}

/// Generates a random pool. Returns the gossip options, the number of peers, the number of transmissions per broadcast,
/// and the number of transmissions per gossip round.
fn draw_pool(rng: &mut Rng) -> (Options, usize, usize, usize) {
    let (mult, nodes) = (rng.between(1, 5) as usize, rng.between(1, 4) as usize);
    let gossip_interval = millis(*rng.pick(&[200, 500]));
    let options = Options { retransmit_mult: mult as u32, gossip_nodes: nodes, gossip_interval, ..pool::quiet() };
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
    let failed = Record { age: options.gossip_to_dead - interval * 2, ..pool::record(200, State::Dead) };
    let members = (1..=peers).map(|peer| pool::record(peer, State::Alive)).chain((peers <= 3).then_some(failed));
    let mut pool = Pool::knowing(options, members.collect(), rng);
    let fired = pool.gossip.fire(START, timed.event.clone());
    if size > 512 {
        same!(RULE, fired, Err(FireError::TooLarge { bytes: size, limit: 512 }), "an oversized event");
        return Ok(());
    }
    pool.collect();
    same!(
        RULE,
        (fired, pool.take_events()),
        (Ok(LamportTime(1)), vec![Event::UserEvent(timed.clone())]),
        "a fired event"
    );
    same!(RULE, pool.gossip.counters().overflowed, u64::from(!fits), "the dropped broadcasts");
    let mut left = if fits { limit } else { 0 };
    for round in 0..=limit as u32 {
        pool.run_until(START + interval * round);
        let (sent, due) = (pool.take_sent(), left.min(fanout));
        left -= due;
        let is_valid = sent.iter().all(|sent| sent.at == pool.now && sent.messages == [Message::Event(timed.clone())]);
        require!(is_valid, RULE, "round {round} of a broadcast sent {sent:?}");
        let mut targets: BTreeSet<_> = sent.iter().map(|sent| sent.to).collect();
        let to_failed = peers <= 3 && left > 0 && round < 2;
        let actual = (targets.remove(&address(200)), targets.len(), sent.len());
        same!(RULE, actual, (to_failed, due, due + usize::from(to_failed)), "the targets of round {round}");
    }
    Ok(())
}

/// Makes a member leave the pool. Checks that the member broadcasts a leave intent, followed by a `Left` message.
pub(super) fn leave(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "gossip/leave";
    let (mut options, peers, limit, fanout) = draw_pool(rng);
    let (interval, rounds, is_hurried) = (options.gossip_interval, limit.div_ceil(fanout) as u32, rng.one_in(3));
    options.leave_timeout = if is_hurried { interval / 4 } else { millis(60_000) };
    let peers = if rng.one_in(8) { 0 } else { peers };
    let mut pool = Pool::new(options, peers, rng);
    pool.gossip.leave(START);
    pool.gossip.leave(START);
    same!(RULE, pool.gossip.fire(START, event(1, 1, 2).event), Err(FireError::Leaving), "an event during a leave");
    same!(RULE, pool.gossip.set_tags(START, Tags::new()), Ok(()), "a change of tags");
    pool.gossip.join(START, [address(300)]);
    // A member that is leaving refutes nothing.
    pool.datagram(1, &[Message::Suspect { name: name(US), incarnation: Incarnation(1), from: name(1) }]);
    pool.wait(millis(200_000));
    pool.datagram(1, &[pool::ping(1, 1)]);
    let (lasts, intents, farewells) = match (peers, is_hurried) {
        (0, _) => (millis(0), 0, 0),
        (_, true) => (interval / 4 * rounds.min(2), limit.min(fanout), 0),
        (_, false) => (interval * (2 * rounds - 1), limit, limit),
    };
    same!(RULE, pool.events, vec![(START + lasts, Event::LeaveDone)], "the end of a leave");
    let intent = Intent { time: LamportTime(1), kind: IntentKind::Leave, incarnation: Incarnation(1) };
    let mut expected = vec![Message::Intent { name: name(US), intent }; intents];
    expected.extend(vec![Message::Left { name: name(US), incarnation: Incarnation(1) }; farewells]);
    same!(
        RULE,
        pool.take_sent().into_iter().flat_map(|sent| sent.messages).collect::<Vec<_>>(),
        expected,
        "the announcements"
    );
    same!(RULE, (pool.gossip.poll_timeout(), pool.gossip.is_contested()), (None, true), "the final state");
    Ok(())
}

/// Checks that a restored buffer ignores earlier events, and that a push/pull message gets the newest events that fit.
pub(super) fn events(rng: &mut Rng) -> CheckOutcome {
    let mut buffer = EventBuffer::default();
    let restored = rng.between(1, 1_000);
    buffer.restore(LamportTime(restored));
    for time in restored..=restored + 20 {
        let expected = if time == restored { Reception::Old } else { Reception::New };
        same!(RULE, buffer.receive(&event(time, time, 8)), expected, "an event at {time}");
    }
    // Each event counts for its 8 bytes and 32 bytes of overhead.
    let bytes = 40 * rng.between(1, 20) - rng.below(2);
    let recent: Vec<u64> = buffer.recent(bytes as usize).iter().map(|timed| timed.time.0 - restored).collect();
    same!(RULE, recent, Vec::from_iter(21 - bytes / 40..=20), "the events in {bytes} bytes");
    Ok(())
}

//! Checks push/pull exchanges: joins, the periodic exchanges, reconnection and the limit on new members.

use lictor_core::gossip::member::IntentKind;
use lictor_core::gossip::message::Message;
use lictor_core::gossip::{Event, JoinError, Member, Options, State};
use lictor_core::id::LamportTime;
use lictor_core::rng::Rng;
use lictor_core::time::Instant;

use super::broadcasts::event;
use crate::harness::pool::{self, Pool, START, US, address, millis};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "gossip/exchanges";

/// Takes the sent packets, and returns the time, the receiver and the sequence number of each push/pull request.
pub(super) fn take_requests(pool: &mut Pool) -> Vec<(Instant, usize, u64)> {
    let request = |sent: pool::Sent| {
        let seq = sent.state().filter(|state| !state.is_reply)?.seq;
        Some((sent.at, (0..1_000).find(|member| address(*member) == sent.to)?, seq))
    };
    pool.take_sent().into_iter().filter_map(request).collect()
}

fn delivered(pool: &mut Pool) -> Vec<u64> {
    let time = |event: Event| if let Event::UserEvent(timed) = event { Some(timed.time.0) } else { None };
    pool.take_events().into_iter().filter_map(time).collect()
}

/// Joins a pool through two addresses. The first address fails, and the second may answer.
pub(super) fn join(rng: &mut Rng) -> CheckOutcome {
    let (timeout, every) = (millis(rng.between(1, 20) * 1_000), millis(90_000));
    let options = Options {
        push_pull_timeout: timeout,
        push_pull_interval: every,
        probe_interval: millis(1_000),
        ..pool::quiet()
    };
    let mut pool = Pool::new(options, 0, rng);
    let is_restored = rng.one_in(2);
    if is_restored {
        pool.gossip.restore(LamportTime(40), LamportTime(3));
    }
    pool.gossip.join(START, [1, US, 2, 1].map(address));
    pool.collect();
    let requests = take_requests(&mut pool);
    same!(RULE, requests.iter().map(|it| it.1).collect::<Vec<_>>(), vec![1, 2], "the receivers of a join");
    pool.gossip.handle_unreachable(START, address(1), "refused");
    pool.collect();
    let failed = |member, reason| Event::JoinFailed { address: address(member), reason };
    same!(RULE, pool.take_events(), vec![failed(1, JoinError::Unreachable("refused".to_owned()))], "a refused join");
    // Only a restored member knows that an event was fired after it first joined.
    pool.datagram(2, &[Message::Event(event(3, 1, 2)), Message::Event(event(4, 1, 2))]);
    let expected = if is_restored { (vec![4], 1) } else { (Vec::new(), 2) };
    same!(RULE, (delivered(&mut pool), pool.gossip.counters().events_dropped), expected, "the events during a join");
    let mut reply = pool::state(2, Some(requests[1].2), vec![pool::record(2, State::Alive)]);
    (reply.event_clock, reply.events) = (LamportTime(7), vec![event(5, 1, 2)]);
    if rng.one_in(3) {
        pool.wait(timeout * 2);
        pool.stream(2, &[Message::PushPull(reply)]);
        same!(RULE, pool.events, vec![(START + timeout, failed(2, JoinError::Silent))], "a silent join");
        pool.datagram(2, &[Message::Event(event(8, 1, 2))]);
        same!(RULE, (delivered(&mut pool), pool.gossip.counters().unexpected), (vec![8], 1), "the inputs after a join");
        return Ok(());
    }
    pool.wait(millis(1));
    let has_new_tags = rng.one_in(2);
    if has_new_tags {
        same!(RULE, pool.gossip.set_tags(pool.now, lictor_core::gossip::Tags::new()), Ok(()), "a change of tags");
    }
    pool.run_until(START + timeout - millis(1));
    pool.stream(2, &[Message::PushPull(reply)]);
    let (joined, last) = (pool.now, pool.events.last().map(|(_, event)| event.clone()));
    same!(RULE, last, Some(Event::JoinSucceeded { address: address(2) }), "the end of a join");
    let intent = pool.gossip.member("m0").and_then(Member::intent).map(|intent| (intent.kind, intent.time.0));
    let actual = (intent, pool.gossip.event_clock().0, pool.gossip.broadcasts().members.len());
    let expected = (Some((IntentKind::Stay, if is_restored { 41 } else { 1 })), 7, usize::from(has_new_tags));
    same!(RULE, actual, expected, "the state after a join");
    pool.datagram(2, &[Message::Event(event(7, 1, 2)), Message::Event(event(8, 1, 2))]);
    same!(RULE, delivered(&mut pool), if is_restored { vec![5, 7, 8] } else { vec![8] }, "the events after a join");
    pool.wait(every / 3);
    let next = take_requests(&mut pool);
    let is_soon = matches!(next[..], [(at, 2, _)] if at >= joined + millis(1_000));
    require!(is_soon, RULE, "a join at {joined} was followed by the exchanges {next:?}");
    Ok(())
}

/// Checks the intervals of the periodic exchanges with live members and with failed members.
pub(super) fn intervals(rng: &mut Rng) -> CheckOutcome {
    let interval = millis(rng.between(1, 60) * 1_000);
    let (mut pool, expected, receivers) = if rng.one_in(2) {
        let (live, factor) = *rng.pick(&[(2, 1), (32, 1), (33, 2), (64, 2), (65, 3), (129, 4)]);
        (
            Pool::new(Options { push_pull_interval: interval, ..pool::quiet() }, live - 1, rng),
            interval * factor,
            1..live,
        )
    } else {
        // An attempt is certain if there are as many failed members as live members.
        let states = [State::Alive, State::Dead, State::Dead, State::Left];
        let members = (1..).zip(states).map(|(member, state)| pool::record(member, state)).collect();
        (Pool::knowing(Options { reconnect_interval: interval, ..pool::quiet() }, members, rng), interval, 2..4)
    };
    pool.wait(expected * 5);
    let requests = take_requests(&mut pool);
    let is_regular = requests.len() >= 5
        && requests[0].0 < START + interval
        && requests.windows(2).all(|pair| pair[1].0 == pair[0].0 + expected)
        && requests.iter().all(|request| receivers.contains(&request.1));
    require!(is_regular && pool.events.is_empty(), RULE, "expected an exchange every {expected:?}: {requests:?}");
    Ok(())
}

/// Checks the limit on how many new members one packet may add. The test sends packets that announce a random number of
/// new members, sometimes more than the limit.
pub(super) fn newcomers(rng: &mut Rng) -> CheckOutcome {
    let (most, count) = (rng.between(1, 4) as usize, rng.between(1, 7) as usize);
    let mut pool = Pool::new(Options { max_newcomers: most, ..pool::quiet() }, 1, rng);
    let records =
        |first: usize, count: usize| (first..first + count).map(|it| pool::record(it, State::Alive)).collect();
    pool.datagram(1, &(10..10 + count).map(|member| pool::alive(member, 1)).collect::<Vec<_>>());
    // The sender of a push/pull message does not count against the limit.
    pool.stream(20, &[Message::PushPull(pool::state(20 + count, None, records(20, count + 1)))]);
    let live = 3 + 2 * count.min(most);
    let actual = (pool.gossip.live(), pool.gossip.counters().members_refused as usize);
    same!(RULE, actual, (live, 2 * count.saturating_sub(most)), "the live and refused members");
    let requests = take_requests(&mut pool);
    same!(RULE, requests.len(), usize::from(count > most), "the requests for more members");
    if let Some((_, from, seq)) = requests.first() {
        pool.stream(*from, &[Message::PushPull(pool::state(*from, Some(*seq), records(30, 20)))]);
        same!(RULE, pool.gossip.live(), (2 * live), "the live members after a reply");
    }
    pool.wait(pool.options.push_pull_timeout);
    pool.sent.clear();
    // A ping from an unknown member starts an exchange, up to a limit of eight concurrent exchanges.
    for from in [1, 100].into_iter().chain(100..110) {
        pool.datagram(from, &[pool::ping(1, from)]);
    }
    pool.stream(1, &[Message::PushPull(pool::state(1, None, records(200, 6)))]);
    let receivers: Vec<usize> = take_requests(&mut pool).iter().map(|request| request.1).collect();
    same!(RULE, receivers, (100..108).collect::<Vec<_>>(), "the exchanges with unknown members");
    Ok(())
}

/// Checks the default timings against those of Serf's LAN and WAN profiles.
pub(super) fn profiles(_: &mut Rng) -> CheckOutcome {
    let timings = |it: Options| {
        let times = [it.probe_interval, it.probe_timeout, it.gossip_interval, it.gossip_to_dead, it.push_pull_interval];
        let times = times.into_iter().chain([it.push_pull_timeout]).map(|time| time.as_millis());
        let hours = [it.reconnect_timeout, it.tombstone_timeout].map(|time| time.as_secs() / 3_600);
        (times.collect::<Vec<_>>(), hours, it.suspicion_mult, it.gossip_nodes, it.pool)
    };
    let lan = (vec![1_000, 500, 200, 30_000, 30_000, 10_000], [72, 24], 4, 3, "lan:dc1".to_owned());
    let wan = (vec![5_000, 3_000, 500, 60_000, 60_000, 30_000], [72, 24], 6, 4, "wan".to_owned());
    same!("gossip/defaults", [Options::default(), Options::wan()].map(timings), [lan, wan], "the default timings");
    Ok(())
}

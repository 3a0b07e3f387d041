//! Checks push/pull exchanges: joins, the periodic exchanges, reconnection and the limit on new members.

use lictor_core::gossip::member::IntentKind;
use lictor_core::gossip::message::Message;
use lictor_core::gossip::{Event, JoinError, Member, Options, State};
use lictor_core::id::LamportTime;
use lictor_core::rng::Rng;
use lictor_core::time::Instant;

use super::broadcasts::event;
use super::rig::{self, Rig, START, US, address, ms};
use super::{CheckOutcome, RngExt as _, holds, same};

const RULE: &str = "gossip/exchanges";

/// Takes the sent packets, and returns the time, the receiver and the sequence number of each push/pull request.
pub(super) fn take_requests(rig: &mut Rig) -> Vec<(Instant, usize, u64)> {
    let request = |sent: rig::Sent| {
        let seq = sent.state().filter(|state| !state.is_reply)?.seq;
        Some((sent.at, (0..1_000).find(|member| address(*member) == sent.to)?, seq))
    };
    rig.take_sent().into_iter().filter_map(request).collect()
}

fn delivered(rig: &mut Rig) -> Vec<u64> {
    let time = |event: Event| if let Event::UserEvent(timed) = event { Some(timed.time.0) } else { None };
    rig.take_events().into_iter().filter_map(time).collect()
}

/// Joins a pool through two addresses. The first address fails, and the second may answer.
pub(super) fn join(rng: &mut Rng) -> CheckOutcome {
    let (timeout, every) = (ms(rng.between(1, 20) * 1_000), ms(90_000));
    let options =
        Options { push_pull_timeout: timeout, push_pull_interval: every, probe_interval: ms(1_000), ..rig::quiet() };
    let mut rig = Rig::new(options, 0, rng);
    let is_restored = rng.one_in(2);
    if is_restored {
        rig.gossip.restore(LamportTime(40), LamportTime(3));
    }
    rig.gossip.join(START, [1, US, 2, 1].map(address));
    rig.collect();
    let requests = take_requests(&mut rig);
    same(RULE, "the receivers of a join", &requests.iter().map(|it| it.1).collect(), &vec![1, 2])?;
    rig.gossip.handle_unreachable(START, address(1), "refused");
    rig.collect();
    let failed = |member, reason| Event::JoinFailed { address: address(member), reason };
    same(RULE, "a refused join", &rig.take_events(), &vec![failed(1, JoinError::Unreachable("refused".to_owned()))])?;
    // Only a restored member knows that an event was fired after it first joined.
    rig.datagram(2, &[Message::Event(event(3, 1, 2)), Message::Event(event(4, 1, 2))]);
    let expected = if is_restored { (vec![4], 1) } else { (Vec::new(), 2) };
    same(RULE, "the events during a join", &(delivered(&mut rig), rig.gossip.counters().events_dropped), &expected)?;
    let mut reply = rig::state(2, Some(requests[1].2), vec![rig::record(2, State::Alive)]);
    (reply.event_clock, reply.events) = (LamportTime(7), vec![event(5, 1, 2)]);
    if rng.one_in(3) {
        rig.wait(timeout * 2);
        rig.stream(2, &[Message::PushPull(reply)]);
        same(RULE, "a silent join", &rig.events, &vec![(START + timeout, failed(2, JoinError::Silent))])?;
        rig.datagram(2, &[Message::Event(event(8, 1, 2))]);
        return same(
            RULE,
            "the inputs after a join",
            &(delivered(&mut rig), rig.gossip.counters().unexpected),
            &(vec![8], 1),
        );
    }
    rig.wait(ms(1));
    let has_new_tags = rng.one_in(2);
    if has_new_tags {
        same(RULE, "a change of tags", &rig.gossip.set_tags(rig.now, lictor_core::gossip::Tags::new()), &Ok(()))?;
    }
    rig.run_until(START + timeout - ms(1));
    rig.stream(2, &[Message::PushPull(reply)]);
    let (joined, last) = (rig.now, rig.events.last().map(|(_, event)| event.clone()));
    same(RULE, "the end of a join", &last, &Some(Event::JoinSucceeded { address: address(2) }))?;
    let intent = rig.gossip.member("m0").and_then(Member::intent).map(|intent| (intent.kind, intent.time.0));
    let actual = (intent, rig.gossip.event_clock().0, rig.gossip.broadcasts().members.len());
    let expected = (Some((IntentKind::Stay, if is_restored { 41 } else { 1 })), 7, usize::from(has_new_tags));
    same(RULE, "the state after a join", &actual, &expected)?;
    rig.datagram(2, &[Message::Event(event(7, 1, 2)), Message::Event(event(8, 1, 2))]);
    same(RULE, "the events after a join", &delivered(&mut rig), &if is_restored { vec![5, 7, 8] } else { vec![8] })?;
    rig.wait(every / 3);
    let next = take_requests(&mut rig);
    let is_soon = matches!(next[..], [(at, 2, _)] if at >= joined + ms(1_000));
    holds(RULE, is_soon, format_args!("a join at {joined} was followed by the exchanges {next:?}"))
}

/// Checks the intervals of the periodic exchanges with live members and with failed members.
pub(super) fn intervals(rng: &mut Rng) -> CheckOutcome {
    let interval = ms(rng.between(1, 60) * 1_000);
    let (mut rig, expected, receivers) = if rng.one_in(2) {
        let (live, factor) = *rng.pick(&[(2, 1), (32, 1), (33, 2), (64, 2), (65, 3), (129, 4)]);
        (Rig::new(Options { push_pull_interval: interval, ..rig::quiet() }, live - 1, rng), interval * factor, 1..live)
    } else {
        // An attempt is certain if there are as many failed members as live members.
        let states = [State::Alive, State::Dead, State::Dead, State::Left];
        let members = (1..).zip(states).map(|(member, state)| rig::record(member, state)).collect();
        (Rig::knowing(Options { reconnect_interval: interval, ..rig::quiet() }, members, rng), interval, 2..4)
    };
    rig.wait(expected * 5);
    let requests = take_requests(&mut rig);
    let is_regular = requests.len() >= 5
        && requests[0].0 < START + interval
        && requests.windows(2).all(|pair| pair[1].0 == pair[0].0 + expected)
        && requests.iter().all(|request| receivers.contains(&request.1));
    holds(
        RULE,
        is_regular && rig.events.is_empty(),
        format_args!("expected an exchange every {expected:?}: {requests:?}"),
    )
}

/// Checks the limit on how many new members one packet may add. The test sends packets that announce a random number of
/// new members, sometimes more than the limit.
pub(super) fn newcomers(rng: &mut Rng) -> CheckOutcome {
    let (most, count) = (rng.between(1, 4) as usize, rng.between(1, 7) as usize);
    let mut rig = Rig::new(Options { max_newcomers: most, ..rig::quiet() }, 1, rng);
    let records = |first: usize, count: usize| (first..first + count).map(|it| rig::record(it, State::Alive)).collect();
    rig.datagram(1, &(10..10 + count).map(|member| rig::alive(member, 1)).collect::<Vec<_>>());
    // The sender of a push/pull message does not count against the limit.
    rig.stream(20, &[Message::PushPull(rig::state(20 + count, None, records(20, count + 1)))]);
    let live = 3 + 2 * count.min(most);
    let actual = (rig.gossip.live(), rig.gossip.counters().members_refused as usize);
    same(RULE, "the live and refused members", &actual, &(live, 2 * count.saturating_sub(most)))?;
    let requests = take_requests(&mut rig);
    same(RULE, "the requests for more members", &requests.len(), &usize::from(count > most))?;
    if let Some((_, from, seq)) = requests.first() {
        rig.stream(*from, &[Message::PushPull(rig::state(*from, Some(*seq), records(30, 20)))]);
        same(RULE, "the live members after a reply", &rig.gossip.live(), &(2 * live))?;
    }
    rig.wait(rig.options.push_pull_timeout);
    rig.sent.clear();
    // A ping from an unknown member starts an exchange, up to a limit of eight concurrent exchanges.
    for from in [1, 100].into_iter().chain(100..110) {
        rig.datagram(from, &[rig::ping(1, from)]);
    }
    rig.stream(1, &[Message::PushPull(rig::state(1, None, records(200, 6)))]);
    let receivers: Vec<usize> = take_requests(&mut rig).iter().map(|request| request.1).collect();
    same(RULE, "the exchanges with unknown members", &receivers, &(100..108).collect())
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
    same("gossip/defaults", "the default timings", &[Options::default(), Options::wan()].map(timings), &[lan, wan])
}

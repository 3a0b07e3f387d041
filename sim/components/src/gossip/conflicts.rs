//! Checks the outcome of conflicts about a name or an ID against the table in the gossip documentation.

use lictor_core::gossip::message::{Message, Record};
use lictor_core::gossip::{Event, Name, Options, State};
use lictor_core::id::Incarnation;
use lictor_core::rng::Rng;

use super::exchanges::take_requests;
use crate::harness::pool::{self, Pool, US, address, millis, name};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "gossip/conflicts";
/// The host number of the rival, a member that claims the same name or ID as the member under test.
const RIVAL: usize = 77;

/// Causes a name conflict by announcing `rival` to the member under test. The member must start a vote on who owns the
/// name. Returns the vote's sequence number.
fn start_vote(pool: &mut Pool, rival: &Record, is_joining: bool) -> Result<u64, String> {
    let peers = pool.gossip.live() - 1;
    if is_joining {
        pool.gossip.join(pool.now, [address(RIVAL)]);
        pool.collect();
        let seq = take_requests(pool).first().map(|request| request.2);
        pool.stream(RIVAL, &[Message::PushPull(pool::state(RIVAL, seq, vec![rival.clone()]))]);
        pool.events.retain(|(_, event)| !matches!(event, Event::JoinSucceeded { .. }));
    } else {
        let Record { name, incarnation, profile, .. } = rival.clone();
        pool.datagram(1, &[Message::Alive { name, incarnation, profile }]);
    }
    pool.wait(millis(0));
    let sent: Vec<_> =
        pool.take_sent().into_iter().map(|mut it| (it.to, it.is_stream, it.messages.swap_remove(0))).collect();
    let seq = if let Some((.., Message::Ping { seq, .. })) = sent.last() { *seq } else { 0 };
    let ping = Message::Ping { seq, target: rival.name.clone(), from: name(US), reply_to: address(US) };
    let ask = |peer| (address(peer), false, Message::WhoIs { seq, name: rival.name.clone() });
    let mut expected: Vec<_> = (1..=peers).map(ask).collect();
    expected.extend([(address(RIVAL), false, ping.clone()), (address(RIVAL), true, ping)]);
    let mut sent = sent;
    sent.sort_by_key(|(to, is_stream, _)| (*to, *is_stream));
    {
        same!(RULE, sent, expected, "the requests of a vote");
        Ok(())
    }
    .map(|()| seq)
}

/// Tests the vote that resolves an identity conflict. A rival claims a member's name, its ID, or both.
pub(super) fn vote(rng: &mut Rng) -> CheckOutcome {
    let peers = rng.below(6) as usize;
    let mut pool = Pool::new(Options { probe_interval: millis(1_000), ..pool::quiet() }, peers, rng);
    let age = *rng.pick(&[0, 0, 57_999, 58_000, 60_000]);
    pool.wait(millis(age));
    let (rival_name, id) = *rng.pick(&[("m0", "other"), ("m0", "id0"), ("m0", "id0"), ("a", "id0"), ("z", "id0")]);
    let (has_our_name, mut incarnation) = (rival_name == "m0", rng.between(1, 5));
    let is_our_run = has_our_name && id == "id0";
    let (profile, is_joining) = (pool::profile(RIVAL, id), peers == 0 && rng.one_in(2));
    let rival = Record {
        name: Name::from(rival_name),
        incarnation: Incarnation(incarnation),
        profile,
        ..pool::record(US, State::Alive)
    };
    let (began, seq) = (pool.now, start_vote(&mut pool, &rival, is_joining)?);
    let (known, claimed) = (address(US), address(RIVAL));
    let conflict = Event::Conflict { name: name(US), known, claimed };
    let id_conflict = Event::IdConflict { known: name(US), at: known, claimed_by: rival.name.clone(), claimed };
    let expected = (!is_our_run).then(|| if has_our_name { conflict.clone() } else { id_conflict });
    same!(RULE, pool.take_events(), expected.into_iter().collect::<Vec<_>>(), "the report of a conflict");
    same!(RULE, pool.gossip.is_contested(), (peers == 0 || age < 60_000), "whether the member is contested");

    let mut for_rival = 0;
    for peer in 1..=peers + 1 {
        let (vote, is_stale) =
            (*rng.pick(&[Some(claimed), Some(claimed), Some(claimed), Some(known), None]), rng.one_in(8));
        pool.datagram(peer, &[Message::Known { seq: seq + u64::from(is_stale), address: vote }]);
        for_rival += usize::from(vote == Some(claimed) && !is_stale && peer <= peers);
    }
    if is_our_run && rng.one_in(2) {
        // A claim about the previous run waits for the vote. A second rival starts no vote.
        incarnation += 2;
        let (name, incarnation) = (name(US), Incarnation(incarnation));
        let claim = match rng.below(2) {
            0 => Message::Left { name: name.clone(), incarnation },
            _ => Message::Alive { name: name.clone(), incarnation, profile: rival.profile.clone() },
        };
        let second = Message::Alive { name, incarnation: Incarnation(50), profile: pool::profile(RIVAL + 1, id) };
        pool.datagram(1, &[claim, second]);
    }
    let (mut lasts, reaction) = (2_000, rng.below(6));
    let (answers, is_ourselves) = (reaction < 3, reaction == 3);
    let own_ping = |seq, from| Message::Ping { seq, target: name(US), from: name(from), reply_to: known };
    pool.stream(US, &[own_ping(seq + 1, US), own_ping(seq, 1)]);
    pool.gossip.handle_unreachable(pool.now, address(RIVAL + 1), "refused");
    if answers {
        pool.datagram(RIVAL, &[Message::Ack { seq, coordinate: None }]);
    } else if is_ourselves {
        pool.stream(US, &[own_ping(seq, US)]);
    } else if reaction == 4 {
        pool.gossip.handle_unreachable(pool.now, claimed, "refused");
        lasts = if is_our_run { 500 } else { lasts };
    }
    let own = |pool: &Pool| pool.gossip.member("m0").map_or(0, |us| us.incarnation.0);
    let takes_over = is_our_run && (is_ourselves || !answers && (peers == 0 || age + lasts < 60_000));
    pool.wait(millis(lasts - 1));
    same!(
        RULE,
        own(&pool),
        if takes_over && is_ourselves { incarnation + 1 } else { 1 },
        "the incarnation during a vote"
    );
    pool.wait(millis(1));
    let is_outvoted =
        if peers == 0 { is_joining } else { 2 * for_rival > peers || 2 * for_rival == peers && rival_name == "a" };
    let is_lost = answers && is_outvoted;
    let expected = match (is_lost, has_our_name) {
        (true, true) => Some(Event::NameLost { holder: claimed }),
        (true, false) => Some(Event::IdLost { holder: rival.name, at: claimed }),
        (false, _) => (is_our_run && !takes_over).then_some(conflict),
    };
    let actual = (pool.take_events(), own(&pool), pool.gossip.is_contested(), pool.gossip.poll_timeout().is_none());
    let expected = (expected.into_iter().collect(), if takes_over { incarnation + 1 } else { 1 }, is_lost, is_lost);
    same!(RULE, actual, expected, "the result of {for_rival} of {peers} votes for {rival_name}");
    pool.wait(millis(6_000));
    let rechecks: Vec<_> = take_requests(&mut pool).iter().map(|request| request.0.since(began)).collect();
    same!(RULE, rechecks, vec![millis(5_000); usize::from(peers > 0 && !is_lost)], "the exchanges after a vote");
    Ok(())
}

/// Checks that at most one live member holds an ID. The test announces a new member that reuses an existing member's
/// ID.
pub(super) fn duplicate_id(rng: &mut Rng) -> CheckOutcome {
    let mut pool = Pool::new(pool::quiet(), 2, rng);
    let (fate, at) = (rng.below(4), *rng.pick(&[2, 3, 3]));
    let first = Incarnation(1);
    match fate {
        0 => pool.datagram(1, &[Message::Dead { name: name(2), incarnation: first, from: name(1) }]),
        1 => pool.datagram(
            1,
            &[Message::Alive { name: name(2), incarnation: Incarnation(2), profile: pool::profile(2, "new") }],
        ),
        _ => {}
    }
    pool.events.clear();
    let copy = Message::Alive { name: name(3), incarnation: first, profile: pool::profile(at, "id2") };
    pool.datagram(1, &[copy.clone(), copy]);
    let is_refused = fate > 1 && at == 3;
    let holder = |pool: &Pool| pool.gossip.member_with_id("id2").map(|member| member.name.clone());
    same!(RULE, holder(&pool), Some(name(if is_refused { 2 } else { 3 })), "the holder of an ID");
    let conflict = Event::IdConflict { known: name(2), at: address(2), claimed_by: name(3), claimed: address(3) };
    let joined = pool.gossip.member("m3").cloned().map(Event::Joined);
    same!(RULE, pool.take_events(), vec![joined.filter(|_| !is_refused).unwrap_or(conflict)], "the events of a copy");
    if fate == 0 && at == 3 {
        // A suspicion with a higher incarnation would revive the former holder.
        let incarnation = rng.between(1, 2);
        pool.datagram(1, &[Message::Suspect { name: name(2), incarnation: Incarnation(incarnation), from: name(1) }]);
        same!(
            RULE,
            (pool.gossip.live(), pool.take_events().len() as u64),
            (3, incarnation - 1),
            "the return of a former holder"
        );
        pool.gossip.force_leave(pool.now, "m2", true);
        same!(RULE, holder(&pool), Some(name(3)), "the holder after a removal");
    }
    pool.sent.clear();
    pool.datagram(1, &[Message::WhoIs { seq: 4, name: name(2) }]);
    let answers: Vec<_> =
        pool.take_sent().into_iter().map(|mut sent| (sent.to, sent.messages.swap_remove(0))).collect();
    same!(
        RULE,
        answers,
        vec![(address(1), Message::Known { seq: 4, address: (fate != 0).then(|| address(2)) })],
        "a vote"
    );
    Ok(())
}

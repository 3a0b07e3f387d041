//! Checks the outcome of conflicts about a name or an ID against the table in the gossip documentation.

use lictor_core::gossip::message::{Message, Record};
use lictor_core::gossip::{Event, Name, Options, State};
use lictor_core::id::Incarnation;
use lictor_core::rng::Rng;

use super::exchanges::take_requests;
use super::rig::{self, Rig, US, address, ms, name};
use super::{CheckOutcome, RngExt as _, same};

const RULE: &str = "gossip/conflicts";
/// The host number of the rival, a member that claims the same name or ID as the member under test.
const RIVAL: usize = 77;

/// Causes a name conflict by announcing `rival` to the member under test. The member must start a vote on who owns the
/// name. Returns the vote's sequence number.
fn start_vote(rig: &mut Rig, rival: &Record, is_joining: bool) -> Result<u64, String> {
    let peers = rig.gossip.live() - 1;
    if is_joining {
        rig.gossip.join(rig.now, [address(RIVAL)]);
        rig.collect();
        let seq = take_requests(rig).first().map(|request| request.2);
        rig.stream(RIVAL, &[Message::PushPull(rig::state(RIVAL, seq, vec![rival.clone()]))]);
        rig.events.retain(|(_, event)| !matches!(event, Event::JoinSucceeded { .. }));
    } else {
        let Record { name, incarnation, profile, .. } = rival.clone();
        rig.datagram(1, &[Message::Alive { name, incarnation, profile }]);
    }
    rig.wait(ms(0));
    let sent: Vec<_> =
        rig.take_sent().into_iter().map(|mut it| (it.to, it.is_stream, it.messages.swap_remove(0))).collect();
    let seq = if let Some((.., Message::Ping { seq, .. })) = sent.last() { *seq } else { 0 };
    let ping = Message::Ping { seq, target: rival.name.clone(), from: name(US), reply_to: address(US) };
    let ask = |peer| (address(peer), false, Message::WhoIs { seq, name: rival.name.clone() });
    let mut expected: Vec<_> = (1..=peers).map(ask).collect();
    expected.extend([(address(RIVAL), false, ping.clone()), (address(RIVAL), true, ping)]);
    let mut sent = sent;
    sent.sort_by_key(|(to, is_stream, _)| (*to, *is_stream));
    same(RULE, "the requests of a vote", &sent, &expected).map(|()| seq)
}

/// Tests the vote that resolves an identity conflict. A rival claims a member's name, its ID, or both.
pub(super) fn vote(rng: &mut Rng) -> CheckOutcome {
    let peers = rng.below(6) as usize;
    let mut rig = Rig::new(Options { probe_interval: ms(1_000), ..rig::quiet() }, peers, rng);
    let age = *rng.pick(&[0, 0, 57_999, 58_000, 60_000]);
    rig.wait(ms(age));
    let (rival_name, id) = *rng.pick(&[("m0", "other"), ("m0", "id0"), ("m0", "id0"), ("a", "id0"), ("z", "id0")]);
    let (has_our_name, mut incarnation) = (rival_name == "m0", rng.between(1, 5));
    let is_our_run = has_our_name && id == "id0";
    let (profile, is_joining) = (rig::profile(RIVAL, id), peers == 0 && rng.one_in(2));
    let rival = Record {
        name: Name::from(rival_name),
        incarnation: Incarnation(incarnation),
        profile,
        ..rig::record(US, State::Alive)
    };
    let (began, seq) = (rig.now, start_vote(&mut rig, &rival, is_joining)?);
    let (known, claimed) = (address(US), address(RIVAL));
    let conflict = Event::Conflict { name: name(US), known, claimed };
    let id_conflict = Event::IdConflict { known: name(US), at: known, claimed_by: rival.name.clone(), claimed };
    let expected = (!is_our_run).then(|| if has_our_name { conflict.clone() } else { id_conflict });
    same(RULE, "the report of a conflict", &rig.take_events(), &expected.into_iter().collect())?;
    same(RULE, "whether the member is contested", &rig.gossip.is_contested(), &(peers == 0 || age < 60_000))?;

    let mut for_rival = 0;
    for peer in 1..=peers + 1 {
        let (vote, is_stale) =
            (*rng.pick(&[Some(claimed), Some(claimed), Some(claimed), Some(known), None]), rng.one_in(8));
        rig.datagram(peer, &[Message::Known { seq: seq + u64::from(is_stale), address: vote }]);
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
        let second = Message::Alive { name, incarnation: Incarnation(50), profile: rig::profile(RIVAL + 1, id) };
        rig.datagram(1, &[claim, second]);
    }
    let (mut lasts, reaction) = (2_000, rng.below(6));
    let (answers, is_ourselves) = (reaction < 3, reaction == 3);
    let own_ping = |seq, from| Message::Ping { seq, target: name(US), from: name(from), reply_to: known };
    rig.stream(US, &[own_ping(seq + 1, US), own_ping(seq, 1)]);
    rig.gossip.handle_unreachable(rig.now, address(RIVAL + 1), "refused");
    if answers {
        rig.datagram(RIVAL, &[Message::Ack { seq, coordinate: None }]);
    } else if is_ourselves {
        rig.stream(US, &[own_ping(seq, US)]);
    } else if reaction == 4 {
        rig.gossip.handle_unreachable(rig.now, claimed, "refused");
        lasts = if is_our_run { 500 } else { lasts };
    }
    let own = |rig: &Rig| rig.gossip.member("m0").map_or(0, |us| us.incarnation.0);
    let takes_over = is_our_run && (is_ourselves || !answers && (peers == 0 || age + lasts < 60_000));
    rig.wait(ms(lasts - 1));
    same(
        RULE,
        "the incarnation during a vote",
        &own(&rig),
        &if takes_over && is_ourselves { incarnation + 1 } else { 1 },
    )?;
    rig.wait(ms(1));
    let is_outvoted =
        if peers == 0 { is_joining } else { 2 * for_rival > peers || 2 * for_rival == peers && rival_name == "a" };
    let is_lost = answers && is_outvoted;
    let expected = match (is_lost, has_our_name) {
        (true, true) => Some(Event::NameLost { holder: claimed }),
        (true, false) => Some(Event::IdLost { holder: rival.name, at: claimed }),
        (false, _) => (is_our_run && !takes_over).then_some(conflict),
    };
    let actual = (rig.take_events(), own(&rig), rig.gossip.is_contested(), rig.gossip.poll_timeout().is_none());
    let expected = (expected.into_iter().collect(), if takes_over { incarnation + 1 } else { 1 }, is_lost, is_lost);
    same(RULE, format_args!("the result of {for_rival} of {peers} votes for {rival_name}"), &actual, &expected)?;
    rig.wait(ms(6_000));
    let rechecks: Vec<_> = take_requests(&mut rig).iter().map(|request| request.0.since(began)).collect();
    same(RULE, "the exchanges after a vote", &rechecks, &vec![ms(5_000); usize::from(peers > 0 && !is_lost)])
}

/// Checks that at most one live member holds an ID. The test announces a new member that reuses an existing member's
/// ID.
pub(super) fn duplicate_id(rng: &mut Rng) -> CheckOutcome {
    let mut rig = Rig::new(rig::quiet(), 2, rng);
    let (fate, at) = (rng.below(4), *rng.pick(&[2, 3, 3]));
    let first = Incarnation(1);
    match fate {
        0 => rig.datagram(1, &[Message::Dead { name: name(2), incarnation: first, from: name(1) }]),
        1 => rig.datagram(
            1,
            &[Message::Alive { name: name(2), incarnation: Incarnation(2), profile: rig::profile(2, "new") }],
        ),
        _ => {}
    }
    rig.events.clear();
    let copy = Message::Alive { name: name(3), incarnation: first, profile: rig::profile(at, "id2") };
    rig.datagram(1, &[copy.clone(), copy]);
    let is_refused = fate > 1 && at == 3;
    let holder = |rig: &Rig| rig.gossip.member_with_id("id2").map(|member| member.name.clone());
    same(RULE, "the holder of an ID", &holder(&rig), &Some(name(if is_refused { 2 } else { 3 })))?;
    let conflict = Event::IdConflict { known: name(2), at: address(2), claimed_by: name(3), claimed: address(3) };
    let joined = rig.gossip.member("m3").cloned().map(Event::Joined);
    same(RULE, "the events of a copy", &rig.take_events(), &vec![joined.filter(|_| !is_refused).unwrap_or(conflict)])?;
    if fate == 0 && at == 3 {
        // A suspicion with a higher incarnation would revive the former holder.
        let incarnation = rng.between(1, 2);
        rig.datagram(1, &[Message::Suspect { name: name(2), incarnation: Incarnation(incarnation), from: name(1) }]);
        same(
            RULE,
            "the return of a former holder",
            &(rig.gossip.live(), rig.take_events().len() as u64),
            &(3, incarnation - 1),
        )?;
        rig.gossip.force_leave(rig.now, "m2", true);
        same(RULE, "the holder after a removal", &holder(&rig), &Some(name(3)))?;
    }
    rig.sent.clear();
    rig.datagram(1, &[Message::WhoIs { seq: 4, name: name(2) }]);
    let answers: Vec<_> = rig.take_sent().into_iter().map(|mut sent| (sent.to, sent.messages.swap_remove(0))).collect();
    same(
        RULE,
        "a vote",
        &answers,
        &vec![(address(1), Message::Known { seq: 4, address: (fate != 0).then(|| address(2)) })],
    )
}

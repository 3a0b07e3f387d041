//! Sends random claims and intents to a member, and compares the member with the model after each input.

use std::sync::Arc;

use lictor_core::gossip::member::{Intent, IntentKind};
use lictor_core::gossip::message::{Message, Record};
use lictor_core::gossip::{Event, Name, Options, State, Tags};
use lictor_core::id::{Incarnation, LamportTime};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::member_list::{FREE, MemberList, STEP, message_of};
use super::rig::{self, Rig, US, name};
use super::{CheckOutcome, RngExt as _, same};

/// The member that sends the packets. It is always alive.
const SENDER: usize = 1;
const RULE: &str = "gossip/member-list";

fn describe(event: &Event) -> String {
    match event {
        Event::Joined(member) => format!("joined {}", member.name),
        Event::Updated(member) => format!("updated {}", member.name),
        Event::Failed(member) => format!("failed {}", member.name),
        Event::Left(member) => format!("left {}", member.name),
        Event::Reaped(member) => format!("reaped {}", member.name),
        Event::Suspected { name, from } => format!("suspected {name} {from}"),
        Event::Refuted { incarnation } => format!("refuted {incarnation}"),
        Event::Conflict { name, known, claimed } => format!("conflict {name} {known} {claimed}"),
        other => format!("{other:?}"),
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

fn draw_record(rng: &mut Rng, model: &MemberList) -> Record {
    let member = *rng.pick(&[US, 2, 2, 2, 3, 3, 4]);
    let state = *rng.pick(&[State::Alive, State::Alive, State::Suspect, State::Suspect, State::Dead, State::Left]);
    let mut record = rig::record(member, state);
    let known = model.members.get(&record.name).map_or(1, |entry| entry.record.incarnation.0);
    record.incarnation = Incarnation(near(rng, known, true));
    if rng.one_in(3) {
        record.profile = rig::profile(member, rng.pick(&[String::new(), format!("other{member}")]).as_str());
    }
    if member != US && rng.one_in(4) {
        record.profile.address.set_port(9);
    }
    if member != US && rng.one_in(6) {
        record.name = Name::from(format!("M{member}").as_str());
    }
    record.age = model.options.reap_interval * rng.below(5) as u32;
    let kind = *rng.pick(&[IntentKind::Stay, IntentKind::Leave, IntentKind::Leave, IntentKind::Forget]);
    let (time, incarnation) = (LamportTime(near(rng, model.clock, false)), Incarnation(near(rng, known, false)));
    record.intent = Some(Intent { time, kind, incarnation });
    record
}

/// Gives one random input to both the member and the model. Returns a description of the input.
fn give_input(rng: &mut Rng, rig: &mut Rig, model: &mut MemberList) -> Result<String, String> {
    let (mut record, from) = (draw_record(rng, model), name(*rng.pick(&[SENDER, 5, 6, 7])));
    Ok(match (rng.below(14), record.intent) {
        (0..6, _) => {
            let message = message_of(&record, &from);
            rig.datagram(SENDER, std::slice::from_ref(&message));
            let accuses_us = record.name == name(US) && matches!(record.state, State::Suspect | State::Dead);
            let has_profile = record.state == State::Alive;
            model.claim(record, has_profile, &from);
            if accuses_us && from == name(SENDER) {
                // The accuser gets a direct answer, even if the accusation is outdated.
                let answer = vec![message_of(&model.members[&name(US)].record, &from)];
                same(RULE, "the answer to an accuser", &rig.take_sent(), &vec![rig.packet(SENDER, false, answer)])?;
                model.broadcasts[0] = None;
            }
            message.to_string()
        }
        (6 | 7, Some(mut intent)) => {
            intent.time.0 = near(rng, model.clock, true);
            let message = Message::Intent { name: record.name.clone(), intent };
            rig.datagram(SENDER, std::slice::from_ref(&message));
            model.intent(&record.name, intent);
            message.to_string()
        }
        (8, _) => {
            let forget = rng.one_in(2);
            let known = model.members.get(&record.name).filter(|_| record.name != name(US)).cloned();
            let is_known = rig.gossip.force_leave(rig.now, record.name.as_str(), forget);
            same(RULE, "the result of a forced leave", &is_known, &known.is_some())?;
            if let Some(entry) = known.filter(|entry| forget || entry.status().to_string() != "left") {
                let kind = if forget { IntentKind::Forget } else { IntentKind::Leave };
                let intent = Intent { time: LamportTime(model.clock + 1), kind, incarnation: entry.record.incarnation };
                model.intent(&record.name, intent);
            }
            format!("a forced leave of {}", record.name)
        }
        (9..12, _) => {
            record.intent = record.intent.filter(|_| rng.one_in(2));
            let mut reply = rig::state(US, Some(0), model.members.values().map(|it| it.record.clone()).collect());
            reply.clock.0 = model.clock;
            let mut request = rig::state(SENDER, None, vec![record.clone()]);
            request.clock.0 = near(rng, model.clock, false);
            model.clock = model.clock.max(request.clock.0);
            rig.stream(SENDER, &[Message::PushPull(request)]);
            let expected = vec![rig.packet(SENDER, true, vec![Message::PushPull(reply)])];
            same(RULE, "the reply to a push/pull request", &rig.take_sent(), &expected)?;
            model.pull(&record, &name(SENDER));
            format!("{record:?}")
        }
        _ if rng.one_in(6) => {
            let tags = rig::profile(US, if rng.one_in(2) { "id0" } else { "other0" }).tags;
            same(RULE, "a change of tags", &rig.gossip.set_tags(rig.now, Tags::clone(&tags)), &Ok(()))?;
            if let Some(us) = model.members.get_mut(&name(US)).filter(|us| us.record.profile.tags != tags) {
                us.record.profile.tags = Arc::clone(&tags);
                us.record.incarnation.0 += 1;
                model.broadcasts[0] = Some(message_of(&us.record, &from));
            }
            "a change of tags".to_owned()
        }
        _ => {
            rig.wait(model.options.reap_interval);
            model.reap();
            "a pause".to_owned()
        }
    })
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
        ..rig::quiet()
    };
    let mut rig = Rig::new(options.clone(), 1, rng);
    let mut model = MemberList::new(options, [US, SENDER].into_iter().map(|it| rig::record(it, State::Alive)));
    for _ in 0..60 {
        let input = give_input(rng, &mut rig, &mut model)?;
        // The ack carries all queued broadcasts, and each broadcast is sent only once.
        rig.datagram(SENDER, &[rig::ping(1, SENDER)]);
        let broadcasts: Vec<Message> = rig.take_sent().into_iter().flat_map(|sent| sent.messages).skip(1).collect();
        let expected = std::mem::take(&mut model.broadcasts).into_iter().flatten().collect();
        same(RULE, format_args!("the broadcasts after {input}"), &broadcasts, &expected)?;
        let events: Vec<String> = rig.take_events().iter().map(|event| describe(event).to_lowercase()).collect();
        let expected = model.events.drain(..).map(|event| event.to_lowercase()).collect();
        same(RULE, format_args!("the events after {input}"), &events, &expected)?;
        let gossip = &rig.gossip;
        gossip.assert_invariants();
        let members = gossip.members().map(|it| {
            (it.name.as_str(), it.incarnation, it.state, it.status(), it.profile(), it.intent(), it.age(rig.now))
        });
        let expected = model.members.values().map(|entry| {
            let it = &entry.record;
            (it.name.as_str(), it.incarnation, it.state, entry.status(), it.profile.clone(), it.intent, it.age)
        });
        same(RULE, format_args!("the members after {input}"), &members.collect::<Vec<_>>(), &expected.collect())?;
        let totals = (gossip.live(), gossip.clock().0, gossip.health(), gossip.counters());
        let expected = (model.live(), model.clock, model.health, model.counters);
        same(RULE, format_args!("the totals after {input}"), &totals, &expected)?;
    }
    Ok(())
}

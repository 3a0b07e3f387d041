//! Tests the limits on untrusted gossip messages. A member must be able to refute any false claim about itself, and
//! fake members must not fill the pool.

use std::sync::Arc;

use lictor_base::id::{Incarnation, LamportTime};
use lictor_base::time::Duration;
use lictor_gossip::member::{Intent, IntentKind};
use lictor_gossip::message::{Message, PushPull, Record};
use lictor_gossip::{Event, Name, Profile, State, packet};
use lictor_test_require::sweep;

use crate::pool::{Pool, address};
use crate::seconds;

#[test]
fn huge_incarnations_do_not_expel_a_member_permanently() {
    let (name, from) = (Name::from("n2"), Name::from("n3"));
    for incarnation in [1 << 62, (1 << 62) + (1 << 20), (1 << 62) + (1 << 21), u64::MAX - 1, u64::MAX].map(Incarnation)
    {
        let intent = |kind| Intent { time: LamportTime(incarnation.0), kind, incarnation };
        let claims = [
            Message::Left { name: name.clone(), incarnation },
            Message::Dead { name: name.clone(), incarnation, from: from.clone() },
            Message::Suspect { name: name.clone(), incarnation, from: from.clone() },
            Message::Intent { name: name.clone(), intent: intent(IntentKind::Leave) },
            Message::Intent { name: name.clone(), intent: intent(IntentKind::Forget) },
        ];
        for claim in claims {
            let mut pool = Pool::joined(9, 5);
            for _ in 0..3 {
                pool.inject("n1", &claim);
                pool.inject("n4", &claim);
                pool.run(seconds(1));
            }
            pool.run_until(seconds(60), Pool::agree);
            pool.run(seconds(60));
            assert!(pool.agree(), "{claim}: {}", pool.views());
            pool.clear_events();
            pool.fire("n2", "deploy");
            pool.run(seconds(5));
            assert_eq!(pool.count(|event| matches!(event, Event::UserEvent(_))), 5, "{claim}");
        }
    }
}

/// Returns a push/pull request that lists `count` fake members.
fn fake_members_request(pool: &Pool, count: usize, state: State) -> Vec<u8> {
    let record = |n: usize| Record {
        name: Name::from(format!("ghost{n}").as_str()),
        incarnation: Incarnation(1),
        state,
        profile: Profile { address: address(1000 + n), tags: Arc::default() },
        age: Duration::ZERO,
        intent: None,
    };
    let message = Message::PushPull(Box::new(PushPull {
        seq: 1,
        is_reply: false,
        from: Name::from("ghost0"),
        reply_to: address(1000),
        clock: LamportTime(0),
        event_clock: LamportTime(0),
        members: (0..count).map(record).collect(),
        events: Vec::new(),
    }));
    let mut packer = packet::Packer::new(pool.options.pool_tag(), packet::MAX_STREAM_BYTES);
    assert!(packer.push(&packet::encode(&message)));
    packer.finish().to_vec()
}

#[test]
fn single_stream_adds_a_limited_number_of_fake_members() {
    for state in [State::Alive, State::Suspect, State::Dead, State::Left] {
        let mut pool = Pool::new(10);
        pool.options.max_newcomers = 64;
        for n in 1..=3 {
            pool.start(&format!("n{n}"), address(n), false);
            if n > 1 {
                pool.join(&format!("n{n}"), "n1");
            }
        }
        pool.run(seconds(5));
        let stream = fake_members_request(&pool, 5000, state);
        pool.with("n1", |gossip, now| gossip.handle_stream(now, address(999), &stream));
        pool.run(seconds(60));
        for (name, gossip) in pool.up() {
            assert!(gossip.members().count() <= 3 + 65, "{state:?}: {name} knows {}", gossip.members().count());
        }
    }
}

#[test]
fn large_pool_is_discovered_in_a_few_exchanges() {
    let members = sweep(50, 300);
    let mut pool = Pool::joined(11, members);
    pool.options.max_newcomers = 16;
    pool.start("late", address(400), false);
    pool.join("late", "n7");
    pool.run_until(seconds(5), |pool| pool.machines["late"].gossip.as_ref().unwrap().live() == members + 1);
    pool.run_until(seconds(5), Pool::agree);
}

//! Encrypted pools: who is kept out, how keys are replaced, and how encryption is switched on while the pool goes on.

use std::collections::BTreeSet;

use lictor_base::id::Incarnation;
use lictor_base::time::Duration;
use lictor_gossip::message::Message;
use lictor_gossip::{Event, Gossip, Key, KeyDecision, KeyOperation, KeyOutcome, KeyTerms, Name, Status};

use crate::pool::{Pool, address, key};
use crate::seconds;

/// Creates an encrypted pool of machines `n1` … that know each other.
fn encrypted(seed: u64, count: usize) -> Pool {
    let mut pool = Pool::new(seed);
    pool.keys.0 = vec![1];
    for n in 1..=count {
        pool.start(&format!("n{n}"), address(n), false);
        if n > 1 {
            pool.join(&format!("n{n}"), "n1");
        }
    }
    pool.run_until(seconds(60), Pool::agree);
    pool
}

/// Carries out an operation on all keyrings, and returns its result.
fn operate(pool: &mut Pool, at: &str, operation: KeyOperation) -> KeyOutcome {
    let id = pool.with(at, |gossip, now| gossip.query_keys(now, operation)).unwrap();
    answer(pool, at, id)
}

/// Waits for the last answer to an operation.
fn answer(pool: &mut Pool, at: &str, id: u64) -> KeyOutcome {
    let answer = |pool: &Pool| {
        pool.machines[at].events.iter().rev().find_map(|(_, event)| match event {
            Event::KeysAnswered { id: answered, outcome } if *answered == id => Some(outcome.clone()),
            _ => None,
        })
    };
    pool.run_until(seconds(13), |pool| answer(pool).is_some());
    answer(pool).unwrap()
}

fn failures(pool: &Pool) -> usize {
    pool.count(|event| matches!(event, Event::Failed(_)))
}

#[test]
fn strangers_are_kept_out_and_counted_by_reason() {
    let mut pool = encrypted(1, 3);
    for (n, name, keys) in [(10, "other-key", vec![2]), (11, "no-key", vec![])] {
        pool.keys.0 = keys;
        pool.start(name, address(n), false);
        pool.join(name, "n1");
    }
    pool.run(seconds(20));
    let counters = pool.machines["n1"].gossip.as_ref().unwrap().counters();
    assert_eq!((counters.undecryptable, counters.unencrypted), (1, 1));
    assert_eq!(pool.machines["n1"].gossip.as_ref().unwrap().live(), 3);
    let is_refused = |event: &Event| matches!(event, Event::RefusedPacket { .. });
    let is_answered = |event: &Event| matches!(event, Event::JoinFailed { .. });
    assert_eq!((pool.count(is_refused), pool.count(is_answered)), (2, 2), "both sides tell");
    // What an unencrypted packet says does not count either.
    pool.inject("n1", &Message::Left { name: Name::from("n2"), incarnation: Incarnation(9) });
    assert!(pool.all_see("n2", Status::Alive) || pool.machines["n1"].gossip.as_ref().unwrap().live() == 3);
}

#[test]
fn keys_are_replaced_without_losing_anybody() {
    for (seed, count, loss) in [(1, 3, 0), (2, 8, 15), (3, 40, 10)] {
        let mut pool = encrypted(seed, count);
        pool.clear_events();
        pool.loss_percent = loss;
        for next in 2..6 {
            let at = format!("n{}", 1 + usize::from(next) % count);
            for operation in
                [KeyOperation::Install(key(next)), KeyOperation::Use(key(next)), KeyOperation::Remove(key(next - 1))]
            {
                let outcome = operate(&mut pool, &at, operation.clone());
                assert_eq!((outcome.members, outcome.errors.len()), (count, 0), "{operation:?}: {outcome:?}");
                pool.run(seconds(5));
            }
            let outcome = operate(&mut pool, "n1", KeyOperation::List);
            assert_eq!(outcome.keys, [(key(next), count)]);
        }
        pool.run(seconds(60));
        assert_eq!(failures(&pool), 0, "{}", pool.take_output());
        assert!(pool.agree());
    }
}

#[test]
fn key_that_a_member_lacks_is_not_used_by_anybody() {
    let mut pool = encrypted(4, 5);
    pool.clear_events();
    // n5 is cut off for a while, but not long enough to be declared dead.
    pool.partition(&["n5".to_owned()]);
    let outcome = operate(&mut pool, "n1", KeyOperation::Install(key(2)));
    assert_eq!(outcome.errors.keys().map(Name::as_str).collect::<Vec<_>>(), ["n5"]);
    pool.partition(&[]);
    let outcome = operate(&mut pool, "n2", KeyOperation::Use(key(2)));
    assert_eq!(outcome.errors[&Name::from("n5")], "Requested key is not in the keyring");
    let primary = |pool: &Pool| {
        let rings = pool.up().map(|(_, gossip)| gossip.encryption().unwrap().keyring.primary().clone());
        rings.collect::<Vec<_>>()
    };
    assert_eq!(primary(&pool), vec![key(1); 5], "somebody uses a key that not all have");
    assert!(operate(&mut pool, "n2", KeyOperation::Install(key(2))).errors.is_empty());
    assert!(operate(&mut pool, "n2", KeyOperation::Use(key(2))).errors.is_empty());
    assert_eq!(primary(&pool), vec![key(2); 5]);
    let refused = operate(&mut pool, "n3", KeyOperation::Remove(key(2)));
    assert_eq!(refused.errors[&Name::from("n1")], "Removing the primary key is not allowed");
    pool.run(seconds(60));
    assert_eq!(failures(&pool), 0, "{}", pool.take_output());
}

#[test]
fn member_that_gets_streams_only_is_asked_by_stream() {
    let mut pool = encrypted(5, 4);
    pool.deaf.insert("n3".to_owned());
    let outcome = operate(&mut pool, "n1", KeyOperation::Install(key(2)));
    assert_eq!(outcome.errors.len(), 0, "{outcome:?}");
}

#[test]
fn encryption_is_switched_on_member_by_member() {
    let mut pool = Pool::joined(6, 5);
    pool.clear_events();
    let rounds = [(false, false), (false, true), (true, true)];
    for (verify_incoming, verify_outgoing) in rounds {
        pool.keys = (vec![1], verify_incoming, verify_outgoing);
        for n in 1..=5 {
            let name = format!("n{n}");
            pool.start(&name, address(n), true);
            pool.join(&name, if n == 1 { "n2" } else { "n1" });
            pool.run(seconds(5));
            assert!(pool.agree(), "{}", pool.views());
        }
    }
    pool.run(seconds(60));
    assert_eq!(failures(&pool), 0, "{}", pool.take_output());
    let counters = pool.up().map(|(_, gossip)| gossip.counters());
    assert!(counters.into_iter().all(|it| it.unencrypted + it.encrypted + it.undecryptable == 0));
}

#[test]
fn keys_are_neither_told_nor_taken_in_plain_text() {
    let mut pool = Pool::new(7);
    pool.keys = (vec![1], false, false);
    pool.start("n1", address(1), false);
    pool.start("n2", address(2), false);
    pool.join("n2", "n1");
    pool.run(seconds(5));
    for (operation, revision) in [(KeyOperation::List, None), (KeyOperation::Install(key(9)), Some(1))] {
        pool.inject("n1", &Message::KeyRequest { seq: 1, reply_to: address(999), operation, revision });
    }
    let n1 = pool.machines["n1"].gossip.as_ref().unwrap();
    assert_eq!((n1.encryption().unwrap().keyring.keys().len(), n1.counters().unexpected), (1, 2));
    pool.with("n1", |gossip, now| gossip.query_keys(now, KeyOperation::Install(key(7))));
    let sent = pool.in_flight();
    assert!(sent.iter().any(|packet| packet[5] == 1), "the request is encrypted");
    let secret = [7; 32];
    assert!(sent.iter().all(|packet| !packet.windows(32).any(|bytes| bytes == secret)), "a key in plain text");
}

#[test]
fn recorded_packets_do_not_bring_a_removed_key_back() {
    let mut pool = encrypted(9, 3);
    let keys = |pool: &Pool| -> Vec<usize> {
        pool.up().map(|(_, gossip)| gossip.encryption().unwrap().keyring.keys().len()).collect()
    };
    pool.with("n1", |gossip, now| gossip.query_keys(now, KeyOperation::Install(key(2))));
    let mut recorded = BTreeSet::new();
    while keys(&pool) != [2, 2, 2] {
        recorded.extend(pool.in_flight());
        pool.run(Duration::from_micros(50));
    }
    // The command ends once all answers are there.
    pool.run(seconds(1));
    assert!(operate(&mut pool, "n1", KeyOperation::Remove(key(2))).errors.is_empty());
    for packet in recorded {
        for name in ["n1", "n2", "n3"] {
            pool.with(name, |gossip, now| gossip.handle_datagram(now, address(1), &packet));
        }
    }
    pool.run(seconds(5));
    assert_eq!(keys(&pool), [1, 1, 1]);
    // Nor do they hinder the next change.
    assert!(operate(&mut pool, "n2", KeyOperation::Install(key(3))).errors.is_empty());
    assert_eq!(keys(&pool), [2, 2, 2]);
}

#[test]
fn pool_without_keys_says_so() {
    let mut pool = Pool::joined(8, 3);
    let listed = operate(&mut pool, "n1", KeyOperation::List);
    assert_eq!(listed.errors[&Name::from("n1")], "Keyring is empty (encryption not enabled)");
    let installed = operate(&mut pool, "n1", KeyOperation::Install(key(1)));
    assert_eq!(installed.errors[&Name::from("n1")], "No keyring to modify (encryption not enabled)");
}

fn ring(gossip: &Gossip) -> &[Key] {
    gossip.encryption().unwrap().keyring.keys()
}

/// Checks that each running member can read what any other one sends.
fn check_all_are_heard(pool: &Pool, context: &str) {
    for (sender, one) in pool.up() {
        for (receiver, other) in pool.up() {
            assert!(ring(other).contains(&ring(one)[0]), "{context}: {sender} is not heard by {receiver}");
        }
    }
}

/// Carries out an operation and returns how many members it has named, with the first of the reasons.
fn named(outcome: &KeyOutcome) -> (Vec<&str>, &str) {
    (outcome.errors.keys().map(Name::as_str).collect(), outcome.errors.values().next().map_or("", String::as_str))
}

#[test]
fn commands_at_once_lock_nobody_out_wherever_they_end() {
    let (mut done, mut halves) = (0, 0);
    for seed in 0..400 {
        let mut pool = encrypted(seed, 3);
        assert!(operate(&mut pool, "n1", KeyOperation::Install(key(2))).errors.is_empty());
        pool.clear_events();
        pool.latency = (Duration::from_micros(100), Duration::from_millis(1 + seed % 40));
        let used = pool.with("n3", |gossip, now| gossip.query_keys(now, KeyOperation::Use(key(2)))).unwrap();
        pool.run(Duration::from_micros(seed * 37 % 30_000));
        pool.with("n1", |gossip, now| gossip.query_keys(now, KeyOperation::Remove(key(2)))).unwrap();
        // At any moment of the three steps, each of which takes up to twice the latency.
        let dies_after = (seed % 2 == 0).then_some(seed * 13 % (1 + 12 * (1 + seed % 40)));
        // What is lost is sent again, but not by a dead member.
        pool.loss_percent = if dies_after.is_some() { 30 } else { 0 };
        for step in 0..600 {
            pool.run(Duration::from_micros(500));
            if dies_after == Some(step) {
                pool.kill(if seed % 4 == 0 { "n1" } else { "n3" });
            }
            check_all_are_heard(&pool, &format!("seed {seed}, step {step}"));
        }
        let rings: BTreeSet<Vec<Vec<u8>>> =
            pool.up().map(|(_, it)| ring(it).iter().map(|key| key.as_bytes().to_vec()).collect()).collect();
        halves += usize::from(rings.len() > 1);
        done += pool.count(
            |event| matches!(event, Event::KeysAnswered { id, outcome } if *id == used && outcome.errors.is_empty()),
        );
        if dies_after.is_none() {
            assert_eq!(rings.len(), 1, "seed {seed}: what one has refused is left on others");
        }
    }
    assert!(done > 20 && halves > 3, "{done} succeeded, {halves} ended half-way: the test tests nothing");
}

#[test]
fn member_that_has_failed_is_named_and_keeps_its_key() {
    let mut pool = encrypted(11, 4);
    assert!(operate(&mut pool, "n1", KeyOperation::Install(key(2))).errors.is_empty());
    pool.partition(&["n4".to_owned()]);
    pool.run_until(seconds(60), |pool| {
        pool.up().all(|(name, it)| name == "n4" || it.member("n4").unwrap().status() == Status::Failed)
    });
    for operation in [KeyOperation::Use(key(2)), KeyOperation::Remove(key(2)), KeyOperation::Install(key(3))] {
        let outcome = operate(&mut pool, "n2", operation.clone());
        assert_eq!((outcome.members, named(&outcome).0), (4, vec!["n4"]), "{operation:?}");
        assert!(named(&outcome).1.starts_with("the member has failed"), "{outcome:?}");
    }
    let listed = operate(&mut pool, "n2", KeyOperation::List);
    assert_eq!((listed.members, named(&listed).0, listed.keys[0].1), (4, vec!["n4"], 3));
    // Nor does the lone member change its keys.
    assert_eq!(named(&operate(&mut pool, "n4", KeyOperation::Use(key(2)))).0, ["n1", "n2", "n3"]);
    pool.partition(&[]);
    pool.run_until(seconds(90), Pool::agree);
    check_all_are_heard(&pool, "after the partition");
    pool.kill("n4");
    pool.run_until(seconds(60), |pool| pool.all_see("n4", Status::Failed));
    pool.with("n1", |gossip, now| gossip.force_leave(now, "n4", false));
    assert!(operate(&mut pool, "n1", KeyOperation::Use(key(2))).errors.is_empty(), "it does not come back");
}

#[test]
fn member_that_was_not_met_yet_is_awaited_and_then_named() {
    let mut pool = Pool::new(12);
    pool.keys.0 = vec![1, 2];
    for n in 1..=2 {
        pool.start(&format!("n{n}"), address(n), false);
    }
    let unmet = vec![(Name::from("n2"), address(2))];
    let terms = KeyTerms { unmet, is_staged: false };
    let begin = |pool: &mut Pool| {
        pool.with("n1", |gossip, now| gossip.begin_keys(now, KeyOperation::Use(key(2)), &terms)).unwrap()
    };
    let id = begin(&mut pool);
    let outcome = answer(&mut pool, "n1", id);
    assert_eq!((outcome.members, named(&outcome).0), (2, vec!["n2"]));
    check_all_are_heard(&pool, "before they met");
    let id = begin(&mut pool);
    pool.run(seconds(1));
    pool.join("n2", "n1");
    assert_eq!(answer(&mut pool, "n1", id).errors.len(), 0);
    assert!(pool.up().all(|(_, gossip)| ring(gossip)[0] == key(2)));
}

#[test]
fn staged_change_is_made_kept_or_taken_back_as_its_owner_decides() {
    let mut pool = encrypted(13, 3);
    assert!(operate(&mut pool, "n1", KeyOperation::Install(key(2))).errors.is_empty());
    let primaries = |pool: &Pool| pool.up().map(|(_, gossip)| ring(gossip)[0].clone()).collect::<Vec<_>>();
    let terms = KeyTerms { is_staged: true, ..KeyTerms::default() };
    for decision in [KeyDecision::TakeBack, KeyDecision::Proceed] {
        let begin = |gossip: &mut Gossip, now| gossip.begin_keys(now, KeyOperation::Use(key(2)), &terms);
        let id = pool.with("n2", begin).unwrap();
        assert!(answer(&mut pool, "n2", id).errors.is_empty());
        assert_eq!(primaries(&pool), vec![key(1); 3], "it is not made before its owner has decided");
        // Whoever else wants to change keys must wait.
        let refused = operate(&mut pool, "n1", KeyOperation::Remove(key(2)));
        assert!(named(&refused).1.starts_with("the member is running another keyring change"), "{refused:?}");
        pool.clear_events();
        pool.with("n2", |gossip, now| gossip.decide_keys(now, id, KeyDecision::Proceed));
        assert!(answer(&mut pool, "n2", id).errors.is_empty());
        assert_eq!(primaries(&pool), vec![key(2); 3]);
        pool.clear_events();
        pool.with("n2", |gossip, now| gossip.decide_keys(now, id, decision));
        if decision == KeyDecision::TakeBack {
            assert!(answer(&mut pool, "n2", id).errors.is_empty());
            assert_eq!(primaries(&pool), vec![key(1); 3]);
        }
    }
    assert_eq!(primaries(&pool), vec![key(2); 3]);
    assert!(operate(&mut pool, "n1", KeyOperation::Remove(key(1))).errors.is_empty());
}

//! Tests of encrypted pools: rejecting outsiders, rotating keys, and enabling encryption in a running pool.

use std::collections::BTreeSet;

use lictor_base::id::Incarnation;
use lictor_base::time::Duration;
use lictor_gossip::message::Message;
use lictor_gossip::{Event, Gossip, Key, KeyDecision, KeyOperation, KeyOutcome, KeyTerms, Name, Status};
use lictor_test_require::sweep;

use crate::pool::{Pool, address, key};
use crate::seconds;

/// Creates an encrypted pool of `count` nodes that all know each other. The nodes are named `n1`, `n2` and so on.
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

/// Runs a keyring operation from the node `at` and returns its outcome.
fn operate(pool: &mut Pool, at: &str, operation: KeyOperation) -> KeyOutcome {
    let id = pool.with(at, |gossip, now| gossip.begin_keys(now, operation, &KeyTerms::default())).unwrap();
    answer(pool, at, id)
}

/// Waits for the outcome of the keyring operation `id`.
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
fn nodes_without_the_key_are_rejected_and_counted_by_reason() {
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
    assert_eq!((pool.count(is_refused), pool.count(is_answered)), (2, 2), "both sides report the failure");
    // Claims in an unencrypted packet are ignored too.
    pool.inject("n1", &Message::Left { name: Name::from("n2"), incarnation: Incarnation(9) });
    assert!(pool.all_see("n2", Status::Alive) || pool.machines["n1"].gossip.as_ref().unwrap().live() == 3);
}

#[test]
fn key_rotation_causes_no_failures() {
    for (seed, count, loss) in [(1, 3, 0), (2, 8, 15), (3, sweep(12, 40), 10)] {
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
fn key_is_not_activated_while_a_member_lacks_it() {
    let mut pool = encrypted(4, 5);
    pool.clear_events();
    // n5 is partitioned briefly, not long enough to be declared dead.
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
    assert_eq!(primary(&pool), vec![key(1); 5], "a member uses a key that other members lack");
    assert!(operate(&mut pool, "n2", KeyOperation::Install(key(2))).errors.is_empty());
    assert!(operate(&mut pool, "n2", KeyOperation::Use(key(2))).errors.is_empty());
    assert_eq!(primary(&pool), vec![key(2); 5]);
    let refused = operate(&mut pool, "n3", KeyOperation::Remove(key(2)));
    assert_eq!(refused.errors[&Name::from("n1")], "Removing the primary key is not allowed");
    pool.run(seconds(60));
    assert_eq!(failures(&pool), 0, "{}", pool.take_output());
}

#[test]
fn key_request_falls_back_to_a_stream() {
    let mut pool = encrypted(5, 4);
    pool.deaf.insert("n3".to_owned());
    let outcome = operate(&mut pool, "n1", KeyOperation::Install(key(2)));
    assert_eq!(outcome.errors.len(), 0, "{outcome:?}");
}

#[test]
fn encryption_is_enabled_by_rolling_restarts() {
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
fn keys_are_never_sent_or_accepted_in_plaintext() {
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
    pool.with("n1", |gossip, now| gossip.begin_keys(now, KeyOperation::Install(key(7)), &KeyTerms::default()));
    let sent = pool.in_flight();
    assert!(sent.iter().any(|packet| packet[5] == 1), "the request is encrypted");
    let secret = [7; 32];
    assert!(sent.iter().all(|packet| !packet.windows(32).any(|bytes| bytes == secret)), "a key in plain text");
}

#[test]
fn replayed_packets_do_not_restore_a_removed_key() {
    let mut pool = encrypted(9, 3);
    let keys = |pool: &Pool| -> Vec<usize> {
        pool.up().map(|(_, gossip)| gossip.encryption().unwrap().keyring.keys().len()).collect()
    };
    pool.with("n1", |gossip, now| gossip.begin_keys(now, KeyOperation::Install(key(2)), &KeyTerms::default()));
    let mut recorded = BTreeSet::new();
    while keys(&pool) != [2, 2, 2] {
        recorded.extend(pool.in_flight());
        pool.run(Duration::from_micros(50));
    }
    // Let the install operation finish, which requires all replies.
    pool.run(seconds(1));
    assert!(operate(&mut pool, "n1", KeyOperation::Remove(key(2))).errors.is_empty());
    for packet in recorded {
        for name in ["n1", "n2", "n3"] {
            pool.with(name, |gossip, now| gossip.handle_datagram(now, address(1), &packet));
        }
    }
    pool.run(seconds(5));
    assert_eq!(keys(&pool), [1, 1, 1]);
    // The replayed packets do not block the next change either.
    assert!(operate(&mut pool, "n2", KeyOperation::Install(key(3))).errors.is_empty());
    assert_eq!(keys(&pool), [2, 2, 2]);
}

#[test]
fn key_operations_fail_without_encryption() {
    let mut pool = Pool::joined(8, 3);
    let listed = operate(&mut pool, "n1", KeyOperation::List);
    assert_eq!(listed.errors[&Name::from("n1")], "Keyring is empty (encryption not enabled)");
    let installed = operate(&mut pool, "n1", KeyOperation::Install(key(1)));
    assert_eq!(installed.errors[&Name::from("n1")], "No keyring to modify (encryption not enabled)");
}

fn ring(gossip: &Gossip) -> &[Key] {
    gossip.encryption().unwrap().keyring.keys()
}

/// Asserts that every running member can decrypt the packets of every other member.
fn assert_all_can_decrypt(pool: &Pool, context: &str) {
    for (sender, one) in pool.up() {
        for (receiver, other) in pool.up() {
            assert!(ring(other).contains(&ring(one)[0]), "{context}: {sender} is not heard by {receiver}");
        }
    }
}

/// Returns the names of the members that have an error in `outcome`, and the first error message.
fn member_errors(outcome: &KeyOutcome) -> (Vec<&str>, &str) {
    (outcome.errors.keys().map(Name::as_str).collect(), outcome.errors.values().next().map_or("", String::as_str))
}

#[test]
fn concurrent_or_interrupted_key_operations_never_lock_a_member_out() {
    let (mut done, mut halves) = (0, 0);
    for seed in 0..400 {
        let mut pool = encrypted(seed, 3);
        assert!(operate(&mut pool, "n1", KeyOperation::Install(key(2))).errors.is_empty());
        pool.clear_events();
        pool.latency = (Duration::from_micros(100), Duration::from_millis(1 + seed % 40));
        let used = pool
            .with("n3", |gossip, now| gossip.begin_keys(now, KeyOperation::Use(key(2)), &KeyTerms::default()))
            .unwrap();
        pool.run(Duration::from_micros(seed * 37 % 30_000));
        pool.with("n1", |gossip, now| gossip.begin_keys(now, KeyOperation::Remove(key(2)), &KeyTerms::default()))
            .unwrap();
        // The crash can hit any of the three steps, each of which takes up to twice the latency.
        let dies_after = (seed % 2 == 0).then_some(seed * 13 % (1 + 12 * (1 + seed % 40)));
        // A dead member cannot resend lost packets, so loss can leave the operation half done.
        pool.loss_percent = if dies_after.is_some() { 30 } else { 0 };
        for step in 0..600 {
            pool.run(Duration::from_micros(500));
            if dies_after == Some(step) {
                pool.kill(if seed % 4 == 0 { "n1" } else { "n3" });
            }
            assert_all_can_decrypt(&pool, &format!("seed {seed}, step {step}"));
        }
        let rings: BTreeSet<Vec<Vec<u8>>> =
            pool.up().map(|(_, it)| ring(it).iter().map(|key| key.as_bytes().to_vec()).collect()).collect();
        halves += usize::from(rings.len() > 1);
        done += pool.count(
            |event| matches!(event, Event::KeysAnswered { id, outcome } if *id == used && outcome.errors.is_empty()),
        );
        if dies_after.is_none() {
            assert_eq!(rings.len(), 1, "seed {seed}: a rejected change remains on some members");
        }
    }
    assert!(done > 20 && halves > 3, "{done} succeeded, {halves} ended half-way: the test tests nothing");
}

#[test]
fn failed_member_is_reported_and_keeps_its_key() {
    let mut pool = encrypted(11, 4);
    assert!(operate(&mut pool, "n1", KeyOperation::Install(key(2))).errors.is_empty());
    pool.partition(&["n4".to_owned()]);
    pool.run_until(seconds(60), |pool| {
        pool.up().all(|(name, it)| name == "n4" || it.member("n4").unwrap().status() == Status::Failed)
    });
    for operation in [KeyOperation::Use(key(2)), KeyOperation::Remove(key(2)), KeyOperation::Install(key(3))] {
        let outcome = operate(&mut pool, "n2", operation.clone());
        assert_eq!((outcome.members, member_errors(&outcome).0), (4, vec!["n4"]), "{operation:?}");
        assert!(member_errors(&outcome).1.starts_with("the member has failed"), "{outcome:?}");
    }
    let listed = operate(&mut pool, "n2", KeyOperation::List);
    assert_eq!((listed.members, member_errors(&listed).0, listed.keys[0].1), (4, vec!["n4"], 3));
    // The isolated member cannot change its keys either.
    assert_eq!(member_errors(&operate(&mut pool, "n4", KeyOperation::Use(key(2)))).0, ["n1", "n2", "n3"]);
    pool.partition(&[]);
    pool.run_until(seconds(90), Pool::agree);
    assert_all_can_decrypt(&pool, "after the partition");
    pool.kill("n4");
    pool.run_until(seconds(60), |pool| pool.all_see("n4", Status::Failed));
    pool.with("n1", |gossip, now| gossip.force_leave(now, "n4", false));
    assert!(
        operate(&mut pool, "n1", KeyOperation::Use(key(2))).errors.is_empty(),
        "a force-left member does not block a key change"
    );
}

#[test]
fn undiscovered_member_is_awaited_and_then_reported() {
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
    assert_eq!((outcome.members, member_errors(&outcome).0), (2, vec!["n2"]));
    assert_all_can_decrypt(&pool, "before they met");
    let id = begin(&mut pool);
    pool.run(seconds(1));
    pool.join("n2", "n1");
    assert_eq!(answer(&mut pool, "n1", id).errors.len(), 0);
    assert!(pool.up().all(|(_, gossip)| ring(gossip)[0] == key(2)));
}

#[test]
fn staged_change_is_applied_kept_or_rolled_back_by_the_driver() {
    let mut pool = encrypted(13, 3);
    assert!(operate(&mut pool, "n1", KeyOperation::Install(key(2))).errors.is_empty());
    let primaries = |pool: &Pool| pool.up().map(|(_, gossip)| ring(gossip)[0].clone()).collect::<Vec<_>>();
    let terms = KeyTerms { is_staged: true, ..KeyTerms::default() };
    for decision in [KeyDecision::TakeBack, KeyDecision::Proceed] {
        let begin = |gossip: &mut Gossip, now| gossip.begin_keys(now, KeyOperation::Use(key(2)), &terms);
        let id = pool.with("n2", begin).unwrap();
        assert!(answer(&mut pool, "n2", id).errors.is_empty());
        assert_eq!(primaries(&pool), vec![key(1); 3], "a staged change waits for the driver's decision");
        // Other keyring changes are rejected while this change is staged.
        let refused = operate(&mut pool, "n1", KeyOperation::Remove(key(2)));
        assert!(member_errors(&refused).1.starts_with("the member is running another keyring change"), "{refused:?}");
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

//! Tests semaphores, presence keys, dead sessions, the wait for a leader, and `--allow`.

use super::*;

impl Scene {
    fn hold(&mut self, copy: usize, key: &str) {
        let key = Bytes::from(key.to_owned());
        self.call(&Request { key: Some(key.clone()), ..request(copy, Kind::Acquire) }, Meaning::Applied);
        self.0.handle_change(&key, None, Some(session(copy)), &[Writer { copy, is_conditional: true }]);
    }

    fn set_holders(&mut self, copies: &[usize]) {
        let holders: Vec<String> = copies.iter().map(|copy| session(*copy).to_string()).collect();
        let record = serde_json::json!({ "Limit": 2, "Holders": holders }).to_string().into();
        self.0.handle_change(&"pool/.lock".into(), Some(&record), None, &[Writer { copy: 2, is_conditional: true }]);
    }
}

#[test]
fn semaphore_admits_only_its_limit() {
    let cases: [(&[usize], &[usize], bool); 4] = [
        (&[1, 2], &[1, 2], false),
        (&[1, 2], &[0, 1, 2], true),
        (&[0, 1, 2], &[0, 1, 2], true),
        (&[1], &[0, 1], false),
    ];
    for (holders, actors, is_broken) in cases {
        let mut scene = Scene::started(3, TTL, with_acts());
        (0..3).for_each(|copy| scene.hold(copy, &format!("pool/{copy}")));
        scene.set_holders(&[0, 1]);
        scene.act(&[0, 1], 3);
        scene.set_holders(holders);
        scene.act(actors, 20);
        assert_eq!(scene.broken(), is_broken.then_some(RuleName::TwoLeaders), "{holders:?}");
    }
}

#[test]
fn own_key_gives_the_right_to_act_only_if_other_copies_act_with_theirs() {
    for (actors, broken) in [(&[0][..], Some(RuleName::TwoLeaders)), (&[0, 1], None)] {
        let mut scene = Scene::started(2, TTL, with_acts());
        (0..2).for_each(|copy| scene.hold(copy, &format!("members/n{copy}")));
        scene.acquire(0);
        scene.act(&[0], 3);
        scene.act(actors, 3);
        scene.acquire(1);
        scene.act(&[0, 1], 20);
        assert_eq!(scene.broken(), broken);
    }
}

#[test]
fn ended_session_may_be_used_only_while_trying_to_replace_it() {
    for (other, broken) in [(Kind::Read, Some(RuleName::DeadSession)), (Kind::Session, None)] {
        let mut scene = Scene::new(TTL);
        scene.0.causes = vec!["pause".to_owned()];
        scene.take_over();
        scene.0.causes = vec!["index-backwards".to_owned()];
        for _ in 0..10 {
            scene.call(&request(0, Kind::Renew), Meaning::NoSession);
            scene.call(&request(0, other), Meaning::Transient);
            scene.act(&[1], 5);
        }
        assert_eq!(scene.broken(), broken);
        assert!(broken.is_none() || scene.0.cause().unwrap() == "pause", "the fault that ended the session is blamed");
    }
}

#[test]
fn faults_wait_for_a_leader_and_a_run_without_one_is_untestable() {
    for (actors, is_ready) in [(&[0][..], true), (&[], false)] {
        let mut scene = Scene::started(2, TTL, with_acts());
        scene.act(&[], 60);
        assert!(!scene.0.is_settled());
        scene.acquire(0);
        scene.act(actors, 10);
        assert_eq!(scene.0.is_settled(), is_ready);
        assert_eq!(matches!(scene.0.verdict, Some(Verdict::Untestable { .. })), !is_ready);
    }
}

#[test]
fn allowance_covers_one_rule_after_one_fault() {
    for (cause, broken) in [("stall", RuleName::UnfencedWrite), ("pause", RuleName::TwoLeaders)] {
        let mut scene = Scene::new(TTL);
        scene.0.settings.allowed = vec![(RuleName::TwoLeaders, "stall".to_owned())];
        scene.0.causes = vec![cause.to_owned()];
        scene.take_over();
        scene.act(&[0, 1], 20);
        scene.write(1, false);
        scene.write(0, false);
        assert_eq!(scene.broken(), Some(broken));
    }
}

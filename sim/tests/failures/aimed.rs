//! Tests the faults that aim at a moment or at a type of message, by reading the events of hand-written plans.

use lictor_sim::{Plan, Simulation};
use serde_json::json;

use crate::sized;

/// Runs a short plan with these faults, and returns its events.
fn events(faults: &str) -> Vec<String> {
    let plan = format!(r#"{{ "raft_multiplier": 1, "duration": "5s", "recovery": "0s", "faults": [{faults}] }}"#);
    let client = json!({ "think": "200ms", "mix": { "watch": 0, "list": 60, "stale_percent": 0 } });
    let plan = sized(&plan, json!({ "clients": [client, client, client] }));
    let report = Simulation::new(plan.parse::<Plan>().expect("the plan should be valid")).with_event_log(true).run();
    assert_eq!(report.failure, None);
    report.event_log
}

fn count(events: &[String], text: &str) -> usize {
    events.iter().filter(|event| event.contains(text)).count()
}

#[test]
#[ignore = "slow"]
fn ambush_strikes_at_a_marked_branch_as_often_as_planned() {
    let branch = "a leader steps down after losing contact with a quorum";
    let events = events(&format!(
        r#"{{ "at": "1s", "ambush": "{branch}", "blow": "power_cut", "times": 2, "for": "10ms" }},
           {{ "at": "1s", "intercept": "heartbeat_reply", "for": "3s" }},
           {{ "at": "1s", "intercept": "appended", "for": "3s" }}"#
    ));

    assert_eq!(count(&events, &format!("has reached the branch \"{branch}\"")), 2);
    assert_eq!(count(&events, " loses power"), 2);
}

#[test]
#[ignore = "slow"]
fn ambush_at_any_branch_strikes_once_at_a_branch_that_runs() {
    let events = events(
        r#"{ "at": "0s", "ambush": "any_branch", "blow": "stall", "for": "1ms" },
           { "at": "1s", "isolate": "leader", "for": "2s" }, { "at": "3500ms", "crash": "leader", "for": "1s" }"#,
    );

    assert_eq!(count(&events, "has reached the branch"), 1);
}

#[test]
#[ignore = "slow"]
fn ambush_without_its_event_is_reported_as_skipped() {
    let events = events(r#"{ "ambush": "a leader commits its own removal" }"#);

    assert_eq!(count(&events, "the fault `ambush` is skipped: the event that it waited for did not occur"), 1);
}

#[test]
#[ignore = "slow"]
fn relapse_follows_its_victim() {
    let events = events(r#"{ "relapse": "n2", "blow": "crash", "moment": "starts", "times": 2, "for": "100ms" }"#);

    assert_eq!(count(&events, "n2 is down"), 3);
    assert_eq!(count(&events, " is down"), 3);
}

#[test]
#[ignore = "slow"]
fn restarted_server_becomes_the_leader() {
    for host in ["n1", "n2"] {
        let events = events(&format!(
            r#"{{ "at": "1s", "ambush": "starts", "blow": "handover", "for": "2s" }},
               {{ "at": "2s", "crash": "{host}", "for": "1s" }},
               {{ "at": "3s", "ambush": "leads", "blow": "stall", "for": "1ms" }}"#
        ));

        assert_eq!(count(&events, &format!("because {host} has become the leader")), 1);
    }
}

#[test]
#[ignore = "slow"]
fn rare_choice_is_made_often_also_after_a_restart() {
    let restart = r#"{ "at": "1s", "power_loss": true, "for": "1ms" },
        { "at": "2s", "ambush": "a reply arrives in chunks", "blow": "stall", "times": 5, "for": "1ms" }"#;
    let choice = r#"{ "at": "0s", "rare_choice": "chunk_reply", "one_in": 1 }"#;

    assert_eq!(count(&events(&format!("{restart}, {choice}")), "has reached the branch"), 5);
    assert_eq!(count(&events(restart), "has reached the branch"), 0);
}

#[test]
fn misspelled_branch_gets_a_suggestion() {
    let why = r#"{ "faults": [{ "ambush": "a leadership transfer failz" }] }"#.parse::<Plan>().unwrap_err();

    assert!(why.contains("did you mean `a leadership transfer fails`?"), "{why}");
}

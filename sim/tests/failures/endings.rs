//! Tests the order of the steps with which a run ends, by reading the events of hand-written plans.

use lictor_sim::{Plan, Simulation};
use serde_json::json;

use crate::sized;

fn events(plan: &str) -> Vec<String> {
    let report = Simulation::new(plan.parse::<Plan>().expect("the plan should be valid")).with_event_log(true).run();
    assert_eq!(report.failure, None);
    report.event_log
}

fn positions(events: &[String], text: &str) -> Vec<usize> {
    let found: Vec<usize> = (0..events.len()).filter(|at| events[*at].contains(text)).collect();
    assert!(!found.is_empty(), "no event contains {text:?}");
    found
}

#[test]
fn upgrade_completes_after_the_recovery_and_before_the_final_scripts() {
    let events = events(
        r#"{ "duration": "1ms", "recovery": "0s", "clients": 0, "client_agents": 0, "raft_multiplier": 5,
             "upgrade": { "from": 12 }, "keyring": {} }"#,
    );

    let upgrades = positions(&events, "gets the new build");
    assert_eq!(upgrades.len(), 3);
    assert!(positions(&events, "the liveness probe").last() < upgrades.first());
    assert!(upgrades.last() < positions(&events, "/v1/operator/keyring").first());
}

#[test]
#[ignore = "slow"]
fn agent_that_is_down_until_the_faults_end_recovers_before_its_upgrade() {
    let events = events(&sized(
        r#"{ "upgrade": {}, "raft_multiplier": 1, "clients": 0, "duration": "10s",
             "faults": [{ "at": "1ms", "crash": "n3", "for": "1m" }] }"#,
        json!({ "duration": "3s", "recovery": "2s" }),
    ));

    assert!(
        positions(&events, "the liveness probe at n3").last() < positions(&events, "n3 gets the new build").first()
    );
}

#[test]
#[ignore = "slow"]
fn guests_of_mixed_recover_without_the_other_clients() {
    let events = events(
        r#"{ "scenario": "mixed", "servers": 1, "client_agents": 0, "clients": 1, "duration": "1s", "recovery": "47s",
             "raft_multiplier": 2,
             "guests": { "clients": [{ "name": "worker", "role": "locker", "host": 0, "period_ms": 5000 }] } }"#,
    );

    let stop = positions(&events, "all clients stop, except")[0];
    let calls_after_stop =
        |who: &str| events[stop..].iter().filter(|it| it.contains(who) && it.contains("(call ")).count();
    assert!(positions(&events, "client 0 at")[0] < stop);
    assert_eq!(calls_after_stop("client 0 at"), 0);
    assert!(calls_after_stop("worker at") > 10);
}

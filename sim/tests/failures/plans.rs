//! Tests hand-written plans by running them as users do.

use std::collections::BTreeSet;
use std::fs;

use lictor_core::protocol::Protocol;
use lictor_sim::explain::Explanation;
use lictor_sim::{Plan, Simulation};
use serde_json::json;

use crate::commands::lictor_sim;
use crate::{sized, sized_slow_clock};

/// The first example in `docs/reference/plans.md`, with a shorter duration and fast elections.
pub(crate) const LOCKS: &str = r#"{ "servers": 3, "scenario": "locks", "duration": "8s", "recovery": "0s",
  "raft_multiplier": 1,
  "faults": [{ "at": "2s", "crash": "leader", "for": "5s" }, { "at": "4s", "isolate": "follower" }] }"#;

/// Returns [`LOCKS`]. The short form has fewer heartbeats, and only two slow clients that compete for one lock.
pub(crate) fn sized_locks() -> String {
    let client = json!({ "step_ms": [100, 200], "ttl_s": 10, "mishaps_percent": 0, "hammers": false });
    let lockers = json!({ "locks": 1, "clients": [client, client] });
    sized(LOCKS, json!({ "scenario": "kv", "raft_multiplier": 3, "clients": 0, "lockers": lockers }))
}

pub(crate) fn explain(plan: &str) -> Explanation {
    Explanation::of(Simulation::new(plan.parse::<Plan>().expect("the plan should be valid")))
}

#[test]
#[ignore = "slow"]
fn short_plan_with_bom_and_crlf_runs_like_its_complete_form() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("short.json"), format!("\u{feff}{}\r\n", sized_locks().replace('\n', "\r\n")))
        .unwrap();
    let (status, log) = lictor_sim(folder.path(), "run --plan short.json -v");
    assert_eq!(status, 0, "{log}");
    for expected in ["(the leader) crashes", "is isolated from all others, for 1 s", "PUT /v1/txn [", "\" is held by "]
    {
        assert!(log.contains(expected), "the log lacks `{expected}`");
    }
    assert_eq!(lictor_sim(folder.path(), "plan --plan short.json >complete.json").0, 0);
    let (_, again) = lictor_sim(folder.path(), "run --plan complete.json");
    let trace = |log: &str| log.lines().find(|line| line.starts_with("trace")).expect("a trace").to_owned();
    assert_eq!(trace(&again), trace(&log));
}

#[test]
fn every_command_reports_the_location_of_a_plan_error() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("typo.json"), LOCKS.replace("leader", "laeder")).unwrap();
    for command in ["run", "explain", "shrink", "plan", "swarm"] {
        let (status, printed) = lictor_sim(folder.path(), &format!("{command} --plan typo.json"));
        let expected = "typo.json is not a valid plan: faults[0].crash: unknown host `laeder`: did you mean `leader`?";
        assert!(status == 2 && printed.contains(expected), "{command}: {printed}");
    }
}

#[test]
#[ignore = "slow"]
fn saved_plan_with_a_late_fault_runs_with_a_warning() {
    let folder = tempfile::tempdir().unwrap();
    let mut plan = sized_slow_clock();
    (plan.fault_ms, plan.liveness_ms) = (1_000, 500);
    fs::write(folder.path().join("old.json"), serde_json::to_string(&plan).unwrap()).unwrap();
    fs::write(folder.path().join("new.json"), plan.to_json()).unwrap();
    for file in ["old.json", "new.json"] {
        let (status, printed) = lictor_sim(folder.path(), &format!("run --plan {file}"));
        let warning = format!("warning: {file}: faults[2]: the fault can never fire");
        assert!(status == 0 && printed.contains(&warning) && printed.contains("`duration`"), "{printed}");
    }
}

#[test]
#[ignore = "slow"]
fn broken_assumptions_are_reported_as_the_cause() {
    for (plan, expected) in [
        (
            r#"{ "faults": [{ "at": "1s", "drift": "leader", "by": "-70%" }, { "isolate": "leader" }] }"#,
            "runs at 30 % of normal speed, beyond the 5 % drift that leases tolerate, so its 180 ms lease lasts 600 ms",
        ),
        (r#"{ "servers": 1, "hosts": { "n1": { "drift": "80%" } } }"#, "beyond the 3 % drift that the checkers allow"),
        (r#"{ "network": { "loss": "80%" } }"#, "loses 80 % of all messages"),
        (
            r#"{ "duration": "2.5s", "recovery": "0s", "faults": [{ "power_loss": true, "for": "1m" }] }"#,
            "0 ms for recovery",
        ),
        (r#"{ "duration": "1s", "network": { "latency": "1s" } }"#, "a round trip on the network takes about 2 s"),
    ] {
        let explanation = explain(&plan.replacen('{', r#"{ "raft_multiplier": 1,"#, 1));
        let story = explanation.story();
        assert!(explanation.cause().is_some_and(|cause| cause.contains(expected)), "{story}");
        assert!(story.contains(expected) && explanation.picture().contains("Cause: "), "{story}");
    }
}

#[test]
#[ignore = "slow"]
fn no_call_is_logged_as_a_debug_dump() {
    for scenario in ["api+acl", "txn", "checks", "exec"] {
        let plan = format!(r#"{{ "scenario": "{scenario}", "servers": 1, "duration": "3s", "recovery": "0s" }}"#);
        let explanation = explain(&sized(&plan, json!({ "duration": "1s", "client_agents": 0 })));
        let events = explanation.report().recording.events.iter();
        let calls: Vec<_> = events.filter(|event| ["call", "read", "done"].contains(&event.kind.tag())).collect();
        assert!(!calls.is_empty());
        for call in calls {
            assert!(call.text.contains(" /v1/") || call.text.contains(": internal "), "{call}");
            assert!(
                ["Some(", "Index(", "Request {", ": b\"", "(b\""].iter().all(|dump| !call.text.contains(dump)),
                "{call}"
            );
        }
    }
}

#[test]
fn seeds_upgrade_from_the_floor() {
    let from = |seed| Plan::draw(seed, "upgrade").workloads["upgrade"]["from"].as_u64().unwrap();
    assert_eq!((0..30).map(from).collect::<BTreeSet<_>>(), [14].into());
    for from in [6, Protocol::NEWEST.0 + 1] {
        let why = format!(r#"{{ "upgrade": {{ "from": {from} }} }}"#).parse::<Plan>().unwrap_err();
        assert!(why.contains("`from` must be a protocol version from 14 to"), "{why}");
    }
}

#[test]
#[ignore = "slow"]
fn upgrade_from_the_newest_protocol_restarts_each_agent_once() {
    let plan =
        json!({ "upgrade": { "from": Protocol::NEWEST.0, "back_percent": 0 }, "clients": 0, "raft_multiplier": 1 });
    let plan = sized(&plan.to_string(), json!({ "duration": "2s", "recovery": "2s" }));
    let report = Simulation::new(plan.parse().unwrap()).run();
    assert_eq!(report.failure, None);
    let steps = report.stats.group("upgrade");
    assert!(steps.contains(&("upgraded", 3)) && steps.contains(&("rolled back", 0)), "{steps:?}");
}

#[test]
#[ignore = "slow"]
fn saved_plan_with_an_older_or_no_protocol_upgrades_from_the_floor() {
    let plan = sized(r#"{ "upgrade": {}, "duration": "2s", "clients": 0 }"#, json!({ "recovery": "1s" }));
    let mut plan: Plan = plan.parse().unwrap();
    let trace = |plan: &Plan| Simulation::new(serde_json::to_string(plan).unwrap().parse().unwrap()).run().trace;
    let expected = trace(&plan);
    let settings = plan.workloads.get_mut("upgrade").unwrap().as_object_mut().unwrap();
    assert_eq!(settings.remove("from"), Some(14.into()));
    assert_eq!(trace(&plan), expected);
    plan.workloads.get_mut("upgrade").unwrap()["from"] = 10.into();
    assert_eq!(trace(&plan), expected);
    assert_eq!(plan.warnings(), ["upgrade.from: agents need protocol 14, so the run uses that instead of 10"]);
}

#[test]
#[ignore = "slow"]
fn nodes_of_lock_clients_are_not_reported_as_stale() {
    let short = json!({ "servers": 1, "client_agents": 0, "clients": 0, "duration": "2s", "recovery": "0s",
        "lockers": { "clients": [{ "tie": "own", "step_ms": [500, 1000] }] } });
    let explanation = explain(&sized(r#"{ "scenario": "cluster", "lockers": {} }"#, short));
    assert!(explanation.report().failure.is_none(), "{}", explanation.story());
}

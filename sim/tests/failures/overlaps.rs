//! Tests that the faults of a hand-written plan do what the plan says, or are reported as skipped.

use lictor_sim::run::Report;
use lictor_sim::shrink::{Options, shrink};
use lictor_sim::{Plan, Simulation};
use lictor_tests::sweep;
use serde_json::{Value, json};

use crate::slow_writers;

fn plan(faults: &Value) -> Value {
    json!({ "raft_multiplier": 1, "clients": slow_writers(1), "duration": "7s", "recovery": "0s", "faults": faults })
}

fn parse(plan: &Value) -> Plan {
    plan.to_string().parse().unwrap()
}

fn run(plan: &Value) -> Report {
    Simulation::new(parse(plan)).with_event_log(true).run()
}

/// Returns the whole seconds at which the event log has a line that contains `text`.
fn times(report: &Report, text: &str) -> Vec<u64> {
    let lines = report.event_log.iter().filter(|line| line.contains(text));
    lines.map(|line| line.trim_start().split('.').next().unwrap().parse().unwrap()).collect()
}

fn two_followers(fault: &str, seed: u64) -> Value {
    let mut plan = plan(&json!([
        { "at": "2s", fault: "follower", "for": "4s" },
        { "at": "2100ms", fault: "follower", "for": "4s" },
    ]));
    plan["seed"] = json!(seed);
    plan["max_outage"] = json!("2s");
    plan
}

#[test]
#[ignore = "slow"]
fn second_fault_hits_the_other_follower() {
    for fault in ["crash", "power_cut", "pause", "stall", "isolate"] {
        for seed in 0..sweep(4, 30) {
            let rule = run(&two_followers(fault, seed)).failure.map(|failure| failure.violation().rule);
            assert_eq!(rule.as_deref(), Some("plan/max-outage"), "{fault} with seed {seed}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn saved_and_shrunk_plans_still_fail() {
    for seed in 0..sweep(4, 30) {
        let saved: Plan = parse(&two_followers("crash", seed)).to_json().parse().unwrap();
        assert!(Simulation::new(saved).run().failure.is_some(), "seed {seed}");
    }

    let mut padded = two_followers("crash", 0);
    padded["faults"].as_array_mut().unwrap().push(json!({ "at": "1s", "slow_jobs": "n1" }));
    let shrunk = shrink(&parse(&padded), Options { jobs: 1, time_limit: None }, Simulation::new, |_, _| {}).unwrap();
    let saved: Plan = shrunk.plan.to_json().parse().unwrap();
    assert_eq!(saved.faults.len(), 2, "{}", saved.to_json());
    assert!(Simulation::new(saved).run().failure.is_some());
}

#[test]
fn complete_plan_without_the_mark_keeps_the_earlier_rules() {
    let passes = |seed| {
        let mut complete: Value = serde_json::from_str(&parse(&two_followers("crash", seed)).to_json()).unwrap();
        assert_eq!(complete.as_object_mut().unwrap().remove("exact_faults"), Some(json!(true)));
        run(&complete).failure.is_none()
    };
    assert!((0..30).any(passes), "a role should sometimes select the host that is down");
}

#[test]
#[ignore = "slow"]
fn short_fault_never_ends_a_longer_one() {
    for (long, short, end) in [
        ("crash", json!({ "power_cut": "n2" }), "n2 restarts"),
        ("crash", json!({ "power_loss": true }), "n2 restarts"),
        ("pause", json!({ "pause": "n2" }), "n2 resumes"),
        ("pause", json!({ "crash": "n2" }), "n2 restarts"),
        ("slow_link", json!({ "slow_link": "n2", "extra": "200ms" }), "n2 are no longer delayed"),
        ("slow_disk", json!({ "slow_disk": "n2" }), "n2 returns to normal speed"),
        ("slow_jobs", json!({ "slow_jobs": "n2" }), "n2 return to normal speed"),
        ("full_disk", json!({ "full_disk": "n2" }), "n2 has free space again"),
        ("bandwidth", json!({ "bandwidth": "n2" }), "n2 is no longer limited"),
    ] {
        let mut short = short;
        short["at"] = json!("3s");
        short["for"] = json!("1s");
        let report = run(&plan(&json!([{ "at": "2s", long: "n2", "for": "4s" }, short])));
        assert_eq!((times(&report, end), report.failure), (vec![6], None), "{short} during {long}");
    }
}

#[test]
#[ignore = "slow"]
fn fault_is_skipped_only_if_it_has_no_effect() {
    for (fault, length, is_skipped) in [
        ("crash", "1s", true),
        ("pause", "1s", true),
        ("isolate", "1s", true),
        ("graceful_restart", "1s", true),
        ("crash", "3s", false),
        ("isolate", "3s", false),
        ("power_cut", "1s", false),
    ] {
        let faults = json!([{ "at": "2s", "crash": "n2", "for": "3s" }, { "at": "3s", fault: "n2", "for": length }]);
        let reasons = times(&run(&plan(&faults)), &format!("the fault `{fault}` is skipped: n2 "));
        assert_eq!(reasons.len(), usize::from(is_skipped), "{fault} for {length}");
    }
}

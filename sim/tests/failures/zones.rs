//! Tests zones in hand-written plans: their latency, their faults, and the silence of a machine without power.

use std::time::Duration;

use lictor_sim::explain::Explanation;
use lictor_sim::run::Report;
use lictor_sim::shrink::{Options, shrink};
use lictor_sim::{Plan, Simulation};
use serde_json::{Value, json};

use crate::slow_writers;

/// Returns a plan with a server and a client agent in each of three zones. `fields` replace its own.
fn plan(fields: &Value) -> Result<Plan, String> {
    let mut plan = json!({ "client_agents": 3, "zones": 3, "zone_rtt": "80ms", "clients": slow_writers(1),
        "duration": "7s", "recovery": "2s" });
    for (key, value) in fields.as_object().unwrap() {
        plan[key] = value.clone();
    }
    plan.as_object_mut().unwrap().retain(|_, value| !value.is_null());
    plan.to_string().parse()
}

fn run(fields: &Value) -> Report {
    let report = Simulation::new(plan(fields).unwrap()).with_event_log(true).run();
    assert_eq!(report.failure, None, "{fields}");
    report
}

fn count(report: &Report, text: &str) -> usize {
    report.event_log.iter().filter(|line| line.contains(text)).count()
}

#[test]
#[ignore = "slow"]
fn write_waits_for_a_round_trip_between_zones() {
    let slowest = |rtt: &str| run(&json!({ "zone_rtt": rtt })).stats.impact().longest_outage.clone().unwrap().length;
    assert!(slowest("0s") < Duration::from_millis(40));
    assert!(slowest("300ms") >= Duration::from_millis(300));
}

#[test]
#[ignore = "slow"]
fn fault_strikes_all_hosts_of_its_zone() {
    for (fault, text) in [
        ("crash", " crashes"),
        ("power_cut", " loses power"),
        ("pause", " is paused"),
        ("graceful_restart", " restarts gracefully"),
        ("full_disk", " bytes free"),
    ] {
        let report = run(&json!({ "faults": [{ "at": "4s", fault: { "zone": "b" } }] }));
        assert_eq!((count(&report, "strikes zone b: n2 n5"), count(&report, text)), (1, 2), "{fault}");
    }
}

#[test]
#[ignore = "slow"]
fn role_selects_a_zone_with_or_without_the_leader() {
    let crashed_leaders = |role: &str| {
        count(&run(&json!({ "faults": [{ "at": "4s", "crash": { "zone": role } }] })), "(the leader) crashes")
    };
    assert_eq!((crashed_leaders("leader"), crashed_leaders("follower")), (1, 0));
}

#[test]
#[ignore = "slow"]
fn following_server_is_neither_the_leader_nor_a_client_agent() {
    let faults = json!([{ "at": "4s", "crash": "following_server" }, { "at": "4s", "crash": "following_server" }]);
    let report = run(&json!({ "faults": faults }));
    let crashes = |hosts: [&str; 3]| hosts.map(|host| count(&report, &format!("{host} crashes"))).iter().sum::<usize>();
    assert_eq!((crashes(["n1", "n2", "n3"]), crashes(["n4", "n5", "n6"])), (2, 0));
}

#[test]
#[ignore = "slow"]
fn isolated_zone_stays_connected_inside() {
    let fields = json!({ "client_agents": 0, "zones": { "big": ["n1", "n2"], "small": ["n3"] }, "max_outage": "4s",
        "duration": "12s", "faults": [{ "at": "4s", "isolate": { "zone": "big" }, "for": "8s" }] });
    let explanation = Explanation::of(Simulation::new(plan(&fields).unwrap()));
    assert_eq!(explanation.report().failure, None);
    assert!(explanation.picture().contains("zone big (n1 n2) is isolated from all others"));
}

#[test]
#[ignore = "slow"]
fn saved_and_shrunk_plans_keep_the_zones_that_matter() {
    let fields = json!({ "client_agents": 0, "zones": { "eu-1": ["n1", "n2"], "us": ["n3"] }, "max_outage": "2s",
        "zone_rtt": { "us-eu-1": "90ms" }, "duration": "8s",
        "faults": [{ "pause": "n3" }, { "at": "4s", "power_cut": { "zone": "eu-1" }, "for": "4s" }] });
    let original = plan(&fields).unwrap();
    assert!(original.to_json().contains(r#""power_cut": {"zone":"eu-1"}"#), "{}", original.to_json());
    assert_eq!(original.to_json().parse().as_ref(), Ok(&original));
    assert_eq!(json!(original).to_string().parse().as_ref(), Ok(&original));

    let shrunk = shrink(&original, Options { jobs: 1, time_limit: None }, Simulation::new, |_, _| {}).unwrap();
    let saved: Plan = shrunk.plan.to_json().parse().unwrap();
    assert_eq!((saved.faults.len(), &saved.zones), (1, &original.zones));
}

#[test]
#[ignore = "slow"]
fn shrinking_removes_zones_that_do_not_matter() {
    let fields = json!({ "clients": 0, "raft_multiplier": 1, "zone_rtt": "2ms", "duration": "3s", "recovery": "0s",
        "faults": [{ "at": "1s", "drift": "leader", "by": "-90%" }, { "isolate": "leader" }] });
    let options = Options { jobs: 1, time_limit: None };
    let shrunk = shrink(&plan(&fields).unwrap(), options, Simulation::new, |_, _| {}).unwrap().plan;
    assert!(shrunk.zones.is_empty() && shrunk.hosts.len() == 3, "{}", shrunk.to_json());
}

#[test]
#[ignore = "slow"]
fn crashed_leader_is_replaced_sooner_than_a_silent_one() {
    let total_outage = |fault: &str| -> Duration {
        let outage = |seed: u64| {
            let fields = json!({ "seed": seed, "client_agents": 0, "zones": null, "zone_rtt": null, "clients": 3,
                "duration": "6s", "recovery": "0s", "faults": [{ "at": "3s", fault: "leader", "for": "2500ms" }] });
            let report = Simulation::new(plan(&fields).unwrap()).run();
            report.stats.impact().longest_outage.clone().unwrap().length
        };
        (0..8).map(outage).sum()
    };
    assert!(total_outage("power_cut") > total_outage("crash") + Duration::from_millis(8 * 100));
}

#[test]
fn invalid_zones_are_refused_with_the_reason() {
    let two = |zones: Value| json!({ "client_agents": 0, "zones": zones });
    let fault = |fault: Value| json!({ "faults": [fault] });
    for (fields, expected) in [
        (json!({ "zones": 7 }), "zones: 7 zones need at least 7 hosts"),
        (json!({ "zones": 0 }), "zones: expected an integer from 1 to 26"),
        (json!({ "zones": ["a"] }), "zones: expected a number, or the hosts of each zone"),
        (json!({ "zones": null }), "zone_rtt: this field needs at least two zones"),
        (json!({ "datacenters": 2 }), "several datacenters cannot have `zones`"),
        (two(json!({ "a": ["n1"], "b": ["n2"] })), "zones: n3 is in no zone"),
        (two(json!({ "a": ["n1", "n2"], "b": ["n2", "n3"] })), "zones.b[0]: n2 is in the zone `a` already"),
        (two(json!({ "a": ["n1", "n2", "n3"], "b": [] })), "zones.b: the zone has no host"),
        (two(json!({ "a": ["n9"] })), "zones.a[0]: there is no host `n9`"),
        (two(json!({ "leader": ["n1"] })), "`leader` is a role"),
        (two(json!({ "<b>": ["n1"] })), "a zone's name must have 1 to 32 letters"),
        (json!({ "zone_rtt": 80 }), "zone_rtt: expected a duration with a unit"),
        (json!({ "zone_rtt": "3s" }), "zone_rtt: expected a duration from 0s to 2s"),
        (json!({ "zone_rtt": { "a-b": "1ms", "a-c": "1ms" } }), "zone_rtt: `b-c` is missing"),
        (json!({ "zone_rtt": { "a-b": "1ms", "b-a": "2ms" } }), "this pair is listed twice"),
        (json!({ "zone_rtt": { "a-d": "1ms" } }), "`a-d` does not name two zones"),
        (fault(json!({ "crash": { "zone": "d" } })), "faults[0]: there is no zone `d`: expected one of a, b, c"),
        (fault(json!({ "crash": { "zone": 1 } })), "faults[0].crash.zone: expected a zone"),
        (fault(json!({ "reset": { "zone": "a" } })), "`reset` cannot strike a zone"),
        (json!({ "zones": 1, "zone_rtt": null, "faults": [{ "isolate": { "zone": "a" } }] }), "can never fire"),
    ] {
        let why = plan(&fields).unwrap_err();
        assert!(why.contains(expected), "{fields}: {why}");
    }
}

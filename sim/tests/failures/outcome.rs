//! Tests what runs and swarms say about outages, failed requests and lost locks, and the plan's bound on outages.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Command, Stdio};

use lictor_sim::stats::Impact;
use lictor_sim::{Plan, Simulation};
use lictor_tests::sweep;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::commands::lictor_sim;
use crate::slow_writers;

/// Returns a plan with production's timing, in which `fault` lasts from 4 s to 12 s.
fn plan_with(mut fault: Value) -> Value {
    fault["at"] = json!("4s");
    fault["for"] = json!("8s");
    with_sized_load(json!({ "servers": 4, "raft_multiplier": 5, "recovery": sweep("0s", "2s"), "faults": [fault] }))
}

/// Replaces the plan's busy default clients in the short form of the tests.
fn with_sized_load(plan: Value) -> Value {
    sweep(with(plan.clone(), "clients", slow_writers(2)), plan)
}

fn split() -> Value {
    plan_with(json!({ "partition": ["n1", "n2"] }))
}

fn with(mut plan: Value, key: &str, value: Value) -> Value {
    plan[key] = value;
    plan
}

fn parse(plan: &Value) -> Plan {
    plan.to_string().parse().unwrap()
}

fn impact(plan: &Value) -> Impact {
    let report = Simulation::new(parse(plan)).run();
    assert_eq!(report.failure, None, "{plan}");
    report.stats.impact().clone()
}

fn folder_with(plan: &Value) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("plan.json"), plan.to_string()).unwrap();
    folder
}

fn json_command(folder: &TempDir, arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_lictor-sim"));
    command.args(arguments.split(' ')).arg("--json").current_dir(folder);
    command
}

fn json_of(folder: &TempDir, arguments: &str) -> Value {
    serde_json::from_slice(&json_command(folder, arguments).output().unwrap().stdout).unwrap()
}

#[test]
#[ignore = "slow"]
fn outage_lasts_as_long_as_writes_cannot_succeed() {
    let pinned = json!([{ "host": "n3", "roams_percent": 0, "mix": { "watch": 0 } }]);
    let full_disks = json!({ "raft_multiplier": sweep(5, 1), "recovery": "2s",
        "faults": [{ "full_disks": true, "for": "20s" }] });
    for (plan, expected) in [
        (split(), 7.5..11.0),
        (with(plan_with(json!({ "crash": "n1" })), "servers", json!(1)), 7.5..11.0),
        (with(plan_with(json!({ "isolate": "n3" })), "clients", pinned), 0.0..0.2),
        (with(with(split(), "duration", json!("9s")), "recovery", json!("0s")), 4.5..5.1),
        (with_sized_load(full_disks), 12.0..23.0),
        (plan_with(json!({ "full_disk": "follower" })), 0.0..0.2),
        (plan_with(json!({ "isolate": "follower" })), 0.0..0.2),
        (json!({ "raft_multiplier": 5, "clients": [{ "think": "2s", "mix": { "watch": 0 } }] }), 0.0..0.2),
    ] {
        let length = impact(&plan).longest_outage.unwrap().length;
        assert!(expected.contains(&length.as_secs_f64()), "{length:?} in {plan}");
    }
}

#[test]
#[ignore = "slow"]
fn outage_is_noticed_although_all_clients_also_watch() {
    let clients = vec![json!({ "mix": { "watch": 200 } }); 2];
    let plan = with(with(split(), "clients", json!(clients)), "max_outage", json!("3s"));
    for seed in 0..sweep(4, 20) {
        let failure = Simulation::new(parse(&with(plan.clone(), "seed", json!(seed)))).run().failure;
        assert_eq!(failure.map(|failure| failure.violation().rule).as_deref(), Some("plan/max-outage"), "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn failover_meets_its_bound() {
    impact(&with(plan_with(json!({ "isolate": "leader" })), "max_outage", json!("3s")));
}

#[test]
#[ignore = "slow"]
fn readers_have_failed_requests_but_no_outage() {
    let readers = json!([{ "mix": { "put": 0, "cas": 0, "delete": 0, "watch": 0 } }]);
    let impact = impact(&with(split(), "clients", readers));
    assert!(impact.longest_outage.is_none() && impact.failed_requests > 0, "{impact:?}");
}

#[test]
#[ignore = "slow"]
fn expected_refusals_are_not_failures() {
    let impact = impact(&json!({ "scenario": "kv+acl", "servers": sweep(1, 3), "raft_multiplier": 1,
        "duration": "3s", "recovery": "0s" }));
    assert!(impact.requests > 0 && impact.failed_requests == 0, "{impact:?}");
}

#[test]
fn every_failed_request_has_a_cause_and_a_line_in_the_log() {
    let plan = with(plan_with(json!({ "crash": "n1" })), "servers", json!(1));
    let report = Simulation::new(parse(&plan)).with_event_log(true).run();
    let impact = report.stats.impact();

    assert!(impact.failure_causes["the client's own agent was down"] > 0, "{impact:?}");
    assert_eq!(impact.failure_causes.values().sum::<u64>(), impact.failed_requests);
    for (cause, count) in &impact.failure_causes {
        let lines = report.event_log.iter().filter(|line| line.contains(&format!(" failed   {cause}: ")));
        assert_eq!(lines.count() as u64, *count, "{cause}");
    }
}

#[test]
#[ignore = "slow"]
fn lock_is_lost_by_a_fault_and_abandoned_by_a_workload() {
    let ended = |seed: u64, mishaps: u64, faults: Value| {
        let client = json!({ "ttl_s": 10, "renews_percent": 30, "tie": "own", "mishaps_percent": mishaps,
            "step_ms": sweep([250, 500], [50, 100]), "lock_delay_ms": 0 });
        let lockers = json!({ "locks": 3, "clients": vec![client; 6] });
        let impact = impact(&json!({ "seed": seed, "raft_multiplier": 1, "clients": 0, "duration": "35s",
            "lockers": lockers, "faults": faults }));
        (impact.lost_locks > 0, impact.abandoned_locks > 0)
    };
    assert_eq!(ended(1, 0, json!([])), (false, false));
    assert_eq!(ended(1, sweep(30, 10), json!([])), (false, true));

    let failing_renewals = json!([{ "at": "4s", "intercept": "forward", "action": "drop", "for": "30s" }]);
    assert!((1..10).any(|seed| ended(seed, 0, failing_renewals.clone()).0));
}

#[test]
#[ignore = "slow"]
fn bound_covers_every_datacenter_and_isolation_is_a_fault() {
    let faults = json!([{ "isolate": "dc2" }, { "at": "4s", "crash": "n1.dc2", "for": "4s" }]);
    let plan = json!({ "datacenters": 2, "servers": 1, "client_agents": 0, "raft_multiplier": 1, "max_outage": "2s",
        "faults": faults });
    let run = json_of(&folder_with(&plan), "run --plan plan.json");
    assert_eq!(run["failure"]["rule"], "plan/max-outage");
    assert_eq!(run["longest_outage"]["datacenter"], "dc2");
    assert_eq!(run["faults"], 2);
}

#[test]
fn invalid_bound_is_rejected() {
    for bound in [json!(5), json!("5"), json!("0s"), json!("-1s"), json!("25h"), json!(true), json!({})] {
        let why = json!({ "max_outage": bound }).to_string().parse::<Plan>().unwrap_err();
        assert!(why.starts_with("max_outage: expected a duration"), "{why}");
    }
}

#[test]
#[ignore = "slow"]
fn bound_survives_saving_and_shrinking() {
    let small = json!({ "servers": 2, "raft_multiplier": 5, "clients": slow_writers(1), "recovery": "1s",
        "faults": [{ "at": "2s", "crash": "n1", "for": "2s" }] });
    let seconds = sweep(2, 5);
    let bounded = with(sweep(small, split()), "max_outage", json!(format!("{seconds}s")));
    let plan = parse(&bounded);
    assert_eq!(plan.to_json().parse::<Plan>().unwrap(), plan);
    assert_eq!(parse(&json!(plan)), plan);

    let folder = folder_with(&bounded);
    assert_eq!(json_of(&folder, "swarm --plan plan.json --seeds 3..4")["verdict"], "failed");
    let (status, printed) = lictor_sim(folder.path(), "run --plan plan-3.min.json");
    assert_eq!(status, 1, "{printed}");
    let servers = format!("{} servers", bounded["servers"]);
    for expected in [servers.as_str(), "rule: plan/max-outage", &format!("the outage exceeds {seconds} s")] {
        assert!(printed.contains(expected), "{printed}");
    }
}

#[test]
#[ignore = "slow"]
fn swarm_gives_the_median_and_the_worst_seed() {
    let small = json!({ "servers": 1, "duration": "4s", "recovery": "0s", "faults": [{ "crash": "n1" }] });
    let folder = folder_with(&sweep(small, split()));
    let outage = |seed: u64| {
        let run = json_of(&folder, &format!("run --plan plan.json --seed {seed}"));
        (run["longest_outage"]["seconds"].as_f64().unwrap(), seed)
    };
    let mut runs = [0, 1, 2].map(outage);
    runs.sort_by(|one, other| one.0.total_cmp(&other.0));

    let result = json_of(&folder, "swarm --plan plan.json --seeds 0..3");
    assert_eq!(result["swarms"][0]["median_outage_seconds"], runs[1].0);
    assert_eq!(result["swarms"][0]["worst_seed"], runs[2].1);

    let mut figures = json_of(&folder, "run --plan plan.json --seed 1")["figures"].take();
    figures["seed"] = json!(1);
    assert_eq!(result["swarms"][0]["figures"][1], figures);
}

#[test]
fn interrupted_swarm_reports_without_waiting_for_its_runs() {
    let folder = folder_with(&json!({ "duration": "24h" }));
    let mut command = json_command(&folder, "swarm --plan plan.json --fresh --jobs 1");
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // The swarm handles signals by the time that it prints its first seed.
    let mut errors = BufReader::new(child.stderr.take().unwrap());
    let mut text = String::new();
    errors.read_line(&mut text).unwrap();
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();

    errors.read_to_string(&mut text).unwrap();
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(130), "{text}");
    assert_eq!(serde_json::from_slice::<Value>(&output.stdout).unwrap()["verdict"], "interrupted");
}

#[test]
#[ignore = "slow"]
fn mixed_runs_first_and_the_other_scenarios_need_time_left() {
    let folder = tempfile::tempdir().unwrap();
    let result = json_of(&folder, "swarm --scenario all --mixed-percent 75 --for 1ns --jobs 1");
    assert_eq!(result["swarms"].as_array().unwrap().len(), 1);
    assert_eq!(result["swarms"][0]["name"], "mixed");
    assert_eq!(lictor_sim(folder.path(), "swarm --mixed-percent 75 --for 1s").0, 2);
}

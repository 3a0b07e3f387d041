//! Gives one plan for each kind of fault to both simulators, and compares their figures.
#![cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]

use std::fs;
use std::process::Command;

use lictor_figures::{Figures, Period, percentile};
use lictor_sim::Simulation;
use lictor_test_require::sweep;
use lictor_test_signals as _;
use serde_json::{Value, json};

/// A figure's name, its value in seconds or as a count, and the difference that chance can cause between two single runs.
type Figure = (&'static str, fn(&Figures) -> Option<f64>, f64);

/// An election timeout is random within 1 s, and the first probe of a dead agent within a few seconds.
const FIGURES: [Figure; 5] = [
    ("write outage", |figures| seconds(figures.write_outage), 1.5),
    ("write latency", |figures| figures.write_latency.map(|latency| latency.median.as_secs_f64()), 0.0),
    ("lock takeover", |figures| seconds(figures.lock_takeover), 5.0),
    ("removal from discovery", |figures| seconds(figures.discovery_removal), 5.0),
    ("lost locks", |figures| Some(figures.lost_locks as f64), 0.0),
];

/// The seconds between two writes of one of three machines. A write that waits at a restarted agent counts as an outage
/// until another machine writes.
const RESOLUTION: f64 = 0.15;

/// Returns the length of a complete period. That of an incomplete one depends on when each simulator ends its run.
fn seconds(period: Option<Period>) -> Option<f64> {
    period.filter(|period| period.is_complete).map(|period| period.length.as_secs_f64())
}

fn in_sim(plan: &Value) -> Figures {
    let report = Simulation::new(plan.to_string().parse().unwrap()).run();
    assert_eq!(report.failure, None, "{plan}");
    report.stats.impact().figures
}

fn in_madsim(plan: &Value) -> Figures {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("plan.json"), plan.to_string()).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_lictor-madsim"));
    let output = command.args(["run", "--plan", "plan.json", "--json"]).current_dir(&folder).output().unwrap();
    assert!(output.status.success(), "{plan}: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_value(serde_json::from_slice::<Value>(&output.stdout).unwrap()["figures"].take()).unwrap()
}

/// Returns the median of a figure. A run with nothing to measure counts as 0.
fn median(runs: &[Figures], figure: fn(&Figures) -> Option<f64>) -> f64 {
    let mut values: Vec<f64> = runs.iter().map(|figures| figure(figures).unwrap_or(0.0)).collect();
    values.sort_by(f64::total_cmp);
    percentile(&values, 50).unwrap()
}

/// Checks that the medians are within 20 % or 50 ms of each other, plus a share of chance that shrinks with more seeds.
/// Returns the runs of both simulators. Only the long form lasts until a lock is taken over.
fn compare(servers: usize, mut fault: Value) -> Vec<Figures> {
    let seeds: u32 = sweep(1, 3);
    fault["at"] = json!("4s");
    if fault["for"].is_null() {
        fault["for"] = json!(sweep("2s", "40s"));
    }
    let duration = sweep("7s", "55s");
    let plan = |seed| {
        json!({ "scenario": "steady", "seed": seed, "servers": servers, "duration": duration, "recovery": "1s",
             "faults": [fault] })
    };
    let plans: Vec<Value> = (0..seeds).map(plan).collect();
    let sim: Vec<Figures> = plans.iter().map(in_sim).collect();
    let madsim: Vec<Figures> = plans.iter().map(in_madsim).collect();

    for (name, figure, chance) in FIGURES {
        let one = median(&sim, figure);
        let other = median(&madsim, figure);
        let tolerance = (one.max(other) * 0.2).max(0.05) + chance / f64::from(seeds).sqrt();
        assert!(
            (one - other).abs() <= tolerance,
            "{name} under {fault}: {one} in lictor-sim, {other} in lictor-madsim"
        );
    }
    [sim, madsim].concat()
}

fn assert_outages(runs: &[Figures], expected: std::ops::Range<f64>) {
    assert!(runs.iter().all(|run| expected.contains(&seconds(run.write_outage).unwrap())), "{runs:#?}");
}

#[test]
#[ignore = "slow"]
fn crash() {
    assert_outages(&compare(3, json!({ "crash": "leader" })), 0.5..5.0);
}

#[test]
#[ignore = "slow"]
fn power_cut_of_a_follower_costs_its_lock_but_no_outage() {
    let runs = compare(3, json!({ "power_cut": "follower" }));
    assert_outages(&runs, 0.0..RESOLUTION);
    assert!(runs.iter().all(|run| run.lost_locks == 1 && run.lost_locks_of_survivors == 0), "{runs:#?}");
}

#[test]
#[ignore = "slow"]
fn pause() {
    assert_outages(&compare(3, json!({ "pause": "leader" })), 0.5..5.0);
}

#[test]
#[ignore = "slow"]
fn isolation() {
    assert_outages(&compare(3, json!({ "isolate": "leader" })), 0.5..5.0);
}

#[test]
#[ignore = "slow"]
fn partition_without_a_majority() {
    assert_outages(&compare(4, json!({ "partition": ["n1", "n2"] })), 1.9..60.0);
}

#[test]
#[ignore = "slow"]
fn power_loss() {
    // Each host restarts at a random time within `for`.
    let runs = compare(3, json!({ "power_loss": true, "for": "100ms" }));
    assert!(runs.iter().all(|run| run.lost_locks == 3), "{runs:#?}");
}

#[test]
#[ignore = "slow"]
fn weather() {
    compare(3, json!({ "weather": { "loss": "1%" } }));
}

#[test]
#[ignore = "slow"]
fn full_disk() {
    assert_outages(&compare(3, json!({ "full_disk": "follower" })), 0.0..RESOLUTION);
}

#[test]
#[ignore = "slow"]
fn graceful_restart() {
    assert_outages(&compare(3, json!({ "graceful_restart": "leader" })), 0.0..0.5);
}

//! Tests how the commands choose seeds: one plan with many seeds, fresh seeds, and the implied scenario.

use std::fs;
use std::path::Path;

use lictor_sim::Plan;
use serde_json::json;
use tempfile::TempDir;

use crate::commands::lictor_sim;
use crate::{quick_seed, sized};

/// A short plan that passes.
const CRASH: &str = r#"{ "scenario": "locks", "duration": "2s", "recovery": "0s", "clients": 1,
  "raft_multiplier": 1, "faults": [{ "at": "1s", "crash": "leader", "for": "500ms" }] }"#;

/// A plan that fails with every seed, because the servers have no time to restart.
const FAILING: &str = r#"{ "raft_multiplier": 1, "duration": "1s", "recovery": "0s", "clients": 0,
  "faults": [{ "at": "500ms", "power_loss": true, "for": "1m" }] }"#;

/// Returns a temporary folder that contains `plan.json`.
fn folder_with(plan: &str) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("plan.json"), plan).unwrap();
    folder
}

fn folder_with_crash() -> TempDir {
    folder_with(&sized(CRASH, json!({ "servers": 1 })))
}

/// Returns the rest of the first line that starts with `prefix`.
fn line_after<'a>(printed: &'a str, prefix: &str) -> &'a str {
    printed.lines().find_map(|line| line.strip_prefix(prefix)).expect(printed)
}

fn complete_plan(folder: &Path, options: &str) -> Plan {
    let (status, printed) = lictor_sim(folder, &format!("plan {options}"));
    assert_eq!(status, 0, "{printed}");
    printed.parse().unwrap()
}

#[test]
fn seed_option_equals_the_seed_field_of_a_short_plan() {
    let text = r#"{ "datacenters": 2, "lockers": {}, "faults": [{ "isolate": "dc2" }] }"#;
    let folder = folder_with(&format!("\u{feff}{text}"));
    let expected: Plan = text.replacen('{', r#"{ "seed": 7,"#, 1).parse().unwrap();
    assert_eq!(complete_plan(folder.path(), "--plan plan.json --seed 7"), expected);
}

#[test]
fn complete_plan_changes_only_in_the_seeds_of_its_datacenters() {
    let saved = Plan::draw(5, "wan");
    let folder = folder_with(&serde_json::to_string(&saved).unwrap());
    assert_eq!(complete_plan(folder.path(), "--plan plan.json --seed 5"), saved);

    let mut varied = complete_plan(folder.path(), "--plan plan.json --seed 2");
    assert_eq!(varied.seed, 2);
    varied.seed = saved.seed;
    for (other, original) in varied.wan.as_mut().unwrap().others.iter_mut().zip(&saved.wan.as_ref().unwrap().others) {
        assert_ne!(other.seed, original.seed);
        other.seed = original.seed;
    }
    assert_eq!(varied, saved);
}

#[test]
#[ignore = "slow"]
fn swarm_of_a_plan_consists_of_the_runs_with_its_seeds() {
    let folder = folder_with_crash();
    let events = |arguments: &str| -> u64 {
        let (status, printed) = lictor_sim(folder.path(), &format!("{arguments} --plan plan.json -v"));
        assert_eq!(status, 0, "{printed}");
        line_after(&printed, "time ").split_whitespace().nth_back(1).unwrap().parse().unwrap()
    };
    let runs = [events("run --seed 3"), events("run --seed 4")];
    assert_ne!(runs[0], runs[1]);
    assert_eq!(events("swarm --seeds 3..5"), runs[0] + runs[1]);
}

#[test]
#[ignore = "slow"]
fn failing_seed_of_a_plan_is_shrunk_saved_and_replayed() {
    let folder = folder_with(FAILING);
    let (status, printed) = lictor_sim(folder.path(), "swarm --plan plan.json --seeds 3..5");
    assert!(status == 1 && printed.contains("2 failed; failing seeds: 3, 4"), "{printed}");
    let replays: Vec<&str> = printed.lines().filter_map(|line| line.strip_prefix("replay:  lictor-sim ")).collect();
    let expected = ["run --plan plan.json --seed 3 -v", "run --plan plan-3.min.json -v"];
    assert_eq!(replays, expected);
    assert!(line_after(&printed, "also:    seed 4 ").ends_with("run --plan plan.json --seed 4 -v"), "{printed}");
    for replay in replays {
        let (status, again) = lictor_sim(folder.path(), replay);
        assert!(status == 1 && printed.contains(line_after(&again, "FAILED")), "{replay}: {again}");
    }
}

#[test]
fn skipped_faults_are_reported_by_their_names_in_the_plan() {
    let folder = folder_with(
        r#"{ "duration": "1s", "recovery": "0s", "clients": 0, "faults": [
          { "at": "500ms", "isolate": "n1", "for": "100ms" },
          { "at": "500ms", "ambush": "a leader commits its own removal", "optional": true }] }"#,
    );
    let (_, printed) = lictor_sim(folder.path(), "swarm --plan plan.json --seeds 0..2 -v");
    assert_eq!(line_after(&printed, "skipped: "), "2 faults (ambush 2)");
    assert_eq!(line_after(&printed, "faults ").trim(), "ambush 2 (2 skipped), isolate 2");
    assert!(line_after(&printed, "warning: ").starts_with("the fault `ambush` fired in no seed"), "{printed}");

    let (_, printed) = lictor_sim(folder.path(), "explain --plan plan.json");
    assert!(line_after(&printed, "skipped: ").starts_with("1 fault (ambush 1)"), "{printed}");
}

#[test]
#[ignore = "slow"]
fn fresh_seeds_differ_and_can_be_repeated() {
    let folder = folder_with_crash();
    let fresh = || lictor_sim(folder.path(), "swarm --plan plan.json --fresh --for 0s --jobs 1").1;
    let printed = fresh();
    assert_ne!(line_after(&printed, "starting at seed "), line_after(&fresh(), "starting at seed "));
    let (_, again) = lictor_sim(folder.path(), line_after(&printed, "repeat:  lictor-sim "));
    assert_eq!(line_after(&again, "plan.json: "), line_after(&printed, "plan.json: "));
}

#[test]
#[ignore = "slow"]
fn implied_scenario_is_pointed_out() {
    let folder = folder_with_crash();
    let seed = quick_seed();
    for (arguments, is_implied) in [
        (format!("run --seed {seed}").as_str(), true),
        (format!("swarm --seeds {seed}..{}", seed + 1).as_str(), true),
        ("plan --seed 7", true),
        ("plan --seed 7 --scenario kv", false),
        ("plan --seed 7 --plan plan.json", false),
        ("swarm --seeds 7..8 --plan plan.json", false),
    ] {
        let (status, printed) = lictor_sim(folder.path(), arguments);
        let has_note = printed.contains("selects the scenario kv; use --scenario mixed");
        assert_eq!((status, has_note), (0, is_implied), "{arguments}: {printed}");
    }
    // The note must not spoil a redirected plan.
    lictor_sim(folder.path(), "plan --seed 7 2>/dev/null >kv.json; true");
    assert_eq!(Plan::load(folder.path().join("kv.json")).unwrap().seed, 7);
}

#[test]
fn run_prints_its_counters_only_on_request() {
    let folder = folder_with_crash();
    let (status, short) = lictor_sim(folder.path(), "run --plan plan.json");
    let totals = short.lines().filter(|line| !line.contains(" failed because "));
    assert!(status == 0 && totals.count() <= 10 && short.ends_with("\npassed\n"), "{short}");
    assert!(line_after(&short, "totals ").contains(", 1 fault, ") && short.contains("\nlocks "), "{short}");
    let (_, long) = lictor_sim(folder.path(), "run --plan plan.json -v");
    assert!(long.contains("\nraft ") && long.contains("\nspeed ") && !short.contains("\nraft "), "{long}");
}

//! Tests that the commands print and save plans in one spelling, whichever release wrote their input.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use lictor_sim::Plan;
use serde_json::{Value, json};

use crate::plans::LOCKS;
use crate::sized;

/// Runs the simulator in `folder`, with `release` as the value of `LICTOR_SIM_JSON`.
fn run(folder: &Path, release: Option<&str>, arguments: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_lictor-sim"));
    command.env_remove("LICTOR_SIM_JSON").envs(release.map(|release| ("LICTOR_SIM_JSON", release)));
    command.args(arguments.split(' ')).current_dir(folder).output().unwrap()
}

/// Returns what `plan` prints for a file with the given text.
fn printed(text: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("plan.json"), text).unwrap();
    let output = run(folder.path(), None, "plan --plan plan.json");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns a plan as 0.4.0 saved it, and as it is printed now.
fn both_spellings(plan: &Plan) -> (String, String) {
    (serde_json::to_string_pretty(plan).unwrap() + "\n", plan.to_json() + "\n")
}

#[test]
fn plan_is_printed_in_the_current_spelling() {
    let (old, new) = both_spellings(&LOCKS.parse().unwrap());
    for input in [LOCKS, &new, &old] {
        assert_eq!(printed(input), new);
    }
}

#[test]
fn saved_plan_stays_new_when_a_script_sets_old_keys() {
    let plan: Plan = LOCKS.parse().unwrap();
    let mut edited: Value = serde_json::from_str(&plan.to_json()).unwrap();
    edited["trouble_ms"] = 60_000.into();
    edited["troubles"] = json!([]);
    let (_, expected) = both_spellings(&Plan { fault_ms: 60_000, faults: Vec::new(), ..plan });
    assert_eq!(printed(&edited.to_string()), expected);
}

#[test]
#[ignore = "slow"]
fn old_plan_is_shrunk_to_the_current_spelling() {
    let folder = tempfile::tempdir().unwrap();
    let failing = r#"{ "duration": "3s", "recovery": "0s", "clients": 0, "raft_multiplier": 1,
      "faults": [{ "at": "1s", "drift": "leader", "by": "-90%" }, { "at": "2s", "isolate": "leader" }] }"#;
    let short = json!({ "duration": "1s",
        "faults": [{ "at": "500ms", "drift": "leader", "by": "-90%" }, { "at": "550ms", "isolate": "leader" }] });
    let (old, _) = both_spellings(&sized(failing, short).parse().unwrap());
    fs::write(folder.path().join("old.json"), old).unwrap();
    for arguments in ["shrink --timeout 0", "swarm --seeds 1..2"] {
        let output = run(folder.path(), None, &format!("{arguments} --plan old.json -o small.json"));
        let path = folder.path().join("small.json");
        let saved = fs::read_to_string(&path).unwrap_or_else(|why| panic!("{why}: {output:?}"));
        fs::remove_file(path).unwrap();

        let (_, new) = both_spellings(&saved.parse().unwrap());
        assert_eq!(saved, new, "{arguments}");
        let report = String::from_utf8(output.stdout).unwrap();
        assert!(report.contains(r#""drift": "leader""#), "{report}");
    }
}

#[test]
fn request_for_another_spelling_is_an_error() {
    for release in ["0.4", "0.3", ""] {
        let output = run(Path::new("."), Some(release), "plan --seed 1");
        let told = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && output.stdout.is_empty(), "{output:?}");
        assert!(told.contains(&format!("LICTOR_SIM_JSON is \"{release}\"")) && told.contains("unset"), "{told}");
    }
    let output = run(Path::new("."), Some("0.5"), "plan --seed 1 --scenario kv");
    assert_eq!(String::from_utf8(output.stdout).unwrap(), Plan::draw(1, "kv").to_json() + "\n");
}

//! Tests in which release's spelling the commands print and save plans.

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
fn printed(release: Option<&str>, text: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("plan.json"), text).unwrap();
    let output = run(folder.path(), release, "plan --plan plan.json");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns a plan as 0.4.0 and as 0.5.0 print it.
fn both_spellings(plan: &Plan) -> (String, String) {
    (serde_json::to_string_pretty(plan).unwrap() + "\n", plan.to_json() + "\n")
}

#[test]
fn plan_is_printed_as_the_variable_or_else_the_input_says() {
    let (old, new) = both_spellings(&LOCKS.parse().unwrap());
    for (input, usual) in [(LOCKS, &new), (&new, &new), (&old, &old)] {
        assert_eq!(&printed(None, input), usual);
        assert_eq!(printed(Some("0.4"), input), old);
        assert_eq!(printed(Some("0.5"), input), new);
    }
}

#[test]
fn plan_of_a_seed_is_old_only_on_request() {
    let (old, new) = both_spellings(&Plan::draw(1, "kv"));
    for (release, expected) in [(None, &new), (Some("0.5"), &new), (Some("0.4"), &old)] {
        let output = run(Path::new("."), release, "plan --seed 1 --scenario kv");
        assert_eq!(&String::from_utf8(output.stdout).unwrap(), expected);
    }
}

#[test]
fn saved_plan_stays_new_when_a_script_sets_old_keys() {
    let plan: Plan = LOCKS.parse().unwrap();
    let mut edited: Value = serde_json::from_str(&plan.to_json()).unwrap();
    edited["trouble_ms"] = 60_000.into();
    edited["troubles"] = json!([]);
    let (_, expected) = both_spellings(&Plan { fault_ms: 60_000, faults: Vec::new(), ..plan });
    assert_eq!(printed(None, &edited.to_string()), expected);
}

#[test]
fn shrunk_plan_is_saved_as_the_variable_or_else_the_input_says() {
    let folder = tempfile::tempdir().unwrap();
    let failing = r#"{ "duration": "3s", "recovery": "0s", "clients": 0,
      "faults": [{ "at": "1s", "drift": "leader", "by": "-90%" }, { "at": "2s", "isolate": "leader" }] }"#;
    let short = json!({ "duration": "1s",
        "faults": [{ "at": "500ms", "drift": "leader", "by": "-90%" }, { "at": "550ms", "isolate": "leader" }] });
    let (old, new) = both_spellings(&sized(failing, short).parse().unwrap());
    fs::write(folder.path().join("old.json"), old).unwrap();
    fs::write(folder.path().join("new.json"), new).unwrap();
    for (release, arguments, is_old) in [
        (None, "shrink --timeout 0 --plan old.json", true),
        (None, "shrink --timeout 0 --plan new.json", false),
        (Some("0.4"), "shrink --timeout 0 --plan new.json", true),
        (None, "swarm --seeds 1..2 --plan old.json", true),
    ] {
        let output = run(folder.path(), release, &format!("{arguments} -o small.json"));
        let path = folder.path().join("small.json");
        let saved = fs::read_to_string(&path).unwrap_or_else(|why| panic!("{why}: {output:?}"));
        fs::remove_file(path).unwrap();

        let (old, new) = both_spellings(&saved.parse().unwrap());
        assert_eq!(saved, if is_old { old } else { new }, "{arguments}");
        let report = String::from_utf8(output.stdout).unwrap();
        assert_eq!(report.contains(r#"{"drift":{"ppm":"#), is_old, "{report}");
    }
}

#[test]
fn unknown_release_is_an_error() {
    for release in ["0.3", "0.4.0", ""] {
        let output = run(Path::new("."), Some(release), "plan --seed 1");
        let told = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && output.stdout.is_empty(), "{output:?}");
        assert!(told.contains(&format!("LICTOR_SIM_JSON is \"{release}\": set it to 0.4 or 0.5")), "{told}");
    }
}

//! Tests that a hand-written plan passes only with the agent's timings, and only if its faults have struck.

use std::fs;

use lictor_sim::Plan;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::commands::lictor_sim;

fn folder_with(faults: &Value) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let plan = json!({ "clients": 0, "duration": "4s", "recovery": "1s", "faults": faults });
    fs::write(folder.path().join("plan.json"), plan.to_string()).unwrap();
    folder
}

/// Returns the exit status and the JSON result of a command.
fn result(folder: &TempDir, arguments: &str) -> (i32, Value) {
    let (status, _) = lictor_sim(folder.path(), &format!("{arguments} --json >result.json 2>/dev/null; exit $?"));
    (status, serde_json::from_slice(&fs::read(folder.path().join("result.json")).unwrap()).unwrap())
}

#[test]
fn plan_has_the_timings_of_an_agent_and_names_its_multiplier() {
    for scenario in ["kv", "locks", "cluster"] {
        let plan: Plan = json!({ "scenario": scenario }).to_string().parse().unwrap();
        let pool = plan.pool.unwrap();
        assert_eq!(plan.raft_multiplier, 5);
        assert_eq!([pool.retry_ms, pool.push_pull_ms, pool.reconnect_ms], [30_000; 3]);
    }

    let folder = folder_with(&json!([]));
    assert_eq!(result(&folder, "run --plan plan.json").1["raft_multiplier"], 5);
    let (_, printed) = lictor_sim(folder.path(), "swarm --plan plan.json --seeds 0..1");
    assert!(printed.contains("\ntiming:  raft multiplier 5\n"), "{printed}");
}

#[test]
#[ignore = "slow"]
fn fault_that_never_strikes_is_no_pass_unless_it_is_optional() {
    // The first entry of each pair strikes, although the second has the same name.
    for (strikes, skipped) in [
        (json!({ "crash": "n2", "for": "2s" }), json!({ "at": "3s", "crash": "n2", "for": "10ms" })),
        (json!({ "at": "0s", "ambush": "leads" }), json!({ "ambush": "a leader commits its own removal" })),
    ] {
        let folder = folder_with(&json!([strikes, skipped]));
        for command in ["run", "swarm --seeds 0..2"] {
            let (status, result) = result(&folder, &format!("{command} --plan plan.json"));
            assert_eq!((status, &result["verdict"]), (2, &json!("untestable")), "{command}: {result}");
            let (_, printed) = lictor_sim(folder.path(), &format!("{command} --plan plan.json"));
            assert!(printed.contains("error: faults[1] (") && !printed.contains("passed"), "{printed}");
        }

        lictor_sim(folder.path(), "plan --plan plan.json >complete.json");
        assert_eq!(result(&folder, "run --plan complete.json").0, 0);

        let mut optional = skipped;
        optional["optional"] = json!(true);
        let (status, result) = result(&folder_with(&json!([strikes, optional])), "run --plan plan.json");
        assert_eq!((status, &result["skipped_faults"]), (0, &json!(1)), "{result}");
    }
}

#[test]
#[ignore = "slow"]
fn swarm_passes_if_a_fault_strikes_in_some_seed() {
    let folder = folder_with(&json!([{ "at": "3s", "crash": "leader" }, { "at": "3100ms", "graceful_restart": "n1" }]));
    let (status, result) = result(&folder, "swarm --plan plan.json --seeds 0..16");
    assert!(status == 0 && result["swarms"][0]["skipped_faults"] != 0, "{result}");
}

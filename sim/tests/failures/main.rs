//! Tests the simulator's tools for investigating a failure: plan shrinking, the story (a text summary), the picture,
//! the HTML page and the log.

mod aimed;
mod commands;
mod endings;
mod inputs;
mod outcome;
mod overlaps;
mod page;
mod plans;
mod seeds;
mod shrink;
mod spelling;
mod verdicts;
mod zones;

use std::path::{Path, PathBuf};

use lictor_sim::Plan;
use lictor_tests::sweep;
use serde_json::{Map, Value, json};

/// Returns the path of a file under `docs/`.
fn document(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(name)
}

/// Returns the example plan that is meant to fail. In this plan, a clock runs too slowly.
fn slow_clock() -> Plan {
    let text = std::fs::read_to_string(document("plans/slow-clock.json")).expect("the plan is there");
    serde_json::from_str(&text).expect("it is a plan")
}

/// Returns [`slow_clock`]. The short form keeps all faults, but only three servers and one slow client.
fn sized_slow_clock() -> Plan {
    let mut small = slow_clock();
    small.hosts.truncate(3);
    small.clients.retain(|client| client.host == 1);
    small.liveness_ms = 0;
    sweep(small, slow_clock())
}

/// Returns the JSON text `plan`. In the short form of the tests, the fields of `short` replace those of the plan.
fn sized(plan: &str, short: Value) -> String {
    let mut fields: Map<String, Value> = serde_json::from_str(plan).expect("the plan is a JSON object");
    let Value::Object(short) = short else { panic!("the short form is not a JSON object") };
    fields.extend(short);
    sweep(format!("{:#}", Value::Object(fields)), plan.to_owned())
}

/// Returns the settings of `count` key clients that only write, and cause few events.
fn slow_writers(count: usize) -> Value {
    vec![json!({ "think": "400ms", "mix": { "get": 0, "list": 0, "watch": 0 } }); count].into()
}

/// Returns a seed of the scenario `kv` that runs quickly.
fn quick_seed() -> u64 {
    sweep(61, 7)
}

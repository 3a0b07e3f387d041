//! Tests the simulator's tools for investigating a failure: plan shrinking, the story (a text summary), the picture,
//! the HTML page and the log.

mod aimed;
mod commands;
mod endings;
mod inputs;
mod outcome;
mod page;
mod plans;
mod seeds;
mod shrink;
mod spelling;

use std::path::{Path, PathBuf};

use lictor_sim::Plan;
// Linking this crate resets the inherited signal handling before the tests start any process.
use lictor_tests as _;

/// Returns the path of a file under `docs/`.
fn document(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(name)
}

/// Returns the example plan that is meant to fail. In this plan, a clock runs too slowly.
fn slow_clock() -> Plan {
    let text = std::fs::read_to_string(document("plans/slow-clock.json")).expect("the plan is there");
    serde_json::from_str(&text).expect("it is a plan")
}

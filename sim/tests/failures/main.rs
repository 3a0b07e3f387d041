//! What the simulator does with a failure: the small plan, the story, the picture, the page and the log.

mod commands;
mod page;
mod plans;
mod shrink;

use std::path::{Path, PathBuf};

use lictor_sim::Plan;
// Resets the signal handling that the tests have inherited, before they start any process.
use lictor_tests as _;

/// Returns a file of the documents.
fn document(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(name)
}

/// Returns the plan that fails on purpose.
fn slow_clock() -> Plan {
    let text = std::fs::read_to_string(document("plans/slow-clock.json")).expect("the plan is there");
    serde_json::from_str(&text).expect("it is a plan")
}

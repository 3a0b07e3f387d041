//! Remote execution: the request and response bodies of `/v1/exec` and its subpaths.

mod events;
mod job;
pub(crate) mod output;

pub use events::{EventWriter, outcome_json, outcome_name, summary_json};
pub use job::{describe, read, read_min_healthy_time};

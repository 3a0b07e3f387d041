//! Remote execution: the bodies of `/v1/exec` and the endpoints below it.

mod events;
mod job;
pub(crate) mod output;

pub use events::{EventWriter, outcome_json, outcome_name, summary_json};
pub use job::{describe, read};

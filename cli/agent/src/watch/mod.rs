//! Runs the watches that are defined in configuration files. `lictor watch` also uses this code. This module is not a
//! stable interface.

mod definition;
mod handler;
mod set;
mod subject;

pub(crate) use definition::{Definition, parse as definitions};
pub use handler::Handler;
use lictor_client::watch::Subject;
use lictor_client::{Client, Error, Indexed, Watch};
pub(crate) use set::WatchSet;
pub use subject::SubjectOptions;

/// Checks that a watch of `subject` can have the expression `filter`. An empty filter is always accepted.
///
/// # Errors
/// Returns a message for the user if the watch type has no filters.
pub fn check_filter(subject: &Subject, filter: &str) -> Result<(), String> {
    if filter.is_empty() || matches!(subject.kind(), "services" | "nodes" | "service" | "checks") {
        return Ok(());
    }
    Err("Invalid parameters: [filter]. Only the types services, nodes, service and checks have a filter".to_owned())
}

/// Returns a watch of `subject`, limited to the results that match `filter` unless that is empty.
pub fn filtered_watch(client: &Client, subject: &Subject, filter: &str) -> Watch<String> {
    let query = client.query_json(subject);
    if filter.is_empty() { query.watch() } else { query.filter(filter).watch() }
}

/// Waits for the next change of `subject`, and retries failed requests indefinitely. Each failure is passed to `report`
/// as a message for the user.
///
/// # Errors
/// Returns a message for the user if a response is not the expected JSON. The watch remains usable.
pub async fn next_change(
    watch: &mut Watch<String>,
    subject: &Subject,
    report: impl Fn(&str),
) -> Result<Indexed<String>, String> {
    loop {
        match watch.next().await {
            Ok(change) => return Ok(change),
            Err(error @ Error::Decode(_)) => return Err(format!("Error encoding output: {error}")),
            Err(error) => {
                report(&format!(
                    "watch (type: {}) errored: {error}, retry in {:?}",
                    subject.kind(),
                    watch.retry_delay()
                ));
            }
        }
    }
}

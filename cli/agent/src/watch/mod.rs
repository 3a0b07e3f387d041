//! Runs the watches that are defined in configuration files. `lictor watch` also uses this code. This module is not a
//! stable interface.

mod definition;
mod handler;
mod set;
mod subject;

pub(crate) use definition::{Definition, parse as definitions};
pub use handler::Handler;
use lictor_client::watch::Subject;
use lictor_client::{Error, Indexed, Watch};
pub(crate) use set::WatchSet;
pub use subject::SubjectOptions;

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

//! The parts of the API that both the engine and the client library need. The engine re-exports them.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::duration;
use crate::time::Duration;

/// The minimum TTL of a key.
pub const MIN_TTL: Duration = Duration::from_secs(1);

/// The maximum TTL of a key, which is 365 days.
pub const MAX_TTL: Duration = Duration::from_secs(365 * 24 * 3600);

/// The maximum number of items in one page of key history.
pub const MAX_PAGE_ITEMS: usize = 10_000;

/// The flags that mark a key as part of a semaphore.
pub const SEMAPHORE_FLAGS: u64 = 0xe0f6_9a2b_aa41_4de0;

/// Checks that the TTL of a key is within the limits.
///
/// # Errors
/// Fails with a message that names the limits.
pub fn check_ttl(ttl: Duration) -> Result<(), String> {
    if (MIN_TTL..=MAX_TTL).contains(&ttl) {
        return Ok(());
    }
    let [ttl, min, max] = [ttl, MIN_TTL, MAX_TTL].map(duration::format);
    Err(format!("the ttl {ttl} is out of range: use a duration from {min} to {max}"))
}

/// Returns an event's index, which is the XOR of the two halves of its ID. The index is never 0.
#[must_use]
pub fn index_of(id: Uuid) -> u64 {
    let (high, low) = id.as_u64_pair();
    (high ^ low).max(1)
}

/// Parses a boolean in any of the spellings that Go accepts.
#[must_use]
pub fn parse_boolean(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// The availability of writes in a cluster that has a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Writes {
    /// A quorum of the voters is healthy.
    Working,
    /// The healthy voters do not form a quorum, so writes may stall.
    AtRisk,
    /// The leader cannot commit.
    Failing,
}

//! The date of a snapshot and the numbers of its objects, by which an operator recognizes an old or empty backup.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lictor_core::store::Store;
use serde::Serialize;

/// The start of the year 10000, which RFC 3339 cannot represent.
const END_OF_DATES: Duration = Duration::from_hours(70_389_528);

/// The numbers of the objects that a restore would create.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Counts {
    pub(super) keys: usize,
    pub(super) nodes: usize,
    /// The number of service instances, including the service `consul` of each server.
    services: usize,
    checks: usize,
    pub(super) sessions: usize,
    tokens: usize,
}

impl Counts {
    pub(super) fn new(store: &Store) -> Self {
        Self {
            keys: store.kv_len(),
            nodes: store.nodes().count(),
            services: store.nodes().map(|node| store.services_of(&node.name).count()).sum(),
            checks: store.nodes().map(|node| store.checks_of(&node.name).count()).sum(),
            sessions: store.sessions().count(),
            tokens: store.tokens().count(),
        }
    }

    /// Returns each count with its label.
    pub(super) const fn rows(&self) -> [(&'static str, usize); 6] {
        [
            ("Keys", self.keys),
            ("Nodes", self.nodes),
            ("Services", self.services),
            ("Checks", self.checks),
            ("Sessions", self.sessions),
            ("Tokens", self.tokens),
        ]
    }
}

/// Returns when a snapshot was saved. Lictor and Consul both use the ID `<term>-<index>-<Unix milliseconds>`. Returns
/// `None` for any other ID.
pub(super) fn saved_at(id: &str) -> Option<SystemTime> {
    let since_epoch = Duration::from_millis(id.splitn(3, '-').nth(2)?.parse().ok()?);
    (since_epoch < END_OF_DATES).then(|| UNIX_EPOCH + since_epoch)
}

/// Returns the result of [`saved_at`] in RFC 3339 format.
pub(super) fn date(id: &str) -> Option<String> {
    saved_at(id).map(|time| humantime::format_rfc3339_seconds(time).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn date_comes_from_a_well_formed_id() {
        assert_eq!(date("2-9-1700000000999").unwrap(), "2023-11-14T22:13:20Z");
        assert_eq!(date("2-9-253402300799999").unwrap(), "9999-12-31T23:59:59Z");
        for id in ["", "2-9", "2-9-x", "2-9-1-1", "2-9-253402300800000", "2-9-18446744073709551615"] {
            assert_eq!(date(id), None, "{id}");
        }
    }
}

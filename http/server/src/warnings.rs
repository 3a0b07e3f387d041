//! Logs warnings about questionable service and check registrations. Each warning is logged only once, because clients
//! repeat their registrations.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use lictor_core::log_text::{redact, truncate};
use tracing::warn;

/// The maximum number of distinct warnings that are logged.
const LOGGED: usize = 256;

/// The maximum length of a warning in bytes. Longer warnings are truncated before they are logged and remembered.
const REMARK_BYTES: usize = 512;

/// The warnings that have been logged.
#[derive(Debug, Default)]
pub(crate) struct Remarks(Mutex<BTreeSet<String>>);

impl Remarks {
    /// Logs each warning that has not been logged before.
    pub(crate) fn log(&self, remarks: Vec<String>) {
        for remark in remarks {
            if self.is_new(&remark) {
                warn!(
                    "http: a client registered a service or check whose definition may contain a mistake: {}",
                    truncate(&redact(&remark, &[]), REMARK_BYTES)
                );
            }
        }
    }

    fn is_new(&self, remark: &str) -> bool {
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Ignore the leading service name, so that the same warning for different services is logged once.
        let what = remark.split_once("': ").map_or(remark, |(_, what)| what);
        logged.len() < LOGGED && logged.insert(truncate(what, REMARK_BYTES).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_deduplicated_and_limited() {
        let remarks = Remarks::default();
        assert!(remarks.is_new("'a': unknown key x of the service"));
        assert!(!remarks.is_new("'b': unknown key x of the service"));
        assert!(remarks.is_new("'b': unknown key y of the service"));
        let new = (0..2 * LOGGED).filter(|n| remarks.is_new(&format!("'b': unknown key {n} of the service"))).count();
        assert_eq!(new, LOGGED - 2);
    }
}

//! The small state files in which registrations are persisted (see [`crate::state_file`]).
//!
//! | path under `agent/` | content |
//! |---|---|
//! | `services/<hash of the ID>` | a service |
//! | `updates/<hash of the ID>` | the updated form of a service from a configuration file |
//! | `checks/<hash of the ID>` | a check, or maintenance mode |
//! | `states/<hash of the ID>` | the status and deadline of a TTL check |

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::api::agent::{CheckDefinition, LaterKinds, ServiceDefinition};
use crate::api::health::CRITICAL;
use crate::disk::state_file::seal;
use crate::time::Duration;

pub(super) const SERVICES: &str = "services/";
pub(super) const UPDATES: &str = "updates/";
pub(super) const CHECKS: &str = "checks/";
pub(super) const STATES: &str = "states/";

/// The deadline in the state file of a TTL check that is critical for lack of an update. It has passed on every clock.
pub(super) const EXPIRED: Duration = Duration::ZERO;

/// A write or deletion of a state file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateFileChange {
    /// The name of the file, relative to [`FOLDER`](crate::state_file::FOLDER).
    pub name: String,
    /// The new content of the file, or `None` to delete the file.
    pub content: Option<Vec<u8>>,
}

/// A check in a state file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum PersistedCheck {
    /// A check with a definition.
    Defined(Box<CheckDefinition>),
    /// Maintenance mode of the node or of a service.
    Maintenance {
        /// The ID of the service, or an empty string for the node.
        service: String,
        reason: String,
        token: String,
    },
    /// A check whose type was added after version 1 of the state file format.
    OfLaterKind(Box<CheckDefinition>, LaterKinds),
}

impl PersistedCheck {
    pub(super) fn defined(mut check: CheckDefinition) -> Self {
        let later = std::mem::take(&mut check.later);
        match later == LaterKinds::default() {
            true => Self::Defined(Box::new(check)),
            false => Self::OfLaterKind(Box::new(check), later),
        }
    }

    /// Returns the ID of a check whose stored definition starts as critical. Such a TTL check is critical for as long as
    /// it has no state file. Definitions from Consul or from release 0.4 may have no status.
    pub(super) fn id_if_critical(&self) -> Option<&String> {
        match self {
            Self::Defined(check) | Self::OfLaterKind(check, _) if check.status == CRITICAL => Some(&check.id),
            _ => None,
        }
    }
}

/// A service from a configuration file with all of its updates, as stored in a state file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PersistedUpdate {
    /// The [`fingerprint`] of the file's definition to which the updates apply.
    pub(super) base: [u8; 16],
    pub(super) service: ServiceDefinition,
}

/// Returns a hash of a service's definition, from which the checks have been removed.
pub(super) fn fingerprint(service: &ServiceDefinition) -> [u8; 16] {
    Uuid::new_v5(&Uuid::NAMESPACE_OID, &seal(service)).into_bytes()
}

/// The latest update of a TTL check, as stored in a state file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PersistedState {
    /// The ID of the check.
    pub(super) id: String,
    pub(super) status: String,
    pub(super) output: String,
    /// The Unix time at which the TTL expires, or `None` if the agent did not know the wall-clock time.
    pub(super) until: Option<Duration>,
}

/// Returns the file name for an ID. The name is a hash, because an ID can be any text of any length. Finding a hash
/// collision would take decades.
pub(super) fn file_name(folder: &str, id: &str) -> String {
    format!("{folder}{}", Uuid::new_v5(&Uuid::NAMESPACE_OID, id.as_bytes()).simple())
}

pub(super) fn persist_service(service: &ServiceDefinition) -> StateFileChange {
    StateFileChange { name: file_name(SERVICES, &service.id), content: Some(seal(service)) }
}

pub(super) fn persist_update(configured: &ServiceDefinition, service: &ServiceDefinition) -> StateFileChange {
    let update = PersistedUpdate { base: fingerprint(configured), service: service.clone() };
    StateFileChange { name: file_name(UPDATES, &service.id), content: Some(seal(&update)) }
}

pub(super) fn persist_check(id: &str, check: &PersistedCheck) -> StateFileChange {
    StateFileChange { name: file_name(CHECKS, id), content: Some(seal(check)) }
}

/// Returns the file of a check that a client registers. The initial status of a TTL check is always stored.
pub(super) fn persist_registered(check: &CheckDefinition) -> StateFileChange {
    let mut stored = check.clone();
    if !stored.ttl.is_zero() && stored.status.is_empty() {
        CRITICAL.clone_into(&mut stored.status);
    }
    persist_check(&check.id, &PersistedCheck::defined(stored))
}

/// Returns an empty state file, which restores as critical.
pub(super) fn erase_state(id: &str) -> StateFileChange {
    StateFileChange { name: file_name(STATES, id), content: Some(Vec::new()) }
}

pub(super) fn persist_state(state: &PersistedState) -> StateFileChange {
    StateFileChange { name: file_name(STATES, &state.id), content: Some(seal(state)) }
}

pub(super) fn delete(folder: &str, id: &str) -> StateFileChange {
    StateFileChange { name: file_name(folder, id), content: None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::state_file::assert_same;

    #[test]
    fn file_names_are_unique_and_stable() {
        let long = "x".repeat(10_000);
        let names: std::collections::BTreeSet<_> =
            ["", "a", "A", "a/b", "a\0b", "..", &long].map(|id| file_name(SERVICES, id)).into();
        assert_eq!(names.len(), 7);
        for name in names {
            let hash = name.strip_prefix(SERVICES).unwrap();
            assert!(hash.len() == 32 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()), "{name}");
        }
        // The names must stay stable so that files from earlier runs are found.
        assert_eq!(file_name(CHECKS, "web"), "checks/e8cd958e66455478bdcf1cd19353ac12");
    }

    #[test]
    fn service_format_matches_version_1() {
        assert_same::<ServiceDefinition>(include_str!("../../../samples/state-1/services.txt"));
    }

    #[test]
    fn check_format_matches_version_1() {
        assert_same::<PersistedCheck>(include_str!("../../../samples/state-1/checks.txt"));
    }

    #[test]
    fn state_format_matches_version_1() {
        assert_same::<PersistedState>(include_str!("../../../samples/state-1/states.txt"));
    }
}

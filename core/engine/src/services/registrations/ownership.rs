//! Keeps one definition from replacing another service's check, which could make that service look healthy.
//!
//! IDs are compared case-insensitively, as in the catalog. The *owner* of a check is its service, or the node.

use std::collections::{BTreeMap, BTreeSet};

use super::definition::ValidService;
use super::item::folded;
use super::persisted::{PersistedCheck, StateFileChange, persist_check};
use super::register::InitialStatus;
use super::registry::Origin;
use super::{RegistrationEvent, Registrations};
use crate::api::Error;
use crate::api::agent::CheckDefinition;
use crate::api::health::{SERF_CHECK_ID, id_in_use};
use crate::case::same_name;
use crate::time::Instant;

/// Fails if two services or two checks in the configuration files have the same ID.
pub(super) fn require_unique_ids(services: &[ValidService], checks: &[CheckDefinition]) -> Result<(), Error> {
    let mut ids = BTreeSet::new();
    if let Some(ValidService { service, .. }) = services.iter().find(|it| !ids.insert(folded(&it.service.id))) {
        return Err(Error::BadDefinition(format!(
            "two services have the ID {:?}: give each service its own id, which defaults to its name",
            service.id
        )));
    }

    let mut seen = BTreeMap::new();
    for check in services.iter().flat_map(|service| &service.checks).chain(checks) {
        require_own_id(check)?;
        if let Some(first) = seen.insert(folded(&check.id), check) {
            return Err(repeated_check(first, check));
        }
    }
    Ok(())
}

/// Fails if a service's check has the ID of `serfHealth`, which the node has in the catalog only. Deregistering such a
/// service would end the node's sessions.
fn require_own_id(check: &CheckDefinition) -> Result<(), Error> {
    if !check.service_id.is_empty() && same_name(&check.id, SERF_CHECK_ID) {
        return Err(id_in_use(&check.id, ""));
    }
    Ok(())
}

/// Fails if a service has different checks with the same ID. Identical checks lose nothing by becoming one.
pub(super) fn require_distinct_checks(checks: &[CheckDefinition]) -> Result<(), Error> {
    let mut seen = BTreeMap::new();
    for check in checks {
        if let Some(first) = seen.insert(folded(&check.id), check).filter(|first| *first != check) {
            return Err(repeated_check(first, check));
        }
    }
    Ok(())
}

fn repeated_check(first: &CheckDefinition, second: &CheckDefinition) -> Error {
    let owner = |check: &CheckDefinition| match &*check.service_id {
        "" => "the node".to_owned(),
        service => format!("service {service:?}"),
    };
    let owners = if first.service_id == second.service_id {
        owner(first)
    } else {
        format!("{} and {}", owner(first), owner(second))
    };
    Error::BadDefinition(format!("two checks of {owners} have the ID {:?}: give each check its own ID", second.id))
}

impl Registrations {
    /// Fails if a client's check has the ID of a check with another owner.
    pub(super) fn require_same_owners(&self, checks: &[CheckDefinition]) -> Result<(), Error> {
        checks.iter().try_for_each(require_own_id)?;
        checks.iter().try_for_each(|check| self.require_same_owner(check, |_, _| true))
    }

    /// Fails if a check in the configuration files has the ID of a client's check with another owner. `kept` has the IDs
    /// of the services that exist after the reload.
    pub(super) fn require_no_client_check(
        &self,
        check: &CheckDefinition,
        kept: &BTreeSet<&String>,
    ) -> Result<(), Error> {
        self.require_same_owner(check, |owner, origin| {
            origin == Origin::Client && (owner.is_empty() || kept.contains(owner))
        })
    }

    /// Fails if a check with this ID has another owner. Considers only the checks whose owner and origin `counts` selects.
    fn require_same_owner(
        &self,
        check: &CheckDefinition,
        counts: impl Fn(&String, Origin) -> bool,
    ) -> Result<(), Error> {
        // State files of earlier releases can hold IDs that differ only in case, and each of them stays usable.
        if self.check(&check.id).is_some_and(|old| old.service_id == check.service_id) {
            return Ok(());
        }
        let mut others =
            self.registry.checks_like(&check.id).filter(|old| !same_name(&old.entry.service_id, &check.service_id));
        match others.find(|old| counts(&old.entry.service_id, old.origin)) {
            Some(old) => Err(id_in_use(&check.id, &old.entry.service_id)),
            None => Ok(()),
        }
    }

    /// Returns whether the configuration files use the ID of a stored check for another owner.
    pub(super) fn is_displaced_by_file(&self, id: &str, service: &str) -> bool {
        let mut same_id = self.registry.checks_like(id);
        same_id.any(|check| check.origin == Origin::File && !same_name(&check.entry.service_id, service))
    }

    /// Restores a check whose ID the configuration files have taken, under a new ID. Returns the check's new file.
    ///
    /// Refusing to start would take all services down, and dropping the check would make its service look healthy.
    pub(super) fn restore_renamed(&mut self, now: Instant, mut check: CheckDefinition) -> StateFileChange {
        let former = std::mem::take(&mut check.id);
        check.id = match &*check.service_id {
            "" => format!("node:{former}"),
            service => format!("service:{service}:{former}"),
        };
        // An interrupted start may have stored the same check under its new ID already.
        while self.checks_like(&check.id).any(|old| old.service_id != check.service_id || old.name != check.name) {
            check.id.push('+');
        }

        self.notify(RegistrationEvent::Renamed { check: former, to: check.id.clone() });
        let file = persist_check(&check.id, &PersistedCheck::defined(check.clone()));
        self.put_check(now, check, Origin::Client, InitialStatus::KeepResult);
        file
    }
}

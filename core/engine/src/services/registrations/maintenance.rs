//! Maintenance mode for services and nodes. It is implemented as a check that is critical for as long as it exists.

use super::change::Change;
use super::definition::{DEFINITION_BYTES, StatusSource};
use super::persisted::{PersistedCheck, StateFileChange, persist_check};
use super::register::InitialStatus;
use super::registry::Check;
use super::sync::Item;
use super::{RegistrationEvent, Registrations};
use crate::api::health::CRITICAL;
use crate::api::{Error, catalog};
use crate::time::Instant;

/// The ID of the node's maintenance check. The check exists only while the node is in maintenance mode.
pub const NODE_MAINTENANCE: &str = "_node_maintenance";
/// The ID prefix of a service's maintenance check. The service ID follows the prefix. The check exists only while the
/// service is in maintenance mode.
pub const SERVICE_MAINTENANCE: &str = "_service_maintenance:";

/// The maximum size of a reason. The maintenance check must fit in one catalog registration with its node and service,
/// and it contains the service's ID twice.
const REASON_BYTES: usize = DEFINITION_BYTES / 2;

const NODE_NAME: &str = "Node Maintenance Mode";
const SERVICE_NAME: &str = "Service Maintenance Mode";
const NODE_REASON: &str =
    "Maintenance mode is enabled for this node, but no reason was provided. This is a default message.";
const SERVICE_REASON: &str =
    "Maintenance mode is enabled for this service, but no reason was provided. This is a default message.";

impl Registrations {
    /// Enables or disables maintenance mode for a service, and returns the state files to write. If the mode is already
    /// enabled, the existing reason is kept.
    ///
    /// # Errors
    /// Fails if the service does not exist, the reason is too long, or there are too many checks.
    pub fn set_service_maintenance(
        &mut self,
        now: Instant,
        service: &str,
        enable: bool,
        (reason, token): (&str, &str),
    ) -> Result<Vec<StateFileChange>, Error> {
        let change = self.apply_maintenance(now, Some(service), enable, (reason, token))?;
        Ok(self.ordered_files(&change))
    }

    /// Enables or disables maintenance mode for the node, and returns the state files to write. If the mode is already
    /// enabled, the existing reason is kept.
    ///
    /// # Errors
    /// Fails if the reason is too long or there are too many checks.
    pub fn set_node_maintenance(
        &mut self,
        now: Instant,
        enable: bool,
        (reason, token): (&str, &str),
    ) -> Result<Vec<StateFileChange>, Error> {
        let change = self.apply_maintenance(now, None, enable, (reason, token))?;
        Ok(self.ordered_files(&change))
    }

    /// Sets the maintenance mode of a service in memory, or that of the node if `service` is `None`.
    pub(crate) fn apply_maintenance(
        &mut self,
        now: Instant,
        service: Option<&str>,
        enable: bool,
        (reason, token): (&str, &str),
    ) -> Result<Change, Error> {
        let service = match service {
            Some("") => return Err(Error::NoServiceNamed),
            Some(id) if self.registry.service(id).is_none() => return Err(Error::ServiceNotRegistered(id.to_owned())),
            _ => service.unwrap_or_default(),
        };
        if enable && reason.len() > REASON_BYTES {
            let text = format!("the maintenance reason exceeds the limit of {REASON_BYTES} bytes: shorten it");
            return Err(Error::BadDefinition(text));
        }
        let id = id_of(service);
        self.check_capacity_for_checks(usize::from(enable && self.registry.check(&id).is_none()))?;

        let mut change = Change::default();
        change.items.insert(Item::Check(id.clone()));
        // An ordinary check may be using the ID.
        let is_enabled = self.registry.check(&id).is_some_and(|check| check.source == StatusSource::Maintenance);
        if self.registry.check(&id).is_some() && !(enable && is_enabled) {
            self.remove_check(&id, &mut change);
        }
        if enable != is_enabled {
            self.notify(RegistrationEvent::Maintenance { service: service.to_owned(), enabled: enable });
        }
        if enable && !is_enabled {
            let reason = self.fit_text("", reason.to_owned());
            self.put_maintenance(now, service, &reason, token);
        }

        if let Some(check) = self.registry.check(&id) {
            let stored = PersistedCheck::Maintenance {
                service: service.to_owned(),
                reason: check.entry.notes.clone(),
                token: check.token.clone(),
            };
            change.set_check(&id, service, None, persist_check(&id, &stored));
        }
        Ok(change)
    }

    /// Adds the maintenance check for a service, or for the node if `service` is empty.
    pub(super) fn put_maintenance(&mut self, now: Instant, service: &str, reason: &str, token: &str) {
        let (name, default) =
            if service.is_empty() { (NODE_NAME, NODE_REASON) } else { (SERVICE_NAME, SERVICE_REASON) };
        // A state file from an earlier release can hold a longer reason.
        let reason = &reason[..reason.floor_char_boundary(REASON_BYTES)];
        let entry = catalog::Check {
            id: id_of(service),
            name: name.to_owned(),
            status: CRITICAL.to_owned(),
            notes: if reason.is_empty() { default } else { reason }.to_owned(),
            service_id: service.to_owned(),
            ..catalog::Check::default()
        };
        let check = Check::with_fixed_status(entry, token, StatusSource::Maintenance);
        self.begin_check(now, check, InitialStatus::KeepResult);
    }
}

/// Returns the ID of the maintenance check for a service, or for the node if `service` is empty.
pub(crate) fn id_of(service: &str) -> String {
    if service.is_empty() { NODE_MAINTENANCE.to_owned() } else { format!("{SERVICE_MAINTENANCE}{service}") }
}

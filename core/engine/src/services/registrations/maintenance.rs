//! Maintenance mode for services and nodes. It is implemented as a check that is critical for as long as it exists.

use super::definition::{DEFINITION_BYTES, StatusSource};
use super::evidence::Evidence;
use super::persisted::{PersistedCheck, StateFileChange, persist_check};
use super::register::InitialStatus;
use super::registry::{Check, Origin};
use super::repeats::Thresholds;
use super::{RegistrationEvent, Registrations};
use crate::api::health::CRITICAL;
use crate::api::{Error, catalog};
use crate::services::check_run::OUTPUT_BYTES;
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
        if service.is_empty() {
            return Err(Error::NoServiceNamed);
        }
        if self.registry.service(service).is_none() {
            return Err(Error::ServiceNotRegistered(service.to_owned()));
        }
        self.set_maintenance(now, service, enable, (reason, token))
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
        self.set_maintenance(now, "", enable, (reason, token))
    }

    fn set_maintenance(
        &mut self,
        now: Instant,
        service: &str,
        enable: bool,
        (reason, token): (&str, &str),
    ) -> Result<Vec<StateFileChange>, Error> {
        if enable && reason.len() > REASON_BYTES {
            let text = format!("the maintenance reason exceeds the limit of {REASON_BYTES} bytes: shorten it");
            return Err(Error::BadDefinition(text));
        }
        let id = id_of(service);
        self.check_capacity_for_checks(usize::from(enable && self.registry.check(&id).is_none()))?;
        if enable && self.registry.check(&id).is_some_and(|check| check.source != StatusSource::Maintenance) {
            // An ordinary check is using the ID, so remove it. The maintenance state file overwrites that check's file.
            self.remove_check(&id);
        }
        match (enable, self.registry.check(&id)) {
            // Write the file again, because the disk may have been full when the mode was enabled.
            (true, Some(check)) => {
                let (service, reason, token) = (service.to_owned(), check.entry.notes.clone(), check.token.clone());
                Ok(vec![persist_check(&id, &PersistedCheck::Maintenance { service, reason, token })])
            }
            // No retry is needed here, because deleting the file works even on a full disk.
            (false, None) => Ok(Vec::new()),
            (false, Some(_)) => {
                self.notify(RegistrationEvent::Maintenance { service: service.to_owned(), enabled: false });
                Ok(self.remove_check(&id))
            }
            (true, None) => {
                self.notify(RegistrationEvent::Maintenance { service: service.to_owned(), enabled: true });
                self.put_maintenance(now, service, reason, token);
                let (service, reason, token) = (service.to_owned(), reason.to_owned(), token.to_owned());
                Ok(vec![persist_check(&id, &PersistedCheck::Maintenance { service, reason, token })])
            }
        }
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
        let check = Check {
            entry,
            token: token.to_owned(),
            origin: Origin::Client,
            source: StatusSource::Maintenance,
            has_result: false,
            critical_since: None,
            deregister_after: None,
            persisted_at: None,
            is_persisted: false,
            output_bytes: OUTPUT_BYTES,
            repeats: Thresholds::default(),
            evidence: Evidence::default(),
            awaits_first_result: false,
            script_author: None,
            is_status_reported: true,
        };
        self.begin_check(now, check, InitialStatus::KeepResult);
    }
}

/// Returns the ID of the maintenance check for a service, or for the node if `service` is empty.
pub(crate) fn id_of(service: &str) -> String {
    if service.is_empty() { NODE_MAINTENANCE.to_owned() } else { format!("{SERVICE_MAINTENANCE}{service}") }
}

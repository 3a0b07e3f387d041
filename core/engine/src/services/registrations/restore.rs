//! Restores registrations when an agent starts. Definitions in the configuration files take precedence over state
//! files.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::definition::{StatusSource, ValidService, status_source, validate_check, validate_service};
use super::persisted::{CHECKS, PersistedCheck, PersistedState, SERVICES, STATES, StateFileChange, delete};
use super::register::InitialStatus;
use super::registry::Origin;
use super::schedule::Due;
use super::{RegistrationEvent, Registrations, RegistrationsOutput, maintenance};
use crate::api::Error;
use crate::api::agent::{CheckDefinition, Definitions, LaterKinds, ServiceDefinition};
use crate::api::health::CRITICAL;
use crate::disk::file::FileName;
use crate::disk::state_file;
use crate::time::Instant;

impl Registrations {
    pub(super) fn restore(&mut self, now: Instant, defined: &Definitions, files: &BTreeMap<FileName, Bytes>) {
        let mut obsolete = Vec::new();
        for definition in &defined.services {
            match validate_service(definition, &self.options, Origin::File) {
                Ok(valid) => self.put_service(now, valid, Origin::File),
                Err(error) => {
                    self.skip(format!("service '{}' from the configuration files", definition.name), error);
                }
            }
        }
        for service in self.read::<ServiceDefinition>(files, SERVICES) {
            if self.registry.service(&service.id).is_some() {
                obsolete.push(delete(SERVICES, &service.id));
            } else {
                self.put_service(now, ValidService { service, checks: Vec::new() }, Origin::Client);
            }
        }
        for definition in &defined.checks {
            match validate_check(definition, &self.options, Origin::File).and_then(|check| self.require_service(check))
            {
                Ok(check) => self.put_check(now, check, Origin::File, InitialStatus::KeepResult),
                Err(error) => self.skip(format!("check '{}' from the configuration files", definition.name), error),
            }
        }
        for check in self.read::<PersistedCheck>(files, CHECKS) {
            obsolete.extend(self.restore_check(now, check));
        }
        for state in self.read::<PersistedState>(files, STATES) {
            obsolete.extend(self.restore_state(now, state));
        }
        if !obsolete.is_empty() {
            self.outputs.push_back(RegistrationsOutput::Persist(obsolete));
        }
    }

    /// Returns the contents of all state files in a folder. Unreadable files are skipped but not deleted, so that an
    /// operator can examine them.
    fn read<T: DeserializeOwned>(&mut self, files: &BTreeMap<FileName, Bytes>, folder: &str) -> Vec<T> {
        let folder = format!("{}{folder}", state_file::FOLDER);
        let mut read = Vec::new();
        for (file, bytes) in files.range(folder.clone()..).take_while(|(file, _)| file.starts_with(&folder)) {
            match state_file::open(bytes) {
                Ok(value) => read.push(value),
                Err(reason) => self.notify(RegistrationEvent::Unreadable { file: file.clone(), reason }),
            }
        }
        read
    }

    fn skip(&mut self, what: String, error: Error) {
        self.notify(RegistrationEvent::Skipped { what, error });
    }

    /// Returns an error if the service of a check does not exist.
    pub(super) fn require_service(&self, check: CheckDefinition) -> Result<CheckDefinition, Error> {
        if check.service_id.is_empty() || self.registry.service(&check.service_id).is_some() {
            Ok(check)
        } else {
            Err(Error::NoSuchService(check.service_id))
        }
    }

    /// Registers a check from a state file. If the file is obsolete, returns the change that deletes it.
    fn restore_check(&mut self, now: Instant, persisted: PersistedCheck) -> Option<StateFileChange> {
        let (id, service) = match &persisted {
            PersistedCheck::Defined(check) | PersistedCheck::OfLaterKind(check, _) => {
                (check.id.clone(), check.service_id.clone())
            }
            PersistedCheck::Maintenance { service, .. } => (maintenance::id_of(service), service.clone()),
        };
        if self.registry.check(&id).is_some() {
            return Some(delete(CHECKS, &id));
        }
        if !service.is_empty() && self.registry.service(&service).is_none() {
            self.notify(RegistrationEvent::Orphan { check: id.clone() });
            return Some(delete(CHECKS, &id));
        }
        let (check, later) = match persisted {
            PersistedCheck::Maintenance { service, reason, token } => {
                self.put_maintenance(now, &service, &reason, &token);
                return None;
            }
            PersistedCheck::Defined(check) => (check, LaterKinds::default()),
            PersistedCheck::OfLaterKind(check, later) => (check, later),
        };
        // The service's health is unknown after a restart. Start the check as critical, so that the service gets no
        // traffic until the check passes.
        let check = CheckDefinition { status: CRITICAL.to_owned(), later, ..*check };
        if status_source(&check, &self.options).is_none() {
            return Some(delete(CHECKS, &id));
        }
        if let Err(error) = validate_check(&check, &self.options, Origin::Client) {
            self.notify(RegistrationEvent::Skipped { what: format!("persisted check '{id}'"), error });
            return None;
        }
        self.put_check(now, check, Origin::Client, InitialStatus::KeepResult);
        None
    }

    /// Restores the latest update of a TTL check. If the update has expired or the check is gone, returns the change
    /// that deletes the state file.
    fn restore_state(&mut self, now: Instant, state: PersistedState) -> Option<StateFileChange> {
        let time = self.time_of_day(now);
        let expired = matches!((time, state.until), (Some(time), Some(until)) if until <= time);
        let check = self.registry.check_mut(&state.id).filter(|check| matches!(check.source, StatusSource::Ttl(_)));
        let (Some(check), false) = (check, expired) else {
            return Some(delete(STATES, &state.id));
        };
        check.critical_since = (state.status == CRITICAL).then_some(now);
        check.entry.status = state.status;
        check.entry.output = state.output;
        check.has_result = true;
        check.awaits_first_result = false;
        check.is_persisted = true;
        if let StatusSource::Ttl(ttl) = check.source {
            self.schedule.set(Due::Expiry(state.id), now + ttl);
        }
        None
    }
}

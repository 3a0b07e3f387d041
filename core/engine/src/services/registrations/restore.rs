//! Restores registrations when an agent starts. Definitions in the configuration files take precedence over state
//! files.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::definition::{StatusSource, ValidService, status_source, validate_check, validate_service};
use super::persisted::{
    CHECKS, EXPIRED, PersistedCheck, PersistedState, PersistedUpdate, SERVICES, STATES, StateFileChange, UPDATES,
    delete, file_name,
};
use super::register::InitialStatus;
use super::registry::Origin;
use super::schedule::Due;
use super::{RegistrationEvent, Registrations, check_status, maintenance};
use crate::api::Error;
use crate::api::agent::{CheckDefinition, Definitions, LaterKinds, ServiceDefinition};
use crate::api::health::CRITICAL;
use crate::disk::file::FileName;
use crate::disk::state_file::{self, Unreadable};
use crate::time::{Duration, Instant};

/// A state file that release 0.4 wrote during an import from Consul. It no longer has a meaning.
const IMPORT_MARKER: &str = "inherit";

impl Registrations {
    /// Restores all registrations. Returns the IDs of the TTL checks whose status the files determine.
    pub(super) fn restore(
        &mut self,
        now: Instant,
        defined: &Definitions,
        files: &BTreeMap<FileName, Bytes>,
    ) -> BTreeSet<String> {
        let mut obsolete = Vec::new();
        if files.contains_key(&format!("{}{IMPORT_MARKER}", state_file::FOLDER)) {
            obsolete.push(StateFileChange { name: IMPORT_MARKER.to_owned(), content: None });
        }
        for definition in &defined.services {
            match validate_service(definition, &self.options, Origin::File) {
                Ok(valid) => self.put_service(now, valid, Origin::File),
                Err(error) => {
                    self.skip(format!("service '{}' from the configuration files", definition.name), error);
                }
            }
        }
        for update in self.read::<PersistedUpdate>(files, UPDATES) {
            obsolete.extend(self.restore_update(now, update));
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

        let mut stored = BTreeSet::new();
        let mut displaced = Vec::new();
        for check in self.read::<PersistedCheck>(files, CHECKS) {
            let critical = check.id_if_critical().cloned();
            let deletion = self.restore_check(now, check, &mut displaced);
            stored.extend(critical.filter(|id| deletion.is_none() && self.has_ttl(id)));
            obsolete.extend(deletion);
        }
        // The new files go first, so that an interruption loses no check.
        let renamed: Vec<_> = displaced.into_iter().map(|check| self.restore_renamed(now, check)).collect();
        obsolete.splice(..0, renamed);
        obsolete.extend(self.restore_states(now, files, &mut stored));

        self.replace_generated_checks(now);
        self.writer.obsolete = obsolete;
        stored
    }

    fn has_ttl(&self, id: &str) -> bool {
        self.registry.check(id).is_some_and(|check| matches!(check.source, StatusSource::Ttl(_)))
    }

    /// Restores the states of the TTL checks, and adds their IDs to `stored`. Returns the deletions of obsolete files.
    fn restore_states(
        &mut self,
        now: Instant,
        files: &BTreeMap<FileName, Bytes>,
        stored: &mut BTreeSet<String>,
    ) -> Vec<StateFileChange> {
        let mut obsolete = Vec::new();
        let mut unreadable = BTreeMap::new();
        for (file, bytes) in files_in(files, STATES) {
            match state_file::open::<PersistedState>(bytes) {
                Ok(state) if self.has_ttl(&state.id) => {
                    stored.insert(state.id.clone());
                    self.state_files.note_read(&state, bytes.len());
                    self.restore_state(now, state);
                }
                Ok(state) => obsolete.push(delete(STATES, &state.id)),
                Err(reason) => {
                    unreadable.insert(file[state_file::FOLDER.len()..].to_owned(), reason);
                    self.notify(RegistrationEvent::Unreadable { file: file.clone(), reason });
                }
            }
        }
        if unreadable.is_empty() {
            return obsolete;
        }

        // A power loss can tear a file that was not synced. Its last status is unknown, and the catalog's may be older.
        let ids: Vec<String> = self.registry.checks().keys().filter(|id| self.has_ttl(id)).cloned().collect();
        for id in ids {
            if unreadable.remove(&file_name(STATES, &id)).is_some() {
                let status = CRITICAL.to_owned();
                let state = PersistedState { id: id.clone(), status, output: String::new(), until: Some(EXPIRED) };
                self.restore_state(now, state);
                self.unsaved_states.insert(id.clone());
                stored.insert(id);
            }
        }

        let torn = unreadable.into_iter().filter(|(_, reason)| !matches!(reason, Unreadable::Version(_)));
        obsolete.extend(torn.map(|(name, _)| StateFileChange { name, content: None }));
        obsolete
    }

    /// Returns the contents of all state files in a folder. Unreadable files are skipped but not deleted, so that an
    /// operator can examine them.
    fn read<T: DeserializeOwned>(&mut self, files: &BTreeMap<FileName, Bytes>, folder: &str) -> Vec<T> {
        let mut read = Vec::new();
        for (file, bytes) in files_in(files, folder) {
            match state_file::open(bytes) {
                Ok(value) => read.push(value),
                Err(reason) => {
                    self.unreadable_checks.extend((folder == CHECKS).then(|| file.clone()));
                    self.notify(RegistrationEvent::Unreadable { file: file.clone(), reason });
                }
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

    /// Registers a check from a state file. If the file is obsolete, returns the change that deletes it. A check that needs
    /// a new ID is added to `displaced` instead.
    fn restore_check(
        &mut self,
        now: Instant,
        persisted: PersistedCheck,
        displaced: &mut Vec<CheckDefinition>,
    ) -> Option<StateFileChange> {
        let (id, service) = match &persisted {
            PersistedCheck::Defined(check) | PersistedCheck::OfLaterKind(check, _) => {
                (check.id.clone(), check.service_id.clone())
            }
            PersistedCheck::Maintenance { service, .. } => (maintenance::id_of(service), service.clone()),
        };
        let is_maintenance = matches!(persisted, PersistedCheck::Maintenance { .. });
        let is_displaced = !is_maintenance && self.is_displaced_by_file(&id, &service);
        if self.registry.check(&id).is_some() && !is_displaced {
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
        // The definition's initial status applied to the registration. `startup.rs` finds the current one.
        let check = CheckDefinition { status: CRITICAL.to_owned(), later, ..*check };
        if status_source(&check, &self.options).is_none() {
            return Some(delete(CHECKS, &id));
        }
        if is_displaced {
            displaced.push(check);
            return Some(delete(CHECKS, &id));
        }
        // A script that the settings now forbid is registered too. It never runs, and keeps its service critical.
        self.put_check(now, check, Origin::Client, InitialStatus::KeepResult);
        None
    }

    /// Restores the status and the deadline of a TTL check.
    fn restore_state(&mut self, now: Instant, state: PersistedState) {
        let time = self.options.wall_time(now);
        let Some(check) = self.registry.check_mut(&state.id) else { return };
        let StatusSource::Ttl(ttl) = check.source else { return };
        let remaining = match (time, state.until) {
            // The clock may have been set back, or the TTL shortened.
            (Some(time), Some(until)) => until.saturating_sub(time).min(ttl),
            (None, Some(EXPIRED)) => Duration::ZERO,
            _ => ttl,
        };

        check.has_result = !remaining.is_zero();
        let output = if check.has_result || state.until == Some(EXPIRED) {
            check.entry.status = state.status;
            state.output
        } else {
            CRITICAL.clone_into(&mut check.entry.status);
            check_status::ttl_expired(&state.output)
        };
        let Some(check) = self.registry.set_output(&state.id, output) else { return };
        check.critical_since = (check.entry.status == CRITICAL).then_some(now);
        check.awaits_first_result = false;
        check.is_persisted = true;
        // The state file takes precedence over the initial status in a configuration file.
        check.persisted_at = None;
        self.unsaved_states.remove(&state.id);

        if check.has_result {
            self.schedule.set(Due::Expiry(state.id), now + remaining);
        } else {
            self.schedule.clear(&Due::Expiry(state.id));
        }
    }
}

/// Returns the state files in a folder.
fn files_in<'a>(
    files: &'a BTreeMap<FileName, Bytes>,
    folder: &str,
) -> impl Iterator<Item = (&'a FileName, &'a Bytes)> + use<'a> {
    let folder = format!("{}{folder}", state_file::FOLDER);
    files.range(folder.clone()..).take_while(move |(file, _)| file.starts_with(&folder))
}

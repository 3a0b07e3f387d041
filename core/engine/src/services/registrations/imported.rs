//! Registrations from a Consul agent: their state files, and the status of checks at the first start.
//!
//! After an ordinary restart, a check is critical until its first result. A migration restarts all agents at once, so
//! that rule would remove every instance from discovery and invalidate the sessions that depend on checks. Instead, the
//! agent runs its checks immediately, and a check without a result inherits its status from the catalog.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::definition::{StatusSource, is_state, mark_unprivileged, runs_program, validate_check, validate_service};
use super::persisted::{
    PersistedCheck, PersistedState, StateFileChange, persist_check, persist_service, persist_state,
};
use super::registry::Origin;
use super::schedule::Due;
use super::{Registrations, RegistrationsOutput, check_status, maintenance_id};
use crate::api::agent::{CheckDefinition, ServiceDefinition};
use crate::api::{Error, catalog};
use crate::config::{ApiScripts, Local};
use crate::disk::file::FileName;
use crate::disk::state_file::{FOLDER, seal};
use crate::services::check_run::OUTPUT_BYTES;
use crate::time::{Duration, Instant};

/// The state file that exists from the import until the first comparison with the catalog.
const FIRST_START: &str = "inherit";

pub(crate) fn first_start() -> StateFileChange {
    StateFileChange { name: FIRST_START.to_owned(), content: Some(seal(&())) }
}

/// Returns the state file of a service. Fails if the definition is invalid.
pub(crate) fn service(definition: &ServiceDefinition, options: &Local) -> Result<StateFileChange, Error> {
    Ok(persist_service(&validate_service(definition, options, Origin::Client)?.service))
}

/// Returns the state file of a check, and whether the script settings allow the check. Fails if the definition is
/// invalid.
pub(crate) fn check(mut definition: CheckDefinition, options: &Local) -> Result<(StateFileChange, bool), Error> {
    if runs_program(&definition, options) {
        // Consul does not require `agent:write` to register a script.
        mark_unprivileged(&mut definition);
    }
    let permissive = Local { script_checks: true, api_scripts: ApiScripts::Allowed, ..Local::default() };
    let check = validate_check(&definition, &permissive, Origin::Client)?;
    let is_allowed = validate_check(&check, options, Origin::Client).is_ok();
    let id = check.id.clone();
    Ok((persist_check(&id, &PersistedCheck::defined(check)), is_allowed))
}

/// Returns the state file for the maintenance mode of a service, or of the node if `service` is empty.
pub(crate) fn maintenance(service: String, reason: String, token: String) -> StateFileChange {
    persist_check(&maintenance_id(&service), &PersistedCheck::Maintenance { service, reason, token })
}

/// Returns the state file for a TTL update that expires at the Unix time `until`, or `None` if the status is invalid.
pub(crate) fn state(id: String, status: String, output: String, until: Duration) -> Option<StateFileChange> {
    let output = check_status::truncate(output, OUTPUT_BYTES);
    is_state(&status).then(|| persist_state(&PersistedState { id, status, output, until: Some(until) }))
}

impl Registrations {
    /// Runs all checks immediately if this is the first start after an import.
    pub(super) fn resume_imported(&mut self, now: Instant, files: &BTreeMap<FileName, Bytes>) {
        self.inherits_statuses = files.contains_key(&format!("{FOLDER}{FIRST_START}"));
        if !self.inherits_statuses {
            return;
        }
        for (id, check) in self.registry.checks() {
            if matches!(check.source, StatusSource::Run(_)) {
                self.schedule.set(Due::Run(id.clone()), now);
                self.first_runs.insert(id.clone());
            }
        }
    }

    /// Copies the catalog's status to the checks that have no result, once after an import.
    pub(super) fn inherit_statuses(&mut self, now: Instant, in_catalog: &BTreeMap<&str, &catalog::Check>) {
        if !std::mem::take(&mut self.inherits_statuses) {
            return;
        }
        for (id, row) in in_catalog {
            let Some(check) = self.registry.check(id) else { continue };
            let is_unknown = check.awaits_first_result && check.source != StatusSource::Maintenance;
            if is_unknown && check.entry.service_id == row.service_id && is_state(&row.status) {
                self.set_state(now, id, &row.status, row.output.clone());
            }
        }
        let done = StateFileChange { content: None, ..first_start() };
        self.outputs.push_back(RegistrationsOutput::Persist(vec![done]));
    }

    /// Returns whether the catalog write for a service must wait for the first run of a check. A check cannot inherit a
    /// status that the agent's token may not read.
    pub(super) fn awaits_first_run(&self, service: &str) -> bool {
        !self.first_runs.is_empty() && self.registry.checks_of(service).any(|id| self.first_runs.contains(id))
    }
}

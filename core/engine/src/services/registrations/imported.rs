//! Builds the state files for registrations from a Consul agent.

use super::definition::{is_state, mark_unprivileged, runs_program, validate_check, validate_service};
use super::persisted::{
    PersistedCheck, PersistedState, StateFileChange, persist_check, persist_service, persist_state,
};
use super::registry::Origin;
use super::{check_status, maintenance_id};
use crate::api::Error;
use crate::api::agent::{CheckDefinition, ServiceDefinition};
use crate::config::{ApiScripts, Local};
use crate::services::check_run::OUTPUT_BYTES;
use crate::time::Duration;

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

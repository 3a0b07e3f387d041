//! Builds the state files for registrations from a Consul agent, and the runs that rehearse its checks.

use super::check_settings::takes_default_timeout;
use super::definition::{
    StatusSource, is_state, mark_needs_setting, runs_program, status_source, validate_check, validate_service,
};
use super::persisted::{
    PersistedCheck, PersistedState, StateFileChange, persist_check, persist_service, persist_state,
};
use super::registry::Origin;
use super::{check_status, maintenance_id};
use crate::api::Error;
use crate::api::agent::{CheckDefinition, ServiceDefinition};
use crate::config::{Local, ScriptChecks};
use crate::id::CheckRunId;
use crate::services::check_run::{CheckResult, CheckRun, OUTPUT_BYTES};
use crate::time::Duration;

/// Returns the state file of a service. Fails if the definition is invalid.
pub(crate) fn service(definition: &ServiceDefinition, options: &Local) -> Result<StateFileChange, Error> {
    Ok(persist_service(&validate_service(definition, options, Origin::Client)?.service))
}

/// Returns the state file of a check, and whether the script settings allow the check. Fails if the definition is
/// invalid.
pub(crate) fn check(mut definition: CheckDefinition, options: &Local) -> Result<(StateFileChange, bool), Error> {
    if runs_program(&definition, options) {
        mark_needs_setting(&mut definition);
    }
    let permissive = Local { script_checks: ScriptChecks::All, ..Local::default() };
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

/// The run that an agent with the default settings would start for a network check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NetworkRun {
    pub(crate) run: CheckRun,
    /// Whether `check_default_timeout` would replace the run's timeout.
    pub(crate) takes_default_timeout: bool,
}

/// Returns the run of a network check. Returns `None` for all other checks.
pub(crate) fn network_run(check: &CheckDefinition, options: &Local) -> Option<NetworkRun> {
    match status_source(check, options)? {
        StatusSource::Run(plan) if !runs_program(check, options) => {
            let takes_default_timeout = takes_default_timeout(check, &plan);
            let run = CheckRun { id: CheckRunId(0), question: plan.kind, timeout: plan.timeout };
            Some(NetworkRun { run, takes_default_timeout })
        }
        _ => None,
    }
}

/// Returns the ID and the [`network_run`] of each valid check in the configuration files.
pub(crate) fn network_runs_of_files(options: &Local) -> impl Iterator<Item = (String, Option<NetworkRun>)> {
    let services = options.definitions.services.iter();
    let services = services.filter_map(|service| validate_service(service, options, Origin::File).ok());
    let checks = options.definitions.checks.iter();
    let checks = checks.filter_map(|check| validate_check(check, options, Origin::File).ok());
    services.flat_map(|service| service.checks).chain(checks).map(|check| {
        let run = network_run(&check, options);
        (check.id, run)
    })
}

/// Returns the status and the output that an agent derives from the result of a run.
pub(crate) fn status_of(run: &CheckRun, result: CheckResult) -> (&'static str, String) {
    check_status::of(&run.question, run.timeout, OUTPUT_BYTES, result)
}

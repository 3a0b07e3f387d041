//! Plans and evaluates a trial run of an agent's checks before a migration. The caller performs the runs.

use std::collections::BTreeMap;

use super::Takeover;
use crate::config::Config;
use crate::services::check_run::{CheckKind, CheckResult, CheckRun, CheckSettings};
use crate::services::registrations::imported::{self, NetworkRun};

/// Returns all checks in the configuration files and in the imported directory, by ID. Only a network check has a run.
#[must_use]
pub fn checks(config: &Config, settings: CheckSettings, takeover: &Takeover) -> BTreeMap<String, Option<CheckRun>> {
    let configured = |NetworkRun { run, takes_default_timeout }| {
        let timeout = settings.default_timeout.filter(|_| takes_default_timeout).unwrap_or(run.timeout);
        CheckRun { timeout, ..run }
    };
    let checks = takeover.network_runs.clone().into_iter().chain(imported::network_runs_of_files(&config.local));
    checks.map(|(id, run)| (id, run.map(configured))).collect()
}

/// Returns the status that an agent derives from a result, and the reason. The reason omits the check's URL and the
/// response body, which may contain secrets.
#[must_use]
pub fn verdict(run: &CheckRun, mut result: CheckResult) -> (&'static str, String) {
    let mut http_status = None;
    match (&mut result, run.question.plain()) {
        (CheckResult::Answered { status, .. }, _) => {
            http_status = Some(format!("the response has status {status}"));
        }
        (CheckResult::Failed { reason }, CheckKind::Http { url, .. }) => {
            if let Some((_, cause)) = reason.split_once(&format!("{url:?}: ")) {
                *reason = cause.to_owned();
            }
        }
        _ => {}
    }

    let (status, output) = imported::status_of(run, result);
    (status, http_status.unwrap_or(output))
}

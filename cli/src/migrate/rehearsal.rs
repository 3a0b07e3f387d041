//! Runs an agent's network checks once with Lictor's client, and compares the results with Consul's.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};
use lictor_core::api::health::{CRITICAL, PASSING};
use lictor_core::check_run::CheckRun;
use lictor_core::migration::rehearsal::verdict;
use lictor_core::registrations::{NODE_MAINTENANCE, SERVICE_MAINTENANCE};
use lictor_runtime::CheckTls;
use serde::Deserialize;

use super::cluster::get;
use super::report::Report;
use crate::client::{self, Client, Error};

/// The `Kind` of the findings.
pub(super) const KIND: &str = "check";

/// The maximum number of checks that run at the same time.
const CONCURRENT_RUNS: usize = 64;

/// The types of checks that need no rehearsal, even if their definition is missing.
const LOCAL_TYPES: [&str; 5] = ["alias", "docker", "os_service", "script", "ttl"];

/// A check in Consul's response to `/v1/agent/checks`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ConsulCheck {
    status: String,
    output: String,
    /// The type. Older releases leave it empty.
    r#type: String,
}

/// Rehearses `checks`, which has a run for each network check. Fails if Consul's results cannot be read.
pub(super) fn rehearse(
    client: &Client,
    checks: &BTreeMap<String, Option<CheckRun>>,
    tls: &CheckTls,
    report: &mut Report,
) -> Result<(), Error> {
    let before: BTreeMap<String, ConsulCheck> = get(client, "agent/checks")?;
    let runs: Vec<_> = checks.iter().filter_map(|(id, run)| Some((id, run.as_ref()?))).collect();
    let verdicts = stream::iter(runs).map(|(id, run)| async move {
        let result = lictor_runtime::run_once(run.question.clone(), run.timeout, tls.clone()).await;
        (id, verdict(run, result))
    });
    let verdicts: BTreeMap<_, _> = client::runtime()?.block_on(verdicts.buffer_unordered(CONCURRENT_RUNS).collect());
    // A service may change its health meanwhile, so either of Consul's results counts as a match.
    let after: BTreeMap<String, ConsulCheck> = get(client, "agent/checks")?;

    for (&id, (status, reason)) in &verdicts {
        let under_lictor = format!("{status} under Lictor: {reason}");
        let known: Vec<_> = [&before, &after].into_iter().filter_map(|checks| checks.get(id)).collect();
        let with_result: Vec<_> = known.into_iter().filter(|check| check.has_result()).collect();
        match with_result.last() {
            Some(_) if with_result.iter().any(|check| check.status == *status) => {}
            Some(check) => report.problem(KIND, id, format!("{} under Consul, but {under_lictor}", check.status)),
            None if *status == PASSING => {}
            None => {
                report.unchecked_item(KIND, id, format!("Consul has no result yet, and the check is {under_lictor}"));
            }
        }
    }

    for (id, check) in &after {
        let is_maintenance = id == NODE_MAINTENANCE || id.starts_with(SERVICE_MAINTENANCE);
        if !checks.contains_key(id) && !is_maintenance && !LOCAL_TYPES.contains(&check.r#type.as_str()) {
            let why = "the definition was not found: pass the agent's -data-dir and all of its configuration files";
            report.unchecked_item(KIND, id, why);
        }
    }

    let others = checks.len() - verdicts.len();
    report.note(KIND, "", format!("network checks that were run: {}; other checks, not run: {others}", verdicts.len()));
    Ok(())
}

impl ConsulCheck {
    /// Returns whether the check has run. A new check is critical, and has no output.
    fn has_result(&self) -> bool {
        self.status != CRITICAL || !self.output.is_empty()
    }
}

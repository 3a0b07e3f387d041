//! Endpoints that the HTTP server handles itself. This module only checks the HTTP method, and selects the required
//! permission and the response format.

use http::header::ACCEPT;
use lictor_core::api::acl::Permission;

use crate::form::{Form, Parsed, Parsing, ServerTask};

/// The media types in the `Accept` header that identify a Prometheus scraper.
const SCRAPED_TYPES: [&str; 2] = ["application/openmetrics-text", "text/plain;version=0.0.4"];

fn task(form: Form<'_>, permission: Option<Permission>, task: ServerTask) -> Parsing {
    form.check_method()?;
    Ok(Parsed::Server(permission, task))
}

pub(crate) fn metrics(form: Form<'_>) -> Parsing {
    let accepted = form.headers.get(ACCEPT).and_then(|types| types.to_str().ok()).unwrap_or_default().replace(' ', "");
    let is_scraped = SCRAPED_TYPES.iter().any(|scraped| accepted.contains(scraped));
    let is_text = is_scraped || form.params.first("format") == Some(b"prometheus");
    task(form, None, if is_text { ServerTask::PrometheusMetrics } else { ServerTask::JsonMetrics })
}

pub(crate) fn host(form: Form<'_>) -> Parsing {
    task(form, Some(Permission::ReadOperator), ServerTask::DescribeHost)
}

pub(crate) fn reload(form: Form<'_>) -> Parsing {
    task(form, Some(Permission::WriteAgent), ServerTask::Reload)
}

pub(crate) fn monitor(form: Form<'_>) -> Parsing {
    task(form, Some(Permission::ReadAgent), ServerTask::Monitor)
}

pub(crate) fn save_snapshot(form: Form<'_>) -> Parsing {
    task(form, None, ServerTask::SaveSnapshot)
}

pub(crate) fn restore_snapshot(form: Form<'_>) -> Parsing {
    task(form, Some(Permission::Snapshot), ServerTask::RestoreSnapshot)
}

pub(crate) fn list_jobs(form: Form<'_>) -> Parsing {
    task(form, Some(Permission::ReadExec), ServerTask::ListJobs)
}

pub(crate) fn start_job(form: Form<'_>) -> Parsing {
    task(form, Some(Permission::WriteExec), ServerTask::StartJob)
}

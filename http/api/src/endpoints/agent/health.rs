//! `/v1/agent/health/service/*`: the health of the agent's own services, for load balancers. The status code also reflects the health.

use http::header::ACCEPT;
use http::{HeaderValue, StatusCode};
use lictor_core::api::agent::Request;
use lictor_core::api::catalog::{Check, Service};
use lictor_core::api::health::{CRITICAL, PASSING, WARNING};
use lictor_core::api::{Error, Reply, Response};
use serde_json::{Value, json};

use crate::form::{Form, Parsing, Shape, required};
use crate::response::{self, HttpResponse, Target};
use crate::types::{CheckJson, LocalServiceJson};

const MAINTENANCE: &str = "maintenance";

pub(crate) fn by_id(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let request = Request::Service {
        id: required(form.name, "Bad request: Missing serviceID")?,
        known: String::new(),
        wait: None,
    };
    form.call_here(request, Shape::Own(if wants_text(form) { respond::<false, true> } else { respond::<false, false> }))
}

pub(crate) fn by_name(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let request = Request::ServicesNamed(required(form.name, "Bad request: Missing service Name")?);
    form.call_here(request, Shape::Own(if wants_text(form) { respond::<true, true> } else { respond::<true, false> }))
}

fn wants_text(form: Form<'_>) -> bool {
    let accepts_text = || form.headers.get(ACCEPT).is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"));
    form.params.text("format").map_or_else(accepts_text, |format| format == "text")
}

fn respond<const BY_NAME: bool, const AS_TEXT: bool>(reply: &Reply, target: Target<'_>) -> Option<HttpResponse> {
    let (found, status, reason) = match reply {
        Ok(Response::LocalHealth(found)) => {
            let word = worst(found.iter().flat_map(|(_, checks)| checks));
            let status = match word {
                PASSING => StatusCode::OK,
                WARNING => StatusCode::TOO_MANY_REQUESTS,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            };
            (&found[..], status, word.to_owned())
        }
        Err(Error::ServiceNotRegistered(name)) if BY_NAME => {
            (&[][..], StatusCode::NOT_FOUND, format!("ServiceName {name} Not Found"))
        }
        Err(Error::ServiceNotRegistered(id)) => (&[][..], StatusCode::NOT_FOUND, format!("ServiceId {id} not found")),
        _ => return None,
    };
    let mut all = found.iter().map(|(service, checks)| instance(service, checks, target.datacenter));
    let mut response = match (AS_TEXT, BY_NAME) {
        (true, _) => response::plain(status, reason.clone()),
        (false, true) => response::json(&all.collect::<Vec<_>>(), target),
        (false, false) => response::json(
            &all.next().unwrap_or_else(|| json!({ "AggregatedStatus": CRITICAL, "Service": null, "Checks": null })),
            target,
        ),
    };
    if response.status().is_success() {
        *response.status_mut() = status;
    }
    if let Ok(reason) = HeaderValue::from_bytes(reason.as_bytes()) {
        response.headers_mut().insert(response::HEALTH_REASON, reason);
    }
    Some(response)
}

fn instance(service: &Service, checks: &[Check], datacenter: &str) -> Value {
    // A check without an ID is a placeholder for a check that the caller may not read.
    let shown = checks.iter().filter(|check| !check.id.is_empty()).map(|check| {
        let mut json = CheckJson::from(check);
        // Consul leaves the type empty on this route only.
        json.kind = "";
        json
    });
    json!({ "AggregatedStatus": worst(checks.iter()), "Service": LocalServiceJson::new(service, datacenter), "Checks": shown.collect::<Vec<_>>() })
}

/// Returns the aggregated status of the checks: the worst of `maintenance`, `critical`, `warning` and `passing`.
fn worst<'c>(checks: impl Iterator<Item = &'c Check>) -> &'static str {
    const WORST_FIRST: [&str; 3] = [MAINTENANCE, CRITICAL, WARNING];
    let rank = |check: &Check| WORST_FIRST.iter().position(|word| check.status == *word || check.kind == *word);
    checks.filter_map(rank).min().map_or(PASSING, |rank| WORST_FIRST[rank])
}

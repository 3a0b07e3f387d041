//! `/v1/agent/ready`: the readiness probe. The probe makes no call to the agent, so it needs no token, is not rate
//! limited and never waits.

use http::{HeaderValue, StatusCode};
use lictor_core::identity::NotReady;

use crate::form::{Form, Parsing};
use crate::response::{self, HEALTH_REASON, HttpResponse, Refusal};

/// The path of the route, relative to `/v1/`.
pub(crate) const PATH: &str = lictor_types::routes::READ_READINESS.path;

/// Rejects a request that [`Api::probe`](crate::Api::probe) has not answered.
pub(crate) fn refuse(form: Form<'_>) -> Parsing {
    form.check_method()?;
    Err(Refusal::new(StatusCode::NOT_IMPLEMENTED, "the program that runs this agent does not report readiness").into())
}

pub(crate) fn respond(readiness: Result<(), NotReady>) -> HttpResponse {
    let Err(reason) = readiness else { return response::plain(StatusCode::OK, "ready\n") };
    let mut response = response::plain(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n"));
    // The header keeps a polling orchestrator from filling the log with errors.
    response.headers_mut().insert(HEALTH_REASON, HeaderValue::from_static("not ready"));
    response
}

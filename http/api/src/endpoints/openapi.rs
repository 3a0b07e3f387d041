//! `/v1/openapi.json`: the OpenAPI description of the API. The description is public and constant, so the route needs no
//! token and makes no call to the agent.

use bytes::Bytes;
use http::StatusCode;
use http::header::CONTENT_TYPE;

use crate::form::{Form, Parsing};
use crate::response::{HttpResponse, JSON, Refusal};

/// The path of the route, relative to `/v1/`.
pub(crate) const PATH: &str = lictor_types::routes::READ_DESCRIPTION.path;

/// The contents of `docs/reference/openapi.json`, which a test in `reference` generates.
const DESCRIPTION: &[u8] = include_bytes!("../../openapi.json");

/// Rejects a request that [`Api::probe`](crate::Api::probe) has not answered.
pub(crate) fn refuse(form: Form<'_>) -> Parsing {
    form.check_method()?;
    Err(Refusal::new(StatusCode::NOT_IMPLEMENTED, "this server does not serve the OpenAPI description").into())
}

/// Returns the description, without copying it.
pub(crate) fn respond() -> HttpResponse {
    let mut response = HttpResponse::new(Bytes::from_static(DESCRIPTION));
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    response
}

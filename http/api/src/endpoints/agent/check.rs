//! `/v1/agent/checks` and `/v1/agent/check/*`: the health checks that are registered with this agent.

use lictor_core::api::agent::{CheckDefinition, Request};
use lictor_core::api::catalog::Check;
use lictor_core::api::health::{CRITICAL, PASSING, WARNING};
use lictor_core::registrations::Origin;
use serde::{Serialize, Serializer};
use serde_json::Value;

use crate::definition;
use crate::form::{Form, Parsing, Shape, decoded, parsed, text};
use crate::response::Refusal;
use crate::schema::{self, Body};
use crate::types::CheckJson;

/// Parses a request for the agent's checks.
pub(crate) fn list(form: Form<'_>) -> Parsing {
    form.call_here(Request::Checks, Shape::Json)
}

/// Parses a check registration. The request's token takes precedence over the token in the definition.
pub(crate) fn register(form: Form<'_>) -> Parsing {
    let read = |value: &Value| {
        let definition = definition::check(value)?;
        let validated = definition::judge_check(value, &definition, Origin::Client);
        Ok((definition, validated))
    };
    let (definition, validated) = parsed(&form.body()?, read)?;
    (form.remark)(validated.map_err(Refusal::bad_request)?);
    let token = form.token.map_or(definition.token, str::to_owned);
    let definition = CheckDefinition { token, ..definition };
    form.call_here(Request::RegisterCheck(Box::new(definition)), Shape::Empty)
}

pub(crate) fn deregister(form: Form<'_>) -> Parsing {
    form.call_here(Request::DeregisterCheck { id: text(form.name) }, Shape::Empty)
}

pub(crate) fn pass(form: Form<'_>) -> Parsing {
    set(form, PASSING)
}

pub(crate) fn warn(form: Form<'_>) -> Parsing {
    set(form, WARNING)
}

pub(crate) fn fail(form: Form<'_>) -> Parsing {
    set(form, CRITICAL)
}

/// Returns the call that sets a check's status, with `?note` as the check's output.
fn set(form: Form<'_>, status: &str) -> Parsing {
    let (id, output) = (text(form.name), form.params.text("note").unwrap_or_default().into_owned());
    form.call_here(Request::UpdateCheck { id, status: status.to_owned(), output }, Shape::Empty)
}

/// Parses a check update. The status and the output are in the body, which allows longer output than `?note`.
pub(crate) fn update(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let (status, output) =
        decoded(&form.body()?, |fields: Body<'_, schema::CheckUpdate>| (fields.status(), fields.output()))?;
    form.call_here(Request::UpdateCheck { id: text(form.name), status, output }, Shape::Empty)
}

/// Serializes the agent's checks as a JSON object keyed by ID.
pub(crate) struct LocalChecksJson<'c>(pub(crate) &'c [Check]);

impl Serialize for LocalChecksJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|check| (&check.id, CheckJson::from(check))))
    }
}

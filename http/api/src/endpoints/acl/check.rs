//! `GET /v1/acl/check`: whether a token has a permission, and why.

use bytes::Bytes;
use lictor_core::acl::{Basis, Rule};
use lictor_core::api::acl::{Decision, Request};
use uuid::Uuid;

use crate::form::{Form, Parsing, Shape};
use crate::response::Refusal;
use crate::types::{AccessDecision, RuleSource};

pub(crate) fn parse(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let params = form.params;
    let name = Bytes::copy_from_slice(params.first("name").unwrap_or_default());
    let wanted = Rule::parse_permission(&params.text("permission").unwrap_or_default(), name)
        .map_err(|why| Refusal::bad_request(format!("?permission is invalid: {why}")))?;
    // An empty accessor is an error, because the answer for the caller's own token could pass for that of another.
    let token = params.first("accessor").map(Uuid::try_parse_ascii).transpose();
    let token = token.map_err(|_| Refusal::bad_request("?accessor is invalid: use the AccessorID of a token"))?;
    form.call(Request::Check { token, wanted: Box::new(wanted), read: params.read_at_once()? }, Shape::Json)
}

pub(crate) fn json(decision: &Decision) -> AccessDecision {
    let basis = match decision.basis {
        Basis::Disabled => "disabled",
        Basis::Management => "management",
        Basis::Rule(_) => "rule",
        Basis::Hidden => "hidden",
        Basis::DefaultPolicy => "default-policy",
        Basis::NeedsRule => "needs-rule",
        Basis::NotEnforced => "not-enforced",
        Basis::DownPolicy => "down-policy",
        Basis::Unparsable => "unparsable",
        Basis::InvalidToken => "invalid-token",
    };
    let mut json = AccessDecision::default();
    json.allowed = decision.is_allowed;
    basis.clone_into(&mut json.basis);
    if let Basis::Rule(rule) = &decision.basis {
        json.rule = rule.to_string();
    }
    for origin in &decision.origins {
        let mut source = RuleSource::default();
        origin.kind.name().clone_into(&mut source.kind);
        source.name.clone_from(&origin.name);
        source.role.clone_from(&origin.role);
        json.sources.push(source);
    }
    json.reason = decision.reason();
    json.accessor_id = decision.accessor.map_or_default(|accessor| accessor.to_string());
    json.token.clone_from(&decision.label);
    json
}

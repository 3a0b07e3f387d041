//! The routes for auth methods, binding rules, `login` and `logout`. These requests go to the datacenter that `?dc`
//! names.

use std::time::Duration;

use lictor_core::api::Error;
use lictor_core::api::acl::{AuthChange, AuthMethod, BindingRule, Login, Query};
use serde_json::Value;
use uuid::Uuid;

use super::body::{self, bad, decoded, invalid};
use super::records::{ONE, admit, named_id, query, written_id};
use crate::form::{Form, Parsing, Shape, Unparsed, text};
use crate::response::Refusal;
use crate::schema::{self, Body};

pub(crate) fn methods(form: Form<'_>) -> Parsing {
    query(form, Shape::Read, || Ok(Query::AuthMethods))
}

pub(crate) fn read_method(form: Form<'_>) -> Parsing {
    query(form, ONE, || method_name(form).map(Query::AuthMethod))
}

/// Parses a request that creates or replaces an auth method. The method's name can be in the path, in the body, or in
/// both.
pub(crate) fn set_method(form: Form<'_>) -> Parsing {
    change(form, || {
        let mut method = decoded(&form.body()?, "AuthMethod", method)?;
        let in_path = text(form.name);
        if method.name.is_empty() {
            method.name = in_path;
        } else if !in_path.is_empty() && in_path != method.name {
            return Err(bad("AuthMethod Name in URL and payload do not match").into());
        }
        Ok(AuthChange::SetMethod(method))
    })
}

pub(crate) fn delete_method(form: Form<'_>) -> Parsing {
    change(form, || Ok(AuthChange::DeleteMethod(method_name(form)?)))
}

pub(crate) fn rules(form: Form<'_>) -> Parsing {
    let method = form.params.text("authmethod").unwrap_or_default().into_owned();
    query(form, Shape::Read, || Ok(Query::BindingRules { method }))
}

pub(crate) fn read_rule(form: Form<'_>) -> Parsing {
    query(form, ONE, || rule_id(form).map(Query::BindingRule))
}

/// Parses a request that creates a binding rule, or replaces the rule named in the path.
pub(crate) fn set_rule(form: Form<'_>) -> Parsing {
    change(form, || {
        let mut rule = decoded(&form.body()?, "BindingRule", rule)?;
        rule.id = written_id(form, rule.id, "BindingRule")?;
        Ok(AuthChange::SetRule(rule))
    })
}

pub(crate) fn delete_rule(form: Form<'_>) -> Parsing {
    change(form, || Ok(AuthChange::DeleteRule(rule_id(form)?)))
}

pub(crate) fn login(form: Form<'_>) -> Parsing {
    change(form, || {
        let read = |fields: Body<'_, schema::Login>| {
            let mut login = Login::new(fields.auth_method(), fields.bearer_token());
            login.meta = fields.meta();
            Ok(login)
        };
        Ok(AuthChange::Login(decoded(&form.body()?, "Login", read)?))
    })
}

/// Parses a logout. A request without a token is rejected, because it would otherwise delete the agent's default token.
pub(crate) fn logout(form: Form<'_>) -> Parsing {
    change(form, || {
        let secret = form.token.filter(|secret| !secret.is_empty()).ok_or_else(|| Refusal::of(&Error::UnknownToken))?;
        Ok(AuthChange::Logout(secret.to_owned()))
    })
}

fn change(form: Form<'_>, parse: impl FnOnce() -> Result<AuthChange, Unparsed>) -> Parsing {
    admit(form)?;
    form.call(parse()?, ONE)
}

fn method_name(form: Form<'_>) -> Result<String, Refusal> {
    if form.name.is_empty() { Err(bad("Missing auth method name")) } else { Ok(text(form.name)) }
}

fn rule_id(form: Form<'_>) -> Result<Uuid, Refusal> {
    named_id(form.name, "binding rule")
}

fn method(fields: Body<'_, schema::AuthMethodDefinition>) -> Result<AuthMethod, Refusal> {
    if !fields.objects("NamespaceRules", |_| ()).is_empty() {
        fields.refuse("NamespaceRules are a Consul Enterprise feature".to_owned());
    }
    let settings = fields.settings();
    let nanos = u64::try_from(settings.max_token_ttl()).map_err(|_| invalid("MaxTokenTTL cannot be negative"))?;
    let mut method = AuthMethod::default();
    method.name = settings.name();
    method.kind = settings.kind();
    method.display_name = settings.display_name();
    method.description = settings.description();
    method.max_token_ttl = Duration::from_nanos(nanos);
    method.token_locality = settings.token_locality();
    method.config = fields.config().map_or_else(|| "{}".to_owned(), Value::to_string);
    Ok(method)
}

fn rule(fields: Body<'_, schema::BindingRuleDefinition>) -> Result<BindingRule, Refusal> {
    let variable = fields.bind_vars().read(|variables| variables.name());
    let mut rule = BindingRule::default();
    rule.id = body::id(&fields.text("ID"), "Binding Rule ID")?;
    rule.description = fields.description();
    rule.auth_method = fields.auth_method();
    rule.selector = fields.selector();
    rule.bind_type = fields.bind_type();
    rule.bind_name = fields.bind_name();
    rule.bind_vars_name = variable.unwrap_or_default();
    Ok(rule)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn method_keeps_its_configuration() {
        let body = r#"{"Name": "nomad-workloads", "Type": "jwt", "MaxTokenTTL": "5m", "NamespaceRules": null,
            "Config": {"JWKSURL": "http://nomad.test/keys", "ClockSkewLeeway": 60000000000}}"#;
        let method = decoded(&body.into(), "AuthMethod", method).unwrap();
        assert_eq!((method.check(), method.max_token_ttl), (Ok(()), Duration::from_secs(300)));
    }

    #[test]
    fn misspelled_selector_is_rejected() {
        let body = r#"{"AuthMethod": "m", "Selecter": "value.a == b", "BindType": "role", "BindName": "admin"}"#;
        assert_eq!(decoded(&body.into(), "BindingRule", rule).unwrap_err().status, 400);
    }
}

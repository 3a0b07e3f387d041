//! Decodes tokens, policies and roles from request bodies.

use std::time::Duration;

use bytes::Bytes;
use lictor_core::api::Error;
use lictor_core::api::acl::{
    Grants, Link, NodeIdentity, Policy, Role, RuleSet, ServiceIdentity, Spelling, Syntax, TokenSpec,
};
use lictor_core::duration;
use serde_json::json;
use uuid::Uuid;

use crate::fields::{self, Fields};
use crate::go_json;
use crate::response::Refusal;

/// The fields that every record type accepts. Clients include these fields when they write back a record that they have
/// read.
const COMMON: &[&str] = &["Hash", "CreateTime", "CreateIndex", "ModifyIndex"];

/// The maximum length of an `ExpirationTime` that responses repeat exactly as the client wrote it. Longer text is
/// converted to the canonical form. The limit fits an RFC 3339 timestamp with nanoseconds and a zone offset.
const LONGEST_TIME: usize = "2006-01-02T15:04:05.999999999+07:00".len();

/// Returns the error for a malformed request, in Consul's wording.
pub(super) fn bad(why: impl std::fmt::Display) -> Refusal {
    Refusal::bad_request(format!("Bad request: {why}"))
}

/// Returns the error for a request that is well-formed but invalid.
pub(super) fn invalid(why: impl Into<String>) -> Refusal {
    Refusal::of(&Error::Invalid(why.into()))
}

/// Parses an ID. Returns the nil UUID if `text` is empty.
pub(super) fn id(text: &str, what: &str) -> Result<Uuid, Refusal> {
    match Uuid::try_parse(text) {
        _ if text.is_empty() => Ok(Uuid::nil()),
        Ok(id) if text.len() == 36 && !id.is_nil() => Ok(id),
        _ => Err(invalid(format!("{what} is not a valid UUID"))),
    }
}

/// Decodes a request body with `read`. `what` names the record type in error messages.
pub(super) fn decoded<T>(
    body: &Bytes,
    what: &str,
    read: impl FnOnce(&Fields<'_>) -> Result<T, Refusal>,
) -> Result<T, Refusal> {
    let read = |fields: &Fields<'_>| {
        for name in ["Namespace", "Partition"].into_iter().filter(|name| !matches!(&*fields.text(name), "" | "default"))
        {
            fields.refuse(format!("{name}s are a Consul Enterprise feature"));
        }
        fields.ignore(COMMON);
        // A parser that fails has not asked for all its fields.
        read(fields).inspect_err(|_| fields.ignore_unknown())
    };
    go_json::body(body)
        .and_then(|value| fields::object(&value, read))
        .map_err(|why| bad(format!("{what} decoding failed: {why}")))?
}

pub(super) fn token(fields: &Fields<'_>) -> Result<TokenSpec, Refusal> {
    fields.ignore(&["Legacy", "AuthMethodNamespace"]);
    if let Some(name) = ["Rules", "Type"].into_iter().find(|name| !fields.text(name).is_empty()) {
        return Err(invalid(format!("{name} cannot be specified for this token: only legacy tokens have this field")));
    }
    let nanos = fields.nanos("ExpirationTTL");
    let ttl = Duration::from_nanos(nanos.unsigned_abs());
    if nanos < 0 {
        return Err(invalid(format!("Token Expiration TTL '-{}' should be > 0", duration::format(ttl))));
    }
    let expires = match &*fields.text("ExpirationTime") {
        "" | super::NEVER => None,
        text => Some(
            crate::timestamp::parse(text)
                .ok_or_else(|| bad(format!("Token decoding failed: {text:?} is not an RFC 3339 timestamp")))?,
        ),
    };
    let accessor = id(&fields.text("AccessorID"), "Invalid Token: AccessorID")?;
    let mut spelling = Spelling::default();
    if fields.text("AccessorID") != accessor.to_string() && !accessor.is_nil() {
        spelling.accessor = fields.text("AccessorID");
    }
    let written = fields.text("ExpirationTime");
    if expires.is_some_and(|expires| written != super::json::time(expires)) && written.len() <= LONGEST_TIME {
        spelling.expires = written;
    }
    Ok(TokenSpec {
        accessor,
        spelling,
        auth_method: fields.text("AuthMethod"),
        secret: fields.text("SecretID"),
        description: fields.text("Description"),
        grants: Grants { roles: links(fields, "Roles")?, ..grants(fields)? },
        local_to: fields.flag("Local").then(String::new),
        expires,
        ttl: (nanos > 0).then_some(ttl),
    })
}

pub(super) fn policy(fields: &Fields<'_>) -> Result<Policy, Refusal> {
    let text = fields.text("Rules");
    let syntax = Syntax::for_policy(&text);
    let rules = RuleSet { text, syntax, datacenters: fields.texts("Datacenters").unwrap_or_default() };
    let (name, description) = (fields.text("Name"), fields.text("Description"));
    Ok(Policy { id: id(&fields.text("ID"), "Policy ID")?, name, description, rules, ..Policy::default() })
}

pub(super) fn role(fields: &Fields<'_>) -> Result<Role, Refusal> {
    let (name, description) = (fields.text("Name"), fields.text("Description"));
    Ok(Role { id: id(&fields.text("ID"), "Role ID")?, name, description, grants: grants(fields)?, ..Role::default() })
}

fn links(fields: &Fields<'_>, name: &str) -> Result<Vec<Link>, Refusal> {
    let link = |link: &Fields<'_>| {
        let name = link.text("Name");
        Ok(Link { id: id(&link.text("ID"), "The ID of a linked policy or role")?, name })
    };
    fields.objects(name, link).into_iter().collect()
}

/// Reads the grants that both tokens and roles have.
fn grants(fields: &Fields<'_>) -> Result<Grants, Refusal> {
    if fields.value("TemplatedPolicies").is_some_and(|policies| *policies != json!([])) {
        return Err(bad(
            "templated policies are not supported: use the field ServiceIdentities, NodeIdentities or Policies instead",
        ));
    }
    let services = fields.objects("ServiceIdentities", |identity| ServiceIdentity {
        name: identity.text("ServiceName"),
        datacenters: identity.texts("Datacenters").unwrap_or_default(),
    });
    let nodes = fields.objects("NodeIdentities", |identity| NodeIdentity {
        name: identity.text("NodeName"),
        datacenter: identity.text("Datacenter"),
    });
    Ok(Grants { policies: links(fields, "Policies")?, roles: Vec::new(), services, nodes })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_restrictions_are_rejected() {
        for body in [
            r#"{"ExpirationTLL": "1h"}"#,
            r#"{"ServiceIdentities": [{"ServiceName": "a", "Datacenter": "dc1"}]}"#,
            r#"{"Namespace": "team"}"#,
            r#"{"TemplatedPolicies": [{"TemplateName": "builtin/dns"}]}"#,
        ] {
            assert_eq!(decoded(&body.into(), "Token", token).unwrap_err().status, 400, "{body}");
        }
    }
}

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
use crate::schema::{self, Body, Nested};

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
pub(super) fn decoded<O, T>(
    body: &Bytes,
    what: &str,
    read: impl FnOnce(Body<'_, O>) -> Result<T, Refusal>,
) -> Result<T, Refusal> {
    let read = |fields: &Fields<'_>| {
        for name in ["Namespace", "Partition"].into_iter().filter(|name| !matches!(&*fields.text(name), "" | "default"))
        {
            fields.refuse(format!("{name}s are a Consul Enterprise feature"));
        }
        fields.ignore(COMMON);
        // A parser that fails has not asked for all its fields.
        read(Body::new(fields)).inspect_err(|_| fields.ignore_unknown())
    };
    go_json::body(body)
        .and_then(|value| fields::object(&value, read))
        .map_err(|why| bad(format!("{what} decoding failed: {why}")))?
}

pub(super) fn token(fields: Body<'_, schema::TokenDefinition>) -> Result<TokenSpec, Refusal> {
    fields.ignore(&["Legacy", "AuthMethodNamespace"]);
    if let Some(name) = ["Rules", "Type"].into_iter().find(|name| !fields.text(name).is_empty()) {
        return Err(invalid(format!("{name} cannot be specified for this token: only legacy tokens have this field")));
    }
    let nanos = fields.expiration_ttl();
    let ttl = Duration::from_nanos(nanos.unsigned_abs());
    if nanos < 0 {
        return Err(invalid(format!("Token Expiration TTL '-{}' should be > 0", duration::format(ttl))));
    }
    let expires = match &*fields.expiration_time() {
        "" | super::NEVER => None,
        text => Some(
            crate::timestamp::parse(text)
                .ok_or_else(|| bad(format!("Token decoding failed: {text:?} is not an RFC 3339 timestamp")))?,
        ),
    };
    let accessor = id(&fields.accessor_id(), "Invalid Token: AccessorID")?;
    let mut spelling = Spelling::default();
    if fields.accessor_id() != accessor.to_string() && !accessor.is_nil() {
        spelling.accessor = fields.accessor_id();
    }
    let written = fields.expiration_time();
    if expires.is_some_and(|expires| written != super::json::time(expires)) && written.len() <= LONGEST_TIME {
        spelling.expires = written;
    }
    Ok(TokenSpec {
        accessor,
        spelling,
        auth_method: fields.text("AuthMethod"),
        secret: fields.secret_id(),
        description: fields.description(),
        grants: Grants { roles: links(fields.roles())?, ..grants(fields.grants())? },
        local_to: fields.local().then(String::new),
        expires,
        ttl: (nanos > 0).then_some(ttl),
    })
}

pub(super) fn policy(fields: Body<'_, schema::PolicyDefinition>) -> Result<Policy, Refusal> {
    let text = fields.rules();
    let syntax = Syntax::for_policy(&text);
    let rules = RuleSet { text, syntax, datacenters: fields.datacenters() };
    let (name, description) = (fields.name(), fields.description());
    Ok(Policy { id: id(&fields.text("ID"), "Policy ID")?, name, description, rules, ..Policy::default() })
}

pub(super) fn role(fields: Body<'_, schema::RoleDefinition>) -> Result<Role, Refusal> {
    let (name, description) = (fields.name(), fields.description());
    Ok(Role {
        id: id(&fields.text("ID"), "Role ID")?,
        name,
        description,
        grants: grants(fields.grants())?,
        ..Role::default()
    })
}

fn links(links: Nested<'_, Vec<schema::Link>>) -> Result<Vec<Link>, Refusal> {
    let link = |link: Body<'_, schema::Link>| {
        let name = link.name();
        Ok(Link { id: id(&link.id(), "The ID of a linked policy or role")?, name })
    };
    links.read(link).into_iter().collect()
}

/// Reads the grants that both tokens and roles have.
fn grants(fields: Body<'_, schema::Grants>) -> Result<Grants, Refusal> {
    if fields.value("TemplatedPolicies").is_some_and(|policies| *policies != json!([])) {
        return Err(bad(
            "templated policies are not supported: use the field ServiceIdentities, NodeIdentities or Policies instead",
        ));
    }
    let services = fields
        .service_identities()
        .read(|identity| ServiceIdentity { name: identity.service_name(), datacenters: identity.datacenters() });
    let nodes = fields
        .node_identities()
        .read(|identity| NodeIdentity { name: identity.node_name(), datacenter: identity.datacenter() });
    Ok(Grants { policies: links(fields.policies())?, roles: Vec::new(), services, nodes })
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

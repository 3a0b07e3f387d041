//! Converts ACL records to Consul's JSON format. List responses omit secrets, rules and auth method configurations.

use std::time::{Duration, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lictor_core::api::acl::{AuthMethod, BindingRule, Grants, Link, Policy, Records, Role, Spelling, Token};
use lictor_core::api::{Error, Read, Reply, Response};
use lictor_core::duration;
use lictor_core::id::Index;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::response::{self, HttpResponse, Target};

/// The last second that RFC 3339 can represent.
const LAST_TIME: Duration = Duration::from_secs(253_402_300_799);

/// Returns the response to a request about one record.
pub(super) fn one(reply: &Reply, target: Target<'_>) -> Option<HttpResponse> {
    let Ok(Response::AclRecords(Read { meta, value })) = reply else {
        return reply.as_ref().err().map(response::failed_read);
    };
    let found = match value {
        Records::Tokens(tokens) => tokens.first().map(|one| token(one, true)),
        Records::Policies(policies) => policies.first().map(|one| policy(one, true)),
        Records::Roles(roles) => roles.first().map(role),
        Records::AuthMethods(methods) => methods.first().map(|one| auth_method(one, true)),
        Records::BindingRules(rules) => rules.first().map(|one| binding_rule(one)),
    };
    if found.is_none() && !matches!(value, Records::Tokens(_) | Records::Policies(_)) {
        return Some(response::nothing(meta));
    }
    let mut response =
        found.map_or_else(|| response::failed(&Error::NoSuchAclRecord), |json| response::json(&json, target));
    response::set_meta(&mut response, meta);
    Some(response)
}

/// Returns the response to `?expanded` from a server that runs no [`TokenExpansion`](crate::TokenExpansion). The token
/// would look as if it had no policies, so the response has a warning.
pub(crate) fn unexpanded(reply: &Reply, target: Target<'_>) -> Option<HttpResponse> {
    const WARNING: &str = "?expanded was ignored: read the token's policies and roles by ID";
    let response = one(reply, target)?;
    Some(if response.status().is_success() { response::warn(response, WARNING) } else { response })
}

/// Converts records to the JSON of a list response.
pub(crate) fn list(records: &Records) -> Vec<Value> {
    match records {
        Records::Tokens(tokens) => tokens.iter().map(|one| token(one, false)).collect(),
        Records::Policies(policies) => policies.iter().map(|one| policy(one, false)).collect(),
        Records::Roles(roles) => roles.iter().map(role).collect(),
        Records::AuthMethods(methods) => methods.iter().map(|one| auth_method(one, false)).collect(),
        Records::BindingRules(rules) => rules.iter().map(|one| binding_rule(one)).collect(),
    }
}

pub(crate) fn token(token: &Token, is_detailed: bool) -> Value {
    let details = token.details.clone().unwrap_or_default();
    let mut json = json!({ "Description": token.name, "Local": details.local_to.is_some() });
    add_grants(&mut json, &details.grants);
    add_text(&mut json, "AuthMethod", &details.auth_method);
    add_hash_and_indexes(&mut json, &token.rules, token.create_index, token.modify_index);
    // Use the client's original text only if it parses to this token's accessor ID. A cloned token inherits its
    // source's `Spelling`, but has a different accessor ID.
    let Spelling { accessor: written, expires: written_time, .. } = &details.spelling;
    let is_written = written.parse() == Ok(token.accessor());
    json["AccessorID"] = if is_written { json!(written) } else { json!(token.accessor()) };
    json["CreateTime"] = time(details.created).into();
    if let Some(expires) = details.expires {
        let is_written = crate::timestamp::parse(written_time) == Some(expires);
        json["ExpirationTime"] = if is_written { written_time.clone() } else { time(expires) }.into();
    }
    if is_detailed {
        json["SecretID"] = json!(token.id);
    }
    match &*token.rules {
        "" => {}
        rules if is_detailed => json["Rules"] = rules.into(),
        _ if token.auth_method().is_some() => {}
        _ => json["Legacy"] = true.into(),
    }
    json
}

pub(crate) fn policy(policy: &Policy, is_detailed: bool) -> Value {
    let mut json = json!({ "ID": policy.id, "Name": policy.name, "Description": policy.description });
    add_list(&mut json, "Datacenters", &policy.rules.datacenters, |name| json!(name));
    add_hash_and_indexes(&mut json, &policy.rules.text, policy.create_index, policy.modify_index);
    if is_detailed {
        json["Rules"] = json!(policy.rules.text);
    } else if policy.rules.datacenters.is_empty() {
        json["Datacenters"] = Value::Null;
    }
    json
}

pub(crate) fn role(role: &Role) -> Value {
    let mut json = json!({ "ID": role.id, "Name": role.name, "Description": role.description });
    add_grants(&mut json, &role.grants);
    add_hash_and_indexes(&mut json, "", role.create_index, role.modify_index);
    json
}

fn auth_method(method: &AuthMethod, is_detailed: bool) -> Value {
    let mut json = json!({
        "Name": method.name,
        "Type": method.kind,
        "CreateIndex": method.create_index.0,
        "ModifyIndex": method.modify_index.0,
    });
    add_text(&mut json, "DisplayName", &method.display_name);
    add_text(&mut json, "Description", &method.description);
    add_text(&mut json, "TokenLocality", &method.token_locality);
    if !method.max_token_ttl.is_zero() {
        json["MaxTokenTTL"] = duration::format(method.max_token_ttl).into();
    }
    if is_detailed {
        json["Config"] = serde_json::from_str(&method.config).unwrap_or_default();
    }
    json
}

fn binding_rule(rule: &BindingRule) -> Value {
    let mut json = json!({
        "ID": rule.id,
        "Description": rule.description,
        "AuthMethod": rule.auth_method,
        "Selector": rule.selector,
        "BindType": rule.bind_type,
        "BindName": rule.bind_name,
        "CreateIndex": rule.create_index.0,
        "ModifyIndex": rule.modify_index.0,
    });
    if !rule.bind_vars_name.is_empty() {
        json["BindVars"] = json!({ "Name": rule.bind_vars_name });
    }
    json
}

/// Adds a string field to `json` unless the string is empty.
fn add_text(json: &mut Value, name: &str, text: &str) {
    if !text.is_empty() {
        json[name] = text.into();
    }
}

fn add_grants(json: &mut Value, grants: &Grants) {
    let link = |link: &Link| json!({ "ID": link.id, "Name": link.name });
    add_list(json, "Policies", &grants.policies, link);
    add_list(json, "Roles", &grants.roles, link);
    add_list(json, "ServiceIdentities", &grants.services, |service| {
        let mut json = json!({ "ServiceName": service.name });
        add_list(&mut json, "Datacenters", &service.datacenters, |name| json!(name));
        json
    });
    add_list(
        json,
        "NodeIdentities",
        &grants.nodes,
        |node| json!({ "NodeName": node.name, "Datacenter": node.datacenter }),
    );
}

/// Adds a list field to `json` unless the list is empty.
fn add_list<T>(json: &mut Value, name: &str, items: &[T], convert: impl Fn(&T) -> Value) {
    if !items.is_empty() {
        json[name] = items.iter().map(convert).collect();
    }
}

/// Adds a hash and the create and modify indexes to `json`. The hash covers `rules` and the fields that `json` already
/// has.
fn add_hash_and_indexes(json: &mut Value, rules: &str, created: Index, modified: Index) {
    json["Hash"] = STANDARD.encode(Sha256::new().chain_update(json.to_string()).chain_update(rules).finalize()).into();
    json["CreateIndex"] = created.0.into();
    json["ModifyIndex"] = modified.0.into();
}

pub(crate) fn time(time: Duration) -> String {
    if time.is_zero() {
        super::NEVER.to_owned()
    } else {
        humantime::format_rfc3339(UNIX_EPOCH + time.min(LAST_TIME)).to_string()
    }
}

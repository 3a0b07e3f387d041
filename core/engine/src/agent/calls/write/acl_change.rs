//! Validates changes to tokens, policies and roles before they enter the log. Error messages use Consul's wording.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use crate::api::Error;
use crate::api::acl::{Change, Grants, ServiceIdentity, TokenSpec};
use crate::config::Limits;
use crate::duration;
use crate::rules::acl::Policy;
use crate::time::Duration;

/// The lowest ID that clients may choose. Lower IDs are reserved for built-in objects.
const FIRST_ID: u128 = 0x100;

const ALLOWED: &str = "Only alphanumeric characters, '-' and '_' are allowed";

/// Validates a change and returns it in normalized form for the log. These checks do not depend on the store.
pub(super) fn validated(change: &Change, time_of_day: Option<Duration>, limits: &Limits) -> Result<Change, Error> {
    let mut change = change.clone();
    let checked = match &mut change {
        Change::Bootstrap { secret } => check_id(secret, "SecretID"),
        Change::CreateToken(token) => check_new(token, time_of_day, limits)
            .and_then(|()| normalize(&mut token.grants, "token", token.local_to.is_some())),
        Change::UpdateToken(token) => normalize(&mut token.grants, "token", token.local_to.is_some()),
        Change::SetPolicy(policy) => check_name(&policy.name, "Policy", 128)
            .and_then(|()| Policy::parse_as(&policy.rules.text, policy.rules.syntax).map(drop).map_err(|bad| bad.0)),
        Change::SetRole(role) if !role.grants.roles.is_empty() => {
            Err("Invalid Role: a role cannot link to other roles".to_owned())
        }
        Change::SetRole(role) => {
            check_name(&role.name, "Role", 256).and_then(|()| normalize(&mut role.grants, "role", false))
        }
        Change::CloneToken { .. } | Change::DeleteToken(_) | Change::DeletePolicy(_) | Change::DeleteRole(_) => Ok(()),
    };
    checked.map(|()| change).map_err(Error::Invalid)
}

fn check_new(token: &TokenSpec, time_of_day: Option<Duration>, limits: &Limits) -> Result<(), String> {
    if !token.auth_method.is_empty() {
        return Err("AuthMethod field is disallowed outside of Login".to_owned());
    }
    if !token.accessor.is_nil() {
        check_id(&token.accessor.to_string(), "AccessorID")?;
    }
    check_id(&token.secret, "SecretID")?;
    let lifetime = match (token.expires, token.ttl, time_of_day) {
        (None, None, _) => return Ok(()),
        (Some(_), Some(_), _) => return Err("Token Expiration TTL and Expiration Time cannot both be set".to_owned()),
        (_, _, None) => {
            return Err("Cannot create an expiring token: the leader does not know the wall-clock time. \
                 Check that the leader's system clock is set correctly"
                .to_owned());
        }
        (None, Some(ttl), _) => ttl,
        (Some(expires), None, Some(time)) => {
            expires.checked_sub(time).ok_or("ExpirationTime cannot be before CreateTime")?
        }
    };
    match lifetime.max(limits.token_ttl_min).min(limits.token_ttl_max) {
        bound if bound == lifetime => Ok(()),
        bound => {
            let side = if lifetime < bound { "less" } else { "more" };
            Err(format!(
                "ExpirationTime cannot be {side} than {} in the future (was {})",
                duration::format(bound),
                duration::format(lifetime)
            ))
        }
    }
}

/// Validates an ID that a client has chosen. An empty ID is accepted.
fn check_id(id: &str, field: &str) -> Result<(), String> {
    match Uuid::try_parse(id).ok().filter(|_| id.len() == 36) {
        None if !id.is_empty() => Err(format!("Invalid Token: {field} is not a valid UUID")),
        Some(id) if id.as_u128() < FIRST_ID => {
            Err("Invalid Token: UUIDs with the prefix \"00000000-0000-0000-0000-0000000000\" are reserved".to_owned())
        }
        _ => Ok(()),
    }
}

fn check_name(name: &str, kind: &str, longest: usize) -> Result<(), String> {
    match name {
        "" => Err(format!("Invalid {kind}: no Name is set")),
        name if is_name(name, longest, "-_") => Ok(()),
        _ => Err(format!("Invalid {kind}: invalid Name. {ALLOWED}")),
    }
}

fn is_name(name: &str, longest: usize, punctuation: &str) -> bool {
    name.len() <= longest && name.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

/// Validates the service and node identities of a token or role, and merges duplicates while preserving their order.
fn normalize(grants: &mut Grants, owner: &str, is_local: bool) -> Result<(), String> {
    let check = |kind: &str, name: &str, punctuation| match name {
        "" => Err(format!("{kind} identity is missing the {} name field on this {owner}", kind.to_lowercase())),
        name if is_name(name, 256, punctuation) => Ok(()),
        name => Err(format!("{kind} identity {name:?} has an invalid name. {ALLOWED}")),
    };
    let mut positions: BTreeMap<String, usize> = BTreeMap::new();
    for ServiceIdentity { name, datacenters } in std::mem::take(&mut grants.services) {
        check("Service", &name, "-_")?;
        if is_local && !datacenters.is_empty() {
            return Err(format!("Service identity {name:?} cannot specify a list of datacenters on a local token"));
        }
        let position = *positions.entry(name.clone()).or_insert(grants.services.len());
        match grants.services.get_mut(position).map(|first| &mut first.datacenters) {
            None => grants.services.push(ServiceIdentity { name, datacenters }),
            // An empty list means all datacenters.
            Some(all) if all.is_empty() || datacenters.is_empty() => all.clear(),
            Some(all) => all.extend(datacenters),
        }
    }
    for service in &mut grants.services {
        let mut seen = BTreeSet::new();
        service.datacenters.retain(|datacenter| seen.insert(datacenter.clone()));
    }
    for node in &grants.nodes {
        // Allow dots, because nodes are often named after their host.
        check("Node", &node.name, "-_.")?;
        if node.datacenter.is_empty() {
            return Err(format!("Node identity is missing the datacenter field on this {owner}"));
        }
    }
    let mut seen = BTreeSet::new();
    grants.nodes.retain(|node| seen.insert((node.name.clone(), node.datacenter.clone())));
    Ok(())
}

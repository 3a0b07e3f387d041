//! Validates changes to tokens, policies and roles before they enter the log. Error messages use Consul's wording.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use crate::api::Error;
use crate::api::acl::{Change, GLOBAL_READ_ONLY, Grants, Link, Policy, ServiceIdentity, TokenSpec};
use crate::config::Limits;
use crate::duration;
use crate::rules::acl::{Policy as Rules, is_policy_name};
use crate::state::store::Store;
use crate::time::Duration;

/// The lowest ID that clients may choose. Lower IDs are reserved for built-in objects.
const FIRST_ID: u128 = 0x100;

const ALLOWED: &str = "Only alphanumeric characters, '-' and '_' are allowed";

/// The longest names of policies, and of roles and identities, in bytes.
const POLICY_NAME_BYTES: usize = 128;
const NAME_BYTES: usize = 256;

/// Validates a change and returns it in normalized form for the log.
///
/// A record may keep a name or an identity that it already has, so that every imported record stays editable. An
/// update may repeat a token's expiration time at a lower precision. No other check depends on the store.
pub(super) fn validated(
    change: &Change,
    store: &Store,
    time_of_day: Option<Duration>,
    limits: &Limits,
) -> Result<Change, Error> {
    let mut change = change.clone();
    let checked = match &mut change {
        Change::Bootstrap { secret } => check_id(secret, "SecretID"),
        Change::CreateToken(token) => check_new(token, time_of_day, limits)
            .and_then(|()| normalize(&mut token.grants, None, "token", token.local_to.is_some())),
        Change::UpdateToken(token) => {
            let stored = store.token_by_accessor(token.accessor).and_then(|stored| stored.details.as_deref());
            // Applying the command requires the exact time, on servers of every release.
            if let Some(exact) = stored.and_then(|stored| stored.expires)
                && token.expires.is_some_and(|given| is_rounded_from(given, exact))
            {
                token.expires = Some(exact);
            }
            normalize(&mut token.grants, stored.map(|stored| &stored.grants), "token", token.local_to.is_some())
        }
        Change::SetPolicy(policy) => check_policy_name(policy, store)
            .and_then(|()| Rules::parse_as(&policy.rules.text, policy.rules.syntax).map(drop).map_err(|bad| bad.0)),
        Change::SetRole(role) if !role.grants.roles.is_empty() => {
            Err("Invalid Role: a role cannot link to other roles".to_owned())
        }
        Change::SetRole(role) => {
            let stored = store.role(role.id);
            let is_kept = stored.is_some_and(|stored| stored.name == role.name);
            check_name(&role.name, "Role", is_kept || is_name(&role.name, NAME_BYTES, "-_"))
                .and_then(|()| normalize(&mut role.grants, stored.map(|stored| &stored.grants), "role", false))
        }
        Change::CloneToken { .. } | Change::DeleteToken(_) | Change::DeletePolicy(_) | Change::DeleteRole(_) => Ok(()),
    };
    checked.map(|()| change).map_err(Error::Invalid)
}

/// Returns whether `given` is `exact`, truncated or rounded to a power of ten of at most one second. A client's date type
/// does that to the time in a token that the client reads and writes back.
fn is_rounded_from(given: Duration, exact: Duration) -> bool {
    let given = given.as_nanos();
    let exact = exact.as_nanos();
    (1..=9).map(|digits| 10_u128.pow(digits)).any(|unit| {
        let truncated = exact / unit * unit;
        let nearest = (exact + unit / 2) / unit * unit;
        given == truncated || given == nearest
    })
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

fn check_policy_name(policy: &Policy, store: &Store) -> Result<(), String> {
    let Policy { id, name, .. } = policy;
    let is_kept = !id.is_nil() && store.policy(&Link::from(*id)).is_some_and(|stored| stored.name == *name);
    check_name(name, "Policy", is_kept || is_policy_name(name, POLICY_NAME_BYTES))?;

    let is_reserved = name.to_ascii_lowercase().starts_with("builtin/") && *id != GLOBAL_READ_ONLY;
    if is_reserved && !is_kept {
        return Err("Invalid Policy: names that start with \"builtin/\" are reserved. Choose another name".to_owned());
    }
    Ok(())
}

fn check_name(name: &str, kind: &str, is_valid: bool) -> Result<(), String> {
    match name {
        "" => Err(format!("Invalid {kind}: no Name is set")),
        _ if is_valid => Ok(()),
        _ => Err(format!("Invalid {kind}: invalid Name. {ALLOWED}")),
    }
}

fn is_name(name: &str, longest: usize, punctuation: &str) -> bool {
    name.len() <= longest && name.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

/// Validates the service and node identities of a token or role, and merges duplicates while preserving their order.
/// The identities in `stored` count as valid.
fn normalize(grants: &mut Grants, stored: Option<&Grants>, owner: &str, is_local: bool) -> Result<(), String> {
    let check = |kind: &str, name: &str, punctuation| match name {
        "" => Err(format!("{kind} identity is missing the {} name field on this {owner}", kind.to_lowercase())),
        name if is_name(name, NAME_BYTES, punctuation) => Ok(()),
        name => Err(format!("{kind} identity {name:?} has an invalid name. {ALLOWED}")),
    };
    let mut positions: BTreeMap<String, usize> = BTreeMap::new();
    let known: BTreeSet<_> = stored.iter().flat_map(|it| &it.services).map(|it| (&it.name, &it.datacenters)).collect();
    for ServiceIdentity { name, datacenters } in std::mem::take(&mut grants.services) {
        if !known.contains(&(&name, &datacenters)) {
            check("Service", &name, "-_")?;
            if is_local && !datacenters.is_empty() {
                return Err(format!("Service identity {name:?} cannot specify a list of datacenters on a local token"));
            }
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
    let known: BTreeSet<_> = stored.iter().flat_map(|it| &it.nodes).map(|it| (&it.name, &it.datacenter)).collect();
    for node in grants.nodes.iter().filter(|node| !known.contains(&(&node.name, &node.datacenter))) {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::acl::{Role, Token, TokenDetails};
    use crate::id::Index;
    use crate::state::store::Contents;

    fn policy(id: Uuid, name: &str) -> Policy {
        Policy { id, name: name.to_owned(), ..Policy::global_management() }
    }

    fn accepts(store: &Store, change: &Change) -> bool {
        validated(change, store, Some(Duration::from_secs(1)), &Limits::default()).is_ok()
    }

    #[test]
    fn policy_name_may_have_one_slash() {
        let is_valid = |name: &str| accepts(&Store::default(), &Change::SetPolicy(policy(Uuid::nil(), name)));
        assert!(is_valid("team/app") && is_valid("team/"));
        assert!(!["/app", "a/b/c", "a/b c", "Builtin/own"].into_iter().any(is_valid));
    }

    #[test]
    fn token_may_live_for_years() {
        let token = TokenSpec { ttl: Some(Duration::from_secs(876_000 * 3600)), ..TokenSpec::default() };
        assert!(accepts(&Store::default(), &Change::CreateToken(token)));
    }

    #[test]
    fn update_may_repeat_the_expiration_time_at_a_lower_precision() {
        let accessor = Uuid::from_u128(FIRST_ID);
        let exact = Duration::new(100, 123_456_789);
        let details = Some(Box::new(TokenDetails { accessor, expires: Some(exact), ..TokenDetails::default() }));
        let index = Index(1);
        let token = Token { id: "t".to_owned(), details, create_index: index, modify_index: index, ..Token::default() };
        let store = Contents { index, tokens: vec![token], ..Contents::default() }.into_store().unwrap();
        let update = |time| Change::UpdateToken(TokenSpec { accessor, expires: Some(time), ..TokenSpec::default() });
        let logged = |time| validated(&update(time), &store, None, &Limits::default()).unwrap();

        for nanos in [123_456_789, 123_456_700, 123_456_800, 123_456_000, 123_457_000, 123_000_000, 0] {
            assert_eq!(logged(Duration::new(100, nanos)), update(exact), "{nanos}");
        }
        // The store refuses these changes.
        for (seconds, nanos) in [(100, 123_456_788), (100, 122_000_000), (100, 124_000_000), (99, 0), (101, 0)] {
            let changed = Duration::new(seconds, nanos);
            assert_eq!(logged(changed), update(changed));
        }
    }

    #[test]
    fn imported_records_may_keep_invalid_names() {
        let id = Uuid::from_u128(FIRST_ID);
        let services = vec![ServiceIdentity { name: "a b".to_owned(), datacenters: Vec::new() }];
        let grants = Grants { services, ..Grants::default() };
        let index = Index(1);
        let role =
            Role { id, name: "a.b".to_owned(), grants, create_index: index, modify_index: index, ..Role::default() };
        let policies = vec![policy(id, "builtin/a.b")];
        let store =
            Contents { index, policies, roles: vec![role.clone()], ..Contents::default() }.into_store().unwrap();

        for change in [Change::SetPolicy(policy(id, "builtin/a.b")), Change::SetRole(role)] {
            assert!(accepts(&store, &change) && !accepts(&Store::default(), &change), "{change:?}");
        }
        assert!(!accepts(&store, &Change::SetPolicy(policy(id, "a.c"))));
    }
}

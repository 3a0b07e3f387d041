//! Models how a server validates changes to tokens, policies and roles before it appends them to the log.

use lictor_core::api::acl::{Change, GLOBAL_READ_ONLY, Grants, ServiceIdentity, TokenSpec};
use lictor_core::config::Limits;
use lictor_core::time::Duration;
use uuid::Uuid;

/// The minimum and maximum lifetime of a token that the generated requests assume.
pub const LIFETIME: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(24 * 3_600));

/// Rules that cannot be parsed. Clients send no other unparsable rules.
pub const INVALID_RULES: &str = "key \"\" { policy = \"maybe\" }";

/// The name of the primary datacenter.
pub const DATACENTER: &str = "dc1";

/// Finds the defects in an ACL change, and returns a substring of the expected error for each. Ignores defects that
/// depend on the stored records.
pub fn flaws(change: &Change, limits: &Limits) -> Vec<&'static str> {
    let checks = match change {
        Change::Bootstrap { secret } => of_secret(secret),
        Change::CreateToken(token) => {
            [of_new_token(token, limits), of_secret(&token.secret), of_grants(&token.grants, token.local_to.is_some())]
                .concat()
        }
        Change::UpdateToken(token) => of_grants(&token.grants, token.local_to.is_some()),
        Change::SetPolicy(policy) => {
            let is_reserved = policy.name.to_lowercase().starts_with("builtin/") && policy.id != GLOBAL_READ_ONLY;
            let name =
                if policy.name.starts_with('/') { policy.name.clone() } else { policy.name.replacen('/', "-", 1) };
            [of_name(&name, 128), vec![(is_reserved, "reserved"), (policy.rules.text == INVALID_RULES, "maybe")]]
                .concat()
        }
        Change::SetRole(role) => {
            let has_roles = vec![(!role.grants.roles.is_empty(), "cannot link to other roles")];
            [of_name(&role.name, 256), of_grants(&role.grants, false), has_roles].concat()
        }
        Change::CloneToken { .. } | Change::DeleteToken(_) | Change::DeletePolicy(_) | Change::DeleteRole(_) => vec![],
    };
    checks.into_iter().filter_map(|(is_flawed, error)| is_flawed.then_some(error)).collect()
}

/// A list of failure conditions, each with a substring of the error that it causes.
type Checks = Vec<(bool, &'static str)>;

fn is_reserved(id: Uuid) -> bool {
    id.to_string().starts_with("00000000-0000-0000-0000-0000000000")
}

fn is_valid_name(name: &str, longest: usize) -> bool {
    name.len() <= longest && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
}

fn of_secret(secret: &str) -> Checks {
    let id = secret.parse::<Uuid>().ok().filter(|id| id.to_string() == secret);
    vec![
        (!secret.is_empty() && id.is_none(), "SecretID is not a valid UUID"),
        (id.is_some_and(is_reserved), "reserved"),
    ]
}

fn of_new_token(token: &TokenSpec, limits: &Limits) -> Checks {
    vec![
        (!token.accessor.is_nil() && is_reserved(token.accessor), "reserved"),
        (token.ttl.is_some() && token.expires.is_some(), "cannot both be set"),
        (token.ttl.is_some_and(|ttl| ttl < limits.token_ttl_min), "cannot be less than"),
        (token.ttl.is_some_and(|ttl| ttl > limits.token_ttl_max), "cannot be more than"),
        (token.expires == Some(Duration::ZERO), "cannot be before"),
    ]
}

fn of_name(name: &str, longest: usize) -> Checks {
    vec![(name.is_empty(), "no Name is set"), (!is_valid_name(name, longest), "invalid Name")]
}

fn of_grants(Grants { services, nodes, .. }: &Grants, is_local: bool) -> Checks {
    vec![
        (services.iter().any(|service| service.name.is_empty()), "missing the service name"),
        (services.iter().any(|service| !is_valid_name(&service.name, 256)), "has an invalid name"),
        (is_local && services.iter().any(|service| !service.datacenters.is_empty()), "on a local token"),
        (nodes.iter().any(|node| node.name.is_empty()), "missing the node name"),
        (nodes.iter().any(|node| !is_valid_name(&node.name.replace('.', "-"), 256)), "has an invalid name"),
        (nodes.iter().any(|node| node.datacenter.is_empty()), "missing the datacenter"),
    ]
}

/// Removes duplicates, keeping the first occurrence of each item.
pub(super) fn distinct<T: PartialEq>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut kept = Vec::new();
    for item in items {
        if !kept.contains(&item) {
            kept.push(item);
        }
    }
    kept
}

/// Converts a valid change to the normalized form that must appear in the log. That form has one identity per service
/// and per node, and an explicit datacenter.
pub fn normalized(mut change: Change) -> Change {
    if let Change::CreateToken(TokenSpec { local_to: Some(datacenter), .. }) = &mut change
        && datacenter.is_empty()
    {
        DATACENTER.clone_into(datacenter);
    }
    let grants = match &mut change {
        Change::CreateToken(token) | Change::UpdateToken(token) => &mut token.grants,
        Change::SetRole(role) => &mut role.grants,
        _ => return change,
    };
    let merged = |name: &String| {
        let lists = grants.services.iter().filter(|service| service.name == *name).map(|service| &service.datacenters);
        // An empty list stands for all datacenters.
        let is_everywhere = lists.clone().any(Vec::is_empty);
        let datacenters = if is_everywhere { Vec::new() } else { distinct(lists.flatten().cloned()) };
        ServiceIdentity { name: name.clone(), datacenters }
    };
    grants.services = distinct(grants.services.iter().map(|service| merged(&service.name)));
    grants.nodes = distinct(grants.nodes.clone());
    change
}

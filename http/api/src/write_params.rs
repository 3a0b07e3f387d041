//! Rejects a write whose query string would be dropped in part or misread. A dropped parameter could remove a
//! condition, as with `?CAS=1`, or turn a trial into a real write, as with `?dry-run`.

use http::Method;
use lictor_core::spelling::nearest;

use crate::form::Route;
use crate::params::{FLAGS, Params, flag_value, shown};
use crate::response::Refusal;

/// The parameters that select a datacenter. Clients also add them to requests for the local agent.
const DATACENTER: [&str; 2] = ["dc", "datacenter"];

/// The parameters that any write accepts. Client libraries add their configured options to every request. None of them
/// selects objects or states a condition, and [`check_scope`](crate::endpoints::mesh::check_scope) limits the scopes.
const GENERAL: [&str; 20] = [
    "token",
    "pretty",
    "raw",
    "ns",
    "partition",
    "peer",
    "stale",
    "consistent",
    "leader",
    "cached",
    "max_stale",
    "index",
    "hash",
    "wait",
    "near",
    "wan",
    "connect",
    "global",
    "merge-central-config",
    "relay-factor",
];

/// The paths that accept a parameter which their route does not list, because it cannot narrow the write.
const UNLISTED: [(&str, &str); 3] = [
    // Some clients use one URL for all methods.
    ("kv/", "recurse"),
    // py-consul sends the node's metadata like this, and Consul ignores it.
    ("catalog/register", "node-meta"),
    // The parser accepts only `false`.
    ("operator/keyring", "local-only"),
];

/// The selectors of reads. A write accepts them only if they are empty, because it would not apply them.
const SELECTORS: [&str; 2] = ["filter", "node-meta"];

/// The flags that make a write remove more. Consul turns them on with any value, so a false value is ambiguous.
const WIDENING: [&str; 4] = ["recurse", "purge", "delete", "prune"];

/// Checks the query parameters if `route` is a write.
#[inline]
pub(crate) fn check(route: &Route, params: &Params<'_>) -> Result<(), Refusal> {
    // A write to `config` always fails, with the message that clients recognize.
    if params.is_empty() || route.has(&Method::GET) || route.path == "config" {
        return Ok(());
    }
    check_write(route, params)
}

fn check_write(route: &Route, params: &Params<'_>) -> Result<(), Refusal> {
    // The list holds each known name once, which keeps the check linear for a long query.
    let mut seen: Vec<(&str, &[u8])> = Vec::new();
    for (bytes, value) in params.iter() {
        let name = str::from_utf8(bytes).unwrap_or_default();
        let has_effect = !name.is_empty() && route.takes(name) || DATACENTER.contains(&name);
        if !has_effect && !is_harmless(route, name, value) {
            return Err(unknown(route, bytes));
        }
        if FLAGS.contains(&name) {
            check_flag(name, value, has_effect)?;
        }
        if !has_effect {
            continue;
        }
        match seen.iter().find(|(earlier, _)| *earlier == name) {
            None => seen.push((name, value)),
            Some((_, first)) if *first == value => {}
            Some(_) => return Err(Refusal::bad_request(format!("?{name} has several values: give only one"))),
        }
    }

    if let [Some(one), Some(other)] = DATACENTER.map(|name| params.text(name))
        && !one.eq_ignore_ascii_case(&other)
    {
        return Err(Refusal::bad_request("?dc and ?datacenter name different datacenters: give only one"));
    }
    if params.text("relay-factor").is_some() {
        params.number("relay-factor")?;
    }
    params.waiting().map(drop)
}

/// Returns whether a write keeps its meaning without a parameter that its route does not list.
fn is_harmless(route: &Route, name: &str, value: &[u8]) -> bool {
    GENERAL.contains(&name) || UNLISTED.contains(&(route.path, name)) || value.is_empty() && SELECTORS.contains(&name)
}

fn check_flag(name: &str, value: &[u8], has_effect: bool) -> Result<(), Refusal> {
    let text = match flag_value(value) {
        Some(true) => return Ok(()),
        _ if has_effect && WIDENING.contains(&name) => {
            format!(
                "?{name} takes no value: write ?{name} alone to enable the option, or omit the parameter to disable it"
            )
        }
        Some(false) => return Ok(()),
        None => format!("?{name} has the invalid value {:?}: use true or false", shown(value)),
    };
    Err(Refusal::bad_request(text))
}

#[cold]
fn unknown(route: &Route, name: &[u8]) -> Refusal {
    let name = shown(name);
    let known = route.params.split_ascii_whitespace().chain(["dc", "token"]);
    let remedy = match nearest(&name.to_ascii_lowercase(), known) {
        Some(near) => format!("did you mean ?{near}?"),
        None => "remove it, or correct its name".to_owned(),
    };
    let Route { methods, path, name: placeholder, .. } = route;
    Refusal::bad_request(format!("{methods} /v1/{path}{placeholder} has no parameter {name:?}: {remedy}"))
}

//! Restrictions that are enforced before the token is checked: `http_config.block_endpoints` and
//! `http_config.allow_write_http_from`.
//!
//! Paths are decoded and normalized before they are compared, so all spellings of a path are treated the same. This file
//! checks the URL, and `objects.rs` checks the objects that a request reaches in other ways.

mod objects;
#[cfg(test)]
mod tests;

use std::net::IpAddr;

use http::StatusCode;
use lictor_core::case::without_case;
use lictor_core::gossip::Network;

use crate::path;
use crate::response::Refusal;

/// The response body for a request to a blocked endpoint, in Consul's wording.
pub const BLOCKED: &str = "Endpoint is blocked by agent configuration";

const WRITE_NOT_ALLOWED: &str = "Access is restricted: this address is not listed in http_config.allow_write_http_from";

/// The endpoints that `consul exec` needs. `/v1/exec` makes the same calls on behalf of its client, so blocking any of
/// these endpoints also blocks `/v1/exec`.
const USED_BY_EXEC: [&[u8]; 5] =
    [b"/v1/session/create", b"/v1/session/renew/", b"/v1/session/destroy/", JOB_KEYS, b"/v1/event/fire/_rexec"];

/// The path under which jobs store their commands and results, which `GET /v1/exec` lists.
const JOB_KEYS: &[u8] = b"/v1/kv/_rexec/";

const KEYS: &[u8] = b"/v1/kv/";

/// Paths of Consul that Lictor serves only in part, or not at all. A configuration that blocks them has no mistake.
#[rustfmt::skip]
const CONSUL_PATHS: &[&str] = &[
    "/api/", "/debug/", "/v1/acl/oidc/", "/v1/agent/host", "/v1/agent/metrics/stream", "/v1/agent/version",
    "/v1/catalog/connect/", "/v1/catalog/gateway-services/", "/v1/exported-services", "/v1/health/connect/",
    "/v1/health/ingress/", "/v1/internal/", "/v1/namespace/", "/v1/namespaces", "/v1/operator/area/",
    "/v1/operator/license", "/v1/operator/segment", "/v1/operator/usage", "/v1/operator/utilization", "/v1/partition/",
    "/v1/partitions",
];

/// The blocked endpoints, and the addresses that may write. The default restricts nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restrictions {
    /// The blocked path prefixes, percent-decoded.
    blocked: Vec<Vec<u8>>,
    /// The networks whose clients may write. If the list is empty, every client may write.
    writers: Vec<Network>,
}

impl Restrictions {
    /// Parses the path prefixes to block, and the networks or single addresses that may write.
    ///
    /// # Errors
    /// Returns a message for the operator if a prefix has a wildcard or could never match, or if a network is
    /// malformed.
    pub fn new(blocked: &[String], writers: &[String]) -> Result<Self, String> {
        let prefix = |text: &String| {
            if text.contains('*') {
                return Err(format!(
                    "http_config.block_endpoints: {text:?} has a wildcard, but entries are path prefixes: use a prefix \
                     such as \"/v1/kv/\", or write %2A for a literal *"
                ));
            }
            // A prefix may end in the middle of a segment, as `/v1/kv/.` does.
            let can_match =
                |prefix: &Vec<u8>| text.starts_with('/') && path::clean(&[prefix, &b"x"[..]].concat()).is_none();
            path::decode(text).map(Vec::from).filter(can_match).ok_or_else(|| {
                format!(
                    "http_config.block_endpoints: no request path starts with {text:?}: use a prefix such as \"/v1/acl\""
                )
            })
        };
        let network = |text: &String| text.parse().map_err(|why| format!("http_config.allow_write_http_from: {why}"));
        Ok(Self {
            blocked: blocked.iter().map(prefix).collect::<Result<_, _>>()?,
            writers: writers.iter().map(network).collect::<Result<_, _>>()?,
        })
    }

    /// Returns whether nothing is restricted.
    #[must_use]
    #[inline]
    pub const fn is_empty(&self) -> bool {
        self.blocked.is_empty() && self.writers.is_empty()
    }

    /// Returns whether a decoded and normalized path is blocked.
    #[must_use]
    pub fn blocks(&self, path: &[u8]) -> bool {
        // Keys are case-sensitive. Most other names, such as those of nodes and services, are not.
        let is_key = path.starts_with(KEYS);
        self.blocked.iter().any(|prefix| starts_with(path, prefix, is_key))
    }

    /// Checks that an entry that [`new`](Self::new) accepts blocks what it appears to block. `routes` lists the paths of
    /// all routes, relative to `/v1/`.
    ///
    /// # Errors
    /// Returns a message for the operator if the entry misses its target.
    pub fn check_entry(entry: &str, routes: impl Iterator<Item = &'static str>) -> Result<(), String> {
        let pattern = path::decode(entry).unwrap_or_default();
        let overlaps = |route: &[u8], is_exact| {
            starts_with(route, &pattern, is_exact) || route.ends_with(b"/") && starts_with(&pattern, route, is_exact)
        };
        let others = CONSUL_PATHS.iter().chain(&["/ui/"]).map(|path| (*path).to_owned());
        let mut routes = routes.map(|path| format!("/v1/{path}")).chain(others);
        let problem = if entry.contains(['?', '#']) {
            "does not block a query string or a fragment, because only the path is compared: remove that part, or \
             write %3F or %23 for a literal character"
        } else if overlaps(KEYS, false) && !overlaps(KEYS, true) {
            "blocks no key, because the paths of keys are case-sensitive: write /v1/kv/ in lowercase"
        } else if !routes.any(|route| overlaps(route.as_bytes(), false)) {
            "blocks nothing, because no endpoint starts with it: use a prefix such as \"/v1/kv/\""
        } else {
            return Ok(());
        };
        Err(format!("http_config.block_endpoints: {entry:?} {problem}"))
    }

    /// Checks whether a request is allowed. `path` must be decoded and normalized. `client` is `None` on a Unix socket,
    /// where file permissions control access.
    pub(crate) fn check(&self, path: &[u8], is_write: bool, client: Option<IpAddr>) -> Result<(), Refusal> {
        let used: &[&[u8]] = if is_write { &USED_BY_EXEC } else { &[JOB_KEYS] };
        objects::refuse_if(
            self.blocks(path) || path.starts_with(b"/v1/exec") && used.iter().any(|used| self.blocks(used)),
        )?;
        let is_listed = |ip: IpAddr| self.writers.iter().any(|network| network.contains(ip));
        if is_write && !self.writers.is_empty() && !client.is_none_or(is_listed) {
            return Err(Refusal::new(StatusCode::FORBIDDEN, WRITE_NOT_ALLOWED));
        }
        Ok(())
    }
}

/// Returns whether `text` starts with `prefix`. Ignores case as the catalog does, unless `is_exact` is set.
fn starts_with(text: &[u8], prefix: &[u8], is_exact: bool) -> bool {
    if is_exact {
        return text.starts_with(prefix);
    }
    if text.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix)) {
        return true;
    }
    if text.is_ascii() && prefix.is_ascii() {
        return false;
    }
    // The lowercase of a letter can have another length, so the whole text is converted.
    let [text, prefix] = [text, prefix].map(String::from_utf8_lossy);
    without_case(&text).starts_with(&*without_case(&prefix))
}

//! Restrictions that are enforced before the token is checked: `http_config.block_endpoints` and
//! `http_config.allow_write_http_from`.
//!
//! Paths are decoded and normalized before they are compared, so all spellings of a path are treated the same.

use std::net::IpAddr;

use http::StatusCode;
use ipnet::IpNet;

use crate::path;
use crate::response::Refusal;

/// The response body for a request to a blocked endpoint, in Consul's wording.
pub const BLOCKED: &str = "Endpoint is blocked by agent configuration";

const WRITE_NOT_ALLOWED: &str = "Access is restricted: this address is not listed in http_config.allow_write_http_from";

/// The endpoints that `consul exec` needs. `/v1/exec` makes the same calls on behalf of its client, so blocking any of
/// these endpoints also blocks `/v1/exec`.
const USED_BY_EXEC: [&[u8]; 3] = [b"/v1/session/create", b"/v1/kv/_rexec/", b"/v1/event/fire/_rexec"];

/// The blocked endpoints, and the addresses that may write. The default restricts nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restrictions {
    /// The blocked path prefixes, percent-decoded.
    blocked: Vec<Vec<u8>>,
    /// The networks whose clients may write. If the list is empty, every client may write.
    writers: Vec<IpNet>,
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
        let network = |text: &String| {
            text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)).map_err(|_| {
                format!(
                    "http_config.allow_write_http_from: {text:?} is not a network: use CIDR notation, such as \"10.0.0.0/8\""
                )
            })
        };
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
        let is_key = path.starts_with(b"/v1/kv/");
        self.blocked.iter().any(|prefix| {
            path.get(..prefix.len())
                .is_some_and(|start| start == &prefix[..] || !is_key && start.eq_ignore_ascii_case(prefix))
        })
    }

    /// Checks whether a request is allowed. `path` must be decoded and normalized. `client` is `None` on a Unix socket,
    /// where file permissions control access.
    pub(crate) fn check(&self, path: &[u8], is_write: bool, client: Option<IpAddr>) -> Result<(), Refusal> {
        let runs_job = is_write && path.starts_with(b"/v1/exec");
        if self.blocks(path) || runs_job && USED_BY_EXEC.iter().any(|used| self.blocks(used)) {
            return Err(Refusal::new(StatusCode::FORBIDDEN, BLOCKED));
        }
        let is_listed = |ip: IpAddr| self.writers.iter().any(|network| network.contains(&ip.to_canonical()));
        if is_write && !self.writers.is_empty() && !client.is_none_or(is_listed) {
            return Err(Refusal::new(StatusCode::FORBIDDEN, WRITE_NOT_ALLOWED));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(blocked: &[&str], writers: &[&str]) -> Result<Restrictions, String> {
        let owned = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        Restrictions::new(&owned(blocked), &owned(writers))
    }

    #[test]
    fn only_keys_are_case_sensitive() {
        let restrictions = parse(&["/v1/kv/a%20b", "/v1/kv/.", "/v1/kv/%2A", "/v1/catalog/node/db"], &[]).unwrap();
        for path in ["/v1/kv/a b/c", "/v1/kv/.hidden", "/v1/kv/*", "/v1/catalog/node/DB1"] {
            assert!(restrictions.blocks(path.as_bytes()), "{path}");
        }
        for path in ["/v1/kv/A b", "/v1/kv/a", "/v1/catalog/nodes"] {
            assert!(!restrictions.blocks(path.as_bytes()), "{path}");
        }
    }

    #[test]
    fn entries_that_cannot_match_are_rejected() {
        for prefix in ["", "v1/acl", "/v1//acl", "/v1/../acl", "/v1/%zz", "/v1/kv/*", "/v1/*/list"] {
            assert!(parse(&[prefix], &[]).is_err(), "{prefix}");
        }
        for network in ["", "10.0.0.0/33", "localhost"] {
            assert!(parse(&[], &[network]).is_err(), "{network}");
        }
    }

    #[test]
    fn only_listed_addresses_may_write() {
        let restrictions = parse(&[], &["10.1.2.3/8", "2001:db8::1"]).unwrap();
        let may_put = |ip: &str| restrictions.check(b"/v1/kv/a", true, ip.parse().ok()).is_ok();
        assert!(["10.9.9.9", "::ffff:10.0.0.1", "2001:db8::1", "a Unix socket"].into_iter().all(may_put));
        assert!(!["11.0.0.1", "127.0.0.1", "2001:db8::2"].into_iter().any(may_put));
    }
}

//! Parses the gossip tags that describe the servers of a datacenter.

use std::fmt;
use std::net::SocketAddr;

use uuid::Uuid;

use crate::gossip::{Gossip, Member, Name, Status, Tags};
use crate::id::PeerId;
use crate::protocol::{PROTOCOL_TAG, Protocol};
use crate::time::Duration;

/// The name of the tag that holds an agent's role.
pub const ROLE: &str = "role";
/// The value of the role tag on servers.
pub const ROLE_OF_SERVERS: &str = "consul";

/// The name of the tag with which a server says that it [adds no server](crate::trust::Trust::adds_servers).
pub(crate) const CLOSED_TAG: &str = "lictor_closed";

/// The name of the tag that holds a server's memory limit in bytes.
pub(crate) const MEMORY_TAG: &str = "lictor_mem";

/// The name of the tag that holds a client agent's `advertise_reconnect_timeout`, as in Consul.
pub(crate) const RECONNECT_TIMEOUT_TAG: &str = "rc_tm";

/// The name of the tag that holds a server's soft memory limit in bytes.
pub(crate) const SOFT_MEMORY_TAG: &str = "lictor_soft";

/// The name of the tag that holds a server's [`NameReport`].
pub(crate) const SERVER_NAME_TAG: &str = "lictor_tls";

/// A server's report on the name `server.<datacenter>.<domain>` in its certificate. The tag has a letter for the state,
/// followed by the checksum in hexadecimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NameReport {
    pub(crate) state: NameState,
    /// The checksum of the domain. Agents may have different domains, and then expect different names.
    pub(crate) domain: u32,
}

/// The state of the name in a server's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NameState {
    /// The certificate lacks the name.
    Missing,
    /// The certificate has the name.
    Present,
    /// The certificate has the name, and the datacenter has decided to verify it.
    Verified,
}

impl NameReport {
    /// Returns the report that a member advertises.
    pub(crate) fn from_member(member: &Member) -> Option<Self> {
        let (letter, domain) = member.tags.get(SERVER_NAME_TAG)?.split_at_checked(1)?;
        let state = match letter {
            "m" => NameState::Missing,
            "p" => NameState::Present,
            "v" => NameState::Verified,
            _ => return None,
        };
        Some(Self { state, domain: u32::from_str_radix(domain, 16).ok()? })
    }

    /// Returns whether the server with this report refuses the server with the report `other`.
    pub(crate) fn refuses(self, other: Self) -> bool {
        self.state == NameState::Verified && other == Self { state: NameState::Missing, ..self }
    }
}

impl fmt::Display for NameReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let letter = match self.state {
            NameState::Missing => 'm',
            NameState::Present => 'p',
            NameState::Verified => 'v',
        };
        write!(f, "{letter}{:x}", self.domain)
    }
}

/// A server, as described by its gossip tags. [`Config::identity`](crate::config::Config::identity) writes these tags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerInfo {
    /// The server's node name.
    pub name: Name,
    /// The server's stable ID.
    pub id: PeerId,
    /// The address at which peers reach the server.
    pub address: SocketAddr,
    /// The server's status in the gossip pool.
    pub status: Status,
    /// The number of servers that this server waits for before it bootstraps a cluster. It is 0 if the server does not
    /// use `bootstrap_expect`.
    pub expect: u32,
    /// Whether the server may bootstrap a cluster by itself.
    pub bootstrap: bool,
    /// The newest protocol version that the server supports.
    pub protocol: Protocol,
}

/// Returns whether a member's tags identify it as a server.
#[must_use]
pub fn is_server(member: &Member) -> bool {
    member.tags.get(ROLE).is_some_and(|role| role == ROLE_OF_SERVERS)
}

/// Returns the newest protocol version that a member supports.
#[must_use]
pub fn protocol_of(member: &Member) -> Protocol {
    protocol_in(&member.tags)
}

/// Returns the memory limit that a server advertises, in bytes.
pub(crate) fn memory_limit_of(member: &Member) -> Option<u64> {
    member.tags.get(MEMORY_TAG)?.parse().ok()
}

/// Returns the reconnect timeout that a client agent advertises. Ignores a server's tag, which could cost a vote.
pub(crate) fn reconnect_timeout_of(member: &Member) -> Option<Duration> {
    let text = member.tags.get(RECONNECT_TIMEOUT_TAG).filter(|_| !is_server(member))?;
    crate::duration::parse_positive(text).flatten()
}

/// Returns the lower of the memory limit and the soft limit that a server advertises, in bytes.
pub(crate) fn lowest_memory_limit_of(member: &Member) -> Option<u64> {
    let soft = member.tags.get(SOFT_MEMORY_TAG).and_then(|bytes| bytes.parse().ok());
    memory_limit_of(member).into_iter().chain(soft).min()
}

pub(crate) fn protocol_in(tags: &Tags) -> Protocol {
    tags.get(PROTOCOL_TAG).and_then(|version| version.parse().ok()).map_or(Protocol::BASE, Protocol)
}

impl ServerInfo {
    /// Returns all servers of a datacenter that are in the pool, regardless of their status.
    pub fn all<'a>(gossip: &'a Gossip, datacenter: &'a str) -> impl Iterator<Item = Self> + 'a {
        gossip.members().filter_map(|member| Self::of(member, datacenter))
    }

    /// Parses a member's tags. Returns `None` if the member is not a server of `datacenter` or its tags are invalid.
    #[must_use]
    pub fn of(member: &Member, datacenter: &str) -> Option<Self> {
        let tag = |name: &str| member.tags.get(name).map(String::as_str);
        if tag(ROLE) != Some(ROLE_OF_SERVERS) || tag("dc") != Some(datacenter) {
            return None;
        }
        let port = tag("port")?.parse().ok()?;
        Some(Self {
            name: member.name.clone(),
            id: PeerId(Uuid::try_parse(tag("id")?).ok()?),
            address: SocketAddr::new(member.address.ip(), port),
            status: member.status(),
            expect: tag("expect").and_then(|expect| expect.parse().ok()).unwrap_or(0),
            bootstrap: tag("bootstrap").is_some(),
            protocol: protocol_of(member),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::config::Config;
    use crate::gossip::{Profile, State};
    use crate::id::Incarnation;
    use crate::time::Instant;

    fn member(config: &Config) -> Member {
        let identity = config.identity();
        let profile = Profile { address: identity.address, tags: Arc::new(identity.tags) };
        Member::new(Name::from(identity.name.as_str()), profile, Incarnation(1), State::Alive, Instant::ZERO)
    }

    #[test]
    fn server_info_matches_configured_tags() {
        let mut config = Config::new(PeerId::numbered(3), "n3", "10.0.0.3:8300".parse().unwrap());
        config.gossip.bootstrap_expect = 5;
        let server = ServerInfo::of(&member(&config), "dc1").unwrap();
        assert_eq!((server.id, server.address), (config.id, config.address));
        assert_eq!((server.status, server.expect, server.bootstrap), (Status::Alive, 5, false));
        assert_eq!(ServerInfo::of(&member(&config), "dc2"), None, "of another datacenter");
        config.settings.bootstrap = true;
        assert!(ServerInfo::of(&member(&config), "dc1").unwrap().bootstrap);
        config.server = false;
        assert_eq!(ServerInfo::of(&member(&config), "dc1"), None, "a client");
    }

    #[test]
    fn member_with_invalid_tags_is_not_a_server() {
        let config = Config::new(PeerId::numbered(3), "n3", "10.0.0.3:8300".parse().unwrap());
        for (tag, value) in [("id", "n3"), ("id", ""), ("port", "-1"), ("port", "70000"), ("port", ""), ("role", "x")] {
            let mut member = member(&config);
            Arc::make_mut(&mut member.tags).insert(tag.to_owned(), value.to_owned());
            assert_eq!(ServerInfo::of(&member, "dc1"), None, "{tag}={value}");
        }
    }
}

//! Servers of a datacenter, as their tags in the gossip pool describe them.

use std::net::SocketAddr;

use uuid::Uuid;

use crate::gossip::{Gossip, Member, Name, Status};
use crate::id::PeerId;
use crate::protocol::{PROTOCOL_TAG, Protocol};

/// The tag with an agent's role.
pub const ROLE: &str = "role";
/// The role of servers.
pub const ROLE_OF_SERVERS: &str = "consul";

/// A server, described by its tags. See [`Config::identity`](crate::config::Config::identity) for the writer of the
/// tags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerInfo {
    /// The server's node name.
    pub name: Name,
    /// The server's stable ID.
    pub id: PeerId,
    /// The address at which peers reach it.
    pub address: SocketAddr,
    /// The server's state as a member.
    pub status: Status,
    /// The number of servers it waits for before it bootstraps a cluster; 0 if it does not.
    pub expect: u32,
    /// Whether it may bootstrap a cluster alone.
    pub bootstrap: bool,
    /// The newest version of the protocol that it knows.
    pub protocol: Protocol,
}

/// Returns whether a member says that it is a server.
#[must_use]
pub fn is_server(member: &Member) -> bool {
    member.tags.get(ROLE).is_some_and(|role| role == ROLE_OF_SERVERS)
}

/// Returns the newest version of the protocol that a member knows.
#[must_use]
pub fn protocol_of(member: &Member) -> Protocol {
    member.tags.get(PROTOCOL_TAG).and_then(|version| version.parse().ok()).map_or_else(Protocol::default, Protocol)
}

impl ServerInfo {
    /// Returns the servers of a datacenter that are in the pool, whatever their state.
    pub fn all<'a>(gossip: &'a Gossip, datacenter: &'a str) -> impl Iterator<Item = Self> + 'a {
        gossip.members().filter_map(|member| Self::of(member, datacenter))
    }

    /// Parses the tags of a member; returns `None` if it is no server of this datacenter, or its tags make no sense.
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
    fn invalid_tags_are_no_server() {
        let config = Config::new(PeerId::numbered(3), "n3", "10.0.0.3:8300".parse().unwrap());
        for (tag, value) in [("id", "n3"), ("id", ""), ("port", "-1"), ("port", "70000"), ("port", ""), ("role", "x")] {
            let mut member = member(&config);
            Arc::make_mut(&mut member.tags).insert(tag.to_owned(), value.to_owned());
            assert_eq!(ServerInfo::of(&member, "dc1"), None, "{tag}={value}");
        }
    }
}

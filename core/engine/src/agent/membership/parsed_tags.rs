//! A cache of the parsed tags of the LAN pool's members.
//!
//! The view of the pool is refreshed every second. The view and the routes are also refreshed whenever a member
//! changes. In a large pool, parsing the tags of all members each time would dominate the agent's CPU time. Gossip
//! replaces a member's tags instead of modifying them. A cache entry therefore stays valid as long as the member points
//! to the same `Tags` value.

use std::collections::BTreeMap;
use std::sync::Arc;

use uuid::Uuid;

use crate::gossip::{Gossip, ID_TAG, Member, Name, Tags};
use crate::id::PeerId;
use crate::identity::Cluster;
use crate::peers::server_info::{ServerInfo, is_server, protocol_of};
use crate::protocol::Protocol;

/// The parsed tags of all members of the LAN pool.
#[derive(Debug, Default)]
pub(super) struct ParsedTags {
    /// One entry for each member, in the order of [`Gossip::members`].
    entries: Vec<Entry>,
    /// The list from which `protocols` was built.
    listed: Vec<(PeerId, Protocol)>,
    protocols: Arc<BTreeMap<PeerId, Protocol>>,
}

/// The parsed tags of one member.
#[derive(Debug)]
struct Entry {
    name: Name,
    /// The tags from which this entry was parsed. Changes are detected by comparing pointers, so the entry holds this
    /// `Arc` to keep the address from being reused.
    tags: Arc<Tags>,
    is_server: bool,
    protocol: Option<(PeerId, Protocol)>,
}

impl Entry {
    fn of(member: &Member) -> Self {
        let (name, tags) = (member.name.clone(), Arc::clone(&member.tags));
        Self { name, tags, is_server: is_server(member), protocol: id_and_protocol(member) }
    }

    fn is_valid_for(&self, member: &Member) -> bool {
        Arc::ptr_eq(&self.tags, &member.tags)
    }
}

impl ParsedTags {
    /// Returns the members that are servers.
    pub(super) fn server_members<'a>(&mut self, gossip: &'a Gossip) -> Vec<&'a Member> {
        self.update(gossip);
        gossip.members().zip(&self.entries).filter(|(_, entry)| entry.is_server).map(|(member, _)| member).collect()
    }

    /// Returns the servers of [`ServerInfo::all`] that may hold the data of this agent's cluster.
    pub(super) fn servers(&mut self, gossip: &Gossip, datacenter: &str) -> Vec<ServerInfo> {
        let own = Cluster::of_local(gossip);
        let servers =
            self.server_members(gossip).into_iter().filter(|member| own.accepts_server(Cluster::of(&member.tags)));
        servers.filter_map(|member| ServerInfo::of(member, datacenter)).collect()
    }

    /// Maps each live member of the LAN and WAN pools to its newest supported protocol version. The map is cached, and
    /// is rebuilt only if its contents change.
    pub(super) fn protocols(&mut self, lan: &Gossip, wan: Option<&Gossip>) -> Arc<BTreeMap<PeerId, Protocol>> {
        self.update(lan);
        let local = lan.members().zip(&self.entries).filter(|(member, _)| member.status().is_live());
        let remote = wan.into_iter().flat_map(Gossip::members).filter(|member| member.status().is_live());
        let mut listed = Vec::with_capacity(lan.live());
        listed.extend(local.filter_map(|(_, entry)| entry.protocol).chain(remote.filter_map(id_and_protocol)));
        if listed != self.listed {
            self.protocols = Arc::new(listed.iter().copied().collect());
            self.listed = listed;
        }
        Arc::clone(&self.protocols)
    }

    /// Parses the tags that are new, and drops the entries that no member uses any more.
    fn update(&mut self, gossip: &Gossip) {
        let mut entries = self.entries.iter();
        let is_valid = gossip.members().all(|member| entries.next().is_some_and(|entry| entry.is_valid_for(member)));
        if is_valid && entries.next().is_none() {
            return;
        }
        // Both sequences are sorted by name, so one pass finds all entries that are still valid.
        let mut old = std::mem::take(&mut self.entries).into_iter().peekable();
        let entry_for = |member: &Member| {
            while old.next_if(|entry| !entry.is_valid_for(member) && entry.name <= member.name).is_some() {}
            old.next_if(|entry| entry.is_valid_for(member)).unwrap_or_else(|| Entry::of(member))
        };
        self.entries = gossip.members().map(entry_for).collect();
    }
}

/// Returns a member's ID and the newest protocol version that the member supports. Returns `None` if the member has no
/// valid ID.
fn id_and_protocol(member: &Member) -> Option<(PeerId, Protocol)> {
    let id = Uuid::try_parse(member.tags.get(ID_TAG)?).ok()?;
    Some((PeerId(id), protocol_of(member)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::membership::gossip;
    use crate::config::Config;
    use crate::rng::Rng;
    use crate::time::Instant;

    #[test]
    fn tags_are_parsed_again_only_after_a_change() {
        let mut config = Config::new(PeerId::numbered(1), "n1", "10.0.0.1:8300".parse().unwrap());
        let (mut pool, mut parsed) = (gossip(&config, Rng::seeded(1), Instant::ZERO), ParsedTags::default());
        let first = parsed.protocols(&pool, None);
        assert_eq!(*first, BTreeMap::from([(config.id, Protocol::NEWEST)]));
        assert!(Arc::ptr_eq(&first, &parsed.protocols(&pool, None)));
        assert_eq!(parsed.servers(&pool, "dc1"), ServerInfo::all(&pool, "dc1").collect::<Vec<_>>());

        (config.server, config.protocol) = (false, Protocol::V9);
        pool.set_tags(Instant::ZERO, config.identity().tags).unwrap();
        assert_eq!(*parsed.protocols(&pool, None), BTreeMap::from([(config.id, Protocol::V9)]));
        assert!(parsed.servers(&pool, "dc1").is_empty());
    }
}

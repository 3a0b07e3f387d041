//! The view of the gossip pools, for statistics, autopilot and clients.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use uuid::Uuid;

use super::wan::Wan;
use crate::api::agent;
use crate::config::Config;
use crate::gossip::{self, Gossip};
use crate::id::PeerId;
use crate::peers::pool_view::{PoolView, Section};
use crate::peers::server_info::{ServerInfo, protocol_of};

/// Returns a member as clients see it.
pub(super) fn member(member: &gossip::Member) -> agent::Member {
    agent::Member {
        name: member.name.to_string(),
        address: member.address.ip(),
        port: member.address.port(),
        tags: gossip::Tags::clone(&member.tags),
        status: match member.status() {
            gossip::Status::Alive => agent::MemberStatus::Alive,
            gossip::Status::Leaving => agent::MemberStatus::Leaving,
            gossip::Status::Left => agent::MemberStatus::Left,
            gossip::Status::Failed => agent::MemberStatus::Failed,
        },
    }
}

/// Returns a view of the pools, in time linear in their members.
pub(super) fn take(config: &Config, gossip: &Gossip, wan: Option<&Wan>) -> PoolView {
    let us = gossip.member(gossip.name().as_str()).expect("the local agent is always a member of its gossip pool");
    let (mut names, mut failed, mut live_servers) = (BTreeMap::new(), BTreeSet::new(), 0);
    for other in gossip.members() {
        let status = other.status();
        let Some(ServerInfo { id, .. }) = ServerInfo::of(other, &config.datacenter) else { continue };
        live_servers += usize::from(status.is_live());
        // One server may have had two names: that of the living one counts.
        if status.is_live() || !names.contains_key(&id) {
            names.insert(id, other.name.to_string());
            if status == gossip::Status::Failed {
                failed.insert(id)
            } else {
                failed.remove(&id)
            };
        }
    }
    let remote = wan.into_iter().flat_map(|wan| wan.gossip.members());
    let live = gossip.members().chain(remote).filter(|member| member.status().is_live());
    let protocols = live.filter_map(|member| {
        let id = Uuid::try_parse(member.tags.get(gossip::ID_TAG)?).ok()?;
        Some((PeerId(id), protocol_of(member)))
    });
    let statistics = Statistics::of(gossip);
    // A server without a WAN pool reports one with itself as the only member.
    let alone = Statistics { members: 1, encrypted: statistics.encrypted, ..Statistics::default() };
    PoolView {
        member: member(us),
        coordinate: gossip.coordinate().clone(),
        names,
        failed,
        protocols: Arc::new(protocols.collect()),
        live_servers,
        lan: statistics.section(),
        wan: config.server.then(|| wan.map_or(alone, |wan| Statistics::of(&wan.gossip)).section()),
        datacenters: wan.map_or_else(|| vec![config.datacenter.clone()], |wan| wan.datacenters(config)),
    }
}

/// Statistics of a pool.
#[derive(Clone, Copy, Debug, Default)]
struct Statistics {
    members: usize,
    failed: usize,
    left: usize,
    health: u32,
    event_time: u64,
    member_time: u64,
    events: usize,
    intents: usize,
    encrypted: bool,
}

impl Statistics {
    fn of(gossip: &Gossip) -> Self {
        let (mut members, mut failed, mut left) = (0, 0, 0);
        for member in gossip.members() {
            members += 1;
            failed += usize::from(member.status() == gossip::Status::Failed);
            left += usize::from(member.status() == gossip::Status::Left);
        }
        Self {
            members,
            failed,
            left,
            health: gossip.health(),
            event_time: gossip.event_clock().0,
            member_time: gossip.clock().0,
            events: gossip.broadcasts().events.len(),
            intents: gossip.broadcasts().intents.len(),
            encrypted: gossip.encryption().is_some_and(|encryption| encryption.verify_outgoing),
        }
    }

    /// Returns the statistics with Serf's names. Nobody asks the pool anything in that form (`query`).
    fn section(self) -> Section {
        let rows = [
            ("members", self.members.to_string()),
            ("failed", self.failed.to_string()),
            ("left", self.left.to_string()),
            ("health_score", self.health.to_string()),
            // Serf's clocks start at 1, and show the next time.
            ("event_time", (self.event_time + 1).to_string()),
            ("member_time", (self.member_time + 1).to_string()),
            ("query_time", "1".to_owned()),
            ("event_queue", self.events.to_string()),
            ("intent_queue", self.intents.to_string()),
            ("query_queue", "0".to_owned()),
            ("encrypted", self.encrypted.to_string()),
        ];
        rows.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

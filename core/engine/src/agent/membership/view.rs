//! Builds the read-only view of the gossip pools that statistics, autopilot and API clients use.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::enrollment::live_server;
use super::parsed_tags::ParsedTags;
use super::wan::Wan;
use crate::api::agent;
use crate::config::Config;
use crate::gossip::{self, Gossip};
use crate::id::PeerId;
use crate::identity::Identity;
use crate::peers::floor::OldAgents;
use crate::peers::pool_view::{PoolView, Section, UNSEEN_GRACE};
use crate::peers::server_info::ServerInfo;
use crate::protocol::Protocol;
use crate::time::Instant;

/// Lists the members of the LAN pool by name.
pub(super) fn members(now: Instant, gossip: &Gossip) -> Vec<agent::Member> {
    let mut all: Vec<_> = statuses(now, gossip).collect();
    all.sort_by_key(|(listed, _)| &listed.name);
    all.into_iter().map(|(listed, status)| agent::Member { status, ..member(listed) }).collect()
}

/// Returns each listed member with its status. An unseen member has no status until it has had time to start.
pub(super) fn statuses(now: Instant, gossip: &Gossip) -> impl Iterator<Item = (&gossip::Member, agent::MemberStatus)> {
    let unseen = gossip.unseen().map(move |unseen| {
        let is_overdue = unseen.had_failed || unseen.member.age(now) >= UNSEEN_GRACE;
        let status = if is_overdue { agent::MemberStatus::Failed } else { agent::MemberStatus::None };
        (&unseen.member, status)
    });
    gossip.members().map(|seen| (seen, status(seen))).chain(unseen)
}

/// Converts a gossip member into its API form.
pub(super) fn member(member: &gossip::Member) -> agent::Member {
    agent::Member {
        name: member.name.to_string(),
        address: member.address.ip(),
        port: member.address.port(),
        tags: gossip::Tags::clone(&member.tags),
        status: status(member),
    }
}

fn status(member: &gossip::Member) -> agent::MemberStatus {
    match member.status() {
        gossip::Status::Alive => agent::MemberStatus::Alive,
        gossip::Status::Leaving => agent::MemberStatus::Leaving,
        gossip::Status::Left => agent::MemberStatus::Left,
        gossip::Status::Failed => agent::MemberStatus::Failed,
    }
}

/// Captures the current state of the LAN and WAN gossip pools. The cost is linear in the number of members.
pub(super) fn take(
    now: Instant,
    config: &Config,
    gossip: &Gossip,
    wan: Option<&Wan>,
    parsed: &mut ParsedTags,
) -> PoolView {
    let us = gossip.member(gossip.name().as_str()).expect("the local agent is always a member of its gossip pool");
    let (mut names, mut failed, mut live_servers) = (BTreeMap::new(), BTreeSet::new(), 0);
    let mut server_tags = BTreeMap::new();
    let servers = parsed.servers(gossip, &config.datacenter);
    let expected_servers = expected_servers(config, gossip, &servers);
    let renewal_servers = servers
        .iter()
        .filter(|server| config.enrolled_key.is_some() && server.status.is_live())
        .filter_map(|server| Some(live_server(gossip.member(server.name.as_str())?, server.address)))
        .collect();
    for ServerInfo { id, name, status, .. } in servers {
        live_servers += usize::from(status.is_live());
        // A renamed server appears under two names. Prefer the live member.
        if status.is_live() || !names.contains_key(&id) {
            names.insert(id, name.to_string());
            server_tags.extend(gossip.member(name.as_str()).map(|server| (id, Arc::clone(&server.tags))));
            if status == gossip::Status::Failed {
                failed.insert(id)
            } else {
                failed.remove(&id)
            };
        }
    }
    let statistics = Statistics::of(gossip);
    // A server without a WAN pool reports a pool with itself as the only member.
    let alone = Statistics { members: 1, encrypted: statistics.encrypted, ..Statistics::default() };
    let protocols = parsed.protocols(gossip, wan.map(|wan| &wan.gossip));
    PoolView {
        member: member(us),
        coordinate: gossip.coordinate().clone(),
        names,
        server_tags,
        failed,
        old_agents: old_agents(now, config, gossip, wan, &protocols),
        protocols,
        live_servers,
        renewal_servers,
        expected_servers,
        lan: statistics.section(),
        wan: config.server.then(|| wan.map_or(alone, |wan| Statistics::of(&wan.gossip)).section()),
        datacenters: wan.map_or_else(|| vec![config.datacenter.clone()], |wan| wan.known_datacenters(config)),
        identity: Identity::default(),
        trust: Arc::default(),
    }
}

/// Finds the agents below the floor. `protocols` has the version of each live member.
fn old_agents(
    now: Instant,
    config: &Config,
    gossip: &Gossip,
    wan: Option<&Wan>,
    protocols: &BTreeMap<PeerId, Protocol>,
) -> OldAgents {
    // A restarted server can catch up with the leader before gossip has told it of the other members.
    let expected = gossip.unseen().filter(|it| !it.had_failed && it.member.age(now) < UNSEEN_GRACE);
    // The members that were imported from Consul have no tags.
    let unseen: Vec<_> = expected.map(|unseen| &unseen.member).filter(|member| !member.tags.is_empty()).collect();
    if unseen.is_empty() && protocols.values().all(|protocol| *protocol >= Protocol::FLOOR) {
        return OldAgents::default();
    }

    let is_remote = |member: &&gossip::Member| member.tags.get("dc") != Some(&config.datacenter);
    let remote = wan.into_iter().flat_map(|wan| wan.gossip.members()).filter(is_remote);
    let live: Vec<_> = gossip.members().chain(remote).filter(|member| member.status().is_live()).collect();
    OldAgents::new(&config.datacenter, &live, &unseen)
}

/// Returns the intended number of servers, or 0 if no server has `bootstrap_expect`.
fn expected_servers(config: &Config, gossip: &Gossip, servers: &[ServerInfo]) -> u32 {
    if config.gossip.bootstrap_expect > 0 {
        return config.gossip.bootstrap_expect;
    }

    // The only server with a value may be the dead one. Among several values, the largest removes the fewest voters.
    let unseen = gossip.unseen().filter_map(|unseen| ServerInfo::of(&unseen.member, &config.datacenter));
    let with_value = servers.iter().cloned().chain(unseen).filter(|server| server.expect > 0);
    let best = with_value.max_by_key(|server| (server.status != gossip::Status::Left, server.expect));
    best.map_or(0, |server| server.expect)
}

/// The statistics of a pool.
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

    /// Returns the statistics under Serf's names. Lictor does not implement Serf queries, so the `query_*` values are
    /// constant.
    fn section(self) -> Section {
        let rows = [
            ("members", self.members.to_string()),
            ("failed", self.failed.to_string()),
            ("left", self.left.to_string()),
            ("health_score", self.health.to_string()),
            // Serf's clocks start at 1 and report the next value to be used.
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

//! Finds the voters of a cluster that has no leader, and matches them with the gossip members.

use std::net::SocketAddr;

use lictor_client::types::Member;

use super::patience::PatientClient;

/// A voter in the raft configuration.
#[derive(Debug)]
pub(super) struct Voter {
    /// The raft ID, or `None` if the token may not read the raft configuration.
    pub(super) id: Option<String>,
    pub(super) address: String,
}

impl Voter {
    /// Returns whether `member` is this voter. Addresses get reused, so the address counts only if an ID is unknown.
    pub(super) fn is(&self, member: &Member) -> bool {
        match &self.id {
            Some(id) if !member.tag("id").is_empty() => member.tag("id") == id,
            _ => self.address.parse().is_ok_and(|address: SocketAddr| {
                member.addr.parse() == Ok(address.ip()) && member.tag("port") == address.port().to_string()
            }),
        }
    }
}

/// Reads the voters from the raft configuration. Falls back to `peers`, the addresses that any token may read.
pub(super) fn fetch(client: &PatientClient, peers: Vec<String>) -> Vec<Voter> {
    if !peers.is_empty()
        && let Ok(configuration) = client.call(|api| api.operator().raft_configuration().stale())
    {
        let voters = configuration.servers.into_iter().filter(|server| server.voter);
        return voters.map(|server| Voter { id: Some(server.id), address: server.address }).collect();
    }
    peers.into_iter().map(|address| Voter { id: None, address }).collect()
}

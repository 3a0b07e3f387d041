//! Runs gossip's tests of the packet size in both pools, for the servers with which this server has trouble.

use std::net::SocketAddr;

use super::Membership;
use crate::agent::context::Context;
use crate::gossip::{Gossip, Name};
use crate::peers::server_info::ServerInfo;

impl Membership {
    /// Requests a test of the path to the server with this server port, in any datacenter.
    pub(in crate::agent) fn test_path_to(&mut self, address: SocketAddr, datacenter: &str) {
        if let Some(name) = server_at(&self.gossip, address, |name| name == datacenter) {
            self.gossip.test_packet_size(&name);
        } else if let Some(wan) = &mut self.wan
            && let Some(name) = server_at(&wan.gossip, address, |name| name != datacenter)
        {
            wan.gossip.test_packet_size(&name);
        }
    }

    /// Advances the tests, and returns the servers to which large packets are lost.
    pub(in crate::agent) fn advance_size_tests(&mut self, cx: &mut Context) -> Vec<Name> {
        let mut names = Vec::new();
        for gossip in std::iter::once(&mut self.gossip).chain(self.wan.as_mut().map(|wan| &mut wan.gossip)) {
            gossip.advance_size_tests(cx.now);
            names.extend(gossip.members_losing_large_packets().cloned());
        }
        self.send_packets(cx);
        names
    }
}

/// Returns the member whose server port is at `address`, if `accepts` its datacenter.
fn server_at(gossip: &Gossip, address: SocketAddr, accepts: impl Fn(&str) -> bool) -> Option<Name> {
    gossip.members().filter(|member| member.address.ip() == address.ip()).find_map(|member| {
        let datacenter = member.tags.get("dc").filter(|name| accepts(name))?;
        ServerInfo::of(member, datacenter).filter(|server| server.address == address).map(|server| server.name)
    })
}

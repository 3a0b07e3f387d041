//! A mock of the agent at the other end of a direct output stream. The mock's address belongs to no simulated host. The
//! checkers see each message to the mock, and the network then drops the message.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use lictor_core::id::PeerId;
use lictor_core::io::{Incoming, Input};
use lictor_core::rpc::{Body, Envelope, ExecMessage};
use lictor_core::time::Instant;
use lictor_core::wire::cluster_tag;

use crate::kernel::World;

/// The mock's address.
pub(super) const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 8300);

/// Delivers a message from the mock to the agent on `host`.
pub(super) fn send(world: &mut World, from: PeerId, host: usize, message: ExecMessage) {
    let config = &world.hosts[host].config;
    let (to, cluster, knows) = (config.id, cluster_tag(&config.datacenter), config.protocol);
    let envelope = Envelope { from, to, address: ADDRESS, cluster, body: Body::Exec(message), knows, reads: knows };
    world.feed(host, Input::Message(envelope));
}

/// Returns whether a message from a mock is waiting for the agent on `host`.
pub(super) fn is_queued(world: &World, host: usize, is_sender: impl Fn(PeerId) -> bool) -> bool {
    world.hosts[host]
        .inbox
        .iter()
        .any(|input| matches!(input, Incoming::Input(Input::Message(envelope)) if is_sender(envelope.from)))
}

/// Returns the time on a host's clock.
pub(super) fn local_time(world: &World, host: usize) -> Instant {
    world.hosts[host].clock.local(world.now())
}

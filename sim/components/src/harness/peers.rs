//! Mock peers: the gossip and RPC messages with which a test plays the hosts of a [`Cluster`] that have no agent.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use lictor_core::agent::Agent;
use lictor_core::config::{Config, Wan};
use lictor_core::coordinate::Coordinate;
use lictor_core::gossip::message::Message;
use lictor_core::gossip::{Identity, Name, Options, Profile, Received, packet};
use lictor_core::id::Incarnation;
use lictor_core::io::{Input, Notice, PoolEvent, ServerEvent};
use lictor_core::raft::{self, Configuration};
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, Envelope, Forward, ForwardOutcome};
use lictor_core::time::Duration;
use lictor_core::wire;

use super::cluster::Cluster;
use super::pool::{self, START};
pub(crate) use super::{host_at, peer};

/// The number of the agent under test, in tests that have only one.
pub(crate) const US: usize = 5;

pub(crate) const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

pub(crate) fn ip(number: usize) -> IpAddr {
    pool::address(number).ip()
}

/// Returns an agent's gossip address in the LAN pool or in the WAN pool.
pub(crate) fn address(number: usize, wan: bool) -> SocketAddr {
    SocketAddr::new(ip(number), 8301 + u16::from(wan))
}

/// Returns a raft configuration in which all `servers` vote.
pub(crate) fn voters(servers: &[usize]) -> Configuration {
    Configuration::new(servers.iter().map(|server| (peer(*server), SocketAddr::new(ip(*server), 8300))))
}

/// Returns the configuration of a server without a cluster. The server does not probe or exchange state on its own.
pub(crate) fn server(number: usize) -> Config {
    let mut config = Config::new(peer(number), format!("n{number}"), SocketAddr::new(ip(number), 8300));
    config.networks = super::config(number).networks;
    config.raft = raft::Options::with_multiplier(5);
    config.gossip.options = pool::quiet();
    config.gossip.send_coordinates = false;
    config
}

pub(crate) fn client(number: usize) -> Config {
    Config { server: false, ..server(number) }
}

/// Returns the configuration of a server in the WAN pool.
pub(crate) fn wan_server(number: usize, datacenter: &str) -> Config {
    let options = Options { pool: "wan".to_owned(), ..pool::quiet() };
    let wan = Wan { options, ..Wan::new(address(number, true)) };
    Config { wan: Some(wan), datacenter: datacenter.to_owned(), ..server(number) }
}

pub(crate) fn wan_identity(number: usize, datacenter: &str) -> Identity {
    wan_server(number, datacenter).wan_identity().expect("the server should be in the WAN pool")
}

pub(crate) fn alive(identity: Identity, incarnation: u64) -> Message {
    let profile = Profile { address: identity.address, tags: Arc::new(identity.tags) };
    Message::Alive { name: Name::from(identity.name.as_str()), incarnation: Incarnation(incarnation), profile }
}

pub(crate) fn dead(name: &str, incarnation: u64) -> Message {
    Message::Dead { name: Name::from(name), incarnation: Incarnation(incarnation), from: Name::from("accuser") }
}

pub(crate) fn left(name: &str, incarnation: u64) -> Message {
    Message::Left { name: Name::from(name), incarnation: Incarnation(incarnation) }
}

fn pack(wan: bool, messages: &[Message]) -> Bytes {
    pool::pack(&if wan { Options::wan() } else { Options::default() }, messages)
}

pub(crate) fn received(wan: bool, packet: Received) -> Input {
    match packet {
        packet if wan => Input::Wan(packet),
        Received::Datagram { from, bytes } => Input::Datagram { from, bytes },
        Received::Stream { from, bytes } => Input::Stream { from, bytes },
        Received::Unreachable { to, reason } => Input::Unreachable { to, reason },
    }
}

/// Wraps an RPC message from the server `from` in `datacenter` to the agent `US`.
pub(crate) fn envelope_from(datacenter: &str, from: usize, body: Body) -> Envelope {
    let Config { id, address, protocol, .. } = server(from);
    let cluster = wire::cluster_tag(datacenter);
    Envelope { from: id, to: peer(US), address, cluster, body, knows: protocol, reads: protocol }
}

impl Cluster {
    /// Starts a single agent.
    pub(crate) fn single(config: &Config, rng: &mut Rng) -> Self {
        Self::new(rng, START, [config.clone()])
    }

    pub(crate) fn us(&self) -> &Agent {
        &self.agents[US]
    }

    /// Receives a gossip packet for a mock peer. Returns the ack for a ping, records other messages, and drops encrypted
    /// packets.
    pub(crate) fn receive_as_peer(&mut self, to: SocketAddr, wan: bool, bytes: &[u8]) -> Option<Input> {
        let pool = if wan { Options::wan() } else { Options::default() }.pool_tag();
        let message = packet::open(pool, bytes).ok()?.swap_remove(0);
        let Message::Ping { seq, .. } = message else {
            self.packets.push((to, message));
            return None;
        };
        if self.ignores_pings {
            return None;
        }
        let coordinate = Coordinate { height: host_at(to) as f64 / 1_000.0, ..Coordinate::default() };
        let ack = Message::Ack { seq, coordinate: Some(Box::new(coordinate)) };
        Some(received(wan, Received::Datagram { from: to, bytes: pack(wan, &[ack]) }))
    }

    /// Sends a datagram from the agent `from` to the agent `US`.
    pub(crate) fn gossip(&mut self, from: usize, wan: bool, messages: &[Message]) {
        self.feed(US, received(wan, Received::Datagram { from: address(from, wan), bytes: pack(wan, messages) }));
    }

    /// Takes the recorded packets, and returns the receiver and the sequence number of each push/pull request.
    pub(crate) fn take_joins(&mut self) -> BTreeMap<SocketAddr, u64> {
        let join = |(to, message)| if let Message::PushPull(state) = message { Some((to, state.seq)) } else { None };
        self.packets.drain(..).filter_map(join).collect()
    }

    /// Completes a join attempt by the agent under test (`US`). If `answers` is true, the peer replies with an empty
    /// member list. Otherwise the peer refuses the connection.
    pub(crate) fn end_join(&mut self, wan: bool, (to, seq): (SocketAddr, u64), answers: bool) {
        let packet = if answers {
            let reply = Message::PushPull(pool::state(host_at(to), Some(seq), Vec::new()));
            Received::Stream { from: to, bytes: pack(wan, &[reply]) }
        } else {
            Received::Unreachable { to, reason: "refused".to_owned() }
        };
        self.feed(US, received(wan, packet));
    }

    /// Sends an RPC message from the server `from` to the agent `US`.
    pub(crate) fn message(&mut self, from: usize, body: Body) {
        self.message_from("dc1", from, body);
    }

    /// Sends an RPC message from the server `from` in `datacenter` to the agent `US`.
    pub(crate) fn message_from(&mut self, datacenter: &str, from: usize, body: Body) {
        self.tell(US, envelope_from(datacenter, from, body));
    }

    /// Takes the recorded RPC messages, and returns the forwarded calls with their receivers.
    pub(crate) fn take_forwards(&mut self) -> Vec<(usize, Forward)> {
        let forward = |(to, body)| if let Body::Forward(forward) = body { Some((to, forward)) } else { None };
        self.messages.drain(..).filter_map(forward).collect()
    }

    /// Answers a call that the agent `US` has forwarded.
    pub(crate) fn answer(&mut self, (server, forward): &(usize, Forward), outcome: ForwardOutcome) {
        let reply = Body::ForwardReply { id: forward.id, origin: forward.origin, outcome };
        self.message_from(forward.call.datacenter.as_deref().unwrap_or("dc1"), *server, reply);
    }

    /// Drains all notices and returns the events of the WAN pool if `wan` is set, or else of the LAN pool. Omits the
    /// events that report that a member joined, changed, failed or left.
    pub(crate) fn take_pool_events(&mut self, wan: bool) -> Vec<PoolEvent> {
        let event = |(_, _, notice)| match (notice, wan) {
            (Notice::Pool(event), false) | (Notice::Wan(event), true) => Some(event),
            _ => None,
        };
        let is_about_member = |event: &PoolEvent| {
            use PoolEvent::{Failed, Joined, Left, Updated};
            matches!(event, Joined { .. } | Updated { .. } | Failed { .. } | Left { .. })
        };
        self.notices.drain(..).filter_map(event).filter(|event| !is_about_member(event)).collect()
    }

    /// Takes all notices, and returns those about servers.
    pub(crate) fn take_server_events(&mut self) -> Vec<ServerEvent> {
        let event = |(_, _, notice)| if let Notice::Servers(event) = notice { Some(event) } else { None };
        self.notices.drain(..).filter_map(event).collect()
    }
}

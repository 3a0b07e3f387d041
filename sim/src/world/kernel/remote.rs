//! One datacenter's traffic to and from other datacenters. Each datacenter is a separate [`World`], and `wan.rs` in the
//! crate root provides the network between them.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::Call;
use lictor_core::config::{Config, Wan};
use lictor_core::gossip::{Options, Received, Transmit};
use lictor_core::id::CallId;
use lictor_core::io::{Input, Packet};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use lictor_core::wire;

use super::agents::decode_message;
use super::plan::{DatacenterPlan, Plan};
use super::rng::{RngExt as _, Stream, stream};
use super::shutdown::DrainedRemotely;
use super::trace::Mark;
use super::{Answer, Event, OpenCall, World, log_event};
use crate::world::event_log::Kind;
pub(crate) use crate::world::event_log::datacenter_name;
use crate::world::event_log::name;

/// The time limit for the WAN pool to converge after all faults have ended. By then, the servers of all datacenters
/// must see each other.
pub(crate) const TIME_TO_MEET: Duration = Duration::from_secs(400);

/// The offset for the IDs of remote calls. Every call from another datacenter gets an ID above this value.
const REMOTE_CALL_BASE: u64 = 1 << 48;

/// The delay until a server learns that its WAN gossip stream could not be delivered.
pub(crate) const REFUSED_AFTER: Duration = Duration::from_secs(1);

/// A message in transit between datacenters.
#[derive(Clone, Debug)]
pub(crate) enum Parcel {
    /// WAN gossip. `sender` is the sending host and its process generation.
    Gossip { from: SocketAddr, sender: (usize, u64), transmit: Transmit },
    /// A delivery failure, reported to the sender of a WAN gossip stream.
    Unreachable { sender: (usize, u64), to: SocketAddr },
    /// A message to a server.
    Message { to: SocketAddr, frame: Bytes },
    /// A call from a client that uses an agent in another datacenter.
    Call { id: CallId, call: Call },
    /// The client of a cross-datacenter call has disconnected.
    Hangup { id: CallId },
    /// The outcome of a cross-datacenter call.
    Answer { id: CallId, answer: Answer },
}

/// The destination of a parcel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    /// The datacenter with this number.
    Datacenter(usize),
    /// The destination is the datacenter that owns this address. It is reached over the simulated WAN.
    Address(SocketAddr),
}

/// One datacenter's end of the WAN.
#[derive(Debug)]
pub(crate) struct RemoteLink {
    plan: DatacenterPlan,
    rng: Rng,
    parcels: Vec<(Destination, Parcel)>,
    /// The open calls from clients in other datacenters, keyed by local call ID. Each value holds the client's
    /// datacenter, the call's ID in that datacenter, and the local host that serves the call.
    remote_calls: BTreeMap<CallId, (usize, CallId, usize)>,
    remote_call_count: u64,
    /// The server addresses of each datacenter.
    pub(crate) directory: Arc<Vec<Vec<IpAddr>>>,
    /// The number of the datacenter whose name a new cluster should claim. The `TakenName` fault sets this field to
    /// request that such a cluster be started.
    pub(crate) taken_name: Option<usize>,
    /// Whether this datacenter has finished its work and is only waiting for the other datacenters.
    pub(super) is_done: bool,
    /// Whether all datacenters have finished, so that this one may end its run.
    pub(crate) is_released: bool,
    /// The time until which faults in the WAN or in any datacenter may affect calls between datacenters.
    pub(crate) troubled_until: Instant,
}

/// Returns a host's WAN IP address after `moves` address changes.
pub(crate) fn outer_ip(datacenter: usize, host: usize, moves: u8) -> IpAddr {
    let [datacenter, host] =
        [datacenter + 16, host + 1].map(|n| u8::try_from(n).expect("datacenter and host numbers should fit in a u8"));
    IpAddr::from([172, datacenter, moves, host])
}

/// Returns the datacenter that owns an address, if it is a WAN address.
pub(crate) fn datacenter_at(address: SocketAddr) -> Option<usize> {
    match address.ip() {
        IpAddr::V4(ip) if ip.octets()[0] == 172 => usize::from(ip.octets()[1]).checked_sub(16),
        _ => None,
    }
}

/// Returns the host name that other datacenters use for a server. The name stays valid if the server's address changes.
fn server_name(datacenter: usize, host: usize) -> String {
    format!("abroad-{datacenter}-{host}")
}

/// Configures an agent for its datacenter, if the plan has several datacenters.
pub(super) fn settle(config: &mut Config, plan: &Plan, host: usize) {
    let Some(here) = &plan.datacenter else { return };
    config.datacenter = datacenter_name(here.number);
    config.gossip.options.pool = format!("lan:{}", config.datacenter);
    if !config.server {
        return;
    }
    let mut wan = Wan::new(SocketAddr::new(outer_ip(here.number, host, 0), 8302));
    wan.options = Options {
        probe_interval: Duration::from_secs(2),
        probe_timeout: Duration::from_secs(1),
        push_pull_interval: Duration::from_secs(10),
        reconnect_interval: Duration::from_secs(5),
        ..wan.options
    };
    // It is enough for one server in each datacenter to join the first datacenter.
    if here.number > 0 && host == 0 {
        wan.retry.join = (0..here.first_servers).map(|host| server_name(0, host)).collect();
        wan.retry.interval = Duration::from_secs(3);
    }
    config.wan = Some(wan);
}

impl RemoteLink {
    pub(super) fn new(plan: &Plan) -> Option<Self> {
        let rng = stream(plan.seed, Stream::Workload("abroad", 0));
        plan.datacenter.clone().map(|plan| Self {
            plan,
            rng,
            parcels: Vec::new(),
            remote_calls: BTreeMap::new(),
            remote_call_count: 0,
            directory: Arc::default(),
            taken_name: None,
            is_done: false,
            is_released: false,
            troubled_until: Instant::NEVER,
        })
    }
}

impl World {
    /// Returns this datacenter's end of the WAN, if there are other datacenters.
    pub(crate) fn remote_mut(&mut self) -> Option<&mut RemoteLink> {
        self.remote.as_mut()
    }

    /// Returns whether this datacenter has finished its work.
    pub(crate) fn is_done(&self) -> bool {
        self.remote.as_ref().is_some_and(|remote| remote.is_done)
    }

    /// Removes and returns the outgoing parcels.
    pub(crate) fn take_parcels(&mut self) -> Vec<(Destination, Parcel)> {
        self.remote.as_mut().map_or_default(|remote| std::mem::take(&mut remote.parcels))
    }

    pub(super) fn send_parcel(&mut self, to: Destination, parcel: Parcel) {
        if let Some(remote) = &mut self.remote {
            remote.parcels.push((to, parcel));
        }
    }

    /// Sends WAN gossip.
    pub(super) fn send_wan(&mut self, host: usize, transmit: Transmit) {
        let sender = &self.hosts[host];
        let Some(wan) = &sender.config.wan else { return };
        let (from, sender) = (wan.address, (host, sender.generation));
        let (Transmit::Datagram { to, bytes } | Transmit::Stream { to, bytes }) = &transmit;
        let to = *to;
        self.note(Mark::Packet, host as u64);
        self.trace.bytes(bytes);
        self.send_parcel(Destination::Address(to), Parcel::Gossip { from, sender, transmit });
    }

    /// Sends a message to a server in another datacenter.
    pub(super) fn send_remote_message(&mut self, host: usize, to: SocketAddr, packet: &Packet) {
        let frame = wire::encode_packet(packet);
        self.note_held_query(packet.envelope());
        self.log_message(host, Err(to), packet, [None; 2]);
        self.note(Mark::Message, host as u64);
        self.trace.bytes(&frame);
        self.send_parcel(Destination::Address(to), Parcel::Message { to, frame });
    }

    /// Resolves the host name of a server in another datacenter.
    pub(super) fn resolve_remote(&self, name: &str) -> Option<IpAddr> {
        let (datacenter, host) = name.strip_prefix("abroad-")?.split_once('-')?;
        let directory = &self.remote.as_ref()?.directory;
        directory.get(datacenter.parse::<usize>().ok()?)?.get(host.parse::<usize>().ok()?).copied()
    }

    /// Randomly decides whether to route a call through an agent in another datacenter. If so, sends the call and
    /// returns that datacenter's number.
    pub(super) fn maybe_route_remotely(&mut self, id: CallId, open: &OpenCall) -> Option<usize> {
        let remote = self.remote.as_mut()?;
        if !remote.rng.percent(remote.plan.abroad_percent) {
            return None;
        }
        let other = remote.rng.below(remote.plan.datacenters as u64 - 1) as usize;
        let to = if other >= remote.plan.number { other + 1 } else { other };
        let call = Call { datacenter: Some(datacenter_name(remote.plan.number)), ..open.call.clone() };
        self.send_parcel(Destination::Datacenter(to), Parcel::Call { id, call });
        Some(to)
    }

    /// Schedules `parcel`, a unit of network traffic from the datacenter `from`, to arrive at time `at`.
    pub(crate) fn receive(&mut self, at: Instant, from: usize, parcel: Parcel) {
        self.at(at.max(self.now), Event::Parcel(from, Box::new(parcel)));
    }

    pub(super) fn on_parcel(&mut self, datacenter: usize, parcel: Parcel) {
        match parcel {
            Parcel::Gossip { from, sender, transmit } => self.on_wan_gossip(datacenter, from, sender, transmit),
            Parcel::Unreachable { sender: (host, generation), to } => {
                if self.hosts[host].generation == generation && self.hosts[host].agent.is_some() {
                    let reason = "no host is listening at that address".to_owned();
                    self.feed(host, Input::Wan(Received::Unreachable { to, reason }));
                }
            }
            Parcel::Message { to, frame } => {
                let is_there = |address: SocketAddr| address.ip() == to.ip();
                if let Some(host) = self.host_at_wan_address(is_there)
                    && let Some(packet) = decode_message(&frame)
                {
                    self.note(Mark::Delivery, host as u64);
                    let source = packet.envelope().address.ip();
                    self.feed(host, Input::Packet(packet.received_from(source)));
                }
            }
            Parcel::Call { id, call } => self.on_remote_call(datacenter, id, call),
            Parcel::Hangup { id } => {
                let remote = self.remote.as_mut().expect("the plan should have other datacenters");
                let is_its = |remote_call: &(usize, CallId, usize)| (remote_call.0, remote_call.1) == (datacenter, id);
                let known = remote
                    .remote_calls
                    .iter()
                    .find(|(_, remote_call)| is_its(remote_call))
                    .map(|(own, remote_call)| (*own, remote_call.2));
                if let Some((own, host)) = known {
                    remote.remote_calls.remove(&own);
                    self.feed(host, Input::Hangup { id: own });
                }
            }
            Parcel::Answer { id, answer } => self.end_call(id, answer),
        }
    }

    /// Returns the running host whose WAN address matches the predicate `is_there`.
    fn host_at_wan_address(&self, is_there: impl Fn(SocketAddr) -> bool) -> Option<usize> {
        let runs_there = |host: &super::Host| {
            host.agent.is_some() && host.config.wan.as_ref().is_some_and(|wan| is_there(wan.address))
        };
        self.hosts.iter().position(runs_there)
    }

    fn on_wan_gossip(&mut self, datacenter: usize, from: SocketAddr, sender: (usize, u64), transmit: Transmit) {
        let (Transmit::Datagram { to, .. } | Transmit::Stream { to, .. }) = transmit;
        let host = self.host_at_wan_address(|address| address == to);
        self.note(Mark::PacketDelivery, datacenter as u64);
        match (host, transmit) {
            (Some(host), Transmit::Datagram { bytes, .. }) => {
                self.feed(host, Input::Wan(Received::Datagram { from, bytes }));
            }
            (Some(host), Transmit::Stream { bytes, .. }) => {
                self.feed(host, Input::Wan(Received::Stream { from, bytes }));
            }
            (None, Transmit::Stream { .. }) => {
                self.send_parcel(Destination::Datacenter(datacenter), Parcel::Unreachable { sender, to });
            }
            (None, Transmit::Datagram { .. }) => {}
        }
    }

    /// Passes a call from a remote client to a random local agent.
    fn on_remote_call(&mut self, datacenter: usize, id: CallId, call: Call) {
        let hosts = self.hosts.len() as u64;
        let remote = self.remote.as_mut().expect("the plan should have other datacenters");
        let host = remote.rng.below(hosts) as usize;
        if self.hosts[host].agent.is_none() {
            let answer = Answer::Disconnected;
            return self.send_parcel(Destination::Datacenter(datacenter), Parcel::Answer { id, answer });
        }
        remote.remote_call_count += 1;
        let own = CallId(REMOTE_CALL_BASE + remote.remote_call_count);
        remote.remote_calls.insert(own, (datacenter, id, host));
        log_event!(
            self,
            Kind::Detail,
            "a client from {} sends call {own} to {host}",
            datacenter_name(datacenter),
            host = name(host)
        );
        self.feed(host, Input::Call { id: own, call, is_audited: false });
    }

    /// Sends a call's answer to its client if the client is in another datacenter. If the client is local, returns the
    /// answer instead.
    pub(super) fn answer_remote_call(&mut self, id: CallId, answer: Answer) -> Option<Answer> {
        let Some((datacenter, theirs, host)) = self.remote.as_mut().and_then(|remote| remote.remote_calls.remove(&id))
        else {
            // Either the remote client has disconnected, or the call is local.
            return (id.0 <= REMOTE_CALL_BASE).then_some(answer);
        };
        if self.is_draining(host) {
            self.record.shared.lock::<DrainedRemotely>().0.insert((datacenter, theirs));
        }
        self.send_parcel(Destination::Datacenter(datacenter), Parcel::Answer { id: theirs, answer });
        None
    }

    /// Breaks the connections from remote clients to a host.
    pub(super) fn break_remote_calls(&mut self, host: usize) {
        let Some(remote) = &self.remote else { return };
        let gone: Vec<CallId> =
            remote.remote_calls.iter().filter(|(_, remote_call)| remote_call.2 == host).map(|(id, _)| *id).collect();
        for id in gone {
            let _ = self.answer_remote_call(id, Answer::Disconnected);
        }
    }

    /// Returns the servers' WAN IP addresses.
    pub(crate) fn outer_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.hosts.iter().filter_map(|host| host.config.wan.as_ref().map(|wan| wan.address.ip()))
    }
}

//! What one datacenter sends to others, and what comes from them. Each datacenter is a [`World`] of its own; `wan.rs` in the
//! crate's root has the network between them.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::Call;
use lictor_core::config::{Config, Wan};
use lictor_core::gossip::{Options, Received, Transmit};
use lictor_core::id::CallId;
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::rpc::Envelope;
use lictor_core::time::{Duration, Instant};
use lictor_core::wire;

use super::agents::decode_message;
use super::plan::{DatacenterPlan, Plan};
use super::rng::{RngExt as _, Stream, stream};
use super::trace::Mark;
use super::{Answer, Event, OpenCall, World, log_event};
use crate::event_log::Kind;
pub(crate) use crate::event_log::datacenter_name;
use crate::event_log::name;

/// Time after which the servers of all datacenters must see each other, once all faults have ended.
pub(crate) const TIME_TO_MEET: Duration = Duration::from_secs(400);

/// Numbers of the calls that clients of other datacenters make here begin after this.
const GUESTS: u64 = 1 << 48;

/// Time after which a server learns that nobody takes a stream.
pub(crate) const REFUSED_AFTER: Duration = Duration::from_secs(1);

/// Something on its way between datacenters.
#[derive(Clone, Debug)]
pub(crate) enum Parcel {
    /// Gossip among the servers of all datacenters, from a run of a host's agent.
    Gossip { from: SocketAddr, sender: (usize, u64), transmit: Transmit },
    /// A stream of that gossip that nobody has taken, back to its sender.
    Unreachable { sender: (usize, u64), to: SocketAddr },
    /// A message to a server.
    Message { to: SocketAddr, frame: Bytes },
    /// A call of a client who uses an agent of another datacenter.
    Call { id: CallId, call: Call },
    /// The client of such a call has left.
    Hangup { id: CallId },
    /// The end of such a call.
    Answer { id: CallId, answer: Answer },
}

/// Where a parcel goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    /// To the datacenter with this number.
    Datacenter(usize),
    /// To the datacenter that the address belongs to, over the network.
    Address(SocketAddr),
}

/// A datacenter's side of the network between datacenters.
#[derive(Debug)]
pub(crate) struct Abroad {
    plan: DatacenterPlan,
    rng: Rng,
    parcels: Vec<(Destination, Parcel)>,
    /// Open calls of clients of other datacenters: theirs, with their numbers there, and the hosts that have them.
    guests: BTreeMap<CallId, (usize, CallId, usize)>,
    guest_count: u64,
    /// Addresses of all servers of all datacenters.
    pub(crate) directory: Arc<Vec<Vec<IpAddr>>>,
    /// Number of the datacenter whose name a newcomer is to take.
    pub(crate) taken_name: Option<usize>,
    /// Whether this datacenter has done all that it had to, and only waits for the others.
    pub(super) is_done: bool,
    /// Whether the others have, too.
    pub(crate) is_released: bool,
}

/// Returns where other datacenters reach a host after this many moves.
pub(crate) fn outer_ip(datacenter: usize, host: usize, moves: u8) -> IpAddr {
    let [datacenter, host] =
        [datacenter + 16, host + 1].map(|n| u8::try_from(n).expect("datacenter and host numbers should fit in a u8"));
    IpAddr::from([172, datacenter, moves, host])
}

/// Returns the datacenter to which an address belongs, if it is one that others use.
pub(crate) fn datacenter_at(address: SocketAddr) -> Option<usize> {
    match address.ip() {
        IpAddr::V4(ip) if ip.octets()[0] == 172 => usize::from(ip.octets()[1]).checked_sub(16),
        _ => None,
    }
}

/// Returns the name by which the configuration of other datacenters has a server, wherever it is.
fn server_name(datacenter: usize, host: usize) -> String {
    format!("abroad-{datacenter}-{host}")
}

/// Makes an agent one of a datacenter among others.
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
    // One server of each datacenter joins one of the first: that is enough.
    if here.number > 0 && host == 0 {
        wan.retry.join = (0..here.first_servers).map(|host| server_name(0, host)).collect();
        wan.retry.interval = Duration::from_secs(3);
    }
    config.wan = Some(wan);
}

impl Abroad {
    pub(super) fn new(plan: &Plan) -> Option<Self> {
        let rng = stream(plan.seed, Stream::Workload("abroad", 0));
        plan.datacenter.clone().map(|plan| Self {
            plan,
            rng,
            parcels: Vec::new(),
            guests: BTreeMap::new(),
            guest_count: 0,
            directory: Arc::default(),
            taken_name: None,
            is_done: false,
            is_released: false,
        })
    }
}

impl World {
    /// Returns this datacenter's side of the network, if there are others.
    pub(crate) fn abroad_mut(&mut self) -> Option<&mut Abroad> {
        self.abroad.as_mut()
    }

    /// Returns whether this datacenter has done all that it had to.
    pub(crate) fn is_done(&self) -> bool {
        self.abroad.as_ref().is_some_and(|abroad| abroad.is_done)
    }

    /// Takes out what goes to other datacenters.
    pub(crate) fn take_parcels(&mut self) -> Vec<(Destination, Parcel)> {
        self.abroad.as_mut().map(|abroad| std::mem::take(&mut abroad.parcels)).unwrap_or_default()
    }

    pub(super) fn send_parcel(&mut self, to: Destination, parcel: Parcel) {
        if let Some(abroad) = &mut self.abroad {
            abroad.parcels.push((to, parcel));
        }
    }

    /// Sends gossip among the servers of all datacenters.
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

    /// Sends a message to a server of another datacenter.
    pub(super) fn send_message_abroad(&mut self, host: usize, to: SocketAddr, envelope: &Envelope) {
        let frame = wire::encode_frame(envelope);
        self.log_message(host, Err(to), &envelope.body, [None; 2]);
        self.note(Mark::Message, host as u64);
        self.trace.bytes(&frame);
        self.send_parcel(Destination::Address(to), Parcel::Message { to, frame });
    }

    /// Returns the address of a server of another datacenter by its name.
    pub(super) fn resolve_abroad(&self, name: &str) -> Option<IpAddr> {
        let (datacenter, host) = name.strip_prefix("abroad-")?.split_once('-')?;
        let directory = &self.abroad.as_ref()?.directory;
        directory.get(datacenter.parse::<usize>().ok()?)?.get(host.parse::<usize>().ok()?).copied()
    }

    /// Sends a call through an agent of another datacenter, now and then. Returns which one.
    pub(super) fn maybe_ask_abroad(&mut self, id: CallId, open: &OpenCall) -> Option<usize> {
        let abroad = self.abroad.as_mut()?;
        if !abroad.rng.percent(abroad.plan.abroad_percent) {
            return None;
        }
        let other = abroad.rng.below(abroad.plan.datacenters as u64 - 1) as usize;
        let to = if other >= abroad.plan.number { other + 1 } else { other };
        let call = Call { datacenter: Some(datacenter_name(abroad.plan.number)), ..open.call.clone() };
        self.send_parcel(Destination::Datacenter(to), Parcel::Call { id, call });
        Some(to)
    }

    /// Has something arrive from another datacenter.
    pub(crate) fn receive(&mut self, at: Instant, from: usize, parcel: Parcel) {
        self.at(at.max(self.now), Event::Parcel(from, Box::new(parcel)));
    }

    pub(super) fn on_parcel(&mut self, datacenter: usize, parcel: Parcel) {
        match parcel {
            Parcel::Gossip { from, sender, transmit } => self.on_wan_gossip(datacenter, from, sender, transmit),
            Parcel::Unreachable { sender: (host, generation), to } => {
                if self.hosts[host].generation == generation && self.hosts[host].agent.is_some() {
                    let reason = "nobody is there".to_owned();
                    self.feed(host, Input::Wan(Received::Unreachable { to, reason }));
                }
            }
            Parcel::Message { to, frame } => {
                let is_there = |address: SocketAddr| address.ip() == to.ip();
                if let Some(host) = self.host_abroad(is_there)
                    && let Some(envelope) = decode_message(&frame)
                {
                    self.note(Mark::Delivery, host as u64);
                    self.feed(host, Input::Message(envelope));
                }
            }
            Parcel::Call { id, call } => self.on_guest(datacenter, id, call),
            Parcel::Hangup { id } => {
                let abroad = self.abroad.as_mut().expect("the plan should have other datacenters");
                let is_its = |guest: &(usize, CallId, usize)| (guest.0, guest.1) == (datacenter, id);
                let known = abroad.guests.iter().find(|(_, guest)| is_its(guest)).map(|(own, guest)| (*own, guest.2));
                if let Some((own, host)) = known {
                    abroad.guests.remove(&own);
                    self.feed(host, Input::Hangup { id: own });
                }
            }
            Parcel::Answer { id, answer } => self.end_call(id, answer),
        }
    }

    /// Returns the running host that others reach at an address.
    fn host_abroad(&self, is_there: impl Fn(SocketAddr) -> bool) -> Option<usize> {
        let runs_there = |host: &super::Host| {
            host.agent.is_some() && host.config.wan.as_ref().is_some_and(|wan| is_there(wan.address))
        };
        self.hosts.iter().position(runs_there)
    }

    fn on_wan_gossip(&mut self, datacenter: usize, from: SocketAddr, sender: (usize, u64), transmit: Transmit) {
        let (Transmit::Datagram { to, .. } | Transmit::Stream { to, .. }) = transmit;
        let host = self.host_abroad(|address| address == to);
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

    /// A client of another datacenter calls an agent here.
    fn on_guest(&mut self, datacenter: usize, id: CallId, call: Call) {
        let hosts = self.hosts.len() as u64;
        let abroad = self.abroad.as_mut().expect("the plan should have other datacenters");
        let host = abroad.rng.below(hosts) as usize;
        if self.hosts[host].agent.is_none() {
            let answer = Answer::Disconnected;
            return self.send_parcel(Destination::Datacenter(datacenter), Parcel::Answer { id, answer });
        }
        abroad.guest_count += 1;
        let own = CallId(GUESTS + abroad.guest_count);
        abroad.guests.insert(own, (datacenter, id, host));
        log_event!(
            self,
            Kind::Detail,
            "a client from {} sends call {own} to {host}",
            datacenter_name(datacenter),
            host = name(host)
        );
        self.feed(host, Input::Call { id: own, call });
    }

    /// Passes on the end of a call, if its client belongs to another datacenter. Returns the answer otherwise.
    pub(super) fn answer_guest(&mut self, id: CallId, answer: Answer) -> Option<Answer> {
        let Some((datacenter, theirs, _)) = self.abroad.as_mut().and_then(|abroad| abroad.guests.remove(&id)) else {
            // It has hung up, or there is none.
            return (id.0 <= GUESTS).then_some(answer);
        };
        self.send_parcel(Destination::Datacenter(datacenter), Parcel::Answer { id: theirs, answer });
        None
    }

    /// Breaks the connections that clients of other datacenters have to a host.
    pub(super) fn break_guests(&mut self, host: usize) {
        let Some(abroad) = &self.abroad else { return };
        let gone: Vec<CallId> = abroad.guests.iter().filter(|(_, guest)| guest.2 == host).map(|(id, _)| *id).collect();
        for id in gone {
            let _ = self.answer_guest(id, Answer::Disconnected);
        }
    }

    /// Returns where other datacenters reach the servers.
    pub(crate) fn outer_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.hosts.iter().filter_map(|host| host.config.wan.as_ref().map(|wan| wan.address.ip()))
    }
}

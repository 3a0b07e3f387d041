//! Delivers gossip packets between hosts over the simulated network, as datagrams or over streams.

use std::net::SocketAddr;

use bytes::Bytes;
use lictor_core::gossip::Received;
use lictor_core::io::Input;

use super::disturbances::Channel;
use super::messages::MessageType;
use super::neighbor::Crossing;
use super::trace::Mark;
use super::{Event, World};

/// A gossip packet in flight.
#[derive(Clone, Debug)]
pub(super) struct Packet {
    /// Whether the packet was sent over a stream rather than as a datagram.
    pub(super) is_stream: bool,
    /// Whether the packet belongs to the WAN pool. Only directed tests send WAN packets over this network.
    pub(super) is_wan: bool,
    pub(super) bytes: Bytes,
}

impl World {
    /// Sends a gossip packet. Packets on a stream are never corrupted or duplicated. If the destination of a stream is
    /// unreachable, the sender is notified, unless the destination has no power.
    pub(super) fn send_packet(&mut self, from: usize, to: SocketAddr, packet: Packet) {
        self.note(Mark::Packet, from as u64);
        self.trace.bytes(&packet.bytes);
        let Packet { is_stream, is_wan, bytes } = packet;
        self.stats.packets += 1;
        self.hosts[from].work.messages += 1;
        self.hosts[from].traffic.count(&bytes);
        if self.border.is_foreign(to) {
            return self
                .border
                .send(to, Crossing::Gossip { from: self.hosts[from].gossip_address(), is_stream, bytes });
        }
        let sender = self.hosts[from].gossip_address();
        if let Some(inbox) = self.inbox_of_former_owner(to) {
            let input =
                if is_stream { Input::Stream { from: sender, bytes } } else { Input::Datagram { from: sender, bytes } };
            return inbox.push(input);
        }
        let target = self.host_with(to, |host| host.address_in_pool(is_wan));
        let is_reachable = target.is_some_and(|to| self.hosts[to].agent.is_some() && self.net.is_open(from, to));
        let Some(target) = target.filter(|_| is_reachable || !is_stream) else {
            if let Some(target) = target {
                self.note_loss(from, target, Channel::Gossip);
            }
            if is_stream && !target.is_some_and(|target| self.is_silent(target)) {
                let generation = self.hosts[from].generation;
                let between_zones = target.map_or_default(|target| self.plan.zones.delay(from, target) * 2);
                let after = self.net.round_trip() + between_zones;
                self.after(after, Event::Unreachable { host: from, generation, to, is_wan });
            }
            self.stats.packets_lost += 1;
            return;
        };
        let fate = self.net.send(self.now, from, target, bytes.len());
        let fate = self.net.filter(MessageType::Gossip, from, target, fate);
        self.note_fate(from, target, Channel::Gossip, &fate);
        let bytes = if fate.damaged && !is_stream { self.net.damage(&bytes) } else { bytes };
        if fate.arrivals[0].is_none() {
            self.stats.packets_lost += 1;
        }
        let copies = if is_stream { 1 } else { 2 };
        for at in fate.arrivals.into_iter().take(copies).flatten() {
            self.at(at, Event::Packet { from, to: target, packet: Packet { is_stream, is_wan, bytes: bytes.clone() } });
        }
    }

    pub(super) fn on_packet(&mut self, from: usize, to: usize, packet: Packet) {
        if self.hosts[to].agent.is_none() || !self.net.is_open(from, to) {
            self.note_loss(from, to, Channel::Gossip);
            self.stats.packets_lost += 1;
            return;
        }
        self.note(Mark::PacketDelivery, (from * self.hosts.len() + to) as u64);
        let Packet { is_stream, is_wan, bytes } = packet;
        self.hosts[to].traffic.count(&bytes);
        let Some(from) = self.hosts[from].address_in_pool(is_wan) else { return };
        let input = match (is_wan, is_stream) {
            (false, false) => Input::Datagram { from, bytes },
            (false, true) => Input::Stream { from, bytes },
            (true, false) => Input::Wan(Received::Datagram { from, bytes }),
            (true, true) => Input::Wan(Received::Stream { from, bytes }),
        };
        self.feed(to, input);
    }

    pub(super) fn on_unreachable(&mut self, host: usize, generation: u64, to: SocketAddr, is_wan: bool) {
        if self.hosts[host].generation == generation && self.hosts[host].agent.is_some() {
            self.note(Mark::Unreachable, host as u64);
            let reason = if self.directed.is_some() {
                "connect: connection refused"
            } else {
                "no host is listening at that address"
            }
            .to_owned();
            let input = if is_wan {
                Input::Wan(Received::Unreachable { to, reason })
            } else {
                Input::Unreachable { to, reason }
            };
            self.feed(host, input);
        }
    }
}

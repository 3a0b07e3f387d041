//! A second cluster on the same network, with the same datacenter name and gossip key. This *neighbor* is a [`World`]
//! of its own, so the raft checks of both worlds fail if an entry crosses between them.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use lictor_core::io::Input;
use lictor_core::raft::{Configuration, MessageKind};
use lictor_core::rpc::Body;
use lictor_core::time::{Duration, Instant};

use super::host::{Host, address, host_at};
use super::plan::{HostPlan, Plan};
use super::{CheckOutcome, World};
use crate::{require, violation};

/// The number from which a neighbor's node IDs, names and addresses are derived. It exceeds those of any plan.
const FIRST: usize = 5_000;

/// Traffic for an address that belongs to the other cluster.
#[derive(Debug)]
pub(super) enum Crossing {
    Frame(Bytes),
    Gossip { from: SocketAddr, is_stream: bool, bytes: Bytes },
}

/// One cluster's connection to the other cluster.
#[derive(Debug, Default)]
pub(crate) struct Border {
    /// The addresses of the other cluster's hosts.
    foreign: Vec<IpAddr>,
    outbox: Vec<(SocketAddr, Crossing)>,
    /// The neighbor, and the time up to which it has run on this world's clock. A neighbor has `None`.
    neighbor: Option<(Box<World>, Instant)>,
    /// The number of hosts that earlier neighbors had.
    hosts_used: usize,
}

impl Border {
    /// Returns whether a host of the other cluster has this address.
    pub(super) fn is_foreign(&self, address: SocketAddr) -> bool {
        self.foreign.contains(&address.ip())
    }

    /// Sends traffic to the other cluster.
    pub(super) fn send(&mut self, to: SocketAddr, crossing: Crossing) {
        self.outbox.push((to, crossing));
    }

    /// Returns the neighbor, while there is one.
    pub(crate) fn neighbor(&self) -> Option<&World> {
        self.neighbor.as_ref().map(|(world, _)| &**world)
    }
}

impl World {
    /// Returns the host of this cluster for which `has` returns `address`.
    pub(super) fn host_with(&self, address: SocketAddr, has: impl Fn(&Host) -> Option<SocketAddr>) -> Option<usize> {
        let has_it = |host: &usize| self.hosts.get(*host).and_then(&has) == Some(address);
        let found = host_at(address).filter(has_it).or_else(|| (0..self.hosts.len()).find(has_it));
        found.filter(|_| !self.border.is_foreign(address))
    }

    /// Creates a neighbor whose hosts have not started yet. Its node IDs, names and addresses are all new.
    pub(crate) fn new_neighbor(&mut self, servers: usize, client_agents: usize) -> Self {
        let host = |number| HostPlan { client: number >= servers, joins: false, ..self.plan.hosts[0].clone() };
        let mut plan = Plan {
            hosts: (0..servers + client_agents).map(host).collect(),
            seed: self.fault_rng.u64(),
            wan: None,
            ..self.plan.clone()
        };
        plan.pool.iter_mut().for_each(|pool| pool.expects = servers > 1);
        let mut neighbor = Self::new(&plan, None, Vec::new(), Vec::new());
        neighbor.mistakes.has_begun = true;
        neighbor.had_old_build = self.had_old_build;
        for host in 0..plan.hosts.len() {
            let number = FIRST + self.border.hosts_used;
            self.border.hosts_used += 1;
            neighbor.assign_server(host, number);
            let target = &mut neighbor.hosts[host];
            target.set_ip(address(number, 0).ip());
            target.config.wan = None;
            target.config.gossip.encryption = self.hosts[0].config.gossip.encryption.clone();
        }
        neighbor
    }

    /// Gives a neighbor's host the node ID and the name that belong to a server number.
    pub(crate) fn assign_server(&mut self, host: usize, server: usize) {
        while self.host_of.len() <= server {
            self.new_server(host);
        }
        self.host_of[server] = host;
        self.hosts[host].wipe(server);
    }

    /// Starts the hosts of a neighbor. A sole server starts with `-bootstrap`.
    pub(crate) fn start_as_neighbor(&mut self) -> CheckOutcome {
        let config = &mut self.hosts[0].config;
        config.bootstrap = (self.plan.servers() == 1).then(|| Configuration::new([(config.id, config.address)]));
        (0..self.hosts.len()).try_for_each(|host| self.start_host(host))
    }

    /// Runs a neighbor for `time` on its own clock.
    pub(crate) fn run_as_neighbor(&mut self, time: Duration) -> CheckOutcome {
        let until = self.now + time;
        while self.next().is_some_and(|at| at <= until) {
            self.step().map_err(|why| violation!("", [], "in the second cluster: {why}"))?;
        }
        self.advance_to(until);
        Ok(())
    }

    /// Connects a neighbor to this cluster's network. A host whose address the neighbor has taken cannot start.
    pub(crate) fn connect(&mut self, mut neighbor: Self) {
        let ip = |host: &Host| host.address().ip();
        self.border.foreign = neighbor.hosts.iter().map(ip).collect();
        neighbor.border.foreign = self.hosts.iter().map(ip).filter(|ip| !self.border.foreign.contains(ip)).collect();
        self.border.neighbor = Some((Box::new(neighbor), self.now));
    }

    /// Shuts down the neighbor, if there is one.
    pub(crate) fn disconnect(&mut self) {
        self.border = Border { hosts_used: self.border.hosts_used, ..Border::default() };
    }

    /// Lets the neighbor catch up with this world's clock, and delivers the traffic between the two.
    pub(super) fn run_neighbor(&mut self) -> CheckOutcome {
        let Some((mut neighbor, since)) = self.border.neighbor.take() else { return Ok(()) };
        neighbor.run_as_neighbor(self.now.since(since))?;
        self.border.outbox.drain(..).for_each(|(to, crossing)| neighbor.on_crossing(to, crossing));
        neighbor.border.outbox.drain(..).for_each(|(to, crossing)| self.on_crossing(to, crossing));
        self.border.neighbor = Some((neighbor, self.now));
        Ok(())
    }

    /// Sends a frame to the other cluster. Fails if a server of the neighbor follows or votes for a foreign server.
    /// The rule does not hold in reverse, because the neighbor may have the address of a former leader.
    pub(super) fn send_across(&mut self, to: SocketAddr, body: &Body, frame: Bytes) -> CheckOutcome {
        if let (None, Body::Raft(message)) = (&self.border.neighbor, body) {
            require!(
                !matches!(message.kind, MessageKind::Appended { .. } | MessageKind::VoteReply { granted: true }),
                "identity/logs-stay-apart",
                [],
                "a server sent {message:?} to {to}, which belongs to another cluster"
            );
        }
        self.border.send(to, Crossing::Frame(frame));
        Ok(())
    }

    fn on_crossing(&mut self, to: SocketAddr, crossing: Crossing) {
        let listens = |host: &Host| host.agent.is_some() && host.address().ip() == to.ip();
        let Some(host) = self.hosts.iter().position(listens) else { return };
        match crossing {
            // The sender has no number here, and this world's network faults do not apply to it.
            Crossing::Frame(frame) => self.on_frame(host, host, &frame),
            Crossing::Gossip { from, is_stream: true, bytes } => self.feed(host, Input::Stream { from, bytes }),
            Crossing::Gossip { from, is_stream: false, bytes } => self.feed(host, Input::Datagram { from, bytes }),
        }
    }
}

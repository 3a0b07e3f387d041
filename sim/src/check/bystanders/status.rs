//! Determines from the simulator's own network and hosts which agents are bystanders.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use lictor_core::id::{Index, PeerId};
use lictor_core::time::{Duration, Instant};
use lictor_model::State;

use crate::world::fault::fleet::Blackout;
use crate::world::kernel::World;
use crate::world::kernel::host::Host;

/// The longest downtime of a restart that keeps an agent's status.
const QUICK_RESTART: Duration = Duration::from_millis(500);

/// The longest downtime after a blackout that costs a machine nothing.
const LATE_BOOT: Duration = Duration::from_secs(30);

/// The connectivity of one host.
#[derive(Clone, Copy, Debug, Default)]
struct Connection {
    /// The time since which the host has been connected.
    since: Option<Instant>,
    /// The start of the downtime, which lasts until the agent has run for as long as a quick restart.
    stopped: Option<Instant>,
    started: Instant,
    identity: Option<(PeerId, SocketAddr)>,
    /// The last of the host's IDs that the catalog has shown on the host's node.
    registered: Option<PeerId>,
}

/// The connectivity of all hosts.
#[derive(Debug, Default)]
pub(super) struct Connections {
    hosts: Vec<Connection>,
    /// Each host with all of its IDs that the catalog has shown on its node.
    ever_registered: BTreeSet<(usize, PeerId)>,
    /// The time by which the last host must be connected after a blackout, if that was the only fault.
    boots_until: Option<Instant>,
}

impl Connections {
    /// Updates the status of all hosts. `leader` is the host that leads, if there is one.
    pub(super) fn sample(&mut self, world: &World, leader: Option<usize>) {
        self.hosts.resize(world.hosts.len(), Connection::default());
        let now = world.now();
        if world.sole_fault(Blackout::KIND.name).is_some_and(|since| now.since(since) <= LATE_BOOT) {
            self.boots_until = Some(now + QUICK_RESTART * 2);
        }

        let has_quorum = leader.is_none_or(|leader| reaches_quorum(world, leader));
        for (host, connection) in self.hosts.iter_mut().enumerate() {
            let target = &world.hosts[host];
            if target.agent.is_none() {
                connection.stopped.get_or_insert(now);
                connection.started = now;
            } else if now.since(connection.started) > QUICK_RESTART {
                connection.stopped = None;
            }
            let identity = Some((target.config.id, target.address()));
            let is_same_agent = std::mem::replace(&mut connection.identity, identity) == identity;
            let is_present = is_same_agent
                && connection.stopped.is_none_or(|at| connection.started.since(at) <= QUICK_RESTART)
                && target.runs_at(now) == now
                && target.leaving.is_none();
            let is_connected = is_present
                && has_quorum
                && reaches_quorum(world, host)
                && leader.is_none_or(|leader| world.net.is_loss_free(now, host, leader));
            connection.since = is_connected.then(|| connection.since.unwrap_or(now));
        }
    }

    /// Records which agents have their nodes after a committed entry.
    pub(super) fn note_catalog(&mut self, world: &World, index: Index) {
        let model = &world.record.model;
        let is_restore = model.restores().contains(&index);
        for (host, (connection, target)) in self.hosts.iter_mut().zip(&world.hosts).enumerate() {
            let Some(id) = node_id(model.at(index), target) else { continue };
            if id == target.config.id || is_restore && self.ever_registered.contains(&(host, id)) {
                connection.registered = Some(id);
                self.ever_registered.insert((host, id));
            }
        }
    }

    /// Returns whether the node with a host's name still belongs to the dead machine that the host has replaced. This
    /// ends once the node has had the new ID. Only a restore can bring the dead machine's node back.
    pub(super) fn has_node_of_predecessor(&self, world: &World, state: &State, host: usize) -> bool {
        let target = &world.hosts[host];
        self.hosts[host].registered.is_some_and(|id| id != target.config.id && node_id(state, target) == Some(id))
    }

    /// Returns the host that boots late after a blackout, if it still has time or has been connected ever since.
    pub(super) fn straggler(&self, world: &World) -> Option<usize> {
        let until = self.boots_until?;
        world.fleet.straggler.filter(|host| self.hosts[*host].since.unwrap_or(world.now()) <= until)
    }

    /// Returns how long a host has been connected to a quorum and to the leader.
    pub(super) fn duration(&self, now: Instant, host: usize) -> Duration {
        self.hosts[host].since.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// Returns whether a host has been connected for one suspicion timeout.
    pub(super) fn is_bystander(&self, world: &World, host: usize) -> bool {
        let (suspicion, _) = world.hosts[host].config.gossip.options.suspicion_bounds(world.hosts.len());
        self.duration(world.now(), host) >= suspicion
    }
}

/// Returns the ID of the node that has a host's name.
fn node_id(state: &State, host: &Host) -> Option<PeerId> {
    state.node(&host.config.name)?.id.parse().ok().map(PeerId)
}

/// Returns whether a host has loss-free links to a majority of running voters. The host itself counts while it restarts.
fn reaches_quorum(world: &World, host: usize) -> bool {
    let Some(members) = world.record.raft.members() else { return false };
    let now = world.now();
    let is_reached = |(other, target): &(usize, &Host)| {
        members.is_voter(target.config.id)
            && (*other == host || target.agent.is_some() && target.runs_at(now) == now)
            && world.net.is_loss_free(now, host, *other)
    };
    world.hosts.iter().enumerate().filter(is_reached).count() * 2 > members.voter_count()
}

//! Defines the state that the cluster must reach, and measures how much the member lists and the catalog differ from
//! that state.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::agent::Agent;
use lictor_core::api::health::{CRITICAL, PASSING, SERF_CHECK_ID};
use lictor_core::gossip::{Member, State};
use lictor_core::id::Index;
use lictor_core::store::Store;
use lictor_sim::World;
use lictor_sim::shared::host_at;

use super::setup::{CHECK_ID, SERVICE_ID};

/// The state that the cluster must reach in a phase.
#[derive(Debug)]
pub(super) struct Expected {
    /// For each host, whether the host was affected by the latest crash or partition.
    is_affected: Vec<bool>,
    /// Whether the affected hosts are still down or cut off.
    is_separated: bool,
    servers: usize,
}

impl Expected {
    /// Creates the initial state, in which no host is affected by a fault or separated from the others.
    pub(super) fn new(world: &World) -> Self {
        Self { is_affected: vec![false; world.host_count()], is_separated: false, servers: world.server_count() }
    }

    /// Records that these hosts are down or cut off.
    pub(super) fn separate(&mut self, hosts: &[usize]) {
        self.is_affected.fill(false);
        hosts.iter().for_each(|host| self.is_affected[*host] = true);
        self.is_separated = true;
    }

    /// Records that the affected hosts are restarted or reconnected.
    pub(super) fn reunite(&mut self) {
        self.is_separated = false;
    }

    pub(super) fn is_affected(&self, host: usize) -> bool {
        self.is_affected[host]
    }

    /// Returns the hosts that were affected by the latest crash or partition.
    pub(super) fn affected(&self) -> impl Iterator<Item = usize> {
        self.hosts().filter(|host| self.is_affected(*host))
    }

    /// Returns whether some running agents are cut off from the others.
    pub(super) fn is_partitioned(&self, world: &World) -> bool {
        world.agents().any(|(host, _)| self.is_unreachable(host))
    }

    fn hosts(&self) -> std::ops::Range<usize> {
        0..self.is_affected.len()
    }

    fn is_unreachable(&self, host: usize) -> bool {
        self.is_separated && self.is_affected(host)
    }
}

/// How much the cluster differs from its [`Expected`] state at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Distance {
    /// Number of agents with a wrong count of live members. Agents that have not started yet are included.
    pub(super) wrong_lists: usize,
    /// The number of catalog nodes that are missing or have the wrong health status. This is the highest count among
    /// the reachable servers.
    pub(super) wrong_nodes: usize,
    /// Length of the longest queue of gossip broadcasts.
    pub(super) longest_queue: usize,
}

/// Compares the cluster with its [`Expected`] state during one phase.
#[derive(Debug)]
pub(super) struct Observer<'a> {
    expected: &'a Expected,
    /// The cached number of catalog nodes that are missing or have the wrong health status. The cache key is the index
    /// at which the catalog last changed, because servers with the same index have the same catalog.
    wrong_nodes: BTreeMap<Index, usize>,
    /// The index of the leader's catalog when it was last searched for hosts wrongly marked as failed.
    searched: Index,
    /// The hosts that the leader's catalog has marked as failed even though they were neither crashed nor partitioned.
    false_failures: BTreeSet<usize>,
}

impl<'a> Observer<'a> {
    pub(super) fn new(expected: &'a Expected) -> Self {
        Self { expected, wrong_nodes: BTreeMap::new(), searched: Index(0), false_failures: BTreeSet::new() }
    }

    /// Measures how much the cluster currently differs from the expected state. The cost is linear in the number of
    /// agents.
    pub(super) fn observe(&mut self, world: &World) -> Distance {
        let expected = self.expected;
        self.note_false_failures(world);
        let unreachable = expected.hosts().filter(|host| expected.is_unreachable(*host)).count();
        let has_wrong_list = |host: &usize| {
            let is_unreachable = expected.is_unreachable(*host);
            let live = if is_unreachable { unreachable } else { expected.hosts().len() - unreachable };
            world.agent(*host).map_or(!is_unreachable, |agent| agent.gossip().live() != live)
        };
        let servers = (0..expected.servers).filter(|host| !expected.is_unreachable(*host));
        let wrong_nodes = servers.map(|host| match world.agent(host) {
            Some(agent) => self.count_wrong_nodes(world, agent.store()),
            None => expected.hosts().len(),
        });
        Distance {
            wrong_nodes: wrong_nodes.max().unwrap_or_default(),
            wrong_lists: expected.hosts().filter(has_wrong_list).count(),
            longest_queue: world.agents().map(|(_, agent)| agent.gossip().broadcasts().len()).max().unwrap_or_default(),
        }
    }

    /// Returns whether every running agent knows the correct state of every member, and suspects no member. This check
    /// takes quadratic time, so it runs only after [`observe`](Self::observe) has reported convergence.
    pub(super) fn are_lists_exact(&self, world: &World) -> bool {
        let side = |host: usize| self.expected.is_unreachable(host);
        world.agents().all(|(host, agent)| {
            let is_right = |member: &&Member| {
                let is_connected = host_at(member.address).is_some_and(|other| side(other) == side(host));
                member.state == if is_connected { State::Alive } else { State::Dead }
            };
            agent.gossip().members().filter(is_right).count() == world.host_count()
        })
    }

    /// Returns how many healthy agents the leader's catalog has wrongly marked as failed in this phase.
    pub(super) fn false_failures(&self) -> usize {
        self.false_failures.len()
    }

    fn count_wrong_nodes(&mut self, world: &World, store: &Store) -> usize {
        let expected = self.expected;
        let is_right = |host: usize| {
            let node = world.node_name(host);
            let health = if expected.is_unreachable(host) { CRITICAL } else { PASSING };
            has_status(store, node, SERF_CHECK_ID, health)
                && store.service(node, SERVICE_ID).is_some()
                && has_status(store, node, CHECK_ID, PASSING)
        };
        let count = || expected.hosts().filter(|host| !is_right(*host)).count();
        *self.wrong_nodes.entry(store.catalog_changed()).or_insert_with(count)
    }

    fn note_false_failures(&mut self, world: &World) {
        let leader = world.leader().and_then(|host| world.agent(host));
        let Some(store) = leader.map(Agent::store).filter(|store| store.catalog_changed() > self.searched) else {
            return;
        };
        self.searched = store.catalog_changed();
        let expected = self.expected;
        let is_failed = |host: &usize| has_status(store, world.node_name(*host), SERF_CHECK_ID, CRITICAL);
        self.false_failures.extend(expected.hosts().filter(|host| !expected.is_affected(*host)).filter(is_failed));
    }
}

fn has_status(store: &Store, node: &str, check: &str, status: &str) -> bool {
    store.check(node, check).is_some_and(|check| check.status == status)
}

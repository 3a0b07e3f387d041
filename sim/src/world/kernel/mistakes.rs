//! Kernel support for the [operator's mistakes](crate::fault::mistakes): servers that restart on an empty disk with
//! unchanged flags, and the readiness probe that paces the operator.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use lictor_core::id::Index;
use lictor_core::time::Instant;

use super::workload::HostChange;
use super::{CheckOutcome, World, log_fault};
use crate::world::stats::counts;

counts! {
    /// Counts of the mistakes that the operator has made.
    Made {
        /// Emptied servers that drew a new node ID.
        new_ids: "emptied with a new ID",
        /// Emptied servers that kept their node ID.
        fixed_ids: "emptied with a fixed ID",
        /// Leaders that crashed just after a follower was emptied.
        leader_crashes: "leader crashes after a wipe",
        /// Exchanges of addresses.
        exchanges: "address exchanges",
        /// Emptied servers that founded a new cluster.
        foundings: "second foundings",
        /// Joins between two clusters.
        joins: "joins of a second cluster",
        /// Addresses that an agent of a second cluster took over.
        reuses: "reused addresses",
        /// Completed replacements of all servers.
        replacements: "rolling replacements",
    }
}

/// What the operator's mistakes have done to a cluster.
#[derive(Debug, Default)]
pub(crate) struct Mistakes {
    pub(crate) made: Made,
    /// Whether a mistake has been made, so that members may conflict over a name or an ID.
    pub(crate) has_begun: bool,
    /// The addresses at which servers have run. An exchange can give a server the address of a client agent.
    pub(crate) server_addresses: BTreeSet<SocketAddr>,
    /// Whether a mistake is in progress. The next mistake waits for its end.
    pub(crate) is_busy: bool,
    /// Each server that replaced a server of the same name, mapped to that predecessor.
    pub(crate) predecessors: BTreeMap<usize, usize>,
    /// The emptied hosts whose stores have not reached the `floor` yet.
    pub(crate) empty: BTreeSet<usize>,
    /// The time of the last wipe, and an index that the stores of all other servers have had ever since.
    pub(crate) floor: Option<(Instant, Index)>,
}

impl World {
    /// Returns whether the agent on a host passes its readiness probe.
    pub(crate) fn is_ready(&self, host: usize) -> bool {
        let host = &self.hosts[host];
        let passes = host.view.as_ref().is_some_and(|view| view.readiness(host.clock.local(self.now)).is_ok());
        passes && !host.is_paused(self.now)
    }

    /// Returns whether the cluster has recovered from all earlier mistakes, and can survive the loss of a server.
    /// The defenses need a cluster identity.
    pub(crate) fn can_survive_mistake(&self) -> bool {
        let has_identity = |host: usize| self.agent(host).is_some_and(|agent| agent.view().identity().log_id.is_some());
        let is_settled = |host: usize| {
            self.hosts[host].left_for_good
                || self.is_ready(host) && has_identity(host) && !self.has_outdated_entries(host)
        };
        !self.mistakes.is_busy && self.has_spare_server() && (0..self.hosts.len()).all(is_settled)
    }

    /// Stops a server and empties its disk. The server keeps its name and its `bootstrap_expect`, and with `fixed_id`
    /// also its node ID.
    pub(crate) fn empty_server(&mut self, host: usize, fixed_id: bool) -> CheckOutcome {
        let id = if fixed_id { "it keeps its node ID" } else { "it gets a new node ID" };
        log_fault!(self, [host], 0, "the data directory of {} is emptied, and {id}", self.title(host));
        let applied = self.servers().filter_map(|(_, host)| Some(host.agent.as_ref()?.store().index()));
        self.mistakes.floor = applied.min().map(|index| (self.now, index));
        self.mistakes.empty.insert(host);
        self.stop_for_good(host)?;
        let (former, name) = (self.hosts[host].server, self.hosts[host].config.name.clone());
        let server = if fixed_id { former } else { self.new_server(host) };
        if fixed_id {
            self.mistakes.made.fixed_ids += 1;
            self.record.raft.empty(server);
        } else {
            self.mistakes.made.new_ids += 1;
            self.mistakes.predecessors.insert(server, former);
        }
        let target = &mut self.hosts[host];
        let has_known = target.has_known;
        target.wipe(server);
        target.config.name = name;
        target.has_known = has_known;
        self.each_workload(|workload, world| workload.handle_host(world, host, HostChange::Wiped))
    }
}

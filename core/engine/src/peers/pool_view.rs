//! A read-only snapshot of the gossip pool for other threads, analogous to the store's [`View`](crate::view::View).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use crate::api::agent::Member;
use crate::coordinate::Coordinate;
use crate::id::PeerId;
use crate::identity::Identity;
use crate::peers::floor::OldAgents;
use crate::protocol::Protocol;
use crate::time::Duration;
use crate::trust::Trust;

/// How long a saved member may stay unseen after a restart. After a power cut, machines boot at different speeds.
pub(crate) const UNSEEN_GRACE: Duration = Duration::from_secs(35);

/// A group of statistics, keyed by name.
pub(crate) type Section = BTreeMap<String, String>;

/// A server that is alive in an enrolled agent's gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LiveServer {
    /// The address of the server port.
    pub address: SocketAddr,
    /// The LAN gossip address.
    pub gossip_address: SocketAddr,
    /// The advertised generation of the authorities, or 0.
    pub generation: u64,
}

/// A shared, read-only snapshot of the gossip pool. It is replaced whenever its contents change.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PoolView {
    /// This agent's own entry in the pool.
    pub(crate) member: Member,
    /// This agent's network coordinate.
    pub(crate) coordinate: Coordinate,
    /// The node names of the known servers.
    pub(crate) names: BTreeMap<PeerId, String>,
    /// The gossip tags of the known servers.
    pub(crate) server_tags: BTreeMap<PeerId, Arc<crate::gossip::Tags>>,
    /// The servers that have failed.
    pub(crate) failed: BTreeSet<PeerId>,
    /// The newest protocol version that each member supports. Covers the live members of the LAN and WAN pools.
    pub(crate) protocols: Arc<BTreeMap<PeerId, Protocol>>,
    pub(crate) old_agents: OldAgents,
    /// The number of live servers of this agent's cluster.
    pub(crate) live_servers: usize,
    /// The same servers on an enrolled agent. The list is empty on any other agent.
    pub(crate) renewal_servers: Vec<LiveServer>,
    /// The intended number of servers: this server's `bootstrap_expect`, or else that of the others. It is 0 if unknown.
    pub(crate) expected_servers: u32,
    /// Statistics of the LAN pool.
    pub(crate) lan: Section,
    /// Statistics of the WAN pool, or `None` on a client agent.
    pub(crate) wan: Option<Section>,
    /// The names of the known datacenters. The local datacenter comes first, followed by the others in order of
    /// distance.
    pub(crate) datacenters: Vec<String>,
    pub(crate) identity: Identity,
    pub(crate) trust: Arc<Trust>,
}

impl PoolView {
    /// Returns a server's node name, or its ID if the server is not in the pool.
    pub(crate) fn name_of(&self, id: PeerId) -> String {
        self.names.get(&id).cloned().unwrap_or_else(|| id.to_string())
    }
}

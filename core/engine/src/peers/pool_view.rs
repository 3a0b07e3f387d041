//! A read snapshot of the gossip pool, as [`View`](crate::view::View) is one of the store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::api::agent::Member;
use crate::coordinate::Coordinate;
use crate::id::PeerId;
use crate::protocol::Protocol;

/// A section of statistics.
pub(crate) type Section = BTreeMap<String, String>;

/// A read snapshot of the gossip pool. It is shared, and replaced once its content would differ.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PoolView {
    /// This agent as a member.
    pub(crate) member: Member,
    /// This agent's network coordinate.
    pub(crate) coordinate: Coordinate,
    /// The node names of the known servers.
    pub(crate) names: BTreeMap<PeerId, String>,
    /// The servers that have failed.
    pub(crate) failed: BTreeSet<PeerId>,
    /// The live members of both pools, with the newest version of the protocol that each of them knows.
    pub(crate) protocols: Arc<BTreeMap<PeerId, Protocol>>,
    /// The number of servers that are alive.
    pub(crate) live_servers: usize,
    /// Statistics of the LAN pool.
    pub(crate) lan: Section,
    /// Statistics of the WAN pool; `None` on an agent that is no server.
    pub(crate) wan: Option<Section>,
    /// The names of the known datacenters, this agent's own first and then the nearest.
    pub(crate) datacenters: Vec<String>,
}

impl PoolView {
    /// Returns a server's node name, or its ID if the pool does not have it.
    pub(crate) fn name_of(&self, id: PeerId) -> String {
        self.names.get(&id).cloned().unwrap_or_else(|| id.to_string())
    }
}

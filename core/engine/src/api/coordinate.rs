//! Network coordinates of the agents (`/v1/coordinate/*`).

use serde::{Deserialize, Serialize};

use super::{ReadOptions, describe};
use crate::coordinate::Coordinate;

/// An operation on coordinates.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// Lists the coordinates of each datacenter's servers, according to the WAN pool.
    Datacenters,
    /// Lists the datacenter's nodes that have a known coordinate.
    Nodes {
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
    /// Updates an agent's coordinate. Not available over HTTP.
    Update(NodeCoordinate),
}

describe! {
    Request;
    "coordinate.datacenters": Self::Datacenters =>
        kind: Datacenters, need: Nothing, objects: [];
    "coordinate.nodes": Self::Nodes { read } =>
        kind: Read(Table, read), need: Token, objects: [];
    "coordinate.update": Self::Update(update) =>
        kind: Write, need: WriteNode(&update.node), objects: named([("node", &update.node)]);
}

/// The coordinate of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeCoordinate {
    /// The node's name.
    pub node: String,
    /// The node's position in the network.
    pub coordinate: Coordinate,
}

/// The coordinates of a datacenter's servers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Datacenter {
    /// The datacenter's name.
    pub name: String,
    /// The servers with their coordinates.
    pub places: Vec<NodeCoordinate>,
}

//! Queries for the receiving server's view of Raft (see `docs/reference/http.md`).

use serde::{Deserialize, Serialize};

use super::describe;

/// A query for Raft's state. The receiving server answers immediately, without contacting the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Returns the leader's address, if known.
    Leader,
    /// Returns the addresses of all peers.
    Peers,
}

describe! {
    Request;
    "status.leader": Self::Leader =>
        kind: AnyServer, need: Nothing, objects: [], path: at("status/leader", "");
    "status.peers": Self::Peers =>
        kind: AnyServer, need: Nothing, objects: [], path: at("status/peers", "");
}

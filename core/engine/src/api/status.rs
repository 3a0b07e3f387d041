//! Queries for the receiving server's view of Raft (see "Status" in `http-api.txt`).

use serde::{Deserialize, Serialize};

/// A query for Raft's state. The receiving server answers immediately, without contacting the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Returns the leader's address, if known.
    Leader,
    /// Returns the addresses of all peers.
    Peers,
}

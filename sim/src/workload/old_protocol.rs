//! Pins all agents of a datacenter to one protocol version, which may be older than in the other datacenters.
//!
//! This affects token replication. Unless both the primary and the secondary datacenter support protocol 10, the
//! secondary must fetch the full list of tokens. The [access control](super::access) workloads and their checker verify
//! that replicated tokens have the right permissions, and that revoked tokens stop working.

use lictor_core::config::Config;
use lictor_core::protocol::Protocol;
use serde::{Deserialize, Serialize};

use super::{Kind, Workload, json, read};
use crate::kernel::rng::RngExt as _;

pub(super) const KIND: Kind = Kind {
    key: "old_protocol",
    draw: |rng, _| json(&OldProtocol { version: rng.pick(&[Protocol::V9, Protocol::V9, Protocol::V10]).0 }),
    build: |_, settings| match read::<OldProtocol>(settings)? {
        workload if (Protocol::V7..=Protocol::NEWEST).contains(&Protocol(workload.version)) => Ok(Box::new(workload)),
        _ => Err(format!("`version` must be from {} to {}", Protocol::V7, Protocol::NEWEST)),
    },
};

#[derive(Debug, Serialize, Deserialize)]
struct OldProtocol {
    /// The newest protocol version that the agents support.
    version: u16,
}

impl Workload for OldProtocol {
    fn name(&self) -> &'static str {
        "old_protocol"
    }

    fn configure(&self, _: usize, config: &mut Config) {
        config.protocol = Protocol(self.version);
    }
}

//! Runs all agents of a datacenter with the same protocol version. That version may be older than the version of the
//! other datacenters.
//!
//! If either datacenter does not support protocol 10, the secondary replicates tokens by listing them all. The [access
//! control](super::access) workloads and their checker verify the permissions of the replicated tokens. They also
//! verify that revoked tokens stop working.

use lictor_core::config::Config;
use lictor_core::protocol::Protocol;
use serde::{Deserialize, Serialize};

use super::{Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::kernel::World;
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

    fn begin(&mut self, _: &mut World) -> CheckOutcome {
        Ok(())
    }
}

//! Pins all agents of a datacenter to one protocol version, which may be older than in the other datacenters.

use lictor_core::config::Config;
use lictor_core::protocol::Protocol;
use serde::{Deserialize, Serialize};

use super::upgrade::runnable_protocol;
use super::{Kind, Workload, json, read};

pub(super) const KIND: Kind = Kind {
    key: "old_protocol",
    draw: |_, _| json(&OldProtocol { version: Protocol::FLOOR }),
    build: |_, settings| {
        let version = runnable_protocol("version", read::<OldProtocol>(settings)?.version)?;
        Ok(Box::new(OldProtocol { version }))
    },
};

#[derive(Debug, Serialize, Deserialize)]
struct OldProtocol {
    /// The newest protocol version that the agents support.
    version: Protocol,
}

impl Workload for OldProtocol {
    fn name(&self) -> &'static str {
        "old_protocol"
    }

    fn configure(&self, _: usize, config: &mut Config) {
        config.protocol = self.version;
    }
}

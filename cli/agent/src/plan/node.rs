//! Validates a node's identity, and decides whether the node leaves the cluster when it stops.

use std::time::Duration;

use super::role::{self, Role};
use super::validate;
use crate::settings::PartialConfig;

/// The node's basic settings, after validation. The rest of the agent's configuration depends on them.
pub(super) struct Node {
    pub(super) name: String,
    pub(super) datacenter: String,
    pub(super) role: Role,
    pub(super) log_level: String,
    pub(super) raft_multiplier: u32,
}

impl Node {
    pub(super) fn of(config: &PartialConfig, warnings: &mut Vec<String>) -> Result<Self, String> {
        role::check_data_dir(config)?;
        validate::encryption_key(config.encrypt.as_deref())?;
        let has_fast_timing = config.dev == Some(true) && config.raft_multiplier.is_none();
        Ok(Self {
            name: config.node_name.clone().filter(|name| !name.is_empty()).unwrap_or_else(host_name),
            datacenter: validate::datacenter(&config.datacenter()?)?,
            role: Role::of(config, warnings)?,
            log_level: config.log_level()?,
            raft_multiplier: if has_fast_timing { 1 } else { config.raft_multiplier()? },
        })
    }
}

/// The signals that make the agent leave the cluster before it stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Leaving {
    pub(crate) on_interrupt: bool,
    pub(crate) on_terminate: bool,
    /// How long the agent keeps serving requests after it has left the cluster.
    pub(crate) drain: Duration,
}

impl Leaving {
    pub(super) fn of(config: &PartialConfig, is_server: bool) -> Result<Self, String> {
        Ok(Self {
            on_interrupt: !config.skip_leave_on_interrupt.unwrap_or(is_server),
            on_terminate: config.leave_on_terminate.unwrap_or(!is_server),
            drain: config.leave_drain_time()?,
        })
    }
}

pub(super) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

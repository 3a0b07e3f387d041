//! Decides which agent must handle a request.

use crate::api::{Consistency, Kind, Request};
use crate::config::Config;

/// The agent on which a request runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// The agent that received the request. This agent answers from its local state.
    Here,
    /// Any server of the datacenter.
    AnyServer,
    /// The leader.
    Leader,
}

impl Target {
    /// Returns where a request must be handled: on this agent, on any server, or on the leader. `config` is this
    /// agent's configuration.
    pub(crate) fn of(config: &Config, request: &Request) -> Self {
        match request.kind() {
            Kind::Fire if !config.server && config.acl.is_on() => Self::AnyServer,
            Kind::Datacenters if !config.server => Self::AnyServer,
            Kind::LocalRead | Kind::LocalWrite | Kind::Fire | Kind::Datacenters => Self::Here,
            Kind::AnyServer | Kind::KeyChange => Self::AnyServer,
            Kind::Read(_, read) if read.consistency == Consistency::Stale => Self::AnyServer,
            Kind::Read(..) | Kind::Renewal | Kind::Write | Kind::Operate | Kind::Inspect => Self::Leader,
        }
    }
}

//! Queries for health checks, and the standard check statuses (see `docs/reference/http.md`).

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::catalog::{Check, Filter, Node, Service};
use super::{Error, ReadOptions, describe};

/// The status of a check that succeeded.
pub const PASSING: &str = "passing";
/// The status of a check that found a problem but did not fail.
pub const WARNING: &str = "warning";
/// The status of a check that failed.
pub const CRITICAL: &str = "critical";
/// The status of a check without a result.
pub const UNKNOWN: &str = "unknown";

/// The type of a check that follows a session in Consul. Lictor refuses such a check.
pub const SESSION_CHECK: &str = "session";

/// The value that matches all states in [`Request::State`].
pub const ANY: &str = "any";

/// The ID of the `serfHealth` check. This check shows whether gossip considers a node's agent alive. Only the leader
/// registers it.
pub const SERF_CHECK_ID: &str = "serfHealth";
/// The name of the `serfHealth` check.
pub const SERF_CHECK_NAME: &str = "Serf Health Status";
/// The output of the `serfHealth` check while the agent is reachable.
pub const SERF_ALIVE: &str = "Agent alive and reachable";
/// The output of the `serfHealth` check after the agent has failed.
pub const SERF_FAILED: &str = "Agent not live or unreachable";

/// The name of the built-in service that every server provides.
pub const SERVER_SERVICE: &str = "consul";

/// Returns the error for a check whose ID is in use by the service `owner`, or by the node if `owner` is empty. The text
/// omits the service's ID, because a token that may write the node need not be able to read the service.
pub(crate) fn id_in_use(check: &str, owner: &str) -> Error {
    let owner = if owner.is_empty() { "the node" } else { "another service" };
    Error::BadDefinition(format!(
        "check {check:?} already belongs to {owner}: use another check ID, or deregister that check first"
    ))
}

/// A query for health checks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Lists the checks of a node.
    Node {
        /// The node's name.
        name: String,
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
    /// Lists the checks of all instances of a service.
    Checks {
        /// The service's name.
        service: String,
        /// The filter and sort order.
        filter: Filter,
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
    /// Lists the instances of a service, each with its node, its own checks and the node's checks.
    Service {
        /// The service's name.
        name: String,
        /// Selects the instances that have this tag, ignoring case (`?tag=`).
        tag: Option<String>,
        /// Whether to list an instance only if all its service checks and node checks pass (`?passing`).
        passing: bool,
        /// The filter and sort order.
        filter: Filter,
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
    /// Lists the checks that are in the given state.
    State {
        /// The state to match, or `any` for all states.
        state: String,
        /// The filter and sort order.
        filter: Filter,
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
}

describe! {
    Request;
    "health.node": Self::Node { name, read } =>
        kind: Read(Table, read), need: Token, objects: [], path: at("health/node/", name);
    "health.checks": Self::Checks { read, .. } =>
        kind: Read(Table, read), need: Token, objects: [];
    "health.service": Self::Service { name, read, .. } =>
        kind: Read(Table, read), need: Token, objects: [], path: at("health/service/", name);
    "health.state": Self::State { state, read, .. } =>
        kind: Read(Table, read), need: Token, objects: [], path: at("health/state/", state);
}

/// A service instance with its node, its own checks and the node's checks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// The node of the instance.
    pub node: Arc<Node>,
    /// The instance itself.
    pub service: Arc<Service>,
    /// The checks of the node and of the instance, sorted by ID.
    pub checks: Vec<Arc<Check>>,
}

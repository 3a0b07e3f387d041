//! The settings and names on which the workloads of access control and their checker agree.

use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use crate::plan::{ACCESS_KEY, Plan};

/// The name of the tenant's service, and part of the names of its other objects.
pub(crate) const TENANT: &str = "payroll";

/// The prefix of the nodes that belong to no agent.
pub(crate) const EXTERNAL: &str = "ext-";

/// The settings of access control. All datacenters of a plan have the same.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AccessPlan {
    /// `acl.token_ttl`.
    pub token_ttl_ms: u64,
    /// `acl.down_policy`.
    pub down_policy: DownPolicy,
    /// Whether secondary datacenters replicate the tokens.
    pub replicates: bool,
    /// Whether tokens have rules of their own, as in Consul 0.7, instead of policies and identities.
    pub legacy_tokens: bool,
    /// Range of the pause between two calls of the hostile client.
    pub pause_ms: (u64, u64),
}

/// What an agent does with a token that no server can resolve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum DownPolicy {
    /// Allows everything but the management of tokens.
    Allow,
    /// Allows nothing.
    Deny,
    /// Uses the replica, or else the last answer.
    ExtendCache,
}

impl AccessPlan {
    /// Returns the settings in a plan, if it has access control.
    pub(crate) fn of(plan: &Plan) -> Result<Option<Self>, String> {
        let settings = plan.workloads.get(ACCESS_KEY).filter(|settings| !settings.is_null());
        settings
            .map(|settings| serde_json::from_value(settings.clone()).map_err(|why| format!("`{ACCESS_KEY}`: {why}")))
            .transpose()
    }

    pub(crate) const fn token_ttl(&self) -> Duration {
        Duration::from_millis(self.token_ttl_ms)
    }
}

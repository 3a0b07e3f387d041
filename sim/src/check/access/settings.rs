//! Settings and names shared by the access control workloads and their checker.

use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use crate::world::kernel::plan::{ACCESS_KEY, Plan};

/// The name of the tenant's service, which also appears in the names of the tenant's other objects.
pub(crate) const TENANT: &str = "payroll";

/// The name prefix of external nodes, which have no agent.
pub(crate) const EXTERNAL: &str = "ext-";

/// The access control settings, which must be the same in all datacenters of a plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AccessPlan {
    /// The value of `acl.token_ttl`, in milliseconds.
    pub token_ttl_ms: u64,
    /// The value of `acl.down_policy`.
    pub down_policy: DownPolicy,
    /// Whether secondary datacenters replicate the tokens.
    pub replicates: bool,
    /// Whether tokens contain their rules directly, as in Consul 0.7, instead of using policies and identities.
    pub legacy_tokens: bool,
    /// Minimum and maximum pause between two calls from the hostile client.
    pub pause_ms: (u64, u64),
}

/// How an agent handles a token when no server can resolve it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum DownPolicy {
    /// Allows everything except token management.
    Allow,
    /// Denies all requests.
    Deny,
    /// Uses the local replica's copy of the token. If there is no such copy, uses the cached result of the token's last
    /// lookup.
    ExtendCache,
}

impl AccessPlan {
    /// Returns a plan's access control settings, or `None` if it does not use access control.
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

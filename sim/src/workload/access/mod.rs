//! Access control as an option of a scenario: default deny, and a narrow token for each agent and each service.
//!
//! The other workloads of the plan go on with the management token. The option adds four of its own:
//!
//! | workload | what it does |
//! |---|---|
//! | `issuer` | creates the tokens of agents and services, and creates, changes and revokes those of the hostile client |
//! | `tenant` | owns the objects that the hostile client goes for |
//! | `hostile` | sends every kind of request with narrow, absent, revoked and expired tokens |
//! | `drill` | revokes tokens in the calm cluster, cuts off the primary datacenter, and tries every path |

mod drill;
mod hostile;
mod issuer;
mod tenant;
mod tokens;

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::rng::Rng;

pub(crate) use tenant::is_tenants;
use tokens::Holder;
pub(crate) use tokens::service_token;

use super::{Workload, json, resolvers};
pub use crate::check::access::{AccessPlan, DownPolicy};
use crate::check::access::{EXTERNAL, TENANT};
use crate::kernel::World;
use crate::kernel::rng::RngExt as _;
use crate::plan::Plan;

/// Key of the option's settings among the workloads of a plan.
pub const KEY: &str = crate::plan::ACCESS_KEY;

/// Least size of a piece of a snapshot and of an append message. Tokens make the store too large for smaller ones.
const LEAST_PIECE_BYTES: usize = 2_000;

/// Interval of anti-entropy in plans with several datacenters.
const SYNC_MS: u64 = 5_000;

/// Switches access control on in all datacenters of a plan.
pub(crate) fn add(rng: &mut Rng, plan: &mut Plan) {
    use DownPolicy::{Allow, Deny, ExtendCache};

    // A long run has as many hostile calls as a short one.
    let pause = *rng.pick(&[20, 50, 100]) * plan.fault_ms.div_ceil(60_000);
    let settings = json(&AccessPlan {
        token_ttl_ms: *rng.pick(&[500, 2_000, 5_000]),
        down_policy: *rng.pick(&[Allow, Deny, Deny, ExtendCache, ExtendCache, ExtendCache]),
        replicates: !rng.one_in(3) || plan.has(super::login::KEY),
        // The earlier release knows no policies.
        legacy_tokens: rng.one_in(5) || plan.has("upgrade"),
        pause_ms: (pause / 4, pause),
    });
    // No datacenter can recover before the primary one, so the faults of all end together.
    let others = plan.wan.iter().flat_map(|wan| &wan.others);
    let fault_ms = others.map(|other| other.fault_ms).fold(plan.fault_ms, u64::max);
    // Services must reach the catalogs of secondary datacenters, too. The nodes of resolvers have no agents.
    let syncs = plan.wan.is_some() && !plan.has(resolvers::KIND.key);
    let switch_on = |plan: &mut Plan| {
        plan.workloads.insert(KEY.to_owned(), settings.clone());
        plan.fault_ms = fault_ms;
        if let Some(pool) = plan.pool.as_mut().filter(|_| syncs) {
            pool.sync_ms = SYNC_MS;
        }
        if let Some(snapshots) = &mut plan.snapshots {
            snapshots.piece_bytes = snapshots.piece_bytes.max(LEAST_PIECE_BYTES);
        }
        if let Some(limits) = &mut plan.limits {
            limits.append_bytes = limits.append_bytes.max(LEAST_PIECE_BYTES);
            limits.inflight_bytes = limits.inflight_bytes.max(LEAST_PIECE_BYTES);
        }
    };
    switch_on(plan);
    plan.wan.iter_mut().flat_map(|wan| &mut wan.others).for_each(switch_on);
}

/// Builds the workloads of the option. The drill is last, as it begins when all others are content.
pub(super) fn workloads(plan: &AccessPlan) -> [Box<dyn Workload>; 4] {
    [
        Box::new(issuer::Issuer::new(plan.clone())),
        Box::new(tenant::Tenant::new()),
        Box::new(hostile::Hostile::new(plan.clone())),
        Box::new(drill::Drill::new(plan.clone())),
    ]
}

/// What the workloads of all datacenters tell each other.
#[derive(Debug, Default)]
pub(crate) struct Board {
    /// The tokens that the issuer keeps in existence, by name.
    wanted: BTreeMap<String, Holder>,
    /// The names of the tokens that the issuer must delete.
    revoked: BTreeSet<String>,
    /// The number of short-lived tokens that the issuer has tried to create.
    short_lived: u64,
    /// The datacenters that have converged and wait for their drill.
    pub(crate) converged: BTreeSet<usize>,
    /// Whether all datacenters have converged and see each other.
    pub(crate) is_calm: bool,
    /// The datacenters that a drill has cut off from the primary one.
    pub(crate) isolated: BTreeSet<usize>,
}

/// Returns the leader's store, from which the workloads learn which objects exist.
fn leader_store(world: &World) -> Option<&lictor_core::store::Store> {
    world.agent(world.leader()?).map(lictor_core::agent::Agent::store)
}

fn any_host(world: &World, rng: &mut Rng) -> usize {
    rng.below(world.host_count() as u64) as usize
}

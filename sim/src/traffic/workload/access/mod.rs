//! Adds access control to any scenario, with a default policy of deny and a narrowly scoped token for each agent and
//! each service.
//!
//! The plan's other workloads use the management token. Access control adds five more workloads:
//!
//! | workload | what it does |
//! |---|---|
//! | `issuer` | creates the tokens of agents and services, and creates, changes and revokes those of the hostile client |
//! | `tenant` | owns the objects that the hostile client targets |
//! | `hostile` | sends every kind of request with narrowly scoped, missing, revoked and expired tokens |
//! | `routers` | watches all checks and the list of services through a client agent, with a token that hides some |
//! | `drill` | after the faults, revokes tokens, partitions the primary datacenter, and tests every authorization path |

mod drill;
mod hostile;
mod issuer;
mod replication;
mod routers;
mod tenant;
mod tokens;

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::rng::Rng;

use tokens::Holder;
pub(crate) use tokens::service_token;

use super::client::Clients;
use super::{Workload, json, resolvers};
pub use crate::check::access::{AccessPlan, DownPolicy};
use crate::check::access::{EXTERNAL, TENANT};

use crate::world::kernel::World;
use crate::world::kernel::plan::Plan;
use crate::world::kernel::rng::RngExt as _;

/// The key of the access control settings in a plan's workloads.
pub const KEY: &str = crate::world::kernel::plan::ACCESS_KEY;

/// The lowest size limit for snapshot chunks and append messages in a plan with access control. ACL tokens make the
/// store too large to replicate in smaller messages.
const MIN_CHUNK_BYTES: usize = 2_000;

/// The anti-entropy interval in plans with several datacenters.
const SYNC_MS: u64 = 5_000;

/// Enables access control in all datacenters of a plan.
pub(crate) fn add(rng: &mut Rng, plan: &mut Plan) {
    use DownPolicy::{Allow, Deny, ExtendCache};

    // Scale the pause, so that a long run has as many hostile calls as a short one.
    let pause = *rng.pick(&[20, 50, 100]) * plan.fault_ms.div_ceil(60_000);
    let settings = json(&AccessPlan {
        token_ttl_ms: *rng.pick(&[500, 2_000, 5_000]),
        down_policy: *rng.pick(&[Allow, Deny, Deny, ExtendCache, ExtendCache, ExtendCache]),
        replicates: !rng.one_in(3) || plan.has(super::login::KEY),
        legacy_tokens: rng.one_in(5),
        pause_ms: (pause / 4, pause),
    });
    // No datacenter can recover before the primary, so the faults end at the same time in all datacenters.
    let others = plan.wan.iter().flat_map(|wan| &wan.others);
    let fault_ms = others.map(|other| other.fault_ms).fold(plan.fault_ms, u64::max);
    // Services must also reach the catalogs of secondary datacenters. The `resolvers` workload is excluded, because its
    // nodes have no agents.
    let syncs = plan.wan.is_some() && !plan.has(resolvers::KIND.key);
    let switch_on = |plan: &mut Plan| {
        plan.workloads.insert(KEY.to_owned(), settings.clone());
        plan.fault_ms = fault_ms;
        if let Some(pool) = plan.pool.as_mut().filter(|_| syncs) {
            pool.sync_ms = SYNC_MS;
        }
        if let Some(snapshots) = &mut plan.snapshots {
            snapshots.piece_bytes = snapshots.piece_bytes.max(MIN_CHUNK_BYTES);
        }
        if let Some(limits) = &mut plan.limits {
            limits.append_bytes = limits.append_bytes.max(MIN_CHUNK_BYTES);
            limits.inflight_bytes = limits.inflight_bytes.max(MIN_CHUNK_BYTES);
        }
    };
    switch_on(plan);
    plan.wan.iter_mut().flat_map(|wan| &mut wan.others).for_each(switch_on);
}

/// Builds the access control workloads. `Drill`, a scripted test of token revocation, must come last because it starts
/// only after all other workloads have converged.
pub(super) fn workloads(plan: &AccessPlan) -> [Box<dyn Workload>; 5] {
    let slowed =
        |factor: u64| (plan.pause_ms.0.saturating_mul(factor).max(1), plan.pause_ms.1.saturating_mul(factor).max(1));
    [
        Clients::boxed(issuer::Issuer::new(plan.clone()), 1, slowed(20)),
        Clients::boxed(tenant::Tenant, 3, (60, 300)),
        Clients::boxed(hostile::Hostile::new(plan.clone()), hostile::CLIENTS, slowed(hostile::CLIENTS as u64 / 2 + 2)),
        Clients::boxed(routers::Routers::default(), routers::CLIENTS, (20, 400)),
        Box::new(drill::Drill::new(plan.clone())),
    ]
}

/// Asks the issuer for the token that a service has after this many `rotations`, and revokes the earlier ones. Returns
/// the current secret.
pub(super) fn rotate_service_token(world: &World, service: &'static str, rotations: u32) -> String {
    let name = |number: u32| format!("{service} {number} of datacenter {}", world.datacenter_number());
    let mut board = world.record.shared.lock::<Board>();
    for earlier in (0..rotations).map(name) {
        board.wanted.remove(&earlier);
        board.revoked.insert(earlier);
    }
    board.wanted.insert(name(rotations), Holder::Service(service));
    tokens::secret(&name(rotations))
}

/// The state that the access control workloads of all datacenters share.
#[derive(Debug, Default)]
pub(crate) struct Board {
    /// The tokens that the issuer must keep in existence, keyed by name.
    wanted: BTreeMap<String, Holder>,
    /// The names of the tokens that the issuer must delete.
    revoked: BTreeSet<String>,
    /// The number of short-lived tokens that the issuer has tried to create.
    short_lived: u64,
    /// The datacenters that have converged and are waiting for the scripted token revocation test (`drill.rs`) to
    /// start.
    pub(crate) converged: BTreeSet<usize>,
    /// Whether all datacenters have converged and see each other.
    pub(crate) is_calm: bool,
    /// The datacenters that a scripted test has partitioned from the primary datacenter.
    pub(crate) isolated: BTreeSet<usize>,
}

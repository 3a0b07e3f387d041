//! Workloads: what clients, users and operators do while faults happen. A workload sends calls, sets timers, and judges
//! by what it gets back.
//!
//! Those of [`KINDS`] can be drawn from a seed and stand in a plan under their keys. A program may add others with
//! [`Simulation::workload`](crate::run::Simulation::workload).

pub mod access;
mod acl_records;
pub mod administrator;
mod agent_tokens;
pub mod archives;
mod cache_limits;
mod changes;
mod checks;
pub mod copies;
pub mod exec;
mod expiry;
pub mod filters;
mod history;
mod imports;
pub mod keyring;
pub mod keys;
mod load;
pub mod locks;
pub(crate) mod login;
mod names;
mod old_protocol;
pub mod operator;
mod peers_file;
pub(crate) mod pools;
pub(crate) mod recipes;
pub mod registrations;
pub mod resolvers;
mod rollouts;
mod service_watchers;
mod text;
mod timers;
pub mod tokens;
mod transactions;
pub mod upgrade;
pub mod users;
pub(crate) mod wan_keys;

use lictor_core::rng::Rng;
use serde_json::Value;

pub use crate::kernel::workload::{CheckRunEvent, HostChange, Workload};
use crate::plan::Plan;

/// What the draw of a workload depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cluster {
    /// Number of agents.
    pub(crate) agents: usize,
    pub(crate) election_ms: u64,
    /// Duration of the fault phase.
    pub(crate) fault_ms: u64,
}

/// A workload, or the reason why its settings are invalid.
type Built = Result<Box<dyn Workload>, String>;

/// Kind of a workload that can be drawn and read.
#[derive(Debug)]
pub struct Kind {
    /// Key of its settings in a plan.
    pub key: &'static str,
    /// Draws its settings.
    pub(crate) draw: fn(&mut Rng, Cluster) -> Value,
    /// Builds it with these settings.
    build: fn(&Plan, Value) -> Built,
}

/// All kinds of workloads that can be drawn and read. Clients of the key-value store are part of every plan.
pub const KINDS: [&Kind; 33] = [
    &operator::KIND,
    &registrations::KIND,
    &locks::KIND,
    &exec::KIND,
    &tokens::KIND,
    &copies::KIND,
    &keyring::KIND,
    &wan_keys::KIND,
    &pools::KIND,
    &peers_file::KIND,
    &rollouts::KIND,
    &upgrade::KIND,
    &users::KIND,
    &archives::KIND,
    &imports::KIND,
    &old_protocol::KIND,
    &acl_records::KIND,
    &agent_tokens::KIND,
    &resolvers::KIND,
    &names::KIND,
    &transactions::KIND,
    &service_watchers::KIND,
    &cache_limits::KIND,
    &administrator::KIND,
    &load::KIND,
    &recipes::KIND,
    &filters::KIND,
    &checks::KIND,
    &changes::KIND,
    &text::KIND,
    &login::KIND,
    &history::KIND,
    &expiry::KIND,
];

/// Builds the workloads of a plan.
pub(crate) fn of(plan: &Plan) -> Result<Vec<Box<dyn Workload>>, String> {
    let mut workloads: Vec<Box<dyn Workload>> = vec![Box::new(keys::KeyClients::new(plan))];
    for (key, settings) in plan.workloads.iter().filter(|(key, settings)| *key != access::KEY && !settings.is_null()) {
        let Some(kind) = KINDS.iter().find(|kind| kind.key == key) else {
            let keys: Vec<&str> = KINDS.iter().map(|kind| kind.key).chain([access::KEY]).collect();
            return Err(format!("unknown workload `{key}`: expected one of {}", keys.join(", ")));
        };
        workloads.push((kind.build)(plan, settings.clone()).map_err(|why| format!("`{key}`: {why}"))?);
    }
    workloads.extend(access::AccessPlan::of(plan)?.iter().flat_map(access::workloads));
    // Its drill cuts datacenters off, so it must follow the drill of access control.
    workloads.sort_by_key(|workload| workload.name() == login::KEY);
    Ok(workloads)
}

/// Reads a workload's settings.
fn read<T: serde::de::DeserializeOwned>(settings: Value) -> Result<T, String> {
    serde_json::from_value(settings).map_err(|why| why.to_string())
}

/// Returns a workload's settings as they stand in a plan.
fn json(settings: &impl serde::Serialize) -> Value {
    serde_json::to_value(settings).expect("workload settings should serialize to JSON")
}

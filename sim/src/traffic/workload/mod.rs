//! Workloads simulate the clients, users and operators of a cluster while faults are injected. A workload sends calls,
//! sets timers and checks the responses.
//!
//! The workloads in [`kinds`] can be generated from a seed, and a plan stores their settings under their keys. A
//! program can add other workloads with [`Simulation::workload`](crate::run::Simulation::workload).

pub mod access;
mod acl_records;
pub mod administrator;
mod agent_tokens;
pub mod archives;
mod audit;
mod backups;
pub(crate) mod bootstrap;
pub(crate) mod bystanders;
mod cache_limits;
mod certificates;
mod changes;
mod checks;
pub(crate) mod cleanup;
pub(crate) mod client;
mod components;
pub mod copies;
pub(crate) mod crowd;
pub(crate) mod enrollment;
pub mod exec;
mod existing;
mod expiry;
pub mod filters;
mod fleet;
mod handshakes;
mod history;
mod imports;
pub mod keyring;
pub mod keys;
mod load;
pub mod locks;
pub(crate) mod login;
pub(crate) mod machines;
mod names;
mod old_protocol;
pub mod operator;
mod peers_file;
pub(crate) mod pools;
pub(crate) mod recipes;
mod records;
pub mod registrations;
pub mod resolvers;
mod runaway;
pub(crate) mod scaling;
pub(crate) mod server_names;
mod service_watchers;
mod sessions;
mod steady;
mod text;
mod timers;
pub mod tokens;
mod transactions;
mod transfer;
pub mod upgrade;
pub mod users;
pub(crate) mod wan_keys;

use lictor_core::rng::Rng;
use serde_json::Value;

use crate::world::kernel::plan::Plan;
pub use crate::world::kernel::workload::{CheckRunEvent, HostChange, Workload};

/// The cluster parameters that are used to generate a workload's settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cluster {
    /// The number of agents.
    pub(crate) agents: usize,
    pub(crate) election_ms: u64,
    /// The duration of the fault phase.
    pub(crate) fault_ms: u64,
}

/// A workload, or the reason why its settings are invalid.
type Built = Result<Box<dyn Workload>, String>;

/// A kind of workload whose settings can be generated from a seed or read from a plan.
#[derive(Debug)]
pub struct Kind {
    /// The key of the workload's settings in a plan.
    pub key: &'static str,
    /// Generates random settings for the workload.
    pub(crate) draw: fn(&mut Rng, Cluster) -> Value,
    /// Builds the workload from its settings.
    build: fn(&Plan, Value) -> Built,
}

/// Returns all kinds of workload that a plan can name. The key-value clients are omitted, because every plan has them.
pub fn kinds() -> impl Iterator<Item = &'static Kind> {
    KINDS.iter().copied()
}

/// All kinds of workload. Their order determines which settings a seed draws.
const KINDS: &[&Kind] = &[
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
    &exec::ROLLOUTS,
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
    &backups::KIND,
    &audit::KIND,
    &components::LIMITS,
    &components::STARTUP,
    &certificates::KIND,
    &components::CAUSES,
    &components::KIND,
    &bootstrap::KIND,
    &bystanders::KIND,
    &sessions::KIND,
    &machines::KIND,
    &cleanup::KIND,
    &crowd::KIND,
    &scaling::KIND,
    &server_names::KIND,
    &enrollment::KIND,
    &handshakes::KIND,
    &steady::KIND,
];

/// Builds the workloads of a plan.
pub(crate) fn of(plan: &Plan) -> Result<Vec<Box<dyn Workload>>, String> {
    let mut workloads: Vec<Box<dyn Workload>> = vec![keys::KeyClients::boxed(plan)];
    for key in plan.workload_keys().filter(|key| *key != access::KEY) {
        let settings = &plan.workloads[key];
        // Only one workload can run the agents' commands, so `exec` reads the settings under both keys.
        if key == exec::ROLLOUTS.key && plan.has(exec::KIND.key) {
            continue;
        }
        let Some(kind) = kinds().find(|kind| kind.key == key) else {
            let keys: Vec<&str> = kinds().map(|kind| kind.key).chain([access::KEY]).collect();
            return Err(format!("unknown workload `{key}`: expected one of {}", keys.join(", ")));
        };
        workloads.push((kind.build)(plan, settings.clone()).map_err(|why| format!("`{key}`: {why}"))?);
    }
    workloads.extend(access::AccessPlan::of(plan)?.iter().flat_map(access::workloads));
    workloads.extend(fleet::of(plan));
    workloads.extend(runaway::of(plan));
    // Sort the login workload last: its end-of-run test partitions datacenters, so it must follow the revocation test
    // of access control.
    workloads.sort_by_key(|workload| workload.name() == login::KEY);
    Ok(workloads)
}

/// Deserializes a workload's settings.
fn read<T: serde::de::DeserializeOwned>(settings: Value) -> Result<T, String> {
    serde_json::from_value(settings).map_err(|why| why.to_string())
}

/// Serializes a workload's settings for a plan.
fn json(settings: &impl serde::Serialize) -> Value {
    serde_json::to_value(settings).expect("workload settings should serialize to JSON")
}

//! Checkers, which verify Lictor's guarantees from outside the engine. They do not reuse the engine's logic, and some
//! contain a simple reference implementation.
//!
//! A checker is a type that implements [`Checker`]. `standard` lists the checkers used in every run. Workloads provide
//! additional checkers, and you can add your own with [`Simulation::checker`](crate::run::Simulation::checker).

pub(crate) mod access;
pub(crate) mod bootstrap;
pub(crate) mod budget;
pub(crate) mod bystanders;
pub(crate) mod casualties;
pub(crate) mod catalog;
pub(crate) mod catch_up;
pub(crate) mod causes;
pub(crate) mod changes;
mod deleted_files;
pub(crate) mod disk_space;
pub(crate) mod dns;
pub(crate) mod draining;
pub(crate) mod elections;
pub(crate) mod enrollment;
pub(crate) mod events;
pub(crate) mod exec;
pub(crate) mod expiry;
pub(crate) mod failover;
pub(crate) mod fast_paths;
pub(crate) mod file_updates;
pub(crate) mod filters;
mod floor;
pub(crate) mod gossip;
pub(crate) mod handovers;
pub(crate) mod health_checks;
pub(crate) mod history;
pub(crate) mod identity;
pub(crate) mod invariants;
pub(crate) mod keyring;
pub(crate) mod keys;
pub(crate) mod leader_timers;
pub(crate) mod leases;
pub(crate) mod limits;
pub(crate) mod linear;
pub(crate) mod locks;
pub(crate) mod login;
pub(crate) mod memory;
pub(crate) mod names;
pub(crate) mod needless_failures;
mod outsiders;
pub(crate) mod paging;
pub(crate) mod power_cuts;
pub(crate) mod promises;
pub(crate) mod propagation;
pub(crate) mod registry;
pub(crate) mod relay;
pub(crate) mod replies;
pub(crate) mod reply_budget;
pub(crate) mod restores;
pub(crate) mod scaling;
pub(crate) mod server_names;
pub(crate) mod session_log;
pub(crate) mod session_queries;
pub(crate) mod slow_links;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(crate) mod stores;
mod sync_recovery;
pub(crate) mod visibility;
pub(crate) mod wakes;
pub(crate) mod watch;
pub(crate) mod window;

use lictor_core::io::Input;
use lictor_core::rpc::Envelope;

pub use crate::world::kernel::checker::{CheckOutcome, Checker};
pub(crate) use crate::world::kernel::ensure;
pub(crate) use crate::world::kernel::oracle::{lock, model, raft, session};
use crate::world::kernel::plan::Plan;

/// The longest latency at which the rules about health apply. Only a hand-written plan has a slower network.
const LAN_LATENCY_US: u64 = 50_000;

/// Returns the message from another agent that an input carries.
fn envelope_in(input: &Input) -> Option<&Envelope> {
    match input {
        Input::Packet(packet) => Some(packet.envelope()),
        _ => None,
    }
}

/// Returns whether a plan can have services or sessions whose health depends on gossip in a LAN.
fn judges_health(plan: &Plan) -> bool {
    let Some(pool) = &plan.pool else { return false };
    let has_more_than_keys = pool.services > 0
        || plan.workload_keys().any(|key| !["cleanup", "scaling", "server_names"].contains(&key.as_str()))
        || crate::world::fault::fleet::is_planned(plan);
    has_more_than_keys && plan.longest_latency().as_micros() <= u128::from(LAN_LATENCY_US)
}

/// Returns the checkers used in every run. The [kernel](crate::world::kernel) checks raft's safety properties before
/// these checkers run.
pub(crate) fn standard(plan: &Plan) -> Vec<Box<dyn Checker>> {
    let mut checkers: Vec<Box<dyn Checker>> = vec![
        Box::new(stores::Stores::default()),
        Box::new(power_cuts::PowerCuts::new(plan)),
        Box::new(deleted_files::DeletedFiles),
        Box::new(promises::Promises::default()),
        Box::new(session_log::SessionLog::default()),
        Box::new(locks::Locks::default()),
        Box::new(elections::Elections),
        Box::new(handovers::Handovers::default()),
        Box::new(leases::Leases::default()),
        Box::new(fast_paths::FastPaths::new(plan)),
        Box::new(keys::Keys::new(plan)),
        Box::new(session_queries::SessionQueries::default()),
        Box::new(wakes::Wakes::default()),
        Box::new(invariants::Invariants::default()),
        Box::new(gossip::Pool),
        Box::new(catalog::Catalog::default()),
        Box::new(window::Progress::default()),
        Box::new(dns::Dns::default()),
        Box::new(filters::Filters::default()),
        Box::new(filters::copies::Copies),
        Box::new(names::Discovery::default()),
        Box::new(propagation::Propagation::new(plan)),
        Box::new(visibility::Visibility::default()),
        Box::new(sync_recovery::SyncRecovery::default()),
        Box::new(relay::Relay::new(plan)),
        Box::new(budget::Budget::new(plan)),
        Box::new(needless_failures::NeedlessFailures),
        Box::new(failover::Failover::default()),
        Box::new(slow_links::SlowLinks::default()),
        Box::new(identity::Identity),
        Box::new(floor::Floor),
        Box::new(scaling::Scaling::default()),
        Box::new(expiry::Expiry::default()),
        Box::new(paging::Paging),
        Box::new(replies::Replies::default()),
        Box::new(history::KeyHistory),
        Box::new(leader_timers::LeaderTimers::default()),
        Box::new(gossip::protocol::Protocol::default()),
        Box::new(events::once::EventsOnce::default()),
    ];
    if plan.faults.iter().any(|fault| fault.fault.plan_key() == "outsider") {
        checkers.push(Box::new(outsiders::Outsiders));
    }
    if judges_health(plan) || plan.has("bystanders") {
        checkers.push(Box::new(bystanders::Bystanders::default()));
    }
    if judges_health(plan) {
        checkers.push(Box::new(casualties::Casualties::default()));
    }
    checkers
}

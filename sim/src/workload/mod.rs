//! Workloads: what clients, users and operators do while faults happen. A workload sends calls, sets timers, and judges
//! by what it gets back.
//!
//! Those of [`KINDS`] can be drawn from a seed and stand in a plan under their keys. A program may add others with
//! [`Simulation::workload`](crate::run::Simulation::workload).

pub mod access;
pub mod administrator;
pub mod archives;
pub mod copies;
pub mod exec;
pub mod keyring;
pub mod keys;
mod load;
pub mod locks;
pub mod operator;
pub mod registrations;
pub mod resolvers;
mod timers;
pub mod tokens;
pub mod upgrade;
pub mod users;

use std::fmt;

use lictor_core::config::Config;
use lictor_core::exec::child::Action;
use lictor_core::id::CallId;
use lictor_core::io::Notice;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde_json::Value;

use crate::check::{CheckOutcome, Checker};
use crate::kernel::{Answer, OpenCall, World};
use crate::plan::Plan;
use crate::stats::Counts;

/// Clients, users or operators of a cluster.
///
/// A workload is absent from the world while one of its functions runs. How its calls end, it learns later, by
/// [`handle_answer`](Self::handle_answer).
pub trait Workload: fmt::Debug + Send {
    /// Returns its name in the event log.
    fn name(&self) -> &'static str;

    /// Changes the configuration of an agent before the run.
    fn configure(&self, _host: usize, _config: &mut Config) {}

    /// Returns the checkers that it brings along.
    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        Vec::new()
    }

    /// Begins, after all hosts have started.
    ///
    /// # Errors
    /// All functions return an error with a sentence if they find a violation.
    fn begin(&mut self, world: &mut World) -> CheckOutcome;

    /// Handles a timer that it has set.
    fn handle_timer(&mut self, _world: &mut World, _timer: u64) -> CheckOutcome {
        Ok(())
    }

    /// Handles the end of a call that it has sent.
    fn handle_answer(&mut self, _world: &mut World, _id: CallId, _call: OpenCall, _answer: Answer) -> CheckOutcome {
        Ok(())
    }

    /// Handles a change of a host.
    fn handle_host(&mut self, _world: &mut World, _host: usize, _change: HostChange) -> CheckOutcome {
        Ok(())
    }

    /// Handles an agent's request for a command that it runs.
    fn handle_child(&mut self, _world: &mut World, _host: usize, _action: &Action) -> CheckOutcome {
        Ok(())
    }

    /// Handles what an agent reports to its operator.
    fn handle_notice(&mut self, _world: &mut World, _host: usize, _notice: &Notice) -> CheckOutcome {
        Ok(())
    }

    /// Handles the end of all faults. Clients go on for a while.
    fn handle_heal(&mut self, _world: &mut World) -> CheckOutcome {
        Ok(())
    }

    /// Stops all clients for good.
    fn stop(&mut self, _world: &mut World) -> CheckOutcome {
        Ok(())
    }

    /// Returns the time after [`stop`](Self::stop) in which the store may still change because of it.
    fn time_to_finish(&self, _world: &World) -> Duration {
        Duration::ZERO
    }

    /// Checks that the cluster has come to the state that it must reach in the end. It has
    /// [a while](Self::time_to_converge) for that.
    fn check_convergence(&mut self, _world: &mut World) -> CheckOutcome {
        Ok(())
    }

    /// Returns the time after the last write by which [`check_convergence`](Self::check_convergence) must succeed.
    fn time_to_converge(&self, _world: &World) -> Duration {
        Duration::ZERO
    }

    /// Checks after the end what must not have happened at all.
    fn check_end(&mut self, _world: &mut World) -> CheckOutcome {
        Ok(())
    }

    /// Returns counts of what it did, each group with its title in summaries.
    fn counts(&self) -> Vec<(&'static str, Counts)> {
        Vec::new()
    }
}

/// Change of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostChange {
    /// Its agent has started.
    Started,
    /// Its agent has stopped.
    Stopped,
    /// It has an empty disk.
    Wiped,
}

/// What the draw of a workload depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cluster {
    /// Number of agents.
    pub(crate) agents: usize,
    pub(crate) election_ms: u64,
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
pub const KINDS: [&Kind; 13] = [
    &operator::KIND,
    &registrations::KIND,
    &locks::KIND,
    &exec::KIND,
    &tokens::KIND,
    &copies::KIND,
    &keyring::KIND,
    &upgrade::KIND,
    &users::KIND,
    &archives::KIND,
    &resolvers::KIND,
    &administrator::KIND,
    &load::KIND,
];

/// Builds the workloads of a plan.
pub(crate) fn of(plan: &Plan) -> Result<Vec<Box<dyn Workload>>, String> {
    let mut workloads: Vec<Box<dyn Workload>> = vec![Box::new(keys::KeyClients::new(plan))];
    for (key, settings) in plan.workloads.iter().filter(|(key, settings)| *key != access::KEY && !settings.is_null()) {
        let Some(kind) = KINDS.iter().find(|kind| kind.key == key) else {
            let keys: Vec<&str> = KINDS.iter().map(|kind| kind.key).chain([access::KEY]).collect();
            return Err(format!("there is no workload `{key}`; there are {}", keys.join(", ")));
        };
        workloads.push((kind.build)(plan, settings.clone()).map_err(|why| format!("`{key}`: {why}"))?);
    }
    workloads.extend(access::AccessPlan::of(plan)?.iter().flat_map(access::workloads));
    Ok(workloads)
}

/// Reads a workload's settings.
fn read<T: serde::de::DeserializeOwned>(settings: Value) -> Result<T, String> {
    serde_json::from_value(settings).map_err(|why| why.to_string())
}

/// Returns a workload's settings as they stand in a plan.
fn json(settings: &impl serde::Serialize) -> Value {
    serde_json::to_value(settings).expect("settings are plain data")
}

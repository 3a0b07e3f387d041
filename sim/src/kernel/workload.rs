//! The interface through which the kernel runs workloads. The workloads themselves are in [`workload`](crate::workload).

use std::fmt;

use lictor_core::config::Config;
use lictor_core::exec::child::Action;
use lictor_core::id::{CallId, CheckRunId};
use lictor_core::io::{CheckResult, CheckRun, Fetch, Notice};
use lictor_core::time::Duration;

use super::{Answer, CheckOutcome, Checker, OpenCall, World};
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

    /// Handles an agent's request to start or cancel a run of a health check. A run that no workload answers times out.
    fn handle_check_run(&mut self, _world: &mut World, _host: usize, _event: CheckRunEvent<'_>) -> CheckOutcome {
        Ok(())
    }

    /// Handles an agent's request to fetch the keys of an auth method. A fetch that no workload answers times out.
    fn handle_fetch(&mut self, _world: &mut World, _host: usize, _fetch: &Fetch) -> CheckOutcome {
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

/// An event in the run of a health check.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum CheckRunEvent<'a> {
    /// The agent asks for a run.
    Started(&'a CheckRun),
    /// The agent is about to receive the result of a run. Only checkers see this event.
    Finished(CheckRunId, &'a CheckResult),
    /// The agent no longer needs the result of a run.
    Cancelled(CheckRunId),
}

//! The interface through which the kernel runs workloads. The workloads themselves are in [`workload`](crate::workload).

use std::fmt;

use lictor_core::config::Config;
use lictor_core::exec::child::Action;
use lictor_core::id::{CallId, CheckRunId};
use lictor_core::io::{CheckResult, CheckRun, Fetch, Handshake, Notice};
use lictor_core::time::Duration;

use super::{Answer, CheckOutcome, Checker, OpenCall, World};
use crate::world::stats::Counts;

/// A source of activity in a simulated cluster, such as clients, users or operators.
///
/// While one of these methods runs, the workload is temporarily removed from the `World`. If the method sends calls to
/// agents, their results arrive later, through [`handle_answer`](Self::handle_answer).
pub trait Workload: fmt::Debug + Send {
    /// Returns the workload's name for the event log.
    fn name(&self) -> &'static str;

    /// Changes the configuration of an agent before the run.
    fn configure(&self, _host: usize, _config: &mut Config) {}

    /// Returns the checkers that this workload adds to the run.
    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        Vec::new()
    }

    /// Prepares the hosts before their first start.
    ///
    /// # Errors
    /// Fails like [`begin`](Self::begin).
    fn prepare(&mut self, _world: &mut World) -> CheckOutcome {
        Ok(())
    }

    /// Starts the workload. The kernel calls this method after all hosts have started.
    ///
    /// # Errors
    /// Every fallible method of this trait returns a description of the violation if it detects one.
    fn begin(&mut self, _world: &mut World) -> CheckOutcome {
        Ok(())
    }

    /// Handles the expiry of a timer that this workload set.
    fn handle_timer(&mut self, _world: &mut World, _timer: u64) -> CheckOutcome {
        Ok(())
    }

    /// Handles the result of a call that this workload sent.
    fn handle_answer(&mut self, _world: &mut World, _id: CallId, _call: OpenCall, _answer: Answer) -> CheckOutcome {
        Ok(())
    }

    /// Handles a change of a host: a start, a stop or a wiped disk.
    fn handle_host(&mut self, _world: &mut World, _host: usize, _change: HostChange) -> CheckOutcome {
        Ok(())
    }

    /// Handles an agent's request to start or control a child process.
    fn handle_child(&mut self, _world: &mut World, _host: usize, _action: &Action) -> CheckOutcome {
        Ok(())
    }

    /// Handles an agent's request to start or cancel a health check run. The run times out if no workload answers it.
    fn handle_check_run(&mut self, _world: &mut World, _host: usize, _event: CheckRunEvent<'_>) -> CheckOutcome {
        Ok(())
    }

    /// Handles an agent's request to fetch the keys of an auth method. The fetch times out if no workload answers it.
    fn handle_fetch(&mut self, _world: &mut World, _host: usize, _fetch: &Fetch) -> CheckOutcome {
        Ok(())
    }

    /// Handles an agent's request for a trial TLS handshake. The handshake never ends if no workload answers it.
    fn handle_handshake(&mut self, _world: &mut World, _host: usize, _handshake: Handshake) -> CheckOutcome {
        Ok(())
    }

    /// Handles a notice, which is a message from an agent to its operator.
    fn handle_notice(&mut self, _world: &mut World, _host: usize, _notice: &Notice) -> CheckOutcome {
        Ok(())
    }

    /// Handles the end of all faults. Clients keep running for a while afterwards.
    fn handle_heal(&mut self, _world: &mut World) -> CheckOutcome {
        Ok(())
    }

    /// Stops all of the workload's clients permanently.
    fn stop(&mut self, _world: &mut World) -> CheckOutcome {
        Ok(())
    }

    /// Returns how long this workload may keep changing the store after [`stop`](Self::stop).
    fn time_to_finish(&self, _world: &World) -> Duration {
        Duration::ZERO
    }

    /// Checks that the cluster has reached the expected final state. The kernel retries the check until [its
    /// deadline](Self::time_to_converge).
    fn check_convergence(&mut self, _world: &mut World) -> CheckOutcome {
        Ok(())
    }

    /// Returns the time limit for [`check_convergence`](Self::check_convergence) to succeed, measured from the last
    /// write.
    fn time_to_converge(&self, _world: &World) -> Duration {
        Duration::ZERO
    }

    /// Checks the workload's safety properties after the run has ended.
    fn check_end(&mut self, _world: &mut World) -> CheckOutcome {
        Ok(())
    }

    /// Returns the workload's counters in groups. Each group has a title, which is shown in summaries.
    fn counts(&self) -> Vec<(&'static str, Counts)> {
        Vec::new()
    }
}

/// A change in the state of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostChange {
    /// The host's agent has started.
    Started,
    /// The host's agent has stopped.
    Stopped,
    /// The host's disk has been wiped.
    Wiped,
}

/// An event in the run of a health check.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum CheckRunEvent<'a> {
    /// The agent asks its driver to run the health check.
    Started(&'a CheckRun),
    /// The agent is about to receive the result of a health check run. This event goes only to the simulator's
    /// checkers.
    Finished(CheckRunId, &'a CheckResult),
    /// The agent no longer needs the result of a run.
    Cancelled(CheckRunId),
}

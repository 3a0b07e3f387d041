//! The interface through which the kernel runs checkers. The checkers themselves are in [`check`](crate::check).

use std::fmt;
use std::net::SocketAddr;

use lictor_core::api::Request;
use lictor_core::id::CallId;
use lictor_core::io::{Input, Notice};
use lictor_core::rpc::Envelope;
use lictor_core::time::Duration;

use super::workload::CheckRunEvent;
use super::{Answer, OpenCall, World};

/// The result of a check: `Ok`, or a description of the violation.
pub type CheckOutcome = Result<(), String>;

/// An observer that verifies properties of a run from outside the engine. While a checker's method runs, the checker is
/// temporarily removed from the `World`.
pub trait Checker: fmt::Debug + Send {
    /// Returns the checker's name for reports. The default is the name of its type.
    fn name(&self) -> &'static str {
        std::any::type_name::<Self>().rsplit("::").next().unwrap_or_default()
    }

    /// Inspects an agent after it has started.
    ///
    /// # Errors
    /// Like all checker methods, returns a description of the violation if it finds one.
    fn handle_start(&mut self, _world: &mut World, _host: usize) -> CheckOutcome {
        Ok(())
    }

    /// Inspects the inputs that an agent is about to handle in one step.
    fn handle_inputs(&mut self, _world: &mut World, _host: usize, _inputs: &[Input]) -> CheckOutcome {
        Ok(())
    }

    /// Inspects an agent after a step, before any of its outputs take effect.
    fn handle_step(&mut self, _world: &mut World, _host: usize) -> CheckOutcome {
        Ok(())
    }

    /// Inspects an agent after the simulator has processed the agent's outputs.
    fn handle_outputs(&mut self, _world: &mut World, _host: usize) -> CheckOutcome {
        Ok(())
    }

    /// Inspects a message that a server sends.
    fn handle_message(&mut self, _world: &mut World, _server: usize, _envelope: &Envelope) -> CheckOutcome {
        Ok(())
    }

    /// Inspects a packet that an agent sends to its LAN pool.
    fn handle_gossip(
        &mut self,
        _world: &mut World,
        _host: usize,
        _to: SocketAddr,
        _bytes: &[u8],
        _is_stream: bool,
    ) -> CheckOutcome {
        Ok(())
    }

    /// Inspects the start, result or cancellation of a health check run.
    fn handle_check_run(&mut self, _world: &mut World, _host: usize, _event: CheckRunEvent<'_>) -> CheckOutcome {
        Ok(())
    }

    /// Inspects a notice that an agent reports to its operator.
    fn handle_notice(&mut self, _world: &mut World, _host: usize, _notice: &Notice) -> CheckOutcome {
        Ok(())
    }

    /// Inspects a call when it reaches an agent. Calls that the published view answers never reach the agent.
    fn handle_call(&mut self, _world: &mut World, _id: CallId, _call: &OpenCall) -> CheckOutcome {
        Ok(())
    }

    /// Inspects a client's request when it reaches an agent. Unlike `handle_call`, this includes the requests whose
    /// clients have given up while the agent was stalled. They still take effect.
    fn handle_request(&mut self, _world: &mut World, _host: usize, _request: &Request) -> CheckOutcome {
        Ok(())
    }

    /// Inspects a call's outcome before the client receives it.
    fn handle_answer(&mut self, _world: &mut World, _id: CallId, _call: &OpenCall, _answer: &Answer) -> CheckOutcome {
        Ok(())
    }

    /// Inspects the cluster periodically after all faults have ended.
    fn check_calm(&mut self, _world: &mut World) -> CheckOutcome {
        Ok(())
    }

    /// Checks that the cluster has reached its required final state. The check is retried until the [time
    /// limit](Self::time_to_converge) expires.
    fn check_convergence(&mut self, _world: &mut World) -> CheckOutcome {
        Ok(())
    }

    /// Returns the time limit for [`check_convergence`](Self::check_convergence) to succeed, measured from the last
    /// write.
    fn time_to_converge(&self, _world: &World) -> Duration {
        Duration::ZERO
    }

    /// Runs the checks that need the complete run.
    fn check_end(&mut self, _world: &mut World) -> CheckOutcome {
        Ok(())
    }
}

/// Checks a condition. If the condition is false, returns from the enclosing function with a formatted error message.
#[macro_export]
macro_rules! ensure {
    ($holds:expr, $($sentence:tt)+) => {
        if !$holds {
            return Err(format!($($sentence)+));
        }
    };
}
pub(crate) use ensure;

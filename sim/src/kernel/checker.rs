//! The interface through which the kernel runs checkers. The checkers themselves are in [`check`](crate::check).

use std::fmt;

use lictor_core::id::CallId;
use lictor_core::io::Notice;
use lictor_core::rpc::Envelope;
use lictor_core::time::Duration;

use super::workload::CheckRunEvent;
use super::{Answer, OpenCall, World};

/// Result of a check: nothing, or a sentence about the violation.
pub type CheckOutcome = Result<(), String>;

/// Watches a run from outside. A checker is absent from the world while one of its functions runs.
pub trait Checker: fmt::Debug + Send {
    /// Returns the checker's name for reports: that of its type.
    fn name(&self) -> &'static str {
        std::any::type_name::<Self>().rsplit("::").next().unwrap_or_default()
    }

    /// Looks at an agent after its start.
    ///
    /// # Errors
    /// All functions return an error with a sentence if they find a violation.
    fn handle_start(&mut self, _world: &mut World, _host: usize) -> CheckOutcome {
        Ok(())
    }

    /// Looks at an agent after a step, before anything that it decided takes effect.
    fn handle_step(&mut self, _world: &mut World, _host: usize) -> CheckOutcome {
        Ok(())
    }

    /// Looks at an agent after what it decided was carried out.
    fn handle_outputs(&mut self, _world: &mut World, _host: usize) -> CheckOutcome {
        Ok(())
    }

    /// Looks at a message that a server sends.
    fn handle_message(&mut self, _world: &mut World, _server: usize, _envelope: &Envelope) -> CheckOutcome {
        Ok(())
    }

    /// Looks at the start, the result or the cancellation of a run of a health check.
    fn handle_check_run(&mut self, _world: &mut World, _host: usize, _event: CheckRunEvent<'_>) -> CheckOutcome {
        Ok(())
    }

    /// Looks at what an agent reports to its operator.
    fn handle_notice(&mut self, _world: &mut World, _host: usize, _notice: &Notice) -> CheckOutcome {
        Ok(())
    }

    /// Looks at a call that reaches an agent, because no view could answer it.
    fn handle_call(&mut self, _world: &mut World, _id: CallId, _call: &OpenCall) -> CheckOutcome {
        Ok(())
    }

    /// Looks at the end of a call, before the client learns of it.
    fn handle_answer(&mut self, _world: &mut World, _id: CallId, _call: &OpenCall, _answer: &Answer) -> CheckOutcome {
        Ok(())
    }

    /// Looks at the cluster again and again once all faults have ended.
    fn check_calm(&mut self, _world: &mut World) -> CheckOutcome {
        Ok(())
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
}

/// Returns an error with a sentence unless the condition holds.
#[macro_export]
macro_rules! ensure {
    ($holds:expr, $($sentence:tt)+) => {
        if !$holds {
            return Err(format!($($sentence)+));
        }
    };
}
pub(crate) use ensure;

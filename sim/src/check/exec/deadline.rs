//! Checks that a command receives SIGTERM when its timeout expires or its job is abandoned, and SIGKILL five
//! seconds later.
//!
//! All times use the clock of the command's host. An agent counts as late only if it has run a step after the signal
//! became due. The check therefore needs no tolerance for pauses, stalls or clock drift.

use lictor_core::exec::child::Signal;
use lictor_core::time::{Duration, Instant};

use super::Run;
use crate::check::CheckOutcome;
use crate::require;

/// The time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(5);

/// The signals that a command must receive.
#[derive(Debug)]
pub(crate) struct Deadline {
    pub(crate) run: Run,
    expires: Instant,
    /// The next signal, and when it is due.
    next: Option<(Signal, Instant)>,
    /// The agent's step count when the checker first noticed that the next signal is due.
    due_at_step: Option<u64>,
}

impl Deadline {
    pub(crate) const fn new(run: Run, expires: Instant) -> Self {
        Self { run, expires, next: Some((Signal::Terminate, expires)), due_at_step: None }
    }

    /// Makes SIGTERM due, unless the command has already received it.
    pub(crate) fn expect_termination(&mut self, now: Instant) {
        if let Some((Signal::Terminate, due)) = &mut self.next {
            *due = now.min(*due);
        }
    }

    /// Returns whether the command has had its whole grace period.
    pub(crate) fn may_kill(&self, now: Instant) -> bool {
        matches!(self.next, Some((Signal::Kill, due)) if due <= now)
    }

    /// Records a signal that the agent sent to the command. Returns whether the command timed out, meaning that this is
    /// the first SIGTERM and the deadline has passed.
    pub(crate) fn handle_signal(&mut self, now: Instant, signal: Signal) -> bool {
        let is_first = signal == Signal::Terminate && matches!(self.next, Some((Signal::Terminate, _)));
        if is_first {
            (self.next, self.due_at_step) = (Some((Signal::Kill, now + GRACE)), None);
        } else if signal == Signal::Kill {
            self.next = None;
        }
        is_first && now >= self.expires
    }

    /// Checks that no signal is overdue for a command that is still running. `steps` is the agent's step count.
    pub(crate) fn check(&mut self, host: usize, now: Instant, steps: u64) -> CheckOutcome {
        let Some((signal, due)) = self.next.filter(|(_, due)| *due < Instant::NEVER) else { return Ok(()) };
        require!(
            now < due || *self.due_at_step.get_or_insert(steps) == steps,
            "exec/timeout-ends-command",
            [Host(host)],
            "the command of job {} is still running on {} and has not received the signal {signal:?}, which should \
             have been sent {:?} ago",
            self.run.job,
            self.run.node,
            now.since(due)
        );
        Ok(())
    }
}

//! Checks that a job advances on each target: a queued command starts when a slot is free, and its output and exit code
//! reach the user. Heartbeats would otherwise keep a stuck job alive until its user interrupts it.

use std::collections::BTreeMap;

use lictor_core::time::{Duration, Instant};

use super::coordinator::CoordinatorCheck;
use super::{Jobs, Run, RunState};
use crate::check::CheckOutcome;
use crate::require;
use crate::world::kernel::World;
use crate::world::tally::exempts;

/// The time allowed for one step. It covers the delay of a partial chunk, and two retransmissions into a full inbox.
const STEP_TIME: Duration = Duration::from_secs(3);

/// The next step that a target owes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Owed {
    Start,
    /// More output. The field is the number of bytes that the user has received from all targets, which share an inbox.
    Output(u64),
    ExitCode(u64),
    /// The result of the health gate.
    Health(u64),
}

/// The step that each host owes for one job, and the time at which that step was first seen.
#[derive(Debug, Default)]
pub(crate) struct Progress(BTreeMap<usize, (Owed, Instant)>);

impl Progress {
    /// Checks one target of a job whose user keeps reading.
    pub(crate) fn check(&mut self, world: &World, job: &CoordinatorCheck, host: usize, has_slot: bool) -> CheckOutcome {
        let run = Run { job: job.job, node: world.hosts[host].config.name.clone() };
        let owed = Jobs::lock(world).owed(world, &run, has_slot).filter(|_| !job.has_exited(&run.node));
        let before = self.0.remove(&host);
        let Some(owed) = owed else { return Ok(()) };
        let since = before.filter(|(earlier, _)| *earlier == owed).map_or(world.now(), |(_, since)| since);
        self.0.insert(host, (owed, since));

        let gate = job.judge.options().wait_healthy.filter(|_| matches!(owed, Owed::Health(_))).unwrap_or_default();
        let waited = world.now().since(since);
        require!(
            waited < STEP_TIME + gate || exempts("exec/job-advances", job.is_target_disturbed(world, host)),
            "exec/job-advances",
            [Host(host)],
            "job {} has waited {waited:?} for the step {owed:?} of {}, although nothing disturbs that node",
            run.job,
            run.node
        );
        Ok(())
    }
}

impl Jobs {
    fn owed(&self, world: &World, run: &Run, has_slot: bool) -> Option<Owed> {
        let Some(state) = self.runs.get(run) else {
            let is_queued = world.record.model.row(&self.paths.get(&run.job)?.ack(&run.node)).is_some();
            return (is_queued && has_slot).then_some(Owed::Start);
        };

        let of_job = self.received.iter().filter(|(other, _)| other.job == run.job);
        let total = of_job.map(|(_, output)| output.len() as u64).sum();
        match state {
            _ if self.received_bytes(run) < self.written_bytes(run).min(self.limit_of(run)) => {
                Some(Owed::Output(total))
            }
            RunState::Unknown => None,
            RunState::Exited(0) if self.intents.get(&run.job)?.max_unhealthy.is_some() => Some(Owed::Health(total)),
            _ => Some(Owed::ExitCode(total)),
        }
    }
}

//! Tracks the actual health of a service while rollouts restart it. An instance goes down when a command starts, and
//! recovers some time after the command ends. The results of the instance's health check are ignored.

use std::collections::BTreeMap;

use lictor_core::time::Instant;

use super::Run;
use crate::check::CheckOutcome;
use crate::require;

/// The service outages that a rollout's commands have caused. Each command run maps to the affected host and the time
/// at which the service recovers.
#[derive(Debug, Default)]
pub(crate) struct Outages(BTreeMap<Run, (usize, Instant)>);

impl Outages {
    /// Records that a command has taken down the service instance on `host`. Fails if the command's job now has more
    /// than `allowed` instances down at once.
    pub(crate) fn begin(&mut self, now: Instant, run: &Run, host: usize, allowed: usize) -> CheckOutcome {
        self.0.retain(|_, (_, until)| *until > now);
        self.0.insert(run.clone(), (host, Instant::NEVER));
        let down: Vec<&str> = self.0.keys().filter(|other| other.job == run.job).map(|run| &*run.node).collect();
        require!(
            down.len() <= allowed,
            "exec/unhealthy-within-budget",
            [Host(host)],
            "the rollout of job {} has taken the service down on {down:?}, but at most {allowed} node(s) may be \
             unhealthy at once",
            run.job
        );
        Ok(())
    }

    /// Sets the time at which a service instance becomes healthy again. Called once the command that restarts the
    /// instance has ended.
    pub(crate) fn end_at(&mut self, run: &Run, at: Instant) {
        if let Some((_, until)) = self.0.get_mut(run) {
            *until = at;
        }
    }

    /// Returns whether the instance on a host is down.
    pub(crate) fn is_down(&self, now: Instant, host: usize) -> bool {
        self.0.values().any(|(other, until)| *other == host && *until > now)
    }

    /// Checks that the instance has recovered by the time its command is reported as successful.
    pub(crate) fn check_success(&self, now: Instant, run: &Run) -> CheckOutcome {
        require!(
            self.0.get(run).is_none_or(|(_, until)| *until <= now),
            "exec/healthy-is-real",
            [Subject::name(&run.node)],
            "{} reported success for job {}, but the service that the command restarted is still down",
            run.node,
            run.job
        );
        Ok(())
    }
}

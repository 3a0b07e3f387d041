//! The true health of the service that rollouts restart. An instance is down from the start of a command until some
//! time after the command has ended, whatever its health check has reported so far.

use std::collections::BTreeMap;

use lictor_core::time::Instant;

use super::Run;
use crate::check::CheckOutcome;
use crate::require;

/// The outages that commands have caused, each with its host and its end.
#[derive(Debug, Default)]
pub(crate) struct Outages(BTreeMap<Run, (usize, Instant)>);

impl Outages {
    /// Records that a command takes the instance on `host` down. Checks that its job keeps within `allowed` outages.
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

    /// Sets the time at which the instance recovers from a command that has ended.
    pub(crate) fn end_at(&mut self, run: &Run, at: Instant) {
        if let Some((_, until)) = self.0.get_mut(run) {
            *until = at;
        }
    }

    /// Returns whether the instance on a host is down.
    pub(crate) fn is_down(&self, now: Instant, host: usize) -> bool {
        self.0.values().any(|(other, until)| *other == host && *until > now)
    }

    /// Checks that an instance has recovered from a command that is reported as successful.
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

//! Checks each decision that a target reports about a job, even if the job's user is gone.

use lictor_core::exec::JobEvent;
use lictor_core::exec::layout::JobPath;

use super::Executors;
use crate::check::CheckOutcome;
use crate::check::exec::reachability::are_connected;
use crate::check::exec::{Jobs, Run};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::World;
use crate::world::tally::exempts;

impl Executors {
    pub(super) fn check_notice(&mut self, world: &World, host: usize, event: &JobEvent) -> CheckOutcome {
        Jobs::lock(world).check_notice(world, host, event)?;

        let config = &world.hosts[host].config;
        let run_of = |path: &JobPath| {
            Jobs::lock(world).job_with(path.session()).map(|job| Run { job, node: config.name.clone() })
        };
        match event {
            JobEvent::Disabled => require!(
                !config.exec.enabled || self.may_be_stopping(world, host),
                "exec/declines-with-reason",
                [Host(host)],
                "{} ignored a job, although remote execution is enabled",
                name(host)
            ),
            JobEvent::Lost { place, .. } => self.expect_termination(world, host, Some(place.session())),
            JobEvent::Failed { place, reason } => {
                run_of(place).map_or(Ok(()), |run| self.check_rejection(world, host, run, reason))?;
            }
            JobEvent::GaveUp { place, .. } => run_of(place).map_or(Ok(()), |run| self.check_gate(world, host, &run))?,
            JobEvent::Uncollected { place } => {
                self.counts.turned_back += 1;
                run_of(place).map_or(Ok(()), |run| self.check_fallback(world, host, &run))?;
            }
            JobEvent::Ended { place, code } => {
                let Some(run) = run_of(place) else { return Ok(()) };
                Jobs::lock(world).check_code(&run, *code)?;
                if *code == 0 {
                    self.outages.check_success(world.now(), &run)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that an agent refuses to start a command only if its configuration says so.
    fn check_rejection(&self, world: &World, host: usize, run: Run, reason: &str) -> CheckOutcome {
        let mut jobs = Jobs::lock(world);
        if jobs.has_failed_to_start(&run) {
            return Ok(());
        }

        let config = &world.hosts[host].config;
        require!(
            jobs.intent(run.job).is_rejected_by(config, &config.exec) || self.was_restricted(host, world.now()),
            "exec/declines-with-reason",
            [Host(host)],
            "{} refused job {}, which its configuration allows: {reason}",
            name(host),
            run.job
        );
        jobs.rejected(run);
        Ok(())
    }

    /// Checks that output leaves the direct stream only if that stream was disturbed.
    fn check_fallback(&self, world: &World, host: usize, run: &Run) -> CheckOutcome {
        let Some(check) = self.attentive_job(run.job) else { return Ok(()) };
        require!(
            exempts("exec/stream-lasts", check.has_lost_inbox || !are_connected(world, host, check.host, check.began)),
            "exec/stream-lasts",
            [Host(host)],
            "{} gave up the direct stream of job {}, although its link to {} works",
            name(host),
            run.job,
            name(check.host)
        );
        Ok(())
    }
}

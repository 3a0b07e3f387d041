//! Checks one job's coordinator with the model's [`Judge`], and adds the rules that depend on the cluster: without a
//! fault, a job neither fails nor gives up on a node.

use lictor_core::exec::coordinator::{CoordinatorEvent, Options, Outcome, Summary};
use lictor_core::exec::layout::CommandSpec;
use lictor_core::time::{Duration, Instant};
use lictor_model::exec::{Judge, Verdict};

use super::interference::{is_cut_short, is_rewritten, is_undisturbed, may_be_denied};
use crate::check::CheckOutcome;
use crate::kernel::World;
use crate::tally::{self, exempts};
use crate::{require, violation};

/// A datacenter that does not exist.
pub(crate) const UNKNOWN_DATACENTER: &str = "nowhere";

/// The time within which an agent acknowledges its own event in a cluster without faults.
const RESPONSE_TIME: Duration = Duration::from_secs(5);

/// The checker of one job's coordinator.
#[derive(Debug)]
pub(crate) struct CoordinatorCheck {
    pub(crate) judge: Judge,
    job: u64,
    /// The host of the coordinator's agent.
    host: usize,
    began: Instant,
    /// Whether the job targets another datacenter, whose faults the local plan does not list.
    is_remote: bool,
    /// The targets that never acknowledged the job, once the job has finished.
    silent: Vec<String>,
}

impl CoordinatorCheck {
    pub(crate) fn new(world: &World, job: u64, host: usize, command: CommandSpec, options: Options) -> Self {
        let is_remote = options.datacenter.as_ref().is_some_and(|name| *name != world.hosts[host].config.datacenter);
        let judge = Judge::new(command, options, tally::checked);
        Self { judge, job, host, began: world.now(), is_remote, silent: Vec::new() }
    }

    pub(crate) const fn is_remote(&self) -> bool {
        self.is_remote
    }

    /// Runs one of the judge's checks.
    pub(crate) fn check(&mut self, check: impl FnOnce(&mut Judge) -> Verdict) -> CheckOutcome {
        check(&mut self.judge).map_err(|breach| violation!(breach.rule, [], "job {}: {}", self.job, breach.text))
    }

    /// Checks an event when the coordinator emits it.
    pub(crate) fn check_event(&mut self, world: &World, event: &CoordinatorEvent) -> CheckOutcome {
        self.check(|judge| judge.check_event(world.now(), event))?;
        match event {
            CoordinatorEvent::Failed(why) => self.check_failure(world, why),
            CoordinatorEvent::Finished(summary) => {
                self.silent.clone_from(&summary.silent);
                self.check_unfinished(world, summary)?;
                self.check_own_agent(world)
            }
            _ => Ok(()),
        }
    }

    fn is_disturbed(&self, world: &World) -> bool {
        let was_rewritten = || self.judge.path().is_some_and(|path| is_rewritten(&world.record.model, path.session()));
        self.is_remote || !is_undisturbed(world, self.began) || was_rewritten()
    }

    /// Checks that a job fails over missing keys only if they are really gone.
    fn check_failure(&self, world: &World, why: &str) -> CheckOutcome {
        let has_lost_keys = || self.judge.path().is_some_and(|path| is_cut_short(&world.record.model, path.session()));
        // A narrow token that has lost its policy gets an empty listing.
        let may_hide_keys = self.judge.options().token.is_some();
        require!(
            self.judge.has_obstacle()
                || !self.is_remote && has_lost_keys()
                || exempts("exec/no-needless-failure", may_hide_keys || self.is_disturbed(world)),
            "exec/no-needless-failure",
            [],
            "job {} failed, although there are no faults: {why}",
            self.job
        );
        Ok(())
    }

    fn check_unfinished(&self, world: &World, summary: &Summary) -> CheckOutcome {
        let is_unfinished = |host: &usize| summary.unfinished.contains(&world.hosts[*host].config.name);
        let lacks_permission = || (0..world.host_count()).filter(is_unfinished).any(|host| may_be_denied(world, host));
        require!(
            summary.unfinished.is_empty()
                || exempts("exec/no-needless-give-up", self.is_disturbed(world) || lacks_permission()),
            "exec/no-needless-give-up",
            [],
            "job {} stopped waiting for the nodes {:?} before their commands finished, although there are no faults",
            self.job,
            summary.unfinished
        );
        Ok(())
    }

    /// Checks that the agent that fires the job's event responds to it. Gossip may miss any other agent.
    fn check_own_agent(&self, world: &World) -> CheckOutcome {
        let config = &world.hosts[self.host].config;
        let options = self.judge.options();
        // With access control, a server fires the event. A service filter may match only in the catalog.
        let gets_event = !self.is_remote && !config.acl.is_on() && options.service.is_empty();
        if !gets_event || !config.exec.enabled || options.wait < RESPONSE_TIME {
            return Ok(());
        }

        require!(
            !self.silent.contains(&config.name) || exempts("exec/agent-responds", self.is_disturbed(world)),
            "exec/agent-responds",
            [Host(self.host)],
            "{} did not acknowledge job {}, although there are no faults",
            config.name,
            self.job
        );
        Ok(())
    }

    /// Checks the outcome of a job that has ended.
    pub(crate) fn check_outcome(&mut self, world: &World, outcome: Outcome) -> CheckOutcome {
        self.check(|judge| judge.check_outcome(outcome))?;

        let is_misaddressed = self.judge.options().datacenter.as_deref() == Some(UNKNOWN_DATACENTER);
        require!(
            !is_misaddressed || matches!(outcome, Outcome::Failed | Outcome::Interrupted),
            "exec/outcome",
            [],
            "job {} for an unknown datacenter has the outcome {outcome:?}",
            self.job
        );
        if outcome != Outcome::Success || self.is_remote {
            return Ok(());
        }

        // Only an agent without a token may leave open whether it takes part.
        let mut configs = world.hosts.iter().map(|host| &host.config);
        let missed = configs.find(|it| it.exec.enabled && !it.acl.is_on() && self.silent.contains(&it.name));
        let missed = missed.map(|config| &config.name);
        require!(missed.is_none(), "exec/success-is-real", [], "job {} succeeded without {missed:?}", self.job);
        Ok(())
    }
}

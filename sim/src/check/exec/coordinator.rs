//! Checks one job's coordinator with the model's [`Judge`], and adds the rules that depend on the cluster: a job fails
//! or gives up on a node only if a fault affects the coordinator's agent or that node.

use lictor_core::api::{Call, Request, event, exec};
use lictor_core::exec::coordinator::{Answer, CoordinatorEvent, Options, Outcome, RequestId, Summary};
use lictor_core::exec::layout::CommandSpec;
use lictor_core::time::{Duration, Instant};
use lictor_model::exec::{Judge, Verdict};

use super::interference::{is_cut_short, is_disturbed, is_rewritten, may_be_denied};
use super::reachability::{are_connected, is_served};
use super::requests::{Requests, Retried};
use super::timeline::Timeline;
use crate::check::CheckOutcome;
use crate::world::kernel::World;
use crate::world::tally::{self, exempts};
use crate::{require, violation};

/// A datacenter that does not exist.
pub(crate) const UNKNOWN_DATACENTER: &str = "nowhere";

/// The time within which an agent acknowledges its own event in a cluster without faults.
const RESPONSE_TIME: Duration = Duration::from_secs(2);

/// The checker of one job's coordinator.
#[derive(Debug)]
pub(crate) struct CoordinatorCheck {
    pub(crate) judge: Judge,
    requests: Requests,
    timeline: Timeline,
    pub(crate) job: u64,
    /// The host of the coordinator's agent.
    pub(crate) host: usize,
    pub(crate) began: Instant,
    /// Whether the connection to the coordinator's agent loses or delays requests.
    pub(crate) is_unreliable: bool,
    /// Whether a reload may have disabled remote execution on the coordinator's agent.
    pub(crate) was_restricted: bool,
    /// Whether the agent has refused a request for the job's output.
    pub(crate) has_lost_inbox: bool,
    /// Whether the job targets another datacenter, whose faults the local plan does not list.
    is_remote: bool,
    /// The targets that never acknowledged the job, once the job has finished.
    silent: Vec<String>,
}

impl CoordinatorCheck {
    pub(crate) fn new(
        world: &World,
        job: u64,
        host: usize,
        command: CommandSpec,
        options: Options,
        min_healthy_time: Duration,
    ) -> Self {
        let is_remote = options.datacenter.as_ref().is_some_and(|name| *name != world.hosts[host].config.datacenter);
        Self {
            timeline: Timeline::new(options.clone(), min_healthy_time),
            judge: Judge::new(command, options, tally::checked),
            requests: Requests::default(),
            job,
            host,
            began: world.now(),
            is_unreliable: false,
            was_restricted: false,
            has_lost_inbox: false,
            is_remote,
            silent: Vec::new(),
        }
    }

    pub(crate) const fn is_remote(&self) -> bool {
        self.is_remote
    }

    /// Runs one of the judge's checks.
    fn check(&mut self, check: impl FnOnce(&mut Judge) -> Verdict) -> CheckOutcome {
        check(&mut self.judge).map_err(|breach| violation!(breach.rule, [], "job {}: {}", self.job, breach.text))
    }

    /// Adds the job's number to a violation.
    fn name_job(&self, outcome: CheckOutcome) -> CheckOutcome {
        outcome.map_err(|why| violation!("exec/job-correct", [], "job {}: {why}", self.job))
    }

    /// Returns whether the job's cleanup has started.
    pub(crate) const fn has_ended(&self) -> bool {
        self.requests.has_ended()
    }

    /// Returns whether the coordinator has reported a node's exit code.
    pub(crate) fn has_exited(&self, node: &str) -> bool {
        self.timeline.has_exited(node)
    }

    /// Checks the coordinator's deadlines. Call this before each input.
    pub(crate) fn check_time(&mut self, now: Instant) -> CheckOutcome {
        self.check(|judge| judge.check_time(now))?;
        let outcome = self.requests.check_time(now).and_then(|()| self.timeline.check_time(now, &self.requests));
        self.name_job(outcome)
    }

    /// Checks the coordinator after the driver has taken all of its outputs.
    pub(crate) fn check_idle(&mut self, now: Instant) -> CheckOutcome {
        self.check(|judge| judge.check_idle())?;
        self.name_job(self.requests.check_idle())?;
        if self.has_ended() { Ok(()) } else { self.name_job(self.timeline.check_gate_opens(now)) }
    }

    pub(crate) fn check_request(&mut self, now: Instant, id: RequestId, call: &Call) -> CheckOutcome {
        self.check(|judge| judge.check_request(now, id, call))?;
        if self.judge.is_reminder(id) {
            // A reminder starts no node, and neither its reply nor its failure may affect the job.
            return Ok(());
        }

        let batch = match &call.request {
            Request::Event(event::Request::Fire(event)) => self.judge.batch_of(event).unwrap_or_default(),
            _ => Vec::new(),
        };
        let outcome = self.requests.check_request(&self.judge, id, &call.request);
        let outcome = outcome.and_then(|()| self.timeline.check_request(now, &call.request, batch));
        self.name_job(outcome)
    }

    pub(crate) fn handle_answer(&mut self, now: Instant, id: RequestId, answer: &Answer) {
        self.judge.handle_answer(now, id, answer);
        let failing_since = self.requests.failing_since(Retried::Results);
        let Some(request) = self.requests.handle_answer(now, id, answer) else { return };
        if let Some(since) = failing_since {
            self.timeline.resume(since, now);
        }
        self.timeline.handle_answer(now, &request, answer);
        if matches!(request, Request::Agent(_)) {
            self.timeline.handle_members(now, self.judge.departed());
        }
        self.has_lost_inbox |= answer.is_err() && matches!(request, Request::Exec(exec::Request::Collect { .. }));
    }

    pub(crate) fn handle_cancel(&mut self, id: RequestId) {
        self.judge.handle_cancel(id);
        self.requests.handle_cancel(id);
    }

    pub(crate) fn handle_told(&mut self, now: Instant) {
        self.judge.handle_told();
        self.timeline.handle_told(now);
    }

    pub(crate) fn handle_interrupt(&mut self, now: Instant) {
        self.judge.handle_interrupt(now);
        self.requests.end(now);
    }

    /// Checks an event when the coordinator emits it.
    pub(crate) fn check_event(&mut self, world: &World, event: &CoordinatorEvent) -> CheckOutcome {
        self.check(|judge| judge.check_event(world.now(), event))?;
        let outcome = self.requests.check_event(world.now(), &self.judge, event);
        let outcome = outcome.and_then(|()| self.timeline.check_event(world.now(), event));
        self.name_job(outcome)?;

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
        self.is_remote || self.is_unreliable || is_disturbed(world, self.host, self.began) || was_rewritten()
    }

    /// Returns whether anything may have kept the results of `target` from reaching the coordinator promptly.
    pub(crate) fn is_target_disturbed(&self, world: &World, target: usize) -> bool {
        let has_route = is_served(world, self.host, self.began)
            && is_served(world, target, self.began)
            && are_connected(world, self.host, target, self.began);
        let has_lost_keys = || self.judge.path().is_some_and(|path| is_cut_short(&world.record.model, path.session()));
        !has_route || self.has_lost_inbox || self.is_disturbed(world) || has_lost_keys() || may_be_denied(world, target)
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
            "job {} failed, although no fault affects its agent: {why}",
            self.job
        );
        Ok(())
    }

    fn check_unfinished(&self, world: &World, summary: &Summary) -> CheckOutcome {
        for node in &summary.unfinished {
            let is_excused = |host: usize| {
                is_disturbed(world, host, self.began)
                    || !are_connected(world, self.host, host, self.began)
                    || may_be_denied(world, host)
            };
            let host = world.hosts.iter().position(|host| host.config.name == *node);
            require!(
                exempts("exec/no-needless-give-up", self.is_disturbed(world) || host.is_none_or(is_excused)),
                "exec/no-needless-give-up",
                [Subject::name(node)],
                "job {} stopped waiting for {node} before its command finished, although no fault affects that node",
                self.job
            );
        }
        if summary.unfinished.is_empty() {
            tally::checked("exec/no-needless-give-up");
        }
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
            !self.silent.contains(&config.name)
                || exempts("exec/agent-responds", self.was_restricted || self.is_disturbed(world)),
            "exec/agent-responds",
            [Host(self.host)],
            "{} did not acknowledge job {}, although no fault affects its agent",
            config.name,
            self.job
        );
        Ok(())
    }

    /// Checks the outcome of a job that has ended.
    pub(crate) fn check_outcome(&mut self, outcome: Outcome) -> CheckOutcome {
        self.check(|judge| judge.check_outcome(outcome))?;
        self.name_job(self.requests.check_end())?;

        let is_misaddressed = self.judge.options().datacenter.as_deref() == Some(UNKNOWN_DATACENTER);
        require!(
            !is_misaddressed || matches!(outcome, Outcome::Failed | Outcome::Interrupted),
            "exec/outcome",
            [],
            "job {} for an unknown datacenter has the outcome {outcome:?}",
            self.job
        );
        if outcome != Outcome::Success {
            return Ok(());
        }

        let missed = self.silent.first();
        require!(missed.is_none(), "exec/success-is-real", [], "job {} succeeded without {missed:?}", self.job);
        Ok(())
    }
}

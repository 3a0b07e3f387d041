//! Compares the health checks of each agent with a model after every step.
//!
//! The rules depend only on the agent's own clock and inputs, so they must hold under any fault:
//!
//! - A check runs when it is due, no earlier, and against the target in its definition.
//! - A check's status follows from its results.
//! - After a start, a check may have any earlier status until its own results determine one.
//! - After a start, a check that is not passing waits for its first run only while a few others are running.
//! - A TTL expires on time.
//! - An alias check has the health of its target.
//! - A service is deregistered if and only if one of its checks has been critical for too long.

mod alias;
mod model;
pub(crate) mod processor;
pub(crate) mod spec;
pub(crate) mod stored;

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::agent::Agent;
use lictor_core::api::health::{CRITICAL, PASSING};
use lictor_core::api::{Request, agent};
use lictor_core::check_run::CheckSettings;
use lictor_core::config::Config;
use lictor_core::id::{CallId, CheckRunId};
use lictor_core::io::{CheckResult, CheckRun, Notice};
use lictor_core::registrations::RegistrationEvent;
use lictor_core::time::{Duration, Instant};

use super::{CheckOutcome, Checker};
use crate::world::event_log::name;
use crate::world::kernel::workload::CheckRunEvent;
use crate::world::kernel::{OpenCall, World};
use crate::world::tally::exempts;
use crate::{require, violation};
use model::Model;
pub(crate) use model::REPORT;
use spec::{Source, Spec};

/// The extra time after a health check's timeout. When this time has passed, the agent must have stopped waiting for
/// the result.
const RESULT_GRACE: Duration = Duration::from_secs(5);

/// The documented number of first runs that an agent starts together.
const FIRST_RUNS: usize = 4;

/// A checker that verifies how agents run health checks. It tracks only the checks that the simulator generated, and
/// finds each check's [`Spec`] from its notes field.
#[derive(Debug, Default)]
pub(crate) struct HealthChecks {
    hosts: BTreeMap<usize, Host>,
}

/// The state of an agent's checks since the agent last started.
#[derive(Debug, Default)]
struct Host {
    settings: CheckSettings,
    checks: BTreeMap<String, Model>,
    /// All check runs in progress. This includes the checks that other workloads have registered.
    open: BTreeSet<CheckRunId>,
    /// Whether the agent was told to step down. Its driver may then abandon runs, so a missing result is no verdict.
    is_stopping: bool,
    step: Step,
}

/// The events of the current step.
#[derive(Debug, Default)]
struct Step {
    started: Vec<CheckRun>,
    results: BTreeMap<CheckRunId, CheckResult>,
    cancelled: BTreeSet<CheckRunId>,
    renewed: BTreeSet<String>,
    /// The services that were critical for too long. A reload in the same step can bring one back, with new checks.
    reaped: BTreeSet<String>,
}

impl Step {
    fn ends(&self, run: CheckRunId) -> bool {
        self.results.contains_key(&run) || self.cancelled.contains(&run)
    }
}

impl Host {
    /// Advances the models by one agent step, and compares them with the agent's checks.
    fn follow(&mut self, agent: &Agent, config: &Config, now: Instant) -> CheckOutcome {
        let step = std::mem::take(&mut self.step);
        self.open.extend(step.started.iter().map(|run| run.id));
        self.open.retain(|run| !step.ends(*run));
        let limit = config.local.probes;
        require!(
            self.open.len() <= limit,
            "checks/run-limit",
            [],
            "is running {} checks at once, but the limit is {limit}",
            self.open.len()
        );
        self.adopt_definitions(agent, &step, now)?;
        let has_free_slot = self.open.len() < limit;
        let wakes_at = agent.poll_timeout().unwrap_or(Instant::NEVER);
        for (id, model) in &mut self.checks {
            let check = agent.local().check(id).expect("models of removed checks were dropped");
            model.follow_inheritance(check, now);
            model.follow_ttl(check, step.renewed.contains(id), now);
            follow_runs(model, check, &step, self.is_stopping, now)
                .and_then(|()| is_on_time(model, has_free_slot, now, wakes_at))
                .and_then(|()| has_begun_first_run(model, self.open.len() < limit.min(FIRST_RUNS)))
                .and_then(|()| is_reaped_on_time(model, &check.service_id, config, now))
                .map_err(|why| violation!("", [Subject::name(id)], "mishandles the check {id}: {why}"))?;
        }
        for (id, model) in &self.checks {
            let expected = match &model.spec.source {
                Source::Alias { .. } => self
                    .local_target(id, config)
                    .map(|service| alias::local(agent.local(), service, |other| self.local_target(other, config))),
                _ => Some(model.status.as_str()),
            };
            has_status(agent, id, expected, model)?;
        }
        Ok(())
    }

    /// Returns the models of the checks that an agent has restored at its start.
    fn restored(agent: &Agent, settings: CheckSettings, now: Instant) -> Self {
        let checks = agent.local().checks().filter_map(|check| {
            let spec = Spec::of(Spec::number_in(&check.notes)?).under(settings);
            Some((check.id.clone(), Model::restored(spec, check, now)))
        });
        Self { settings, checks: checks.collect(), ..Self::default() }
    }

    /// Replaces the models of checks whose definition has changed.
    fn adopt_definitions(&mut self, agent: &Agent, step: &Step, now: Instant) -> CheckOutcome {
        let mut earlier = std::mem::take(&mut self.checks);
        for check in agent.local().checks() {
            let Some(number) = Spec::number_in(&check.notes) else { continue };
            let is_kept = !step.reaped.contains(&check.service_id);
            let model = match earlier.get(&check.id).map(|model| model.spec.number) {
                Some(known) if known == number && is_kept => earlier.remove(&check.id).expect("it was just found"),
                known => {
                    let spec = Spec::of(number).under(self.settings);
                    let is_fresh = known.is_none() && check.output.is_empty();
                    require!(
                        !is_fresh || [spec.initial_status(), CRITICAL].contains(&check.status.as_str()),
                        "checks/initial-status",
                        [Subject::name(&check.id)],
                        "gives the check {} the initial status {}, which the check's definition does not specify",
                        check.id,
                        check.status
                    );
                    Model::new(spec, check, now)
                }
            };
            self.checks.insert(check.id.clone(), model);
        }
        let orphan = earlier.iter().find(|(_, model)| model.run.is_some_and(|(run, _)| !step.ends(run)));
        let orphan = orphan.map(|(id, _)| id);
        require!(
            orphan.is_none(),
            "checks/run-cancelled",
            [],
            "does not cancel the run of the removed check {orphan:?}"
        );
        Ok(())
    }

    /// Returns the service that the alias check `id` mirrors. Returns `None` if the check is not an alias, or if the
    /// service is on another node.
    fn local_target(&self, id: &str, config: &Config) -> Option<&str> {
        let Source::Alias { service, node } = &self.checks.get(id)?.spec.source else { return None };
        node.is_none_or(|node| config.name == format!("n{node}")).then_some(service)
    }
}

/// Updates a check's model with the check runs that started or ended in this step, and verifies their timing.
fn follow_runs(
    model: &mut Model,
    check: &lictor_core::api::catalog::Check,
    step: &Step,
    is_stopping: bool,
    now: Instant,
) -> CheckOutcome {
    let Source::Run { kind, timeout, .. } = model.spec.source.clone() else { return Ok(()) };
    if let Some((run, since)) = model.run {
        if step.cancelled.contains(&run) {
            require!(now >= since + timeout, "checks/run-kept", [], "its run was cancelled before the timeout");
            model.finish_run(&CheckResult::TimedOut, check, now)?;
        } else if let Some(result) = step.results.get(&run) {
            model.finish_run(result, check, now)?;
        } else if !exempts("checks/run-times-out", is_stopping) {
            require!(
                now < since + timeout + RESULT_GRACE,
                "checks/run-times-out",
                [],
                "its run is still in progress after the timeout"
            );
        }
    }
    for run in step.started.iter().filter(|run| run.question == kind) {
        require!(model.run.is_none(), "checks/no-overlap", [], "a second run starts before the first has ended");
        require!(now >= model.due.0, "checks/not-early", [], "it runs {:?} too early", model.due.0.since(now));
        require!(
            run.timeout == timeout,
            "checks/timeout",
            [],
            "it runs with a timeout of {:?}, not {timeout:?}",
            run.timeout
        );
        model.run = Some((run.id, now));
    }
    Ok(())
}

/// Verifies that a health check's next run or TTL expiry is not overdue. Also verifies that the agent will wake up in
/// time for that deadline.
fn is_on_time(model: &Model, has_free_slot: bool, now: Instant, wakes_at: Instant) -> CheckOutcome {
    let waits = match model.spec.source {
        Source::Run { .. } => model.run.is_some() || !has_free_slot,
        // The stored deadline may have passed already.
        _ => exempts("checks/on-time", model.is_resuming && model.status == CRITICAL),
    };
    if waits {
        return Ok(());
    }

    let due = model.due.1;
    require!(now < due, "checks/on-time", [], "no run of {:?} has started, although it is due", model.spec.source);
    require!(wakes_at <= due, "checks/on-time", [], "it is due at {due}, but the agent sleeps until {wakes_at}");
    Ok(())
}

/// Verifies that a restored check does not keep its service out of discovery until its random phase.
fn has_begun_first_run(model: &Model, has_free_slot: bool) -> CheckOutcome {
    let is_waiting = model.awaits_first_run && model.run.is_none() && model.status != PASSING;
    require!(
        !(is_waiting && has_free_slot),
        "checks/first-run-on-time",
        [],
        "it is {} and has not run since the agent started, although few checks are running",
        model.status
    );
    Ok(())
}

fn is_reaped_on_time(model: &Model, service: &str, config: &Config, now: Instant) -> CheckOutcome {
    let after = model.deregister_after(config.local.min_deregister_after).filter(|_| !service.is_empty());
    let Some((since, after)) = model.critical_since.zip(after) else { return Ok(()) };
    let since = since.max(model.resumed_at);
    require!(
        now.since(since) <= after + config.local.reap_interval,
        "checks/reaped-on-time",
        [],
        "it has been critical for {:?}, but its service should have been deregistered after {after:?}",
        now.since(since)
    );
    Ok(())
}

fn has_status(agent: &Agent, id: &str, expected: Option<&str>, model: &Model) -> CheckOutcome {
    let (Some(check), Some(expected)) = (agent.local().check(id), expected) else { return Ok(()) };
    require!(
        check.status == expected,
        "checks/status",
        [Subject::name(id)],
        "reports the check {id} as {} (output {:?}), but the status should be {expected}; the check's type is {:?}",
        check.status,
        check.output.chars().take(100).collect::<String>(),
        model.spec.source
    );
    Ok(())
}

impl Checker for HealthChecks {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let (agent, now) =
            (world.agent(host).expect("it has just started"), world.hosts[host].clock.local(world.now()));
        self.hosts.insert(host, Host::restored(agent, world.hosts[host].check_settings, now));
        Ok(())
    }

    /// Records each call that updates a TTL check. The checker cannot infer these calls from the check's state, because
    /// an update may repeat the current state.
    ///
    /// With access control, token resolution can delay an update, so no calls are recorded. In such runs, the workload
    /// never repeats an identical update.
    fn handle_call(&mut self, world: &mut World, _: CallId, open: &OpenCall) -> CheckOutcome {
        if let Request::Agent(agent::Request::UpdateCheck { id, status, .. }) = &open.call.request
            && !status.is_empty()
            && !world.hosts[open.host].config.acl.is_on()
        {
            self.hosts.entry(open.host).or_default().step.renewed.insert(id.clone());
        }
        Ok(())
    }

    fn handle_check_run(&mut self, _: &mut World, host: usize, event: CheckRunEvent<'_>) -> CheckOutcome {
        let step = &mut self.hosts.entry(host).or_default().step;
        match event {
            CheckRunEvent::Started(run) => step.started.push(run.clone()),
            CheckRunEvent::Finished(run, result) => drop(step.results.insert(run, result.clone())),
            CheckRunEvent::Cancelled(run) => drop(step.cancelled.insert(run)),
        }
        Ok(())
    }

    fn handle_notice(&mut self, world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        let Notice::Local(RegistrationEvent::Reaped { service, check }) = notice else { return Ok(()) };
        let checks = self.hosts.entry(host).or_default();
        checks.step.reaped.insert(service.clone());
        let Some(model) = checks.checks.get(check) else { return Ok(()) };
        let (config, now) = (&world.hosts[host].config, world.hosts[host].clock.local(world.now()));
        let after = model.deregister_after(config.local.min_deregister_after);
        let critical_for = model.critical_since.map(|since| now.since(since));
        require!(
            after.is_some() && critical_for >= after,
            "checks/not-reaped-early",
            [Host(host), Subject::name(service)],
            "{} deregisters {service} too early: its check was critical for {critical_for:?}, but the required time is \
             {after:?}",
            name(host)
        );
        Ok(())
    }

    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let (Some(agent), Some(checks)) = (world.agent(host), self.hosts.get_mut(&host)) else { return Ok(()) };
        let (config, now) = (&world.hosts[host].config, world.hosts[host].clock.local(world.now()));
        checks.is_stopping = world.hosts[host].is_stepping_down;
        checks.follow(agent, config, now).map_err(|why| violation!("", [Host(host)], "{} {why}", name(host)))
    }

    /// Checks that each alias check for another node eventually matches that node's health in the catalog.
    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        let Some(store) = world.leader().and_then(|leader| world.agent(leader)).map(Agent::store) else {
            return Ok(());
        };
        for (host, agent) in world.agents() {
            let checks = &self.hosts[&host];
            for (id, model) in
                checks.checks.iter().filter(|(id, _)| checks.local_target(id, &world.hosts[host].config).is_none())
            {
                let Source::Alias { service, node: Some(node) } = &model.spec.source else { continue };
                has_status(agent, id, Some(alias::remote(store, &format!("n{node}"), service)), model)
                    .map_err(|why| violation!("", [Host(host)], "{} {why}", name(host)))?;
            }
        }
        Ok(())
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.time_to_register()
    }
}

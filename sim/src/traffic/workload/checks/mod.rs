//! Simulates clients that register health checks of every kind, and the targets that those checks probe.
//!
//! The workload verifies that an agent rejects invalid definitions. It also verifies that the agent keeps exactly the
//! acknowledged definitions across restarts and reloads. The `HealthChecks` checker verifies how the agent runs the
//! checks.

mod requests;
mod results;

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::agent::Request;
use lictor_core::api::{Error, Reply};
use lictor_core::check_run::CheckKind;
use lictor_core::config::{Config, ScriptChecks};
use lictor_core::error::Busy;
use lictor_core::id::CheckRunId;
use lictor_core::io::{CheckResult, Input, Notice};
use lictor_core::registrations::RegistrationEvent;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::client::{Client, Clients, Step, Traffic, Turn};
use super::{HostChange, Kind, Workload, json, read};
use crate::check::health_checks::HealthChecks;
use crate::check::health_checks::processor::{self, Processor};
use crate::check::health_checks::spec::Spec;
use crate::check::health_checks::stored::StoredStates;
use crate::check::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::workload::CheckRunEvent;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::stats::{Counts, counts};
use requests::{Drawn, Requests};

/// The timer of the processor's time slices. The timers of results count from 1.
const SLICE_TIMER: u64 = 0;

pub(super) const KIND: Kind = Kind {
    key: "checks",
    draw: |rng, _| json(&Settings::draw(rng)),
    build: |plan, settings| {
        let mut settings: Settings = read(settings)?;
        settings.most_checks.take_if(|_| plan.has_access_control());
        // The service in the configuration files has no token.
        let has_tokens = plan.has_access_control() || plan.has("tokens") || plan.has("login");
        let dense_host = settings.dense_host.filter(|_| !has_tokens).map(|it| it % plan.hosts.len());
        if settings.parallel_runs == 0 || settings.reap_ms == 0 {
            return Err("`parallel_runs` and `reap_ms` must be at least 1".to_owned());
        }
        let pause_ms = (1, settings.pause_ms * plan.hosts.len() as u64);
        let checks = Checks {
            settings,
            processor: dense_host.map(Processor::new),
            targets: Client::new("check targets"),
            hosts: plan.hosts.iter().map(|_| Host::default()).collect(),
            reports: BTreeMap::new(),
            last_timer: 0,
            calls: Calls::default(),
        };
        Ok(Clients::boxed(checks, plan.hosts.len(), pause_ms))
    },
};

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Settings {
    /// The longest pause between two calls.
    pause_ms: u64,
    /// The percentage of check runs that fail.
    failure_percent: u64,
    /// The number of checks that an agent may run at the same time.
    parallel_runs: usize,
    /// The interval at which agents look for critical services to deregister. This is also the minimum time that a
    /// service must be critical before it is deregistered.
    reap_ms: u64,
    /// How long an agent waits before syncing a check to the catalog, if only the check's output has changed.
    output_ms: u64,
    /// Which script checks the agents accept.
    scripts: Scripts,
    /// A low limit on the number of checks per agent, or `None` for the default. The limit is ignored if access control
    /// is enabled, because the access control workloads need capacity for their checks.
    most_checks: Option<usize>,
    /// The host that has many checks on one processor, modulo the number of hosts. That host keeps the default limits
    /// on checks. The setting is ignored with access control.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dense_host: Option<usize>,
    /// The agents' `check_default_timeout`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    default_timeout_ms: Option<u64>,
    /// The agents' `check_output_max_size`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    output_bytes: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Scripts {
    All,
    /// Neither setting is given.
    Unset,
    FromFiles,
    None,
}

impl Settings {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            pause_ms: *rng.pick(&[100, 400, 1_500]),
            failure_percent: *rng.pick(&[10, 50, 80]),
            parallel_runs: *rng.pick(&[1, 2, 128, 128]),
            reap_ms: *rng.pick(&[500, 2_000, 5_000]),
            output_ms: *rng.pick(&[0, 3_000, 20_000]),
            scripts: *rng.pick(&[Scripts::All, Scripts::All, Scripts::Unset, Scripts::FromFiles, Scripts::None]),
            most_checks: *rng.pick(&[None, None, Some(2), Some(5)]),
            dense_host: Some(rng.below(60) as usize),
            default_timeout_ms: *rng.pick(&[None, None, Some(2_000), Some(10_000)]),
            output_bytes: *rng.pick(&[None, None, Some(256), Some(16_384)]),
        }
    }
}

counts! {
    /// Counts of client calls and check runs.
    Calls {
        /// Requests that succeeded.
        done: "succeeded",
        /// Invalid requests that were rejected.
        refused: "invalid",
        /// Reloads of the configuration files.
        reloads: "reloads",
        /// Check runs that started.
        runs: "runs",
        /// Check runs that an agent cancelled.
        cancelled: "cancelled",
        /// Services that were deregistered because they stayed critical.
        reaped: "reaped",
    }
}

/// The clients' model of one agent.
#[derive(Debug, Default)]
struct Host {
    /// The open call. Only one call is open at a time, so that the order of calls is known.
    open: Option<Drawn>,
    /// For each check, the definitions that might currently be registered. A `None` in the set means that the check
    /// might be absent.
    possible: BTreeMap<String, BTreeSet<Option<u64>>>,
    /// The services that the agent has deregistered automatically.
    reaped: BTreeSet<String>,
}

/// The pending result of a check run. It has not been delivered to the agent yet.
#[derive(Debug)]
struct Report {
    host: usize,
    run: CheckRunId,
    result: CheckResult,
}

#[derive(Debug)]
struct Checks {
    settings: Settings,
    processor: Option<Processor>,
    /// The source of the results of check runs.
    targets: Client,
    hosts: Vec<Host>,
    /// The pending results, keyed by timer ID.
    reports: BTreeMap<u64, Report>,
    last_timer: u64,
    calls: Calls,
}

impl Traffic for Checks {
    fn next(&mut self, world: &mut World, Turn { rng, client: host, .. }: Turn<'_>) -> Option<Step> {
        let config = &world.hosts[host].config;
        let drawn = Requests { rng, config, local: world.agent(host)?.local(), may_repeat: !config.acl.is_on() }.draw();
        if let (Request::Redefine(definitions), false) = (&drawn.request, drawn.is_invalid) {
            // The operator edits the files before the reload, so a restart also reads the new definitions.
            world.hosts[host].config.local.definitions.clone_from(definitions);
            self.calls.reloads += 1;
        }
        for (id, definition) in &drawn.changes {
            self.hosts[host].possible.entry(id.clone()).or_insert_with(|| BTreeSet::from([None])).insert(*definition);
        }
        Some(Step::new(self.hosts[host].open.insert(drawn).request.clone()).at(host))
    }

    fn answered(
        &mut self,
        world: &mut World,
        _: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        if let (Some(drawn), Answer::Reply(reply)) = (self.hosts[call.host].open.take(), answer) {
            self.check_reply(world, call.host, drawn, &reply)?;
        }
        Ok(None)
    }
}

impl Checks {
    fn check_reply(&mut self, world: &World, host: usize, drawn: Drawn, reply: &Reply) -> CheckOutcome {
        require!(
            reply.is_err() || !drawn.is_invalid,
            "checks/invalid-refused",
            [Host(host)],
            "{} accepted an invalid request: {:.600}",
            name(host),
            format!("{:?}", drawn.request)
        );
        require!(
            drawn.is_invalid || !matches!(reply, Err(Error::BadDefinition(_) | Error::BadCheckStatus(_))),
            "checks/valid-accepted",
            [Host(host)],
            "{} rejected a valid request with {reply:?}",
            name(host)
        );
        check_limit(world, host, &drawn, reply)?;
        self.calls.refused += u64::from(drawn.is_invalid);
        if reply.is_ok() {
            self.calls.done += 1;
            self.hosts[host]
                .possible
                .extend(drawn.changes.into_iter().map(|(id, number)| (id, BTreeSet::from([number]))));
        }
        self.check_definitions(world, host)
    }

    fn check_definitions(&self, world: &World, host: usize) -> CheckOutcome {
        let (Some(agent), known) = (world.agent(host), &self.hosts[host]) else { return Ok(()) };
        for (id, possible) in &known.possible {
            let actual = agent.local().check(id).and_then(|check| Spec::number_in(&check.notes));
            let is_reaped =
                actual.is_none() && id.split_once('/').is_some_and(|(service, _)| known.reaped.contains(service));
            require!(
                possible.contains(&actual) || is_reaped,
                "checks/definition-kept",
                [Host(host), Subject::name(id)],
                "{} has the definition {actual:?} for the check {id}, but its acknowledged requests allow only \
                 {possible:?}",
                name(host)
            );
        }
        Ok(())
    }
}

/// Verifies that an agent enforces its maximum number of health checks. The agent may reject a registration as over
/// capacity only if the new checks would exceed that maximum. After a successful reload, the count must not exceed the
/// maximum.
fn check_limit(world: &World, host: usize, drawn: &Drawn, reply: &Reply) -> CheckOutcome {
    let Some(agent) = world.agent(host) else { return Ok(()) };
    let (count, limit) = (agent.local().counts().checks, world.hosts[host].config.local.checks);
    let added = drawn.changes.iter().filter(|(_, number)| number.is_some()).count().max(1);
    // After a rejection, the same step may remove checks for another client, or reap a service.
    let peak = count.max(world.hosts[host].peak_checks);
    let is_right = match reply {
        Err(Error::Busy { what: Busy::Checks, .. }) => drawn.is_invalid || peak + added > limit,
        Ok(_) if matches!(drawn.request, Request::Redefine(_)) => count <= limit,
        _ => true,
    };
    require!(
        is_right,
        "checks/limit",
        [Host(host)],
        "{} wrongly replied {reply:?} while it had {count} health checks and a limit of {limit}",
        name(host)
    );
    Ok(())
}

impl Workload for Checks {
    fn name(&self) -> &'static str {
        "checks"
    }

    fn configure(&self, host: usize, config: &mut Config) {
        let local = &mut config.local;
        if self.processor.as_ref().is_some_and(|processor| processor.host == host) {
            local.definitions.services.push(processor::service());
        } else {
            local.probes = self.settings.parallel_runs;
            local.checks = self.settings.most_checks.unwrap_or(local.checks);
        }

        local.reap_interval = Duration::from_millis(self.settings.reap_ms);
        local.min_deregister_after = local.reap_interval;
        local.output_interval = Duration::from_millis(self.settings.output_ms);
        local.script_checks = match self.settings.scripts {
            Scripts::All => ScriptChecks::All,
            Scripts::Unset => ScriptChecks::FilesAndStored,
            Scripts::FromFiles => ScriptChecks::Files,
            Scripts::None => ScriptChecks::Disabled,
        };
    }

    fn prepare(&mut self, world: &mut World) -> CheckOutcome {
        for host in &mut world.hosts {
            let settings = &mut host.check_settings;
            settings.default_timeout = self.settings.default_timeout_ms.map(Duration::from_millis);
            settings.output_bytes = self.settings.output_bytes.unwrap_or(settings.output_bytes);
        }
        Ok(())
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(HealthChecks::default()), Box::new(StoredStates::default())]
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        if let (SLICE_TIMER, Some(processor)) = (timer, &mut self.processor) {
            return processor.end_slice(world, SLICE_TIMER);
        }
        if let Some(Report { host, run, result }) = self.reports.remove(&timer) {
            world.feed(host, Input::CheckDone { id: run, finding: result });
        }
        Ok(())
    }

    /// Schedules the result of a check run. The result is delivered even if the run is cancelled, as can happen in
    /// production.
    fn handle_check_run(&mut self, world: &mut World, host: usize, event: CheckRunEvent<'_>) -> CheckOutcome {
        self.calls.cancelled += u64::from(matches!(event, CheckRunEvent::Cancelled(_)));
        let CheckRunEvent::Started(run) = event else { return Ok(()) };
        // The `exec` workload answers the checks of its health gate.
        if matches!(run.question.plain(), CheckKind::Tcp { address } if address.starts_with("exec.")) {
            return Ok(());
        }
        if super::bystanders::owns(run) || super::fleet::owns(run) {
            return Ok(());
        }
        self.calls.runs += 1;
        if let Some(processor) = self.processor.as_mut().filter(|it| it.owns(host, run)) {
            processor.start(world, run.id, SLICE_TIMER);
            return Ok(());
        }
        let report = match world.has_clients() {
            true => results::draw(self.targets.rng(world), run, self.settings.failure_percent),
            false => Some(results::steady(run)),
        };
        if let Some((took, result)) = report {
            self.last_timer += 1;
            self.reports.insert(self.last_timer, Report { host, run: run.id, result });
            world.set_timer(took, self.last_timer);
        }
        Ok(())
    }

    fn handle_host(&mut self, world: &mut World, host: usize, change: HostChange) -> CheckOutcome {
        match change {
            HostChange::Started => return self.check_definitions(world, host),
            HostChange::Stopped => self.reports.retain(|_, report| report.host != host),
            HostChange::Wiped => {
                self.hosts[host] = Host::default();
                requests::remove_own(&mut world.hosts[host].config.local.definitions);
            }
        }
        Ok(())
    }

    fn handle_notice(&mut self, _world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        if let Notice::Local(RegistrationEvent::Reaped { service, .. }) = notice {
            self.calls.reaped += 1;
            self.hosts[host].reaped.insert(service.clone());
        }
        Ok(())
    }

    /// Returns the time that the workload may need to finish. A hanging health check occupies an execution slot until
    /// it times out, so several such checks may have to time out one after another.
    fn time_to_finish(&self, _: &World) -> Duration {
        Duration::from_secs(120)
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("checks", self.calls.named())]
    }
}

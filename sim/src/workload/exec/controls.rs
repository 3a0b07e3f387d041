//! The features that make remote execution safe to enable: named commands, timeouts and health-gated rollouts. This
//! module configures the agents for them, and generates the jobs that use them.

use std::collections::BTreeMap;

use lictor_core::api::agent::{CheckDefinition, ServiceDefinition};
use lictor_core::api::exec::{NamedCommand, Parameter};
use lictor_core::config::Config;
use lictor_core::exec::coordinator::{CoordinatorEvent, Options};
use lictor_core::exec::layout::{CommandSpec, TIMED_OUT, UNHEALTHY};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::Executors;
use super::callers::Caller;
use crate::check::CheckOutcome;
use crate::check::exec::gated::SERVICE;
use crate::check::exec::intent::{Intent, PARAMETER, ShellForm, TAGGED_SERVICE, args_of};
use crate::check::exec::{Jobs, Run};
use crate::kernel::World;
use crate::kernel::host::FROM_FILE;
use crate::kernel::rng::RngExt as _;
use crate::stats::counts;

/// The named command that the operator's token may run.
pub(super) const GRANTED: &str = "restart";
/// A command that only the management token may run. Its name has [`GRANTED`] as a prefix.
pub(super) const RESTRICTED: &str = "restart-all";
/// A command that no agent defines.
const UNDEFINED: &str = "reboot";
/// The timeout in the definition of [`RESTRICTED`].
const RESTRICTED_TIMEOUT: Duration = Duration::from_secs(3);

/// The address of the service's health check.
pub(super) const CHECK_ADDRESS: &str = "exec.app:80";

/// The agents' settings for named commands, timeouts and health-gated rollouts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Controls {
    /// The hosts that run only named commands.
    only_named: Vec<usize>,
    /// The hosts that define no named commands.
    without_commands: Vec<usize>,
    /// The hosts without an instance of `SERVICE`, the service restarted by rollouts.
    without_service: Vec<usize>,
    /// The interval of the service's health check.
    check_interval_ms: u64,
}

counts! {
    /// Counters that show how often a run exercised named commands, timeouts and health-gated rollouts.
    ControlCounts {
        /// Named commands that agents started.
        named: "named commands started",
        /// Jobs that were submitted with a token that may not run the job's command.
        forbidden: "forbidden jobs",
        /// The number of attempts to forge a job for a named command. The attacker uses write access to `_rexec` to
        /// create, alter or replay the job.
        forgeries: "forgeries",
        /// Commands that were reported as timed out.
        timed_out: "timed out",
        /// Nodes that became healthy after they ran the command of a rollout.
        healthy: "healthy again",
        /// Nodes that did not become healthy in time.
        unhealthy: "unhealthy",
    }
}

/// A generated job.
#[derive(Debug)]
pub(super) struct Draft {
    pub(super) command: CommandSpec,
    pub(super) options: Options,
    pub(super) min_healthy_time: Duration,
    pub(super) intent: Intent,
}

impl Controls {
    pub(super) fn draw(rng: &mut Rng, agents: usize) -> Self {
        let mut hosts = |share| (0..agents).filter(|_| rng.one_in(share)).collect();
        Self {
            only_named: hosts(8),
            without_commands: hosts(12),
            without_service: hosts(6),
            check_interval_ms: *rng.pick(&[1_000, 1_000, 3_000]),
        }
    }

    /// Returns the settings with which every agent has the commands and the service, and runs all jobs.
    pub(super) const fn everywhere() -> Self {
        Self {
            only_named: Vec::new(),
            without_commands: Vec::new(),
            without_service: Vec::new(),
            check_interval_ms: 2_000,
        }
    }

    pub(super) fn validate(&self) -> Result<(), String> {
        match self.check_interval_ms {
            0 => Err("`controls.check_interval_ms` must be at least 1".to_owned()),
            _ => Ok(()),
        }
    }

    pub(super) fn configure(&self, host: usize, config: &mut Config) {
        config.exec.commands.only_named = self.only_named.contains(&host);
        if !self.without_commands.contains(&host) {
            config.exec.commands.defined.extend([GRANTED, RESTRICTED].map(|name| (name.to_owned(), definition(name))));
        }
        if self.without_service.contains(&host) {
            return;
        }
        let interval = Duration::from_millis(self.check_interval_ms);
        config.local.definitions.services.push(ServiceDefinition {
            id: format!("{FROM_FILE}app"),
            name: SERVICE.to_owned(),
            checks: vec![CheckDefinition { tcp: CHECK_ADDRESS.to_owned(), interval, ..CheckDefinition::default() }],
            ..ServiceDefinition::default()
        });
    }
}

fn definition(name: &str) -> NamedCommand {
    let mut parameter = Parameter::default();
    "[0-9]+".clone_into(&mut parameter.pattern);
    let mut command = NamedCommand::default();
    command.args = args_of(name, &format!("{{{{{PARAMETER}}}}}"));
    command.params.insert(PARAMETER.to_owned(), parameter);
    command.timeout = (name == RESTRICTED).then_some(RESTRICTED_TIMEOUT);
    command
}

/// Returns a named command with valid parameters.
pub(super) fn named(name: &str, job: u64) -> CommandSpec {
    CommandSpec::Named { name: name.to_owned(), params: [(PARAMETER.to_owned(), job.to_string())].into() }
}

impl Draft {
    /// Generates a job that runs a shell command, with the options that all plans use.
    fn shell(rng: &mut Rng, job: u64) -> Self {
        let options = Options {
            node: if rng.one_in(4) { "n[1-3]".to_owned() } else { String::new() },
            service: if rng.one_in(6) { "service-0".to_owned() } else { String::new() },
            wait: Duration::from_millis(*rng.pick(&[500, 2_000, 5_000])),
            wait_repl: Duration::from_millis(*rng.pick(&[0, 1, 50, 200])),
            stale: rng.one_in(8),
            max_parallel: rng.one_in(6).then(|| rng.between(1, 3) as usize),
            ..Options::default()
        };
        let command = ShellForm::Line.command(job);
        Self { command, options, min_healthy_time: Duration::ZERO, intent: Intent::default() }
    }

    /// Copies the options that choose the job's targets into its intent. `here` is the user's datacenter.
    fn record_targets(&mut self, here: &str) {
        let Self { options, intent, .. } = self;
        intent.datacenter = options.datacenter.clone().unwrap_or_else(|| here.to_owned());
        intent.is_remote = intent.datacenter != here;
        intent.node_filter.clone_from(&options.node);
        intent.tag = (options.service == TAGGED_SERVICE).then(|| options.tag.clone());
        intent.is_rollout = options.max_parallel.is_some() || options.canary.is_some();
    }

    /// Randomly adds a timeout, a health gate and a named command to a job.
    fn add_controls(&mut self, rng: &mut Rng, job: u64, has_access_control: bool) {
        if rng.one_in(3) {
            self.options.timeout = Some(Duration::from_millis(*rng.pick(&[300, 1_500, 6_000])));
            self.intent.timeout = self.options.timeout;
        }
        if rng.one_in(3) {
            self.add_gate(rng);
        }
        if rng.one_in(2) {
            self.make_named(rng, job, has_access_control);
        }
    }

    fn add_gate(&mut self, rng: &mut Rng) {
        let options = &mut self.options;
        options.service.clear();
        SERVICE.clone_into(&mut options.service_name);
        options.wait_healthy = Some(Duration::from_secs(*rng.pick(&[4, 8])));
        options.max_parallel = *rng.pick(&[None, Some(1), Some(2)]);
        options.max_failures = *rng.pick(&[0, 0, 1, 2]);
        self.min_healthy_time = Duration::from_millis(*rng.pick(&[0, 0, 0, 1_500]));
        self.intent.max_unhealthy = Some(options.max_parallel.unwrap_or(1) + options.max_failures);
    }

    fn make_named(&mut self, rng: &mut Rng, job: u64, has_access_control: bool) {
        let name = *rng.pick(&[GRANTED, GRANTED, GRANTED, GRANTED, RESTRICTED, RESTRICTED, UNDEFINED]);
        self.intent.name = Some(name);
        self.command = named(name, job);
        if name == RESTRICTED {
            self.intent.timeout = self.intent.timeout.into_iter().chain([RESTRICTED_TIMEOUT]).min();
        }
        if let CommandSpec::Named { params, .. } = &mut self.command
            && rng.one_in(8)
        {
            self.intent.has_invalid_params = true;
            invalidate(rng, params);
        }
        if has_access_control && !rng.one_in(3) {
            let caller = *rng.pick(&[Caller::Operator, Caller::Operator, Caller::Forger]);
            self.options.token = Some(caller.secret());
            self.intent.is_forbidden = caller == Caller::Forger || name != GRANTED;
        }
    }
}

impl Executors {
    /// Generates the command and all options of a job.
    pub(super) fn draw_job(&mut self, world: &World, job: u64) -> Draft {
        let rng = &mut self.rng;
        let has_access_control = world.plan.has_access_control();
        let mut draft = Draft::shell(rng, job);
        if self.controls.is_some() && has_access_control && rng.one_in(8) {
            draft.smuggle();
        } else {
            // Almost every option makes the coordinator name its targets, so jobs without them need their own share.
            let is_plain = self.rollouts.is_some() && rng.one_in(4);
            if self.controls.is_some() && !is_plain {
                draft.add_controls(rng, job, has_access_control);
            }
            if self.rollouts.is_some() {
                draft.add_rollout_options(rng, world, job, is_plain);
            }
        }
        draft.record_targets(&world.hosts[0].config.datacenter);

        if let Some(max_unhealthy) = draft.intent.max_unhealthy {
            self.gated.begin(job, max_unhealthy);
        }
        if self.controls.is_some() {
            self.maybe_crash(world);
        }
        draft
    }

    /// Checks that a node of a health-gated rollout reports success only after its service has recovered.
    pub(super) fn check_controls(&mut self, world: &World, job: u64, event: &CoordinatorEvent) -> CheckOutcome {
        match event {
            CoordinatorEvent::Ended { node, code: 0 } if Jobs::lock(world).intent(job).max_unhealthy.is_some() => {
                self.control_counts.healthy += 1;
                self.outages.check_success(world.now(), &Run { job, node: node.clone() })?;
            }
            CoordinatorEvent::Ended { code: TIMED_OUT, .. } => self.control_counts.timed_out += 1,
            CoordinatorEvent::Ended { code: UNHEALTHY, .. } => self.control_counts.unhealthy += 1,
            _ => {}
        }
        Ok(())
    }
}

fn invalidate(rng: &mut Rng, params: &mut BTreeMap<String, String>) {
    match rng.below(4) {
        0 => params.clear(),
        1 => drop(params.insert("unknown".to_owned(), "1".to_owned())),
        2 => params.values_mut().for_each(|value| value.push_str("; reboot")),
        _ => params.values_mut().for_each(|value| value.insert(0, '+')),
    }
}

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
use crate::check::exec::intent::{Intent, MODE, PARAMETER, ShellForm, TAGGED_SERVICE, UNIT, args_of};
use crate::check::exec::{Jobs, Run};
use crate::world::kernel::World;
use crate::world::kernel::host::FROM_FILE;
use crate::world::kernel::rng::RngExt as _;
use crate::world::stats::counts;

/// The named command that the operator's token may run.
pub(super) const GRANTED: &str = "restart";
/// A command that only the management token may run. Its name has [`GRANTED`] as a prefix.
pub(super) const RESTRICTED: &str = "restart-all";
/// A command that no agent defines.
const UNDEFINED: &str = "reboot";
/// The timeout in the definition of [`RESTRICTED`].
const RESTRICTED_TIMEOUT: Duration = Duration::from_secs(1);

/// The address of the service's health check.
pub(super) const CHECK_ADDRESS: &str = "exec.app:80";
/// The address of a further check, which always passes.
pub(super) const STEADY_ADDRESS: &str = "exec.app:81";

/// The agents' settings for named commands, timeouts and health-gated rollouts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Controls {
    /// The hosts that run only named commands.
    only_named: Vec<usize>,
    /// The hosts that define no named commands.
    without_commands: Vec<usize>,
    /// The hosts without an instance of `SERVICE`, the service restarted by rollouts.
    without_service: Vec<usize>,
    /// The hosts whose instance has a second check, which always passes.
    #[serde(default)]
    second_check: Vec<usize>,
    /// The hosts with a second instance, which commands do not disturb.
    #[serde(default)]
    second_instance: Vec<usize>,
    /// The hosts with a further instance that has no check.
    #[serde(default)]
    unchecked_instance: Vec<usize>,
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
        /// Reloads that disabled remote execution or withdrew all commands.
        restrictions: "restricting reloads",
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
        let mut hosts = |share| (0..agents).filter(|_| rng.one_in(share)).take(agents.div_ceil(3)).collect();
        Self {
            only_named: hosts(8),
            without_commands: hosts(12),
            without_service: hosts(10),
            second_check: hosts(4),
            second_instance: hosts(4),
            unchecked_instance: hosts(14),
            check_interval_ms: *rng.pick(&[1_000, 1_000, 1_000, 2_000]),
        }
    }

    /// Returns the settings with which every agent has the commands and the service, and runs all jobs.
    pub(super) const fn everywhere() -> Self {
        Self {
            only_named: Vec::new(),
            without_commands: Vec::new(),
            without_service: Vec::new(),
            second_check: Vec::new(),
            second_instance: Vec::new(),
            unchecked_instance: Vec::new(),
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

        let check = |address: &&str| CheckDefinition {
            tcp: (*address).to_owned(),
            interval: self.check_interval(),
            ..CheckDefinition::default()
        };
        let mut add_instance = |id: &str, addresses: &[&str]| {
            config.local.definitions.services.push(ServiceDefinition {
                id: format!("{FROM_FILE}{id}"),
                name: SERVICE.to_owned(),
                checks: addresses.iter().map(check).collect(),
                ..ServiceDefinition::default()
            });
        };
        add_instance(
            "app",
            if self.second_check.contains(&host) { &[STEADY_ADDRESS, CHECK_ADDRESS] } else { &[CHECK_ADDRESS] },
        );
        if self.second_instance.contains(&host) {
            add_instance("another-app", &[STEADY_ADDRESS]);
        }
        if self.unchecked_instance.contains(&host) {
            add_instance("unchecked-app", &[]);
        }
    }

    pub(super) const fn check_interval(&self) -> Duration {
        Duration::from_millis(self.check_interval_ms)
    }
}

fn definition(name: &str) -> NamedCommand {
    let mut parameter = Parameter::default();
    "[0-9]+".clone_into(&mut parameter.pattern);
    let mut mode = Parameter::default();
    mode.values = MODE.1.map(str::to_owned).into();
    mode.default = Some(MODE.1[0].to_owned());
    let mut unit = Parameter::default();
    "[a-z {}-]+|[0-9]".clone_into(&mut unit.pattern);
    unit.default = Some(UNIT.1.to_owned());

    let mut command = NamedCommand::default();
    command.args = args_of(name, |parameter| format!("{{{{{parameter}}}}}"));
    command.params = [(PARAMETER.to_owned(), parameter), (MODE.0.to_owned(), mode), (UNIT.0.to_owned(), unit)].into();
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
            service: if rng.one_in(30) { "service-0".to_owned() } else { String::new() },
            wait: Duration::from_millis(*rng.pick(&[500, 1_000, 2_000, 5_000])),
            wait_repl: Duration::from_millis(*rng.pick(&[0, 1, 50, 200])),
            stale: rng.one_in(5),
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
    }

    /// Randomly adds a timeout, a health gate and a named command to a job.
    fn add_controls(&mut self, rng: &mut Rng, job: u64, has_access_control: bool, gate_odds: u64) {
        if rng.one_in(3) {
            self.options.timeout = Some(Duration::from_millis(*rng.pick(&[50, 300, 700, 2_000])));
            self.intent.timeout = self.options.timeout;
        }
        if rng.one_in(gate_odds) {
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
        options.wait_healthy = Some(Duration::from_secs(*rng.pick(&[2, 4, 6])));
        self.intent.health_timeout = options.wait_healthy.unwrap_or_default();
        options.max_parallel = *rng.pick(&[None, Some(1), Some(2)]);
        options.max_failures = *rng.pick(&[0, 0, 1, 2]);
        self.min_healthy_time = Duration::from_millis(*rng.pick(&[0, 0, 700, 1_500]));
        self.intent.max_unhealthy = Some(options.max_parallel.unwrap_or(1) + options.max_failures);
    }

    fn make_named(&mut self, rng: &mut Rng, job: u64, has_access_control: bool) {
        let name = *rng.pick(&[GRANTED, RESTRICTED]);
        let name = if rng.one_in(12) { UNDEFINED } else { name };
        self.intent.name = Some(name);
        self.command = named(name, job);
        if name == RESTRICTED {
            // The command has a limit of its own, and independent draws would seldom make the two limits compete.
            if self.options.wait_healthy.is_none() && !rng.one_in(3) {
                self.options.timeout = Some(*rng.pick(&[RESTRICTED_TIMEOUT / 10, RESTRICTED_TIMEOUT * 3]));
            }
            self.intent.timeout = self.options.timeout.into_iter().chain([RESTRICTED_TIMEOUT]).min();
        }
        if let CommandSpec::Named { params, .. } = &mut self.command {
            if rng.one_in(3) {
                params.insert(MODE.0.to_owned(), (*rng.pick(&MODE.1)).to_owned());
            }
            if rng.one_in(3) {
                params.insert(UNIT.0.to_owned(), (*rng.pick(&["db -x", "{{job}}", "7"])).to_owned());
            }
            self.intent.has_invalid_params = self.options.wait_healthy.is_none() && rng.one_in(3);
            if self.intent.has_invalid_params {
                invalidate(rng, params);
            }
            self.intent.params.clone_from(params);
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
        // Only one rollout of the service can run at a time.
        let gate_odds = if self.has_gated_job() { 10 } else { 2 };
        let rng = &mut self.rng;
        let has_access_control = world.plan.has_access_control();
        let mut draft = Draft::shell(rng, job);
        if self.controls.is_some() && has_access_control && rng.one_in(8) {
            draft.smuggle();
        } else {
            // Almost every option makes the coordinator name its targets, so jobs without them need their own share.
            let is_plain = self.rollouts.is_some() && rng.one_in(4);
            if self.controls.is_some() && !is_plain {
                draft.add_controls(rng, job, has_access_control, gate_odds);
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
    let (name, value) = match rng.below(7) {
        0 => return params.clear(),
        1 => ("unknown", "1"),
        2 => (MODE.0, "safer"),
        3 => (UNIT.0, "web; reboot"),
        4 => (UNIT.0, "+7"),
        _ => (UNIT.0, "-rf"),
    };
    params.insert(name.to_owned(), value.to_owned());
}

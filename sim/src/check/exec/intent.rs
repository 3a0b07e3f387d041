//! Records the options with which a user submitted a job. Checks that the job runs only on the agents that those
//! options allow.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::config::{Config, Exec};
use lictor_core::exec::layout::CommandSpec;
use lictor_core::time::Duration;
use regex::Regex;

use super::Run;
use super::gated::SERVICE;
use crate::check::CheckOutcome;
use crate::require;

/// The ID of a service that some agents define in their configuration, with one tag.
pub(crate) const TAGGED_SERVICE: &str = "file-rollout";
/// The parameter that every named command takes. Its value is the job number.
pub(crate) const PARAMETER: &str = "job";
/// An optional parameter with a list of values, of which the first is the default.
pub(crate) const MODE: (&str, [&str; 2]) = ("mode", ["safe", "-f"]);
/// An optional parameter with a pattern, and its default.
pub(crate) const UNIT: (&str, &str) = ("unit", "web");
/// The beginning of every script, which is not valid UTF-8.
const SCRIPT_START: &[u8] = b"\xff\njob ";

/// Returns the arguments of a named command, given the value of each parameter.
pub(crate) fn args_of(name: &str, value_of: impl Fn(&str) -> String) -> Vec<String> {
    let job = format!("--job={}", value_of(PARAMETER));
    vec!["run".to_owned(), name.to_owned(), value_of(MODE.0), value_of(UNIT.0), job]
}

/// Returns the number of the job that a command belongs to, if any.
pub(crate) fn job_of(order: &CommandSpec) -> Option<u64> {
    let number = match order {
        CommandSpec::Command(line) => line.strip_prefix("job ")?,
        CommandSpec::Program(args) => args.last()?.strip_prefix("--job=")?,
        CommandSpec::Script(script) => std::str::from_utf8(script.strip_prefix(SCRIPT_START)?).ok()?,
        CommandSpec::Named { .. } => return None,
    };
    number.parse().ok()
}

/// The form of a command that is not named.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum ShellForm {
    #[default]
    Line,
    Program,
    Script,
}

impl ShellForm {
    /// Returns the command of job number `job`.
    pub(crate) fn command(self, job: u64) -> CommandSpec {
        match self {
            Self::Line => CommandSpec::Command(format!("job {job}")),
            Self::Program => CommandSpec::Program(vec!["task".to_owned(), String::new(), format!("--job={job}")]),
            Self::Script => CommandSpec::Script([SCRIPT_START, job.to_string().as_bytes()].concat().into()),
        }
    }
}

/// The options with which a user submitted a job. The default is a shell command for all nodes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Intent {
    /// The name of the command, or `None` for a shell command.
    pub(crate) name: Option<&'static str>,
    pub(crate) form: ShellForm,
    /// The parameters that the user has passed to the named command.
    pub(crate) params: BTreeMap<String, String>,
    /// The node that the job's filter expression excludes.
    pub(crate) excluded: Option<&'static str>,
    /// Whether the user's token lacks the permission for the command.
    pub(crate) is_forbidden: bool,
    /// Whether the parameters of the named command are invalid.
    pub(crate) has_invalid_params: bool,
    /// The datacenter in which the job must run.
    pub(crate) datacenter: String,
    /// Whether the user is in another datacenter.
    pub(crate) is_remote: bool,
    /// A regular expression for the names of the targets.
    pub(crate) node_filter: String,
    /// Set if the targets must have [`TAGGED_SERVICE`]. An empty string accepts any tag.
    pub(crate) tag: Option<String>,
    /// The nodes on which the coordinator has started the job so far. This is set only if the coordinator targets nodes
    /// by name.
    pub(crate) started: Option<BTreeSet<String>>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) health_timeout: Duration,
    /// Whether the user plans to end the job early, or to follow it for a long time. Many of its commands never exit.
    pub(crate) is_open_ended: bool,
    /// Whether the job's commands write much output.
    pub(crate) is_verbose: bool,
    /// The maximum number of nodes that may be unhealthy at the same time. Set only for a health-gated rollout.
    pub(crate) max_unhealthy: Option<usize>,
}

impl Intent {
    /// Returns whether an agent must reject the job while its settings are `accepted`.
    pub(crate) fn is_rejected_by(&self, config: &Config, accepted: &Exec) -> bool {
        let instances = || config.local.definitions.services.iter().filter(|service| service.name == SERVICE);
        let has_checks = instances().next().is_some() && instances().all(|service| !service.checks.is_empty());
        let is_known =
            self.name.map_or(!accepted.commands.only_named, |name| accepted.commands.defined.contains_key(name));
        !is_known || self.has_invalid_params || self.is_forbidden || self.max_unhealthy.is_some() && !has_checks
    }

    /// Returns the value of a parameter, or its default.
    fn value_of(&self, parameter: &str) -> String {
        let default = if parameter == MODE.0 { MODE.1[0] } else { UNIT.1 };
        self.params.get(parameter).map_or(default, String::as_str).to_owned()
    }

    /// Checks the environment of a command, apart from the job's ID.
    pub(crate) fn check_environment(&self, run: &Run, env: &[(String, String)]) -> CheckOutcome {
        let mut expected = vec![("LICTOR_NODE_NAME".to_owned(), run.node.clone())];
        if let Some(name) = self.name {
            expected.push(("LICTOR_COMMAND".to_owned(), name.to_owned()));
            let variable = |name: &str| (format!("LICTOR_PARAM_{}", name.to_uppercase()), self.value_of(name));
            expected.extend([PARAMETER, MODE.0, UNIT.0].map(variable));
        }
        let is_complete = expected.iter().all(|variable| env.contains(variable));
        require!(is_complete, "exec/command-intact", [], "{run:?} has the environment {env:?}, expected {expected:?}");
        Ok(())
    }

    /// Returns whether the job's datacenter and filters match an agent.
    fn targets(&self, config: &Config) -> bool {
        let has_name = Regex::new(&self.node_filter).is_ok_and(|filter| filter.is_match(&config.name));
        let service = config.local.definitions.services.iter().find(|service| service.id == TAGGED_SERVICE);
        let has_service = self.tag.as_ref().is_none_or(|wanted| {
            service.is_some_and(|service| wanted.is_empty() || service.tags.iter().flatten().any(|tag| tag == wanted))
        });
        config.datacenter == self.datacenter && has_name && has_service && self.excluded != Some(&config.name)
    }

    /// Checks that an agent was allowed to run this job, and that it started the right command. `order` is the command
    /// that the agent started.
    pub(crate) fn check_start(&self, run: &Run, order: &CommandSpec, config: &Config, accepted: &Exec) -> CheckOutcome {
        let Run { job, node } = run;
        require!(
            !self.is_forbidden,
            "exec/command-granted",
            [Subject::name(node)],
            "{node} ran {order:?}, although the token of job {job} has no permission to run that command"
        );
        require!(
            !self.is_rejected_by(config, accepted),
            "exec/command-accepted",
            [Subject::name(node)],
            "{node} ran {order:?}, although its configuration rejects job {job}: {self:?}"
        );
        let expected = match self.name {
            Some(name) => CommandSpec::Program(args_of(name, |parameter| self.value_of(parameter))),
            None => self.form.command(*job),
        };
        require!(
            *order == expected,
            "exec/command-intact",
            [Subject::name(node)],
            "{node} ran {order:?} for job {job}, expected {expected:?}"
        );
        require!(
            self.targets(config) && self.started.as_ref().is_none_or(|started| started.contains(node)),
            "exec/runs-where-addressed",
            [Subject::name(node)],
            "{node} ran job {job}, although the job's submitter has not asked that node to run it: {self:?}"
        );
        Ok(())
    }
}

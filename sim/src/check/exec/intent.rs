//! Records the options with which a user submitted a job. Checks that the job runs only on the agents that those
//! options allow.

use std::collections::BTreeSet;

use lictor_core::config::{Config, Exec};
use lictor_core::exec::layout::CommandSpec;
use lictor_core::time::Duration;
use regex::Regex;

use super::Run;
use crate::check::CheckOutcome;
use crate::require;

/// The ID of a service that some agents define in their configuration, with one tag.
pub(crate) const TAGGED_SERVICE: &str = "file-rollout";
/// The parameter that every named command takes. Its value is the job number.
pub(crate) const PARAMETER: &str = "job";
/// The beginning of every script, which is not valid UTF-8.
const SCRIPT_START: &[u8] = b"\xff\njob ";

/// Returns the arguments of the named command when its [`PARAMETER`] is set to `value`.
pub(crate) fn args_of(name: &str, value: &str) -> Vec<String> {
    vec!["run".to_owned(), name.to_owned(), format!("--job={value}")]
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
    /// Whether the job has canaries or limited parallelism.
    pub(crate) is_rollout: bool,
    /// The nodes on which the coordinator has started the job so far. This is set only if the coordinator targets nodes
    /// by name.
    pub(crate) started: Option<BTreeSet<String>>,
    pub(crate) timeout: Option<Duration>,
    /// The maximum number of nodes that may be unhealthy at the same time. Set only for a health-gated rollout.
    pub(crate) max_unhealthy: Option<usize>,
}

impl Intent {
    /// Returns whether an agent must reject the job.
    pub(crate) fn is_rejected_by(&self, accepted: &Exec) -> bool {
        let is_known =
            self.name.map_or(!accepted.commands.only_named, |name| accepted.commands.defined.contains_key(name));
        !is_known || self.has_invalid_params || self.is_forbidden
    }

    /// Returns whether the job's datacenter and filters match an agent.
    fn targets(&self, config: &Config) -> bool {
        let has_name = Regex::new(&self.node_filter).is_ok_and(|filter| filter.is_match(&config.name));
        let service = config.local.definitions.services.iter().find(|service| service.id == TAGGED_SERVICE);
        let has_service = self.tag.as_ref().is_none_or(|wanted| {
            service.is_some_and(|service| wanted.is_empty() || service.tags.iter().flatten().any(|tag| tag == wanted))
        });
        config.datacenter == self.datacenter && has_name && has_service
    }

    /// Checks that an agent was allowed to run this job, and that it started the right command. `order` is the command
    /// that the agent started.
    pub(crate) fn check_start(&self, run: &Run, order: &CommandSpec, config: &Config) -> CheckOutcome {
        let Run { job, node } = run;
        require!(
            !self.is_forbidden,
            "exec/command-granted",
            [Subject::name(node)],
            "{node} ran {order:?}, although the token of job {job} has no permission to run that command"
        );
        require!(
            !self.is_rejected_by(&config.exec),
            "exec/command-accepted",
            [Subject::name(node)],
            "{node} ran {order:?}, although its configuration rejects job {job}: {self:?}"
        );
        let expected = match self.name {
            Some(name) => CommandSpec::Program(args_of(name, &job.to_string())),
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

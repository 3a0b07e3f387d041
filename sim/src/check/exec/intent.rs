//! Records the options with which a user submitted a job. Checks that the job runs only on the agents that those
//! options allow.

use std::collections::BTreeSet;

use lictor_core::config::Exec;
use lictor_core::exec::layout::CommandSpec;
use lictor_core::time::Duration;

use super::Run;
use crate::check::CheckOutcome;
use crate::require;

/// The node filter for jobs that target only some nodes.
pub(crate) const SOME_NODES: &str = "n[1-3]";
/// The parameter that every named command takes. Its value is the job number.
pub(crate) const PARAMETER: &str = "job";

/// Returns the arguments of the named command when its [`PARAMETER`] is set to `value`.
pub(crate) fn args_of(name: &str, value: &str) -> Vec<String> {
    vec!["run".to_owned(), name.to_owned(), format!("--job={value}")]
}

/// Extracts the job number from the arguments of a named command.
pub(super) fn job_in(args: &[String]) -> Option<u64> {
    args.last()?.strip_prefix("--job=")?.parse().ok()
}

/// The options with which a user submitted a job. The default is a shell command for all nodes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Intent {
    /// The name of the command, or `None` for a shell command.
    pub(crate) name: Option<&'static str>,
    /// Whether the user's token lacks the permission for the command.
    pub(crate) is_forbidden: bool,
    /// Whether the parameters of the named command are invalid.
    pub(crate) has_invalid_params: bool,
    /// Whether the job has the node filter [`SOME_NODES`].
    pub(crate) is_for_some_nodes: bool,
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

    /// Checks that an agent was allowed to run this job, and that it started the right command. `order` is the command
    /// that the agent started.
    pub(crate) fn check_start(&self, run: &Run, order: &CommandSpec, accepted: &Exec) -> CheckOutcome {
        let Run { job, node } = run;
        require!(
            !self.is_forbidden,
            "exec/command-granted",
            [Subject::name(node)],
            "{node} ran {order:?}, although the token of job {job} has no permission to run that command"
        );
        require!(
            !self.is_rejected_by(accepted),
            "exec/command-accepted",
            [Subject::name(node)],
            "{node} ran {order:?}, although its configuration rejects job {job}: {self:?}"
        );
        let expected = match self.name {
            Some(name) => CommandSpec::Program(args_of(name, &job.to_string())),
            None => super::command_of(*job),
        };
        require!(
            *order == expected,
            "exec/command-intact",
            [Subject::name(node)],
            "{node} ran {order:?} for job {job}, expected {expected:?}"
        );
        let matches = !self.is_for_some_nodes || ["n1", "n2", "n3"].iter().any(|name| node.contains(name));
        require!(
            matches && self.started.as_ref().is_none_or(|started| started.contains(node)),
            "exec/runs-where-addressed",
            [Subject::name(node)],
            "{node} ran job {job}, although the job's submitter has not asked that node to run it: {self:?}"
        );
        Ok(())
    }
}

//! What the user of a job asked for, and where the job may therefore run.

use std::collections::BTreeSet;

use lictor_core::exec::layout::CommandSpec;
use lictor_core::time::Duration;

use super::Run;
use crate::check::CheckOutcome;
use crate::require;

/// The node filter of jobs that address only some nodes.
pub(crate) const SOME_NODES: &str = "n[1-3]";
/// The parameter of every named command. Its value is the number of the job.
pub(crate) const PARAMETER: &str = "job";

/// Returns the arguments of a named command for a value of [`PARAMETER`].
pub(crate) fn args_of(name: &str, value: &str) -> Vec<String> {
    vec!["run".to_owned(), name.to_owned(), format!("--job={value}")]
}

/// Returns the number of the job in the arguments of a named command.
pub(super) fn job_in(args: &[String]) -> Option<u64> {
    args.last()?.strip_prefix("--job=")?.parse().ok()
}

/// What the user of a job asked for. The default is a shell command for all nodes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Intent {
    /// The name of the command, unless it is a shell command.
    pub(crate) name: Option<&'static str>,
    /// Whether the user's token lacks the permission for the command.
    pub(crate) is_forbidden: bool,
    /// Whether the parameters of the named command are invalid.
    pub(crate) has_invalid_params: bool,
    /// Whether the job has the node filter [`SOME_NODES`].
    pub(crate) is_for_some_nodes: bool,
    /// The nodes that the coordinator has started so far, if it addresses nodes by name.
    pub(crate) started: Option<BTreeSet<String>>,
    pub(crate) timeout: Option<Duration>,
    /// In a health-gated rollout, the number of nodes that may be unhealthy at once.
    pub(crate) max_unhealthy: Option<usize>,
}

/// The commands that the configuration of an agent accepts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Accepted {
    pub(crate) names: &'static [&'static str],
    pub(crate) shell: bool,
}

impl Intent {
    /// Returns whether an agent must reject the job.
    pub(crate) fn is_rejected_by(&self, accepted: Accepted) -> bool {
        let is_known = self.name.map_or(accepted.shell, |name| accepted.names.contains(&name));
        !is_known || self.has_invalid_params || self.is_forbidden
    }

    /// Checks that an agent may start `order` for this job.
    pub(crate) fn check_start(&self, run: &Run, order: &CommandSpec, accepted: Accepted) -> CheckOutcome {
        let Run { job, node } = run;
        require!(
            !self.is_forbidden,
            "exec/command-granted",
            [Subject::name(node)],
            "{node} ran {order:?}, although the token of job {job} is not granted that command"
        );
        require!(
            !self.is_rejected_by(accepted),
            "exec/command-accepted",
            [Subject::name(node)],
            "{node} ran {order:?}, although its configuration ({accepted:?}) rejects job {job}: {self:?}"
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
            "{node} ran job {job}, although the job's user has not addressed that node: {self:?}"
        );
        Ok(())
    }
}

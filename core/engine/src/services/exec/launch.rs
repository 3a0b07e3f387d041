//! Resolves a job's command into a program, an environment and a timeout.

use super::layout::{CommandSpec, JobPath};
use crate::api::exec::Commands;
use crate::time::Duration;

/// A command that has been resolved and checked against the agent's configuration.
#[derive(Debug)]
pub(super) struct Launch {
    /// The command, which is never [`CommandSpec::Named`].
    pub(super) order: CommandSpec,
    pub(super) env: Vec<(String, String)>,
    /// The timeout from the definition of a named command.
    pub(super) timeout: Option<Duration>,
}

impl Launch {
    /// Resolves a job's command. If the configuration does not allow the command, returns an error message for the user
    /// who submitted the job.
    pub(super) fn of(order: CommandSpec, commands: &Commands, node: &str, path: &JobPath) -> Result<Self, String> {
        let mut env = vec![
            ("LICTOR_NODE_NAME".to_owned(), node.to_owned()),
            ("LICTOR_JOB_ID".to_owned(), path.session().to_string()),
        ];
        match order {
            CommandSpec::Named { name, params } => {
                let invocation = commands.resolve(&name, &params)?;
                env.push(("LICTOR_COMMAND".to_owned(), name));
                let params = invocation.params.into_iter();
                env.extend(params.map(|(name, value)| (format!("LICTOR_PARAM_{}", name.to_ascii_uppercase()), value)));
                Ok(Self { order: CommandSpec::Program(invocation.args), env, timeout: invocation.timeout })
            }
            _ if commands.only_named => {
                Err("the agent runs only the named commands that are defined in its configuration".to_owned())
            }
            order => Ok(Self { order, env, timeout: None }),
        }
    }
}

//! `lictor leave` and `lictor reload`: each sends a single request that makes the agent leave the cluster or reload its
//! configuration.

use std::process::ExitCode;

use crate::client::{AgentOptions, Client};
use crate::error::{self, CommandError};
use crate::line::one_line;

/// Gracefully leaves the cluster and shuts down the agent
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Gracefully leaves the cluster and shuts down the agent. The other members mark the agent as left\n\
                  rather than failed.\n\n    \
                  $ lictor leave -http-addr=10.0.0.5:8500"
)]
pub(crate) struct LeaveArgs {
    #[command(flatten)]
    client: AgentOptions,
    /// Extra arguments are ignored.
    #[arg(hide = true)]
    _rest: Vec<String>,
}

/// Reloads the agent's configuration files
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Reloads the agent's configuration files. A reload applies changes to services, checks, watches,\n\
                  tokens, certificates, DNS settings, node metadata, connection limits and the log level. The\n\
                  command reports errors in the files, and lists any changed settings that require a restart.\n\n    \
                  $ lictor reload"
)]
pub(crate) struct ReloadArgs {
    #[command(flatten)]
    client: AgentOptions,
    /// Extra arguments are ignored.
    #[arg(hide = true)]
    _rest: Vec<String>,
}

pub(crate) fn leave(args: LeaveArgs) -> ExitCode {
    let left = Client::of_agent(args.client).and_then(|client| client.call(|api| api.agent().leave()));
    let left = left.map_err(|error| CommandError(error.message("leaving")));
    error::status_on_stdout(left.map(|()| say!("Graceful leave complete")))
}

pub(crate) fn reload(args: ReloadArgs) -> ExitCode {
    let reloaded = Client::of_agent(args.client).and_then(|client| client.call(|api| api.agent().reload()));
    error::status_on_stdout(reloaded.map_err(|error| CommandError(error.message("reloading"))).map(|reloaded| {
        say!("Configuration reload triggered");
        if !reloaded.restart_required.is_empty() {
            let keys = reloaded.restart_required.join(", ");
            complain!("These settings have changed but will take effect only after a restart: {}", one_line(&keys));
        }
    }))
}

//! `lictor leave` and `lictor reload`: one request each, which tells the agent to do so.

use std::process::ExitCode;

use crate::client::{AgentOptions, Answer, Client};
use crate::error::{self, CommandError};

/// Gracefully leaves the cluster and shuts down the agent
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Gracefully leaves the cluster and shuts down the agent. The other members do not consider it \
                  failed.\n\n    $ lictor leave -http-addr=10.0.0.5:8500"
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
    long_about = "Reloads the agent's configuration files. The log level, services and checks can change while the \
                  agent runs. Unlike\nSIGHUP, this command reports errors in the files.\n\n    $ lictor reload"
)]
pub(crate) struct ReloadArgs {
    #[command(flatten)]
    client: AgentOptions,
    /// Extra arguments are ignored.
    #[arg(hide = true)]
    _rest: Vec<String>,
}

pub(crate) fn leave(args: LeaveArgs) -> ExitCode {
    trigger(args.client, "agent/leave", "leaving", "Graceful leave complete")
}

pub(crate) fn reload(args: ReloadArgs) -> ExitCode {
    trigger(args.client, "agent/reload", "reloading", "Configuration reload triggered")
}

/// Sends a PUT without a body, and prints `done`, or the error of `doing` that.
fn trigger(options: AgentOptions, path: &str, doing: &str, done: &str) -> ExitCode {
    let answer = Client::of_agent(options)
        .and_then(|client| client.put(path, &[], ""))
        .and_then(Answer::ok)
        .map_err(|error| CommandError(error.message(doing)));
    error::status_on_stdout(answer.map(|_| say!("{done}")))
}

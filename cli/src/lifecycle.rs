//! `lictor leave` and `lictor reload`: one request each, which tells the agent to do so.

use std::process::ExitCode;

use bytes::Bytes;
use serde::Deserialize;

use crate::client::{AgentOptions, Answer, Client};
use crate::error::{self, CommandError};
use crate::line::one_line;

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
    long_about = "Reloads the agent's configuration files: services, checks, watches, tokens, certificates, DNS \
                  settings, node metadata,\nconnection limits and the log level. Reports errors in the files, and \
                  changed settings that need a restart.\n\n    $ lictor reload"
)]
pub(crate) struct ReloadArgs {
    #[command(flatten)]
    client: AgentOptions,
    /// Extra arguments are ignored.
    #[arg(hide = true)]
    _rest: Vec<String>,
}

pub(crate) fn leave(args: LeaveArgs) -> ExitCode {
    let left = trigger(args.client, "agent/leave", "leaving");
    error::status_on_stdout(left.map(|_| say!("Graceful leave complete")))
}

pub(crate) fn reload(args: ReloadArgs) -> ExitCode {
    error::status_on_stdout(trigger(args.client, "agent/reload", "reloading").map(|body| {
        say!("Configuration reload triggered");
        // The body is empty if all settings were applied.
        if let Ok(Reloaded { restart_required }) = serde_json::from_slice(&body) {
            let keys = restart_required.join(", ");
            complain!("These settings have changed, and take effect only after a restart: {}", one_line(&keys));
        }
    }))
}

/// The response to a reload that could not apply all settings.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Reloaded {
    restart_required: Vec<String>,
}

/// Sends a PUT without a body, and returns the body of the response. The error says what the command was `doing`.
fn trigger(options: AgentOptions, path: &str, doing: &str) -> Result<Bytes, CommandError> {
    Client::of_agent(options)
        .and_then(|client| client.put(path, &[], ""))
        .and_then(Answer::ok)
        .map_err(|error| CommandError(error.message(doing)))
}

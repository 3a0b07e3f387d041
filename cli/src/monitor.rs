//! `lictor monitor`: streams the agent's log.

use std::io;
use std::process::ExitCode;

use crate::client::{AgentOptions, Answer, Client, Error};
use crate::error::{self, CommandError};
use crate::format::Format;

/// Streams the agent's log
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Streams the agent's log until interrupted. The log level can be more verbose than the level that\n\
                  the agent is configured with.\n\n    \
                  $ lictor monitor -log-level=debug"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: AgentOptions,
    #[command(flatten)]
    format: Format,
    /// Print each line as a JSON object. Same as -format=json.
    #[arg(long)]
    log_json: bool,
    /// Log level: trace, debug, info, warn or err.
    #[arg(long, value_name = "level", default_value = "info")]
    log_level: String,
    /// Extra arguments are ignored.
    #[arg(hide = true)]
    _rest: Vec<String>,
}

pub(crate) fn run(args: Args) -> ExitCode {
    error::status(follow(args))
}

fn follow(args: Args) -> Result<(), CommandError> {
    let failed = |error: Error| CommandError(error.message("starting monitor"));
    let client = Client::of_agent(args.client).map_err(failed)?;
    let mut query = vec![("loglevel", args.log_level.as_str())];
    query.extend((args.log_json || args.format.is_json()).then_some(("logjson", "true")));
    let followed = client.follow("agent/monitor", &query, &mut io::stdout().lock());
    match followed.and_then(|answer| answer.map(Answer::ok).transpose()) {
        Ok(None) => Ok(()),
        // The reader has closed the pipe.
        Err(Error::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        // Report an invalid log level with the wording of Consul's RPC protocol.
        Err(error @ Error::Status { .. }) => Err(CommandError(format!("Error starting monitor: {}", error.text()))),
        Ok(Some(_)) | Err(Error::Broken { .. }) => Err(ended()),
        Err(error) => Err(failed(error)),
    }
}

/// Creates the error that reports the end of the log stream. The stream ends only when the agent stops.
fn ended() -> CommandError {
    CommandError("the log stream ended: the agent has stopped or crashed".to_owned())
}

//! `lictor ready`: the readiness probe.

use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use hyper::StatusCode;
use lictor_agent::support::ready_file;
use lictor_core::duration;

use crate::client::{AgentOptions, Client, Error, go_boolean};
use crate::error::{self, CommandError};
use crate::line::one_line;

/// The pause between two requests.
const POLL: Duration = Duration::from_millis(200);

/// The timeout of one request. A frozen agent accepts connections, but never responds.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Checks whether the agent is ready
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Checks whether the agent is ready. A server is ready when it is a caught-up voter, is in contact\n\
                  with a leader, and the server that it replaces has been removed. A client agent is ready when it\n\
                  knows a live server. When you restart or replace servers, wait until each one is ready before you\n\
                  stop the next.\n\n\
                  The exit status is 0 if the agent is ready, and 1 otherwise. No ACL token is needed.\n\n    \
                  $ lictor ready -wait=2m"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: AgentOptions,
    /// How long to wait for the agent to start and become ready, such as 30s. [default: check once]
    #[arg(long, value_name = "duration", value_parser = parse_wait)]
    wait: Option<Duration>,
}

fn parse_wait(text: &str) -> Result<Duration, String> {
    duration::parse_positive(text).map(Option::unwrap_or_default).ok_or_else(|| duration::why_not(text))
}

pub(crate) fn run(args: Args) -> ExitCode {
    error::status(wait(args).map(|()| say!("Ready")).map_err(|error| CommandError(describe(&error))))
}

fn wait(args: Args) -> Result<(), Error> {
    let Args { client: options, wait } = args;
    let mut address = published_address();
    let mut client = Client::of_agent(options.clone().or_address(address.clone()))?;
    let start = Instant::now();
    loop {
        let api = client.api().clone().with_timeout(Some(TIMEOUT));
        match client.call(|_| api.agent().ready()) {
            Err(error) if error.is_transient() && start.elapsed() < wait.unwrap_or_default() => thread::sleep(POLL),
            result => return result,
        }

        // The agent may have started in the meantime.
        let latest = published_address();
        if latest != address {
            address = latest;
            client = Client::of_agent(options.clone().or_address(address.clone()))?;
        }
    }
}

/// Returns the API's address from the agent's address file. Prefers HTTP, which needs no certificates.
fn published_address() -> Option<String> {
    let content = ready_file::read(&ready_file::address_file()?)?;
    let wants_tls = std::env::var("CONSUL_HTTP_SSL").is_ok_and(|value| go_boolean(&value) == Some(true));
    if let Some(address) = content["http"].as_str().filter(|_| !wants_tls) {
        return Some(address.to_owned());
    }

    let address = content["https"].as_str()?;
    Some(if address.starts_with("unix://") { address.to_owned() } else { format!("https://{address}") })
}

fn describe(error: &Error) -> String {
    match error {
        Error::Status { status: StatusCode::SERVICE_UNAVAILABLE, text } => {
            format!("Not ready: {}", one_line(text.trim_end()))
        }
        Error::Status { status: StatusCode::NOT_FOUND, .. } => {
            "The agent has no readiness probe: upgrade it, or use \"lictor status\"".to_owned()
        }
        _ => error.message("checking readiness"),
    }
}

//! `lictor watch`: prints changes or passes them to a command.

mod definition;
mod follow;
mod handler;
mod subject;

use std::process::ExitCode;

use clap::ArgAction;
pub(crate) use definition::{Definition, HandlerKind, parse as definitions};
pub(crate) use follow::{Change, Follower};
pub(crate) use handler::Handler;
use hyper::Method;
use lictor_runtime::guard::Guard;
use subject::{Subject, SubjectOptions};

use crate::client::{self, Answer, Client, Error, Options};
use crate::error::{self, CommandError};
use crate::help;
use crate::signals::{ENDING, Signals};

/// Watches for changes
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Watches for changes and runs a command on each one, with the new value as JSON on its standard \
                  input and\nCONSUL_INDEX in its environment. Without a command it prints the value once and \
                  exits.\n\n    $ lictor watch -type=key -key=config/web ./reload.sh\n    $ lictor watch \
                  -type=service -service=web -passingonly=true"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: Options,
    /// Key to watch. Requires -type=key.
    #[arg(long, value_name = "key", default_value = "")]
    key: String,
    /// Event name to watch. Requires -type=event. [default: all events]
    #[arg(long, value_name = "name", default_value = "")]
    name: String,
    /// Set to true to watch passing instances only. Requires -type=service.
    #[arg(long, value_name = "bool", default_value = "")]
    passingonly: String,
    /// Key prefix to watch. Requires -type=keyprefix.
    #[arg(long, value_name = "prefix", default_value = "")]
    prefix: String,
    /// Service to watch. Requires -type=service; optional for -type=checks.
    #[arg(long, value_name = "name", default_value = "")]
    service: String,
    /// Run the command with a shell. [default: true]
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    shell: Option<bool>,
    /// State of the checks to watch. Requires -type=checks. [default: any]
    #[arg(long, value_name = "state", default_value = "")]
    state: String,
    /// Service tag to filter on. May be repeated: an instance must have all tags. Requires -type=service.
    #[arg(long, value_name = "tag", action = ArgAction::Append)]
    tag: Vec<String>,
    /// Watch type: key, keyprefix, services, nodes, service, checks or event.
    #[arg(long, value_name = "type", default_value = "")]
    r#type: String,
    /// Handler command and its arguments.
    command: Vec<String>,
}

pub(crate) fn run(args: Args) -> ExitCode {
    error::status(plan(args).and_then(|watch| {
        let runtime = client::runtime().map_err(|error| failed(&error))?;
        runtime.block_on(watch.run())
    }))
}

/// Validated options.
struct Watch {
    client: Client,
    subject: Subject,
    handler: Option<Handler>,
}

fn failed(error: &Error) -> CommandError {
    CommandError(format!("Error querying Lictor agent: {error}"))
}

fn plan(args: Args) -> Result<Watch, CommandError> {
    let Args { client, key, name, passingonly, prefix, service, shell, state, tag, r#type, command } = args;
    if r#type.is_empty() {
        return Err(help::after("Watch type must be specified", &["watch"]));
    }
    let words = SubjectOptions {
        key,
        name,
        passing_only: passingonly,
        prefix,
        service,
        stale: client.is_stale(),
        state,
        tags: tag,
    };
    let subject = Subject::of(&r#type, words).map_err(CommandError)?;
    let client = Client::new(client).map_err(|error| failed(&error))?;
    let handler = (!command.is_empty()).then(|| Handler::new(command, shell.unwrap_or(true)));
    Ok(Watch { client, subject, handler })
}

impl Watch {
    async fn run(self) -> Result<(), CommandError> {
        let failed = |error| CommandError(format!("Error watching: {error}"));
        let mut signals = Signals::new(&client::not_ignored(&ENDING)).map_err(failed)?;
        tokio::select! {
            done = self.watch() => done,
            // Stopping a watch is its regular end.
            _ = signals.next() => Ok(()),
        }
    }

    async fn watch(self) -> Result<(), CommandError> {
        let there = self.client.ask(&Method::GET, "agent/self", &[], "").await.and_then(Answer::ok);
        there.map_err(|error| failed(&error))?;
        let guard = Guard::of_this_program().map_err(|error| CommandError(format!("Error watching: {error}")))?;
        let mut follower = Follower::new(self.client, self.subject);
        loop {
            let Change { index, json } = follower.next(|why| complain!("{why}")).await.map_err(CommandError)?;
            let Some(handler) = &self.handler else {
                say!("{}", subject::indented(&json));
                return Ok(());
            };
            let done = handler.run(index, &json, Some(&guard)).await;
            done.map_err(|why| CommandError(format!("Error executing handler: {why}")))?;
        }
    }
}

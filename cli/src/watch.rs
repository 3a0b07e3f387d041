//! `lictor watch`: prints changes or passes them to a command.

mod changes;

use std::process::ExitCode;

use clap::ArgAction;
use hyper::StatusCode;
use lictor_agent::watch::{Handler, SubjectOptions, check_filter, filtered_watch, next_change};
use lictor_client::http::Method;
use lictor_client::watch::Subject;
use lictor_client::{Indexed, Response};
use lictor_runtime::guard::Guard;

use crate::client::{self, Client, Error, Options};
use crate::error::{self, CommandError};
use crate::help;
use crate::line::printable_json;
use crate::signals::{ENDING, Signals};

/// Watches for changes
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Watches for changes and runs a command after each change. The command receives the new value as\n\
                  JSON on its standard input, and the index in the environment variable CONSUL_INDEX. If no command\n\
                  is given, the current value is printed once.\n\n    \
                  $ lictor watch -type=key -key=config/web ./reload.sh\n    \
                  $ lictor watch -type=service -service=web -passingonly=true\n\n\
                  With -changes, prints the current state of any number of keys, prefixes and services, and then\n\
                  each change until interrupted.\n\n    \
                  $ lictor watch -changes -prefix=config/ -key=leader -service=web"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: Options,
    /// Print the current state of the given keys, prefixes and services, and then each change to them.
    #[arg(long)]
    changes: bool,
    /// Resume after this cursor. With -format=json, each update includes its cursor. Requires -changes.
    #[arg(long, value_name = "cursor")]
    cursor: Option<String>,
    /// Filter expression that results must match. Requires -type=services, nodes, service or checks.
    #[arg(long, value_name = "expression", default_value = "")]
    filter: String,
    /// Output format: json or pretty. The pretty format requires -changes. [default: pretty with -changes, otherwise
    /// json]
    #[arg(long, value_name = "format", value_parser = ["pretty", "json"])]
    format: Option<String>,
    /// Key to watch. Requires -type=key or -changes. Can be specified multiple times with -changes.
    #[arg(long, value_name = "key", action = ArgAction::Append)]
    key: Vec<String>,
    /// Event name to watch. Requires -type=event. [default: all events]
    #[arg(long, value_name = "name", default_value = "")]
    name: String,
    /// Set to true to watch passing instances only. Requires -type=service.
    #[arg(long, value_name = "bool", default_value = "")]
    passingonly: String,
    /// Key prefix to watch. Requires -type=keyprefix or -changes. Can be specified multiple times with -changes.
    #[arg(long, value_name = "prefix", action = ArgAction::Append)]
    prefix: Vec<String>,
    /// Service to watch. Required for -type=service, and optional for -type=checks. Can be specified multiple times with
    /// -changes.
    #[arg(long, value_name = "name", action = ArgAction::Append)]
    service: Vec<String>,
    /// Run the command in a shell. [default: true]
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    shell: Option<bool>,
    /// State of the checks to watch. Requires -type=checks. [default: any]
    #[arg(long, value_name = "state", default_value = "")]
    state: String,
    /// Service tag to filter on. Can be specified multiple times, in which case an instance must have all of the tags.
    /// Requires -type=service.
    #[arg(long, value_name = "tag", action = ArgAction::Append)]
    tag: Vec<String>,
    /// Watch type: key, keyprefix, services, nodes, service, checks or event.
    #[arg(long, value_name = "type", default_value = "")]
    r#type: String,
    /// Handler command and its arguments.
    command: Vec<String>,
}

pub(crate) fn run(args: Args) -> ExitCode {
    error::status(if args.changes { follow_changes(args) } else { plan(args).and_then(Watch::run) })
}

/// Runs a watch, which must return when it receives one of the signals.
fn with_signals(watch: impl AsyncFnOnce(&mut Signals) -> Result<(), CommandError>) -> Result<(), CommandError> {
    client::runtime().map_err(|error| failed(&error))?.block_on(async {
        let failed = |error| CommandError(format!("Error watching: {error}"));
        watch(&mut Signals::new(&client::not_ignored(&ENDING)).map_err(failed)?).await
    })
}

/// Returns the result of `work`, or `None` after a signal. A signal is the normal way to end a watch, and not an error.
async fn until_signal<T>(signals: &mut Signals, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        _ = signals.next() => None,
        done = work => Some(done),
    }
}

fn follow_changes(args: Args) -> Result<(), CommandError> {
    let unused = [
        ("-type", !args.r#type.is_empty()),
        ("-filter", !args.filter.is_empty()),
        ("-name", !args.name.is_empty()),
        ("-passingonly", !args.passingonly.is_empty()),
        ("-shell", args.shell.is_some()),
        ("-state", !args.state.is_empty()),
        ("-tag", !args.tag.is_empty()),
        ("a handler command", !args.command.is_empty()),
    ];
    if let Some((what, _)) = unused.into_iter().find(|(_, is_given)| *is_given) {
        return Err(CommandError::error(format_args!(
            "-changes cannot be combined with {what}. With -changes, use -key, -prefix or -service to select what to \
             watch; the changes are printed to standard output"
        )));
    }
    let selection =
        changes::Selection { keys: args.key, prefixes: args.prefix, services: args.service, cursor: args.cursor };
    let stream = selection.open(&Client::new(args.client).map_err(|error| failed(&error))?)?;
    let printing = changes::print(stream, args.format.as_deref() == Some("json"));
    with_signals(async |signals| until_signal(signals, printing).await.unwrap_or(Ok(())))
}

/// A watch built from validated options.
struct Watch {
    client: Client,
    subject: Subject,
    filter: String,
    handler: Option<Handler>,
}

fn failed(error: &Error) -> CommandError {
    CommandError(format!("Error querying Lictor agent: {error}"))
}

fn plan(args: Args) -> Result<Watch, CommandError> {
    if args.cursor.is_some() || args.format.as_deref() == Some("pretty") {
        return Err(CommandError::error("-cursor and -format=pretty require -changes"));
    }
    let last = |mut values: Vec<String>| values.pop().unwrap_or_default();
    let Args { client, filter, key, name, passingonly, prefix, service, shell, state, tag, r#type, command, .. } = args;
    if r#type.is_empty() {
        return Err(help::after("Watch type must be specified", &["watch"]));
    }
    let words = SubjectOptions {
        key: last(key),
        name,
        passing_only: passingonly,
        prefix: last(prefix),
        service: last(service),
        stale: client.is_stale(),
        state,
        tags: tag,
    };
    let subject = words.into_subject(&r#type).map_err(CommandError)?;
    check_filter(&subject, &filter).map_err(CommandError)?;
    let client = Client::new(client).map_err(|error| failed(&error))?;
    let handler = (!command.is_empty()).then(|| Handler::new(command, shell.unwrap_or(true)));
    Ok(Watch { client, subject, filter, handler })
}

impl Watch {
    fn run(self) -> Result<(), CommandError> {
        with_signals(async |signals| {
            let Some(probed) = until_signal(signals, self.probe()).await else { return Ok(()) };
            probed?;
            self.follow(signals).await
        })
    }

    /// Fails if the agent is unreachable or rejects the filter. Later failures are retried.
    async fn probe(&self) -> Result<(), CommandError> {
        let client = self.client.api();
        let probe = client.request(Method::GET, "agent/self").send().await.and_then(Response::ok);
        probe.map_err(|error| failed(&error.into()))?;
        if !self.filter.is_empty() {
            // A retry cannot fix a malformed expression.
            let first = client.query_json(&self.subject).filter(&self.filter).await.map_err(Error::from);
            if let Err(error @ Error::Status { status: StatusCode::BAD_REQUEST, .. }) = first {
                return Err(failed(&error));
            }
        }
        Ok(())
    }

    /// Passes each change to the handler, until the handler fails or a signal arrives.
    async fn follow(&self, signals: &mut Signals) -> Result<(), CommandError> {
        let guard = Guard::of_this_program().map_err(|error| CommandError(format!("Error watching: {error}")))?;
        let mut watch = filtered_watch(self.client.api(), &self.subject, &self.filter);
        loop {
            let change = next_change(&mut watch, &self.subject, |why| complain!("{why}"));
            let Some(change) = until_signal(signals, change).await else { return Ok(()) };
            let Indexed { value: json, index, .. } = change.map_err(CommandError)?;
            let Some(handler) = &self.handler else {
                say!("{}", printable_json(&indented(&json)));
                return Ok(());
            };
            let Some(done) = handler.run_until(index, &json, Some(&guard), signals.next()).await else { return Ok(()) };
            done.map_err(|why| CommandError(format!("Error executing handler: {why}")))?;
        }
    }
}

/// Pretty-prints single-line JSON with an indent of four spaces. Only whitespace changes.
fn indented(line: &str) -> String {
    let (mut text, mut depth, mut quoted, mut escaped) = (String::with_capacity(line.len() * 2), 0, false, false);
    let mut letters = line.chars().peekable();
    let new_line = |text: &mut String, depth: usize| {
        text.push('\n');
        text.extend(std::iter::repeat_n("    ", depth));
    };
    while let Some(letter) = letters.next() {
        if quoted {
            text.push(letter);
            quoted = escaped || letter != '"';
            escaped = !escaped && letter == '\\';
            continue;
        }
        match letter {
            '{' | '[' => {
                text.push(letter);
                match letters.next_if(|next| matches!(next, '}' | ']')) {
                    Some(end) => text.push(end),
                    None => {
                        depth += 1;
                        new_line(&mut text, depth);
                    }
                }
            }
            '}' | ']' => {
                depth = depth.saturating_sub(1);
                new_line(&mut text, depth);
                text.push(letter);
            }
            ',' => {
                text.push(letter);
                new_line(&mut text, depth);
            }
            ':' => text.push_str(": "),
            '"' => {
                text.push(letter);
                quoted = true;
            }
            blank if blank.is_ascii_whitespace() => {}
            other => text.push(other),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn indenting_changes_only_whitespace() {
        let value = json!({ "a,b": ["x\"{", {}, [], null], "c": { "d": -1.5, "e": "\\" } });
        let line = value.to_string();
        let text = indented(&line);
        assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), value);
        assert!(text.starts_with("{\n    \"a,b\": [\n        \"x\\\"{\",\n        {},\n        [],\n"), "{text}");
        assert_eq!(indented("[]"), "[]");
        assert_eq!(indented("null"), "null");
    }
}

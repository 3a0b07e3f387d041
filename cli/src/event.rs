//! `lictor event`: fires user events.

use std::process::ExitCode;

use crate::client::{Client, Error, Options};
use crate::error::{self, CommandError};
use crate::{help, regexp};

/// Fires a user event
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Fires a user event, which gossip delivers to every agent in the datacenter. The payload is\n\
                  limited to a few hundred bytes.\n\n    \
                  $ lictor event -name=deploy 1.2.3\n    \
                  $ lictor event -name=deploy -service=web -tag=canary 1.2.3"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: Options,
    /// Name of the event.
    #[arg(long, value_name = "name", default_value = "")]
    name: String,
    /// Regular expression to filter on node names.
    #[arg(long, value_name = "regexp", default_value = "")]
    node: String,
    /// Regular expression to filter on service IDs.
    #[arg(long, value_name = "regexp", default_value = "")]
    service: String,
    /// Regular expression to filter on service tags. Requires -service.
    #[arg(long, value_name = "regexp", default_value = "")]
    tag: String,
    /// Payload of the event.
    payload: Vec<String>,
}

pub(crate) fn run(args: Args) -> ExitCode {
    error::status(fire(args).map(|id| say!("Event ID: {id}")))
}

/// Fires the event and returns its ID.
fn fire(args: Args) -> Result<String, CommandError> {
    if args.name.is_empty() {
        return Err(help::after("Event name must be specified", &["event"]));
    }
    if !args.tag.is_empty() && args.service.is_empty() {
        return Err(CommandError("Cannot provide tag filter without service filter.".to_owned()));
    }
    let filters = [("node", &args.node), ("service", &args.service), ("tag", &args.tag)];
    for (name, filter) in filters.into_iter().filter(|(_, filter)| !filter.is_empty()) {
        regexp::compile(filter)
            .map_err(|error| CommandError(format!("Failed to compile {name} filter regexp: {error}")))?;
    }
    if args.payload.len() > 1 {
        return Err(help::after("Too many command line arguments.", &["event"]));
    }
    let failed = |error: Error| CommandError(error.http_message("firing event"));
    let payload = args.payload.into_iter().next().unwrap_or_default();
    let client = Client::new(args.client).map_err(failed)?;
    let fire = client.api().events().fire(&args.name, payload).node(&args.node).service(&args.service).tag(&args.tag);
    Ok(client.call(|_| fire).map_err(failed)?.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(change: impl FnOnce(&mut Args)) -> String {
        let name = "deploy".to_owned();
        let mut args = Args {
            client: Options::default(),
            name,
            node: String::new(),
            service: String::new(),
            tag: String::new(),
            payload: Vec::new(),
        };
        change(&mut args);
        fire(args).unwrap_err().0
    }

    #[test]
    fn invalid_arguments_are_rejected_before_sending_a_request() {
        assert!(refused(|args| args.name.clear()).starts_with("Event name must be specified"));
        assert!(refused(|args| args.payload = vec!["a".into(), "b".into()]).starts_with("Too many"));
        let both = refused(|args| (args.payload, args.tag) = (vec!["a".into(), "b".into()], "x".into()));
        assert_eq!(both, "Cannot provide tag filter without service filter.");
        assert_eq!(refused(|args| args.tag = "x".into()), "Cannot provide tag filter without service filter.");
        assert_eq!(
            refused(|args| args.node = "(".into()),
            "Failed to compile node filter regexp: error parsing regexp: missing closing ): `(`"
        );
    }
}

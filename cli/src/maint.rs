//! `lictor maint`: controls the maintenance mode of nodes and services.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::process::ExitCode;

use lictor_client::types::Check;
use serde_json::json;

use crate::client::{Agent, Client, Error, Options};
use crate::error::{self, CommandError};
use crate::format::Format;
use crate::hint;
use crate::line::one_line;

/// The ID of a node's maintenance check.
const NODE_CHECK: &str = "_node_maintenance";
/// The prefix of a service's maintenance check ID.
const SERVICE_CHECK: &str = "_service_maintenance:";

/// Controls maintenance mode for the node or a service
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Enables or disables maintenance mode for the node or for one of its services. A node or service\n\
                  in maintenance mode is excluded from queries for healthy instances. Without options, the command\n\
                  shows whether the node or any of its services is in maintenance mode.\n\n    \
                  $ lictor maint\n    \
                  $ lictor maint -enable -reason=\"new disk\"\n    \
                  $ lictor maint -disable -service=web1"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: Agent,
    #[command(flatten)]
    format: Format,
    /// Disable maintenance mode.
    #[arg(long)]
    disable: bool,
    /// Enable maintenance mode.
    #[arg(long)]
    enable: bool,
    /// Reason for the maintenance. Requires -enable.
    #[arg(long, value_name = "text", default_value = "")]
    reason: String,
    /// ID of a service that is registered with the agent. [default: the whole node]
    #[arg(long, value_name = "id", default_value = "")]
    service: String,
    /// Extra arguments are ignored.
    #[arg(hide = true)]
    _rest: Vec<String>,
}

pub(crate) fn run(args: Args) -> ExitCode {
    error::status(maintain(args))
}

/// Enables or disables maintenance mode, or lists the node and services that are in maintenance.
fn maintain(args: Args) -> Result<(), CommandError> {
    if args.enable && args.disable {
        return Err(CommandError("Only one of -enable or -disable may be provided".to_owned()));
    }
    if !args.enable && !args.reason.is_empty() {
        return Err(CommandError("Reason may only be provided with -enable".to_owned()));
    }
    let change = args.enable || args.disable;
    if !change && !args.service.is_empty() {
        return Err(CommandError(
            "The option -service requires either -enable or -disable: add one of them, or omit -service".to_owned(),
        ));
    }
    let failed = |error: Error| CommandError(format!("Error querying Lictor agent: {error}"));
    let client = Client::new(Options::from(args.client)).map_err(failed)?;
    if !change {
        return list(&client, &args.format).map_err(failed);
    }
    let (changed, what, of) = match &*args.service {
        "" => (client.call(|api| api.agent().node_maintenance(args.enable, &args.reason)), "Node", String::new()),
        id => {
            let changed = client.call(|api| api.agent().service_maintenance(id, args.enable, &args.reason));
            (changed, "Service", format!(" for \"{id}\""))
        }
    };
    let (begins, doing) = if args.enable { ("enabled", "enabling") } else { ("disabled", "disabling") };
    let doing = format!("{doing} {} maintenance", what.to_lowercase());
    changed.map_err(|error| CommandError(error.http_message(&doing)))?;
    let changed = json!({ "Enabled": args.enable, "ServiceID": Some(&args.service).filter(|id| !id.is_empty()) });
    args.format.print(&changed, |_| format!("{what} maintenance is now {begins}{of}\n"));
    Ok(())
}

/// A node or service in maintenance mode.
#[derive(serde::Serialize)]
#[serde(rename_all = "PascalCase")]
struct Maintenance<'a> {
    node: &'a str,
    /// The ID of the service, or `None` for the node itself.
    #[serde(rename = "ServiceID")]
    service: Option<&'a str>,
    reason: &'a str,
}

fn list(client: &Client, format: &Format) -> Result<(), Error> {
    let (agent, checks) = (client.call(|api| api.agent().info())?, client.call(|api| api.agent().checks())?);
    let node = &agent.config.node_name;
    let found = in_maintenance(node, &checks);
    format.print(found.as_slice(), formatted);
    if found.is_empty() {
        hint::hint(format_args!("Neither node {node} nor any of its services is in maintenance mode."));
    }
    Ok(())
}

/// Returns the node and the services that are in maintenance mode, based on the agent's checks.
fn in_maintenance<'a>(node: &'a str, checks: &'a BTreeMap<String, Check>) -> Vec<Maintenance<'a>> {
    let marks = checks.iter().filter(|(id, _)| *id == NODE_CHECK || id.starts_with(SERVICE_CHECK));
    marks
        .map(|(id, check)| Maintenance { node, service: id.strip_prefix(SERVICE_CHECK), reason: &check.notes })
        .collect()
}

fn formatted(found: &[Maintenance<'_>]) -> String {
    let mut text = String::new();
    for Maintenance { node, service, reason } in found {
        let reason = one_line(reason);
        let _ = match service {
            None => writeln!(text, "Node:\n  Name:   {node}\n  Reason: {reason}\n"),
            Some(service) => writeln!(text, "Service:\n  ID:     {}\n  Reason: {reason}\n", one_line(service)),
        };
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    #[test]
    fn invalid_arguments_are_rejected_before_sending_a_request() {
        let refused = |enable, disable, reason: &str, service: &str| {
            let (reason, service) = (reason.to_owned(), service.to_owned());
            maintain(Args {
                client: Agent::default(),
                format: Format::default(),
                disable,
                enable,
                reason,
                service,
                _rest: Vec::new(),
            })
            .unwrap_err()
            .0
        };
        assert_eq!(refused(true, true, "", ""), "Only one of -enable or -disable may be provided");
        assert_eq!(refused(false, true, "x", ""), "Reason may only be provided with -enable");
        assert_eq!(refused(false, false, "x", "y"), "Reason may only be provided with -enable");
        assert_eq!(
            refused(false, false, "", "y"),
            "The option -service requires either -enable or -disable: add one of them, or omit -service"
        );
    }

    #[test]
    fn maintenance_modes_are_listed() {
        let checks = json!({
            "_node_maintenance": { "Notes": "broken disk" }, "_service_maintenance:m1": { "Notes": "why" }, "mem": {}
        });
        assert_eq!(
            formatted(&in_maintenance("foobar", &from_value(checks).unwrap())),
            "Node:\n  Name:   foobar\n  Reason: broken disk\n\nService:\n  ID:     m1\n  Reason: why\n\n"
        );
        assert_eq!(formatted(&[]), "");
    }
}

//! `lictor info`: prints the agent's statistics.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::process::ExitCode;

use crate::client::{AgentOptions, Client, Error};
use crate::error::{self, CommandError};
use crate::format::Format;
use crate::line::one_line;

/// Prints the agent's statistics
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Prints the agent's statistics, grouped by subsystem. This is a good starting point for\n\
                  troubleshooting.\n\n    \
                  $ lictor info -http-addr=10.0.0.1:8500"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: AgentOptions,
    #[command(flatten)]
    format: Format,
    /// Extra arguments are ignored.
    #[arg(hide = true)]
    _rest: Vec<String>,
}

pub(crate) fn run(args: Args) -> ExitCode {
    error::status_for(&args.format, fetch_stats(args.client).map(|stats| args.format.print(&stats, formatted)))
}

/// Values by section and name.
type Stats = BTreeMap<String, BTreeMap<String, String>>;

fn fetch_stats(options: AgentOptions) -> Result<Stats, CommandError> {
    let failed = |error: Error| CommandError(error.message("querying agent"));
    let client = Client::of_agent(options).map_err(failed)?;
    Ok(client.call(|api| api.agent().info()).map_err(failed)?.stats)
}

/// Statistics that Consul does not have. They appear only in the JSON output, because tools parse the text output.
const JSON_ONLY: [(&str, Option<&str>); 5] = [
    ("cluster", None),
    ("exec", None),
    ("peers", None),
    ("raft", Some("durable_index")),
    ("raft", Some("protocol_in_force")),
];

/// Formats sections and lines, sorted by name.
fn formatted(stats: &Stats) -> String {
    let mut text = String::new();
    for (section, lines) in stats.iter().filter(|(section, _)| !JSON_ONLY.contains(&(section, None))) {
        let _ = writeln!(text, "{section}:");
        for (name, value) in lines.iter().filter(|(name, _)| !JSON_ONLY.contains(&(section, Some(name)))) {
            let _ = writeln!(text, "\t{name} = {}", one_line(value));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn sections_and_lines_are_sorted() {
        let formatted = |stats: &serde_json::Value| formatted(&from_value(stats.clone()).unwrap());
        let stats = json!({ "raft": { "term": "3", "state": "Leader" }, "consul": { "leader_addr": "" } });
        assert_eq!(formatted(&stats), "consul:\n\tleader_addr = \nraft:\n\tstate = Leader\n\tterm = 3\n");
        assert_eq!(
            formatted(
                &json!({ "exec": { "collects": "true" }, "peers": { "dropped_messages": "1" }, "raft": { "durable_index": "7" } })
            ),
            "raft:\n"
        );
        assert_eq!(formatted(&json!({})), "");
    }
}

//! `lictor members`: members of the cluster.

use std::process::ExitCode;

use api_client::endpoints::agent::Pool;
use api_client::types::Member;
use lictor_core::config::OTHER_DATACENTER_TAG;

use crate::client::{AgentOptions, Client, Error};
use crate::error::{self, CommandError};
use crate::regexp;
use crate::table::table;

mod versions;

/// Lists the members of the cluster
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Lists the members of the cluster, as seen by the agent. The exit status is 2 if no member\n\
                  matches.\n\n    \
                  $ lictor members\n    \
                  $ lictor members -status=failed\n    \
                  $ lictor members -detailed\n    \
                  $ lictor members -versions"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: AgentOptions,
    /// Show all tags of each member.
    #[arg(long)]
    detailed: bool,
    /// Regular expression to filter on the status: alive, leaving, left or failed.
    #[arg(long, value_name = "regexp", default_value = ".*")]
    status: String,
    /// Show each member's build, the newest agent protocol version that it supports, and its gossip version.
    #[arg(long)]
    versions: bool,
    /// List the WAN pool, which contains the servers of all datacenters.
    #[arg(long)]
    wan: bool,
    /// Extra arguments are ignored.
    #[arg(hide = true)]
    _rest: Vec<String>,
}

pub(crate) fn run(args: Args) -> ExitCode {
    match listed(args) {
        Ok(Some(text)) => {
            show!("{text}");
            ExitCode::SUCCESS
        }
        Ok(None) => ExitCode::from(2),
        Err(failed) => error::status_on_stdout(Err(failed)),
    }
}

/// Returns the table; `None` if no member matches.
fn listed(args: Args) -> Result<Option<String>, CommandError> {
    let status = regexp::compile(&args.status)
        .map_err(|error| CommandError(format!("Failed to compile status regexp: {error}")))?;
    // Versions and the IDs of datacenters, which tell two of one name apart, are in tags that Consul's members do not have.
    let all_tags = args.versions || args.wan && args.detailed;
    let failed = |error: Error| CommandError(error.message("retrieving members"));
    let client = Client::of_agent(args.client).map_err(failed)?;
    let query = client.api().agent().members(if args.wan { Pool::Wan } else { Pool::Lan });
    let mut all = client.call(|_| if all_tags { query.all_tags() } else { query }).map_err(failed)?;
    all.sort_by(|a, b| a.name.cmp(&b.name));
    let members: Vec<_> = all.iter().filter(|member| status.is_match(member.status_name())).collect();
    if members.is_empty() {
        return Ok(None);
    }
    let (titles, row): (_, fn(&Member) -> _) = match (args.versions, args.detailed) {
        (true, _) => (versions::TITLES, versions::row),
        (false, true) => (&["Node", "Address", "Status", "Tags"], detailed),
        (false, false) => (&["Node", "Address", "Status", "Type", "Build", "Protocol", "DC"], standard),
    };
    let titles = titles.iter().map(|title| (*title).to_owned()).collect();
    let rows: Vec<_> = std::iter::once(titles).chain(members.into_iter().map(row)).collect();
    let mut text = table(&rows);
    // Each datacenter has its own version in force.
    if args.versions
        && !args.wan
        && let Some(reason) = protocol_in_force(&client).and_then(|in_force| versions::held_back(&all, in_force))
    {
        text = format!("{text}\n{reason}\n");
    }
    Ok(Some(text))
}

/// Asks the agent which version of the protocol is in force. `None` if it does not know, or may not tell.
fn protocol_in_force(client: &Client) -> Option<u16> {
    client.call(|api| api.agent().info()).ok()?.stat("raft", "protocol_in_force")?.parse().ok()
}

fn address(member: &Member) -> String {
    let Member { addr, port, .. } = member;
    if addr.contains(':') { format!("[{addr}]:{port}") } else { format!("{addr}:{port}") }
}

/// Returns the row of the default table.
fn standard(member: &Member) -> Vec<String> {
    let role = match member.tag("role") {
        "consul" => "server",
        "node" => "client",
        _ => "unknown",
    };
    // The commit follows the colon.
    let build = member.tag("build").split(':').next().unwrap_or_default();
    let datacenter = match member.tag(OTHER_DATACENTER_TAG) {
        "" => member.tag("dc").to_owned(),
        _ => {
            format!(
                "{} (a different datacenter with the same name, so requests are never routed to it)",
                member.tag("dc")
            )
        }
    };
    let cells = [&member.name, &address(member), member.status_name(), role, build, member.tag("vsn"), &datacenter];
    cells.map(str::to_owned).to_vec()
}

/// Returns the row for `-detailed`.
fn detailed(member: &Member) -> Vec<String> {
    let mut tags: Vec<_> = member.tags.iter().map(|(name, value)| format!("{name}={value}")).collect();
    tags.sort_unstable();
    [&member.name, &address(member), member.status_name(), &tags.join(",")].map(str::to_owned).to_vec()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn members_have_a_short_and_a_detailed_row() {
        let server = json!({
            "Name": "foobar", "Addr": "10.0.0.1", "Port": 8301, "Status": 1,
            "Tags": { "role": "consul", "dc": "dc1", "build": "0.7.2:abc", "vsn": "2" }
        });
        let member = from_value(server).unwrap();
        assert_eq!(standard(&member), ["foobar", "10.0.0.1:8301", "alive", "server", "0.7.2", "2", "dc1"]);
        let tags = "build=0.7.2:abc,dc=dc1,role=consul,vsn=2";
        assert_eq!(detailed(&member), ["foobar", "10.0.0.1:8301", "alive", tags]);
        let newcomer = json!({ "Name": "x.dc1", "Tags": { "role": "consul", "dc": "dc1", "dc_other": "1" } });
        let row = standard(&from_value(newcomer).unwrap());
        assert_eq!(row[6], "dc1 (a different datacenter with the same name, so requests are never routed to it)");
        let client = json!({ "Name": "c", "Addr": "::1", "Port": 1, "Status": 4, "Tags": { "role": "node" } });
        assert_eq!(standard(&from_value(client).unwrap()), ["c", "[::1]:1", "failed", "client", "", "", ""]);
    }
}

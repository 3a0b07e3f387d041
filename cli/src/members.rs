//! `lictor members`: lists the members of the cluster.

use std::io::{self, IsTerminal as _};
use std::process::ExitCode;

use lictor_client::endpoints::agent::Pool;
use lictor_client::types::Member;
use lictor_core::config::{BUILD_TAG, OTHER_DATACENTER_TAG};

use crate::client::{AgentOptions, Client, Error};
use crate::error::{self, CommandError};
use crate::format::{Format, print_json};
use crate::table::table;
use crate::{hint, regexp};

mod versions;

/// Exit status if no member matches.
const NO_MATCH: u8 = 2;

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
    #[command(flatten)]
    format: Format,
    /// Show all tags of each member.
    #[arg(long)]
    detailed: bool,
    /// Filter expression that members must match, such as 'Tags.role == "consul"'.
    #[arg(long, value_name = "expression", default_value = "")]
    filter: String,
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

/// The JSON output for a member: the HTTP API's object, plus the name of the member's status.
#[derive(serde::Serialize)]
#[serde(rename_all = "PascalCase")]
struct MemberJson<'m> {
    #[serde(flatten)]
    member: &'m Member,
    status_name: &'static str,
}

pub(crate) fn run(args: Args) -> ExitCode {
    let format = args.format.clone();
    list(args).unwrap_or_else(|failed| error::status_for(&format, Err(failed)))
}

/// Prints the members, and returns the exit status.
fn list(args: Args) -> Result<ExitCode, CommandError> {
    let status = regexp::compile(&args.status)
        .map_err(|error| CommandError(format!("Failed to compile status regexp: {error}")))?;
    // Scripts expect Consul's version in the Build column, but users at a terminal expect Lictor's.
    let shows_own_build = !args.detailed && io::stdout().is_terminal();
    // Versions and datacenter IDs are in tags that Consul does not have. The IDs distinguish datacenters that have the
    // same name.
    let all_tags = args.versions || args.wan && args.detailed || shows_own_build || args.format.is_json();
    let failed = |error: Error| CommandError(error.message("retrieving members"));
    let client = Client::of_agent(args.client).map_err(failed)?;
    let mut query = client.api().agent().members(if args.wan { Pool::Wan } else { Pool::Lan });
    if !args.filter.is_empty() {
        query = query.filter(&args.filter);
    }
    let mut all = client.call(|_| if all_tags { query.all_tags() } else { query }).map_err(failed)?;
    all.sort_by(|a, b| a.name.cmp(&b.name));
    let members: Vec<_> = all.iter().filter(|member| status.is_match(member.status_name())).collect();
    if args.format.is_json() {
        let json = members.iter().map(|member| MemberJson { member, status_name: member.status_name() });
        print_json(&json.collect::<Vec<_>>());
    } else if !members.is_empty() {
        let (titles, row): (_, fn(&Member) -> _) = match (args.versions, args.detailed) {
            (true, _) => (versions::TITLES, versions::row),
            (false, true) => (&["Node", "Address", "Status", "Tags"], detailed),
            (false, false) => (&["Node", "Address", "Status", "Type", "Build", "Protocol", "DC"], standard),
        };
        let titles = titles.iter().map(|title| (*title).to_owned()).collect();
        show!("{}", table(&std::iter::once(titles).chain(members.iter().copied().map(row)).collect::<Vec<_>>()));
        // Skip the note about protocol versions for the WAN pool, because each datacenter has its own active version.
        if args.versions && !args.wan && args.filter.is_empty() {
            match protocol_in_force(&client).map(|in_force| versions::held_back(&all, in_force)) {
                Some(Some(reason)) => say!("\n{reason}"),
                Some(None) => {}
                // Silence would suggest that the newest version is active.
                None => hint::hint("To see whether the newest protocol is active, ask a server with agent:read."),
            }
        }
    }
    if all.is_empty() && !args.filter.is_empty() {
        hint::hint(format_args!("No member matches the filter {:?}.", args.filter));
    } else if all.is_empty() && args.wan {
        hint::hint(format_args!("There are no members. Only a server lists the WAN pool. {}", hint::HIDDEN_BY_ACLS));
    } else if all.is_empty() {
        hint::hint(format_args!("There are no members. {}", hint::HIDDEN_BY_ACLS));
    } else if members.is_empty() {
        hint::hint(format_args!("No member has a status that matches {:?}.", args.status));
    }
    Ok(if members.is_empty() { ExitCode::from(NO_MATCH) } else { ExitCode::SUCCESS })
}

/// Queries the agent for the active protocol version. Returns `None` if the agent does not know the version or the
/// request fails.
fn protocol_in_force(client: &Client) -> Option<u16> {
    client.call(|api| api.agent().info()).ok()?.stat("raft", "protocol_in_force")?.parse().ok()
}

fn address(member: &Member) -> String {
    let Member { addr, port, .. } = member;
    if addr.contains(':') { format!("[{addr}]:{port}") } else { format!("{addr}:{port}") }
}

/// Returns a member's row in the default table, which is printed without `-detailed`.
fn standard(member: &Member) -> Vec<String> {
    let role = match member.tag("role") {
        "consul" => "server",
        "node" => "client",
        _ => "unknown",
    };
    // Lictor's build tag is present only if all tags were requested, so fall back to Consul's `build` tag. In both
    // tags, the commit follows the version.
    let build = Some(member.tag(BUILD_TAG)).filter(|build| !build.is_empty()).unwrap_or(member.tag("build"));
    let build = build.split([':', ' ']).next().unwrap_or_default();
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

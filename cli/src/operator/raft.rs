//! `lictor operator raft`: manages the raft peers. It supports both the subcommands of later Consul releases and the
//! options of Consul 0.7 (`-list-peers`, `-remove-peer`).

use std::process::ExitCode;

use clap::Subcommand;
use lictor_client::types::{RaftConfiguration, RaftServer};

use super::recover;
use crate::client::{Client, Error, Options};
use crate::error::{self, CommandError};
use crate::format::Format;
use crate::help;
use crate::table::table;

/// Manages the raft peers
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    disable_help_subcommand = true,
    long_about = "Lists and removes raft peers, and transfers leadership. For compatibility with Consul 0.7, you\n\
                  can also list and remove peers with options instead of subcommands.\n\n    \
                  $ lictor operator raft list-peers\n    \
                  $ lictor operator raft remove-peer -address=10.0.0.5:8300\n    \
                  $ lictor operator raft -list-peers"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: Options,
    /// List the raft peers.
    #[arg(long)]
    list_peers: bool,
    /// Remove the peer given by -address.
    #[arg(long)]
    remove_peer: bool,
    /// Address of the peer to remove, IP:port. Requires -remove-peer.
    #[arg(long, value_name = "address", default_value = "")]
    address: String,
    #[command(subcommand)]
    command: Option<Commands>,
}

#[derive(Debug, Subcommand)]
enum Commands {
    ListPeers(ListPeers),
    RemovePeer(RemovePeer),
    TransferLeader(TransferLeader),
    Recover(recover::Args),
}

/// Lists the raft peers
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Lists the raft peers, as seen by the leader. With -stale, any server can respond, which is useful\n\
                  when the cluster has no leader.\n\n    \
                  $ lictor operator raft list-peers -stale"
)]
struct ListPeers {
    #[command(flatten)]
    client: Options,
    #[command(flatten)]
    format: Format,
}

/// Removes a raft peer
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Removes a failed server from the raft configuration. Either -address or -id is required.\n\n    \
                  $ lictor operator raft remove-peer -address=10.0.0.5:8300"
)]
struct RemovePeer {
    #[command(flatten)]
    client: Options,
    /// Address of the peer, IP:port.
    #[arg(long, value_name = "address", default_value = "")]
    address: String,
    /// ID of the peer, as shown by list-peers.
    #[arg(long, value_name = "id", default_value = "")]
    id: String,
}

/// Transfers leadership to another server
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Transfers leadership to another server, for example before you restart the leader's machine.\n\n    \
                  $ lictor operator raft transfer-leader"
)]
struct TransferLeader {
    #[command(flatten)]
    client: Options,
    /// ID of the new leader, as shown by list-peers. [default: the most up-to-date server]
    #[arg(long, value_name = "id", default_value = "")]
    id: String,
}

pub(super) fn run(args: Args) -> ExitCode {
    match args.command {
        Some(command) => error::status(run_command(command)),
        None if args.list_peers || args.remove_peer => {
            let done = run_options(args);
            error::status(
                done.map_err(|CommandError(why)| CommandError(format!("Operator \"raft\" subcommand failed: {why}"))),
            )
        }
        // Consul does not treat a missing subcommand as an error.
        None => help::on_request(&crate::definition(), &["operator".to_owned(), "raft".to_owned()]),
    }
}

fn run_command(command: Commands) -> Result<(), CommandError> {
    match command {
        Commands::ListPeers(args) => {
            let failed = |why| CommandError(format!("Error getting peers: {why}"));
            args.format.print(&peers(args.client).map_err(failed)?, |peers| format_peers(peers, true));
        }
        Commands::RemovePeer(args) => {
            let failed = |why| CommandError(format!("Error removing peer: {why}"));
            say!("{}", remove_peer(args.client, &args.address, &args.id).map_err(failed)?);
        }
        Commands::TransferLeader(args) => {
            let failed = |error: Error| CommandError(format!("Error transferring leadership: {error}"));
            let client = Client::new(args.client).map_err(failed)?;
            let id = Some(&*args.id).filter(|id| !id.is_empty());
            client.call(|api| api.operator().transfer_leader(id)).map_err(failed)?;
            say!("Success");
        }
        Commands::Recover(args) => {
            recover::run(args).map_err(|why| CommandError(format!("Error preparing the recovery: {why}")))?;
        }
    }
    Ok(())
}

/// Handles `-list-peers` and `-remove-peer`, the options of Consul 0.7.
fn run_options(args: Args) -> Result<(), CommandError> {
    if args.list_peers {
        show!("{}", format_peers(&peers(args.client).map_err(CommandError)?, false));
    } else if args.address.is_empty() {
        return Err(CommandError("an address is required for the peer to remove".to_owned()));
    } else {
        say!("{}", remove_peer(args.client, &args.address, "").map_err(CommandError)?);
    }
    Ok(())
}

fn peers(options: Options) -> Result<RaftConfiguration, String> {
    Client::new(options)
        .and_then(|client| client.call(|api| api.operator().raft_configuration()))
        .map_err(|error| error.to_string())
}

/// Formats the servers of a configuration as a table.
fn format_peers(configuration: &RaftConfiguration, with_protocol: bool) -> String {
    let columns = if with_protocol { 6 } else { 5 };
    let title = ["Node", "ID", "Address", "State", "Voter", "RaftProtocol"].map(str::to_owned);
    let row = |server: &RaftServer| {
        let state = if server.leader { "leader" } else { "follower" };
        [&server.node, &server.id, &server.address, state, &server.voter.to_string(), &server.protocol_version]
            .map(str::to_owned)
    };
    let servers = configuration.servers.iter().map(row);
    let rows: Vec<_> = std::iter::once(title).chain(servers).map(|row| row[..columns].to_vec()).collect();
    table(&rows)
}

/// Removes the server with this address or ID and returns the text to print.
fn remove_peer(options: Options, address: &str, id: &str) -> Result<String, String> {
    let (name, value) = match (address, id) {
        ("", "") => return Err("an address or id is required for the peer to remove".to_owned()),
        (address, "") => ("address", address),
        ("", id) => ("id", id),
        _ => return Err("cannot give both an address and id".to_owned()),
    };
    Client::new(options)
        .and_then(|client| match id {
            "" => client.call(|api| api.operator().remove_peer_by_address(address)),
            id => client.call(|api| api.operator().remove_peer_by_id(id)),
        })
        .map_err(|error| error.to_string())?;
    Ok(format!("Removed peer with {name} \"{value}\""))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn peers_are_listed_in_old_and_new_consul_formats() {
        let configuration = json!({ "Servers": [
            { "Node": "foobar", "ID": "adf4", "Address": "10.0.0.1:8300", "Leader": true, "Voter": true,
              "ProtocolVersion": "3" },
            { "Node": "(unknown)", "ID": "b", "Address": "10.0.0.2:8300", "Leader": false, "Voter": false,
              "ProtocolVersion": "3" },
        ], "Index": 4 });
        let configuration = from_value(configuration).unwrap();
        assert_eq!(
            format_peers(&configuration, false),
            "Node       ID    Address        State     Voter\n\
             foobar     adf4  10.0.0.1:8300  leader    true\n\
             (unknown)  b     10.0.0.2:8300  follower  false\n"
        );
        assert!(
            format_peers(&configuration, true)
                .starts_with("Node       ID    Address        State     Voter  RaftProtocol\n")
        );
    }

    #[test]
    fn peer_removal_needs_either_an_address_or_an_id() {
        let refused = |address, id| remove_peer(Options::default(), address, id).unwrap_err();
        assert_eq!(refused("", ""), "an address or id is required for the peer to remove");
        assert_eq!(refused("a", "b"), "cannot give both an address and id");
    }
}

//! `lictor operator raft recover`: writes `raft/peers.json` into the data directory of a stopped server.

use std::net::SocketAddr;
use std::path::PathBuf;

use lictor_core::id::PeerId;
use lictor_core::raft::Configuration;
use lictor_core::recovery::PEERS;
use lictor_core::wal;
use lictor_runtime::DataDir;
use serde_json::{Value, json};

/// Prepares a stopped server for recovery from a lost quorum
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Prepares a stopped server for recovery from a lost quorum. The command writes the list of\n\
                  surviving servers to raft/peers.json and prints which writes may be lost. Run it on every\n\
                  surviving server with the same value of -servers, and then start the servers.\n\n    \
                  $ lictor operator raft recover -data-dir=/var/lib/lictor -servers=10.1.0.1:8300,10.1.0.2:8300"
)]
pub(super) struct Args {
    /// Data directory of the server.
    #[arg(long, value_name = "path")]
    data_dir: PathBuf,
    /// Comma-separated IDs or addresses (IP:port) of all surviving servers. [default: only this server]
    #[arg(long, value_name = "servers", value_delimiter = ',')]
    servers: Vec<String>,
}

pub(super) fn run(Args { data_dir, servers }: Args) -> Result<(), String> {
    if !data_dir.join(wal::DIRECTORY).is_dir() {
        return Err(format!(
            "{} is not the data directory of a server: it has no raft subdirectory",
            data_dir.display()
        ));
    }
    let file = data_dir.join(PEERS);
    if file.exists() {
        return Err(format!(
            "the recovery file {} already exists, so a recovery is pending. To complete it, start the server. To \
             start over, delete the file and run this command again",
            file.display()
        ));
    }
    let directory = DataDir::open(data_dir).map_err(|error| error.to_string())?;
    let recovered = directory.inspect().map_err(|error| error.to_string())?;
    let known = recovered.configuration().cloned().unwrap_or_default();
    let kept = survivors(&known, directory.node_id(), &servers)?;

    let (stay, go): (Vec<_>, Vec<_>) = known.servers.iter().partition(|(id, _)| kept.contains(id));
    let list: Value =
        stay.iter().map(|(id, server)| json!({ "id": id.to_string(), "address": server.address })).collect();
    lictor_runtime::NewFile::create(&file, 0o666)
        .and_then(|new| new.write(format!("{list:#}\n")))
        .map_err(|error| format!("cannot write {}: {error}", file.display()))?;

    let last = recovered.log.last();
    say!("Wrote {}", file.display());
    stay.iter().for_each(|(id, server)| say!("Keeps    {} ({id})", server.address));
    go.iter().for_each(|(id, server)| say!("Removes  {} ({id})", server.address));
    say!("This server's log ends at entry {} of term {}.", last.index, last.term);
    say!("Writes that were stored only on the removed servers are lost, even if they were acknowledged.");
    say!("Unacknowledged writes in the logs of the surviving servers will take effect.");
    say!("Before you restart a removed server, delete the contents of its data directory.");
    Ok(())
}

/// Returns the IDs of the servers that `names` lists by ID or address. An empty list selects only this server, whose ID
/// is `own`. A non-empty list must include this server.
fn survivors(known: &Configuration, own: PeerId, names: &[String]) -> Result<Vec<PeerId>, String> {
    let Some(this) = known.servers.get(&own) else {
        return Err(format!(
            "the cluster's last known raft configuration does not include this server (ID {own}): run this command \
             on another surviving server"
        ));
    };
    if names.is_empty() {
        return Ok(vec![own]);
    }
    let kept = names.iter().map(|name| find(known, name)).collect::<Result<Vec<_>, _>>()?;
    if !kept.contains(&own) {
        return Err(format!("-servers must include this server's address, {}, or its ID, {}", this.address, own.0));
    }
    Ok(kept)
}

/// Returns the ID of the only server whose ID or address is `name`.
fn find(known: &Configuration, name: &str) -> Result<PeerId, String> {
    let address = name.parse::<SocketAddr>().ok();
    let mut found =
        known.servers.iter().filter(|(id, server)| Some(server.address) == address || id.0.to_string() == name);
    let problem = match (found.next(), found.next()) {
        (Some((id, _)), None) => return Ok(*id),
        (Some(_), Some(_)) => format!("several servers with the address {name}, so use their IDs"),
        (None, _) => format!("no server with the address or ID {name}"),
    };
    let all: Vec<_> = known.servers.iter().map(|(id, server)| format!("{} ({})", server.address, id.0)).collect();
    Err(format!("the raft configuration has {problem}; the known servers are {}", all.join(", ")))
}

#[cfg(test)]
mod tests {
    use lictor_core::raft::Server;

    use super::*;

    #[test]
    fn survivors_are_known_and_include_this_server() {
        let (id, address) = (PeerId::numbered, |n: u64| format!("10.0.0.{n}:8300"));
        let mut known = Configuration::default();
        known.servers.extend((1..=3).map(|n| (id(n), Server { address: address(n).parse().unwrap(), voter: true })));
        assert_eq!(survivors(&known, id(1), &[]), Ok(vec![id(1)]));
        assert!(survivors(&known, id(1), &[address(2), address(1)]).unwrap().contains(&id(2)));
        assert!(survivors(&known, id(1), &[address(2)]).unwrap_err().contains("must include"));
        assert!(survivors(&known, id(1), &[address(1), address(4)]).unwrap_err().contains("10.0.0.4:8300"));
        assert!(survivors(&known, id(4), &[]).unwrap_err().contains("does not include this server"));

        known.servers.insert(id(4), Server { address: address(2).parse().unwrap(), voter: true });
        assert!(survivors(&known, id(1), &[address(1), address(2)]).unwrap_err().contains("use their IDs"));
        assert_eq!(survivors(&known, id(1), &[address(1), id(4).0.to_string()]), Ok(vec![id(1), id(4)]));
    }
}

//! `lictor operator datacenter-id`: reads the datacenter ID from a client agent's data directory.
//!
//! A rebuild needs the ID when all servers are lost. No token can be verified then, so the API cannot provide the ID.

use std::io::ErrorKind;
use std::path::PathBuf;

use lictor_core::{recovery, state_file};

use crate::error::CommandError;

/// Prints the datacenter ID that a client agent has stored
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Prints the datacenter ID that a client agent has stored. Pass the ID to `lictor snapshot bootstrap`\n\
                  to rebuild a cluster that has lost all servers. The command needs no token, and the agent may be\n\
                  running or stopped.\n\n    \
                  $ lictor operator datacenter-id -data-dir=/var/lib/lictor"
)]
pub(super) struct Args {
    /// Data directory of a client agent.
    #[arg(long, value_name = "path")]
    data_dir: PathBuf,
}

pub(super) fn run(Args { data_dir }: Args) -> Result<(), CommandError> {
    let path = data_dir.join(recovery::client_cluster_file());
    let unreadable = |why: String| CommandError(format!("Error reading {}: {why}", path.display()));

    // The agent replaces the file atomically, so reading it does not need the directory's lock.
    let id = match lictor_runtime::read_file(&path, state_file::MAX_BYTES) {
        Ok(bytes) => recovery::client_datacenter_id(&bytes).map_err(|error| unreadable(error.to_string()))?,
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(unreadable(error.to_string())),
    };

    let Some(id) = id else {
        let directory = data_dir.display();
        let why = format!(
            "{directory} is not the data directory of a client agent that has joined a cluster: run this command on a client \
             agent's machine, with that agent's data_dir. `lictor status` and `lictor snapshot inspect -detailed` also show \
             the ID"
        );
        return Err(CommandError::error(why));
    };
    say!("{id}");
    Ok(())
}

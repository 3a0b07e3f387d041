//! `lictor snapshot bootstrap`: prepares a data directory, so that a new cluster starts with a snapshot's state.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufReader, Seek as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use lictor_core::id::Index;
use lictor_core::recovery::bootstrap::Options;
use lictor_core::store::Store;
use uuid::Uuid;

use super::summary::Counts;
use super::{Loaded, load, only_file, open_seekable};
use crate::error::{self, CommandError};

/// Prepares a stopped server to start a new cluster from a snapshot
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Prepares a stopped server to start a new cluster from a snapshot that was saved by Lictor or by\n\
                  Consul. Run the command on every server, with the same file and options. Then start the servers\n\
                  with -bootstrap-expect. Requests fail until the snapshot's data is present. The command needs\n\
                  no token, and does not change Consul's files.\n\n    \
                  $ lictor snapshot bootstrap -data-dir=/var/lib/lictor backup.snap"
)]
pub(crate) struct Args {
    /// Data directory of the server: a new directory, or the one that Consul has used.
    #[arg(long, value_name = "path")]
    data_dir: PathBuf,
    /// Datacenter ID of the lost Lictor cluster, so that its client agents accept the new servers. To find the ID, run
    /// `lictor operator datacenter-id` on a client agent.
    #[arg(long, value_name = "UUID", value_parser = Uuid::try_parse)]
    datacenter_id: Option<Uuid>,
    /// Number of indexes to skip. If the lost cluster accepted writes after the snapshot, skip more than that many, so
    /// that indexes do not go back.
    #[arg(long, value_name = "count", default_value_t = 0)]
    bump_index: u64,
    /// Snapshot file, or - for standard input.
    file: Vec<OsString>,
}

pub(super) fn run(args: Args) -> ExitCode {
    error::status(bootstrap(args))
}

fn bootstrap(args: Args) -> Result<(), CommandError> {
    let file = open_seekable(&only_file(args.file)?)?;
    let invalid = |why| CommandError(format!("Error verifying snapshot: {why}"));
    let Loaded { store, left_out, .. } = load(&file).map_err(|error| invalid(error.to_string()))?;
    let checksum = checksum(&file).map_err(|error| invalid(error.to_string()))?;
    let Counts { keys, nodes, sessions, .. } = Counts::new(&store);
    let summary = format!("index: {}, keys: {keys}, nodes: {nodes}, sessions: {sessions}", store.visible_index());

    let mut options = Options::default();
    options.datacenter_id = args.datacenter_id;
    options.min_index = Index(store.visible_index().0.saturating_add(args.bump_index));
    let unknown_id = unknown_node_id(&args.data_dir, &store);
    let directory = args.data_dir.display();
    lictor_runtime::bootstrap_directory(&args.data_dir, store, checksum, options)
        .map_err(|refusal| CommandError(format!("Error bootstrapping {directory}: {refusal}")))?;
    say!("Prepared {directory} with snapshot {checksum:016x} ({summary})");
    if let Some(left_out) = left_out.filter(|left_out| !left_out.is_empty()) {
        say!("The snapshot was saved by Consul. This unsupported data was skipped: {left_out}");
    }
    if let Some(id) = unknown_id {
        complain!("Warning: the snapshot has no node with this server's ID {id}. It may come from another datacenter.");
    }
    say!("Prepare every other server with the same file, and then start the servers.");
    Ok(())
}

/// Returns the node ID in a data directory, if the snapshot's catalog lacks that ID.
fn unknown_node_id(directory: &Path, store: &Store) -> Option<Uuid> {
    let text = lictor_runtime::read_file(&directory.join("node-id"), 1 << 10).ok()?;
    let id = Uuid::try_parse_ascii(text.trim_ascii()).ok()?;
    store.nodes().all(|node| Uuid::try_parse(&node.id) != Ok(id)).then_some(id)
}

fn checksum(mut file: &File) -> std::io::Result<u64> {
    file.rewind()?;
    lictor_runtime::archive_checksum(BufReader::new(file))
}

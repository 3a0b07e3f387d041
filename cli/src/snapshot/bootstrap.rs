//! `lictor snapshot bootstrap`: prepares a data directory, so that a new cluster starts with a snapshot's state.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufReader, Seek as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use lictor_core::id::Index;
use lictor_core::recovery::bootstrap::Options;
use lictor_core::store::{Provenance, Store};
use lictor_runtime::identity::Folder;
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
    /// `lictor operator datacenter-id` on a client agent, or `lictor snapshot inspect -detailed`.
    #[arg(long, value_name = "UUID", value_parser = Uuid::try_parse)]
    datacenter_id: Option<Uuid>,
    /// Name of the datacenter that saved the snapshot, if this server belongs to another one. Use it to clone or rename
    /// a datacenter.
    #[arg(long, value_name = "name", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    from_datacenter: Option<String>,
    /// Number of indexes to skip, for clients with 32-bit indexes. It must exceed the number of writes since the
    /// snapshot. By default, indexes continue at the time of day in microseconds.
    #[arg(long, value_name = "count")]
    bump_index: Option<u64>,
    /// Snapshot file, or - for standard input.
    file: Vec<OsString>,
}

pub(super) fn run(args: Args) -> ExitCode {
    error::status(bootstrap(args))
}

fn bootstrap(args: Args) -> Result<(), CommandError> {
    let file = open_seekable(&only_file(args.file)?)?;
    let invalid = |why| CommandError(format!("Error verifying snapshot: {why}"));
    let Loaded { store, provenance, left_out, .. } = load(&file).map_err(|error| invalid(error.to_string()))?;
    let checksum = checksum(&file).map_err(|error| invalid(error.to_string()))?;
    let Counts { keys, nodes, sessions, .. } = Counts::new(&store);
    let summary = format!("index: {}, keys: {keys}, nodes: {nodes}, sessions: {sessions}", store.visible_index());

    let mut options = Options::default();
    options.datacenter_id = args.datacenter_id;
    options.min_index = args.bump_index.map(|count| Index(store.visible_index().0.saturating_add(count)));
    options.saved_by = provenance.origin.as_ref().and_then(|origin| origin.id);
    // A clone or a renamed datacenter needs a new ID.
    let omitted_id = options.saved_by.filter(|_| args.datacenter_id.is_none() && args.from_datacenter.is_none());

    let directory = args.data_dir.display();
    let refused = |why: String| CommandError(format!("Error bootstrapping {directory}: {why}"));
    let unknown_id = unknown_node_id(&args.data_dir, &provenance).filter(|_| args.from_datacenter.is_none());
    match (&provenance.origin, &args.from_datacenter, unknown_id) {
        (Some(origin), Some(name), _) => origin.check_name(name).map_err(refused)?,
        // The command does not read the configuration, so the server compares the name when it starts.
        (Some(origin), None, _) => options.datacenter = Some(origin.datacenter.clone()),
        (None, _, Some(id)) => {
            return Err(refused(format!(
                "the snapshot has no node with this server's ID {id}, so it may come from another datacenter. Check \
                 the file name. To use the snapshot anyway, pass its datacenter's name with -from-datacenter"
            )));
        }
        (None, _, None) => {}
    }

    let identity = Folder::new(&args.data_dir);
    let credentials = identity.load().map_err(|error| refused(error.to_string()))?;
    if let Some(credentials) = &credentials {
        check_authority(&identity, &credentials.authorities, &store).map_err(refused)?;
    }
    let ends_enrollment = credentials.is_none() && store.enrollment().is_some();

    lictor_runtime::bootstrap_directory(&args.data_dir, store, checksum, options)
        .map_err(|refusal| refused(refusal.to_string()))?;
    say!("Prepared {directory} with snapshot {checksum:016x} ({summary})");
    if let Some(left_out) = left_out.filter(|left_out| !left_out.is_empty()) {
        say!("The snapshot was saved by Consul. This unsupported data was skipped: {left_out}");
    }
    if let (Some(id), Some(origin)) = (unknown_id, &provenance.origin) {
        complain!("Warning: the snapshot has no node with this server's ID {id}. It was saved by {origin}.");
    }
    if let Some(id) = omitted_id.filter(|_| credentials.is_none()) {
        complain!(
            "Warning: the servers will get a new datacenter ID, which the lost cluster's client agents and other \
             datacenters refuse. To keep the ID, start each server once with -datacenter-id={id}."
        );
    }
    if ends_enrollment {
        complain!(
            "Warning: the snapshot comes from an enrolled cluster, but this server has no identity. No machine will \
             be able to enroll or renew. To keep enrollment, use `lictor init -snapshot` with an empty data directory."
        );
    }
    say!("Prepare every other server with the same file, and then start the servers.");
    Ok(())
}

/// Checks that an enrolled server can renew certificates in a cluster that starts with `saved`. `trusted` holds the
/// certificates of the server's CAs.
fn check_authority(identity: &Folder, trusted: &[Vec<u8>], saved: &Store) -> Result<(), String> {
    let keys = identity.ca_keys().map_err(|error| error.to_string())?;
    // A retired CA's key may still be in the folder, but no machine accepts its certificates.
    let can_sign = |current: &Vec<u8>| trusted.contains(current) && keys.iter().any(|key| key.certificate == *current);
    let problem = match saved.enrollment() {
        Some(table) if can_sign(&table.authorities().current.certificate) => return Ok(()),
        Some(_) => "the snapshot's CA has been replaced, or this server lacks its key",
        None => "the snapshot has no CA",
    };
    Err(format!(
        "this server is enrolled, but {problem}, so no machine could renew its certificate. Found the cluster again \
         with `lictor init -snapshot` and an empty data directory. For a cluster without enrollment, move {} away",
        identity.path().display()
    ))
}

/// Returns the node ID in a data directory, if the snapshot lacks that ID.
fn unknown_node_id(directory: &Path, snapshot: &Provenance) -> Option<Uuid> {
    let text = lictor_runtime::read_file(&directory.join("node-id"), 1 << 10).ok()?;
    let id = Uuid::try_parse_ascii(text.trim_ascii()).ok()?;
    (!snapshot.has_node(id)).then_some(id)
}

fn checksum(mut file: &File) -> std::io::Result<u64> {
    file.rewind()?;
    lictor_runtime::archive_checksum(BufReader::new(file))
}

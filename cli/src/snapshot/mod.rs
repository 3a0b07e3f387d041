//! `lictor snapshot`: saves the replicated state to a file and restores it.

mod bootstrap;
mod dry_run;
mod inspect;
mod keys;
mod restore;
mod save;
mod summary;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, BufReader, Seek as _};
use std::process::ExitCode;

use clap::Subcommand;
use lictor_archive as archive;
use lictor_archive::consul::{self, LeftOut};
use lictor_core::api::snapshot::Origin;
use lictor_core::snapshot::{Decoder, Snapshot};
use lictor_core::store::{Candidate, Provenance, Store};

use crate::client::go_file_reason;
use crate::error::CommandError;

/// Saves, restores and inspects snapshots of the cluster's state
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    disable_help_subcommand = true,
    long_about = "Saves, restores and inspects snapshots of the cluster's state. Use snapshots for disaster\n\
                  recovery and to migrate to another cluster.\n\n    \
                  $ lictor snapshot save backup.snap\n    \
                  $ lictor snapshot inspect backup.snap\n    \
                  $ lictor snapshot restore backup.snap"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Commands,
}

#[derive(Debug, Subcommand)]
enum Commands {
    Save(save::Args),
    Restore(restore::Args),
    Inspect(inspect::Args),
    Bootstrap(bootstrap::Args),
}

pub(crate) fn run(args: Args) -> ExitCode {
    match args.command {
        Commands::Save(args) => save::run(args),
        Commands::Restore(args) => restore::run(args),
        Commands::Inspect(args) => inspect::run(args),
        Commands::Bootstrap(args) => bootstrap::run(args),
    }
}

/// Returns the single file argument. Fails unless there is exactly one.
fn only_file(args: Vec<OsString>) -> Result<OsString, CommandError> {
    let number = args.len();
    match <[OsString; 1]>::try_from(args) {
        Ok([file]) => Ok(file),
        Err(_) if number == 0 => Err(CommandError("Missing FILE argument".to_owned())),
        Err(_) => Err(CommandError(format!("Too many arguments (expected 1, got {number})"))),
    }
}

fn open(file: &OsStr) -> Result<File, CommandError> {
    File::open(file).map_err(|error| CommandError(file_error("opening", file, &error)))
}

/// Opens a file, or standard input for `-`, so that it can be read more than once.
fn open_seekable(name: &OsStr) -> Result<File, CommandError> {
    if name != "-" {
        return open(name);
    }
    let copy = || {
        let mut file = tempfile::tempfile()?;
        io::copy(&mut io::stdin().lock(), &mut file)?;
        file.rewind().map(|()| file)
    };
    copy().map_err(|error| CommandError(format!("Error copying standard input to a temporary file: {error}")))
}

/// Reads and verifies the state in a snapshot file of either format, or in standard input for `-`.
pub(crate) fn read_store(name: &OsStr) -> Result<Store, CommandError> {
    read_store_and_origin(name).map(|(store, _)| store)
}

/// Reads a snapshot like [`read_store`], and also returns the datacenter that saved it, if the file records that.
pub(crate) fn read_store_and_origin(name: &OsStr) -> Result<(Store, Option<Origin>), CommandError> {
    let loaded = load(&open_seekable(name)?).map_err(|why| {
        CommandError(format!("Error verifying snapshot {}: {why}. Use another copy of the backup.", name.display()))
    })?;
    Ok((loaded.store, loaded.provenance.origin))
}

/// The content of a verified archive.
struct Loaded {
    meta: archive::Meta,
    store: Store,
    provenance: Provenance,
    /// The unsupported data of a Consul archive, or `None` for a Lictor archive.
    left_out: Option<LeftOut>,
}

/// Decodes an archive of either format, and verifies it as the agent does before a restore.
fn load(mut file: &File) -> Result<Loaded, archive::Error> {
    let is_consul_archive = consul::is_one(BufReader::new(file));
    file.rewind().map_err(archive::Error::Io)?;
    if is_consul_archive {
        let (meta, store, left_out) = consul::load(BufReader::new(file), u64::MAX, &std::env::temp_dir())?;
        let provenance = Provenance::default().with_rows_of(&store);
        return Ok(Loaded { meta, store, provenance, left_out: Some(left_out) });
    }

    let mut candidate = Candidate::default();
    let feed = |chunk: &[u8]| candidate.feed(chunk).map_err(|error| error.to_string());
    let meta = archive::read(BufReader::new(file), u64::MAX, feed)?;
    let provenance = candidate.provenance();
    let store = candidate.finish().map_err(archive::Error::State)?;
    Ok(Loaded { meta, store, provenance, left_out: None })
}

/// Decodes the state in a Lictor archive.
fn decode(mut file: &File) -> Result<Snapshot, String> {
    let mut decoder = Decoder::new();
    file.rewind().map_err(|error| error.to_string())?;
    archive::read(BufReader::new(file), u64::MAX, |chunk| decoder.feed(chunk).map_err(|error| error.to_string()))
        .map_err(|error| error.to_string())?;
    decoder.finish().map_err(|error| error.to_string())
}

fn file_error(what: &str, file: &OsStr, error: &io::Error) -> String {
    format!("Error {what} snapshot file: open {}: {}", file.display(), go_file_reason(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_one_file_is_required() {
        let file = |args: &[&str]| only_file(args.iter().map(OsString::from).collect()).map_err(|failed| failed.0);
        assert_eq!(file(&["a.snap"]).unwrap(), "a.snap");
        assert_eq!(file(&[]).unwrap_err(), "Missing FILE argument");
        assert_eq!(file(&["a", "b"]).unwrap_err(), "Too many arguments (expected 1, got 2)");
        let missing = open(OsStr::new("no/such.snap")).unwrap_err().0;
        assert_eq!(missing, "Error opening snapshot file: open no/such.snap: no such file or directory");
    }
}

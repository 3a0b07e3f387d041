//! `lictor operator set-aside`: moves a stopped server's log aside, or all of Lictor's state in Consul's directory.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use lictor_core::migration::BOOTSTRAP_RUN;
use lictor_core::migration::survey::ADDRESS_FILE;
use lictor_core::recovery::{PEERS, bootstrap};
use lictor_core::{state_file, wal};
use lictor_runtime::{DirectoryLock, StartError};

use crate::aside;
use crate::client::go_file_reason;
use crate::error::CommandError;
use crate::setup::owner::Owner;

/// The prefixes of Lictor's files in `raft/`. Consul's `wal` and `snapshots` match none of them.
const LOG_PREFIXES: [&str; 5] = ["wal-", "wal.", "snapshot-", "snapshot.", "lost-"];

/// The state files that tie a server to its cluster. The log mark is last: while it exists, a server that starts after an
/// interruption notices that its log is incomplete.
const CLUSTER_STATE: [&str; 7] = [
    bootstrap::FILE,
    "agent/members",
    "agent/datacenter",
    "agent/founding",
    "agent/promised",
    "agent/logid",
    "agent/log",
];

/// Lictor's state in a directory of Consul, besides the log. The record of the import is last: while it exists, an agent
/// refuses to import Consul's outdated files.
const MIGRATION_STATE: [&str; 5] = ["agent", "lictor-node-id", ADDRESS_FILE, BOOTSTRAP_RUN, "lictor-import"];

/// The files that only Consul writes.
const CONSUL_FILES: [&str; 3] = ["serf/local.snapshot", "raft/raft.db", "raft/wal"];

/// Moves a stopped server's raft log aside, before a rebuild or a rollback
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Moves a stopped server's raft log and cluster IDs into a new folder former-cluster-N in its data\n\
                  directory, so that `lictor snapshot bootstrap` accepts the directory. The node ID, gossip keys,\n\
                  saved tokens and services stay. Run the command on all servers of the datacenter, and in a\n\
                  rollback before you install the old binary.\n\n\
                  The command deletes nothing. Repeat it after an interruption. To undo it, move the files back\n\
                  before the server starts.\n\n    \
                  $ lictor operator set-aside -data-dir=/var/lib/lictor"
)]
pub(super) struct Args {
    /// Data directory of the agent.
    #[arg(long, value_name = "path")]
    data_dir: PathBuf,
    /// Move all of Lictor's state, to abort or repeat a migration in Consul's data directory. This also works for a client
    /// agent. Consul's files stay.
    #[arg(long)]
    undo_migration: bool,
}

pub(super) fn run(args: &Args) -> Result<(), CommandError> {
    let data_dir = &args.data_dir;
    let moved = match Owner::of_data_dir(data_dir) {
        Some(owner) => owner.impersonate(|| set_aside(args)).flatten(),
        None => set_aside(args),
    };
    let failed = |why: String| CommandError(format!("Error setting aside the files in {}: {why}", data_dir.display()));
    let folders = moved.map_err(failed)?;

    if folders.is_empty() {
        say!("Nothing to move in {}", data_dir.display());
    }
    for folder in &folders {
        say!("Moved to {}:", folder.display());
        for name in contents(folder).map_err(failed)? {
            say!("  {}", name.display());
        }
    }
    if args.undo_migration {
        say!(
            "Start Consul, or repeat the migration with a new snapshot. Consul lacks any writes that Lictor accepted."
        );
    } else {
        say!(
            "Run `lictor snapshot bootstrap` before you start this server. In a rollback, first install the old binary."
        );
    }
    Ok(())
}

/// Checks and locks the directory, moves the files, and returns the folders that hold them.
fn set_aside(args: &Args) -> Result<Vec<PathBuf>, String> {
    let data_dir = &args.data_dir;
    // The lock would leave a file in a wrong directory.
    check_directory(args)?;
    let _lock = DirectoryLock::acquire(data_dir).map_err(|error| match error {
        StartError::Locked { pid, .. } => {
            let process = pid.map_or_default(|pid| format!(" (process {pid})"));
            format!("an agent{process} is running with this directory. Stop the agent, and repeat the command")
        }
        StartError::Io { source, .. } => failure("lock the directory", &source),
        other => other.to_string(),
    })?;

    let mut names = log_files(data_dir)?;
    // An import refuses a directory with this file, so the file is Consul's until the import.
    if !has_consul_files(data_dir) || data_dir.join("agent/imported").exists() {
        names.push(PEERS.into());
    }
    let state = if args.undo_migration { MIGRATION_STATE.as_slice() } else { CLUSTER_STATE.as_slice() };
    names.extend(state.iter().map(PathBuf::from));
    aside::move_files(data_dir, &names).map_err(|error| failure("move a file", &error))
}

/// Fails unless the directory is of the kind that the options expect.
fn check_directory(args: &Args) -> Result<(), String> {
    let data_dir = &args.data_dir;
    data_dir.read_dir().map_err(|error| failure("read the directory", &error))?;
    let has_state = data_dir.join(state_file::FOLDER).is_dir() && has_any(data_dir, &["lock", "node-id"]);
    let is_lictors = has_state || !log_files(data_dir)?.is_empty();
    let is_consuls = has_consul_files(data_dir);
    let is_server = has_any(data_dir, &[wal::DIRECTORY, bootstrap::FILE]) || aside::was_interrupted(data_dir);

    let problem = if !is_lictors && !is_consuls {
        "this is not the data directory of an agent. Pass the agent's data_dir"
    } else if args.undo_migration && !is_consuls {
        "the directory has no files of Consul, so there is no migration to undo. To move only a server's log, omit \
         -undo-migration"
    } else if !args.undo_migration && !is_lictors {
        "the directory has only Consul's files, which `lictor snapshot bootstrap` accepts as they are"
    } else if !args.undo_migration && !is_server {
        "this is not the data directory of a server: it has no raft subdirectory. A client agent keeps its files in a \
         rebuild or a rollback"
    } else {
        return Ok(());
    };
    Err(problem.to_owned())
}

fn has_consul_files(data_dir: &Path) -> bool {
    has_any(data_dir, &CONSUL_FILES)
}

fn has_any(data_dir: &Path, names: &[&str]) -> bool {
    names.iter().any(|name| data_dir.join(name).exists())
}

/// Returns Lictor's files in `raft/`. The newest segment is first, so an interruption leaves a log without a gap.
fn log_files(data_dir: &Path) -> Result<Vec<PathBuf>, String> {
    let raft = Path::new(wal::DIRECTORY);
    if !data_dir.join(raft).is_dir() {
        return Ok(Vec::new());
    }
    let mut names = list(&data_dir.join(raft))?;
    names.retain(|name| LOG_PREFIXES.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)));
    Ok(names.iter().rev().map(|name| raft.join(name)).collect())
}

/// Returns the entries of a folder, with each subfolder replaced by its own entries.
fn contents(folder: &Path) -> Result<Vec<PathBuf>, String> {
    let mut names = Vec::new();
    for name in list(folder)? {
        let path = folder.join(&name);
        if path.is_dir() && !path.is_symlink() {
            names.extend(list(&path)?.iter().map(|entry| name.join(entry)));
        } else {
            names.push(name);
        }
    }
    Ok(names)
}

/// Returns the names in a directory, in ascending order.
fn list(directory: &Path) -> Result<Vec<PathBuf>, String> {
    let names: io::Result<Vec<PathBuf>> =
        directory.read_dir().and_then(|entries| entries.map(|entry| Ok(entry?.file_name().into())).collect());
    let mut names = names.map_err(|error| failure(&format!("read {}", directory.display()), &error))?;
    names.sort();
    Ok(names)
}

/// Returns the message for a failed file operation.
fn failure(action: &str, error: &io::Error) -> String {
    let remedy = match error.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory => "Pass the agent's data_dir",
        ErrorKind::PermissionDenied => "Run the command as root or as the agent's user, who must own all the files",
        ErrorKind::CrossesDevices => "Move the files in raft/ away yourself, and repeat the command",
        _ => "Correct the cause, and repeat the command",
    };
    format!("cannot {action}: {}. {remedy}", go_file_reason(error))
}

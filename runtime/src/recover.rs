//! Reads an agent's persisted state at startup, and repairs the files so that they can be written again.

use std::fs::File;
use std::io::{self, Read, Write as _};
use std::path::{Path, PathBuf};

use lictor_core::file::FileName;
use lictor_core::id::PeerId;
use lictor_core::keyring;
use lictor_core::migration;
use lictor_core::raft::Position;
use lictor_core::recovery::{self, Failure, PEERS_INFO, Recovered};
use lictor_core::state_file;
use lictor_core::wal;

use crate::disk::{Files, create_directory, is_full, sync_directory};
use crate::error::StartError;

/// The size of the read buffer.
const BLOCK_BYTES: usize = 1 << 20;

/// The maximum depth of subdirectories under the `agent/` directory.
const AGENT_DEPTH: usize = 4;

const PEERS_INFO_TEXT: &str = "\
Use raft/peers.json to recover a cluster that has permanently lost so many servers that the rest cannot form a quorum.
The file does not exist in normal operation, because servers keep the raft configuration in their logs.

To recover, stop all surviving servers. Write the same raft/peers.json to the data directory of each one. The file lists
the surviving servers:

[
  { \"id\": \"adf4238a-882b-9ddc-4a9d-5b6758e4159e\", \"address\": \"10.1.0.1:8300\", \"non_voter\": false }
]

The value of \"id\" is the content of that server's node-id file. If the servers' addresses have not changed, a plain
list of addresses also works: [\"10.1.0.1:8300\"]. Then start the servers. Each server logs how it interpreted the file,
and removes the file when the recovery is complete.

After the recovery, every entry that a surviving server had on disk is treated as committed. Writes that no surviving
server has are lost. A server that is not in the list must not rejoin the cluster with its old data.
";

/// Reads a data directory and runs recovery on it. Applies the resulting repairs and logs any warnings. No file is
/// changed if recovery fails. A client agent has no log, so it neither creates nor reads `raft/`. `id` is this agent's
/// ID.
///
/// A server that has lost the end of its log rejoins the cluster under a new ID. `renew_id` persists and returns that
/// ID, or returns `None` if the ID cannot be changed.
pub(crate) fn recover(
    directory: &Path,
    files: &mut Files,
    server: bool,
    id: PeerId,
    renew_id: impl FnOnce() -> Result<Option<PeerId>, StartError>,
) -> Result<Recovered, StartError> {
    let raft = directory.join(wal::DIRECTORY);
    if server {
        create_directory(&raft)?;
    }
    let mut on_disk = OnDisk { directory, server, folders: Vec::new() };
    let refuse = |failure| refusal(directory, failure);
    if server && directory.join("peers.json").exists() {
        tracing::warn!(
            "ignoring peers.json at the top level of the data directory: to use it for recovery, move it to {}",
            recovery::PEERS
        );
    }
    let recovered = match recovery::recover(&mut on_disk, Some(id), recovery::LOG_BYTES) {
        Ok(recovered) => recovered,
        // With its old ID, the server could vote twice in the same term. The new ID is therefore made durable before
        // anything else changes.
        Err(failure) if failure.can_rejoin() => match renew_id()? {
            Some(id) => {
                let (what, last) = match failure {
                    Failure::LogMark { last, .. } => {
                        ("the file agent/log is corrupt, so the raft log may have lost its most recent entries", last)
                    }
                    Failure::LogLost { last, .. } => ("the raft log has lost its most recent entries", last),
                    _ => ("the raft log has lost its most recent entries", Position::START),
                };
                tracing::error!(
                    "{what}. The log ends at entry {} of term {} and will no longer be used: its files are being \
                     renamed to raft/lost-* for manual recovery. \
                     This server will rejoin its cluster with the new ID {id}, and will be a non-voter until it has \
                     caught up. Check the disk. If every server logs this error, the cluster cannot recover by \
                     itself: follow the instructions in raft/lost-info.",
                    last.index,
                    last.term
                );
                recovery::set_log_aside(&mut on_disk)?
            }
            None => return Err(refuse(failure)),
        },
        Err(failure) => return Err(refuse(failure)),
    };
    // A killed process may have created directory entries without syncing them.
    for folder in &on_disk.folders {
        sync_directory(folder)?;
    }
    sync_directory(directory)?;
    for warning in &recovered.warnings {
        tracing::warn!("{warning}");
    }
    files.repair(&recovered.repairs)?;
    if recovered.awaits_bootstrap() && !recovered.founds_alone() {
        tracing::info!("found a snapshot from `lictor snapshot bootstrap`: requests fail until a cluster has its data");
    }
    if server {
        write_peers_info(&directory.join(PEERS_INFO))?;
    }
    Ok(recovered)
}

/// Reads a server's data directory without changing it.
pub(crate) fn inspect(directory: &Path) -> Result<Recovered, StartError> {
    let mut on_disk = OnDisk::of_server(directory);
    recovery::recover(&mut on_disk, None, usize::MAX).map_err(|failure| refusal(directory, failure))
}

fn refusal(directory: &Path, failure: Failure<StartError>) -> StartError {
    let path = directory.to_owned();
    match failure {
        Failure::Files(error) => error,
        Failure::Corrupt(corrupt) => StartError::CorruptLog { path, corrupt },
        other => StartError::Refused { path, why: other.to_string() },
    }
}

/// Writes a help file to `path` that explains how to recover from a lost quorum. Operators look for the instructions
/// there.
fn write_peers_info(path: &Path) -> Result<(), StartError> {
    match File::create_new(path).and_then(|mut file| file.write_all(PEERS_INFO_TEXT.as_bytes())) {
        Err(error) if is_full(&error) => {
            // Remove the partial file. The next start writes it again.
            let _ = std::fs::remove_file(path);
            Ok(())
        }
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(StartError::io("write", path)(error)),
        _ => Ok(()),
    }
}

/// The files of an agent that is about to start.
pub(crate) struct OnDisk<'a> {
    directory: &'a Path,
    server: bool,
    /// The directories that have been listed.
    folders: Vec<PathBuf>,
}

impl<'a> OnDisk<'a> {
    pub(crate) const fn of_server(directory: &'a Path) -> Self {
        Self { directory, server: true, folders: Vec::new() }
    }

    /// Lists the directories that recovery reads, including any of Consul's files in them.
    pub(crate) fn all_names(&mut self) -> Result<Vec<FileName>, StartError> {
        let mut names = Vec::new();
        if self.server {
            self.list(wal::DIRECTORY, 0, &mut names)?;
        }
        self.list(state_file::FOLDER.trim_end_matches('/'), AGENT_DEPTH, &mut names)?;
        self.list(keyring::FOLDER.trim_end_matches('/'), 0, &mut names)?;
        Ok(names)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Adds the names of all files in a directory to `names`, descending `depth` levels into subdirectories.
    /// Directories beyond that depth, symbolic links and special files are all listed as if they were regular files.
    pub(crate) fn list(&mut self, folder: &str, depth: usize, names: &mut Vec<FileName>) -> Result<(), StartError> {
        let path = self.path(folder);
        let failed = || StartError::io("read the directory", &path);
        let entries = match path.read_dir() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            entries => entries.map_err(failed())?,
        };
        for entry in entries {
            let entry = entry.map_err(failed())?;
            let name = Path::new(folder).join(entry.file_name()).to_string_lossy().into_owned();
            if depth > 0 && entry.file_type().map_err(failed())?.is_dir() {
                self.list(&name, depth - 1, names)?;
            } else {
                names.push(name);
            }
        }
        self.folders.push(path);
        Ok(())
    }
}

impl recovery::Files for OnDisk<'_> {
    type Error = StartError;

    fn names(&mut self) -> Result<Vec<FileName>, StartError> {
        let mut names = self.all_names()?;
        migration::hide_consul_files(&mut names);
        Ok(names)
    }

    fn read(&mut self, name: &str, take: &mut dyn FnMut(&[u8])) -> Result<(), StartError> {
        let path = self.path(name);
        let mut file = File::open(&path).map_err(StartError::io("open", &path))?;
        let mut block = vec![0; BLOCK_BYTES];
        loop {
            match file.read(&mut block) {
                Ok(0) => return Ok(()),
                Ok(count) => take(&block[..count]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(StartError::io("read", &path)(error)),
            }
        }
    }

    fn size(&mut self, name: &str) -> Result<u64, StartError> {
        let path = self.path(name);
        let metadata = path.metadata().map_err(StartError::io("read the metadata of", &path))?;
        Ok(metadata.len())
    }
}

#[cfg(test)]
mod tests {
    use lictor_core::id::{Index, Term};
    use lictor_core::snapshot;

    use super::*;
    use crate::disk::{LockedFile, Quota};

    fn attempt(directory: &Path) -> Result<Recovered, StartError> {
        let lock = File::create(directory.join("lock")).unwrap();
        let id = PeerId::numbered(1);
        recover(directory, &mut Files::new(directory.to_owned(), Quota::default(), LockedFile(lock)), true, id, || {
            Ok(None)
        })
    }

    #[test]
    fn client_agent_recovers_state_files_without_log() {
        let directory = tempfile::tempdir().unwrap();
        let lock = File::create(directory.path().join("lock")).unwrap();
        let mut files = Files::new(directory.path().to_owned(), Quota::default(), LockedFile(lock));
        let id = PeerId::numbered(1);
        assert!(recover(directory.path(), &mut files, false, id, || Ok(None)).unwrap().files.is_empty());
        let services = directory.path().join("agent/services");
        std::fs::create_dir_all(&services).unwrap();
        for name in ["agent/pool", "agent/services/web", "agent/services/db.new"] {
            std::fs::write(directory.path().join(name), name).unwrap();
        }
        let recovered = recover(directory.path(), &mut files, false, id, || Ok(None)).unwrap();
        assert_eq!(recovered.files.keys().collect::<Vec<_>>(), ["agent/pool", "agent/services/web"]);
        assert_eq!(recovered.files["agent/services/web"], "agent/services/web");
        assert!(!services.join("db.new").exists() && !directory.path().join(wal::DIRECTORY).exists());
        // The files are kept when the agent becomes a server.
        assert_eq!(recover(directory.path(), &mut files, true, id, || Ok(None)).unwrap().files, recovered.files);
    }

    #[test]
    fn new_directory_explains_peers_recovery() {
        let directory = tempfile::tempdir().unwrap();
        attempt(directory.path()).unwrap();
        let info = directory.path().join(PEERS_INFO);
        assert!(std::fs::read_to_string(&info).unwrap().contains("raft/peers.json"));
        // An operator's changes to the file are kept, and recovery does not warn about them.
        std::fs::write(&info, "mine").unwrap();
        assert_eq!(attempt(directory.path()).unwrap().warnings, Vec::<String>::new());
        assert_eq!(std::fs::read_to_string(&info).unwrap(), "mine");
    }

    #[test]
    fn example_peers_file_is_accepted() {
        let directory = tempfile::tempdir().unwrap();
        attempt(directory.path()).unwrap();
        let (from, to) = (PEERS_INFO_TEXT.find("[\n").unwrap(), PEERS_INFO_TEXT.find("\n]").unwrap() + 2);
        std::fs::write(directory.path().join(recovery::PEERS), &PEERS_INFO_TEXT[from..to]).unwrap();
        let forced = attempt(directory.path()).unwrap().forced.unwrap();
        assert_eq!(
            forced.voters().map(|id| id.to_string()).collect::<Vec<_>>(),
            ["adf4238a-882b-9ddc-4a9d-5b6758e4159e"]
        );
    }

    #[test]
    fn leftovers_are_removed_and_foreign_files_stay() {
        let directory = tempfile::tempdir().unwrap();
        let raft = directory.path().join(wal::DIRECTORY);
        std::fs::create_dir(&raft).unwrap();
        let foreign = raft.join("notes.txt");
        for path in
            [directory.path().join(snapshot::UNFINISHED), directory.path().join(snapshot::RECEIVED), foreign.clone()]
        {
            std::fs::write(path, "some bytes").unwrap();
        }
        let warnings = attempt(directory.path()).unwrap().warnings;
        assert!(warnings.len() == 1 && warnings[0].contains("raft/notes.txt"), "{warnings:?}");
        assert!(foreign.exists() && !directory.path().join(snapshot::UNFINISHED).exists());
        assert!(!directory.path().join(snapshot::RECEIVED).exists());
    }

    #[test]
    fn refusal_names_directory_and_changes_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let raft = directory.path().join(wal::DIRECTORY);
        std::fs::create_dir(&raft).unwrap();
        let name = snapshot::file_name(Position { index: Index(7), term: Term(1) });
        std::fs::write(directory.path().join(&name), "no snapshot").unwrap();
        let said = attempt(directory.path()).unwrap_err().to_string();
        assert!(
            said.contains(directory.path().to_str().unwrap()) && said.contains("the raft log is missing"),
            "{said}"
        );
        std::fs::remove_file(directory.path().join(&name)).unwrap();
        let peers = directory.path().join(recovery::PEERS);
        std::fs::write(&peers, "10.1.0.1:8300").unwrap();
        let said = attempt(directory.path()).unwrap_err().to_string();
        assert!(said.contains("raft/peers.json") && said.contains("invalid JSON"), "{said}");
        assert_eq!(std::fs::read_dir(&raft).unwrap().count(), 1);
    }
}

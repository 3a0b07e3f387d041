//! Sets a server's raft log aside when the server enrolls in a cluster that may have another log.
//!
//! Servers that kept the log of a lost cluster could form a quorum beside the rebuilt cluster. A server that has missed a
//! whole CA rotation looks the same, and can also do without its log. Such a server enrolls in a staging folder, so a
//! refusal changes nothing. It then joins as an empty server, with a new node ID.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use lictor_core::api::enrollment::Fingerprint;
use lictor_core::recovery::bootstrap;
use lictor_core::{keyring, state_file, wal};
use lictor_runtime::identity::Folder;

/// The state files that do not depend on the cluster's log. The folders of local services and checks stay too.
const KEPT_STATE: [&str; 2] = ["tokens", "more-tokens"];

/// Returns the directory that holds the new identity until the former cluster's files have been moved.
pub(super) fn staging(data_dir: &Path) -> PathBuf {
    data_dir.join("enrolling")
}

/// Returns whether the directory has a server's data, under CAs that do not include `pin`.
pub(super) fn is_present(data_dir: &Path, pin: Fingerprint) -> bool {
    let folder = Folder::new(data_dir);
    let was_interrupted = !folder.path().exists() && staging(data_dir).exists();
    let has_data = [wal::DIRECTORY, bootstrap::FILE].iter().any(|name| data_dir.join(name).exists());
    let has_other_authorities = folder.load().ok().flatten().is_some_and(|credentials| {
        credentials.authorities.iter().all(|certificate| Fingerprint::from_der(certificate) != pin)
    });
    was_interrupted || (has_data && has_other_authorities)
}

/// Moves the former cluster's files into a new folder, installs the staged identity, and returns that folder.
///
/// The former identity goes first and the new one comes last, so the agent cannot start in between.
pub(super) fn replace(data_dir: &Path) -> io::Result<PathBuf> {
    let aside = create_aside(data_dir)?;
    let identity = Folder::new(data_dir);
    move_if_present(identity.path(), Folder::new(&aside).path())?;
    sync(data_dir)?;

    for name in [wal::DIRECTORY, keyring::FOLDER, "node-id"] {
        move_if_present(&data_dir.join(name), &aside.join(name))?;
    }
    let state = data_dir.join(state_file::FOLDER);
    if state.exists() {
        let former_state = aside.join(state_file::FOLDER);
        fs::create_dir(&former_state)?;
        for entry in fs::read_dir(&state)?.collect::<io::Result<Vec<_>>>()? {
            let is_kept = entry.file_type()?.is_dir() || KEPT_STATE.iter().any(|name| entry.file_name() == *name);
            if !is_kept {
                fs::rename(entry.path(), former_state.join(entry.file_name()))?;
            }
        }
        sync(&former_state)?;
        sync(&state)?;
    }
    sync(&aside)?;
    sync(data_dir)?;

    fs::rename(Folder::new(&staging(data_dir)).path(), identity.path())?;
    sync(data_dir)?;
    Ok(aside)
}

/// Creates `former-cluster-N`, with the first unused number.
fn create_aside(data_dir: &Path) -> io::Result<PathBuf> {
    let mut number = 1;
    loop {
        let path = data_dir.join(format!("former-cluster-{number}"));
        match DirBuilder::new().mode(0o700).create(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            created => return created.map(|()| path),
        }
    }
}

fn move_if_present(from: &Path, to: &Path) -> io::Result<()> {
    if from.exists() { fs::rename(from, to) } else { Ok(()) }
}

fn sync(directory: &Path) -> io::Result<()> {
    match File::open(directory)?.sync_all() {
        // Some file systems cannot sync a directory.
        Err(error) if matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported) => Ok(()),
        synced => synced,
    }
}

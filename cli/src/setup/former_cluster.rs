//! Sets a server's raft log aside when the server enrolls in a cluster that may have another log.
//!
//! Servers that kept the log of a lost cluster could form a quorum beside the rebuilt cluster. A server that has missed a
//! whole CA rotation looks the same, and can also do without its log. Such a server enrolls in a staging folder, so a
//! refusal changes nothing. It then joins as an empty server, with a new node ID.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use lictor_core::api::enrollment::Fingerprint;
use lictor_core::recovery::bootstrap;
use lictor_core::{keyring, state_file, wal};
use lictor_runtime::identity::Folder;

use crate::aside;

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

/// Moves the former cluster's files aside, installs the staged identity, and returns the folders with those files.
///
/// The former identity goes first and the new one comes last, so the agent cannot start in between.
pub(super) fn replace(data_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let identity = Folder::new(data_dir);
    let identity_name = identity.path().file_name().expect("the identity is a folder in the data directory");
    let mut names = vec![PathBuf::from(identity_name)];
    names.extend([wal::DIRECTORY, keyring::FOLDER, "node-id"].map(PathBuf::from));
    let state = data_dir.join(state_file::FOLDER);
    if state.exists() {
        for entry in fs::read_dir(&state)? {
            let entry = entry?;
            let is_kept = entry.file_type()?.is_dir() || KEPT_STATE.iter().any(|name| entry.file_name() == *name);
            if !is_kept {
                names.push(Path::new(state_file::FOLDER).join(entry.file_name()));
            }
        }
    }
    let folders = aside::move_files(data_dir, &names)?;

    fs::rename(Folder::new(&staging(data_dir)).path(), identity.path())?;
    aside::sync(data_dir)?;
    Ok(folders)
}

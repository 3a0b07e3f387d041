//! Writes the [bootstrap file](lictor_core::recovery::bootstrap) into a data directory.

use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

use lictor_core::migration::BOOTSTRAP_RUN;
use lictor_core::recovery::bootstrap::{self, Options, Refusal};
use lictor_core::state_file;
use lictor_core::store::Store;

use crate::data_dir::{LOCK, lock};
use crate::disk::{Files, LockedFile, Quota, create_directories, create_directory, sync_directory};
use crate::error::StartError;
use crate::recover::OnDisk;
use crate::takeover;

/// Prepares the data directory of a stopped server, so that its new cluster starts with the state `saved`. Creates the
/// directory if it does not exist. `checksum` comes from [`archive_checksum`].
///
/// # Errors
/// Fails if the directory is in use, belongs to a cluster, or cannot be read or written.
pub fn bootstrap_directory(
    path: &Path,
    saved: Store,
    checksum: u64,
    options: Options,
) -> Result<(), Refusal<StartError>> {
    create_directories(path).map_err(|error| Refusal::Files(error.into()))?;
    DirectoryLock::acquire(path).map_err(Refusal::Files)?.bootstrap(saved, checksum, options)
}

/// The lock of a data directory, with which a command keeps agents out while it changes the files.
#[derive(Debug)]
pub struct DirectoryLock {
    path: PathBuf,
    lock: LockedFile,
}

impl DirectoryLock {
    /// Locks an existing data directory.
    ///
    /// # Errors
    /// Fails if an agent is using the directory, or if the lock file cannot be written.
    pub fn acquire(path: &Path) -> Result<Self, StartError> {
        Ok(Self { path: path.to_owned(), lock: lock(path)? })
    }

    /// Returns the path of a data directory's lock file.
    #[must_use]
    pub fn file(path: &Path) -> PathBuf {
        path.join(LOCK)
    }

    /// Prepares the directory as [`bootstrap_directory`] does, and releases the lock.
    ///
    /// # Errors
    /// Fails if the directory belongs to a cluster, or cannot be read or written.
    pub fn bootstrap(self, saved: Store, checksum: u64, options: Options) -> Result<(), Refusal<StartError>> {
        let path = self.path.as_path();
        let ops = bootstrap::prepare(&mut OnDisk::of_server(path), saved, checksum, options)?;
        let record = takeover::record_bootstrap(path).map_err(Refusal::Files)?;
        let mut files = Files::new(path.to_owned(), Quota::default(), self.lock);
        let folder = path.join(state_file::FOLDER.trim_end_matches('/'));
        let write = || -> Result<(), StartError> {
            create_directory(&folder)?;
            for op in ops.chain(record) {
                files.apply(&op)?;
            }
            files.sync()?;
            // The agent must be able to use files that root has created in the agent's directory.
            let owner = path.metadata().map_err(StartError::io("read the metadata of", path))?;
            if rustix::process::geteuid().is_root() && owner.uid() != 0 {
                let created = [LOCK, BOOTSTRAP_RUN, bootstrap::FILE].map(|name| path.join(name));
                for file in created.iter().chain([&folder]).filter(|file| file.exists()) {
                    lchown(file, Some(owner.uid()), Some(owner.gid()))
                        .map_err(StartError::io("change the owner of", file))?;
                }
            }
            Ok(sync_directory(&folder)?)
        };
        write().map_err(Refusal::Files)
    }
}

/// Returns the first eight bytes of an archive's SHA-256 hash, by which servers compare their snapshots.
///
/// # Errors
/// Fails if the archive cannot be read.
pub fn archive_checksum(mut archive: impl Read) -> io::Result<u64> {
    let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
    let mut block = vec![0; 1 << 16];
    while let count @ 1.. = archive.read(&mut block)? {
        hash.update(&block[..count]);
    }
    Ok(hash.finish().as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes))
}

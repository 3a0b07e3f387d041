//! Manages the ballast, a file that reserves disk space on a copy-on-write file system.
//!
//! On such a file system every write needs new blocks, so preallocating space for the log guarantees nothing. When the
//! disk is full, deleting the ballast frees space for in-flight writes. It also lets servers store their terms and
//! votes, which a leader requires before it can serve reads.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use lictor_core::rng::Rng;

use super::system;

/// The name of the ballast file in the data directory.
const NAME: &str = "ballast";

/// The size of the ballast file.
const BYTES: u64 = 4 << 20;

/// The `statfs` types of btrfs, ZFS, bcachefs and NILFS.
const COPY_ON_WRITE: [u32; 4] = [0x9123_683e, 0x2fc1_2fc1, 0xca45_1a4e, 0x3434];

/// The ballast file of a data directory.
#[derive(Debug)]
pub(crate) struct Ballast {
    path: PathBuf,
}

impl Ballast {
    /// Returns a `Ballast` if `directory` is on a copy-on-write file system. Does not create the file.
    pub(crate) fn if_needed(directory: &Path) -> Option<Self> {
        let kind = rustix::fs::statfs(directory).ok()?.f_type;
        // The type of the field differs between architectures.
        COPY_ON_WRITE.contains(&(kind as u32)).then(|| Self::new(directory))
    }

    pub(super) fn new(directory: &Path) -> Self {
        Self { path: directory.join(NAME) }
    }

    /// Removes the file, if it exists.
    pub(super) fn release(&self) {
        if let Err(error) = system::remove(&self.path) {
            tracing::debug!("{error}");
        }
    }

    /// Creates the ballast file if it is missing. This requires free space of at least twice the ballast's size.
    /// Returns `false` if there is not enough space.
    pub(super) fn restore(&self) -> bool {
        if self.path.metadata().is_ok_and(|file| file.len() == BYTES) {
            return true;
        }
        let free = rustix::fs::statvfs(system::parent(&self.path));
        if free.is_ok_and(|free| free.f_bavail.saturating_mul(free.f_frsize) < 2 * BYTES) {
            return false;
        }
        let Err(error) = self.write() else { return true };
        self.release();
        if !system::is_full(&error) {
            tracing::warn!(
                "cannot write the file {}, which is used to reserve disk space: {error}. If the disk fills up, this \
                 server may be unable to store its raft term and vote, which it must do to become leader",
                self.path.display()
            );
        }
        !system::is_full(&error)
    }

    /// Fills the file with random bytes, because copy-on-write file systems may compress zeros.
    fn write(&self) -> io::Result<()> {
        let mut rng = Rng::seeded(crate::random_seed());
        let bytes: Vec<u8> = (0..BYTES / 8).flat_map(|_| rng.u64().to_le_bytes()).collect();
        let mut file = File::create(&self.path)?;
        file.write_all(&bytes)?;
        file.sync_all()
    }
}

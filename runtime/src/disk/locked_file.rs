//! The guard that releases the lock on the data directory.

use std::fs::File;

/// A locked file that is unlocked on drop.
///
/// Closing the file is not enough. While another thread spawns a process, the child has a copy of every descriptor
/// until it calls `exec`, and that copy would keep the lock.
#[derive(Debug)]
pub(crate) struct LockedFile(pub(crate) File);

impl Drop for LockedFile {
    fn drop(&mut self) {
        // If this fails, the lock is released when the last descriptor is closed.
        let _ = self.0.unlock();
    }
}

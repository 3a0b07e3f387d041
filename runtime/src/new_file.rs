//! Writes whole files atomically and durably: write a temporary file, sync it, rename it, and sync the directory.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use crate::disk::{parent, sync_name};
use crate::random::random_seed;

/// A file that appears under its name only once it is complete. Dropping the value earlier removes the file.
#[derive(Debug)]
pub struct NewFile {
    file: File,
    temporary: PathBuf,
    target: PathBuf,
}

impl NewFile {
    /// Starts a file that will be named `target`. The umask applies to `mode`.
    ///
    /// # Errors
    /// Fails if no file can be created in the target's directory.
    pub fn create(target: &Path, mode: u32) -> io::Result<Self> {
        Self::create_as(parent(target).join(format!(".lictor-{:016x}.tmp", random_seed())), target, mode)
    }

    /// Starts a file like [`create`](Self::create), with a chosen temporary name. Replaces a leftover of that name.
    ///
    /// # Errors
    /// Fails if `temporary` cannot be created.
    pub fn create_as(temporary: PathBuf, target: &Path, mode: u32) -> io::Result<Self> {
        // Reusing a leftover would keep its mode, or follow it if it is a link.
        let _ = fs::remove_file(&temporary);
        let file = File::options().read(true).write(true).create_new(true).mode(mode).open(&temporary)?;
        Ok(Self { file, temporary, target: target.to_owned() })
    }

    /// Returns the open file, for writing and for reading back.
    #[must_use]
    pub const fn file(&self) -> &File {
        &self.file
    }

    /// Writes `content`, and then [commits](Self::commit) the file.
    ///
    /// # Errors
    /// Fails if the write or the commit fails.
    pub fn write(self, content: impl AsRef<[u8]>) -> io::Result<()> {
        self.file().write_all(content.as_ref())?;
        self.commit()
    }

    /// Gives the file its name, replacing any file of that name. Tolerates a directory that cannot be synced at all.
    ///
    /// # Errors
    /// Fails if a sync or the rename fails. If only the directory's sync fails, the file has its name already.
    pub fn commit(self) -> io::Result<()> {
        self.publish(|from, to| fs::rename(from, to))
    }

    /// Commits the file unless its name is taken.
    ///
    /// # Errors
    /// Fails like [`commit`](Self::commit), or with [`io::ErrorKind::AlreadyExists`].
    pub fn commit_new(self) -> io::Result<()> {
        self.publish(|from, to| match fs::hard_link(from, to) {
            Ok(()) => fs::remove_file(from),
            // The name is taken, or the file system has no hard links. Claiming the name tells which.
            Err(_) => File::create_new(to).and_then(|_| fs::rename(from, to)),
        })
    }

    fn publish(self, rename: impl FnOnce(&Path, &Path) -> io::Result<()>) -> io::Result<()> {
        self.file.sync_all()?;
        rename(&self.temporary, &self.target)?;
        sync_name(&self.target)
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        // This fails harmlessly after a commit.
        let _ = fs::remove_file(&self.temporary);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_changes_only_by_a_commit_and_nothing_is_left_behind() {
        let directory = tempfile::tempdir().unwrap();
        let target = directory.path().join("a");
        let start = || NewFile::create(&target, 0o600).unwrap();
        start().commit_new().unwrap();
        start().write("complete").unwrap();
        start().file().write_all(b"abandoned").unwrap();
        assert_eq!(start().commit_new().unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&target).unwrap(), b"complete");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}

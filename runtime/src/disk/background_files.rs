//! Writes files other than the raft log, such as snapshots. These writes must delay the log's writes as little as
//! possible.
//!
//! On a journaling file system such as ext4, the log's `fdatasync` waits until the journal is on disk. The journal in
//! turn waits for the data of every file that has been allocated new blocks. If the kernel flushed a gigabyte of
//! snapshot data at once, all log writes would stall until it finished. Two measures prevent this:
//!
//! - A growing file's blocks are allocated well ahead of the write position. These blocks are unwritten extents, and
//!   the journal does not wait for their data.
//! - Written data is synced in small increments, so there is never much dirty data.

use std::path::PathBuf;
use std::sync::Arc;

use lictor_core::io::{FileName, FileOp};

use super::Quota;
use super::locked_file::LockedFile;
use super::probe::Ownership;
use super::system::{self, FilesError, Open, allocate_past_end};

/// The number of written bytes that triggers a sync.
const DIRTY_BYTES: usize = 1 << 20;

/// The size up to which a file is not preallocated. Most such files are written once, and never grow.
const SMALL_FILE_BYTES: u64 = 64 << 10;

/// The minimum and maximum number of bytes to preallocate ahead of the write position. Within these bounds, the amount
/// equals the file's current size.
const MIN_AHEAD: u64 = 1 << 20;
const MAX_AHEAD: u64 = 16 << 20;

/// The writer for all files in a data directory other than the raft log.
pub(crate) struct BackgroundFiles {
    directory: PathBuf,
    quota: Quota,
    /// The most recently written file, which is kept open.
    current: Option<Current>,
    /// The lock on the data directory.
    lock: Arc<LockedFile>,
    /// The proof that a server still has its directory. It is `None` on a client agent.
    ownership: Option<Arc<Ownership>>,
}

struct Current {
    name: FileName,
    open: Open,
    /// The end offset of the allocated blocks, or `u64::MAX` if preallocation should not be attempted again.
    ahead: u64,
    /// The number of bytes written since the last sync.
    dirty: usize,
}

impl BackgroundFiles {
    pub(super) fn new(
        directory: PathBuf,
        quota: Quota,
        lock: Arc<LockedFile>,
        ownership: Option<Arc<Ownership>>,
    ) -> Self {
        Self { directory, quota, current: None, lock, ownership }
    }

    /// Checks that a server's task would not bring back a part of a directory that another program is emptying.
    ///
    /// A task that creates a file first removes any leftover, so a task that begins with a write continues a file.
    pub(super) fn admit(&self, ops: &[FileOp]) -> Result<(), FilesError> {
        let Some(ownership) = &self.ownership else { return Ok(()) };
        ownership.require_lock(&self.lock).map_err(system::failed("use", &self.directory))?;

        let Some(FileOp::Write { file, .. }) = ops.first() else { return Ok(()) };
        let path = self.directory.join(file);
        match std::fs::metadata(&path).map_err(system::failed("open", &path)) {
            Err(error) if error.is_absent() => Err(error),
            _ => Ok(()),
        }
    }

    /// Closes the current file if `error` means that another program has removed a server's file. Returns whether it does.
    pub(super) fn close_if_vanished(&mut self, error: &FilesError) -> bool {
        let has_vanished = self.ownership.is_some() && error.is_absent();
        self.current.take_if(|_| has_vanished);
        has_vanished
    }

    /// Applies `ops` in order. On success, all of the changes are durable.
    pub(super) fn apply(&mut self, ops: &[FileOp]) -> Result<(), FilesError> {
        for op in ops {
            match op {
                FileOp::Write { file, offset, bytes } => self.write(file, *offset, bytes)?,
                FileOp::Truncate { file, size } => self.truncate(file, *size)?,
                FileOp::Remove { file } => self.remove(file)?,
                FileOp::Rename { file, to } => self.rename(file, to)?,
            }
        }
        self.sync()
    }

    /// Applies `ops` in order, and leaves it to the operating system when the changes reach the disk.
    pub(super) fn apply_unsynced(&mut self, ops: &[FileOp]) -> Result<(), FilesError> {
        for op in ops {
            self.close(op.file());
            match op {
                FileOp::Write { file, offset, bytes } => {
                    Open::open_or_create(&self.directory, file)?.write_at(&self.quota, *offset, bytes)?;
                }
                FileOp::Truncate { file, size } => Open::open_or_create(&self.directory, file)?.set_len(*size)?,
                FileOp::Remove { file } => drop(system::unlink(&self.directory.join(file))?),
                FileOp::Rename { file, to } => {
                    self.close(to);
                    let from = self.directory.join(file);
                    std::fs::rename(&from, self.directory.join(to)).map_err(system::failed("rename", &from))?;
                }
            }
        }
        Ok(())
    }

    fn write(&mut self, name: &FileName, offset: u64, bytes: &[u8]) -> Result<(), FilesError> {
        if self.current.as_ref().is_none_or(|current| current.name != *name) && self.overwrite(name, offset, bytes)? {
            return Ok(());
        }
        let quota = self.quota.clone();
        let current = self.switch_to(name)?;
        let end = offset + bytes.len() as u64;
        if end > current.ahead.max(SMALL_FILE_BYTES) {
            let ahead = end + end.clamp(MIN_AHEAD, MAX_AHEAD);
            current.ahead = if allocate_past_end(&current.open, ahead)? { ahead } else { u64::MAX };
        }
        current.dirty += bytes.len();
        current.open.write_at(&quota, offset, bytes)?;
        if current.dirty >= DIRTY_BYTES { self.sync() } else { Ok(()) }
    }

    /// Overwrites part of an existing file, and syncs the file. Returns `false` if the file cannot be opened or is too
    /// short.
    ///
    /// The write uses a separate file handle. `self.current`, which may be a large snapshot, therefore stays open and
    /// keeps its preallocated blocks.
    fn overwrite(&mut self, name: &FileName, offset: u64, bytes: &[u8]) -> Result<bool, FilesError> {
        let Ok(mut open) = Open::existing(&self.directory.join(name)) else { return Ok(false) };
        if open.size < offset + bytes.len() as u64 {
            return Ok(false);
        }
        // Earlier operations must become durable first.
        self.sync()?;
        open.write_at(&self.quota, offset, bytes)?;
        open.sync()?;
        Ok(true)
    }

    fn truncate(&mut self, name: &FileName, size: u64) -> Result<(), FilesError> {
        let current = self.switch_to(name)?;
        current.open.set_len(size)?;
        current.ahead = size;
        Ok(())
    }

    fn remove(&mut self, name: &FileName) -> Result<(), FilesError> {
        self.close(name);
        system::remove(&self.directory.join(name))
    }

    fn rename(&mut self, name: &FileName, to: &FileName) -> Result<(), FilesError> {
        self.close(name);
        self.close(to);
        system::rename(&self.directory.join(name), &self.directory.join(to))
    }

    #[cfg(test)]
    pub(super) fn is_writing(&self, name: &str) -> bool {
        self.current.as_ref().is_some_and(|current| current.name == name)
    }

    fn close(&mut self, name: &FileName) {
        if self.current.as_ref().is_some_and(|current| current.name == *name) {
            self.current = None;
        }
    }

    /// Makes `name` the current file, opening or creating it if necessary. The previous file is synced first.
    fn switch_to(&mut self, name: &FileName) -> Result<&mut Current, FilesError> {
        if self.current.as_ref().is_none_or(|current| current.name != *name) {
            self.sync()?;
            let open = Open::open_or_create(&self.directory, name)?;
            self.current = Some(Current { name: name.clone(), ahead: open.size, open, dirty: 0 });
        }
        Ok(self.current.as_mut().expect("the file was opened above"))
    }

    fn sync(&mut self) -> Result<(), FilesError> {
        match &mut self.current {
            Some(current) if current.dirty > 0 || !current.open.is_settled() => {
                current.open.sync()?;
                current.dirty = 0;
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

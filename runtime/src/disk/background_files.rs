//! File changes beside the log, made so that they delay its writes as little as possible.
//!
//! A file system with a journal, such as ext4, makes the log's `fdatasync` wait until the journal is on disk. The
//! journal in turn waits for the content of every file that was given new blocks. A snapshot of a gigabyte that the
//! system writes back at its own time would thus stop all writes for as long as that takes. Two measures prevent this.
//! A growing file is given its blocks well ahead of what is written: unwritten extents, whose content the journal does
//! not wait for. And written data is made durable a little at a time, so that little is ever in flight.

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

use lictor_core::io::{FileName, FileOp};

use super::Quota;
use super::system::{self, FilesError, Open, allocate_behind_end};

/// Most bytes that are written before a sync.
const DIRTY_BYTES: usize = 1 << 20;

/// Blocks are allocated this far ahead of what is written: as much as the file already has, between these limits.
const MIN_AHEAD: u64 = 1 << 20;
const MAX_AHEAD: u64 = 16 << 20;

/// Files of a data directory beside the log.
pub(crate) struct BackgroundFiles {
    directory: PathBuf,
    quota: Quota,
    /// File that was written to last.
    current: Option<Current>,
    /// Lock of the directory.
    _lock: Arc<File>,
}

struct Current {
    name: FileName,
    open: Open,
    /// End of the allocated blocks, or `u64::MAX` if further allocation is useless.
    ahead: u64,
    /// Bytes written since the last sync.
    dirty: usize,
}

impl BackgroundFiles {
    pub(super) fn new(directory: PathBuf, quota: Quota, lock: Arc<File>) -> Self {
        Self { directory, quota, current: None, _lock: lock }
    }

    /// Applies operations in order. All of them are durable afterwards.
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

    fn write(&mut self, name: &FileName, offset: u64, bytes: &[u8]) -> Result<(), FilesError> {
        if self.current.as_ref().is_none_or(|current| current.name != *name) && self.overwrite(name, offset, bytes)? {
            return Ok(());
        }
        let quota = self.quota.clone();
        let current = self.switch_to(name)?;
        let end = offset + bytes.len() as u64;
        if end > current.ahead {
            let ahead = end + end.clamp(MIN_AHEAD, MAX_AHEAD);
            current.ahead = if allocate_behind_end(&current.open, ahead)? { ahead } else { u64::MAX };
        }
        current.dirty += bytes.len();
        current.open.write_at(&quota, offset, bytes)?;
        if current.dirty >= DIRTY_BYTES { self.sync() } else { Ok(()) }
    }

    /// Overwrites a part of a file, and makes that durable. Returns false if the file does not reach so far. The file that is being
    /// written, which may be a large snapshot, stays open with the blocks ahead of it.
    fn overwrite(&mut self, name: &FileName, offset: u64, bytes: &[u8]) -> Result<bool, FilesError> {
        let Ok(mut open) = Open::existing(&self.directory.join(name)) else { return Ok(false) };
        if open.size < offset + bytes.len() as u64 {
            return Ok(false);
        }
        // What was asked for earlier is durable first.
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

    /// Returns the file, opened or created if necessary. The previous file is made durable first.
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

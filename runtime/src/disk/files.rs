//! Applies file operations for the log writer thread, and makes them durable in order.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use lictor_core::file::{Directory, FileCheck, FileReport, Found};
use lictor_core::io::{FileName, FileOp};
use rustix::io::Errno;

use super::Quota;
use super::background_files::BackgroundFiles;
use super::ballast::Ballast;
use super::locked_file::LockedFile;
use super::probe::{self, Ownership, Written};
use super::system::{self, FilesError, Open, allocate, failed, is_full};

/// The size limit for coalescing consecutive writes into one write.
const COALESCE_BYTES: usize = 256 << 10;

/// The size limit for a small write. Only small writes cause the reserved space ahead of them to be filled with zeros.
/// Zero-filling speeds up later syncs but writes every byte twice, which is not worthwhile for larger writes.
const SMALL_BYTES: usize = 32 << 10;

/// The maximum number of open files. At the limit, files are closed in name order. This closes the oldest log files
/// first, which an append-only log is least likely to need.
const OPEN_FILES: usize = 8;

/// The log writer's access to the files of a data directory.
///
/// Invariants:
///
/// - Only the file named by `dirty` has unsynced changes. Changes to different files therefore reach the disk in the
///   order in which they were requested.
/// - `tail` holds bytes for the `dirty` file that have not been written to it yet.
pub(crate) struct Files {
    directory: PathBuf,
    quota: Quota,
    open: BTreeMap<FileName, Open>,
    dirty: Option<FileName>,
    tail: Tail,
    /// The lock on the data directory, which must be held for as long as files may be written.
    lock: Arc<LockedFile>,
    ballast: Option<Ballast>,
    /// The proof that a server still has its directory. It is `None` on a client agent, and during recovery.
    ownership: Option<Arc<Ownership>>,
    /// The files that another program has deleted or replaced, with the finding. Writes to them are discarded, because the
    /// name may lead to another file.
    abandoned: BTreeMap<FileName, Found>,
    /// The files whose writes were discarded since the last report.
    discarded: BTreeSet<FileName>,
}

/// A buffer that coalesces consecutive, unsynced writes to one file.
#[derive(Default)]
struct Tail {
    offset: u64,
    bytes: Vec<u8>,
}

impl Tail {
    fn end(&self) -> u64 {
        self.offset + self.bytes.len() as u64
    }
}

impl Files {
    /// Creates a writer for `directory`. The directory's existing entries must already be durable. The writer keeps the
    /// lock file `lock` open.
    pub(crate) fn new(directory: PathBuf, quota: Quota, lock: LockedFile) -> Self {
        let (open, tail, lock) = (BTreeMap::new(), Tail::default(), Arc::new(lock));
        Self {
            directory,
            quota,
            open,
            dirty: None,
            tail,
            lock,
            ballast: None,
            ownership: None,
            abandoned: BTreeMap::new(),
            discarded: BTreeSet::new(),
        }
    }

    /// Makes the loss of a file a fact to report instead of a fatal error, and stops writing once the lock is lost.
    pub(crate) fn watch(&mut self, ownership: Ownership) {
        self.ownership = Some(Arc::new(ownership));
    }

    /// Examines the directory and the files of a check. Closes the lost files, which frees the space of deleted ones.
    pub(super) fn examine(&mut self, check: FileCheck) -> FileReport {
        let listing = probe::list_log(&self.directory);
        let mut files = Vec::new();
        for name in check.files {
            let found = self.examine_file(&name);
            files.push((name, found));
        }

        // The directory is examined last, so that one that is being emptied is not taken for one that lacks some files.
        let directory = self.examine_directory();
        if !matches!(directory, Directory::Disowned(_)) {
            for (name, found) in &files {
                if matches!(found, Found::Missing | Found::Changed) && self.open.remove(name).is_some() {
                    self.abandoned.insert(name.clone(), found.clone());
                }
            }
        }
        FileReport { stamp: Some(check.stamp), directory, files, listing }
    }

    fn examine_file(&mut self, name: &FileName) -> Found {
        if let Some(found) = self.abandoned.get(name) {
            return found.clone();
        }
        let open = self.open.get_mut(name);
        let written = open.map(|open| Written { file: &open.file, size: open.size, samples: &mut open.samples });
        probe::examine_file(&self.directory.join(name), written)
    }

    fn examine_directory(&self) -> Directory {
        self.ownership.as_ref().map_or(Directory::Unknown, |ownership| ownership.examine(&self.directory, &self.lock))
    }

    /// Returns a report of the writes that were discarded since the last call, if there are any.
    pub(super) fn take_discarded(&mut self) -> Option<FileReport> {
        if self.discarded.is_empty() {
            return None;
        }
        let files = std::mem::take(&mut self.discarded).into_iter().map(|name| (name, Found::Missing)).collect();
        Some(FileReport { stamp: None, directory: self.examine_directory(), files, listing: None })
    }

    /// Runs an operation on a file. If another program has removed or replaced the file, records that the operation was
    /// discarded, and returns `None`.
    fn unless_lost<T>(
        &mut self,
        name: &str,
        operation: impl FnOnce(&mut Self) -> Result<T, FilesError>,
    ) -> Result<Option<T>, FilesError> {
        if !self.abandoned.contains_key(name) {
            match operation(self) {
                Err(error) if error.is_absent() && self.ownership.is_some() => {
                    self.open.remove(name);
                    self.abandoned.insert(name.to_owned(), Found::Missing);
                }
                result => return result.map(Some),
            }
        }
        self.discarded.insert(name.to_owned());
        Ok(None)
    }

    fn require_lock(&self) -> Result<(), FilesError> {
        let Some(ownership) = &self.ownership else { return Ok(()) };
        ownership.require_lock(&self.lock).map_err(failed("use", &self.directory))
    }

    /// Sets the ballast file. A server uses this file to reserve space on a copy-on-write file system.
    pub(crate) fn with_ballast(self, ballast: Option<Ballast>) -> Self {
        Self { ballast, ..self }
    }

    /// Frees disk space by deleting the ballast file, which exists only to reserve space. Does nothing if there is no
    /// such file.
    pub(super) fn release_ballast(&self) {
        self.ballast.iter().filter(|_| self.require_lock().is_ok()).for_each(Ballast::release);
    }

    /// Recreates the ballast file, which reserves disk space on a copy-on-write file system. Does nothing if the file
    /// exists or is not needed. Returns `false` if there is not enough space.
    pub(super) fn restore_ballast(&self) -> bool {
        self.ballast.as_ref().filter(|_| self.require_lock().is_ok()).is_none_or(Ballast::restore)
    }

    /// Applies the repairs from log recovery and makes them durable. Most repairs rewrite the end of the log, which
    /// needs free space on a copy-on-write file system. If the disk is full, this function tries again. The second
    /// attempt skips a write if its bytes are confirmed to be on disk already.
    pub(crate) fn repair(&mut self, repairs: &[FileOp]) -> Result<(), FilesError> {
        let may_repeat = !repairs.iter().any(|op| matches!(op, FileOp::Rename { .. }));
        match self.apply_durably(repairs.iter()) {
            Err(error) if error.is_out_of_space() && may_repeat => {
                (self.dirty, self.tail) = (None, Tail::default());
                let is_done = |op: &&FileOp| matches!(op, FileOp::Write { file, offset, bytes } if system::has_on_disk(&self.directory.join(file), *offset, bytes));
                let rest: Vec<&FileOp> = repairs.iter().filter(|op| !is_done(op)).collect();
                self.release_ballast();
                self.apply_durably(rest.into_iter())
            }
            done => done,
        }
    }

    fn apply_durably<'o>(&mut self, ops: impl Iterator<Item = &'o FileOp>) -> Result<(), FilesError> {
        for op in ops {
            tracing::debug!("repairing the file {} in the data directory", op.file());
            self.apply(op)?;
        }
        self.sync()
    }

    /// Returns a second writer for the same directory. The two writers must not modify the same files.
    pub(crate) fn background(&self) -> BackgroundFiles {
        BackgroundFiles::new(self.directory.clone(), self.quota.clone(), self.lock.clone(), self.ownership.clone())
    }

    /// Applies one operation, which becomes durable at the next [`sync`](Self::sync).
    ///
    /// If the disk is full ([`FilesError::is_full`]), this function and [`sync`](Self::sync) can be retried until space
    /// is available. Unlike a failed sync, a write that ran out of space loses no data.
    pub(crate) fn apply(&mut self, op: &FileOp) -> Result<(), FilesError> {
        if self.dirty.as_ref().is_some_and(|dirty| dirty != op.file()) {
            self.sync()?;
        }
        match op {
            FileOp::Write { file, offset, bytes } => self.write(file, *offset, bytes),
            FileOp::Truncate { file, size } => self.truncate(file, *size),
            FileOp::Remove { file } => self.remove(file),
            FileOp::Rename { file, to } => self.rename(file, to),
        }
    }

    /// Makes every change durable.
    pub(crate) fn sync(&mut self) -> Result<(), FilesError> {
        self.write_tail()?;
        let Some(name) = self.dirty.take() else { return Ok(()) };
        self.unless_lost(&name, |files| files.open(&name)?.sync()).map(drop)
    }

    fn write(&mut self, name: &FileName, offset: u64, bytes: &[u8]) -> Result<(), FilesError> {
        let follows = self.dirty.is_some() && self.tail.end() == offset;
        if !follows || self.tail.bytes.len() + bytes.len() > COALESCE_BYTES {
            self.write_tail()?;
            self.tail.offset = offset;
        }
        self.dirty = Some(name.clone());
        if bytes.len() > COALESCE_BYTES {
            self.write_at(name, offset, bytes)?;
            self.tail.offset = offset + bytes.len() as u64;
        } else {
            self.tail.bytes.extend_from_slice(bytes);
        }
        Ok(())
    }

    fn write_tail(&mut self) -> Result<(), FilesError> {
        if self.tail.bytes.is_empty() {
            return Ok(());
        }
        let name = self.dirty.clone().expect("there are buffered bytes, so a file must be marked as dirty");
        let Tail { offset, bytes } = std::mem::take(&mut self.tail);
        let written = self.write_at(&name, offset, &bytes);
        self.tail = Tail { offset, bytes };
        written?;
        self.tail.offset = self.tail.end();
        self.tail.bytes.clear();
        Ok(())
    }

    fn write_at(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), FilesError> {
        self.unless_lost(name, |files| files.write_to_open(name, offset, bytes)).map(drop)
    }

    fn write_to_open(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), FilesError> {
        let quota = self.quota.clone();
        let open = self.open(name)?;
        open.write_at(&quota, offset, bytes)?;
        open.samples.record(offset, bytes);
        if bytes.len() <= SMALL_BYTES {
            open.write_ahead(offset + bytes.len() as u64);
        }
        Ok(())
    }

    fn truncate(&mut self, name: &FileName, size: u64) -> Result<(), FilesError> {
        self.write_tail()?;
        self.dirty = Some(name.clone());
        self.open(name)?.set_len(size)
    }

    /// Removes a file and makes the removal durable immediately. Removals are rare, and later operations may depend on
    /// them.
    fn remove(&mut self, name: &FileName) -> Result<(), FilesError> {
        // Pending changes to the removed file do not need to reach the disk.
        self.tail.bytes.clear();
        self.dirty = None;
        self.open.remove(name);
        system::remove(&self.directory.join(name))
    }

    /// Renames a file and makes the new name durable immediately.
    fn rename(&mut self, name: &FileName, to: &FileName) -> Result<(), FilesError> {
        self.sync()?;
        self.open.remove(name);
        self.open.remove(to);
        system::rename(&self.directory.join(name), &self.directory.join(to))
    }

    /// Closes a file that the background thread is removing. The OS frees a removed file's space only after the file is
    /// closed.
    pub(crate) fn close(&mut self, name: &str) {
        if self.dirty.as_deref() != Some(name) {
            self.open.remove(name);
        }
    }

    /// Reserves disk space so that later writes within the first `size` bytes need no new blocks. Returns `false` and
    /// leaves the file unchanged if there is not enough space.
    pub(crate) fn reserve(&mut self, name: &str, size: u64) -> Result<bool, FilesError> {
        // A refusal would be taken for a full disk.
        Ok(self.unless_lost(name, |files| files.allocate(name, size))?.unwrap_or(true))
    }

    fn allocate(&mut self, name: &str, size: u64) -> Result<bool, FilesError> {
        let path = self.directory.join(name);
        let is_new = !self.open.contains_key(name) && !path.exists();
        let open = match self.open(name) {
            Err(error) if error.is_full() => return Ok(false),
            open => open?,
        };
        let before = open.size;
        if size <= before {
            return Ok(true);
        }
        let quota = self.quota.clone();
        let open = self.open(name)?;
        let allocated = if open.has_quota(&quota, size)? {
            open.resized = true;
            allocate(&open.file, before, size)
        } else {
            Err(Errno::DQUOT.into())
        };
        let open = self.open(name)?;
        match allocated {
            Ok(()) => {
                open.size = size;
                Ok(true)
            }
            Err(error) if is_full(&error) => {
                open.file.set_len(before).map_err(failed("truncate", &path))?;
                if is_new {
                    self.open.remove(name);
                    std::fs::remove_file(&path).map_err(failed("remove", &path))?;
                }
                Ok(false)
            }
            Err(error) => Err(failed("reserve disk space for", &path)(error)),
        }
    }

    /// Returns the open file `name`, opening or creating it if necessary.
    fn open(&mut self, name: &str) -> Result<&mut Open, FilesError> {
        if !self.open.contains_key(name) {
            self.require_lock()?;
            self.close_some();
            let open = Open::open_or_create(&self.directory, name)?;
            self.open.insert(name.to_owned(), open);
        }
        Ok(self.open.get_mut(name).expect("the file was opened above"))
    }

    /// Closes idle files to make space under the `OPEN_FILES` limit. Skips files with unsynced changes or an unsynced
    /// directory entry, because pending syncs are tracked only for open files.
    fn close_some(&mut self) {
        while self.open.len() >= OPEN_FILES {
            let idle = self.open.iter().find(|(name, open)| self.dirty.as_ref() != Some(*name) && open.is_settled());
            let Some(name) = idle.map(|(name, _)| name.clone()) else { return };
            self.open.remove(&name);
        }
    }
}

//! Files of a data directory, and the system calls that change them and make the changes durable.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

use lictor_core::io::{FileName, FileOp};
use rustix::io::Errno;

use super::Quota;
use super::background_files::BackgroundFiles;
use super::ballast::Ballast;
use super::system::{self, FilesError, Open, allocate, failed, is_full};

/// Consecutive writes are combined up to this size.
const COALESCE_BYTES: usize = 256 << 10;

/// The largest write for which it pays to write zeros ahead, and so all bytes twice.
const SMALL_BYTES: usize = 32 << 10;

/// Most files that stay open. The log is written at its end, so the newest names are the ones in use.
const OPEN_FILES: usize = 8;

/// Files of a data directory.
///
/// Invariants:
/// - At most one file has unsynced changes: `dirty`. Thus changes of different files reach the disk in the order in
///   which they were requested.
/// - `tail` continues the last write to `dirty` and is in no file yet.
pub(crate) struct Files {
    directory: PathBuf,
    quota: Quota,
    open: BTreeMap<FileName, Open>,
    dirty: Option<FileName>,
    tail: Tail,
    /// Lock of the directory. It must live as long as files may be written.
    lock: Arc<File>,
    ballast: Option<Ballast>,
}

/// Bytes not yet written to the dirty file, combined from consecutive writes.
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
    /// Returns the files below `directory`, whose existing entries are durable. Keeps `lock` open.
    pub(crate) fn new(directory: PathBuf, quota: Quota, lock: File) -> Self {
        let (open, tail, lock) = (BTreeMap::new(), Tail::default(), Arc::new(lock));
        Self { directory, quota, open, dirty: None, tail, lock, ballast: None }
    }

    /// Sets the ballast, which a server needs on some file systems.
    pub(crate) fn with_ballast(self, ballast: Option<Ballast>) -> Self {
        Self { ballast, ..self }
    }

    /// Frees the space of the ballast, if there is one.
    pub(super) fn release_ballast(&self) {
        self.ballast.iter().for_each(Ballast::release);
    }

    /// Returns whether the ballast is in place, or none is needed. Creates it if there is space.
    pub(super) fn restore_ballast(&self) -> bool {
        self.ballast.as_ref().is_none_or(Ballast::restore)
    }

    /// Makes the repairs of a recovery durable. Most repairs write the end of the log again, which needs space on a copy-on-write
    /// file system. Without space, the bytes that the disk provably has are left alone.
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

    /// Returns access to the same directory for files that this struct does not touch.
    pub(crate) fn background(&self) -> BackgroundFiles {
        BackgroundFiles::new(self.directory.clone(), self.quota.clone(), self.lock.clone())
    }

    /// Applies one operation. It is durable after [`sync`](Self::sync).
    ///
    /// If the disk is full ([`FilesError::is_full`]), this function and [`sync`](Self::sync) may be called again until
    /// there is space: unlike a failed sync, a write that found no space has lost nothing.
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
        self.open(&name)?.sync()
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
        let quota = self.quota.clone();
        let open = self.open(name)?;
        open.write_at(&quota, offset, bytes)?;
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

    /// Removes a file. This is durable at once: it is rare, and later operations may rely on it.
    fn remove(&mut self, name: &FileName) -> Result<(), FilesError> {
        // Changes of the removed file need not reach the disk.
        self.tail.bytes.clear();
        self.dirty = None;
        self.open.remove(name);
        system::remove(&self.directory.join(name))
    }

    /// Renames a file. This is durable at once, like a removal.
    fn rename(&mut self, name: &FileName, to: &FileName) -> Result<(), FilesError> {
        self.sync()?;
        self.open.remove(name);
        self.open.remove(to);
        system::rename(&self.directory.join(name), &self.directory.join(to))
    }

    /// Closes a file that the other thread removes. As long as it is open, the system keeps its content.
    pub(crate) fn close(&mut self, name: &str) {
        if self.dirty.as_deref() != Some(name) {
            self.open.remove(name);
        }
    }

    /// Reserves disk space, so that later writes below `size` need no more. Returns false if there is no space. The
    /// file is then unchanged.
    pub(crate) fn reserve(&mut self, name: &str, size: u64) -> Result<bool, FilesError> {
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

    /// Returns the file, opened or created if necessary.
    fn open(&mut self, name: &str) -> Result<&mut Open, FilesError> {
        if !self.open.contains_key(name) {
            self.close_some();
            let open = Open::open_or_create(&self.directory, name)?;
            self.open.insert(name.to_owned(), open);
        }
        Ok(self.open.get_mut(name).expect("the file was opened above"))
    }

    /// Closes files until another one may be opened. Files with an unsynced change or directory entry stay open,
    /// because the pending sync is recorded only here.
    fn close_some(&mut self) {
        while self.open.len() >= OPEN_FILES {
            let idle = self.open.iter().find(|(name, open)| self.dirty.as_ref() != Some(*name) && open.is_settled());
            let Some(name) = idle.map(|(name, _)| name.clone()) else { return };
            self.open.remove(&name);
        }
    }
}

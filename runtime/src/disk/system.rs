//! File system calls shared by both disk threads: opening, allocating, syncing and renaming files.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Once;

use rustix::io::Errno;

use super::Quota;
use super::probe::{Samples, is_absent};
use crate::platform;

/// The permissions of new files. Only the agent's user has access, because the files contain client data.
const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;

/// The number of zero bytes that are [written ahead](Open::write_ahead) of the write position.
const AHEAD_BYTES: u64 = 256 << 10;

/// The zeros that are written to a file in one system call. The buffer is deliberately small: for a large write, the
/// kernel uses large pages in the page cache, which slows down later syncs.
static ZEROS: [u8; 16 << 10] = [0; 16 << 10];

#[cfg(test)]
thread_local! {
    /// The number of upcoming file syncs on this thread that fail with an injected `ENOSPC` error.
    pub(super) static SYNCS_WITHOUT_SPACE: std::cell::Cell<u32> = const { std::cell::Cell::new(0) };
}

/// An error from a file operation.
#[derive(Debug, thiserror::Error)]
#[error("cannot {doing} {}: {source}", path.display())]
pub struct FilesError {
    doing: &'static str,
    path: PathBuf,
    source: io::Error,
    /// Whether the operation was a sync. A failed sync may have lost an unknown amount of data.
    is_sync: bool,
}

impl FilesError {
    /// Returns whether the disk was full and no data was lost, so that the operation can be retried.
    #[must_use]
    pub fn is_full(&self) -> bool {
        !self.is_sync && self.is_out_of_space()
    }

    /// Returns whether a file or a directory that the operation needed does not exist.
    pub(super) fn is_absent(&self) -> bool {
        is_absent(&self.source)
    }

    /// Returns whether the disk was full, regardless of whether data may have been lost.
    pub(super) fn is_out_of_space(&self) -> bool {
        is_full(&self.source)
    }
}

impl From<FilesError> for io::Error {
    fn from(error: FilesError) -> Self {
        error.source
    }
}

/// Returns a `map_err` closure that adds the operation and the path to an I/O error.
pub(super) fn failed(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> FilesError {
    move |source| FilesError { doing, path: path.to_owned(), source, is_sync: false }
}

/// Returns a `map_err` closure that marks an I/O error as a failed sync of `path`.
fn failed_sync(path: &Path) -> impl FnOnce(io::Error) -> FilesError {
    move |source| FilesError { doing: "sync", path: path.to_owned(), source, is_sync: true }
}

/// An open file, with flags that record which syncs are still needed to make its changes durable.
pub(super) struct Open {
    pub(super) file: File,
    pub(super) path: PathBuf,
    /// Whether the file's directory entry is known to survive a power loss.
    entry_durable: bool,
    pub(super) size: u64,
    /// Whether an operation other than a write has resized the file. If so, `fdatasync` may not be enough.
    pub(super) resized: bool,
    /// The start offset of the file's unwritten part.
    blank_from: u64,
    pub(super) samples: Samples,
}

impl Open {
    /// Opens the file `name` under `directory`, creating it if it does not exist.
    pub(super) fn open_or_create(directory: &Path, name: &str) -> Result<Self, FilesError> {
        let path = directory.join(name);
        match Self::existing(&path) {
            Ok(open) => Ok(open),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                create_folders(directory, name)?;
                let file = options().create_new(true).open(&path).map_err(failed("create", &path))?;
                Ok(Self {
                    file,
                    path,
                    entry_durable: false,
                    size: 0,
                    resized: false,
                    blank_from: 0,
                    samples: Samples::default(),
                })
            }
            Err(error) => Err(failed("open", &path)(error)),
        }
    }

    /// Opens an existing file.
    pub(super) fn existing(path: &Path) -> io::Result<Self> {
        let file = options().open(path)?;
        let size = file.metadata()?.len();
        Ok(Self {
            file,
            path: path.to_owned(),
            entry_durable: true,
            size,
            resized: false,
            blank_from: size,
            samples: Samples::default(),
        })
    }

    /// Returns whether the file's metadata is durable, so that only its data may still need a sync.
    pub(super) fn is_settled(&self) -> bool {
        self.entry_durable && !self.resized
    }

    /// Returns whether `quota` allows the file to grow to `size` bytes.
    pub(super) fn has_quota(&self, quota: &Quota, size: u64) -> Result<bool, FilesError> {
        let ceiling = quota.bytes();
        if ceiling == u64::MAX {
            return Ok(true);
        }
        let grows = size.saturating_sub(self.size);
        Ok(grows == 0 || size_below(parent(&self.path))?.saturating_add(grows) <= ceiling)
    }

    /// Writes `bytes` at `offset`, which may be past the end of the file.
    pub(super) fn write_at(&mut self, quota: &Quota, offset: u64, bytes: &[u8]) -> Result<(), FilesError> {
        let end = offset + bytes.len() as u64;
        let has_space = self.has_quota(quota, end)?;
        // A failed write may still have written some of the bytes.
        self.blank_from = self.blank_from.max(end);
        let written = if has_space { self.file.write_all_at(bytes, offset) } else { Err(Errno::DQUOT.into()) };
        written.map_err(failed("write", &self.path))?;
        self.size = self.size.max(end);
        Ok(())
    }

    /// Zero-fills the preallocated space after the offset `end`, to speed up later syncs. Does nothing if the bytes at
    /// `end` have already been written or zero-filled.
    ///
    /// Preallocated space already reads as zeros, so the file's contents do not change. However, the file system flags
    /// such blocks as unwritten. Clearing that flag during a later sync would double the sync time.
    pub(super) fn write_ahead(&mut self, end: u64) {
        if end < self.blank_from {
            return;
        }
        self.blank_from = self.size.min((end + AHEAD_BYTES).next_multiple_of(ZEROS.len() as u64)).max(end);
        // The zeros are only an optimization, and the next sync reports any disk failure.
        let _ = write_zeros(&self.file, end, self.blank_from);
    }

    /// Truncates the file or extends it with zeros. Also frees any space reserved past the end of the file.
    pub(super) fn set_len(&mut self, size: u64) -> Result<(), FilesError> {
        self.file.set_len(size).map_err(failed("truncate", &self.path))?;
        self.samples = Samples::default();
        (self.size, self.resized, self.blank_from) = (size, true, size);
        Ok(())
    }

    /// Makes all changes to the file durable.
    pub(super) fn sync(&mut self) -> Result<(), FilesError> {
        #[cfg(test)]
        if SYNCS_WITHOUT_SPACE.with(|left| left.replace(left.get().saturating_sub(1)) > 0) {
            return Err(failed_sync(&self.path)(Errno::NOSPC.into()));
        }
        if self.is_settled() {
            self.file.sync_data().map_err(failed_sync(&self.path))?;
        } else {
            self.file.sync_all().map_err(failed_sync(&self.path))?;
        }
        self.resized = false;
        if !self.entry_durable {
            sync_directory(parent(&self.path))?;
            self.entry_durable = true;
        }
        Ok(())
    }
}

fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(FILE_MODE);
    options
}

/// Syncs a file and durably renames it within its directory. Any file that already has the new name is replaced. Also
/// frees any space reserved past the end of the file.
pub(super) fn rename(from: &Path, to: &Path) -> Result<(), FilesError> {
    let mut open = Open::existing(from).map_err(failed("open", from))?;
    open.set_len(open.size)?;
    open.file.sync_all().map_err(failed_sync(from))?;
    std::fs::rename(from, to).map_err(failed("rename", from))?;
    sync_directory(parent(to))
}

/// Removes a file if it exists, and makes the removal durable.
pub(super) fn remove(path: &Path) -> Result<(), FilesError> {
    if unlink(path)? { sync_directory(parent(path)) } else { Ok(()) }
}

/// Removes a file without a sync. Returns whether the file existed.
pub(super) fn unlink(path: &Path) -> Result<bool, FilesError> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(failed("remove", path)(error)),
        Ok(()) => Ok(true),
    }
}

/// Durably creates any missing parent directories of the file `name`. `directory` itself must already exist.
fn create_folders(directory: &Path, name: &str) -> Result<(), FilesError> {
    for (end, _) in name.match_indices('/') {
        let folder = directory.join(&name[..end]);
        if !folder.is_dir() {
            create_directory(&folder)?;
        }
    }
    Ok(())
}

/// Durably creates a directory and its missing parents, which only their owner can access.
///
/// # Errors
/// Fails if a directory cannot be created, or if its parent cannot be synced.
pub fn create_directories(path: &Path) -> Result<(), FilesError> {
    if path.exists() {
        // A killed process may have created the directory without a sync. A failure is expected below a read-only or
        // foreign parent, in which no such process can have created it.
        let _ = File::open(parent(path)).and_then(|parent| parent.sync_all());
        return Ok(());
    }
    create_directories(parent(path))?;
    create_directory(path)
}

/// Durably creates a directory, whose parent must already exist.
pub(crate) fn create_directory(path: &Path) -> Result<(), FilesError> {
    match DirBuilder::new().mode(DIRECTORY_MODE).create(path) {
        Ok(()) => sync_name(path).map_err(failed_sync(parent(path))),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(failed("create the directory", path)(error)),
    }
}

/// Makes the name of a new file or directory durable. Tolerates a write-only parent, which cannot be opened for a sync.
pub(crate) fn sync_name(path: &Path) -> io::Result<()> {
    match sync_entries(parent(path)) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        synced => synced,
    }
}

/// Makes a directory's entries durable. Some file systems, such as certain shared folders in virtual machines, cannot
/// sync a directory. In that case, this function logs a warning once and succeeds.
fn sync_entries(path: &Path) -> io::Result<()> {
    static WARNED: Once = Once::new();
    match File::open(path).and_then(|directory| directory.sync_all()) {
        Err(error) if is_sync_unsupported(&error) => {
            WARNED.call_once(|| {
                tracing::warn!(
                    "cannot sync the directory {} ({error}): newly created files may be lost in a power failure. Move \
                     the directory to a file system that can sync directories, such as ext4 on a local disk",
                    path.display()
                );
            });
            Ok(())
        }
        synced => synced,
    }
}

/// Calls [`sync_entries`], and adds the path to its error.
pub(crate) fn sync_directory(path: &Path) -> Result<(), FilesError> {
    sync_entries(path).map_err(failed_sync(path))
}

/// Returns whether `error` means that the file system does not support the requested sync.
fn is_sync_unsupported(error: &io::Error) -> bool {
    [Errno::INVAL, Errno::OPNOTSUPP, Errno::NOSYS, Errno::BADF]
        .iter()
        .any(|errno| error.raw_os_error() == Some(errno.raw_os_error()))
}

/// Returns the directory that contains `path`.
pub(crate) fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

/// Returns the total size of all files in a directory.
fn size_below(directory: &Path) -> Result<u64, FilesError> {
    let mut total = 0;
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        entries => entries.map_err(failed("read the directory", directory))?,
    };
    for entry in entries {
        let metadata = entry.and_then(|entry| entry.metadata()).map_err(failed("read the directory", directory))?;
        total += metadata.len();
    }
    Ok(total)
}

/// Extends a file from `before` to `size` bytes, and allocates disk space for the whole file.
pub(super) fn allocate(file: &File, before: u64, size: u64) -> io::Result<()> {
    loop {
        return match platform::preallocate(file, size, false) {
            Ok(()) => Ok(()),
            Err(Errno::INTR) => continue,
            // This file system does not support preallocation. On most such file systems, writing zeros reserves the
            // space.
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => write_zeros(file, before, size),
            Err(errno) => Err(errno.into()),
        };
    }
}

fn write_zeros(file: &File, from: u64, to: u64) -> io::Result<()> {
    let mut at = from;
    while at < to {
        let end = to.min((at + 1).next_multiple_of(ZEROS.len() as u64));
        file.write_all_at(&ZEROS[..(end - at) as usize], at)?;
        at = end;
    }
    Ok(())
}

/// Preallocates disk space up to `size` without changing the file's length. This is only an optimization for later
/// writes. Returns `false` if the disk is full or the file system does not support preallocation.
pub(super) fn allocate_past_end(open: &Open, size: u64) -> Result<bool, FilesError> {
    loop {
        return match platform::preallocate(&open.file, size, true) {
            Ok(()) => Ok(true),
            Err(Errno::INTR) => continue,
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::NOSPC | Errno::DQUOT) => Ok(false),
            Err(errno) => Err(failed("reserve disk space for", &open.path)(errno.into())),
        };
    }
}

/// Returns whether the file contains `bytes` at `offset` on the disk itself, rather than only in the page cache.
pub(super) fn has_on_disk(path: &Path, offset: u64, bytes: &[u8]) -> bool {
    let mut found = vec![0; bytes.len()];
    let read = File::open(path).and_then(|file| {
        file.sync_all()?;
        // A failed sync may have left cached pages that are marked clean but were never written.
        platform::drop_cached_pages(&file)?;
        file.read_exact_at(&mut found, offset)
    });
    read.is_ok() && found == bytes
}

/// Returns whether an error means that the disk is full.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;

    // The errors are synthetic, because filling a real disk would affect other processes on the machine.
    #[test]
    fn full_disk_errors_are_recognized() {
        let path = Path::new("raft/wal-1");
        for errno in [Errno::NOSPC, Errno::DQUOT] {
            assert!(failed("write", path)(errno.into()).is_full(), "{errno}");
            let sync = failed_sync(path)(errno.into());
            assert!(!sync.is_full() && sync.is_out_of_space(), "a sync alone is not tried again");
        }
        for errno in [Errno::IO, Errno::ACCESS, Errno::FBIG] {
            assert!(!is_full(&errno.into()), "{errno}");
        }
    }

    #[test]
    fn unsupported_directory_sync_is_distinguished_from_failure() {
        assert!(is_sync_unsupported(&Errno::INVAL.into()) && !is_sync_unsupported(&Errno::IO.into()));
        sync_directory(Path::new("/proc")).unwrap();
    }

    #[test]
    fn zeros_reserve_space_without_fallocate() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        std::fs::write(&path, "abc").unwrap();
        let file = OpenOptions::new().write(true).open(&path).unwrap();
        write_zeros(&file, 3, 700_000).unwrap();
        let found = std::fs::read(&path).unwrap();
        assert!(found.len() == 700_000 && found.starts_with(b"abc") && found[3..].iter().all(|byte| *byte == 0));
    }
}

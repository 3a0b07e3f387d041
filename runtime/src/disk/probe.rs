//! Examines a server's data directory for the agent's periodic check. The agent judges the results.
//!
//! No result depends on timestamps or permissions, and an error other than a missing name is reported as unknown.

use std::fs::{self, File, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use lictor_core::file::{Directory, Disowned, FileName, Found};
use lictor_core::id::PeerId;
use lictor_core::wal;
use uuid::Uuid;

use super::locked_file::LockedFile;

/// The number of bytes that are remembered from the end of a write.
const SAMPLE_BYTES: usize = 64;

/// The files that show that a data directory belongs to a running server.
#[derive(Debug)]
pub(crate) struct Ownership {
    pub(crate) lock_path: PathBuf,
    pub(crate) id_path: PathBuf,
    pub(crate) id: PeerId,
}

impl Ownership {
    /// Examines the directory, its lock and its node ID. `lock` is the file that this process has locked.
    pub(super) fn examine(&self, directory: &Path, lock: &LockedFile) -> Directory {
        let has_id = || match fs::read(&self.id_path) {
            Ok(text) => Some(Uuid::try_parse_ascii(text.trim_ascii()).is_ok_and(|id| id == self.id.0)),
            Err(error) => is_absent(&error).then_some(false),
        };
        match self.has_lock(lock) {
            None => Directory::Unknown,
            Some(false) if directory.is_dir() => Directory::Disowned(Disowned::Lock),
            Some(false) => Directory::Disowned(Disowned::Gone),
            Some(true) => match has_id() {
                None => Directory::Unknown,
                Some(false) => Directory::Disowned(Disowned::NodeId),
                Some(true) => Directory::Owned,
            },
        }
    }

    /// Fails with "not found" if the directory has lost its lock, so that nothing is created in an emptied directory.
    pub(super) fn require_lock(&self, lock: &LockedFile) -> io::Result<()> {
        if self.has_lock(lock) == Some(false) {
            return Err(io::Error::new(io::ErrorKind::NotFound, Disowned::Lock));
        }
        Ok(())
    }

    /// Returns whether the lock's name still leads to the locked file, or `None` if that is unknown.
    fn has_lock(&self, lock: &LockedFile) -> Option<bool> {
        match fs::metadata(&self.lock_path) {
            Ok(named) => is_same_file(&named, &lock.0),
            Err(error) => is_absent(&error).then_some(false),
        }
    }
}

/// The end of a write.
#[derive(Clone, Copy)]
struct Sample {
    offset: u64,
    length: usize,
    bytes: [u8; SAMPLE_BYTES],
}

/// Samples of the writes to an open file. They reveal a file that was overwritten in place, for example by `cp`.
#[derive(Default)]
pub(super) struct Samples {
    latest: Option<Sample>,
    /// The latest sample at the time of the previous check. A write after the damage would make `latest` match again.
    checked: Option<Sample>,
}

impl Samples {
    /// Records a completed write.
    pub(super) fn record(&mut self, offset: u64, bytes: &[u8]) {
        if self.latest.is_some_and(|latest| offset < latest.offset + latest.length as u64) {
            self.checked = None;
        }
        let skipped = bytes.len().saturating_sub(SAMPLE_BYTES);
        let mut sample =
            Sample { offset: offset + skipped as u64, length: bytes.len() - skipped, bytes: [0; SAMPLE_BYTES] };
        sample.bytes[..sample.length].copy_from_slice(&bytes[skipped..]);
        self.latest = Some(sample);
    }

    /// Returns whether `file` lacks the bytes of a sample.
    fn differ_from(&mut self, file: &File) -> bool {
        let differs = |sample: Sample| {
            let mut found = [0; SAMPLE_BYTES];
            file.read_exact_at(&mut found[..sample.length], sample.offset).is_ok() && found != sample.bytes
        };
        let previous = std::mem::replace(&mut self.checked, self.latest);
        previous.into_iter().chain(self.latest).any(differs)
    }
}

/// A file that the log writer has open.
pub(super) struct Written<'a> {
    pub(super) file: &'a File,
    pub(super) size: u64,
    pub(super) samples: &'a mut Samples,
}

/// Examines the file at `path`, and compares it with the open file if there is one.
pub(super) fn examine_file(path: &Path, written: Option<Written<'_>>) -> Found {
    let examine = || {
        let named = fs::metadata(path)?;
        let has_changed = written.is_some_and(|Written { file, size, samples }| {
            is_same_file(&named, file) == Some(false) || named.len() < size || samples.differ_from(file)
        });
        // Opening a named pipe would block.
        if has_changed || !named.is_file() {
            return Ok(Found::Changed);
        }

        let mut head = Vec::with_capacity(Found::HEAD_BYTES);
        File::open(path)?.take(Found::HEAD_BYTES as u64).read_to_end(&mut head)?;
        Ok(Found::Present { size: named.len(), head: head.into() })
    };
    examine().unwrap_or_else(|error: io::Error| if is_absent(&error) { Found::Missing } else { Found::Unknown })
}

/// Returns the sorted names of the files in `raft/`, or `None` if they cannot be listed.
pub(super) fn list_log(directory: &Path) -> Option<Vec<FileName>> {
    let entries = match fs::read_dir(directory.join(wal::DIRECTORY)) {
        Ok(entries) => entries,
        Err(error) => return is_absent(&error).then(Vec::new),
    };
    let mut names = Vec::new();
    for entry in entries {
        names.push(format!("{}/{}", wal::DIRECTORY, entry.ok()?.file_name().to_string_lossy()));
    }
    names.sort();
    Some(names)
}

/// Returns whether an error means that a name does not exist.
pub(super) fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// Returns whether a name leads to an open file, or `None` if that is unknown. An open file's inode number cannot be reused.
fn is_same_file(named: &Metadata, open: &File) -> Option<bool> {
    match open.metadata() {
        Ok(open) => Some((open.dev(), open.ino()) == (named.dev(), named.ino())),
        // A network file system reports this error for a file that another host has deleted.
        Err(error) => (error.kind() == io::ErrorKind::StaleNetworkFileHandle).then_some(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_other_than_a_missing_name_is_no_loss() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("loop");
        std::os::unix::fs::symlink(&path, &path).unwrap();
        assert_eq!(examine_file(&path, None), Found::Unknown);
        assert_eq!(examine_file(&directory.path().join("absent"), None), Found::Missing);

        let lock = LockedFile(File::create(directory.path().join("lock")).unwrap());
        let ownership = Ownership { lock_path: path.clone(), id_path: path, id: PeerId::numbered(1) };
        assert_eq!(ownership.examine(directory.path(), &lock), Directory::Unknown);
        assert!(ownership.require_lock(&lock).is_ok());
    }

    #[test]
    fn overwritten_file_is_noticed_after_a_further_write() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("segment");
        let file = File::options().read(true).write(true).create_new(true).open(&path).unwrap();
        let mut samples = Samples::default();
        let mut write_and_examine = |offset| {
            file.write_all_at(&[7; 100], offset).unwrap();
            samples.record(offset, &[7; 100]);
            examine_file(&path, Some(Written { file: &file, size: offset + 100, samples: &mut samples }))
        };
        assert!(matches!(write_and_examine(0), Found::Present { size: 100, .. }));
        assert!(matches!(write_and_examine(100), Found::Present { size: 200, .. }));
        fs::write(&path, [0; 200]).unwrap();
        assert_eq!(write_and_examine(200), Found::Changed);
    }
}

//! Reads files that may be pipes, such as `/dev/stdin`. A pipe yields its content only once, but the agent reads its files
//! again at each reload.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{PoisonError, RwLock};

use rustix::fs::{OFlags, fcntl_setfl};

/// The content that this process has last read from each pipe.
static CONTENTS: RwLock<BTreeMap<PathBuf, Vec<u8>>> = RwLock::new(BTreeMap::new());

/// Reads a whole file of at most `limit` bytes. A pipe that has nothing new yields its previous content.
pub(super) fn read(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    if !fs::metadata(path).is_ok_and(|file| file.file_type().is_fifo()) {
        return lictor_runtime::read_file(path, limit);
    }

    let previous = CONTENTS.read().unwrap_or_else(PoisonError::into_inner).get(path).cloned();
    let content = match previous {
        None => lictor_runtime::read_file(path, limit)?,
        Some(previous) => Some(read_if_written(path, limit)?).filter(|new| !new.is_empty()).unwrap_or(previous),
    };
    CONTENTS.write().unwrap_or_else(PoisonError::into_inner).insert(path.to_owned(), content.clone());
    Ok(content)
}

/// Reads a pipe to its end, but does not wait for a writer to open it.
fn read_if_written(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let pipe = OpenOptions::new().read(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed()).open(path)?;
    fcntl_setfl(&pipe, OFlags::empty())?;
    lictor_runtime::read_all(pipe, limit)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::thread;

    use super::*;

    #[test]
    fn pipe_yields_its_last_content_until_a_writer_has_more() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pipe");
        assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
        thread::scope(|scope| {
            scope.spawn(|| fs::write(&path, "first").unwrap());
            assert_eq!(read(&path, 100).unwrap(), b"first");
        });
        assert_eq!(read(&path, 100).unwrap(), b"first");

        // Another reader keeps the content in the pipe after the writer has closed it.
        let flags = OFlags::NONBLOCK.bits().cast_signed();
        let _reader = OpenOptions::new().read(true).custom_flags(flags).open(&path).unwrap();
        OpenOptions::new().write(true).open(&path).unwrap().write_all(b"second").unwrap();
        assert_eq!([(); 2].map(|()| read(&path, 100).unwrap()), [b"second"; 2]);
    }

    #[test]
    fn emptied_regular_file_is_empty() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for content in ["text", ""] {
            fs::write(file.path(), content).unwrap();
            assert_eq!(read(file.path(), 100).unwrap(), content.as_bytes());
        }
    }
}

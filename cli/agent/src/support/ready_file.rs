//! Manages the file that `-ready-file` names. The file contains a JSON object, and exists only while an agent or a
//! local cluster is ready.
//!
//! The writing process holds a lock on the file until it exits. The lock therefore shows whether the writer is still
//! running. A process ID cannot show this, because IDs are reused and each container has its own ID namespace.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use lictor_runtime::read_file;
use serde_json::Value;

/// The maximum size of a ready file.
const MAX_BYTES: u64 = 64 * 1024;

/// The environment variable that names the address file. This file has the format of a ready file, but exists as soon as
/// the agent listens. It lets a container's health check find the agent without knowing the agent's options.
pub(crate) const ADDRESS_FILE: &str = "LICTOR_ADDRESS_FILE";

/// Returns the path of the address file, if the environment names one.
#[must_use]
pub fn address_file() -> Option<PathBuf> {
    std::env::var_os(ADDRESS_FILE).filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// The location of this process's ready file.
#[derive(Clone, Debug)]
pub struct ReadyFile {
    path: PathBuf,
    /// The open and locked file, once this process has written it.
    written: Arc<OnceLock<File>>,
}

impl ReadyFile {
    /// Checks that the file can be written. Removes any stale ready file that an exited process has left behind.
    ///
    /// # Errors
    /// Fails if the directory is not writable, if a running process uses `path`, or if `path` exists and is neither an
    /// empty file nor a ready file.
    pub fn prepare(path: PathBuf) -> Result<Self, String> {
        let file = Self { path, written: Arc::default() };
        file.remove_stale()?;
        let temporary = file.temporary();
        File::create_new(&temporary).and_then(|_| fs::remove_file(&temporary)).map_err(|error| file.failed(&error))?;
        Ok(file)
    }

    /// Writes the object `content` with an additional `pid` field. The file appears atomically. Call this method only
    /// once.
    ///
    /// # Errors
    /// Fails if the file cannot be written, or if another process has written it since [`Self::prepare`].
    pub fn write(&self, mut content: Value) -> Result<(), String> {
        content["pid"] = std::process::id().into();
        let temporary = self.temporary();
        let mut file = File::create_new(&temporary).map_err(|error| self.failed(&error))?;
        // Ignore errors, because the file is still useful on a file system without locks.
        let _ = file.try_lock();
        let filled = file.write_all(format!("{content:#}\n").as_bytes()).map_err(|error| self.failed(&error));
        let _ = self.written.set(file);
        let published = filled.and_then(|()| self.publish(&temporary));
        let _ = fs::remove_file(&temporary);
        published
    }

    /// Removes the file if this process wrote it.
    pub fn remove(&self) {
        let own = self.written.get().and_then(|file| file.metadata().ok());
        if let (Some(own), Ok(found)) = (own, fs::symlink_metadata(&self.path))
            && (own.dev(), own.ino()) == (found.dev(), found.ino())
        {
            // Ignore errors, because the next start removes a leftover file.
            let _ = fs::remove_file(&self.path);
        }
    }

    /// Publishes the complete temporary file under its final name.
    fn publish(&self, temporary: &Path) -> Result<(), String> {
        // Use a hard link instead of a rename. A rename could replace the file of another process that started at the
        // same time.
        if fs::hard_link(temporary, &self.path).is_ok() {
            return Ok(());
        }
        // Either the path already exists, or the file system does not support hard links.
        self.remove_stale()?;
        fs::rename(temporary, &self.path).map_err(|error| self.failed(&error))
    }

    /// Removes an existing file at the ready file's path if it is empty or its writer has exited. Fails if the writer
    /// is still running, or if the path holds something other than a ready file.
    fn remove_stale(&self) -> Result<(), String> {
        let Ok(metadata) = fs::symlink_metadata(&self.path) else { return Ok(()) };
        let path = self.path.display();
        match metadata.is_file().then(|| writer(&self.path)).flatten() {
            Some(pid) if is_locked(&self.path) => Err(format!(
                "the ready file {path} belongs to the running process {pid}: stop that process, or change -ready-file"
            )),
            None if !(metadata.is_file() && metadata.len() == 0) => {
                Err(format!("{path} exists and is not a ready file that Lictor wrote: set -ready-file to another path"))
            }
            _ => fs::remove_file(&self.path).map_err(|error| self.failed(&error)),
        }
    }

    fn temporary(&self) -> PathBuf {
        self.path.with_added_extension(format!("{}.tmp", std::process::id()))
    }

    fn failed(&self, error: &io::Error) -> String {
        let path = self.path.display();
        format!("cannot write the ready file {path}: {error}. Set -ready-file to a file in a writable directory")
    }
}

/// Returns the content of a ready file, or `None` if there is no such file.
#[must_use]
pub fn read(path: &Path) -> Option<Value> {
    let content: Value = serde_json::from_slice(&read_file(path, MAX_BYTES).ok()?).ok()?;
    (content["pid"].is_u64() && content.get("http").is_some()).then_some(content)
}

/// Removes a ready file if the process `pid` wrote it.
pub fn remove_of(path: &Path, pid: u32) {
    if writer(path) == Some(pid) {
        // Ignore errors, because the next start removes a leftover file.
        let _ = fs::remove_file(path);
    }
}

/// Returns the ID of the process that wrote a ready file.
fn writer(path: &Path) -> Option<u32> {
    read(path)?["pid"].as_u64()?.try_into().ok()
}

/// Returns whether a ready file is still locked by the process that wrote it.
fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_lock_decides_between_writers_with_the_same_process_id() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ready");
        // Process 1 is running, but it did not write this file.
        fs::write(&path, r#"{"pid": 1, "http": null}"#).unwrap();
        let [first, second] = [(); 2].map(|()| ReadyFile::prepare(path.clone()).unwrap());
        assert!(!path.exists());
        first.write(json!({ "http": "first" })).unwrap();
        assert!(second.write(json!({ "http": "second" })).unwrap_err().contains("belongs to the running process"));
        second.remove();
        assert_eq!(read(&path).unwrap()["http"], "first");
        first.remove();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}

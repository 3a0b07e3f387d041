//! The file of `-ready-file`: a JSON object that exists only while an agent or a local cluster is ready.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use lictor_runtime::read_file;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use serde_json::Value;

/// The maximum size of a ready file.
const MAX_BYTES: u64 = 64 * 1024;

/// The location of this process's ready file.
#[derive(Clone, Debug)]
pub struct ReadyFile {
    path: PathBuf,
}

impl ReadyFile {
    /// Checks that the file can be written, and removes the ready file of a process that no longer runs.
    ///
    /// # Errors
    /// If the directory is not writable, or if `path` is neither an empty file nor a ready file.
    pub fn prepare(path: PathBuf) -> Result<Self, String> {
        let file = Self { path };
        if let Ok(metadata) = fs::symlink_metadata(&file.path) {
            let writer = metadata.is_file().then(|| writer(&file.path)).flatten();
            if writer.is_none() && !(metadata.is_file() && metadata.len() == 0) {
                let path = file.path.display();
                return Err(format!("{path} exists and is not a ready file: remove it, or change -ready-file"));
            }
            if !writer.is_some_and(is_another_process) {
                fs::remove_file(&file.path).map_err(|error| file.failed(&error))?;
            }
        }
        file.write_temporary(b"").and_then(fs::remove_file).map_err(|error| file.failed(&error))?;
        Ok(file)
    }

    /// Writes the object `content` with the additional field `pid`. Readers see the whole file or none.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn write(&self, mut content: Value) -> Result<(), String> {
        content["pid"] = std::process::id().into();
        let temporary = self.write_temporary(format!("{content:#}\n").as_bytes());
        let renamed = temporary.and_then(|temporary| fs::rename(temporary, &self.path));
        renamed.map_err(|error| {
            let _ = fs::remove_file(self.temporary());
            self.failed(&error)
        })
    }

    /// Removes the file if this process wrote it.
    pub fn remove(&self) {
        remove_of(&self.path, std::process::id());
    }

    fn temporary(&self) -> PathBuf {
        self.path.with_added_extension(format!("{}.tmp", std::process::id()))
    }

    fn write_temporary(&self, bytes: &[u8]) -> io::Result<PathBuf> {
        let path = self.temporary();
        File::create_new(&path)?.write_all(bytes)?;
        Ok(path)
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
        // The next start removes a file that is left behind.
        let _ = fs::remove_file(path);
    }
}

/// Returns the ID of the process that wrote a ready file.
fn writer(path: &Path) -> Option<u32> {
    read(path)?["pid"].as_u64()?.try_into().ok()
}

/// Returns whether `pid` is a running process other than this one. A restarted container reuses its process IDs.
fn is_another_process(pid: u32) -> bool {
    let other = i32::try_from(pid).ok().and_then(Pid::from_raw).filter(|_| pid != std::process::id());
    other.is_some_and(|other| test_kill_process(other) != Err(Errno::SRCH))
}

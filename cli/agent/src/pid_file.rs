//! Writes the PID file at startup and removes it at exit.

use std::fs;
use std::path::Path;

use lictor_runtime::read_file;
use tracing::warn;

use crate::blocking;

/// The maximum size of the PID file in bytes.
const MAX_BYTES: u64 = 64;

/// Writes the ID of this process to `path`.
pub(crate) fn write(path: &Path) -> Result<(), String> {
    fs::write(path, content()).map_err(|error| format!("cannot write the PID file {}: {error}", path.display()))
}

/// Removes the file if it contains the ID of this process. Gives up after a timeout if the disk hangs.
pub(crate) fn remove(path: &Path) {
    let path = path.to_owned();
    blocking::run_with_timeout(move || {
        if read_file(&path, MAX_BYTES).is_ok_and(|text| text == content().as_bytes())
            && let Err(error) = fs::remove_file(&path)
        {
            warn!("agent: cannot remove the PID file {}: {error}", path.display());
        }
    });
}

fn content() -> String {
    format!("{}\n", std::process::id())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remove_keeps_the_file_of_another_process() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pid");
        write(&path).unwrap();
        remove(&path);
        assert!(!path.exists());
        fs::write(&path, "1\n").unwrap();
        remove(&path);
        assert!(path.exists());
    }
}

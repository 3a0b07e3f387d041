//! Writes the certificate and key files of `lictor tls`, with the same names as Consul uses. Existing files are never
//! overwritten.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use lictor_runtime::NewFile;

use crate::client::go_file_reason;

/// The maximum number of certificates that can share a file name prefix in one directory.
const MAX_CERTIFICATES: u32 = 10_000;

/// Returns the file names of a CA's certificate and key.
pub(super) fn authority(domain: &str) -> (String, String) {
    (format!("{domain}-agent-ca.pem"), format!("{domain}-agent-ca-key.pem"))
}

/// Writes a certificate and its key to new files, and returns the file names. The names consist of `prefix` and the
/// first unused number.
pub(super) fn write_numbered(prefix: &str, certificate: &str, key: &str) -> Result<(String, String), String> {
    for number in 0..MAX_CERTIFICATES {
        let names = (format!("{prefix}-{number}.pem"), format!("{prefix}-{number}-key.pem"));
        if write_new(&names.0, certificate, &names.1, key)?.is_none() {
            return Ok(names);
        }
    }
    Err(format!(
        "all {MAX_CERTIFICATES} file names of the form {prefix}-N.pem are taken: run the command in another directory"
    ))
}

/// Writes a certificate and its key to new files. If either file already exists, writes nothing and returns the name of
/// that file.
pub(super) fn write_new<'n>(
    certificate_name: &'n str,
    certificate: &str,
    key_name: &'n str,
    key: &str,
) -> Result<Option<&'n str>, String> {
    if !write(certificate_name, certificate, 0o644)? {
        return Ok(Some(certificate_name));
    }
    let written = write(key_name, key, 0o600);
    if written != Ok(true) {
        // Remove the certificate. It cannot be used without its key, and the leftover file would block the next
        // attempt.
        let _ = fs::remove_file(certificate_name);
    }
    Ok((!written?).then_some(key_name))
}

/// Writes a new file. Returns `false` if the file already exists.
fn write(name: &str, text: &str, mode: u32) -> Result<bool, String> {
    if fs::symlink_metadata(name).is_ok() {
        return Ok(false);
    }
    let written = NewFile::create(Path::new(name), mode).and_then(|new| {
        new.file().write_all(text.as_bytes())?;
        new.commit_new()
    });
    match written {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        Err(error) => Err(format!("cannot write {name}: {}", go_file_reason(&error))),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn existing_files_are_not_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let prefix = directory.path().join("dc1-server-consul").display().to_string();
        fs::write(format!("{prefix}-0-key.pem"), "precious").unwrap();
        let (certificate, key) = write_numbered(&prefix, "certificate", "key").unwrap();
        assert_eq!((certificate, key.clone()), (format!("{prefix}-1.pem"), format!("{prefix}-1-key.pem")));
        assert_eq!(fs::metadata(key).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_to_string(format!("{prefix}-0-key.pem")).unwrap(), "precious");
        assert!(!fs::exists(format!("{prefix}-0.pem")).unwrap());
        assert!(write_numbered("/nosuch/a", "certificate", "key").unwrap_err().contains("no such file"));
    }
}

//! The version and the commit of this build. A seed replays only with the same code. `lictor-madsim` links to this file.
//!
//! `build.rs` records the commit whenever the sources change. A commit alone must not run that script, because Cargo would
//! then rebuild the library. This module therefore reads later commits from git's reflog, and only the binary depends on it.

use std::sync::LazyLock;

use serde_json::{Value, json};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The length of an abbreviated commit.
const DIGITS: usize = 7;

/// The commit at the last change of the sources, with `-dirty` if they differed from it. Empty if it is unknown.
const BUILT: &str = env!("LICTOR_SOURCE_REVISION");

/// The commit that is checked out. This is computed during the build, so the binary contains nothing else of the reflog.
const HEAD: Option<[u8; DIGITS]> = last_commit(include!(concat!(env!("OUT_DIR"), "/reflog.rs")));

/// Returns the second field of a reflog's last line.
const fn last_commit(reflog: &[u8]) -> Option<[u8; DIGITS]> {
    let mut start = reflog.len().saturating_sub(1);
    while start > 0 && reflog[start - 1] != b'\n' {
        start -= 1;
    }
    while start < reflog.len() && reflog[start] != b' ' {
        start += 1;
    }
    match reflog.split_at(start).1 {
        [b' ', rest @ ..] => rest.first_chunk().copied(),
        _ => None,
    }
}

/// Returns the commit of this build, if it is known. The variable `LICTOR_REVISION` of the build takes precedence.
fn commit() -> Option<String> {
    let head = HEAD.map(|digits| String::from_utf8_lossy(&digits).into_owned());
    let found = head.filter(|head| !BUILT.starts_with(head)).unwrap_or_else(|| BUILT.to_owned());
    Some(option_env!("LICTOR_REVISION").map_or(found, str::to_owned)).filter(|commit| !commit.is_empty())
}

/// Returns the version with any commit, as in `0.7.0 (1a2b3c4)`.
pub(crate) fn version() -> &'static str {
    static TEXT: LazyLock<String> =
        LazyLock::new(|| commit().map_or_else(|| VERSION.to_owned(), |commit| format!("{VERSION} ({commit})")));
    &TEXT
}

/// Adds the fields `version` and `commit` to a command's JSON result.
pub(crate) fn add_to(result: &mut Value) {
    result["version"] = json!(VERSION);
    result["commit"] = json!(commit());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn head_is_the_new_commit_of_the_last_reflog_entry() {
        let reflog =
            b"0000000000 1111111111 A <a> 1 +0000\tclone\n1111111111 2345678999 A <a> 2 +0000\tcommit: Add one\n";
        assert_eq!(last_commit(reflog), Some(*b"2345678"));
        assert_eq!(last_commit(b"0000000000 1111111111\n"), Some(*b"1111111"));
        for damaged in [&b""[..], b"\n", b"1111111111", b"1111111111 23"] {
            assert_eq!(last_commit(damaged), None);
        }
    }
}

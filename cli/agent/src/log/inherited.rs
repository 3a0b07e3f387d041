//! Recognizes the paths that stand for an open descriptor, such as `/dev/stdout`.
//!
//! Opening such a path fails if the descriptor is a socket, as under systemd, or if the process has changed its user,
//! as in a container. The log therefore writes to the inherited descriptor.

use std::fs::{self, File};
use std::io;
use std::iter::successors;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

/// The maximum number of symbolic links that are followed, as in Linux.
const MAX_LINKS: usize = 40;

/// Returns `path` and each path that its chain of symbolic links leads to.
fn chain(path: &Path) -> impl Iterator<Item = PathBuf> {
    successors(Some(path.to_owned()), |link| Some(link.parent()?.join(fs::read_link(link).ok()?))).take(MAX_LINKS)
}

/// Duplicates standard output or standard error if `path` leads to one of them.
pub(super) fn open(path: &Path) -> Option<io::Result<File>> {
    let own = format!("/proc/{}/fd", std::process::id());
    let descriptor = chain(path).find_map(|path| {
        let is = |name: &str, number: &str| {
            path == Path::new(name)
                || ["/dev/fd", "/proc/self/fd", &own].iter().any(|all| path == Path::new(all).join(number))
        };
        if is("/dev/stdout", "1") {
            Some(io::stdout().as_fd().try_clone_to_owned())
        } else {
            is("/dev/stderr", "2").then(|| io::stderr().as_fd().try_clone_to_owned())
        }
    });
    Some(descriptor?.map(File::from))
}

/// Returns whether `path` leads to a descriptor of any process. The file behind it belongs to the program that opened it.
pub(super) fn is_descriptor(path: &Path) -> bool {
    chain(path).any(|path| {
        let is_numbered = path.parent().is_some_and(|parent| parent.ends_with("fd"));
        is_numbered && (path.starts_with("/dev") || path.starts_with("/proc"))
    })
}

/// Returns whether `file` has the same destination as standard output.
pub(super) fn is_stdout(file: &File) -> bool {
    let identity = |status: rustix::fs::Stat| (status.st_dev, status.st_ino);
    rustix::fs::fstat(file).map(identity) == rustix::fs::fstat(io::stdout()).map(identity)
}

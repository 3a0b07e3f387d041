//! Moves files of a data directory into a new folder `former-cluster-N`, where they keep their relative paths.
//!
//! The files collect in [`UNFINISHED`], which gets its number last. A repeated command continues there, so an
//! interruption does not scatter one log over two folders. No file is deleted or overwritten.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

/// The folder that receives the files until the last one has moved.
const UNFINISHED: &str = "former-cluster.new";

/// Returns whether an earlier call of [`move_files`] has not finished.
pub(crate) fn was_interrupted(data_dir: &Path) -> bool {
    exists(&data_dir.join(UNFINISHED))
}

/// Moves those of `names` that exist, and returns the new folders. Each move is durable before the next one begins. The
/// caller must hold the directory's lock.
///
/// There is no folder if nothing was left to move. There are two if an agent has written a file again that an interrupted
/// call had moved.
pub(crate) fn move_files(data_dir: &Path, names: &[PathBuf]) -> io::Result<Vec<PathBuf>> {
    let unfinished = data_dir.join(UNFINISHED);
    let names: Vec<_> = names.iter().filter(|name| exists(&data_dir.join(name))).collect();
    let mut folders = Vec::new();
    if names.iter().any(|name| exists(&unfinished.join(name))) {
        folders.push(finish(data_dir)?);
    }

    for name in names {
        let parent = name.parent().expect("a file's name is not empty");
        let target = unfinished.join(parent);
        // The log holds all tokens.
        DirBuilder::new().recursive(true).mode(0o700).create(&target)?;
        sync(&unfinished)?;
        sync(data_dir)?;

        fs::rename(data_dir.join(name), unfinished.join(name))?;
        sync(&target)?;
        sync(&data_dir.join(parent))?;
    }

    if was_interrupted(data_dir) {
        folders.push(finish(data_dir)?);
    }
    Ok(folders)
}

/// Gives the unfinished folder the first unused number, and returns its new path.
fn finish(data_dir: &Path) -> io::Result<PathBuf> {
    let mut candidates = (1..=u32::MAX).map(|number| data_dir.join(format!("former-cluster-{number}")));
    let folder = candidates.find(|path| !exists(path)).ok_or(io::ErrorKind::AlreadyExists)?;
    fs::rename(data_dir.join(UNFINISHED), &folder)?;
    sync(data_dir)?;
    Ok(folder)
}

/// Returns whether a name is taken, even by a dangling link. A name that cannot be examined counts as taken, so that it is
/// neither skipped nor overwritten.
fn exists(path: &Path) -> bool {
    !path.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// Makes a directory's entries durable.
pub(crate) fn sync(directory: &Path) -> io::Result<()> {
    match File::open(directory)?.sync_all() {
        // Some file systems cannot sync a directory.
        Err(error) if matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported) => Ok(()),
        synced => synced,
    }
}

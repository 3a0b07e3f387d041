//! A host's disk: a real directory, and a log of the changes that are not durable yet.
//!
//! Changes take effect at once, like those in a page cache. A sync only removes them from the log. A power loss undoes
//! the logged changes, and then repeats a random part of them.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use lictor_base::rng::Rng;

/// The directory that keeps replaced and removed files until their removal is durable.
const TRASH: &str = "trash";

/// The name of a host's temporary directory.
pub(crate) const TEMPORARY: &str = "tmp";

/// The unit that a disk writes atomically.
const SECTOR_BYTES: u64 = 512;

/// A change that a power loss can undo.
pub(crate) enum Change {
    /// Bytes were written at `offset`, where the file held `old` and had the length `old_length`.
    Write { file: Arc<File>, offset: u64, old: Vec<u8>, old_length: u64, new: Vec<u8> },
    /// The file's length was set. `cut` holds the bytes beyond the new length.
    Resize { file: Arc<File>, old_length: u64, new_length: u64, cut: Vec<u8> },
    /// A file was created, renamed from `from`, or removed. `previous` is in the trash, and had the name `name`.
    Name { name: PathBuf, from: Option<PathBuf>, previous: Option<PathBuf> },
}

struct Logged {
    /// The number that orders the change.
    id: u64,
    /// The file or directory whose sync makes the change durable.
    inode: u64,
    change: Change,
}

pub(crate) struct Disk {
    pub(crate) root: PathBuf,
    pub(crate) is_full: bool,
    unsynced: Vec<Logged>,
}

impl Disk {
    pub(crate) fn create(name: &str) -> io::Result<Self> {
        let root = PathBuf::from(name);
        fs::create_dir_all(root.join(TEMPORARY))?;
        fs::create_dir_all(TRASH)?;
        Ok(Self { root, is_full: false, unsynced: Vec::new() })
    }

    /// Returns whether `path` is on this disk. No process can create a symbolic link, so the text of the path decides.
    pub(crate) fn contains(&self, path: &Path) -> bool {
        path.starts_with(&self.root) && path.components().all(|part| part != Component::ParentDir)
    }

    pub(crate) fn log(&mut self, id: u64, inode: u64, change: Change) {
        self.unsynced.push(Logged { id, inode, change });
    }

    /// Makes the changes of a file or directory durable, if they began before the ID `before`.
    pub(crate) fn sync(&mut self, inode: u64, before: u64) {
        for synced in self.unsynced.extract_if(.., |logged| logged.inode == inode && logged.id < before) {
            if let Change::Name { previous: Some(previous), .. } = synced.change {
                // The whole directory is removed after the run.
                let _ = fs::remove_file(previous);
            }
        }
    }

    pub(crate) fn lose_power(&mut self, rng: &mut Rng) -> io::Result<()> {
        let log = std::mem::take(&mut self.unsynced);

        // A journal commits the changes of names in order, so the oldest ones survive.
        let kept_names = rng.below(log.len() as u64 + 1) as usize;
        for (place, logged) in log.iter().enumerate().rev() {
            if place >= kept_names || !matches!(logged.change, Change::Name { .. }) {
                logged.change.undo()?;
            }
        }

        let survives = rng.one_in(2);
        let is_torn = rng.one_in(2);
        for logged in log.iter().filter(|_| survives) {
            if rng.one_in(2) {
                logged.change.repeat(|| !is_torn || rng.one_in(2))?;
            }
        }
        Ok(())
    }
}

impl Change {
    fn undo(&self) -> io::Result<()> {
        match self {
            Self::Write { file, offset, old, old_length, .. } => {
                file.set_len(*old_length)?;
                file.write_all_at(old, *offset)
            }
            Self::Resize { file, old_length, new_length, cut } => {
                file.set_len(*old_length)?;
                file.write_all_at(cut, *new_length)
            }
            Self::Name { name, from, previous } => {
                // A later change in another directory may have been synced, and have moved the file.
                let _ = match from {
                    Some(from) => fs::rename(name, from),
                    None => fs::remove_file(name),
                };
                previous.as_ref().map_or(Ok(()), |previous| fs::rename(previous, name))
            }
        }
    }

    /// Applies a change of data again. `keeps_sector` decides for each sector of a write.
    fn repeat(&self, mut keeps_sector: impl FnMut() -> bool) -> io::Result<()> {
        match self {
            Self::Write { file, offset, new, .. } => {
                let mut at = *offset;
                let mut rest = &new[..];
                while !rest.is_empty() {
                    let (sector, later) = rest.split_at(rest.len().min((SECTOR_BYTES - at % SECTOR_BYTES) as usize));
                    if keeps_sector() {
                        file.write_all_at(sector, at)?;
                    }
                    at += sector.len() as u64;
                    rest = later;
                }
                Ok(())
            }
            Self::Resize { file, new_length, .. } => file.set_len(*new_length),
            Self::Name { .. } => Ok(()),
        }
    }
}

/// Links the file at `path` into the trash under the number `id`. Returns the link, or `None` if there is no file.
pub(crate) fn keep_in_trash(path: &Path, id: u64) -> Option<PathBuf> {
    let link = Path::new(TRASH).join(id.to_string());
    fs::hard_link(path, &link).ok().map(|()| link)
}

/// Returns the inode of the directory that holds `path`.
pub(crate) fn parent_inode(path: &Path) -> io::Result<u64> {
    Ok(fs::metadata(path.parent().unwrap_or(path))?.ino())
}

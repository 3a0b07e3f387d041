//! A host's disk: a real directory, and a log of the changes that are not durable yet.
//!
//! Changes take effect at once, like those in a page cache. A sync only removes them from the log. A power loss undoes
//! the logged changes, and then repeats a random part of them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use lictor_base::rng::Rng;

/// The name of a host's temporary directory.
pub(crate) const TEMPORARY: &str = "tmp";

/// The unit that a disk writes atomically.
const SECTOR_BYTES: u64 = 512;

/// What a disk has run out of.
#[derive(Clone, Copy, Debug, Default)]
pub struct Shortage {
    /// Whether a file can only fill its last block.
    pub blocks: bool,
    /// Whether no file can be created.
    pub inodes: bool,
}

/// A change that a power loss can undo.
pub(crate) enum Change {
    /// Bytes were written at `offset`, where the file held `old` and had the length `old_length`.
    Write { file: Arc<File>, offset: u64, old: Vec<u8>, old_length: u64, new: Vec<u8> },
    /// The file's length was set. `cut` holds the bytes beyond the new length.
    Resize { file: Arc<File>, old_length: u64, new_length: u64, cut: Vec<u8> },
    /// A file was created, renamed from `from`, or removed. `previous` had the name `name`.
    Name { name: PathBuf, from: Option<PathBuf>, previous: Option<File> },
    /// A directory was created. Losing it loses everything in it, even synced files.
    Directory { name: PathBuf },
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
    pub(crate) shortage: Shortage,
    /// The files and directories that were deleted from outside, by inode. They stay open, so no inode is reused.
    pub(crate) deleted: BTreeMap<u64, Arc<File>>,
    pub(crate) changes_of_deleted: u64,
    unsynced: Vec<Logged>,
}

impl Disk {
    pub(crate) fn create(name: &str) -> io::Result<Self> {
        let root = PathBuf::from(name);
        fs::create_dir_all(root.join(TEMPORARY))?;
        Ok(Self {
            root,
            shortage: Shortage::default(),
            deleted: BTreeMap::new(),
            changes_of_deleted: 0,
            unsynced: Vec::new(),
        })
    }

    /// Returns whether `path` is on this disk. No process can create a symbolic link, so the text of the path decides.
    pub(crate) fn contains(&self, path: &Path) -> bool {
        path.starts_with(&self.root) && path.components().all(|part| part != Component::ParentDir)
    }

    pub(crate) fn log(&mut self, id: u64, inode: u64, change: Change) {
        self.changes_of_deleted += u64::from(self.deleted.contains_key(&inode));
        self.unsynced.push(Logged { id, inode, change });
    }

    /// Makes the changes of a file or directory durable, if they began before the ID `before`.
    pub(crate) fn sync(&mut self, inode: u64, before: u64) {
        self.unsynced.retain(|logged| logged.inode != inode || logged.id >= before);
    }

    /// Makes all changes of names durable, as a commit of the journal does.
    pub(crate) fn sync_names(&mut self) {
        self.unsynced.retain(|logged| !logged.change.is_of_name());
    }

    pub(crate) fn lose_power(&mut self, rng: &mut Rng) -> io::Result<()> {
        let unsynced = self.unsynced.drain(..).map(|logged| logged.change);
        let (names, data): (Vec<_>, Vec<_>) = unsynced.partition(Change::is_of_name);

        data.iter().rev().try_for_each(Change::undo)?;
        let survives = rng.one_in(2);
        let is_torn = rng.one_in(2);
        for change in data.iter().filter(|_| survives) {
            if rng.one_in(2) {
                change.repeat(|| !is_torn || rng.one_in(2))?;
            }
        }

        // A journal commits the changes of names in order, so the oldest ones survive. They are undone last, because a
        // removed file returns as a copy.
        let kept_names = rng.below(names.len() as u64 + 1) as usize;
        names[kept_names..].iter().rev().try_for_each(Change::undo)
    }
}

impl Change {
    const fn is_of_name(&self) -> bool {
        matches!(self, Self::Name { .. } | Self::Directory { .. })
    }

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
                previous.as_ref().map_or(Ok(()), |previous| restore(previous, name))
            }
            Self::Directory { name } => fs::remove_dir_all(name),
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
            Self::Name { .. } | Self::Directory { .. } => Ok(()),
        }
    }
}

/// Gives the name `name` to a copy of an open file. Keeping a second link to the file instead would show in its link count.
pub(crate) fn restore(file: &File, name: &Path) -> io::Result<()> {
    let mut bytes = vec![0; file.metadata()?.len() as usize];
    file.read_exact_at(&mut bytes, 0)?;
    // Writing to a file that has the name would also change its other links.
    let _ = fs::remove_file(name);
    fs::write(name, bytes)
}

/// Returns the inode of the directory that holds `path`.
pub(crate) fn parent_inode(path: &Path) -> io::Result<u64> {
    Ok(fs::metadata(path.parent().unwrap_or(path))?.ino())
}

//! Deletes a host's files from outside, as a cleanup job does. A process can still use the files that it has open.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::kernel::disk::{self, Disk};
use crate::kernel::host::Host;
use crate::kernel::world;

/// The directory that receives moved files. It belongs to no host.
const ELSEWHERE: &str = "elsewhere";

/// Files and directories that have lost their names.
#[derive(Debug)]
pub struct Deletion {
    host: Host,
    /// The former names and their open files. A directory precedes its entries.
    entries: Vec<(PathBuf, Arc<File>)>,
}

impl Deletion {
    /// Durably deletes `paths`, like `rm -r`.
    ///
    /// # Errors
    /// Fails if a path does not exist.
    pub fn remove(host: Host, paths: &[PathBuf]) -> io::Result<Self> {
        let deletion = Self::prepare(host, paths)?;
        for path in paths {
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
        }
        Ok(deletion)
    }

    /// Durably moves `path` out of the host's sight, like `mv`. Unlike deleted files, its files keep their link counts.
    ///
    /// # Errors
    /// Fails if the path does not exist.
    pub fn move_away(host: Host, path: &Path) -> io::Result<Self> {
        let deletion = Self::prepare(host, &[path.to_owned()])?;
        fs::create_dir_all(ELSEWHERE)?;
        fs::rename(path, Path::new(ELSEWHERE).join(world::with(world::World::next_id).to_string()))?;
        Ok(deletion)
    }

    fn prepare(host: Host, paths: &[PathBuf]) -> io::Result<Self> {
        let mut deletion = Self { host, entries: Vec::new() };
        deletion.with_disk(Disk::sync_names);
        for path in paths {
            assert!(deletion.with_disk(|disk| disk.contains(path)), "a deletion should stay on its host's disk");
            deletion.keep(path)?;
        }
        Ok(deletion)
    }

    /// Opens `path` and everything below it.
    fn keep(&mut self, path: &Path) -> io::Result<()> {
        let file = Arc::new(File::open(path)?);
        let metadata = file.metadata()?;
        self.with_disk(|disk| disk.deleted.insert(metadata.ino(), Arc::clone(&file)));
        self.entries.push((path.to_owned(), file));
        if metadata.is_dir() {
            for entry in fs::read_dir(path)? {
                self.keep(&entry?.path())?;
            }
        }
        Ok(())
    }

    fn with_disk<T>(&self, work: impl FnOnce(&mut Disk) -> T) -> T {
        world::with(|world| work(&mut world.hosts[self.host.0].disk))
    }

    /// Returns how often the host's processes have changed a file or directory after its deletion from outside.
    #[must_use]
    pub fn late_changes(&self) -> u64 {
        self.with_disk(|disk| disk.changes_of_deleted)
    }

    /// Durably puts copies of the deleted files under their names, including all writes since the deletion.
    ///
    /// # Errors
    /// Fails if the run's directory is not writable.
    pub fn undo(&self) -> io::Result<()> {
        self.with_disk(Disk::sync_names);
        for (path, file) in &self.entries {
            if file.metadata()?.is_dir() { fs::create_dir_all(path) } else { disk::restore(file, path) }?;
        }
        Ok(())
    }
}

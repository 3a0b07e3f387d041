//! The functions and types of `std::fs`, confined to the disk of the running process's host.
//!
//! Reading any other path finds nothing, and writing one ends the run.

use std::fs::{self as real, Metadata, Permissions, TryLockError};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt as _, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use crate::kernel::disk::{self, Change, Shortage};
use crate::kernel::process::Pid;
use crate::kernel::{thread, world};

/// The unit in which files get space. This is the smallest size that ext4 uses, so that many writes cross its boundary.
pub(crate) const BLOCK_BYTES: u64 = 1024;

/// Returns `path` if the running process may read it.
fn readable(path: &impl AsRef<Path>) -> io::Result<&Path> {
    let path = path.as_ref();
    let is_visible = world::with(|world| world.here().disk.contains(path)) || path == Path::new(".");
    if is_visible { Ok(path) } else { Err(io::Error::from_raw_os_error(libc::ENOENT)) }
}

/// Returns `path`, and ends the run unless the running process may change it.
pub(crate) fn writable(path: &impl AsRef<Path>) -> &Path {
    let path = path.as_ref();
    if !world::with(|world| world.here().disk.contains(path)) {
        world::unsimulated(&format!("a write to {}, outside of the host's directory", path.display()));
    }
    path
}

/// Returns what the disk of the running process has run out of.
pub(crate) fn shortage() -> Shortage {
    world::with(|world| world.here().disk.shortage)
}

fn no_space() -> io::Error {
    io::Error::from_raw_os_error(libc::ENOSPC)
}

/// Fails if no file can be created at `path` for lack of inodes. As on Linux, a missing directory takes precedence.
fn check_inodes(path: &Path) -> io::Result<()> {
    disk::parent_inode(path)?;
    if shortage().inodes { Err(no_space()) } else { Ok(()) }
}

/// Returns the length up to which a file of `length` bytes can grow.
fn max_length(length: u64) -> u64 {
    if shortage().blocks { length.next_multiple_of(BLOCK_BYTES) } else { u64::MAX }
}

fn log(inode: u64, change: Change) {
    world::with(|world| {
        let id = world.next_id();
        world.here().disk.log(id, inode, change);
    });
}

/// Calls `change`, which gives the name `name` to another file or to none, and logs the change.
fn change_name<T>(name: &Path, from: Option<&Path>, change: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let previous = real::File::open(name).ok();
    let result = change()?;
    log(disk::parent_inode(name)?, Change::Name { name: name.to_owned(), from: from.map(Path::to_owned), previous });
    Ok(result)
}

#[expect(missing_docs, reason = "the functions are those of `std::fs`")]
pub(crate) mod functions {
    use super::*;

    pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
        if path.as_ref() == Path::new("/proc/meminfo") {
            let mib = world::with(|world| world.here().hardware.memory_mib);
            return Ok(format!("MemTotal: {} kB\n", mib << 10).into_bytes());
        }
        real::read(readable(&path)?)
    }

    pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
        String::from_utf8(read(path)?).map_err(|_| io::ErrorKind::InvalidData.into())
    }

    /// Lists a directory in the order of the names, because the real order depends on the file system.
    pub fn read_dir(path: impl AsRef<Path>) -> io::Result<impl Iterator<Item = io::Result<real::DirEntry>>> {
        let mut entries = real::read_dir(readable(&path)?)?.collect::<io::Result<Vec<_>>>()?;
        entries.sort_by_key(real::DirEntry::file_name);
        Ok(entries.into_iter().map(Ok))
    }

    pub fn read_link(path: impl AsRef<Path>) -> io::Result<PathBuf> {
        real::read_link(readable(&path)?)
    }

    /// Returns the path itself, because the real directory of the run must not reach the trace.
    pub fn canonicalize(path: impl AsRef<Path>) -> io::Result<PathBuf> {
        metadata(&path).map(|_| path.as_ref().components().collect())
    }

    pub fn metadata(path: impl AsRef<Path>) -> io::Result<Metadata> {
        real::metadata(readable(&path)?)
    }

    pub fn symlink_metadata(path: impl AsRef<Path>) -> io::Result<Metadata> {
        real::symlink_metadata(readable(&path)?)
    }

    pub fn write(path: impl AsRef<Path>, bytes: impl AsRef<[u8]>) -> io::Result<()> {
        File::create(path)?.write_all(bytes.as_ref())
    }

    pub fn create_dir(path: impl AsRef<Path>) -> io::Result<()> {
        DirBuilder::new().create(path)
    }

    pub fn create_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
        DirBuilder::new().recursive(true).create(path)
    }

    pub fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
        change_name(writable(&to), Some(writable(&from)), || real::rename(&from, &to))
    }

    pub fn hard_link(original: impl AsRef<Path>, link: impl AsRef<Path>) -> io::Result<()> {
        change_name(writable(&link), None, || real::hard_link(writable(&original), &link))
    }

    pub fn remove_file(path: impl AsRef<Path>) -> io::Result<()> {
        change_name(writable(&path), None, || real::remove_file(&path))
    }

    pub fn remove_dir(_: impl AsRef<Path>) -> io::Result<()> {
        crate::kernel::world::unsimulated("std::fs::remove_dir")
    }

    pub fn set_permissions(path: impl AsRef<Path>, permissions: Permissions) -> io::Result<()> {
        real::set_permissions(writable(&path), permissions)
    }
}

/// The options of a new directory, which becomes durable with a sync of its parent.
#[derive(Debug)]
pub struct DirBuilder {
    one_level: real::DirBuilder,
    is_recursive: bool,
}

#[expect(missing_docs, clippy::new_without_default, reason = "the methods are those of the original")]
impl DirBuilder {
    pub fn new() -> Self {
        Self { one_level: real::DirBuilder::new(), is_recursive: false }
    }

    pub fn recursive(&mut self, is_recursive: bool) -> &mut Self {
        self.is_recursive = is_recursive;
        self
    }

    pub fn create(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let path = writable(&path);
        if self.is_recursive && path.is_dir() {
            return Ok(());
        }
        if self.is_recursive
            && let Some(parent) = path.parent()
        {
            self.create(parent)?;
        }
        if !path.exists() {
            check_inodes(path)?;
            // Unlike an empty file, a directory needs a block.
            if shortage().blocks {
                return Err(no_space());
            }
        }
        self.one_level.create(path)?;
        log(disk::parent_inode(path)?, Change::Directory { name: path.to_owned() });
        Ok(())
    }
}

impl DirBuilderExt for DirBuilder {
    fn mode(&mut self, mode: u32) -> &mut Self {
        self.one_level.mode(mode);
        self
    }
}

/// The options for opening a file.
#[derive(Clone, Debug, Default)]
pub struct OpenOptions {
    reads: bool,
    writes: bool,
    appends: bool,
    truncates: bool,
    creates: bool,
    creates_new: bool,
    mode: Option<u32>,
}

macro_rules! flags {
    ($($method:ident => $field:ident),*) => {$(
        pub const fn $method(&mut self, value: bool) -> &mut Self {
            self.$field = value;
            self
        }
    )*};
}

#[expect(missing_docs, reason = "the methods are those of the original")]
impl OpenOptions {
    flags!(read => reads, write => writes, append => appends);
    flags!(truncate => truncates, create => creates, create_new => creates_new);

    pub fn new() -> Self {
        Self::default()
    }

    pub fn open(&self, path: impl AsRef<Path>) -> io::Result<File> {
        let path = if self.writes || self.appends { writable(&path) } else { readable(&path)? };
        let descriptor = world::with(world::World::next_descriptor)?;
        let mut options = real::OpenOptions::new();
        options.read(self.reads).write(self.writes).append(self.appends);
        options.create(self.creates).create_new(self.creates_new).mode(self.mode.unwrap_or(0o666));

        let is_new = (self.creates || self.creates_new) && !path.exists();
        if is_new {
            check_inodes(path)?;
        }
        let opened = if is_new { change_name(path, None, || options.open(path)) } else { options.open(path) }?;
        let file = File::register(descriptor, opened, self.appends);
        if self.truncates {
            file.set_len(0)?;
        }
        Ok(file)
    }
}

impl OpenOptionsExt for OpenOptions {
    fn mode(&mut self, mode: u32) -> &mut Self {
        self.mode = Some(mode);
        self
    }

    fn custom_flags(&mut self, _: i32) -> &mut Self {
        world::unsimulated("std::fs::OpenOptions::custom_flags")
    }
}

/// An open file. Its process owns the real file, so that a kill closes it.
#[derive(Debug)]
pub struct File {
    pid: Pid,
    descriptor: u64,
    appends: bool,
    /// A handle for undoing changes. It has no lock and no offset in common with the process's handle.
    for_undo: OnceLock<Arc<real::File>>,
}

#[expect(missing_docs, reason = "the methods are those of the original")]
impl File {
    pub fn options() -> OpenOptions {
        OpenOptions::new()
    }

    pub fn open(path: impl AsRef<Path>) -> io::Result<Self> {
        Self::options().read(true).open(path)
    }

    pub fn create(path: impl AsRef<Path>) -> io::Result<Self> {
        Self::options().write(true).create(true).truncate(true).open(path)
    }

    pub fn create_new(path: impl AsRef<Path>) -> io::Result<Self> {
        Self::options().read(true).write(true).create_new(true).open(path)
    }

    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(Self::register(world::with(world::World::next_descriptor)?, self.real().try_clone()?, self.appends))
    }

    pub fn metadata(&self) -> io::Result<Metadata> {
        self.real().metadata()
    }

    pub fn try_lock(&self) -> Result<(), TryLockError> {
        self.real().try_lock()
    }

    pub fn try_lock_shared(&self) -> Result<(), TryLockError> {
        self.real().try_lock_shared()
    }

    pub fn unlock(&self) -> io::Result<()> {
        self.real().unlock()
    }

    pub fn set_len(&self, new_length: u64) -> io::Result<()> {
        let (file, metadata) = self.prepare_change()?;
        let old_length = metadata.len();
        if new_length > max_length(old_length) {
            return Err(no_space());
        }
        let mut cut = vec![0; old_length.saturating_sub(new_length) as usize];
        file.read_exact_at(&mut cut, new_length)?;
        self.real().set_len(new_length)?;
        world::with(|world| world.record(new_length, &[]));
        log(metadata.ino(), Change::Resize { file, old_length, new_length, cut });
        Ok(())
    }

    pub fn sync_data(&self) -> io::Result<()> {
        self.sync_all()
    }

    /// Makes the file's data durable, or the names in a directory. Syncing a file does not make its name durable.
    pub fn sync_all(&self) -> io::Result<()> {
        let inode = self.metadata()?.ino();
        let (start, duration) = world::with(|world| {
            let typical = world.here().hardware.sync_time;
            (world.next_id(), typical / 2 + world.up_to(typical))
        });
        // An async task would hold up only one of tokio's workers.
        if thread::may_block() {
            thread::sleep(duration);
        }
        world::with(|world| world.here().disk.sync(inode, start));
        Ok(())
    }
}

impl File {
    fn register(descriptor: u64, file: real::File, appends: bool) -> Self {
        world::with(|world| world.process().files.insert(descriptor, Arc::new(file)));
        Self { pid: world::pid(), descriptor, appends, for_undo: OnceLock::new() }
    }

    /// Creates a file without a name in `directory`.
    pub(crate) fn unnamed(directory: &Path) -> io::Result<Self> {
        let descriptor = world::with(world::World::next_descriptor)?;
        let path = writable(&directory).join(format!(".unnamed-{descriptor}"));
        check_inodes(&path)?;
        let file = real::File::options().read(true).write(true).create_new(true).open(&path)?;
        real::remove_file(path)?;
        Ok(Self::register(descriptor, file, false))
    }

    pub(crate) fn real(&self) -> Arc<real::File> {
        world::with(|world| Arc::clone(&world.processes[self.pid.0].files[&self.descriptor]))
    }

    /// Returns the handle for undoing a change, and the file's metadata.
    fn prepare_change(&self) -> io::Result<(Arc<real::File>, Metadata)> {
        let metadata = self.metadata()?;
        if self.for_undo.get().is_none() {
            let path = format!("/proc/self/fd/{}", self.real().as_raw_fd());
            let _ = self.for_undo.set(Arc::new(real::File::options().read(true).write(true).open(path)?));
        }
        Ok((Arc::clone(self.for_undo.get().expect("the handle has been opened")), metadata))
    }
}

impl From<OwnedFd> for File {
    fn from(_: OwnedFd) -> Self {
        world::unsimulated("std::fs::File::from with an inherited descriptor")
    }
}

impl Drop for File {
    fn drop(&mut self) {
        world::with(|world| world.processes[self.pid.0].files.remove(&self.descriptor));
    }
}

impl FileExt for File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let length = world::with(|world| world.transfer_length(buffer.len()));
        self.real().read_at(&mut buffer[..length], offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        // Linux ends a short write to a file at a page boundary, so a sector stays atomic.
        const PAGE_BYTES: u64 = 4096;
        let short = world::with(|world| world.transfer_length(bytes.len())) as u64;
        let end = (offset + short).next_multiple_of(PAGE_BYTES).min(offset + bytes.len() as u64);

        // On a full disk, a write ends with the file's last block, and only the next write fails.
        let (file, metadata) = self.prepare_change()?;
        let old_length = metadata.len();
        let end = end.min(max_length(old_length));
        if bytes.is_empty() {
            return Ok(0);
        } else if end <= offset {
            return Err(no_space());
        }

        let new = bytes[..(end - offset) as usize].to_vec();
        let mut old = vec![0; end.min(old_length).saturating_sub(offset) as usize];
        file.read_exact_at(&mut old, offset)?;
        self.real().write_all_at(&new, offset)?;
        world::with(|world| world.record(offset, &new));
        log(metadata.ino(), Change::Write { file, offset, old, old_length, new });
        Ok((end - offset) as usize)
    }
}

impl Read for &File {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = world::with(|world| world.transfer_length(buffer.len()));
        self.real().read(&mut buffer[..length])
    }
}

impl Write for &File {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let offset = if self.appends { self.metadata()?.len() } else { self.stream_position()? };
        let length = self.write_at(bytes, offset)?;
        self.seek(SeekFrom::Start(offset + length as u64))?;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for &File {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.real().seek(to)
    }
}

impl Read for File {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&*self).read(buffer)
    }
}

impl Write for File {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (&*self).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for File {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        (&*self).seek(to)
    }
}

//! A simulated disk that can lose unsynced data. An agent's writes are queued and become durable in groups. When the
//! power fails, a random part of the unsynced changes survives:
//!
//! - Sectors are written in any order. A later write in an unsynced group may survive without an earlier one, and any
//!   subset of a write's sectors may survive.
//! - A sector is written atomically, with the page cache's content at that time, so it reflects some prefix of its
//!   changes.
//! - A file's length and its directory entry are written at any time up to the sync. A file that was never synced may
//!   disappear, and a removed file may reappear.
//! - A renamed file is complete. It has its new name, or its old name if the power fails before the directory is
//!   synced. In the latter case, the replaced file reappears.
//!
//! If only the process dies, the page cache survives with everything that the process had passed to the operating
//! system.
//!
//! A disk may also *lie*, which means that it acknowledges syncs without performing them. A power loss then preserves
//! only the data that the disk happened to write anyway. A renamed file may have its new name but lack its content.
//!
//! File tasks have a separate queue. They run one at a time, concurrently with the log writes. If the agent waives
//! a task's syncs, a power loss may leave each of its files missing, torn, or with any version since its last sync.

mod damage;
mod file;
mod jobs;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use lictor_core::id::WriteSeq;
use lictor_core::io::{FileName, FileOp, Job, Write};
use lictor_core::rng::Rng;

pub(crate) use damage::{BitFlip, Damage, LostFile, ZeroedEnd};
use file::{Change, File};
pub(crate) use file::{SECTOR, Survival};

/// Size of a log segment's header.
pub(crate) const SEGMENT_HEADER_BYTES: u64 = 32;

/// A host's simulated disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    files: BTreeMap<FileName, File>,
    /// Writes that are waiting for the disk thread.
    queue: VecDeque<Write>,
    /// The group of writes that the disk thread is currently writing and syncing.
    active: Vec<Write>,
    /// The queued file tasks. The first is in progress if `is_at_job` is set.
    jobs: VecDeque<Job>,
    is_at_job: bool,
    /// The file of each unsynced operation since the operating system last wrote back its cache.
    dirty: Vec<FileName>,
    /// Renames that a power loss may undo, in order.
    renames: Vec<Renamed>,
    /// Capacity in bytes, if it is limited.
    capacity: Option<u64>,
    /// Whether the disk behaves like a copy-on-write file system. When such a disk is full, even writes to preallocated
    /// space fail.
    pub(crate) copies_on_write: bool,
    /// Whether the current group of writes is waiting for free space.
    pub(crate) is_blocked: bool,
    /// Whether each write is synced separately, so that a backlog can build up.
    pub(crate) syncs_each_write: bool,
    /// Whether the disk acknowledges syncs without performing them.
    lies: bool,
    /// Whether the next sync fails.
    fails: bool,
}

/// Rename that is not durable yet.
#[derive(Clone, Debug)]
struct Renamed {
    /// The old name, or `None` for the draft of an unsynced task, which is lost with its rename.
    from: Option<FileName>,
    to: FileName,
    /// The file that the rename replaced.
    displaced: Option<File>,
}

/// Reason why a group of writes failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteError {
    /// The disk is full, and no space was reserved for the write. The current group of writes stays pending.
    NoRoom,
    /// The sync failed. Any part of the unsynced changes may be lost.
    Sync,
}

impl Disk {
    /// Submits a write to the disk thread. Returns true if the thread was idle, in which case the caller must call
    /// [`Self::begin`].
    pub(crate) fn submit(&mut self, write: Write) -> bool {
        self.queue.push_back(write);
        self.active.is_empty() && self.queue.len() == 1
    }

    /// Starts writing all queued writes as one group. Returns the group's size in bytes, or `None` if the queue is
    /// empty.
    pub(crate) fn begin(&mut self) -> Option<usize> {
        debug_assert!(self.active.is_empty(), "the disk thread should process one group of writes at a time");
        let count = if self.syncs_each_write { self.queue.len().min(1) } else { self.queue.len() };
        self.active.extend(self.queue.drain(..count));
        (!self.active.is_empty()).then(|| self.bytes_in_flight() as usize)
    }

    /// Returns the size of the current group of writes.
    pub(crate) fn bytes_in_flight(&self) -> u64 {
        let bytes = |op: &FileOp| if let FileOp::Write { bytes, .. } = op { bytes.len() as u64 } else { 0 };
        self.active.iter().flat_map(|write| &write.ops).map(bytes).sum()
    }

    /// Writes and syncs the current group. Returns the sequence number of its last write.
    pub(crate) fn complete(&mut self) -> Result<Option<WriteSeq>, WriteError> {
        if !self.has_room_for_group() {
            return Err(WriteError::NoRoom);
        }
        let group = std::mem::take(&mut self.active);
        for write in &group {
            for op in &write.ops {
                self.apply(op);
            }
        }
        if !group.is_empty() && std::mem::take(&mut self.fails) {
            return Err(WriteError::Sync);
        }
        for op in group.iter().flat_map(|write| &write.ops) {
            self.sync(op);
        }
        Ok(group.last().map(|write| write.seq))
    }

    fn has_room_for_group(&self) -> bool {
        let Some(capacity) = self.capacity.filter(|_| !self.active.is_empty()) else { return true };
        let mut growth = BTreeMap::new();
        for op in self.active.iter().flat_map(|write| &write.ops) {
            if let FileOp::Write { file, offset, bytes } = op {
                let length = self.files.get(file).map_or(0, File::length);
                let most: &mut u64 = growth.entry(file).or_default();
                *most = (offset + bytes.len() as u64).saturating_sub(length).max(*most);
            }
        }
        let growth: u64 = growth.values().sum();
        !self.copies_on_write && (growth == 0 || self.used() + growth <= capacity)
    }

    /// Reserves space for a file, and returns whether the reservation succeeded. A file that is already long enough
    /// needs no more space.
    pub(crate) fn reserve(&mut self, name: &FileName, size: u64) -> bool {
        let length = self.files.get(name).map_or(0, File::length);
        let used = self.used();
        if self.capacity.is_some_and(|capacity| used + size.saturating_sub(length) > capacity) {
            return false;
        }
        self.files.entry(name.clone()).or_default().change(Change::Extend { size });
        true
    }

    /// Limits the free space to `spare` bytes. `None` removes the limit.
    pub(crate) fn limit(&mut self, spare: Option<u64>) {
        self.copies_on_write = false;
        self.capacity = spare.map(|spare| self.used() + spare);
    }

    /// Returns the free space in bytes, if it is limited.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        self.capacity.map(|capacity| capacity.saturating_sub(self.used()))
    }

    /// Returns whether the free space is limited.
    pub(crate) const fn is_limited(&self) -> bool {
        self.capacity.is_some()
    }

    /// Ends all disk faults: removes the capacity limit and makes all acknowledged writes durable.
    pub(crate) fn heal(&mut self) {
        self.limit(None);
        self.fails = false;
        self.stop_lying();
    }

    /// Makes the next sync fail.
    pub(crate) fn fail_next_sync(&mut self) {
        self.fails = true;
    }

    /// Returns whether the next sync fails.
    pub(crate) const fn will_fail(&self) -> bool {
        self.fails
    }

    /// Makes the disk acknowledge syncs without performing them.
    pub(crate) fn lie(&mut self) {
        self.lies = true;
    }

    /// Returns whether the disk acknowledges syncs without performing them.
    pub(crate) fn is_lying(&self) -> bool {
        self.lies
    }

    /// Stops faking syncs, and makes all acknowledged writes durable.
    pub(crate) fn stop_lying(&mut self) {
        if std::mem::take(&mut self.lies) {
            self.renames.clear();
            self.files.retain(|_, file| file.sync());
        }
    }

    /// Simulates a process crash. Queued writes are lost. The batch of writes in progress may be cut short, so that
    /// only its first operations reach the page cache.
    pub(crate) fn crash_process(&mut self, rng: &mut Rng) {
        self.abort_jobs(rng);
        self.queue.clear();
        let ops: Vec<FileOp> = std::mem::take(&mut self.active).into_iter().flat_map(|write| write.ops).collect();
        if std::mem::take(&mut self.is_blocked) || ops.is_empty() {
            return;
        }
        // Usually all changes reach the page cache, because writing is fast and syncing is slow.
        let handed_over = if rng.one_in(3) { rng.below(ops.len() as u64 + 1) as usize } else { ops.len() };
        for op in &ops[..handed_over] {
            self.apply(op);
        }
    }

    /// Simulates a power loss. Only some of the unsynced changes survive.
    pub(crate) fn lose_power(&mut self, rng: &mut Rng) {
        self.crash_process(rng);
        let survival = Survival::draw(rng);
        self.undo_renames(survival, rng);
        self.files.retain(|_, file| file.survive(survival, rng));
        self.lies = false;
    }

    /// Returns a copy of the disk that contains only the synced data. This is the worst possible outcome of a power
    /// loss at this moment.
    pub(crate) fn durable(&self) -> Self {
        let mut left = Self { files: self.files.clone(), renames: self.renames.clone(), ..Self::default() };
        let mut rng = Rng::seeded(0);
        left.undo_renames(Survival::Nothing, &mut rng);
        left.files.retain(|_, file| file.survive(Survival::Nothing, &mut rng));
        left
    }

    /// Returns a disk with only the files in `folder`, including their unsynced changes.
    pub(crate) fn copy_folder(&self, folder: &str) -> Self {
        let files = self.files.iter().filter(|(name, _)| name.starts_with(folder));
        Self {
            files: files.map(|(name, file)| (name.clone(), file.clone())).collect(),
            renames: self.renames.iter().filter(|renamed| renamed.to.starts_with(folder)).cloned().collect(),
            ..Self::default()
        }
    }

    /// Makes the creation, renaming and removal of every file durable. The contents of the files are not synced.
    pub(crate) fn sync_directories(&mut self) {
        if !self.lies {
            self.renames.clear();
            self.files.retain(|_, file| file.sync_entry());
        }
    }

    /// Applies the repair operations from log recovery. Renames are synced immediately, and the other operations are
    /// left unsynced.
    pub(crate) fn repair(&mut self, repairs: &[FileOp]) {
        for op in repairs {
            self.apply(op);
            if matches!(op, FileOp::Rename { .. }) {
                self.sync(op);
            }
        }
    }

    /// Makes the repairs from log recovery durable, and nothing else. Other unsynced data may still be lost, even if
    /// recovery relied on that data.
    pub(crate) fn sync_repairs(&mut self, repairs: &[FileOp]) {
        for op in repairs {
            self.sync(op);
        }
    }

    /// Replaces the disk with an empty one.
    pub(crate) fn wipe(&mut self) {
        *self = Self { capacity: self.capacity, ..Self::default() };
    }

    /// Returns the names of all files, as a directory listing would show them.
    pub(crate) fn list(&self) -> Vec<FileName> {
        self.files.iter().filter(|(_, file)| !file.is_removed()).map(|(name, _)| name.clone()).collect()
    }

    /// Returns a file's content as a process would read it, including unsynced changes.
    pub(crate) fn contents(&mut self, name: &str) -> Option<Bytes> {
        self.files.get_mut(name).filter(|file| !file.is_removed()).map(File::read)
    }

    /// Returns whether a log write or a file task is in progress.
    pub(crate) fn is_busy(&self) -> bool {
        !self.active.is_empty() || self.is_at_job
    }

    /// Returns the total length of the files.
    pub(crate) fn used(&self) -> u64 {
        self.files.values().filter(|file| !file.is_removed()).map(File::length).sum()
    }

    fn apply(&mut self, op: &FileOp) {
        match op {
            FileOp::Write { file, offset, bytes } => {
                let change = Change::Write { offset: *offset, bytes: bytes.clone() };
                self.files.entry(file.clone()).or_default().change(change);
            }
            FileOp::Truncate { file, size } => {
                self.files.entry(file.clone()).or_default().change(Change::Truncate { size: *size });
            }
            FileOp::Remove { file } => {
                if let Some(file) = self.files.get_mut(file) {
                    file.remove();
                }
            }
            FileOp::Rename { file, to } => self.rename(file, to),
        }
    }

    fn rename(&mut self, from: &FileName, to: &FileName) {
        let moved = self.files.remove(from).filter(|file| !file.is_removed());
        let mut moved = moved.unwrap_or_else(|| panic!("cannot rename {from}: the file does not exist"));
        // A rename first makes the file's content durable.
        if !self.lies {
            moved.sync();
        }
        let displaced = self.files.insert(to.clone(), moved);
        self.renames.push(Renamed { from: Some(from.clone()), to: to.clone(), displaced });
    }

    /// Renames a file without syncing its content, so that the new name may survive a power loss without the content.
    fn rename_unsynced(&mut self, from: &FileName, to: &FileName) {
        let mut moved = self.files.remove(from).unwrap_or_else(|| panic!("cannot rename {from}: it does not exist"));
        // A rename replaces a directory entry atomically, so a durable name does not disappear.
        if self.files.get(to).is_some_and(File::has_durable_entry) {
            moved.sync_entry();
        }
        let displaced = self.files.insert(to.clone(), moved);
        self.renames.push(Renamed { from: None, to: to.clone(), displaced });
    }

    /// Decides which unsynced renames a power loss undoes, and reverts them.
    fn undo_renames(&mut self, survival: Survival, rng: &mut Rng) {
        for Renamed { from, to, displaced } in std::mem::take(&mut self.renames).into_iter().rev() {
            let undone = match survival {
                Survival::Nothing => true,
                Survival::Everything => false,
                Survival::Prefix | Survival::Sectors => rng.one_in(2),
            };
            // If the old name has been reused or the file has been renamed again, this rename must have taken effect.
            if undone
                && from.as_ref().is_none_or(|from| !self.files.contains_key(from))
                && let Some(moved) = self.files.remove(&to)
            {
                self.files.extend(from.map(|from| (from, moved)));
                if let Some(displaced) = displaced {
                    self.files.insert(to, displaced);
                }
            }
        }
    }

    /// Makes the changes of an operation durable.
    fn sync(&mut self, op: &FileOp) {
        if self.lies {
            return;
        }
        let name = match op {
            FileOp::Rename { file, to } => {
                self.renames.retain(|renamed| renamed.from.as_ref() != Some(file) || renamed.to != *to);
                to
            }
            op => op.file(),
        };
        self.sync_file(name);
    }

    /// Makes the current version of a file durable, or its removal.
    fn sync_file(&mut self, name: &FileName) {
        self.renames.retain(|renamed| renamed.from.is_some() || renamed.to != *name);
        if let Some(file) = self.files.get_mut(name)
            && !file.sync()
        {
            self.files.remove(name);
        }
    }
}

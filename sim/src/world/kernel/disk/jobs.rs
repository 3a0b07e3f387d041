//! Runs file tasks on the simulated disk, one at a time. A file task is any disk operation other than a write to the
//! raft log.

use bytes::Bytes;
use lictor_core::id::JobId;
use lictor_core::io::{FileOp, Job, JobOutcome};
use lictor_core::rng::Rng;
use lictor_core::state_file::FOLDER;

use super::Disk;
use super::file::{Change, File, SECTOR};

/// The number of unsynced operations after which the operating system writes back its cache.
const WRITEBACK_OPS: usize = 256;

impl Disk {
    /// Returns whether a file task is queued or running.
    pub(crate) fn has_jobs(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// Returns the file task that is running.
    pub(crate) fn current_job(&self) -> Option<&Job> {
        self.jobs.front()
    }

    /// Queues a file task. Returns true if no other task is queued or running, in which case the caller must call
    /// [`Self::begin_job`].
    pub(crate) fn submit_job(&mut self, job: Job) -> bool {
        self.jobs.push_back(job);
        !self.is_at_job && self.jobs.len() == 1
    }

    /// Starts the next file task. Returns its size in bytes, or `None` if the queue is empty.
    pub(crate) fn begin_job(&mut self) -> Option<usize> {
        debug_assert!(!self.is_at_job, "only one file task should run at a time");
        let job = self.jobs.front()?;
        self.is_at_job = true;
        Some(job.ops.iter().map(|op| if let FileOp::Write { bytes, .. } = op { bytes.len() } else { 0 }).sum())
    }

    /// Completes the current file task. Its changes are durable unless the disk was full or its syncs were waived.
    pub(crate) fn complete_job(&mut self) -> Option<(JobId, JobOutcome)> {
        let job = self.jobs.pop_front()?;
        self.is_at_job = false;
        let is_synced = job.is_synced;
        if !self.apply_in_order(&job.ops, is_synced) {
            return Some((job.id, JobOutcome::NoRoom));
        }

        for op in &job.ops {
            match op {
                _ if is_synced => self.sync(op),
                FileOp::Rename { to, .. } => self.dirty.push(to.clone()),
                _ => self.dirty.push(op.file().clone()),
            }
        }
        if self.dirty.len() >= WRITEBACK_OPS && !self.lies {
            for file in std::mem::take(&mut self.dirty) {
                self.sync_file(&file);
            }
        }
        Some((job.id, JobOutcome::Done))
    }

    /// Fails the current file task if it matches `predicate`, without applying any of its changes. This simulates a
    /// disk that is briefly full.
    pub(crate) fn refuse_job_if(&mut self, predicate: impl FnOnce(&Job) -> bool) -> Option<(JobId, JobOutcome)> {
        let job = self.jobs.pop_front_if(|job| predicate(job))?;
        self.is_at_job = false;
        Some((job.id, JobOutcome::NoRoom))
    }

    /// Simulates a process crash. Applies a random prefix of the current task's operations, possibly ending in a
    /// partial write, and drops all queued tasks.
    pub(super) fn abort_jobs(&mut self, rng: &mut Rng) {
        let job = self.jobs.pop_front().filter(|_| self.is_at_job);
        self.is_at_job = false;
        self.jobs.clear();
        let Some(job) = job else { return };
        let made = rng.below(job.ops.len() as u64 + 1) as usize;
        if !self.apply_in_order(&job.ops[..made], job.is_synced) {
            return;
        }
        if let Some(FileOp::Write { file, offset, bytes }) = job.ops.get(made) {
            let part = rng.below(bytes.len() as u64 + 1);
            // The operating system copies each sector atomically, so a partial write ends at a sector boundary.
            let part = if part < bytes.len() as u64 {
                ((offset + part) / SECTOR * SECTOR).saturating_sub(*offset)
            } else {
                part
            };
            let part = bytes.slice(..part as usize);
            self.apply_if_space(&FileOp::Write { file: file.clone(), offset: *offset, bytes: part }, job.is_synced);
        }
    }

    /// Applies the operations of a file task. Returns false if the disk is full.
    ///
    /// As in the production driver, a synced rename or removal of a state file is durable before the next operation begins.
    pub(crate) fn apply_in_order(&mut self, ops: &[FileOp], is_synced: bool) -> bool {
        let mut unsynced_entry = None;
        for op in ops {
            if let Some(previous) = unsynced_entry {
                self.sync(previous);
            }
            if !self.apply_if_space(op, is_synced) {
                return false;
            }

            let changes_entry = matches!(op, FileOp::Rename { .. } | FileOp::Remove { .. });
            unsynced_entry = (is_synced && changes_entry && op.file().starts_with(FOLDER)).then_some(op);
        }
        true
    }

    /// Applies as much of an operation as fits on the disk. Returns false if the disk is full.
    fn apply_if_space(&mut self, op: &FileOp, is_synced: bool) -> bool {
        if let (FileOp::Write { file, offset, bytes }, Some(capacity)) = (op, self.capacity) {
            let length = self.files.get(file).filter(|file| !file.is_removed()).map_or(0, File::length);
            let end = length.max(offset + bytes.len() as u64);
            let lacking = (self.used() + end - length).saturating_sub(capacity).min(bytes.len() as u64);
            if lacking > 0 {
                let part: Bytes = bytes.slice(..bytes.len() - lacking as usize);
                if !part.is_empty() {
                    let change = Change::Write { offset: *offset, bytes: part };
                    self.files.entry(file.clone()).or_default().change(change);
                }
                return false;
            }
        }
        match op {
            FileOp::Rename { file, to } if !is_synced => self.rename_unsynced(file, to),
            _ => self.apply(op),
        }
        true
    }
}

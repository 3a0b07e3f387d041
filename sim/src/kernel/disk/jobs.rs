//! File tasks: changes beside the log's writes, one task after the other.

use bytes::Bytes;
use lictor_core::id::JobId;
use lictor_core::io::{FileOp, Job, JobOutcome};
use lictor_core::rng::Rng;

use super::Disk;
use super::file::{Change, File, SECTOR};

impl Disk {
    /// Submits a file task. Returns true if none was in progress: then [`Self::begin_job`] is due.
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

    /// Completes the file task. It is durable, unless the disk was full.
    pub(crate) fn complete_job(&mut self) -> Option<(JobId, JobOutcome)> {
        let job = self.jobs.pop_front()?;
        self.is_at_job = false;
        for op in &job.ops {
            if !self.apply_if_room(op) {
                return Some((job.id, JobOutcome::NoRoom));
            }
        }
        for op in &job.ops {
            self.sync(op);
        }
        Some((job.id, JobOutcome::Done))
    }

    /// Ends the file task without an effect if it is such a one, as on a disk that is full for a moment.
    pub(crate) fn refuse_job_if(&mut self, is_such: impl FnOnce(&Job) -> bool) -> Option<(JobId, JobOutcome)> {
        let job = self.jobs.pop_front_if(|job| is_such(job))?;
        self.is_at_job = false;
        Some((job.id, JobOutcome::NoRoom))
    }

    /// Simulates the death of the process. Of the task in progress, some changes had been made, the last of them in
    /// part.
    pub(super) fn break_off_jobs(&mut self, rng: &mut Rng) {
        let job = self.jobs.pop_front().filter(|_| self.is_at_job);
        self.is_at_job = false;
        self.jobs.clear();
        let Some(job) = job else { return };
        let made = rng.below(job.ops.len() as u64 + 1) as usize;
        for op in &job.ops[..made] {
            if !self.apply_if_room(op) {
                return;
            }
        }
        if let Some(FileOp::Write { file, offset, bytes }) = job.ops.get(made) {
            let part = rng.below(bytes.len() as u64 + 1);
            // The system copies what lies in one sector without a pause.
            let part = if part < bytes.len() as u64 {
                ((offset + part) / SECTOR * SECTOR).saturating_sub(*offset)
            } else {
                part
            };
            let part = bytes.slice(..part as usize);
            self.apply_if_room(&FileOp::Write { file: file.clone(), offset: *offset, bytes: part });
        }
    }

    /// Applies an operation as far as there is space. Returns false if the disk is full.
    fn apply_if_room(&mut self, op: &FileOp) -> bool {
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
        self.apply(op);
        true
    }
}

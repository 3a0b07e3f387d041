//! Schedules the hosts' disk operations: grouped log writes, space reservations and file tasks.

use lictor_core::io::{FileName, FileOp, Input, Job, JobOutcome, Write};
use lictor_core::time::Duration;

use super::directed::DiskWork;
use super::disk::WriteError;
use super::rng::RngExt as _;
use super::trace::Mark;
use super::{CheckOutcome, Event, Phase, World, log_event, log_fault};
use crate::world::event_log::Kind;
use crate::world::event_log::name;

/// The maximum duration of a disk sync. It is much shorter than the liveness phase, the period after the faults in
/// which the cluster must make progress.
const SLOWEST_SYNC: Duration = Duration::from_secs(2);

/// Delay before retrying a write that failed on a full disk.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(100);

impl World {
    pub(super) fn write(&mut self, host: usize, write: Write) {
        self.note(Mark::Write, host as u64);
        self.trace_ops(&write.ops);
        log_event!(
            self,
            Kind::Disk,
            "{} starts disk write {} (last log entry {})",
            name(host),
            write.seq,
            self.agent(host).map_or_default(|agent| agent.raft().log().last())
        );
        self.record.raft.writing(self.hosts[host].server, write.seq);
        self.hosts[host].record_write(&write);
        if self.hosts[host].disk.submit(write) {
            self.begin_sync(host);
        }
    }

    /// Starts a sync of all queued writes.
    fn begin_sync(&mut self, host: usize) {
        let target = &mut self.hosts[host];
        let Some(bytes) = target.disk.begin() else { return };
        // Model a transfer at 100 MB per second, followed by a sync.
        let transfer = Duration::from_nanos(bytes as u64 * 10);
        let sync = (target.disk_rng.micros(target.plan.sync_us) * target.disk_factor).min(SLOWEST_SYNC);
        let generation = target.generation;
        let time = self.directed_disk_time(host, DiskWork::Sync).unwrap_or(transfer + sync);
        self.after(time, Event::Synced { host, generation });
    }

    pub(super) fn on_synced(&mut self, host: usize, generation: u64) -> CheckOutcome {
        if self.hosts[host].generation != generation || self.hosts[host].agent.is_none() {
            return Ok(());
        }
        let at = self.hosts[host].paused_until;
        if at > self.now {
            // The disk may be done, but the process is paused.
            self.at(at, Event::Synced { host, generation });
            return Ok(());
        }
        self.focus(host);
        self.note(Mark::Sync, host as u64);
        match self.hosts[host].disk.complete() {
            Ok(Some(seq)) => {
                if std::mem::take(&mut self.hosts[host].disk.is_blocked) {
                    self.feed(host, Input::DiskSpace { is_available: true });
                }
                self.stats.syncs += 1;
                self.hosts[host].work.syncs += 1;
                let target = &self.hosts[host];
                // If a step emits several writes, only the last one covers the server's whole log.
                if target.shares_step_with_next(seq)
                    && !target.disk.is_lying()
                    && let Ok(recovered) = super::host::recover(&mut target.disk.durable())
                {
                    let end = recovered.log.entries.last().map_or(recovered.log.base.index, |entry| entry.index);
                    self.record.raft.limit_writes(target.server, seq, end);
                }
                self.record.raft.wrote(self.hosts[host].server, seq);
                log_event!(self, Kind::Disk, "the disk of {} has completed all writes up to write {seq}", name(host));
                let now = self.now;
                self.hosts[host].log_marks.persisted(now, seq);
                self.feed(host, Input::Persisted(seq));
            }
            Ok(None) => {}
            // As in the production driver, the write waits for space.
            Err(WriteError::NoRoom) => {
                if !std::mem::replace(&mut self.hosts[host].disk.is_blocked, true) {
                    self.stats.disk_failures += 1;
                    log_fault!(self, [host], 0, "{} cannot write: its disk is full", name(host));
                    self.feed(host, Input::DiskSpace { is_available: false });
                }
                self.after(FULL_DISK_PAUSE, Event::Synced { host, generation });
                return Ok(());
            }
            // After a failed sync, the process stops, because the state of the disk is unknown.
            Err(WriteError::Sync) => {
                self.stats.disk_failures += 1;
                log_fault!(self, [host], 0, "{} cannot sync its disk", name(host));
                return self.fail_disk(host);
            }
        }
        self.begin_sync(host);
        Ok(())
    }

    pub(super) fn reserve(&mut self, host: usize, file: FileName, size: u64) {
        self.note(Mark::Reserve, size);
        let is_out_of_space = self.is_out_of_space(host, DiskWork::Reservation);
        let target = &mut self.hosts[host];
        let granted = !is_out_of_space && target.disk.reserve(&file, size);
        let wait = target.disk_rng.micros(target.plan.sync_us);
        let generation = target.generation;
        self.stats.reservations_refused += u64::from(!granted);
        let wait = self.directed_disk_time(host, DiskWork::Reservation).unwrap_or(wait);
        self.after(wait, Event::Reserved { host, generation, file, size, granted });
    }

    pub(super) fn on_reserved(&mut self, host: usize, generation: u64, file: FileName, size: u64, granted: bool) {
        if self.hosts[host].generation == generation && self.hosts[host].agent.is_some() {
            self.note(Mark::Reserved, host as u64);
            self.feed(host, Input::Reserved { file, size, granted });
        }
    }

    pub(super) fn file_task(&mut self, host: usize, job: Job) -> CheckOutcome {
        self.note(Mark::FileTask, host as u64);
        self.trace_ops(&job.ops);
        log_event!(self, Kind::Detail, "{} starts file task {}: {}", name(host), job.id, describe(&job.ops));
        self.hosts[host].work.file_tasks += u64::from(!is_snapshot_chunk(&job));
        let is_keyring = |op: &FileOp| matches!(op, FileOp::Rename { to, .. } if to.ends_with(".keyring"));
        self.hosts[host].work.keyring_writes += u64::from(job.ops.iter().any(is_keyring));
        self.hosts[host].log_marks.begin(&job)?;
        self.hosts[host].note_snapshot_origins(&job.ops);
        self.hosts[host].note_rewrite(&job.ops);
        if self.hosts[host].disk.submit_job(job) {
            self.begin_file_task(host);
        }
        Ok(())
    }

    /// Starts the next file task.
    fn begin_file_task(&mut self, host: usize) {
        let target = &mut self.hosts[host];
        let Some(bytes) = target.disk.begin_job() else { return };
        let transfer = Duration::from_nanos(bytes as u64 * 10);
        let sync = (target.disk_rng.micros(target.plan.sync_us) * target.job_factor).min(SLOWEST_SYNC);
        let generation = target.generation;
        let time = self.directed_disk_time(host, DiskWork::FileTask).unwrap_or(transfer + sync);
        self.after(time, Event::FileTaskDone { host, generation });
    }

    pub(super) fn on_file_task_done(&mut self, host: usize, generation: u64) {
        if self.hosts[host].generation != generation || self.hosts[host].agent.is_none() {
            return;
        }
        let at = self.hosts[host].paused_until;
        if at > self.now {
            self.at(at, Event::FileTaskDone { host, generation });
            return;
        }
        self.note(Mark::FileTaskDone, host as u64);
        // Occasionally fail a single snapshot chunk. On a disk that stays full, all later chunks fail too, which would
        // hide a bug that skips one chunk.
        let may_refuse = self.plan.rare_choices && self.phase == Phase::Faults;
        let is_out_of_space = self.is_out_of_space(host, DiskWork::FileTask);
        let target = &mut self.hosts[host];
        let mut is_for_snapshot = false;
        let refused = target.disk.refuse_job_if(|job| {
            is_for_snapshot = job.ops.iter().any(|op| op.file().starts_with("raft/"));
            is_out_of_space || may_refuse && is_snapshot_chunk(job) && target.disk_rng.one_in(128)
        });
        if let Some((id, outcome)) = refused.or_else(|| target.disk.complete_job()) {
            self.stats.jobs += 1;
            if outcome == JobOutcome::NoRoom {
                self.stats.jobs_without_room += 1;
                target.refused_tasks += 1;
                target.snapshot_refused_at = is_for_snapshot.then_some(self.now).or(target.snapshot_refused_at);
            }
            log_event!(self, Kind::Detail, "{} has completed file task {id}: {outcome:?}", name(host));
            let learned = self.hosts[host].runs_at(self.now);
            self.hosts[host].log_marks.end(learned, id, outcome);
            self.feed(host, Input::JobDone { id, outcome });
        }
        self.begin_file_task(host);
    }

    fn trace_ops(&mut self, ops: &[FileOp]) {
        for op in ops {
            if let FileOp::Write { offset, bytes, .. } = op {
                self.trace.word(*offset);
                self.trace.bytes(bytes);
            }
        }
    }
}

/// Returns whether a file task writes a snapshot chunk. A snapshot can have many chunks.
fn is_snapshot_chunk(job: &Job) -> bool {
    let writes = |op: &FileOp| matches!(op, FileOp::Write { file, .. } if file.starts_with("raft/"));
    job.ops.iter().all(writes)
}

/// Describes file operations in one line.
fn describe(ops: &[FileOp]) -> String {
    let one = |op: &FileOp| match op {
        FileOp::Write { file, offset, bytes } => format!("write {} bytes at offset {offset} of {file}", bytes.len()),
        FileOp::Truncate { file, size } => format!("truncate {file} to {size} bytes"),
        FileOp::Remove { file } => format!("remove {file}"),
        FileOp::Rename { file, to } => format!("rename {file} to {to}"),
    };
    ops.iter().map(one).collect::<Vec<_>>().join(", ")
}

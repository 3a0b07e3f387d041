//! Checks that every agent updates its [log mark](lictor_core::recovery) soon after a write becomes durable. The log
//! mark is a file that records the last durable write. With the mark, an agent can detect the loss of acknowledged
//! writes, no matter which data the disk loses.
//!
//! A mark must never refer to a write that is not durable, and must never be rewritten with the same contents.

use std::collections::VecDeque;

use lictor_core::file::Integrity;
use lictor_core::id::{JobId, WriteSeq};
use lictor_core::io::{FileOp, Job, JobOutcome};
use lictor_core::recovery::LogMark;
use lictor_core::state_file;
use lictor_core::time::{Duration, Instant};

use super::damage::mark_file;
use super::{CheckOutcome, World};
use crate::world::event_log::name;
use crate::{require, violation};

/// The time limit for updating the log mark. Once a write is durable, the agent must submit a mark that covers the
/// write within this time.
const MAX_MARK_DELAY: Duration = Duration::from_millis(100);

/// How long an agent may wait before retrying, if a full disk prevented it from writing the log mark.
const FULL_DISK_GRACE: Duration = Duration::from_secs(1);

/// The record of how one agent has updated its log mark since it started. The log mark is a file that records the last
/// durable log write.
#[derive(Debug, Default)]
pub(super) struct LogMarks {
    /// The durable writes that are not yet covered by the log mark, the file that records where the log ends. Each
    /// entry includes the time when the agent learned that the write was durable.
    unmarked: VecDeque<(WriteSeq, Instant)>,
    /// Marks that are being written.
    pending: VecDeque<(JobId, LogMark)>,
    /// The last log mark that was written to disk. A log mark records how far the raft log has reached.
    on_disk: Option<LogMark>,
    /// The last durable write.
    durable: WriteSeq,
    /// The end of the grace period for updating the log mark file. Time before this instant does not count toward the
    /// update's deadline. A slow or full disk extends the period, because the previous update must finish first.
    grace_until: Instant,
}

impl LogMarks {
    /// Resets the state when the agent starts. `durable` is the last durable write.
    pub(super) fn start(&mut self, durable: WriteSeq) {
        *self = Self { durable, ..Self::default() };
    }

    /// Records that the agent has learned that a write is durable.
    pub(super) fn persisted(&mut self, now: Instant, seq: WriteSeq) {
        self.durable = seq;
        self.unmarked.push_back((seq, now));
    }

    /// Records that the agent has its files again. Writes that reached lost files were never durable, and a mark that was
    /// refused meanwhile is retried as after a full disk.
    pub(super) fn resume(&mut self, now: Instant) {
        self.unmarked.clear();
        self.grace_until = now + FULL_DISK_GRACE;
    }

    /// Records the start of a file task. If the task writes the log mark file, checks that the new contents are valid.
    pub(super) fn begin(&mut self, job: &Job) -> CheckOutcome {
        for op in &job.ops {
            let FileOp::Write { file, bytes, .. } = op else { continue };
            if file.split('.').next() != Some(&mark_file()) {
                continue;
            }
            let mark: LogMark = state_file::open(bytes).map_err(|why| {
                violation!(
                    "disk/mark-readable",
                    [],
                    "the log mark (the file that records the last durable write) is unreadable: {why}"
                )
            })?;
            let seq = mark.extent.seq;
            require!(
                seq <= self.durable,
                "disk/mark-is-durable",
                [],
                "the log mark file records write {seq} as durable, but only writes up to {} are durable",
                self.durable
            );
            require!(
                self.on_disk != Some(mark),
                "disk/mark-written-once",
                [],
                "the log mark (the file that records the last durable write) was rewritten with unchanged contents"
            );
            self.pending.push_back((job.id, mark));
        }
        Ok(())
    }

    /// Records the end of a file task. `now` is the time at which the agent learns the result. A paused agent learns
    /// the result late.
    pub(super) fn end(&mut self, now: Instant, id: JobId, outcome: JobOutcome) {
        let Some((_, marked)) = self.pending.pop_front_if(|(job, _)| *job == id) else { return };
        // Only one mark is written at a time, so writes that became durable during a slow mark write must wait for the
        // next mark.
        self.grace_until = now;
        self.on_disk = (outcome == JobOutcome::Done).then_some(marked);
        match outcome {
            JobOutcome::Done => self.unmarked.retain(|(seq, _)| *seq > marked.extent.seq),
            JobOutcome::NoRoom | JobOutcome::Vanished => self.grace_until = now + FULL_DISK_GRACE,
        }
    }

    /// Returns the oldest durable write whose log mark is overdue. A mark is overdue if the write has waited for it
    /// longer than the duration `latest`. Time before `runs_since` does not count, because the agent was not running.
    fn overdue(&self, now: Instant, runs_since: Instant, latest: Duration) -> Option<WriteSeq> {
        let since = self.grace_until.max(runs_since);
        let (seq, at) = self.unmarked.front().filter(|_| self.pending.is_empty())?;
        ((*at).max(since) + latest < now).then_some(*seq)
    }
}

impl World {
    /// Checks that a host has recorded its durable writes in its log mark file within `MAX_MARK_DELAY`. This check must
    /// also run just before the host's process stops.
    pub(super) fn check_log_mark(&self, host: usize) -> CheckOutcome {
        let target = &self.hosts[host];
        // An agent can measure time only with its own clock.
        let latest = target.clock.lasts(MAX_MARK_DELAY).max(MAX_MARK_DELAY);
        let overdue = target.log_marks.overdue(self.now, target.paused_until.max(target.stalled_until), latest);
        match overdue.filter(|_| target.agent.is_some() && target.integrity() == Integrity::Intact) {
            Some(seq) => Err(violation!(
                "disk/mark-renewed",
                [Server(target.server), Disk],
                "{} has still not recorded write {seq} in its log mark file, although the write has been durable for \
                 more than {MAX_MARK_DELAY:?}. A loss of that write would go undetected",
                name(target.server)
            )),
            None => Ok(()),
        }
    }
}

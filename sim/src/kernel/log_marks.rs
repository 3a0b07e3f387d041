//! Watches that every agent renews the [mark of its log](lictor_core::recovery) soon after its writes are durable. What it acknowledged
//! before can then not be lost without a trace, whatever its disk loses. No mark names a write that is not durable, and
//! none costs the disk a sync that tells nothing new.

use std::collections::VecDeque;

use lictor_core::id::{JobId, WriteSeq};
use lictor_core::io::{FileOp, Job, JobOutcome};
use lictor_core::recovery::LogMark;
use lictor_core::state_file;
use lictor_core::time::{Duration, Instant};

use super::damage::mark_file;
use super::{CheckOutcome, World};
use crate::event_log::name;
use crate::{require, violation};

/// Longest time after which a durable write is covered by a mark that is at least on its way to the disk.
const LATEST: Duration = Duration::from_millis(100);

/// Time that an agent may wait after a mark found no space.
const NO_ROOM: Duration = Duration::from_secs(1);

/// What one agent has done about the mark of its log since it started.
#[derive(Debug, Default)]
pub(super) struct LogMarks {
    /// Writes that it knows to be durable and that no mark covers, with the time when it learned so.
    unmarked: VecDeque<(WriteSeq, Instant)>,
    /// Marks on their way to the disk.
    pending: VecDeque<(JobId, LogMark)>,
    /// The last mark that has reached the disk.
    on_disk: Option<LogMark>,
    /// Last write that is durable.
    durable: WriteSeq,
    /// Time from which on the next mark is due: a slow or a full disk held the last one up.
    excused_until: Instant,
}

impl LogMarks {
    /// Records what was durable when the agent started.
    pub(super) fn start(&mut self, durable: WriteSeq) {
        *self = Self { durable, ..Self::default() };
    }

    /// Records that the agent learns that a write is durable.
    pub(super) fn persisted(&mut self, now: Instant, seq: WriteSeq) {
        self.durable = seq;
        self.unmarked.push_back((seq, now));
    }

    /// Records a file task, which may renew the mark.
    pub(super) fn begin(&mut self, job: &Job) -> CheckOutcome {
        for op in &job.ops {
            let FileOp::Write { file, bytes, .. } = op else { continue };
            if !file.starts_with(&mark_file()) {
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

    /// Records the end of a file task, of which the agent learns now, or once it runs again.
    pub(super) fn end(&mut self, now: Instant, id: JobId, outcome: JobOutcome) {
        let Some((_, marked)) = self.pending.pop_front_if(|(job, _)| *job == id) else { return };
        // One mark is written at a time. What became durable during a slow one gets the next.
        self.excused_until = now;
        self.on_disk = (outcome == JobOutcome::Done).then_some(marked);
        match outcome {
            JobOutcome::Done => self.unmarked.retain(|(seq, _)| *seq > marked.extent.seq),
            JobOutcome::NoRoom => self.excused_until = now + NO_ROOM,
        }
    }

    /// Returns the first write that the mark should cover, if the agent has run since this time and has `latest` for it.
    fn overdue(&self, now: Instant, runs_since: Instant, latest: Duration) -> Option<WriteSeq> {
        let since = self.excused_until.max(runs_since);
        let (seq, at) = self.unmarked.front().filter(|_| self.pending.is_empty())?;
        ((*at).max(since) + latest < now).then_some(*seq)
    }
}

impl World {
    /// Checks that the mark of a host's log is not far behind. To be called before its process stops, too.
    pub(super) fn check_log_mark(&self, host: usize) -> CheckOutcome {
        let target = &self.hosts[host];
        // An agent can only go by its own clock.
        let latest = target.clock.lasts(LATEST).max(LATEST);
        let overdue = target.log_marks.overdue(self.now, target.paused_until.max(target.stalled_until), latest);
        match overdue.filter(|_| target.agent.is_some()) {
            Some(seq) => Err(violation!(
                "disk/mark-renewed",
                [Server(target.server), Disk],
                "{} has not recorded write {seq} in its log mark file more than {LATEST:?} after the write became \
                 durable, so a loss of that write would go undetected",
                name(target.server)
            )),
            None => Ok(()),
        }
    }
}

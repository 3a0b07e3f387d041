//! A bounded queue for audit records that have not been written to the file yet. Because of the queue, requests never
//! block on the disk.

use std::collections::VecDeque;
use std::time::{Duration, SystemTime};

use lictor_core::time::Instant;
use serde_json::json;

/// The error message for rejecting a write request that the audit log cannot record.
pub const REFUSED: &str = "the write was refused, because this agent cannot write its audit log: run 'lictor status' on \
    the agent to see the cause, or use another agent";

/// The size limit of a batch in bytes. Once a batch exceeds this size, no further line is added.
const BATCH_BYTES: usize = 64 << 10;

/// The timeout for opening or writing the file. After this time, the log counts as failing.
const STALL: Duration = Duration::from_secs(5);

/// The state of the audit log, for metrics and `lictor status`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// The number of lines that were written.
    pub written: u64,
    /// The number of records that were dropped because the queue was full.
    pub lost: u64,
    /// The size of the queue in bytes.
    pub queued_bytes: usize,
    /// The reason why records currently cannot be written, if any.
    pub failure: Option<String>,
    /// The reason why the file could not be rotated before the last write, if any. Records are still appended.
    pub rotation_failure: Option<String>,
}

/// The queue of audit log lines that are not yet on disk.
#[derive(Debug)]
pub struct Backlog {
    capacity: usize,
    lines: VecDeque<String>,
    /// A summary of the dropped records that have not been reported in the audit log yet. It holds their count, and the
    /// times of the first and last drop.
    gap: Option<(u64, SystemTime, SystemTime)>,
    /// The number of lines in the write in progress, and the time at which the write started.
    writing: Option<(usize, Instant)>,
    /// The time at which the current attempt to open the file started.
    opening: Option<Instant>,
    health: Health,
}

impl Backlog {
    /// The capacity of an agent's queue in bytes.
    pub const CAPACITY: usize = 16 << 20;

    /// Creates an empty queue that holds up to `capacity` bytes.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self { capacity, lines: VecDeque::new(), gap: None, writing: None, opening: None, health: Health::default() }
    }

    /// Records that an attempt to open the file starts. An attempt that hangs counts as a failure.
    pub const fn begin_opening(&mut self, now: Instant) {
        self.opening = Some(now);
    }

    /// Handles the result of rotating the file. `failure` is the error, if any.
    pub fn handle_rotated(&mut self, failure: Option<String>) {
        self.health.rotation_failure = failure;
    }

    /// Handles the result of opening the file at startup. `failure` is the error, if any.
    pub fn handle_opened(&mut self, failure: Option<String>) {
        self.opening = None;
        self.health.failure = failure;
    }

    /// Adds a record, or counts it as lost if the queue is full.
    pub fn push(&mut self, time: SystemTime, line: String) {
        if self.health.queued_bytes + line.len() > self.capacity {
            self.health.lost += 1;
            let (count, first, _) = self.gap.unwrap_or((0, time, time));
            self.gap = Some((count + 1, first, time));
        } else {
            self.report_gap();
            self.append(line);
        }
    }

    fn append(&mut self, line: String) {
        self.health.queued_bytes += line.len();
        self.lines.push_back(line);
    }

    /// Marks the gap in the log by appending a line that states the number of dropped records.
    fn report_gap(&mut self) {
        let Some((count, first, last)) = self.gap.take() else { return };
        let [first, last] = [first, last].map(|time| humantime::format_rfc3339_micros(time).to_string());
        self.append(format!(
            "{}\n",
            json!({ "time": first, "operation": "audit.lost", "count": count, "until": last })
        ));
    }

    /// Returns the next lines to write. They stay in the queue until [`handle_written`](Self::handle_written) confirms them.
    pub fn poll_batch(&mut self, now: Instant) -> Option<String> {
        if self.lines.is_empty() {
            self.report_gap();
        }
        let (mut batch, mut count) = (String::new(), 0);
        while let Some(line) = self.lines.get(count).filter(|_| batch.len() < BATCH_BYTES) {
            batch.push_str(line);
            count += 1;
        }
        self.writing = (count > 0).then_some((count, now));
        self.writing.map(|_| batch)
    }

    /// Handles the result of writing a batch of audit records. After a failure, the whole batch is retried, so the
    /// caller must remove a partial batch from the file, or skip that part of the next batch.
    pub fn handle_written(&mut self, result: Result<(), String>) {
        let Some((count, _)) = self.writing.take() else { return };
        if result.is_ok() {
            self.health.queued_bytes -= self.lines.drain(..count).map(|line| line.len()).sum::<usize>();
            self.health.written += count as u64;
        }
        self.health.failure = result.err();
    }

    /// Returns whether all records have been written.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.gap.is_none()
    }

    /// Returns the state of the log. The log counts as failing once the queue is more than half full. The other half of
    /// the queue is reserved for requests that are already in progress.
    #[must_use]
    pub fn health(&self, now: Instant) -> Health {
        let busy_since = self.opening.or(self.writing.map(|(_, since)| since));
        let is_stalled = busy_since.is_some_and(|since| now.since(since) >= STALL);
        let is_slow = is_stalled || self.health.queued_bytes > self.capacity / 2;
        let slow = || {
            is_slow.then(|| {
                "the disk is too slow or does not respond, or the reader of the pipe has stopped reading".to_owned()
            })
        };
        Health { failure: self.health.failure.clone().or_else(slow), ..self.health.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_keeps_the_oldest_records_and_counts_the_others() {
        let (mut backlog, now) = (Backlog::new(6), Instant::ZERO);
        (0..5).for_each(|n| backlog.push(SystemTime::UNIX_EPOCH, format!("{n}\n")));
        assert_eq!(backlog.poll_batch(now).as_deref(), Some("0\n1\n2\n"));
        backlog.handle_written(Err("full".to_owned()));
        assert_eq!(
            backlog.health(now),
            Health { written: 0, lost: 2, queued_bytes: 6, failure: Some("full".into()), rotation_failure: None }
        );
        assert_eq!(backlog.poll_batch(now).as_deref(), Some("0\n1\n2\n"));
        backlog.handle_written(Ok(()));
        assert!(backlog.poll_batch(now).unwrap().contains(r#""count":2"#));
        backlog.handle_written(Ok(()));
        assert!(backlog.is_empty() && backlog.health(now).failure.is_none());
    }

    #[test]
    fn hanging_open_counts_as_a_failure() {
        let (mut backlog, now) = (Backlog::new(100), Instant::ZERO);
        backlog.begin_opening(now);
        assert!(backlog.health(now).failure.is_none() && backlog.health(now + STALL).failure.is_some());
        backlog.handle_opened(None);
        assert!(backlog.health(now + STALL).failure.is_none());
    }

    #[test]
    fn hanging_write_counts_as_a_failure() {
        let (mut backlog, now) = (Backlog::new(100), Instant::ZERO);
        backlog.push(SystemTime::UNIX_EPOCH, "a\n".to_owned());
        backlog.poll_batch(now);
        assert!(backlog.health(now).failure.is_none() && backlog.health(now + STALL).failure.is_some());
    }
}

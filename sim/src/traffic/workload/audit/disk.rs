//! Writes an agent's audit backlog to an unreliable disk, and checks that the file accounts for every record.

use std::collections::VecDeque;
use std::time::UNIX_EPOCH;

use lictor_api::audit::Backlog;
use lictor_core::time::{Duration, Instant};
use serde_json::Value;

use crate::check::CheckOutcome;
use crate::require;

/// How long a write may take before the audit log counts as failing.
const STALL: Duration = Duration::from_secs(5);

/// An agent's audit backlog, with a model of the records that are still waiting to be written.
#[derive(Debug)]
pub(super) struct Log {
    backlog: Backlog,
    capacity: usize,
    /// The unwritten records in order. `None` stands for a record that did not fit into the backlog.
    unwritten: VecDeque<Option<String>>,
    /// The batch that is being written, and the start time of the write.
    writing: Option<(String, Instant)>,
    has_failed: bool,
    written: u64,
    lost: u64,
}

impl Log {
    pub(super) fn new(capacity: usize) -> Self {
        let (backlog, unwritten) = (Backlog::new(capacity), VecDeque::new());
        Self { backlog, capacity, unwritten, writing: None, has_failed: false, written: 0, lost: 0 }
    }

    /// Adds a record. Returns whether the record fits into the backlog.
    pub(super) fn push(&mut self, now: Instant, line: String) -> bool {
        let fits = self.backlog.health(now).queued_bytes + line.len() <= self.capacity;
        self.lost += u64::from(!fits);
        self.unwritten.push_back(fits.then(|| line.clone()));
        self.backlog.push(UNIX_EPOCH + now.since(Instant::ZERO), line);
        fits
    }

    /// Ends the write in progress, and starts the next one.
    pub(super) fn advance(&mut self, now: Instant, fails: bool) -> CheckOutcome {
        if let Some((batch, _)) = self.writing.take() {
            self.has_failed = fails;
            self.backlog.handle_written(if fails { Err("the disk is full".to_owned()) } else { Ok(()) });
            batch.split_inclusive('\n').filter(|_| !fails).try_for_each(|line| self.check_line(line))?;
        }
        self.writing = self.backlog.poll_batch(now).map(|batch| (batch, now));
        require!(
            self.writing.is_none() == self.unwritten.is_empty() && self.backlog.is_empty() == self.unwritten.is_empty(),
            "audit/every-record-written",
            [],
            "the next batch is {:?}, but the unwritten records are {:?}",
            self.writing,
            self.unwritten
        );
        Ok(())
    }

    fn check_line(&mut self, line: &str) -> CheckOutcome {
        let record: Value = serde_json::from_str(line).unwrap_or_default();
        let expected = match record["count"].as_u64().filter(|_| record["operation"] == "audit.lost") {
            Some(count) => vec![None; count as usize],
            None => vec![Some(line.to_owned())],
        };
        require!(
            self.unwritten.iter().take(expected.len()).eq(&expected),
            "audit/every-record-written",
            [],
            "the file received the line {line:?}, but the unwritten records are {:?}",
            self.unwritten
        );
        self.unwritten.drain(..expected.len());
        self.written += 1;
        Ok(())
    }

    /// Checks the values that the metrics show.
    pub(super) fn check_health(&self, now: Instant) -> CheckOutcome {
        let health = self.backlog.health(now);
        let is_stalled = self.writing.as_ref().is_some_and(|(_, since)| *since + STALL <= now);
        let is_failing = self.has_failed || is_stalled || health.queued_bytes > self.capacity / 2;
        let expected = (self.written, self.lost, is_failing);
        require!(
            (health.written, health.lost, health.failure.is_some()) == expected,
            "audit/health",
            [],
            "the audit log reports {health:?}, but (written, lost, failing) should be {expected:?}"
        );
        Ok(())
    }
}

//! A value that is kept in a state file.

use serde::Serialize;

use super::context::Context;
use super::file_tasks::WhenDurable;
use crate::disk::file::JobOutcome;
use crate::time::{Duration, Instant};

/// The delay before retrying a write that failed because the disk was full.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The content of a state file, and the write that is replacing it.
#[derive(Debug, Default)]
pub(super) struct Stored<T> {
    pub(super) durable: T,
    writing: Option<T>,
    retry_at: Option<Instant>,
}

impl<T: Clone + PartialEq + Serialize> Stored<T> {
    /// Starts writing `wanted` unless the file has that content or another write is in progress. Returns whether
    /// `wanted` is durable. Call this after every input until it returns `true`.
    pub(super) fn save(&mut self, cx: &mut Context, file: &str, wanted: &T, then: WhenDurable) -> bool {
        self.retry_at.take_if(|at| *at <= cx.now || self.durable == *wanted);
        if self.writing.is_none() && self.durable == *wanted {
            return true;
        }
        if self.writing.is_none() && self.retry_at.is_none() {
            self.writing = Some(wanted.clone());
            cx.write_state(file, wanted, then);
        }
        false
    }

    pub(super) fn handle_written(&mut self, now: Instant, outcome: JobOutcome) {
        match self.writing.take() {
            Some(written) if outcome == JobOutcome::Done => self.durable = written,
            _ => self.retry_at = Some(now + RETRY_AFTER),
        }
    }

    pub(super) const fn poll_timeout(&self) -> Option<Instant> {
        self.retry_at
    }
}

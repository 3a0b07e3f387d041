//! A model of the policy that decides how much disk space the log reserves.

use lictor_core::time::Instant;
use lictor_core::wal::Options;

/// The state of the policy.
#[derive(Debug)]
pub(super) struct Policy {
    options: Options,
    quantum: u64,
    /// The smaller reservation step that replaces `quantum` after the disk refuses a reservation. Cleared once the disk
    /// grants a full-size reservation again.
    pub(super) reduced: Option<u64>,
    pub(super) is_full: bool,
    pub(super) retry_at: Option<Instant>,
}

impl Policy {
    pub(super) fn new(options: &Options) -> Self {
        let mut policy = Self { options: options.clone(), quantum: 0, reduced: None, is_full: false, retry_at: None };
        policy.set_quantum(options.first_quantum);
        policy
    }

    fn set_quantum(&mut self, quantum: u64) {
        let Options { segment_bytes, min_quantum, max_quantum, .. } = self.options;
        self.quantum = quantum.min(max_quantum).min(segment_bytes / 4).max(min_quantum);
    }

    /// Returns how many bytes should be reserved beyond the end of the log, or `None` if no reservation is due. `ahead`
    /// is the amount that is already reserved.
    pub(super) fn wanted(&mut self, now: Instant, ahead: u64) -> Option<u64> {
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            self.reduced = Some(self.quantum);
        }
        match self.reduced {
            None => (ahead < self.quantum / 2).then_some(2 * self.quantum),
            Some(_) if self.retry_at.is_some() => None,
            Some(reduced) if ahead < 2 * reduced => Some(2 * reduced),
            Some(_) => {
                self.satisfy(now);
                None
            }
        }
    }

    /// Records that the wanted amount is reserved.
    pub(super) fn satisfy(&mut self, now: Instant) {
        if self.reduced.is_some_and(|reduced| reduced < self.quantum) {
            self.retry_at = Some(now + self.options.retry_after);
        } else {
            (self.reduced, self.is_full) = (None, false);
            self.set_quantum(2 * self.quantum);
        }
    }

    pub(super) fn refuse(&mut self, now: Instant, ahead: u64) {
        let refused = self.reduced.unwrap_or(self.quantum);
        let (next, is_smallest) = (self.options.min_quantum.max(refused / 2), refused == self.options.min_quantum);
        (self.reduced, self.is_full) = (Some(next), self.is_full || is_smallest);
        if is_smallest || ahead >= 2 * next {
            self.retry_at = Some(now + self.options.retry_after);
        }
    }
}

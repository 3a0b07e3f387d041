//! Counts the rows of the replies that the agent has sent, and that their callers have not taken yet.
//!
//! One change can wake thousands of watchers, and the agent builds their replies faster than the HTTP threads consume them.
//! The driver reports a backlog to the agent, which then pauses. A caller takes its reply before it writes to its client, so
//! a client that never reads causes no backlog.

use std::sync::atomic::{AtomicUsize, Ordering};

use lictor_core::api::Reply;

/// The number of rows at which the backlog is full, and the number at which it stops being full. A row takes up to about 60
/// bytes, because it shares its contents with the store or a copy.
const FULL_ROWS: usize = 32_768;
const DRAINED_ROWS: usize = FULL_ROWS / 2;

/// The most rows that one reply counts as, so that a single listing pauses nothing.
const MAX_REPLY_ROWS: usize = FULL_ROWS / 8;

/// The rows of the replies that wait for their callers.
#[derive(Debug, Default)]
pub(crate) struct Backlog(AtomicUsize);

impl Backlog {
    /// Counts a reply. Call this before the caller can take it.
    #[inline]
    pub(crate) fn add(&self, reply: &Reply) {
        if let Some(rows) = rows_of(reply) {
            self.0.fetch_add(rows, Ordering::Relaxed);
        }
    }

    /// Stops counting a reply. Returns whether the backlog has just drained, in which case the driver must run.
    #[inline]
    pub(crate) fn remove(&self, reply: &Reply) -> bool {
        rows_of(reply).is_some_and(|rows| {
            let before = self.0.fetch_sub(rows, Ordering::Relaxed);
            before > DRAINED_ROWS && before - rows <= DRAINED_ROWS
        })
    }

    /// Returns whether the backlog is full. A full one stays so until it has drained.
    pub(crate) fn is_full(&self, was_full: bool) -> bool {
        self.0.load(Ordering::Relaxed) > if was_full { DRAINED_ROWS } else { FULL_ROWS }
    }
}

/// Returns the rows that a reply counts as, or `None` if it is too small to matter.
#[inline]
fn rows_of(reply: &Reply) -> Option<usize> {
    Some(reply.as_ref().ok()?.rows().filter(|rows| *rows > 1)?.min(MAX_REPLY_ROWS))
}

#[cfg(test)]
mod tests {
    use lictor_core::api::{Read, ReadMeta, Response};

    use super::*;

    #[test]
    fn full_backlog_wakes_the_driver_once_when_it_has_drained() {
        let listing = Ok(Response::Nodes(Read { meta: ReadMeta::default(), value: vec![Default::default(); 100_000] }));
        let backlog = Backlog::default();
        for _ in 0..9 {
            assert!(!backlog.is_full(false));
            backlog.add(&listing);
        }
        assert!(backlog.is_full(false));

        for left in (0..9).rev() {
            assert_eq!((backlog.remove(&listing), backlog.is_full(true)), (left == 4, left > 4));
        }
    }
}

//! The retry limit that locks and semaphores apply to consecutive transient failures.

use super::error::LockError;
use super::options::PAUSE;
use crate::client::Client;

/// A retry budget that is reset after each success.
#[derive(Debug)]
pub(super) struct Retries {
    client: Client,
    limit: u32,
    left: u32,
}

impl Retries {
    pub(super) fn new(client: &Client, limit: u32) -> Self {
        Self { client: client.clone(), limit, left: limit }
    }

    /// Resets the budget to its limit.
    pub(super) const fn reset(&mut self) {
        self.left = self.limit;
    }

    /// Sleeps before a retry and returns true, or returns false if the budget is exhausted.
    pub(super) async fn pause(&mut self) -> bool {
        if self.left == 0 {
            return false;
        }
        self.left -= 1;
        self.client.sleep(PAUSE).await;
        true
    }

    /// Sleeps before a retry. Returns `error` without sleeping if the error is permanent or the retry budget is
    /// exhausted.
    pub(super) async fn after(&mut self, error: LockError) -> Result<(), LockError> {
        if error.is_transient() && self.pause().await { Ok(()) } else { Err(error) }
    }
}

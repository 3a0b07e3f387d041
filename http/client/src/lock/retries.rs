//! A budget of consecutive retries.

use super::error::LockError;
use super::options::PAUSE;
use crate::client::Client;

/// A budget of retries that is refilled by each success.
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

    /// Refills the budget.
    pub(super) const fn reset(&mut self) {
        self.left = self.limit;
    }

    /// Pauses before a retry and returns true, or returns false if the budget is spent.
    pub(super) async fn pause(&mut self) -> bool {
        if self.left == 0 {
            return false;
        }
        self.left -= 1;
        self.client.sleep(PAUSE).await;
        true
    }

    /// Pauses before a retry. Returns `error` if it is permanent or the budget is spent.
    pub(super) async fn after(&mut self, error: LockError) -> Result<(), LockError> {
        if error.is_transient() && self.pause().await { Ok(()) } else { Err(error) }
    }
}

//! Retries after consecutive failures.

use super::{Error, PAUSE};
use crate::client;

/// Limit of retries, which starts anew after each success.
#[derive(Debug)]
pub(super) struct Retries {
    retries: u32,
    left: u32,
}

impl Retries {
    pub(super) fn new(retries: u32) -> Self {
        Self { retries, left: retries }
    }

    /// Resets the limit after a success.
    pub(super) fn reset(&mut self) {
        self.left = self.retries;
    }

    /// Counts the result of an attempt. Returns `None`, after a pause, if a request has failed and may be retried.
    pub(super) async fn check<T>(&mut self, result: Result<T, Error>) -> Result<Option<T>, Error> {
        match result {
            Ok(value) => {
                self.reset();
                return Ok(Some(value));
            }
            Err(Error::Read { what, error }) => {
                self.retry_after(error).await.map_err(|error| Error::Read { what, error })?;
            }
            Err(Error::Write { doing, error }) => {
                self.retry_after(error).await.map_err(|error| Error::Write { doing, error })?;
            }
            Err(error) => return Err(error),
        }
        Ok(None)
    }

    /// Pauses before the next attempt. Returns the error if a retry makes no sense or the limit is reached.
    pub(super) async fn retry_after(&mut self, error: client::Error) -> Result<(), client::Error> {
        if self.left == 0 || !error.is_transient() {
            return Err(error);
        }
        self.left -= 1;
        tokio::time::sleep(PAUSE).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use hyper::StatusCode;

    use super::*;

    fn failed(status: StatusCode) -> client::Error {
        client::Error::Status { status, text: String::new() }
    }

    #[tokio::test(start_paused = true)]
    async fn consecutive_failures_are_retried_up_to_the_limit() {
        let mut retries = Retries::new(2);
        for _ in 0..2 {
            retries.retry_after(failed(StatusCode::INTERNAL_SERVER_ERROR)).await.unwrap();
        }
        retries.retry_after(failed(StatusCode::INTERNAL_SERVER_ERROR)).await.unwrap_err();
        retries.reset();
        retries.retry_after(failed(StatusCode::INTERNAL_SERVER_ERROR)).await.unwrap();
        retries.retry_after(failed(StatusCode::FORBIDDEN)).await.unwrap_err();
    }
}

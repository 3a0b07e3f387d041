//! Classifies failed requests to AWS, and spaces their retries.

use std::time::Duration;

use crate::random::random_seed;

/// The maximum number of retries for one page.
const RETRIES: u32 = 4;
/// The upper bound of the first delay.
const FIRST_DELAY_MILLIS: u64 = 500;

/// The reason for a failed request, by its remedy.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// Throttling, a server error or a network error. The same request may succeed later.
    Transient(String),
    /// A rejection of the credentials, which may have expired.
    Rejected(String),
    /// A failure that a retry would repeat.
    Permanent(String),
}

impl Failure {
    /// Classifies a response by its HTTP status alone.
    pub(super) fn from_status(status: u16, reason: String) -> Self {
        match status {
            408 | 429 | 500 | 502..=504 => Self::Transient(reason),
            _ => Self::Permanent(reason),
        }
    }

    pub(super) fn reason(&self) -> &str {
        let (Self::Transient(reason) | Self::Rejected(reason) | Self::Permanent(reason)) = self;
        reason
    }

    /// Prefixes the reason with the circumstance that made the request necessary.
    pub(super) fn after(mut self, circumstance: &str) -> Self {
        let (Self::Transient(reason) | Self::Rejected(reason) | Self::Permanent(reason)) = &mut self;
        *reason = format!("{circumstance}, and {reason}");
        self
    }
}

/// An exponential backoff with jitter. Instances that start together share their account's rate limit.
#[derive(Default)]
pub(super) struct Backoff {
    retries: u32,
}

impl Backoff {
    /// Returns the delay before the next retry, or `None` if no retry is left.
    pub(super) fn next_delay(&mut self) -> Option<Duration> {
        if self.retries == RETRIES {
            return None;
        }
        let half = (FIRST_DELAY_MILLIS << self.retries) / 2;
        self.retries += 1;
        Some(Duration::from_millis(half + random_seed() % half))
    }
}

/// Waits for a request, and turns a timeout into an error.
pub(super) async fn within<T>(limit: Duration, request: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    tokio::time::timeout(limit, request).await.unwrap_or_else(|_| Err(format!("no response within {limit:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_and_end() {
        let mut backoff = Backoff::default();
        for least in [250, 500, 1000, 2000] {
            assert!((least..least * 2).contains(&backoff.next_delay().unwrap().as_millis()));
        }
        assert_eq!(backoff.next_delay(), None);
    }
}

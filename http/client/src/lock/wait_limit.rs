//! The timeout of an acquisition, which bounds only the wait for another holder.

use std::future::{pending, poll_fn};
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use super::error::LockError;
use crate::client::Client;
use crate::error::Error;
use crate::race::race;

/// The time that the session's creation and the first attempt each get under a shorter timeout. It exceeds an agent's
/// wait for a leader.
pub(super) const FIRST_ATTEMPT: Duration = Duration::from_secs(10);

/// The timeout of one acquisition.
#[derive(Debug)]
pub(super) struct WaitLimit {
    /// The timeout, or `Duration::MAX` for none.
    timeout: Duration,
    /// Whether an attempt has met another holder or a lock delay.
    is_busy: AtomicBool,
}

impl WaitLimit {
    pub(super) const fn new(timeout: Duration) -> Self {
        Self { timeout, is_busy: AtomicBool::new(false) }
    }

    pub(super) fn note_busy(&self) {
        self.is_busy.store(true, Ordering::Relaxed);
    }

    /// Runs `acquiring`, which must call [`note_busy`](Self::note_busy) before it waits for another holder. Returns
    /// `None` after a cancellation, or at the timeout if the lock is busy. Fails if the first attempt gets no answer.
    pub(super) async fn run<T>(
        &self,
        client: &Client,
        acquiring: impl Future<Output = Result<Option<T>, LockError>>,
        cancelled: impl Future<Output = ()>,
    ) -> Result<Option<T>, LockError> {
        let expired = async {
            if self.timeout == Duration::MAX {
                pending::<()>().await;
            }
            client.sleep(self.timeout).await;

            // This needs no waker: only `acquiring` sets the flag, and `race` polls that future first.
            let busy = poll_fn(|_| if self.is_busy.load(Ordering::Relaxed) { Poll::Ready(()) } else { Poll::Pending });
            if client.timeout(FIRST_ATTEMPT.saturating_sub(self.timeout), busy).await.is_some() {
                return Ok(None);
            }
            Err(LockError::Write { doing: "acquire lock", error: Error::Timeout(self.timeout.max(FIRST_ATTEMPT)) })
        };
        let cancelled = async {
            cancelled.await;
            Ok(None)
        };
        race(acquiring, race(cancelled, expired)).await
    }
}

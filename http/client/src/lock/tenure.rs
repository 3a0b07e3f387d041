//! Manages the session behind a lock or semaphore. This module creates, renews and destroys the session, and detects
//! when the lock is lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::error::LockError;
use super::options::{LockOptions, PAUSE, lock_client};
use super::retries::Retries;
use super::wait_limit::FIRST_ATTEMPT;
use crate::client::Client;
use crate::endpoints::session::NewSession;
use crate::error::Error;
use crate::race::race;

/// The divisor for the renewal timeout. One renewal request may take at most `validity / RETRY_FRACTION`.
const RETRY_FRACTION: u32 = 4;

/// The session of one contender. The session starts when the contender begins to wait for a lock, and ends when the
/// contender releases the lock.
///
/// [`Guard`](crate::Guard) runs a `Tenure` in a background task.
#[derive(Debug)]
pub(super) struct Tenure {
    lease: Lease,
    /// The index on which the next blocking query waits. It comes from the last read of the lock's keys.
    seen: u64,
    retries: Retries,
}

impl Tenure {
    /// Creates a session, and calls `wait` with the session's ID. Renews the session while `wait` runs.
    ///
    /// `wait` must return `Some` once the session holds the lock. If `wait` returns `None` or fails, the session is
    /// destroyed. `timeout` is that of the whole acquisition.
    pub(super) async fn begin<T, F>(
        client: &Client,
        options: &LockOptions,
        timeout: Duration,
        wait: impl FnOnce(String) -> F,
    ) -> Result<Option<(Self, T)>, LockError>
    where
        F: Future<Output = Result<Option<T>, LockError>>,
    {
        let mut lease = Lease::create(lock_client(client), options, timeout.max(FIRST_ATTEMPT)).await?;
        let waited = race(wait(lease.id.clone()), async {
            lease.keep_alive().await;
            Err(LockError::SessionLost)
        });
        match waited.await {
            Ok(Some(held)) => Ok(Some((Self { lease, seen: 0, retries: Retries::new(client, options.retries) }, held))),
            other => {
                lease.destroy().await;
                other.map(|_| None)
            }
        }
    }

    /// Returns the ID of the session.
    pub(super) fn session(&self) -> &str {
        &self.lease.id
    }

    pub(super) fn expiry(&self) -> Expiry {
        self.lease.expiry.clone()
    }

    /// Keeps renewing the session, and returns as soon as the lock may have been lost. This method is cancel safe.
    ///
    /// `holds(index)` must run a blocking query that waits for a change after `index`. It returns whether the session
    /// still holds the lock, and the new index. A transient failure is retried.
    pub(super) async fn lost<F>(&mut self, holds: impl Fn(u64) -> F)
    where
        F: Future<Output = Result<(bool, u64), Error>>,
    {
        let Self { lease, seen, retries } = self;
        let watching = async {
            loop {
                match holds(*seen).await.map_err(|error| error.is_transient()) {
                    Ok((true, index)) => {
                        retries.reset();
                        *seen = if index < *seen { 0 } else { index };
                    }
                    Ok((false, _)) | Err(false) => return,
                    Err(true) => {
                        *seen = 0;
                        if !retries.pause().await {
                            return;
                        }
                    }
                }
            }
        };
        race(lease.keep_alive(), watching).await;
    }

    /// Destroys the session. If that fails, the session ends when its TTL expires.
    pub(super) async fn end(self) {
        self.lease.destroy().await;
    }
}

/// The time at which the last successful renewal stops being valid, on the client's clock. Clones share the value.
#[derive(Clone, Debug, Default)]
pub(super) struct Expiry(Arc<AtomicU64>);

impl Expiry {
    pub(super) fn get(&self) -> Duration {
        Duration::from_nanos(self.0.load(Ordering::Relaxed))
    }

    fn set(&self, time: Duration) {
        self.0.store(time.as_nanos().try_into().unwrap_or(u64::MAX), Ordering::Relaxed);
    }
}

/// A session with a TTL.
#[derive(Debug)]
struct Lease {
    client: Client,
    id: String,
    /// How long a renewal is trusted. This is at most the TTL.
    validity: Duration,
    /// The send time of the last successful renewal, plus `validity`. This is a safe bound, because the session's TTL and
    /// its lock delay can start only after the servers have received that renewal.
    expiry: Expiry,
    /// The time of the next renewal.
    due: Duration,
}

impl Lease {
    async fn create(client: Client, options: &LockOptions, limit: Duration) -> Result<Self, LockError> {
        let session = NewSession::new(&options.name).ttl(options.ttl).lock_delay(options.session_lock_delay());
        let mut retries = Retries::new(&client, options.retries);
        // A refusal, such as the lack of a leader, explains more than the timeout of its retry.
        let mut cause = Error::Timeout(limit);
        let creating = async {
            loop {
                let sent = client.now();
                match client.sessions().create(&session).await {
                    Ok(id) => return Some((sent, id)),
                    Err(error) => cause = error,
                }
                // This is the lock's first request, so report a wrong address immediately. If a failed request did
                // create a session, that session holds nothing and expires.
                let may_recover = cause.status().is_some() && cause.is_transient();
                if !may_recover || !retries.pause().await {
                    return None;
                }
            }
        };
        let created =
            if limit == Duration::MAX { creating.await } else { client.timeout(limit, creating).await.flatten() };
        let (sent, id) = created.ok_or(LockError::Session(cause))?;

        let mut lease = Self { client, id, validity: options.validity(), expiry: Expiry::default(), due: sent };
        lease.renewed(sent);
        Ok(lease)
    }

    fn renewed(&mut self, sent: Duration) {
        self.expiry.set(sent.saturating_add(self.validity));
        self.due = sent.saturating_add(self.validity / 2);
    }

    /// Keeps renewing the session, and returns when the session has ended. Also returns once the last successful renewal
    /// is too old, because another session may soon hold the lock.
    async fn keep_alive(&mut self) {
        loop {
            let end = self.expiry.get();
            self.client.sleep(self.due.min(end).saturating_sub(self.client.now())).await;
            let sent = self.client.now();
            if sent >= end {
                return;
            }
            let request_timeout = (end - sent).min(self.validity / RETRY_FRACTION);
            match self.client.timeout(request_timeout, self.client.sessions().renew(&self.id)).await {
                // The renewal came too late. A guard may already have reported the lock as lost, and that is final.
                Some(Ok(Some(_))) if self.client.now() >= end => return,
                Some(Ok(Some(_))) => self.renewed(sent),
                Some(Ok(None)) => return,
                Some(Err(_)) | None => self.due = self.client.now() + PAUSE.min(self.validity / RETRY_FRACTION),
            }
        }
    }

    async fn destroy(self) {
        // If this fails, the session ends when its TTL expires.
        let _ = self.client.sessions().destroy(&self.id).await;
    }
}

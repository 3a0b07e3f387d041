//! The settings and timing of locks and semaphores.

use std::time::Duration;

use bytes::Bytes;

use crate::client::Client;
use crate::query::{Consistency, Query};

/// The delay before a retry.
pub(super) const PAUSE: Duration = Duration::from_secs(1);
/// The request timeout, not counting the wait time of a blocking query. The timeout is longer than the time that an
/// agent waits for a leader.
const TIMEOUT: Duration = Duration::from_secs(20);
/// How long each blocking query may wait while the client is trying to acquire the lock.
const ACQUIRE_WAIT: Duration = Duration::from_secs(15);
/// How long each blocking query may wait while the client holds the lock.
const HOLD_WAIT: Duration = Duration::from_secs(60);

/// The time that the default lock delay leaves between a holder's loss of confidence and the next acquisition. It covers
/// five seconds in which the holder stops, and the drift of clocks.
const STOP_MARGIN: Duration = Duration::from_secs(10);
/// The longest lock delay that the servers apply.
const MAX_LOCK_DELAY: Duration = Duration::from_secs(60);

/// The settings of a lock or semaphore.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct LockOptions {
    pub(super) name: String,
    pub(super) ttl: Duration,
    lock_delay: Option<Duration>,
    pub(super) retries: u32,
    pub(super) value: Bytes,
}

impl Default for LockOptions {
    fn default() -> Self {
        let name = "Consul API Lock".to_owned();
        Self { name, ttl: Duration::from_secs(15), lock_delay: None, retries: 3, value: Bytes::new() }
    }
}

impl LockOptions {
    /// Sets the display name of the session.
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { name: name.into(), ..self }
    }

    /// Sets the TTL of the session, which is 15 seconds by default. The session is renewed after half of the TTL, and with
    /// the default lock delay at least every 25 seconds.
    ///
    /// The servers reject a TTL below their `session_ttl_min`, which is 10 seconds by default. Acquiring then fails with
    /// [`LockError::Session`](super::LockError::Session).
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Sets the lock delay. If a session ends while it holds the lock, the lock stays unavailable for this long. The
    /// default is the TTL plus 10 seconds, up to the servers' maximum of 60 seconds.
    ///
    /// With an explicit delay, a holder trusts each renewal for the whole TTL. Holders can then overlap, unless the delay
    /// exceeds the TTL plus the time that a holder needs to stop.
    pub fn lock_delay(self, delay: Duration) -> Self {
        Self { lock_delay: Some(delay), ..self }
    }

    /// Sets the maximum number of consecutive retries after transient failures. The default is 3. Retries are one
    /// second apart. The limit applies while waiting for, holding or releasing the lock.
    pub fn retries(self, retries: u32) -> Self {
        Self { retries, ..self }
    }

    /// Sets the value that a holder stores in its key, such as the holder's address.
    pub fn value(self, value: impl AsRef<[u8]>) -> Self {
        Self { value: Bytes::copy_from_slice(value.as_ref()), ..self }
    }

    /// Returns the lock delay of the session.
    pub(super) fn session_lock_delay(&self) -> Duration {
        self.lock_delay.unwrap_or_else(|| self.validity() + STOP_MARGIN)
    }

    /// Returns how long a holder may work after it has sent a successful renewal. The session can end right after that
    /// renewal, so the default lock delay must outlast this time.
    pub(super) fn validity(&self) -> Duration {
        match self.lock_delay {
            Some(_) => self.ttl,
            None => self.ttl.min(MAX_LOCK_DELAY.saturating_sub(STOP_MARGIN)),
        }
    }
}

/// Returns a clone of `client` that uses the request timeout for locks instead of the caller's timeout.
pub(super) fn lock_client(client: &Client) -> Client {
    client.clone().with_timeout(Some(TIMEOUT))
}

/// Configures `query` for a client that is waiting for the lock. The query blocks until the data changes after `index`.
pub(super) fn while_waiting<T>(query: Query<T>, index: u64) -> Query<T> {
    query.consistency(Consistency::Default).after(index).wait(ACQUIRE_WAIT)
}

/// Configures `query` for a client that holds the lock. The query is a consistent read, and blocks until the data
/// changes after `index`.
pub(super) fn while_holding<T>(query: Query<T>, index: u64) -> Query<T> {
    query.consistent().after(index).wait(HOLD_WAIT)
}

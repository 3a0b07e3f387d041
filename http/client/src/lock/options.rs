//! The settings and timing of locks and semaphores.

use std::time::Duration;

use bytes::Bytes;

use crate::client::Client;
use crate::query::{Consistency, Query};

/// The pause before a retry.
pub(super) const PAUSE: Duration = Duration::from_secs(1);
/// The timeout of a request, in addition to its wait time. It covers the time for which an agent waits for a leader.
const TIMEOUT: Duration = Duration::from_secs(20);
/// How long a contender's read blocks.
const ACQUIRE_WAIT: Duration = Duration::from_secs(15);
/// How long a holder's read blocks.
const HOLD_WAIT: Duration = Duration::from_secs(60);

/// The settings of a lock or semaphore.
#[derive(Clone, Debug)]
#[must_use]
pub struct LockOptions {
    pub(super) name: String,
    pub(super) ttl: Duration,
    pub(super) lock_delay: Option<Duration>,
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

    /// Sets the TTL of the session, 15 seconds by default. The session is renewed after half of it.
    ///
    /// The servers reject a TTL below their `session_ttl_min`, which is 10 seconds by default. Acquiring then fails with
    /// [`LockError::Session`](super::LockError::Session).
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Sets how long a lock stays unavailable after its session ends without releasing it, 15 seconds by default.
    pub fn lock_delay(self, delay: Duration) -> Self {
        Self { lock_delay: Some(delay), ..self }
    }

    /// Sets how many consecutive transient failures are retried, one second apart, while waiting, holding or releasing.
    /// The default is 3.
    pub fn retries(self, retries: u32) -> Self {
        Self { retries, ..self }
    }

    /// Sets the value that a holder stores in its key, such as its address.
    pub fn value(self, value: impl AsRef<[u8]>) -> Self {
        Self { value: Bytes::copy_from_slice(value.as_ref()), ..self }
    }
}

/// Returns `client` with the timeout that locks use, whatever the caller has set.
pub(super) fn lock_client(client: &Client) -> Client {
    client.clone().with_timeout(Some(TIMEOUT))
}

/// Configures a contender's read, which blocks after `index`.
pub(super) fn while_waiting<T>(query: Query<T>, index: u64) -> Query<T> {
    query.consistency(Consistency::Default).after(index).wait(ACQUIRE_WAIT)
}

/// Configures a holder's read, which blocks after `index` and is confirmed by a quorum.
pub(super) fn while_holding<T>(query: Query<T>, index: u64) -> Query<T> {
    query.consistent().after(index).wait(HOLD_WAIT)
}

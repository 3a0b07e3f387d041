//! Locks and semaphores. They use the same keys as Consul's Go client, so programs that use either client can contend
//! for the same lock.
//!
//! A *contender* is a client that waits for or holds a lock. Each contender creates a session with a TTL, and keeps
//! renewing that session. A [`Lock`] is a key that the session has acquired. A [`Semaphore`] consists of a record of
//! its holders and one key per contender. The record is updated with check-and-set. A contender's session holds the
//! contender's key, which shows that the contender is alive.
//!
//! ```no_run
//! # use std::time::Duration;
//! # use lictor_client::{Client, LockError, LockOptions};
//! # async fn serve() {}
//! # async fn example(client: Client) -> Result<(), LockError> {
//! let options = LockOptions::default().ttl(Duration::from_secs(10));
//! let guard = client.lock("service/leader").with(options).acquire().await?;
//! tokio::select! {
//!     () = guard.lost() => eprintln!("lost the lock"),
//!     () = serve() => {}
//! }
//! guard.release().await
//! # }
//! ```
//!
//! # Guarantees
//!
//! With the default lock delay, a [`Lock`] has one running holder, if each holder stops within five seconds after
//! [`Guard::lost`] completes. That holds for any TTL, however the session ends. Even if no agent is reachable, `Guard::lost`
//! completes within one TTL, and at most 50 seconds, after the last successful renewal *was sent*. The lock delay is ten
//! seconds longer.
//!
//! The guarantee does not cover a semaphore, the deletion of the key, the restore of a snapshot, or a paused holder.
//!
//! A paused holder cannot detect that it has lost the lock, and a request can be delayed in the network. Writes must
//! therefore be fenced. Use [`Guard::fence`] for writes to the key-value store, and a [`Sequencer`] for other writes.

mod error;
mod guard;
mod mutex;
mod options;
mod retries;
mod semaphore;
mod tenure;
mod wait_limit;

pub use error::{LockError, LockKind};
pub use guard::{Guard, Sequencer};
pub use mutex::{LOCK_FLAGS, Lock};
pub use options::LockOptions;
pub use semaphore::{SEMAPHORE_FLAGS, Semaphore};

/// The name of the coordination key under a prefix. A semaphore stores its list of holders in this key, and
/// `lictor lock` uses the key as its lock. Sharing the name lets clients detect that a lock and a semaphore use the
/// same prefix.
pub const KEY: &str = ".lock";

/// Joins a prefix and a name with a slash, and drops empty segments. `lictor lock PREFIX` locks the key
/// `below(PREFIX, KEY)`.
#[must_use]
pub fn below(prefix: &str, name: &str) -> String {
    let parts = prefix.split('/').chain([name]).filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_joined_without_empty_segments() {
        for (prefix, key) in
            [("a", "a/.lock"), ("/a", "a/.lock"), ("a/", "a/.lock"), ("a//b/", "a/b/.lock"), ("", ".lock")]
        {
            assert_eq!(below(prefix, KEY), key);
        }
    }
}

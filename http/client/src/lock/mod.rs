//! Locks and semaphores. They use the same keys as Consul's Go client, so both can contend for one lock.
//!
//! A contender creates a session with a TTL and renews it while it waits and holds. A [`Lock`] is a key that the session
//! has acquired. A [`Semaphore`] is a record of its holders, updated by check-and-set, and one key per contender whose
//! session shows that the contender is alive.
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
//! A session ends no earlier than its TTL after the last renewal, unless its node fails or it is destroyed. No other
//! session acquires its locks until the lock delay has also passed. A running holder learns of a loss earlier:
//! [`Guard::lost`] completes when the key shows another holder, and at the latest one TTL after the last successful
//! renewal *was sent*, even if no agent is reachable.
//!
//! A paused holder cannot learn of a loss, and a request can be delayed on its way. Writes must therefore be fenced: with
//! [`Guard::fence`] in the key-value store, and with a [`Sequencer`] elsewhere.

mod error;
mod guard;
mod mutex;
mod options;
mod retries;
mod semaphore;
mod tenure;

pub use error::{LockError, LockKind};
pub use guard::{Guard, Sequencer};
pub use mutex::{LOCK_FLAGS, Lock};
pub use options::LockOptions;
pub use semaphore::{SEMAPHORE_FLAGS, Semaphore};
pub use tenure::Tenure;

/// The name of the main key below a prefix: a semaphore's record, or the lock of `lictor lock`. Both use the same name
/// so that a conflict between them is detected.
pub const KEY: &str = ".lock";

/// Joins a prefix and a name without empty segments. `lictor lock PREFIX` locks the key `below(PREFIX, KEY)`.
#[must_use]
pub fn below(prefix: &str, name: &str) -> String {
    let parts = prefix.split('/').chain([name]).filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join("/")
}

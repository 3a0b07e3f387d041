//! A held lock, and the background task that keeps it.

use futures_channel::oneshot;
use futures_util::FutureExt as _;
use futures_util::future::Shared;

use super::error::LockError;
use super::tenure::{Expiry, Tenure};
use crate::client::Client;
use crate::endpoints::txn::Op;
use crate::error::Error;
use crate::race::race;

/// The identity of one acquisition of a lock: a fencing token for resources outside the key-value store.
///
/// Every later holder has a greater `index`, even if the key is deleted or a snapshot is restored. A resource is safe
/// from a stale holder if it remembers the greatest index that it has seen and rejects smaller ones.
///
/// `lock_index` alone is not a fence, because it restarts when the key is deleted or overwritten without the lock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sequencer {
    /// The key of the lock.
    pub key: String,
    /// The session that holds the lock.
    pub session: String,
    /// The key's `LockIndex`.
    pub lock_index: u64,
    /// The key's `ModifyIndex` after the acquisition.
    pub index: u64,
}

/// The operations that a guard's task needs from a lock or semaphore.
pub(super) trait Holdable: Send + Sync + 'static {
    fn holds(&self, session: &str, index: u64) -> impl Future<Output = Result<(bool, u64), Error>> + Send;

    fn release(&self, session: &str) -> impl Future<Output = Result<(), LockError>> + Send;
}

/// A held lock, or a held slot of a semaphore.
///
/// A background task renews the session and watches the keys. Dropping the guard releases the lock in the background.
/// Call [`release`](Self::release) before the program exits, or the lock stays held until its session ends.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct Guard {
    client: Client,
    /// The key that the session has acquired.
    key: String,
    session: String,
    sequencer: Option<Sequencer>,
    expiry: Expiry,
    /// Completes when the task drops the sender, which it does when the lock is lost.
    lost: Shared<oneshot::Receiver<()>>,
    /// Dropping this sender tells the task to release the lock.
    keep: oneshot::Sender<()>,
    released: oneshot::Receiver<Result<(), LockError>>,
}

impl Guard {
    /// Spawns the task that keeps the lock.
    pub(super) fn spawn(
        client: &Client,
        lock: impl Holdable,
        mut tenure: Tenure,
        key: String,
        sequencer: Option<Sequencer>,
    ) -> Self {
        let (held, lost) = oneshot::channel();
        let (keep, mut unwanted) = oneshot::channel();
        let (report, released) = oneshot::channel();
        let (session, expiry) = (tenure.session().to_owned(), tenure.expiry());
        let id = session.clone();
        client.spawn(async move {
            let losing = tenure.lost(|index| lock.holds(&id, index), Error::is_transient);
            let is_lost = race((&mut unwanted).map(|_| false), losing.map(|()| true)).await;
            drop(held);
            if is_lost {
                // The owner may still be working. Releasing the key would let the next holder skip the lock delay.
                let _ = unwanted.await;
            }
            let result = lock.release(&id).await;
            tenure.end().await;
            let _ = report.send(result);
        });
        Self { client: client.clone(), key, session, sequencer, expiry, lost: lost.shared(), keep, released }
    }

    /// Returns the ID of the session that holds the lock.
    #[must_use]
    pub fn session(&self) -> &str {
        &self.session
    }

    /// Returns the fencing token of a lock. A semaphore has none.
    #[must_use]
    pub const fn sequencer(&self) -> Option<&Sequencer> {
        self.sequencer.as_ref()
    }

    /// Returns an operation that rolls back its transaction unless the session still holds the lock.
    ///
    /// For a semaphore it checks the contender's key. Other contenders take the slot only after that key is released.
    pub fn fence(&self) -> Op {
        Op::check_session(&self.key, &self.session)
    }

    /// Returns whether the lock is lost or may be lost. A lost lock is never regained.
    ///
    /// The lock can be lost right after this returns false, so writes still need a [`fence`](Self::fence).
    #[must_use]
    pub fn is_lost(&self) -> bool {
        // After a pause of the process, the caller may run before the background task does.
        self.client.now() >= self.expiry.get() || self.lost.clone().now_or_never().is_some()
    }

    /// Waits until the lock is lost or may be lost. The future can be dropped and created again.
    pub async fn lost(&self) {
        if !self.is_lost() {
            let _ = self.lost.clone().await;
        }
    }

    /// Releases the lock, so that others can acquire it at once, and destroys the session.
    ///
    /// # Errors
    /// If the release fails. Others can then acquire the lock after the session has ended and the lock delay has passed.
    pub async fn release(self) -> Result<(), LockError> {
        drop(self.keep);
        self.released.await.unwrap_or(Err(LockError::Stopped))
    }
}

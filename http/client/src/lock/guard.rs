//! The guard for a held lock, and the background task that keeps the lock alive.

use futures_channel::oneshot;
use futures_util::FutureExt as _;
use futures_util::future::Shared;

use super::error::LockError;
use super::tenure::{Expiry, Tenure};
use crate::client::Client;
use crate::endpoints::txn::Op;
use crate::error::Error;
use crate::race::race;

/// A fencing token that identifies one acquisition of a lock. Use it for resources outside the key-value store.
///
/// Every later holder has a greater `index`, even if the key is deleted or a snapshot is restored. To protect a
/// resource from a stale holder, make the resource remember the greatest index that it has seen and reject smaller
/// ones.
///
/// `lock_index` alone is not a fencing token, because its value can reset. It resets when the key is deleted, or is
/// overwritten without the lock.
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

/// The common interface of locks and semaphores. The guard's background task uses it to watch and release them.
pub(super) trait Holdable: Send + Sync + 'static {
    fn holds(&self, session: &str, index: u64) -> impl Future<Output = Result<(bool, u64), Error>> + Send;

    fn release(&self, session: &str) -> impl Future<Output = Result<(), LockError>> + Send;
}

/// A held lock, or a held slot of a semaphore.
///
/// A background task renews the session and watches the keys. Dropping the guard releases the lock in the background.
/// Call [`release`](Self::release) before the program exits. Otherwise the lock stays held until its session ends.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct Guard {
    client: Client,
    /// The key that the session has acquired.
    key: String,
    session: String,
    sequencer: Option<Sequencer>,
    expiry: Expiry,
    /// A future that completes when the lock is lost. The background task signals the loss by dropping the sender.
    lost: Shared<oneshot::Receiver<()>>,
    /// The sender that keeps the lock held. When it is dropped, the background task releases the lock.
    keep: oneshot::Sender<()>,
    released: oneshot::Receiver<Result<(), LockError>>,
}

impl Guard {
    /// Spawns the background task that keeps the lock alive, and returns the guard.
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
            let losing = tenure.lost(|index| lock.holds(&id, index));
            let is_lost = race((&mut unwanted).map(|_| false), losing.map(|()| true)).await;
            drop(held);
            if is_lost {
                // The guard's owner may still be working. Releasing the key would let the next holder skip the lock
                // delay.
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

    /// Returns the fencing token of a lock, or `None` for a semaphore.
    #[must_use]
    pub const fn sequencer(&self) -> Option<&Sequencer> {
        self.sequencer.as_ref()
    }

    /// Returns an operation that makes a transaction conditional on this lock. If the session no longer holds the lock,
    /// the operation fails and the whole transaction is rolled back.
    ///
    /// For a semaphore, the operation checks that the session still holds its own contender key. This is sufficient,
    /// because no other client can take the slot until that key is released.
    pub fn fence(&self) -> Op {
        Op::check_session(&self.key, &self.session)
    }

    /// Returns whether the lock is lost or may be lost. A lost lock is never regained.
    ///
    /// The lock can be lost right after this returns false, so writes still need a [`fence`](Self::fence).
    #[must_use]
    pub fn is_lost(&self) -> bool {
        // Check the clock too, because after a process pause the caller may run before the background task does.
        self.client.now() >= self.expiry.get() || self.lost.clone().now_or_never().is_some()
    }

    /// Waits until the lock is lost or may be lost. This method is cancel safe.
    pub async fn lost(&self) {
        if !self.is_lost() {
            let _ = self.lost.clone().await;
        }
    }

    /// Releases the lock, so that others can acquire it immediately, and destroys the session.
    ///
    /// # Errors
    /// Returns an error if the release fails. Others can then acquire the lock after the session has ended and the lock
    /// delay has passed.
    pub async fn release(self) -> Result<(), LockError> {
        drop(self.keep);
        self.released.await.unwrap_or(Err(LockError::Stopped))
    }
}

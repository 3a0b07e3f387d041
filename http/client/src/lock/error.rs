//! The errors of locks and semaphores.

use std::fmt;

use crate::error::Error;

/// The reason why a lock or semaphore operation failed. The messages have the same wording as in Consul's client.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LockError {
    /// The session could not be created.
    #[error("failed to create session: {0}")]
    Session(Error),
    /// The session ended before the lock was acquired.
    #[error("the session ended or could not be renewed while waiting for the lock")]
    SessionLost,
    /// The keys could not be read.
    #[error("failed to read {what}: {error}")]
    Read {
        /// The kind of lock.
        what: LockKind,
        /// The cause.
        error: Error,
    },
    /// A key could not be written.
    #[error("failed to {doing}: {error}")]
    Write {
        /// The operation, such as `acquire lock`.
        doing: &'static str,
        /// The cause.
        error: Error,
    },
    /// The key is already used for something else: its flags do not match this kind of lock.
    #[error("Existing key does not match {0} use")]
    Conflict(LockKind),
    /// The client could not acquire its contender key. Each client that competes for a semaphore needs such a key under
    /// the semaphore's prefix.
    #[error("failed to make contender entry: could not lock the key that registers this client with the semaphore")]
    NoContender,
    /// The semaphore already exists, and its stored holder limit differs from the limit that this client requested.
    #[error("semaphore limit conflict (lock: {theirs}, local: {ours})")]
    Limit {
        /// The limit in the record.
        theirs: u64,
        /// The limit of this contender.
        ours: u64,
    },
    /// The semaphore's limit is 0, so no slot could ever be acquired.
    #[error("semaphore limit must be positive")]
    ZeroLimit,
    /// The semaphore's record is invalid.
    #[error("lock decoding failed: {0}")]
    Decoding(String),
    /// The lock or semaphore cannot be cleaned up, because it is held or its keys have just changed.
    #[error("{} in use", match .0 { LockKind::Lock => "Lock", LockKind::Semaphore => "Semaphore" })]
    InUse(LockKind),
    /// The executor dropped the guard's background task, so the lock is freed only when its session ends.
    #[error("the async runtime dropped the lock's background task: the lock will be released when its session ends")]
    Stopped,
}

impl LockError {
    /// Returns whether another attempt may succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Session(error) | Self::Read { error, .. } | Self::Write { error, .. } => error.is_transient(),
            Self::SessionLost | Self::InUse(_) => true,
            Self::Conflict(_)
            | Self::NoContender
            | Self::Limit { .. }
            | Self::ZeroLimit
            | Self::Decoding(_)
            | Self::Stopped => false,
        }
    }

    pub(super) fn reading(what: LockKind) -> impl Fn(Error) -> Self {
        move |error| Self::Read { what, error }
    }

    pub(super) fn writing(doing: &'static str) -> impl Fn(Error) -> Self {
        move |error| Self::Write { doing, error }
    }
}

/// The kind of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockKind {
    /// A [`Lock`](crate::Lock).
    Lock,
    /// A [`Semaphore`](crate::Semaphore).
    Semaphore,
}

impl fmt::Display for LockKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lock => "lock",
            Self::Semaphore => "semaphore",
        })
    }
}

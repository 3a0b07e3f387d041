//! The key-value store (`http-api.txt`, "KV").

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Error, LONG, LONG_BYTES, ReadOptions};
use crate::duration;
use crate::id::{Index, SessionId};
use crate::time::Duration;

/// The shortest TTL of a key.
pub const MIN_TTL: Duration = Duration::from_secs(1);

/// The longest TTL of a key: 365 days.
pub const MAX_TTL: Duration = Duration::from_secs(365 * 24 * 3600);

/// The maximum number of keys on a page.
pub const MAX_PAGE_KEYS: u32 = 10_000;

/// The maximum size of the keys and values on a page. A larger entry gets a page of its own.
pub const MAX_PAGE_BYTES: usize = 1 << 20;

/// A key: any bytes, in byte order. The decoded path of a request, which need not be UTF-8.
pub type Key = Bytes;

/// Entries, which share their keys and values with the store they were read from.
pub type Entries = Vec<Arc<Entry>>;

/// A key with its value and metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The full path.
    pub key: Key,
    /// The value; an empty one reads back as JSON `null`.
    pub value: Bytes,
    /// An opaque number from the client; all 64 bits are kept.
    pub flags: u64,
    /// The index at which the key was created; a deleted key that is put again is a new one.
    pub create_index: Index,
    /// The index at which the key was last written, locked or unlocked.
    pub modify_index: Index,
    /// The number of times that the lock was acquired. A plain put resets it, as in Consul.
    pub lock_index: u64,
    /// The session that holds the lock.
    pub session: Option<SessionId>,
}

/// An operation on the key-value store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Reads one key.
    Get {
        /// The key.
        key: Key,
        /// Consistency and blocking.
        read: ReadOptions,
    },
    /// Lists all entries whose keys begin with a prefix (`?recurse`).
    List {
        /// A string prefix, not a directory; empty for all keys.
        prefix: Key,
        /// Consistency and blocking.
        read: ReadOptions,
    },
    /// Lists the keys without their values (`?keys`).
    Keys {
        /// A string prefix, not a directory; empty for all keys.
        prefix: Key,
        /// `?separator=`: folds everything behind its first occurrence after the prefix into one entry that ends with
        /// it. Empty for no folding.
        separator: Bytes,
        /// Consistency and blocking.
        read: ReadOptions,
    },
    /// Writes one key.
    Put {
        /// The key.
        key: Key,
        /// The value, at most [`crate::config::Limits::value_bytes`].
        value: Bytes,
        /// `?flags=`; 0 if this very put has none.
        flags: u64,
        /// The condition of the put: `?cas=`, `?acquire=`, `?release=` or none.
        mode: PutMode,
    },
    /// Deletes one key.
    Delete {
        /// The key.
        key: Key,
        /// `?cas=`: the modify index that the key must have. A missing key counts as deleted.
        cas: Option<Index>,
    },
    /// Deletes all keys with a prefix (`DELETE ?recurse`).
    DeleteTree {
        /// A string prefix, not a directory; empty for all keys.
        prefix: Key,
    },
    /// Writes one key that expires (`PUT ?ttl=`).
    PutWithTtl(Box<ExpiringPut>),
    /// Reads one key with its TTL (`GET ?ttl`). The response is a [`Page`] of at most one entry.
    GetWithTtl {
        /// The key.
        key: Key,
        /// Consistency and blocking.
        read: ReadOptions,
    },
    /// Reads one page of a listing (`?limit=`, `?after=`).
    Page {
        /// The listing and the position in it.
        page: Box<PageRequest>,
        /// Consistency and blocking.
        read: ReadOptions,
    },
}

/// The condition under which a put takes place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PutMode {
    /// No condition.
    Set,
    /// `?cas=`: the key must have this modify index; 0 means that it must not exist.
    Cas(Index),
    /// `?acquire=`: the session must exist, and no other may hold the lock. Holds the text that the client gave.
    Acquire(String),
    /// `?release=`: the session must hold the lock. Holds the text that the client gave.
    Release(String),
}

/// A write of a key that expires. The fields other than `ttl` are those of [`Request::Put`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExpiringPut {
    /// The key.
    pub key: Key,
    /// The value.
    pub value: Bytes,
    /// An opaque number from the client.
    pub flags: u64,
    /// The condition of the put.
    pub mode: PutMode,
    /// The time after which the key is deleted, from [`MIN_TTL`] to [`MAX_TTL`].
    pub ttl: Duration,
}

impl ExpiringPut {
    /// Returns a write with these fields.
    #[must_use]
    pub const fn new(key: Key, value: Bytes, flags: u64, mode: PutMode, ttl: Duration) -> Self {
        Self { key, value, flags, mode, ttl }
    }
}

/// Checks that a TTL is within the limits.
///
/// # Errors
/// Fails with a message that names the limits.
pub fn check_ttl(ttl: Duration) -> Result<(), Error> {
    if (MIN_TTL..=MAX_TTL).contains(&ttl) {
        return Ok(());
    }
    let [ttl, min, max] = [ttl, MIN_TTL, MAX_TTL].map(duration::format);
    Err(Error::BadDefinition(format!("the ttl {ttl} is out of range: use a duration from {min} to {max}")))
}

/// Parses a TTL such as `30s`, and checks that it is within the limits.
///
/// # Errors
/// Fails with a message that says what is accepted.
pub fn parse_ttl(text: &str) -> Result<Duration, Error> {
    let ttl = duration::parse_nanos(text).and_then(|nanos| u64::try_from(nanos).ok()).map(Duration::from_nanos);
    let ttl = ttl.ok_or_else(|| {
        Error::BadDefinition(format!(
            "the ttl {text:?} is invalid: use seconds, minutes or hours, such as 30s, 10m or 24h"
        ))
    })?;
    check_ttl(ttl).map(|()| ttl)
}

/// The TTL of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Lifetime {
    /// The TTL that the key's last write gave.
    pub ttl: Duration,
    /// The leader's wall-clock time of that write plus the TTL, as the time since 1970. It is only for display: expiry does not use
    /// the wall clock. `None` if the leader's driver provides no wall clock.
    pub expires_after: Option<Duration>,
}

/// A request for one page of a listing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PageRequest {
    /// A string prefix; empty for all keys.
    pub prefix: Key,
    /// `None` lists entries. `Some` lists keys, folded as in [`Request::Keys`] unless the separator is empty.
    pub separator: Option<Bytes>,
    /// The page has only names that sort after this one.
    pub after: Option<Key>,
    /// The maximum number of names on the page, from 1 to [`MAX_PAGE_KEYS`].
    pub limit: u32,
}

impl PageRequest {
    /// Returns a request for the first page of the entries with a prefix.
    #[must_use]
    pub const fn entries(prefix: Key, limit: u32) -> Self {
        Self { prefix, separator: None, after: None, limit }
    }

    /// Returns a request for the first page of the keys with a prefix. An empty separator folds nothing.
    #[must_use]
    pub const fn keys(prefix: Key, separator: Bytes, limit: u32) -> Self {
        Self { prefix, separator: Some(separator), after: None, limit }
    }

    /// Moves the start of the page behind `name`, which is usually [`Page::next`] of the previous page.
    #[must_use]
    pub fn after(self, name: Key) -> Self {
        Self { after: Some(name), ..self }
    }

    /// Checks that the limit is in range.
    ///
    /// # Errors
    /// Fails with a message that names the range.
    pub fn check(&self) -> Result<(), Error> {
        if (1..=MAX_PAGE_KEYS).contains(&self.limit) {
            return Ok(());
        }
        Err(Error::BadDefinition(format!("the limit of the page is invalid: use a number from 1 to {MAX_PAGE_KEYS}")))
    }
}

/// One page of a listing. It contains only what the caller may read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Page {
    /// The entries or keys, in byte order.
    pub items: PageItems,
    /// The last name on this page if more names follow, and `None` on the last page.
    pub next: Option<Key>,
    /// The index of the state from which the page was read. Every later change has a higher index.
    pub store_index: Index,
}

/// The contents of a [`Page`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PageItems {
    /// Entries, each with its TTL if it has one.
    Entries(Vec<(Arc<Entry>, Option<Lifetime>)>),
    /// Keys and folders.
    Keys(Vec<Key>),
}

impl Page {
    /// Returns the entries with their TTLs. A page of keys has none.
    #[must_use]
    pub fn entries(&self) -> &[(Arc<Entry>, Option<Lifetime>)] {
        if let PageItems::Entries(entries) = &self.items { entries } else { &[] }
    }

    /// Returns the keys and folders. A page of entries has none.
    #[must_use]
    pub fn keys(&self) -> &[Key] {
        if let PageItems::Keys(keys) = &self.items { keys } else { &[] }
    }

    /// Returns the names on a page of either kind.
    pub fn names(&self) -> impl Iterator<Item = &Key> {
        self.entries().iter().map(|(entry, _)| &entry.key).chain(self.keys())
    }

    /// Returns the number of names.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries().len() + self.keys().len()
    }

    /// Returns whether the page has no names.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether the page is too large to be encoded on a thread that also serves other requests.
    pub(super) fn is_long(&self) -> bool {
        self.len() >= LONG || self.entries().iter().map(|(entry, _)| entry.value.len()).sum::<usize>() >= LONG_BYTES
    }
}

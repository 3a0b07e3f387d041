//! Operations on the key-value store (see `docs/reference/http.md`).

use std::sync::Arc;

use bytes::Bytes;
pub use lictor_base::api::{MAX_TTL, MIN_TTL};
use serde::{Deserialize, Serialize};

use super::{Error, LONG, LONG_BYTES, ReadOptions, describe};
use crate::duration;
use crate::id::{Index, SessionId};
use crate::time::Duration;

/// The maximum number of keys on a page.
pub const MAX_PAGE_KEYS: u32 = 10_000;

/// The maximum total size of the keys and values on a page, in bytes. An entry that exceeds this size is returned alone
/// on its own page.
pub const MAX_PAGE_BYTES: usize = 1 << 20;

/// A key in the key-value store, taken from the decoded path of a request. Keys are arbitrary bytes and need not be
/// UTF-8. They sort bytewise.
pub type Key = Bytes;

/// A list of entries. The entries share their keys and values with the store.
pub type Entries = Vec<Arc<Entry>>;

/// A key with its value and metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The full key.
    pub key: Key,
    /// The value. An empty value is rendered as JSON `null`.
    pub value: Bytes,
    /// An opaque 64-bit number that the client sets.
    pub flags: u64,
    /// The index at which the key was created. Deleting and recreating the key gives it a new create index.
    pub create_index: Index,
    /// The index at which the key was last written, locked or unlocked.
    pub modify_index: Index,
    /// The number of times that the lock was acquired. A plain put resets this counter, as in Consul.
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
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
    /// Lists all entries whose keys begin with a prefix (`?recurse`).
    List {
        /// The key prefix, matched as a string rather than as a directory. An empty prefix matches all keys.
        prefix: Key,
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
    /// Lists the keys without their values (`?keys`).
    Keys {
        /// The key prefix, matched as a string rather than as a directory. An empty prefix matches all keys.
        prefix: Key,
        /// The separator (`?separator=`). Each key is truncated after the first separator that follows the prefix, and
        /// the resulting duplicates are merged. An empty separator leaves keys unchanged.
        separator: Bytes,
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
    /// Writes one key.
    Put {
        /// The key.
        key: Key,
        /// The value, whose size is limited by [`crate::config::Limits::value_bytes`].
        value: Bytes,
        /// The flags to store (`?flags=`). A put without flags resets them to 0.
        flags: u64,
        /// The condition of the put: `?cas=`, `?acquire=`, `?release=` or none.
        mode: PutMode,
    },
    /// Deletes one key.
    Delete {
        /// The key.
        key: Key,
        /// The modify index that the key must have (`?cas=`). Deleting a missing key succeeds.
        cas: Option<Index>,
    },
    /// Deletes all keys with a prefix (`DELETE ?recurse`).
    DeleteTree {
        /// The key prefix, matched as a string rather than as a directory. An empty prefix matches all keys.
        prefix: Key,
    },
    /// Writes one key that expires (`PUT ?ttl=`).
    PutWithTtl(Box<ExpiringPut>),
    /// Reads one key with its TTL (`GET ?ttl`). The response is a [`Page`] of at most one entry.
    GetWithTtl {
        /// The key.
        key: Key,
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
    /// Reads one page of a listing (`?limit=`, `?after=`).
    Page {
        /// The listing and the position in it.
        page: Box<PageRequest>,
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
}

describe! {
    Request;
    "kv.get": Self::Get { key, read } =>
        kind: Read(Table, read), need: ReadKey(key), objects: [Object::key(key)], path: at("kv/", key);
    "kv.get_with_ttl": Self::GetWithTtl { key, read } =>
        kind: Read(Table, read), need: ReadKey(key), objects: [Object::key(key)], path: at("kv/", key);
    "kv.list": Self::List { prefix, read } =>
        kind: Read(Table, read), need: ListKeys(prefix), objects: [Object::prefix(prefix)], path: at("kv/", prefix);
    "kv.keys": Self::Keys { prefix, read, .. } =>
        kind: Read(Table, read), need: ListKeys(prefix), objects: [Object::prefix(prefix)], path: at("kv/", prefix);
    "kv.page": Self::Page { page, read } =>
        kind: Read(Table, read), need: ListKeys(&page.prefix), objects: [Object::prefix(&page.prefix)],
        path: at("kv/", &page.prefix);
    "kv.put": Self::Put { key, value, flags, mode } =>
        kind: Write,
        need: match mode {
            PutMode::Acquire(session) if *flags == 0 && value.is_empty() => LockKey(key, session),
            _ => WriteKey(key),
        },
        objects: [Object::key(key).with_verb(mode.name())], path: at("kv/", key);
    "kv.put_with_ttl": Self::PutWithTtl(put) =>
        kind: Write, need: WriteKey(&put.key), objects: [Object::key(&put.key).with_verb(put.mode.name())],
        path: at("kv/", &put.key);
    "kv.delete": Self::Delete { key, .. } =>
        kind: Write, need: WriteKey(key), objects: [Object::key(key)], path: at("kv/", key);
    "kv.delete_tree": Self::DeleteTree { prefix } =>
        kind: Write, need: WriteKeysBelow(prefix), objects: [Object::prefix(prefix)], path: at("kv/", prefix);
}

/// The condition that a put must meet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PutMode {
    /// No condition.
    Set,
    /// The key must have this modify index (`?cas=`). An index of 0 means that the key must not exist.
    Cas(Index),
    /// Acquires the lock for this session (`?acquire=`). The session must exist, and no other session may hold the
    /// lock. The field holds the session ID as the client sent it.
    Acquire(String),
    /// Releases the lock (`?release=`). This session must hold the lock. The field holds the session ID as the client
    /// sent it.
    Release(String),
}

impl PutMode {
    const fn name(&self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::Cas(_) => "cas",
            Self::Acquire(_) => "acquire",
            Self::Release(_) => "release",
        }
    }
}

/// A write of a key with a TTL. The fields other than `ttl` are the same as in [`Request::Put`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExpiringPut {
    /// The key.
    pub key: Key,
    /// The value.
    pub value: Bytes,
    /// An opaque number that the client sets.
    pub flags: u64,
    /// The condition of the put.
    pub mode: PutMode,
    /// The key's TTL, which must be between [`MIN_TTL`] and [`MAX_TTL`]. The key is deleted when the TTL expires.
    pub ttl: Duration,
}

impl ExpiringPut {
    /// Creates a write from its fields.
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
    lictor_base::api::check_ttl(ttl).map_err(Error::BadDefinition)
}

/// Parses a TTL such as `30s`, and checks that it is within the limits.
///
/// # Errors
/// Fails with a message that describes the accepted values.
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
    /// The TTL that the key's last write specified.
    pub ttl: Duration,
    /// The approximate expiry time, as a duration since 1970. The leader computes it at each write by adding the TTL to
    /// its wall-clock time. The value is only for display, because expiry does not use the wall clock. It is `None` if
    /// the leader's driver provides no wall clock.
    pub expires_after: Option<Duration>,
}

/// A request for one page of a listing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PageRequest {
    /// The key prefix. An empty prefix matches all keys.
    pub prefix: Key,
    /// The separator for a listing of keys, applied as in [`Request::Keys`]. If this is `None`, the page lists whole
    /// entries instead of keys.
    pub separator: Option<Bytes>,
    /// The exclusive start of the page. The page contains only names that sort after this name.
    pub after: Option<Key>,
    /// The maximum number of names on the page, from 1 to [`MAX_PAGE_KEYS`].
    pub limit: u32,
    /// Whether the page lists [sizes](Self::sizes).
    pub(crate) lists_sizes: bool,
}

impl PageRequest {
    /// Creates a request for the first page of the entries under a prefix.
    #[must_use]
    pub const fn entries(prefix: Key, limit: u32) -> Self {
        Self { prefix, separator: None, after: None, limit, lists_sizes: false }
    }

    /// Creates a request for the first page of the keys under a prefix. If `separator` is empty, keys are listed in
    /// full instead of being grouped into folders.
    #[must_use]
    pub const fn keys(prefix: Key, separator: Bytes, limit: u32) -> Self {
        Self { prefix, separator: Some(separator), after: None, limit, lists_sizes: false }
    }

    /// Creates a request for the sizes of the largest folders and keys directly below a prefix. The listing has a single
    /// page of [`PageItems::Sizes`], with at most `limit` and at most [`MAX_PARTS`](super::storage::MAX_PARTS) names.
    #[must_use]
    pub const fn sizes(prefix: Key, limit: u32) -> Self {
        Self { prefix, separator: None, after: None, limit, lists_sizes: true }
    }

    /// Makes the page start after `name`, which is usually [`Page::next`] of the previous page.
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
        Err(Error::BadDefinition(format!("the page size (limit) is invalid: use a number from 1 to {MAX_PAGE_KEYS}")))
    }
}

/// One page of a listing. It contains only the keys that the caller may read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Page {
    /// The entries or keys, in byte order.
    pub items: PageItems,
    /// The last name on this page, or `None` if this is the last page.
    pub next: Option<Key>,
    /// The index of the store at the time when the page was read. Every later change has a higher index.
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
    /// The sizes of folders and keys, largest first.
    Sizes(Box<super::storage::Report>),
}

impl Page {
    /// Returns the entries with their TTLs, or an empty slice if this is a page of keys.
    #[must_use]
    pub fn entries(&self) -> &[(Arc<Entry>, Option<Lifetime>)] {
        if let PageItems::Entries(entries) = &self.items { entries } else { &[] }
    }

    /// Returns the keys and folders, or an empty slice if this is a page of entries.
    #[must_use]
    pub fn keys(&self) -> &[Key] {
        if let PageItems::Keys(keys) = &self.items { keys } else { &[] }
    }

    /// Returns the keys on this page. This works both for a page of full entries and for a keys-only page.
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

    /// Returns whether the page is so large that encoding it would delay other requests on the same thread.
    pub(super) fn is_long(&self) -> bool {
        self.len() >= LONG || self.entries().iter().map(|(entry, _)| entry.value.len()).sum::<usize>() >= LONG_BYTES
    }
}

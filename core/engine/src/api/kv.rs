//! The key-value store (`http-api.txt`, "KV").

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::ReadOptions;
use crate::id::{Index, SessionId};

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

//! Key history: earlier versions of the keys under chosen prefixes, reads at an earlier index, and rollback.
//!
//! Reads of history never block. All indexes are those that clients see elsewhere, such as `ModifyIndex` and `X-Consul-Index`.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::kv::{Entries, Entry, Key};
use super::{Error, Kind, Read, ReadOptions, Source};
pub use crate::error::Problem;
use crate::id::Index;
use crate::time::Duration;

/// The largest number of prefixes with history.
pub const MAX_PREFIXES: usize = 64;

/// The largest number of items in one page.
pub const MAX_PAGE_ITEMS: usize = 10_000;

/// The size of keys and values at which a page ends. A page always has room for one item.
pub const MAX_PAGE_BYTES: usize = 8 << 20;

/// The largest number of keys that one rollback changes.
pub const MAX_ROLLBACK_KEYS: usize = 10_000;

/// The largest size of the keys and values that one rollback writes.
pub const MAX_ROLLBACK_BYTES: usize = 32 << 20;

/// An operation on key history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Request {
    /// Lists the prefixes with history. The response is [`Answer::Prefixes`].
    Prefixes {
        /// The consistency.
        read: ReadOptions,
    },
    /// Enables history for a prefix, or replaces the settings of a prefix that has history. The response is `Done(true)`.
    Enable {
        /// A string prefix; empty for all keys. It must not overlap another prefix with history.
        prefix: Key,
        /// The bounds of the history.
        settings: Settings,
    },
    /// Disables history for a prefix and discards its versions. The response is `Done(false)` if the prefix had no history.
    Disable {
        /// The prefix, exactly as it was enabled.
        prefix: Key,
    },
    /// Lists versions, newest first, and by key within one index. The response is [`Answer::Versions`].
    Versions {
        /// The keys. The list for a prefix omits the keys about which history retains nothing.
        scope: Scope,
        /// The part of the list.
        page: Page,
        /// The consistency.
        read: ReadOptions,
    },
    /// Reads entries as they were at an index. The response is [`Answer::Entries`].
    At {
        /// The keys.
        scope: Scope,
        /// The index. A change at this index is included.
        index: Index,
        /// The part of the list.
        page: Page,
        /// The consistency.
        read: ReadOptions,
    },
    /// Lists the keys whose existence, value or flags differ between two indexes. The response is [`Answer::Diff`].
    Diff {
        /// The keys.
        scope: Scope,
        /// The index of [`Difference::before`].
        from: Index,
        /// The index of [`Difference::after`]; `None` for the current index.
        to: Option<Index>,
        /// The part of the list.
        page: Page,
        /// The consistency.
        read: ReadOptions,
    },
    /// Restores the values and flags that keys had at an index, and deletes the keys that did not exist then, in one atomic write.
    /// The response is [`Answer::Rollback`].
    Rollback {
        /// The keys.
        scope: Scope,
        /// The index to return to.
        to: Index,
        /// The condition that no key in the scope has changed after this index, which must exist. 0 requires that no key in the scope exists.
        cas: Option<Index>,
    },
    /// Discards the earlier versions of keys. The response is `Done(false)` if `cas` does not hold.
    Purge {
        /// The keys.
        scope: Scope,
        /// Whether the same write also deletes the keys.
        delete: bool,
        /// The modify index that a single key must have, if the key exists.
        cas: Option<Index>,
    },
}

/// Returns the [`Kind`] of a request, by shared or by mutable reference.
macro_rules! kind_of {
    ($request:expr) => {
        match $request {
            Self::Prefixes { read } | Self::Versions { read, .. } | Self::At { read, .. } | Self::Diff { read, .. } => {
                Kind::Read(Source::Table, read)
            }
            Self::Enable { .. } | Self::Disable { .. } | Self::Rollback { .. } | Self::Purge { .. } => Kind::Write,
        }
    };
}

impl Request {
    /// Returns the key or prefix that the request names; empty if it names none.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        match self {
            Self::Enable { prefix, .. } | Self::Disable { prefix } => prefix,
            _ => self.scope().map(|scope| &scope.name()[..]).unwrap_or_default(),
        }
    }

    /// Returns the keys that the request reads or changes; `None` if it is about the prefixes with history.
    #[must_use]
    pub const fn scope(&self) -> Option<&Scope> {
        match self {
            Self::Prefixes { .. } | Self::Enable { .. } | Self::Disable { .. } => None,
            Self::Versions { scope, .. }
            | Self::At { scope, .. }
            | Self::Diff { scope, .. }
            | Self::Rollback { scope, .. }
            | Self::Purge { scope, .. } => Some(scope),
        }
    }

    /// Returns whether the request reads all keys with a prefix.
    pub(crate) const fn reads_prefix(&self) -> bool {
        matches!((self.kind(), self.scope()), (Kind::Read(..), Some(Scope::Prefix(_))))
    }

    /// Checks the parts of the request that do not depend on the store. `key_bytes` is the longest allowed key.
    pub(crate) fn validate(&self, key_bytes: usize) -> Result<(), Error> {
        match self {
            _ if self.name().len() > key_bytes => Err(Error::KeyTooLarge { limit: key_bytes }),
            Self::Enable { settings, .. } => settings.validate(),
            Self::Purge { scope: Scope::Prefix(_), cas: Some(_), .. } => {
                Err(Problem::Invalid.error("cas applies to the purge of one key: remove cas or recurse"))
            }
            _ => Ok(()),
        }
    }

    pub(super) const fn kind(&self) -> Kind<&ReadOptions> {
        kind_of!(self)
    }

    pub(super) const fn kind_mut(&mut self) -> Kind<&mut ReadOptions> {
        kind_of!(self)
    }
}

impl From<Request> for super::Request {
    fn from(request: Request) -> Self {
        Self::History(Box::new(request))
    }
}

/// The keys that a request is about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Scope {
    /// One key.
    Key(Key),
    /// All keys with this string prefix.
    Prefix(Key),
}

impl Scope {
    /// Returns the key or the prefix.
    #[must_use]
    pub const fn name(&self) -> &Key {
        match self {
            Self::Key(name) | Self::Prefix(name) => name,
        }
    }

    /// Returns whether a key is in the scope.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(name) => **name == *key,
            Self::Prefix(prefix) => key.starts_with(prefix),
        }
    }
}

/// Formats the scope for messages, such as `prefix "app/"`.
impl std::fmt::Display for Scope {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = if matches!(self, Self::Key(_)) { "key" } else { "prefix" };
        write!(f, "{kind} {:?}", String::from_utf8_lossy(self.name()))
    }
}

/// The bounds of the history of one prefix. The oldest versions are discarded when any bound is exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Settings {
    /// The number of versions for each key, including the current version. From 2 to 1,000; the default is 20.
    pub max_versions: u32,
    /// How long a version is kept after it was replaced. From 1 second to 10 years; the default is 30 days.
    pub max_age: Duration,
    /// The size of all earlier versions under the prefix. From 1 KiB to 1 GiB; the default is 64 MiB.
    pub max_bytes: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self { max_versions: 20, max_age: Duration::from_secs(30 * 86_400), max_bytes: 64 << 20 }
    }
}

impl Settings {
    /// Checks that each bound is within its range.
    ///
    /// # Errors
    /// Returns an error that names the first bound outside its range.
    pub fn validate(&self) -> Result<(), Error> {
        let ages = Duration::from_secs(1)..=Duration::from_secs(3650 * 86_400);
        let text = if !(2..=1000).contains(&self.max_versions) {
            "MaxVersions is out of range: use a number from 2 to 1000"
        } else if !ages.contains(&self.max_age) {
            "MaxAge is out of range: use a duration from 1s to 87600h"
        } else if !(1024..=(1 << 30)).contains(&self.max_bytes) {
            "MaxBytes is out of range: use a number from 1024 to 1073741824"
        } else {
            return Ok(());
        };
        Err(Problem::Invalid.error(text))
    }
}

/// The requested part of a list. The default is the first page of the largest size.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Page {
    /// The position after which the page starts.
    pub after: Option<Cursor>,
    /// The largest number of items. 0 and numbers above [`MAX_PAGE_ITEMS`] stand for that maximum.
    pub limit: usize,
}

impl Page {
    /// Returns the page of at most `limit` items after a position.
    #[must_use]
    pub const fn new(after: Option<Cursor>, limit: usize) -> Self {
        Self { after, limit }
    }
}

/// The position of the last item of a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Cursor {
    /// The index of a version, or the resolved `to` of a diff. [`Request::At`] ignores it.
    pub index: Index,
    /// The key.
    pub key: Key,
}

impl Cursor {
    /// Returns a position.
    #[must_use]
    pub const fn new(index: Index, key: Key) -> Self {
        Self { index, key }
    }
}

/// The result of an operation on key history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Answer {
    /// The prefixes with history, in byte order.
    Prefixes(Vec<Prefix>),
    /// A page of versions.
    Versions {
        /// The prefix with history that contains the scope.
        prefix: Key,
        /// The oldest index at which the whole scope can be read.
        since: Index,
        /// The versions.
        versions: Vec<Version>,
        /// The position at which the list continues; `None` on the last page.
        next: Option<Cursor>,
    },
    /// A page of entries at an index.
    Entries {
        /// The entries, by key.
        entries: Entries,
        /// The position at which the list continues; `None` on the last page.
        next: Option<Cursor>,
    },
    /// A page of differences.
    Diff {
        /// The index of the first state.
        from: Index,
        /// The index of the second state.
        to: Index,
        /// The differences, by key.
        differences: Vec<Difference>,
        /// The position at which the list continues; `None` on the last page.
        next: Option<Cursor>,
    },
    /// The outcome of a rollback. The index in the metadata is that of the write.
    Rollback {
        /// Whether the condition held. Otherwise nothing was changed.
        is_applied: bool,
        /// The keys that were written, in byte order.
        written: Vec<Key>,
        /// The keys that were deleted, in byte order.
        deleted: Vec<Key>,
    },
}

impl Answer {
    /// Returns whether converting the result takes long: see [`Response::is_long`](super::Response::is_long).
    pub(super) fn is_long(&self) -> bool {
        let (count, bytes): (usize, usize) = match self {
            Self::Prefixes(_) => return false,
            Self::Versions { versions, .. } => {
                (versions.len(), versions.iter().map(|it| size_of_item(&it.key, [&it.entry])).sum())
            }
            Self::Entries { entries, .. } => (entries.len(), entries.iter().map(|entry| entry.value.len()).sum()),
            Self::Diff { differences, .. } => {
                (differences.len(), differences.iter().map(|it| size_of_item(&it.key, [&it.before, &it.after])).sum())
            }
            Self::Rollback { written, deleted, .. } => (written.len() + deleted.len(), 0),
        };
        count >= super::LONG || bytes >= super::LONG_BYTES
    }

    /// Returns the response with this result and its metadata.
    pub(crate) fn into_response(self, meta: super::ReadMeta) -> super::Response {
        super::Response::History(Box::new(Read { meta, value: self }))
    }
}

/// Returns the size of a key and the values of its entries, which counts towards the limits of pages and rollbacks.
pub(crate) fn size_of_item<const N: usize>(key: &Key, entries: [&Option<Arc<Entry>>; N]) -> usize {
    key.len() + entries.into_iter().flatten().map(|entry| entry.value.len()).sum::<usize>()
}

/// A prefix with history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Prefix {
    /// The prefix.
    pub prefix: Key,
    /// The bounds.
    pub settings: Settings,
    /// The index from which changes are retained. A key that has exceeded `max_versions` or was purged starts later.
    pub since: Index,
    /// The number of keys with retained changes, or with the time and author of their current version.
    pub keys: usize,
    /// The size that counts towards `max_bytes`.
    pub bytes: u64,
}

/// One version of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Version {
    /// The key.
    pub key: Key,
    /// The index of the change that produced the version.
    pub index: Index,
    /// The leader's time of that change, since the Unix epoch. `None` if the change precedes the retained history.
    pub time: Option<Duration>,
    /// The accessor of the writer's token. `None` if the caller lacks `acl = "read"`, if no token made the change, or if the change
    /// precedes the retained history.
    pub accessor: Option<Uuid>,
    /// The entry; `None` if the change deleted the key.
    pub entry: Option<Arc<Entry>>,
}

/// The two states of a key that differ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Difference {
    /// The key.
    pub key: Key,
    /// The entry at the index `from`; `None` if the key did not exist.
    pub before: Option<Arc<Entry>>,
    /// The entry at the index `to`; `None` if the key did not exist.
    pub after: Option<Arc<Entry>>,
}

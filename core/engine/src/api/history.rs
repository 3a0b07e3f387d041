//! Key history: earlier versions of the keys under chosen prefixes, reads at an earlier index, and rollback.
//!
//! History reads never block. This module uses the same indexes that clients see elsewhere, such as in `ModifyIndex`
//! and `X-Consul-Index`.

use std::sync::Arc;

pub use lictor_base::api::MAX_PAGE_ITEMS;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::kv::{Entries, Entry, Key};
use super::{Error, Need, Object, Read, ReadOptions, describe};
pub use crate::error::Problem;
use crate::id::Index;
use crate::time::Duration;

/// The maximum number of prefixes that can have history enabled.
pub const MAX_PREFIXES: usize = 64;

/// The maximum total size of the keys and values in one page, in bytes. A page can always hold at least one item.
pub const MAX_PAGE_BYTES: usize = 8 << 20;

/// The maximum number of keys that one rollback can change.
pub const MAX_ROLLBACK_KEYS: usize = 10_000;

/// The maximum total size of the keys and values that one rollback can write, in bytes.
pub const MAX_ROLLBACK_BYTES: usize = 32 << 20;

/// An operation on key history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Request {
    /// Lists the prefixes that have history enabled. The response is [`Answer::Prefixes`].
    Prefixes {
        /// The consistency mode.
        read: ReadOptions,
    },
    /// Enables history for a prefix. If the prefix already has history, replaces its settings. The response is
    /// `Done(true)`.
    Enable {
        /// The key prefix, or an empty prefix for all keys. It must not overlap another prefix that has history
        /// enabled.
        prefix: Key,
        /// The retention limits.
        settings: Settings,
    },
    /// Disables history for a prefix and discards its versions. The response is `Done(false)` if the prefix had no history.
    Disable {
        /// The prefix, exactly as it was enabled.
        prefix: Key,
    },
    /// Lists versions, newest first. Versions with the same index are sorted by key. The response is
    /// [`Answer::Versions`].
    Versions {
        /// The keys whose versions are listed. If the scope is a prefix, keys without retained history are omitted.
        scope: Scope,
        /// The page to return.
        page: Page,
        /// The consistency mode.
        read: ReadOptions,
    },
    /// Reads entries as they were at an index. The response is [`Answer::Entries`].
    At {
        /// The keys to read.
        scope: Scope,
        /// The index to read at. A change at this index is included.
        index: Index,
        /// The page to return.
        page: Page,
        /// The consistency mode.
        read: ReadOptions,
    },
    /// Lists the keys that differ between two indexes. A key differs if it was created or deleted, or if its value or
    /// flags are different. The response is [`Answer::Diff`].
    Diff {
        /// The keys to compare.
        scope: Scope,
        /// The index of [`Difference::before`].
        from: Index,
        /// The index of the second state in the comparison ([`Difference::after`]). `None` selects the current state.
        to: Option<Index>,
        /// The page to return.
        page: Page,
        /// The consistency mode.
        read: ReadOptions,
    },
    /// Atomically restores keys to the values and flags that they had at an index. Keys that did not exist at that
    /// index are deleted. The response is [`Answer::Rollback`].
    Rollback {
        /// The keys to roll back.
        scope: Scope,
        /// The index to roll back to.
        to: Index,
        /// An optional check-and-set index, which must not be ahead of the store. The rollback applies only if no key
        /// in the scope has changed after this index. A value of 0 requires the scope to contain no keys.
        cas: Option<Index>,
    },
    /// Discards the earlier versions of keys. The response is `Done(false)` if the `cas` condition is not met.
    Purge {
        /// The keys to purge.
        scope: Scope,
        /// Whether to delete the keys themselves too, in the same write that purges their history.
        delete: bool,
        /// An optional check-and-set index for purging a single key. If the key exists, it must have this modify index.
        cas: Option<Index>,
    },
}

describe! {
    Request;
    "history.prefixes": Self::Prefixes { read } =>
        kind: Read(Table, read), need: Token, objects: [], path: at("history/prefixes", "");
    "history.enable": Self::Enable { prefix, .. } =>
        kind: Write, need: ConfigureHistory(prefix), objects: [Object::prefix(prefix)],
        path: at("history/prefix/", prefix);
    "history.disable": Self::Disable { prefix } =>
        kind: Write, need: ConfigureHistory(prefix), objects: [Object::prefix(prefix)],
        path: at("history/prefix/", prefix);
    "history.versions": Self::Versions { scope, read, .. } =>
        kind: Read(Table, read), need: scope.need_to_read(), objects: [scope.object()],
        path: at("history/kv/", scope.name());
    "history.at": Self::At { scope, read, .. } =>
        kind: Read(Table, read), need: scope.need_to_read(), objects: [scope.object()],
        path: at("history/kv/", scope.name());
    "history.diff": Self::Diff { scope, read, .. } =>
        kind: Read(Table, read), need: scope.need_to_read(), objects: [scope.object()],
        path: at("history/diff/", scope.name());
    // The outcome depends on every key in the scope. `check_rollback` also checks each key that changes.
    "history.rollback": Self::Rollback { scope, to, .. } =>
        kind: Write,
        need: match scope { Scope::Key(key) => WriteKey(key), Scope::Prefix(prefix) => ReadKeysBelow(prefix) },
        objects: [scope.object(), Object::owned("index", to.0.to_string())],
        path: at("history/rollback/", scope.name());
    "history.purge": Self::Purge { scope, delete, .. } =>
        kind: Write,
        need: match scope { Scope::Key(key) => WriteKey(key), Scope::Prefix(prefix) => WriteKeysBelow(prefix) },
        objects: [Object { verb: delete.then_some("delete"), ..scope.object() }], path: at("history/kv/", scope.name());
}

impl Request {
    /// Returns the key or prefix that the request names, or an empty slice if it names none.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        match self {
            Self::Enable { prefix, .. } | Self::Disable { prefix } => prefix,
            _ => self.scope().map_or_default(|scope| &scope.name()[..]),
        }
    }

    /// Returns the keys that the request reads or changes, or `None` if the request lists or configures prefixes.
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
    pub(crate) fn reads_prefix(&self) -> bool {
        self.is_read() && matches!(self.scope(), Some(Scope::Prefix(_)))
    }

    /// Validates the parts of the request that do not depend on the store. `key_bytes` is the maximum key length.
    pub(crate) fn validate(&self, key_bytes: usize) -> Result<(), Error> {
        match self {
            _ if self.name().len() > key_bytes => Err(Error::KeyTooLarge { limit: key_bytes }),
            Self::Enable { settings, .. } => settings.validate(),
            Self::Purge { scope: Scope::Prefix(_), cas: Some(_), .. } => {
                Err(Problem::Invalid.error("cas can be used only when purging a single key: remove cas or recurse"))
            }
            _ => Ok(()),
        }
    }
}

impl From<Request> for super::Request {
    fn from(request: Request) -> Self {
        Self::History(Box::new(request))
    }
}

/// The keys that a request applies to.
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

    fn need_to_read(&self) -> Need<'_> {
        match self {
            Self::Key(key) => Need::ReadKey(key),
            Self::Prefix(prefix) => Need::ReadAnyKeyBelow(prefix),
        }
    }

    fn object(&self) -> Object<'_> {
        match self {
            Self::Key(key) => Object::key(key),
            Self::Prefix(prefix) => Object::prefix(prefix),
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

/// The retention limits for the history of one prefix. The oldest versions are discarded when any limit is exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Settings {
    /// The maximum number of versions per key, including the current version. The range is 2 to 1,000, and the default
    /// is 20.
    pub max_versions: u32,
    /// How long a version is kept after it was replaced. The range is 1 second to 10 years, and the default is 30 days.
    pub max_age: Duration,
    /// The maximum total size of all earlier versions under the prefix. The range is 1 KiB to 1 GiB, and the default is
    /// 64 MiB.
    pub max_bytes: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self { max_versions: 20, max_age: Duration::from_secs(30 * 86_400), max_bytes: 64 << 20 }
    }
}

impl Settings {
    /// Checks that each limit is within its allowed range.
    ///
    /// # Errors
    /// Returns an error that names the first limit that is out of range.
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

/// The pagination parameters of a list request. The default is the first page with the maximum size.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Page {
    /// The position after which the page starts.
    pub after: Option<Cursor>,
    /// The maximum number of items. A limit of 0, or a limit above [`MAX_PAGE_ITEMS`], is treated as `MAX_PAGE_ITEMS`.
    pub limit: usize,
}

impl Page {
    /// Creates a request for at most `limit` items after the cursor `after`.
    #[must_use]
    pub const fn new(after: Option<Cursor>, limit: usize) -> Self {
        Self { after, limit }
    }
}

/// The position of the last item of a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Cursor {
    /// The index at which the next page continues. In a list of versions, this is the index of the last version. In a
    /// diff, it is the `to` index that the first page used. [`Request::At`] ignores this field.
    pub index: Index,
    /// The key of the last item.
    pub key: Key,
}

impl Cursor {
    /// Creates a cursor.
    #[must_use]
    pub const fn new(index: Index, key: Key) -> Self {
        Self { index, key }
    }
}

/// The result of an operation on key history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Answer {
    /// The prefixes that have history enabled, sorted bytewise.
    Prefixes(Vec<Prefix>),
    /// A page of versions.
    Versions {
        /// The history-enabled prefix that contains the requested keys.
        prefix: Key,
        /// The oldest index for which the history of all requested keys is still available.
        since: Index,
        /// The versions.
        versions: Vec<Version>,
        /// The cursor for the next page, or `None` on the last page.
        next: Option<Cursor>,
    },
    /// A page of entries at an index.
    Entries {
        /// The entries, sorted by key.
        entries: Entries,
        /// The cursor for the next page, or `None` on the last page.
        next: Option<Cursor>,
    },
    /// A page of differences.
    Diff {
        /// The index of the first state.
        from: Index,
        /// The index of the second state.
        to: Index,
        /// The differences, sorted by key.
        differences: Vec<Difference>,
        /// The cursor for the next page, or `None` on the last page.
        next: Option<Cursor>,
    },
    /// The outcome of a rollback. The response metadata holds the index at which the rollback was written.
    Rollback {
        /// Whether the `cas` condition was met. If not, nothing was changed.
        is_applied: bool,
        /// The keys that were written, in byte order.
        written: Vec<Key>,
        /// The keys that were deleted, in byte order.
        deleted: Vec<Key>,
    },
    /// The reply to a successful deletion or transaction that changed too many keys to record. The whole history of
    /// the affected prefixes was discarded. Only agents send this reply to each other. A client gets the ordinary
    /// response, and [`Completion::has_discarded_history`](super::Completion::has_discarded_history) is set.
    #[non_exhaustive]
    Discarded {
        /// The outcome, if the write was a transaction.
        outcome: Option<super::txn::Outcome>,
    },
}

impl Answer {
    /// Returns the ordinary response that a [`Discarded`](Self::Discarded) replaces, or `None` for any other reply.
    #[must_use]
    #[inline]
    pub fn write_response(reply: &super::Reply) -> Option<super::Response> {
        let Ok(super::Response::History(read)) = reply else { return None };
        let Self::Discarded { outcome } = &read.value else { return None };
        Some(outcome.clone().map_or(super::Response::Done(true), super::Response::Txn))
    }

    /// Returns whether the result is expensive to serialize (see [`Response::is_long`](super::Response::is_long)).
    pub(super) fn is_long(&self) -> bool {
        let (count, bytes): (usize, usize) = match self {
            Self::Prefixes(_) => return false,
            Self::Discarded { outcome } => return outcome.is_some(),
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

    /// Wraps this result and its metadata in a response.
    pub(crate) fn into_response(self, meta: super::ReadMeta) -> super::Response {
        super::Response::History(Box::new(Read { meta, value: self }))
    }
}

/// Returns the combined size of a key and the values in `entries`. This size counts towards the limits for pages and
/// rollbacks.
pub(crate) fn size_of_item<const N: usize>(key: &Key, entries: [&Option<Arc<Entry>>; N]) -> usize {
    key.len() + entries.into_iter().flatten().map(|entry| entry.value.len()).sum::<usize>()
}

/// A prefix that has history enabled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Prefix {
    /// The prefix.
    pub prefix: Key,
    /// The retention limits.
    pub settings: Settings,
    /// The index at which the retained history begins. The history of an individual key begins later if the key has
    /// exceeded `max_versions` or was purged.
    pub since: Index,
    /// The number of keys that have a history record. A record holds either the key's changes, or just the time and
    /// author of its current version.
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
    /// The leader's wall-clock time at the change, as a duration since the Unix epoch. It is `None` if the change is
    /// older than the retained history.
    pub time: Option<Duration>,
    /// The accessor ID of the token that made the change. This is `None` in any of these cases:
    ///
    /// - The caller lacks `acl = "read"`.
    /// - The change was made without a token.
    /// - The change is older than the retained history.
    pub accessor: Option<Uuid>,
    /// The entry, or `None` if the change deleted the key.
    pub entry: Option<Arc<Entry>>,
}

/// The state of a changed key at the two indexes of a diff.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Difference {
    /// The key.
    pub key: Key,
    /// The entry at the index `from`, or `None` if the key did not exist.
    pub before: Option<Arc<Entry>>,
    /// The entry at the index `to`, or `None` if the key did not exist.
    pub after: Option<Arc<Entry>>,
}

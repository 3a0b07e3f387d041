//! The size of the stored data, and its quota.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::kv::Key;

/// The memory that a server needs apart from its stored data: for threads, buffers and the tail of the log.
const BASE_MEMORY: u64 = 128 << 20;

/// The memory that local clients may use on even the smallest agent.
const MIN_LOCAL_BYTES: u64 = 16 << 20;

/// The default size limit for a value.
pub(crate) const DEFAULT_VALUE_BYTES: usize = 512 << 10;

/// The percentage of the quota at which warnings begin.
pub const WARNING_PERCENT: u64 = 80;

/// An agent's inputs to the quota and to its memory budgets. The driver passes them with
/// [`Input::Quota`](crate::io::Input::Quota).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Settings {
    /// The memory that the agent may use in bytes, or `None` if it is unknown.
    pub memory_limit: Option<u64>,
    /// The quota in bytes while this server leads. 0 disables the quota, and `None` selects the
    /// [default](default_quota).
    pub quota: Option<u64>,
    /// The memory in bytes above which the system throttles the agent, such as a cgroup's `memory.high`.
    pub soft_memory_limit: Option<u64>,
    /// Whether `memory_limit` also counts memory that is reserved but untouched, as `ulimit -d` does.
    pub counts_reserved_memory: bool,
}

impl Settings {
    /// Returns the lower of both memory limits.
    #[must_use]
    pub fn memory(&self) -> Option<u64> {
        self.memory_limit.into_iter().chain(self.soft_memory_limit).min()
    }

    /// Returns the memory for the registrations and connections of local clients, or `None` if it is unknown. The soft
    /// limit does not lower it, because an agent survives above that limit.
    #[must_use]
    pub fn local_bytes(&self) -> Option<usize> {
        let idle_agent = if self.counts_reserved_memory { 48 << 20 } else { 24 << 20 };
        let bytes = self.memory_limit?.saturating_sub(idle_agent).max(MIN_LOCAL_BYTES);
        Some(usize::try_from(bytes).unwrap_or(usize::MAX))
    }

    /// Returns the estimated memory of a connection with a blocking query.
    #[must_use]
    pub const fn connection_bytes(&self) -> usize {
        if self.counts_reserved_memory { 31 << 10 } else { 22 << 10 }
    }
}

/// Returns the default quota for a memory limit. The quota leaves room for the second store that a server holds while it
/// installs or restores a snapshot. A cluster uses the largest limit that a quorum of its voters has.
#[must_use]
pub fn default_quota(memory_limit: u64) -> u64 {
    (memory_limit.saturating_sub(BASE_MEMORY) / 8 * 3).clamp(memory_limit / 16, memory_limit / 3)
}

/// A quota for stored data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Quota {
    /// The size beyond which keys and other bulk data are refused.
    pub bytes: u64,
    /// Whether writes are refused. The default quota is not enforced before protocol 12, or if the data exceeded it
    /// when that protocol became active.
    pub is_enforced: bool,
}

impl Quota {
    /// Returns the size beyond which sessions, locks and registrations are refused too.
    #[must_use]
    pub const fn hard_limit(self) -> u64 {
        self.bytes.saturating_add(self.bytes / 8)
    }

    /// Returns the size beyond which releases, maintenance mode and check results may not grow the data either.
    pub(crate) const fn ceiling(self) -> u64 {
        self.bytes.saturating_add(self.bytes / 4)
    }

    /// Returns whether `stored` leaves no room for a large key. Refusals begin below the quota, when the next value no
    /// longer fits. `value_bytes` is the size limit for values.
    pub(crate) fn refuses_keys(self, stored: u64, value_bytes: usize) -> bool {
        let margin = (value_bytes as u64).min(self.bytes / 20);
        stored.saturating_add(margin + margin / 4) >= self.bytes
    }

    /// Returns `bytes` as a percentage of the quota, rounded down.
    #[must_use]
    pub fn percent(self, bytes: u64) -> u64 {
        bytes.saturating_mul(100) / self.bytes.max(1)
    }
}

/// The estimated memory of each table in bytes, including its indexes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Sizes {
    /// Keys and values, with their locks, lock delays and TTLs.
    pub keys: u64,
    /// Key history.
    pub history: u64,
    /// Sessions.
    pub sessions: u64,
    /// Nodes, services and checks.
    pub catalog: u64,
    /// Network coordinates.
    pub coordinates: u64,
    /// Prepared queries.
    pub queries: u64,
    /// Tokens, policies, roles, auth methods and binding rules.
    pub acl: u64,
    /// The recorded results of forwarded writes.
    pub results: u64,
    /// The tombstones of all tables.
    pub tombstones: u64,
    /// The chunks of an unfinished restore, and the tables that were decoded from them.
    pub restore: u64,
}

impl Sizes {
    /// Returns the size of all tables.
    #[must_use]
    pub const fn total(&self) -> u64 {
        self.charged() + self.tombstones + self.restore
    }

    /// Returns the size that is compared with the quota. Tombstones and an unfinished restore never cause a refusal,
    /// because no client can remove them. The leader bounds both separately.
    #[must_use]
    pub const fn charged(&self) -> u64 {
        let Self { keys, history, sessions, catalog, coordinates, queries, acl, results, .. } = *self;
        keys + history + sessions + catalog + coordinates + queries + acl + results
    }

    /// Returns the name and the size of each table.
    pub fn tables(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        [
            ("keys", self.keys),
            ("history", self.history),
            ("sessions", self.sessions),
            ("catalog", self.catalog),
            ("coordinates", self.coordinates),
            ("queries", self.queries),
            ("acl", self.acl),
            ("results", self.results),
            ("tombstones", self.tombstones),
            ("restore", self.restore),
        ]
        .into_iter()
    }
}

/// A number of bytes that is displayed in a binary unit, such as `48.0 MiB`.
#[derive(Clone, Copy, Debug)]
pub struct ByteSize(pub u64);

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match [(30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter().find(|(shift, _)| self.0 >> shift > 0) {
            Some((shift, unit)) => {
                let tenths = (u128::from(self.0) * 10) >> shift;
                write!(f, "{}.{} {unit}", tenths / 10, tenths % 10)
            }
            None => write!(f, "{} B", self.0),
        }
    }
}

/// The maximum number of parts in a [`Report`].
pub const MAX_PARTS: u32 = 100;

/// The sizes of the keys under a prefix. [`PageRequest::sizes`](super::kv::PageRequest::sizes) requests them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Report {
    /// The prefix of the request.
    pub prefix: Key,
    /// The largest folders and keys directly below the prefix, largest first. Only readable keys count.
    pub parts: Vec<Part>,
    /// The sum of the remaining parts.
    pub others: Part,
    /// The sizes of all tables, or `None` if the caller lacks `operator:read`.
    pub tables: Option<Sizes>,
    /// The quota, or `None` if there is none or the caller lacks `operator:read`.
    pub quota: Option<Quota>,
}

/// A folder or a key in a [`Report`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Part {
    /// The name without the report's prefix. A folder's name ends with a slash, and a very long name is truncated.
    pub name: Key,
    /// The number of keys.
    pub keys: u64,
    /// The estimated memory of the keys in bytes, without their history.
    pub bytes: u64,
}

//! The JSON types for keys, sessions and transactions.

use std::time::Duration;

use bytes::Bytes;
use http::HeaderName;

use super::catalog::{Check, Node, Service};
use crate::declare::Omit;

/// The response header that holds the `?after` value for the next page. The value is percent-encoded. The header is
/// absent on the last page.
pub const NEXT_AFTER: HeaderName = HeaderName::from_static("x-lictor-next-after");

/// The request header that replaces the `?after` or `?cursor` of a listing, for a value that is too long for a URL. The
/// value is percent-encoded. An agent that supports the header names it in the `Vary` header of its response.
pub const AFTER: HeaderName = HeaderName::from_static("x-lictor-after");

/// The response header that holds the store's index at the time the page was read.
pub const STORE_INDEX: HeaderName = HeaderName::from_static("x-lictor-store-index");

object! {
    /// An entry of the key-value store.
    Entry / EntryJson<'a> {
        /// The number of times that a session has acquired the key.
        "LockIndex" lock_index: u64,
        /// The key. Bytes that are not UTF-8 appear as U+FFFD.
        "Key" key: String => Cow<'a, str>,
        /// A number that the writer stored with the value.
        "Flags" flags: u64,
        /// The value.
        "Value" value: Bytes => Option<Base64<'a>>,
        /// The ID of the session that holds the key's lock.
        "Session" [skip_serializing_if = "Omit::is_empty"] session: Option<String> => Option<Text<SessionId>>,
        /// The index of the write that created the object.
        "CreateIndex" create_index: u64,
        /// The index of the last write that changed the object.
        "ModifyIndex" modify_index: u64,
    }
}

impl Entry {
    /// Returns the value as text, or `None` if it is not UTF-8.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(&self.value).ok()
    }

    /// Returns whether `session` holds the key's lock.
    #[must_use]
    pub fn is_held_by(&self, session: &str) -> bool {
        self.session.as_deref() == Some(session)
    }
}

/// An entry with its TTL, as paged listings and reads with `?ttl` return it.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct EntryWithTtl {
    /// The entry.
    #[serde(flatten)]
    pub entry: Entry,
    /// The TTL from the key's last write, such as `1m30s`. `None` if the key does not expire.
    #[serde(rename = "TTL", default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    /// The earliest time at which the key can expire, in RFC 3339 format. It is computed from the leader's wall clock
    /// when the key is written. The key is normally deleted slightly later, by about 5% of the TTL.
    #[serde(rename = "ExpiresAfter", default, skip_serializing_if = "Option::is_none")]
    pub expires_after: Option<String>,
}

/// Converts an entry that has no TTL.
impl From<Entry> for EntryWithTtl {
    fn from(entry: Entry) -> Self {
        Self { entry, ttl: None, expires_after: None }
    }
}

object! {
    /// The response to a request that creates a session.
    CreatedSession / CreatedSessionJson {
        /// The ID of the new session.
        "ID" id: String => Text<SessionId>,
    }
}

object! {
    /// A session.
    Session / SessionJson<'a> {
        /// The ID.
        "ID" id: String => Text<SessionId>,
        /// The display name.
        "Name" name: String => &'a str,
        /// The node that the session belongs to.
        "Node" node: String => &'a str,
        /// The checks that the session depends on. The session ends if one of them fails.
        "Checks" checks: Vec<String> => &'a [String],
        /// The node checks that the session depends on. The session ends if one of them fails.
        "NodeChecks" node_checks: Vec<String> => &'a [String],
        /// The service checks that the session depends on. The session ends if one of them fails.
        "ServiceChecks" service_checks: Vec<SessionCheck> => Option<Vec<SessionCheckJson<'a>>>,
        /// The lock delay. After the session ends, its locks cannot be acquired for this long.
        "LockDelay" lock_delay: Duration => u64,
        /// What happens to locked keys when the session ends: `release` or `delete`.
        "Behavior" behavior: String => Text<Behavior>,
        /// The time to live, such as `15s`. Empty if the session has none.
        "TTL" ttl: String => &'a str,
        /// The index of the write that created the object.
        "CreateIndex" create_index: u64,
        /// The index of the last write that changed the object.
        "ModifyIndex" modify_index: u64,
    }
}

object! {
    /// A service check that a session depends on.
    SessionCheck / SessionCheckJson<'a> {
        /// The ID of the check.
        "ID" id: String => &'a str,
    }
}

object! {
    /// The outcome of a transaction.
    #[must_use = "check the outcome, because the transaction may have been rolled back"]
    TxnOutcome / TxnOutcomeJson<'a> {
        /// The objects that the operations read or wrote. Empty after a rollback.
        "Results" results: Vec<TxnResult> => Option<Vec<TxnResultJson<'a>>>,
        /// The operations that failed. Empty after a commit.
        "Errors" errors: Vec<TxnError> => Option<Vec<TxnErrorJson<'a>>>,
        /// The index at which a read-only transaction was evaluated.
        "Index" [skip_serializing_if = "Omit::is_empty"] index: Option<u64>,
        /// The time in nanoseconds since the server's last contact with the leader. Set only for read-only
        /// transactions.
        "LastContact" [skip_serializing_if = "Omit::is_empty"] last_contact: Option<u64>,
        /// Whether the server knew a leader. Set only for read-only transactions.
        "KnownLeader" [skip_serializing_if = "Omit::is_empty"] known_leader: Option<bool>,
    }
}

impl TxnOutcome {
    /// Returns whether the transaction was committed. If not, none of its operations were applied.
    #[must_use]
    pub fn is_committed(&self) -> bool {
        self.errors.is_empty()
    }

    /// Returns the key-value entries among the results. An entry includes its value only if it comes from a read
    /// operation.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.results.iter().filter_map(|result| result.kv.as_ref())
    }
}

object! {
    /// One result of a transaction. Exactly one field is set.
    TxnResult / TxnResultJson<'a> {
        /// A key-value entry.
        "KV" [skip_serializing_if = "Omit::is_empty"] kv: Option<Entry> => Option<EntryJson<'a>>,
        /// A node.
        "Node" [skip_serializing_if = "Omit::is_empty"] node: Option<Node> => Option<Box<NodeJson<'a>>>,
        /// A service instance.
        "Service" [skip_serializing_if = "Omit::is_empty"] service: Option<Service> => Option<Box<ServiceJson<'a>>>,
        /// A check.
        "Check" [skip_serializing_if = "Omit::is_empty"] check: Option<Check> => Option<Box<CheckJson<'a>>>,
    }
}

object! {
    /// The failure of one operation of a transaction.
    TxnError / TxnErrorJson<'a> {
        /// The position of the operation, starting at 0.
        "OpIndex" op_index: usize,
        /// The error message.
        "What" what: String => &'a str,
    }
}

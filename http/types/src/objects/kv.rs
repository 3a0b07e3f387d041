//! The JSON objects and headers for keys.

use bytes::Bytes;
use http::HeaderName;

/// The response header that holds the `?after` value for the next page. The value is percent-encoded. The header is
/// absent on the last page.
pub const NEXT_AFTER: HeaderName = HeaderName::from_static("x-lictor-next-after");

/// The request header that replaces the `?after` or `?cursor` of a listing, for a value that is too long for a URL. The
/// value is percent-encoded. An agent that supports the header names it in the `Vary` header of its response.
pub const AFTER: HeaderName = HeaderName::from_static("x-lictor-after");

/// The response header that holds the store's index at the time the page was read.
pub const STORE_INDEX: HeaderName = HeaderName::from_static("x-lictor-store-index");

objects! {
    /// The indexes that every stored object has.
    schema Indexes {
        "CreateIndex" create_index: u64 = "The index of the write that created the object.",
        "ModifyIndex" modify_index: u64 = "The index of the last write that changed the object.",
    }

    /// A key with its value.
    struct Entry / EntryJson<'a> {
        /// The number of times that the key has been acquired.
        "LockIndex" lock_index: u64,
        /// The name. Invalid UTF-8 becomes U+FFFD.
        "Key" key: String => Cow<'a, str>,
        /// The number that was stored with the value.
        "Flags" flags: u64,
        /// The value, or `null` if it is empty.
        "Value" value: Bytes as "base64 | null" => Option<Base64<'a>>,
        /// The session that holds the lock.
        "Session"? session: Option<String> => Option<Text<SessionId>>,
        /// The index of the write that created the object.
        "CreateIndex" create_index: u64,
        /// The index of the last write that changed the object.
        "ModifyIndex" modify_index: u64,
        example = r#"{"Key": "app/counter", "Value": "MQ==", "Flags": 0, "LockIndex": 0, "CreateIndex": 6,
            "ModifyIndex": 6}"#
    }

    /// An entry with its TTL, as paged listings and reads with `?ttl` return it.
    struct EntryWithTtl as "Entry" {
        ..entry: Entry,
        /// The key's TTL, in pages and in reads with `ttl`.
        "TTL"? ttl: Option<String> as "duration",
        /// The time before which the key does not expire.
        ///
        /// The time is in RFC 3339 format, and comes from the leader's clock. The key is normally deleted later, by
        /// about 5% of the TTL.
        "ExpiresAfter"? expires_after: Option<String>,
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

/// Converts an entry that has no TTL.
impl From<Entry> for EntryWithTtl {
    fn from(entry: Entry) -> Self {
        Self { entry, ttl: None, expires_after: None }
    }
}

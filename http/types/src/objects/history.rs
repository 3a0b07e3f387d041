//! The JSON types for key history.

use super::kv::Entry;
use crate::declare::Omit;

object! {
    /// A prefix for which history is enabled.
    HistoryPrefix / HistoryPrefixJson<'a> {
        /// The prefix. Empty for all keys.
        "Prefix" prefix: String => Cow<'a, str>,
        /// The maximum number of versions per key, including the current version.
        "MaxVersions" max_versions: u32,
        /// How long a version is kept after it was replaced, such as `720h0m0s`.
        "MaxAge" max_age: String,
        /// The maximum total size of all earlier versions under the prefix, in bytes.
        "MaxBytes" max_bytes: u64,
        /// The index at which the retained history begins.
        "Since" since: u64,
        /// The number of keys that have retained history.
        "Keys" keys: usize,
        /// The current size in bytes, which counts towards `MaxBytes`.
        "Bytes" bytes: u64,
    }
}

object! {
    /// A page of the versions of a key, or of the keys under a prefix.
    KeyHistory / KeyHistoryJson<'a> {
        /// The history-enabled prefix that covers the requested keys.
        "Prefix" prefix: String => Cow<'a, str>,
        /// The oldest index at which all requested keys can be read.
        "Since" since: u64,
        /// The versions, newest first.
        "Versions" versions: Vec<KeyVersion> => Vec<KeyVersionJson<'a>>,
        /// The value of `?cursor` for the next page. Absent on the last page.
        "Next" [skip_serializing_if = "Omit::is_empty"] next: Option<String>,
    }
}

object! {
    /// One version of a key.
    KeyVersion / KeyVersionJson<'a> {
        /// The key.
        "Key" key: String => Cow<'a, str>,
        /// The index of the change that produced the version.
        "Index" index: u64,
        /// The time of the change, in RFC 3339 format. Absent if the change precedes the retained history.
        "Time" [skip_serializing_if = "Omit::is_empty"] time: Option<String>,
        /// The accessor ID of the token that made the change. Absent if the caller lacks `acl:read`, or if the token is
        /// not known.
        "AccessorID" [skip_serializing_if = "Omit::is_empty"] accessor_id: Option<String> => Option<Text<Uuid>>,
        /// The entry, or `None` if the change deleted the key.
        "Entry" entry: Option<Entry> => Option<EntryJson<'a>>,
    }
}

object! {
    /// A page of the differences between two indexes.
    KeyDiff / KeyDiffJson<'a> {
        /// The index of the first state.
        "From" from: u64,
        /// The index at which the diff ends. If the request has no `?to`, this is the current index, which a client can
        /// pass as `?cas` in a rollback.
        "To" to: u64,
        /// The keys whose existence, value or flags differ, in byte order.
        "Differences" differences: Vec<KeyDifference> => Vec<KeyDifferenceJson<'a>>,
        /// The value of `?cursor` for the next page. Absent on the last page.
        "Next" [skip_serializing_if = "Omit::is_empty"] next: Option<String>,
    }
}

object! {
    /// A key that differs between two indexes, with its entry at each index.
    KeyDifference / KeyDifferenceJson<'a> {
        /// The key.
        "Key" key: String => Cow<'a, str>,
        /// The entry at the index `From`, or `None` if the key did not exist.
        "Before" before: Option<Entry> => Option<EntryJson<'a>>,
        /// The entry at the index `To`, or `None` if the key did not exist.
        "After" after: Option<Entry> => Option<EntryJson<'a>>,
    }
}

object! {
    /// The outcome of a rollback.
    #[must_use = "check the outcome, because the condition of the rollback may have failed"]
    RollbackOutcome / RollbackOutcomeJson<'a> {
        /// Whether the rollback was applied. `false` means that the `?cas` condition failed and nothing was changed.
        "Applied" applied: bool,
        /// The index of the rollback.
        "Index" index: u64,
        /// The keys that were written.
        "Written" written: Vec<String> => Vec<Cow<'a, str>>,
        /// The keys that were deleted.
        "Deleted" deleted: Vec<String> => Vec<Cow<'a, str>>,
    }
}

//! Key history.

use std::borrow::Cow;

use uuid::Uuid;

use super::borrowed::Text;
use super::kv::{Entry, EntryJson};
use super::object::Omit;

object! {
    /// A prefix for which history is enabled.
    HistoryPrefix / HistoryPrefixJson<'a> {
        /// The prefix. Empty for all keys.
        "Prefix" prefix: String => Cow<'a, str>,
        /// The number of versions that are kept for each key, including the current version.
        "MaxVersions" max_versions: u32,
        /// How long a version is kept after it was replaced, such as `720h0m0s`.
        "MaxAge" max_age: String,
        /// The largest size of all earlier versions under the prefix.
        "MaxBytes" max_bytes: u64,
        /// The index from which changes are retained.
        "Since" since: u64,
        /// The number of keys about which history retains something.
        "Keys" keys: usize,
        /// The size that counts towards `MaxBytes`.
        "Bytes" bytes: u64,
    }
}

object! {
    /// A page of the versions of a key, or of the keys under a prefix.
    KeyHistory / KeyHistoryJson<'a> {
        /// The prefix with history that contains the keys.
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
        /// The time of that change in RFC 3339. Absent if the change precedes the retained history.
        "Time" [skip_serializing_if = "Omit::is_empty"] time: Option<String>,
        /// The accessor of the writer's token. Absent without `acl:read`, and if no known token made the change.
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
        /// The index of the second state. Without `?to`, it is the current index, and a rollback can use it as `?cas`.
        "To" to: u64,
        /// The keys whose existence, value or flags differ, in byte order.
        "Differences" differences: Vec<KeyDifference> => Vec<KeyDifferenceJson<'a>>,
        /// The value of `?cursor` for the next page. Absent on the last page.
        "Next" [skip_serializing_if = "Omit::is_empty"] next: Option<String>,
    }
}

object! {
    /// The two states of a key that differ.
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
        /// Whether the condition held. Otherwise nothing was changed.
        "Applied" applied: bool,
        /// The index of the rollback.
        "Index" index: u64,
        /// The keys that were written.
        "Written" written: Vec<String> => Vec<Cow<'a, str>>,
        /// The keys that were deleted.
        "Deleted" deleted: Vec<String> => Vec<Cow<'a, str>>,
    }
}

//! The JSON objects for key history.

use super::kv::Entry;

objects! {
    /// The retention limits of a prefix.
    schema HistoryLimits {
        "MaxVersions"? max_versions: Option<u64> = "The number of versions per key.",
        "MaxAge"? max_age: Option<Nanos> = "The age of a version.",
        "MaxBytes"? max_bytes: Option<u64> = "The size of all versions.",
        example = r#"{"MaxVersions": 20, "MaxAge": "720h", "MaxBytes": 67108864}"#
    }

    /// A prefix for which history is enabled.
    struct HistoryPrefix / HistoryPrefixJson<'a> {
        /// The prefix.
        "Prefix" prefix: String => Cow<'a, str>,
        /// The number of versions per key.
        "MaxVersions" max_versions: u32 as "?",
        /// The age of a version.
        ///
        /// The age counts from the time at which the version was replaced.
        "MaxAge" max_age: String as "duration?",
        /// The size of all versions.
        "MaxBytes" max_bytes: u64 as "?",
        /// The first retained index.
        "Since" since: u64,
        /// The current number of keys with a history.
        "Keys" keys: usize,
        /// The current size of the history.
        "Bytes" bytes: u64,
    }

    /// A page of versions.
    struct KeyHistory / KeyHistoryJson<'a> {
        /// The prefix for which history is enabled.
        "Prefix" prefix: String => Cow<'a, str>,
        /// The first retained index.
        "Since" since: u64,
        /// The versions.
        "Versions" versions: Vec<KeyVersion> => Vec<KeyVersionJson<'a>>,
        /// The `cursor` of the next page.
        "Next"? next: Option<String>,
    }

    /// A version of a key.
    struct KeyVersion / KeyVersionJson<'a> {
        /// The name.
        "Key" key: String => Cow<'a, str>,
        /// The index of the write.
        "Index" index: u64,
        /// The time of the write.
        ///
        /// Absent if the write precedes the retained history.
        "Time"? time: Option<String> as "time",
        /// The writer's token.
        ///
        /// Absent if the caller lacks `acl:read`, or if the token is not known.
        "AccessorID"? accessor_id: Option<String> => Option<Text<Uuid>>,
        /// The entry, or `null` for a deletion.
        "Entry" entry: Option<Entry> => Option<EntryJson<'a>>,
    }

    /// A page of the differences between two indexes.
    struct KeyDiff as "Diff" / KeyDiffJson<'a> {
        /// The earlier index.
        "From" from: u64,
        /// The later index.
        ///
        /// Without `?to`, this is the current index, which a rollback can pass as `?cas`.
        "To" to: u64,
        /// The keys that differ.
        "Differences" differences: Vec<KeyDifference> => Vec<KeyDifferenceJson<'a>>,
        /// The `cursor` of the next page.
        "Next"? next: Option<String>,
    }

    /// A key that differs between two indexes.
    struct KeyDifference as "Difference" / KeyDifferenceJson<'a> {
        /// The name.
        "Key" key: String => Cow<'a, str>,
        /// The earlier entry, or `null` if absent.
        "Before" before: Option<Entry> => Option<EntryJson<'a>>,
        /// The later entry, or `null` if absent.
        "After" after: Option<Entry> => Option<EntryJson<'a>>,
    }

    /// The outcome of a rollback.
    #[must_use = "check the outcome, because the condition of the rollback may have failed"]
    struct RollbackOutcome as "Rollback" / RollbackOutcomeJson<'a> {
        /// Whether the condition of `cas` was met.
        "Applied" applied: bool,
        /// The index of the write.
        "Index" index: u64,
        /// The written keys.
        "Written" written: Vec<String> => Vec<Cow<'a, str>>,
        /// The deleted keys.
        "Deleted" deleted: Vec<String> => Vec<Cow<'a, str>>,
    }
}

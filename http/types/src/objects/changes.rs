//! The events of a change stream (`/v1/changes`). Consul does not have these objects.

use super::catalog::ServiceHealth;
use super::kv::Entry;

objects! {
    /// Further selectors of a change stream.
    struct ChangeSelectors {
        /// Single keys.
        "Keys" keys: Vec<String> as "?",
        /// Key prefixes. An empty prefix selects all keys.
        "Prefixes" prefixes: Vec<String> as "?",
        /// The names of services.
        "Services" services: Vec<String> as "?",
        example = r#"{"Keys": ["a"], "Prefixes": ["app/"], "Services": ["web"]}"#
    }

    /// One line of a change stream.
    ///
    /// A *unit* is a sequence of events that moves the client from one state of the store to a later state. A unit
    /// starts with an event of type `state`, `reset` or `change`. If an event has `More` set, the unit continues in the
    /// next event, which has type `part`. Apply the events of a unit in order, and use the result only after the unit's
    /// last event. Discard an incomplete unit if a `reset` arrives or the stream ends.
    struct ChangeEvent / ChangeEventJson<'a> {
        /// The kind of event.
        "Type" kind: String as "'state' | 'reset' | 'change' | 'part' | 'heartbeat' | 'error'" => &'a str,
        /// The index after the update, in its last part only.
        "Index"? index: Option<u64>,
        /// The position after the update, in its last part only.
        ///
        /// Pass it as `?cursor=` to resume the stream.
        "Cursor"? cursor: Option<String>,
        /// The cause of a reset.
        ///
        /// The causes are `expired`, `restored`, `permissions`, `selectors`, `unknown-index` and `lagging`.
        "Reason"? reason: String => &'a str,
        /// Whether intermediate values may be missing, after slow reading, a reconnect, an election, a large deletion
        /// or a purge.
        "Merged"? merged: bool,
        /// Whether a `part` continues this event.
        "More"? more: bool,
        /// The written entries, as in `/v1/kv`. Invalid UTF-8 in names becomes U+FFFD, so different names can look
        /// equal.
        "Keys"? keys: Vec<Entry> => Vec<EntryJson<'a>>,
        /// The deleted names, which you may never have received.
        "DeletedKeys"? deleted_keys: Vec<String> => Vec<Cow<'a, str>>,
        /// The services whose instances changed.
        "Services"? services: Vec<ServiceChange> => Vec<ServiceChangeJson<'a>>,
        /// In a heartbeat: whether the server knows a leader.
        ///
        /// Without a leader, a stream that uses stale reads may lag behind.
        "KnownLeader"? known_leader: Option<bool>,
        /// The message of an error.
        "Error"? error: String,
        /// The HTTP status of an error.
        ///
        /// After status 429 or 5xx, resuming the stream may succeed.
        "Status"? status: Option<u16>,
        example = r#"{"Type": "change", "Index": 19, "Cursor": "19-5f3a", "DeletedKeys": ["config/color"]}"#
    }

    /// The changes to one service.
    struct ServiceChange / ServiceChangeJson<'a> {
        /// The name of the service, in lowercase.
        "Name" name: String => &'a str,
        /// Whether `Instances` replaces all instances.
        "Complete"? complete: bool,
        /// The added or changed instances, as in `/v1/health/service`.
        "Instances"? instances: Vec<ServiceHealth> => Vec<ServiceHealthJson<'a>>,
        /// The removed instances, each with `Node` and `ID`.
        "Removed"? removed: Vec<RemovedInstance> => Vec<RemovedInstanceJson<'a>>,
    }

    /// A service instance that no longer exists.
    struct RemovedInstance / RemovedInstanceJson<'a> {
        /// The name of the node.
        "Node" node: String => &'a str,
        /// The ID of the instance.
        "ID" id: String => &'a str,
    }
}

impl ChangeEvent {
    /// The event type for the full state at the start of a new stream.
    pub const STATE: &'static str = "state";
    /// The event type for a full state that replaces all of the client's data.
    pub const RESET: &'static str = "reset";
    /// The event type for an incremental change to the client's current state.
    pub const CHANGE: &'static str = "change";
    /// The event type for a continuation. It follows an event that has `More` set.
    pub const PART: &'static str = "part";
    /// The event type that only advances the cursor.
    pub const HEARTBEAT: &'static str = "heartbeat";
    /// The event type that ends a failed stream.
    pub const ERROR: &'static str = "error";
}

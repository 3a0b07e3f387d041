//! The events of a change stream (`/v1/changes`). Consul does not have these objects.

use super::catalog::ServiceHealth;
use super::kv::Entry;
use crate::declare::Omit;

object! {
    /// The body of `POST /v1/changes`.
    ChangeSelectors {
        /// The individual keys to watch.
        "Keys" keys: Vec<String>,
        /// The key prefixes to watch. The empty prefix selects all keys.
        "Prefixes" prefixes: Vec<String>,
        /// The names of the services to watch.
        "Services" services: Vec<String>,
    }
}

object! {
    /// One event of a change stream.
    ///
    /// A *unit* is a sequence of events that moves the client from one state of the store to a later state. A unit
    /// starts with an event of type `state`, `reset` or `change`. If an event has `More` set, the unit continues in the
    /// next event, which has type `part`. Apply the events of a unit in order, and use the result only after the unit's
    /// last event. Discard an incomplete unit if a `reset` arrives or the stream ends.
    ChangeEvent / ChangeEventJson<'a> {
        /// The event type, which is one of the associated constants, such as [`ChangeEvent::CHANGE`].
        "Type" kind: String => &'a str,
        /// The store index that the client has reached after this event. Absent in error events and in events that have
        /// `More` set.
        "Index" [skip_serializing_if = "Omit::is_empty"] index: Option<u64>,
        /// The value of `?cursor=` that resumes the stream after this event. Present whenever `Index` is present.
        "Cursor" [skip_serializing_if = "Omit::is_empty"] cursor: Option<String>,
        /// The cause of a reset: `expired`, `restored`, `permissions`, `selectors`, `unknown-index` or `lagging`.
        "Reason" [skip_serializing_if = "Omit::is_empty"] reason: String => &'a str,
        /// Whether this change may combine several writes. If so, the states between those writes are skipped.
        "Merged" [skip_serializing_if = "Omit::is_empty"] merged: bool,
        /// Whether the next event continues this one. A full state, a reset or a change can be split across several
        /// events.
        "More" [skip_serializing_if = "Omit::is_empty"] more: bool,
        /// The keys that were created or changed.
        "Keys" [skip_serializing_if = "Vec::is_empty"] keys: Vec<Entry> => Vec<EntryJson<'a>>,
        /// The keys that were deleted. The list may include keys that the client never received.
        "DeletedKeys" [skip_serializing_if = "Vec::is_empty"] deleted_keys: Vec<String> => Vec<Cow<'a, str>>,
        /// The services whose instances changed.
        "Services" [skip_serializing_if = "Vec::is_empty"] services: Vec<ServiceChange> => Vec<ServiceChangeJson<'a>>,
        /// Whether the server knows a leader. Set only in heartbeats. Without a leader, a stream that uses stale reads
        /// may lag behind.
        "KnownLeader" [skip_serializing_if = "Omit::is_empty"] known_leader: Option<bool>,
        /// The message of an error event.
        "Error" [skip_serializing_if = "Omit::is_empty"] error: String,
        /// The HTTP status of an error event. After status 429 or 5xx, resuming the stream may succeed.
        "Status" [skip_serializing_if = "Omit::is_empty"] status: Option<u16>,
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

object! {
    /// The changes to one service. An instance is identified by its node name and its ID.
    ServiceChange / ServiceChangeJson<'a> {
        /// The name of the service, in lowercase.
        "Name" name: String => &'a str,
        /// Whether `Instances` is the full list of instances, which replaces the client's list.
        "Complete" [skip_serializing_if = "Omit::is_empty"] complete: bool,
        /// The instances that were added or changed, with their nodes and checks.
        "Instances" [skip_serializing_if = "Vec::is_empty"] instances: Vec<ServiceHealth> => Vec<ServiceHealthJson<'a>>,
        /// The instances that were removed.
        "Removed" [skip_serializing_if = "Vec::is_empty"] removed: Vec<RemovedInstance> => Vec<RemovedInstanceJson<'a>>,
    }
}

object! {
    /// A service instance that no longer exists.
    RemovedInstance / RemovedInstanceJson<'a> {
        /// The name of the node.
        "Node" node: String => &'a str,
        /// The ID of the instance.
        "ID" id: String => &'a str,
    }
}

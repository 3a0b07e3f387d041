//! The events of a change stream (`/v1/changes`). Consul does not have these objects.

use std::borrow::Cow;

use super::catalog::{ServiceHealth, ServiceHealthJson};
use super::kv::{Entry, EntryJson};
use super::object::Omit;

object! {
    /// The body of `POST /v1/changes`.
    ChangeSelectors {
        /// Single keys.
        "Keys" keys: Vec<String>,
        /// Key prefixes. The empty prefix selects all keys.
        "Prefixes" prefixes: Vec<String>,
        /// The names of services.
        "Services" services: Vec<String>,
    }
}

object! {
    /// One event of a change stream.
    ///
    /// A *unit* takes the client from one state of the store to a later one. It starts with an event of the type `state`, `reset`
    /// or `change`. While an event has `More`, the unit continues in the next event, which has the type `part`. Apply the events of
    /// a unit in order, and use the result only after the last one. Discard an incomplete unit if a `reset` arrives or the
    /// stream ends.
    ChangeEvent / ChangeEventJson<'a> {
        /// One of the associated constants, such as [`ChangeEvent::CHANGE`].
        "Type" kind: String => &'a str,
        /// The index of the state that the client holds after this event. Absent if `More` is set, and in errors.
        "Index" [skip_serializing_if = "Omit::is_empty"] index: Option<u64>,
        /// The value of `?cursor=` that resumes the stream after this event. Present whenever `Index` is.
        "Cursor" [skip_serializing_if = "Omit::is_empty"] cursor: Option<String>,
        /// The cause of a reset: `expired`, `restored`, `permissions`, `selectors`, `unknown-index` or `lagging`.
        "Reason" [skip_serializing_if = "Omit::is_empty"] reason: String => &'a str,
        /// Whether this change may combine several writes, so that the states between them are skipped.
        "Merged" [skip_serializing_if = "Omit::is_empty"] merged: bool,
        /// Whether the unit continues in the next event.
        "More" [skip_serializing_if = "Omit::is_empty"] more: bool,
        /// The keys that were created or changed.
        "Keys" [skip_serializing_if = "Vec::is_empty"] keys: Vec<Entry> => Vec<EntryJson<'a>>,
        /// The keys that were deleted. The list may include keys that the client never received.
        "DeletedKeys" [skip_serializing_if = "Vec::is_empty"] deleted_keys: Vec<String> => Vec<Cow<'a, str>>,
        /// The services whose instances changed.
        "Services" [skip_serializing_if = "Vec::is_empty"] services: Vec<ServiceChange> => Vec<ServiceChangeJson<'a>>,
        /// In a heartbeat, whether the server knows a leader. Without a leader, a stale stream may be behind.
        "KnownLeader" [skip_serializing_if = "Omit::is_empty"] known_leader: Option<bool>,
        /// The message of an error.
        "Error" [skip_serializing_if = "Omit::is_empty"] error: String,
        /// The HTTP status of an error. Resuming may succeed after 429 and 5xx.
        "Status" [skip_serializing_if = "Omit::is_empty"] status: Option<u16>,
    }
}

impl ChangeEvent {
    /// The type of the full state at the start of a new stream.
    pub const STATE: &'static str = "state";
    /// The type of a full state that replaces everything that the client holds.
    pub const RESET: &'static str = "reset";
    /// The type of the changes since the previous unit.
    pub const CHANGE: &'static str = "change";
    /// The type of the continuation of a unit.
    pub const PART: &'static str = "part";
    /// The type of an event that only advances the cursor.
    pub const HEARTBEAT: &'static str = "heartbeat";
    /// The type of the last event of a stream that failed.
    pub const ERROR: &'static str = "error";
}

object! {
    /// The changes of one service. An instance is identified by the name of its node and its ID.
    ServiceChange / ServiceChangeJson<'a> {
        /// The name of the service, in lowercase.
        "Name" name: String => &'a str,
        /// Whether `Instances` lists all instances, and so replaces those that the client holds.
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

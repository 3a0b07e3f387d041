//! The JSON objects that explain health changes, locks and access decisions.

use std::time::Duration;

objects! {
    /// The recent events that one server has recorded.
    struct Activity {
        /// The time at which the server started recording.
        "RecordedSince"? recorded_since: Option<String> as "time",
        /// Whether the token's rules can hide nodes or services.
        "Filtered" filtered: bool,
        /// The events, newest first.
        "Events" events: Vec<ActivityEvent>,
        /// The checks that are not passing, if the server has seen them enter their status.
        "Failing" failing: Vec<FailingCheck>,
    }

    /// One change in the datacenter. A field that does not apply is an empty string.
    struct ActivityEvent {
        /// The time at which the server applied the change.
        "Time" time: String as "time",
        /// The category of the change.
        "Subject" subject: String as "'leader' | 'members' | 'health' | 'locks' | 'jobs'",
        /// The kind of change, such as `check-critical`.
        "Kind" kind: String,
        /// The name of the node.
        "Node" node: String,
        /// The name of the service.
        "Service" service: String,
        /// The key of a lock, or the prefix of a job's keys.
        "Key" key: String,
        /// The name of the check or session.
        "Name" name: String,
        /// A sentence that describes the change, followed by details such as the start of a check's output.
        "Text" text: String,
    }

    /// The time at which a check entered its current status.
    struct FailingCheck {
        /// The name of the node.
        "Node" node: String,
        /// The ID of the check.
        "CheckID" check_id: String,
        /// The status.
        "Status" status: String,
        /// The time of the change.
        "Since" since: String as "time",
    }

    /// The locks below a key prefix.
    struct LockReport {
        /// The locked keys, sorted by key.
        "Locks" locks: Vec<HeldLock>,
        /// The keys that cannot be locked until their lock delay ends, sorted by key.
        "Delays" delays: Vec<DelayedLock>,
        /// Whether the token's rules can hide keys below the prefix.
        "Filtered" filtered: bool,
        /// Whether a list has reached its [limit](limits.md).
        "Truncated" truncated: bool,
    }

    /// A locked key.
    struct HeldLock {
        /// The key.
        "Key" key: String,
        /// `held` for a lock. For a semaphore `slot` or `waiting`, or `contending` if its record is unreadable.
        "State" state: String as "'held' | 'slot' | 'waiting' | 'contending'",
        /// The number of slots of a semaphore.
        "Limit"? limit: Option<u64>,
        /// The ID of the session that holds the key.
        "Session" session: String,
        /// The session, unless the token may not read it.
        "Holder"? holder: Option<LockHolder>,
        /// The whole seconds since the session acquired the key, unless they are unknown.
        "AgeSeconds"? age_seconds: Option<u64>,
        /// Whether the server has seen the acquisition. If not, the lock may be older than `AgeSeconds`.
        "AgeExact" age_exact: bool,
        /// The number of times that the key was locked.
        "LockIndex" lock_index: u64,
    }

    /// The session that holds a lock.
    struct LockHolder {
        /// The label.
        "Name" name: String,
        /// The name of the session's node.
        "Node" node: String,
        /// The TTL as it was given, or an empty string if the session needs no renewal.
        "TTL" ttl: String,
        /// The nanoseconds for which lost locks stay unavailable.
        "LockDelay" lock_delay: Duration as "unsigned",
        /// The IDs of the checks whose failure ends the session.
        "Checks" checks: Vec<String>,
    }

    /// A key whose lock delay is running.
    struct DelayedLock {
        /// The key.
        "Key" key: String,
        /// The seconds until the key can be locked again, rounded up.
        "RemainingSeconds" remaining_seconds: u64,
    }

    /// The decision whether a token has a permission.
    struct AccessDecision {
        /// Whether the token has the permission.
        "Allowed" allowed: bool,
        /// What has decided: `rule`, `hidden`, `default-policy`, `needs-rule`, `management`, `not-enforced`,
        /// `down-policy`, `unparsable`, `invalid-token` or `disabled`.
        "Basis" basis: String,
        /// The deciding rule in the syntax of policies, or an empty string.
        "Rule" rule: String,
        /// The sources of that rule, if the datacenter stores the token.
        "Sources" sources: Vec<RuleSource>,
        /// A sentence that gives the basis, the rule and its sources.
        "Reason" reason: String,
        /// The accessor of the token, or an empty string if no stored token has decided.
        "AccessorID" accessor_id: String,
        /// The token's description and the start of its accessor, as in the log.
        "Token" token: String,
    }

    /// A policy or identity from which a token has a rule.
    struct RuleSource {
        /// The kind of source.
        "Kind" kind: String as "'policy' | 'service identity' | 'node identity' | 'token'",
        /// The name of the source.
        "Name" name: String,
        /// The role that links the token to the source.
        "Role"? role: Option<String>,
    }
}

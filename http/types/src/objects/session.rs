//! The JSON objects for sessions.

use std::time::Duration;

use lictor_base::duration;

objects! {
    /// The result of creating an object.
    struct CreatedSession as "Created" / CreatedSessionJson {
        /// The ID of the object.
        "ID" id: String => Text<SessionId>,
        example = r#"{"ID": "adf4238a-882b-9ddc-4a9d-5b6758e4159e"}"#
    }

    /// The settings of a new session.
    #[must_use]
    struct NewSession as "SessionDefinition" {
        /// A label.
        "Name"? name: String,
        /// The session's node (the agent's).
        "Node"? node: Option<String>,
        /// The time within which the session must be renewed (unlimited).
        "TTL"? ttl: String as "duration",
        /// How long lost locks stay unavailable (`15s`).
        "LockDelay"? [Option<Nanos>] lock_delay: String,
        /// What happens to the locked keys when the session ends (`release`).
        "Behavior"? behavior: String as "'release' | 'delete'",
        /// The IDs of checks whose failure ends the session (`serfHealth`).
        "Checks"? [Option<Vec<CheckId>>] checks: Option<Vec<String>>,
        /// The same, for node checks.
        "NodeChecks"? [Option<Vec<CheckId>>] node_checks: Option<Vec<String>>,
        /// The same, for service checks, as objects with an `ID`.
        "ServiceChecks"? service_checks: Vec<SessionCheck>,
        example = r#"{"Name": "worker", "TTL": "60s", "Behavior": "delete"}"#
    }

    /// A service check whose failure ends a session.
    struct SessionCheck / SessionCheckJson<'a> {
        /// The ID of the check.
        "ID" [CheckId] id: String => &'a str,
    }

    /// A session.
    struct Session / SessionJson<'a> {
        /// The UUID.
        "ID" id: String => Text<SessionId>,
        /// The label.
        "Name" name: String => &'a str,
        /// The name of the session's node.
        "Node" node: String => &'a str,
        /// The IDs of all checks whose failure ends the session.
        "Checks" checks: Vec<String> => &'a [String],
        /// The node checks among them.
        "NodeChecks" node_checks: Vec<String> => &'a [String],
        /// The service checks among them.
        "ServiceChecks"
        service_checks: Vec<SessionCheck> as "SessionCheck[] | null" => Option<Vec<SessionCheckJson<'a>>>,
        /// The nanoseconds for which lost locks stay unavailable.
        "LockDelay" lock_delay: Duration as "unsigned" => u64,
        /// What happens to the locked keys when the session ends.
        "Behavior" behavior: String as "'release' | 'delete'" => Text<Behavior>,
        /// The TTL as it was given, or an empty string.
        "TTL" ttl: String => &'a str,
        /// The index of the write that created the object.
        "CreateIndex" create_index: u64,
        /// The index of the last write that changed the object.
        "ModifyIndex" modify_index: u64,
        example = r#"{"ID": "adf4238a-882b-9ddc-4a9d-5b6758e4159e", "Name": "worker", "Node": "one",
            "Checks": ["serfHealth"], "NodeChecks": ["serfHealth"], "ServiceChecks": null, "LockDelay": 15000000000,
            "Behavior": "delete", "TTL": "60s", "CreateIndex": 9, "ModifyIndex": 9}"#
    }
}

impl NewSession {
    /// Creates the settings for a session with this display name.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// Sets the TTL. The session ends if it is not renewed within this time. By default, the agent requires a TTL of at
    /// least 10 seconds.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: duration::format(ttl), ..self }
    }

    /// Sets the lock delay. After the session ends, its locks cannot be acquired for this long. The default is 15
    /// seconds.
    pub fn lock_delay(self, delay: Duration) -> Self {
        Self { lock_delay: duration::format(delay), ..self }
    }

    /// Deletes the locked keys when the session ends, instead of releasing them.
    pub fn delete_keys(self) -> Self {
        Self { behavior: "delete".to_owned(), ..self }
    }

    /// Binds the session to `node` instead of the agent's node.
    pub fn node(self, node: impl Into<String>) -> Self {
        Self { node: Some(node.into()), ..self }
    }

    /// Sets the checks that the session depends on. The session ends if one of them fails. The default is `serfHealth`.
    pub fn checks(self, checks: impl IntoIterator<Item = String>) -> Self {
        Self { checks: Some(checks.into_iter().collect()), ..self }
    }
}

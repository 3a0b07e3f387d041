//! The top-level commands, grouped by task for the help text.

/// The title of each group, with its commands in display order.
pub(super) const GROUPS: &[(&str, &[&str])] = &[
    ("Set up a cluster", &["init", "join-token", "enroll"]),
    ("Run an agent", &["agent", "dev", "validate", "configtest", "reload", "leave"]),
    ("Inspect a cluster", &["status", "health", "locks", "ready", "members", "info", "monitor", "rtt"]),
    ("Work with services and data", &["services", "catalog", "maint", "kv", "watch"]),
    ("Run commands and coordinate nodes", &["exec", "lock", "event"]),
    ("Operate a cluster", &["join", "force-leave", "snapshot", "operator", "migrate"]),
    ("Secure a cluster", &["acl", "login", "logout", "tls", "keygen", "keyring"]),
];

/// The title for commands that belong to no group.
pub(super) const OTHERS: &str = "Other commands";

//! The top-level commands, grouped by task.

/// Titles of the groups, each with its commands in the order in which they are listed.
pub(super) const GROUPS: &[(&str, &[&str])] = &[
    ("Run an agent", &["agent", "dev", "validate", "configtest", "reload", "leave"]),
    ("Inspect a cluster", &["status", "members", "info", "monitor", "rtt"]),
    ("Work with services and data", &["services", "catalog", "maint", "kv", "watch"]),
    ("Run commands and coordinate nodes", &["exec", "lock", "event"]),
    ("Operate a cluster", &["join", "force-leave", "snapshot", "operator"]),
    ("Secure a cluster", &["acl", "login", "logout", "tls", "keygen", "keyring"]),
];

/// Title of the commands that are in no group.
pub(super) const OTHERS: &str = "Other commands";

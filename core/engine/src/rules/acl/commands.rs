//! The keys, events and sessions of named commands. ACL rules of the kind `command` govern access to them.
//!
//! A job that runs a named command uses ordinary keys, an ordinary event and an ordinary session. Their names all
//! contain the command's name, so a server can authorize each request without reading the store.

use crate::time::Duration;

/// The TTL of a job's session. A `command` rule covers no session with a longer TTL.
pub(crate) const JOB_SESSION_TTL: Duration = Duration::from_secs(15);

/// The key prefix for the jobs of named commands. The prefix is followed by the command's name and a slash.
pub const NAMED_KEY_PREFIX: &str = "_rexec/named/";

/// The name prefix of events that announce a named command. The command's name follows the prefix.
pub const NAMED_EVENT_PREFIX: &str = "_lictor-run:";

/// The session name prefix for jobs that run a named command. The command's name follows the prefix.
pub const NAMED_SESSION_PREFIX: &str = "Remote Exec command ";

/// Returns the key under a job prefix that a health-gated rollout of `service` locks.
pub(crate) fn rollout_lock(prefix: &str, service: &str) -> String {
    let separator = if prefix.is_empty() || prefix.ends_with('/') { "" } else { "/" };
    format!("{prefix}{separator}rollouts/{}/lock", service.to_lowercase())
}

/// Returns the service's name if `key` is the [`rollout_lock`] under the default prefix, which all rollouts share.
pub(crate) fn service_of_rollout_lock(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key.strip_prefix(b"_rexec/rollouts/")?.strip_suffix(b"/lock")?).ok()
}

/// Extracts `NAME` from a key or key prefix that starts with `_rexec/named/NAME/`. Such keys belong to the named
/// command `NAME`.
pub(crate) fn command_of_key(key: &[u8]) -> Option<&[u8]> {
    let rest = key.strip_prefix(NAMED_KEY_PREFIX.as_bytes())?;
    rest.iter().position(|byte| *byte == b'/').map(|end| &rest[..end])
}

/// Returns the name of the command if `key` holds the job definition of a named command. Returns `None` for other keys,
/// such as a node's results.
pub(crate) fn command_of_job_key(key: &[u8]) -> Option<&[u8]> {
    command_of_key(key).filter(|_| key.ends_with(b"/job"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crate::rules::acl::{Authority, Policy, Syntax};

    const JOB: &[u8] = b"_rexec/named/restart/1/job";
    const ACK: &[u8] = b"_rexec/named/restart/1/n1/ack";

    fn token(rules: &str, allow_by_default: bool) -> Authority {
        let syntax = Syntax::for_policy(rules);
        assert_eq!(Policy::check_words_as(rules, syntax), Ok(()));
        Authority::limited(Arc::new(Policy::parse_as(rules, syntax).unwrap()), allow_by_default)
    }

    #[test]
    fn command_rule_grants_the_job_of_that_command_and_nothing_else() {
        let token = token(r#"command "restart" { policy = "write" }"#, false);
        assert!(token.may_write_key(JOB) && token.may_read_key(ACK));
        assert!(token.may_write_keys_below(b"_rexec/named/restart/1/") && token.may_write_event("_lictor-run:restart"));
        for key in ["_rexec/1/job", "_rexec/named/restart-db/1/job", "_rexec/named/restart"] {
            assert!(!token.may_write_key(key.as_bytes()) && !token.may_read_key(key.as_bytes()), "{key}");
        }
        assert!(!token.may_write_keys_below(b"_rexec/named/restart"), "this prefix includes restart-db");
        assert!(!token.may_write_event("_rexec") && !token.may_write_event("_lictor-run:restart-db"));
    }

    #[test]
    fn key_rules_event_rules_and_the_default_policy_grant_no_command() {
        let rules = r#"key_prefix "" { policy = "write" } event_prefix "" { policy = "write" } exec = "write""#;
        for allow_by_default in [false, true] {
            let token = token(rules, allow_by_default);
            assert!(!token.may_write_key(JOB) && !token.may_write_event("_lictor-run:restart"));
            assert!(token.may_read_key(JOB) && token.may_write_key(ACK), "agents answer with such a token");
        }
        assert!(token(r#"acl = "write""#, false).may_run_command(b"restart"));
    }

    #[test]
    fn exact_rule_overrides_prefix_rule() {
        let rules = r#"command_prefix "re" { policy = "write" } command "reboot" { policy = "deny" }
            command "restart" { policy = "read" } acl = "write""#;
        let token = token(rules, false);
        assert!(token.may_run_command(b"reload") && !token.may_run_command(b"reboot"));
        assert!(token.may_read_key(ACK) && !token.may_write_key(ACK) && !token.may_write_key(JOB));
    }

    #[test]
    fn command_rules_are_ignored_in_older_syntax() {
        let rules = r#"command_prefix "" { policy = "write" }"#;
        for syntax in [Syntax::TOKEN, Syntax::CONSUL_TOKEN, Syntax::POLICY] {
            assert_eq!(Policy::parse_as(rules, syntax), Ok(Policy::default()));
            assert!(Policy::check_words_as(rules, syntax).is_err());
        }
        let misspelled = r#"command "a" { policy = "run" }"#;
        assert!(Policy::parse_as(misspelled, Syntax::for_policy(misspelled)).is_err());
    }
}

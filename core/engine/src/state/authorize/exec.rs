//! Authorization of remote execution jobs that run named commands. `rules/acl/commands.rs` defines the names of their
//! keys, events and sessions.

use super::lacks;
use super::need::rule;
use crate::api::Error;
use crate::api::exec::{NAMED_EVENT_PREFIX, NAMED_SESSION_PREFIX};
use crate::api::session::{Behavior, Session};
use crate::id::SessionId;
use crate::rules::acl::{Authority, command_of_job_key, command_of_key, service_of_rollout_lock};
use crate::state::store::Store;

/// Returns whether the caller may run the named command for which `session` was created. Returns false if the session
/// is not for a named command.
pub(super) fn runs_command_of(authority: &Authority, session: &Session) -> bool {
    session.name.strip_prefix(NAMED_SESSION_PREFIX).is_some_and(|command| authority.may_run_command(command.as_bytes()))
}

/// Returns whether `key` is the rollout lock of a service that the caller may read, and the caller may run a job with
/// `session`. Such a caller needs no `key` rule to acquire the lock, so rollouts with unrelated tokens exclude each other.
/// An explicit `deny` rule for the key takes precedence.
pub(super) fn may_lock_rollout(authority: &Authority, store: &Store, key: &[u8], session: &str) -> bool {
    let may_run_job = |session: &Session| {
        runs_command_of(authority, session)
            || authority.may_write_event("_rexec") && authority.may_write_sessions(&session.node)
    };
    service_of_rollout_lock(key).is_some_and(|service| authority.may_read_service(service))
        && !authority.has_deny_rule_for_key(key)
        && SessionId::parse(session)
            .and_then(|id| store.session(id))
            .is_some_and(|session| session.behavior == Behavior::Delete && may_run_job(session))
}

/// Checks that the caller may lock `key` with a session. The session of a named command can be created without a
/// `session` rule, so the caller needs that rule to lock anything but the command's own keys and a rollout's service.
///
/// # Errors
/// Fails with the missing permission.
pub(crate) fn check_lock(authority: &Authority, store: &Store, key: &[u8], session: &str) -> Result<(), Error> {
    if authority.has_version_8()
        && !may_lock_rollout(authority, store, key, session)
        && let Some(session) = SessionId::parse(session).and_then(|id| store.session(id))
        && let Some(command) = session.name.strip_prefix(NAMED_SESSION_PREFIX)
        && command_of_key(key) != Some(command.as_bytes())
        && !authority.may_write_sessions(&session.node)
    {
        return Err(lacks(authority, "the session:write permission for the session's node".to_owned()));
    }
    Ok(())
}

/// Returns the text of the ACL rule needed to write `key`. This is a `command` rule if the key belongs to a named
/// command's job, and a `key` rule otherwise.
pub(super) fn rule_for_key(key: &[u8]) -> String {
    command_of_job_key(key).map_or_else(|| rule("key", key, "write"), |command| rule("command", command, "write"))
}

/// Formats the ACL rule that a token needs to fire the event `name`.
pub(super) fn rule_for_event(name: &str) -> String {
    let command = name.strip_prefix(NAMED_EVENT_PREFIX);
    command.map_or_else(|| rule("event", name, "write"), |command| rule("command", command, "write"))
}

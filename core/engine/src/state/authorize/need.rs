//! Checks the permission that a request needs, for `authorize`.

use super::catalog::{Judge, Verdict, require};
use super::exec::{may_lock_rollout, rule_for_event, rule_for_key, runs_command_of};
use crate::api::Need;
use crate::config::{Acl, DefaultPolicy};
use crate::id::SessionId;
use crate::rules::acl::{Access, Authority, Enforced};
use crate::services::exec::layout::JobPath;
use crate::state::store::Store;
use crate::state::store::prepared::parse;

impl Need<'_> {
    /// Adjusts the required permission to the ACL settings. For example, with Consul 0.7 semantics, agent endpoints
    /// need no token.
    pub(crate) const fn under(self, acl: &Acl) -> Self {
        match self {
            Self::ForceLeave if acl.refuses_openly => Self::WriteOperator,
            Self::ForceLeave => Self::WriteAgent.under(acl),
            Self::ScriptToken if matches!(acl.by_default, DefaultPolicy::Deny) => self,
            Self::ScriptToken => Self::AgentToken.under(acl),
            Self::ReadKey(_) if !acl.refuses_openly => Self::Token,
            Self::Ownership | Self::AgentToken | Self::ReadAgent | Self::WriteAgent if !acl.enforced.version_8 => {
                Self::Nothing
            }
            need => need,
        }
    }

    /// Checks that the caller has this permission. `here` is the local agent's node name.
    ///
    /// The error describes the missing ACL rule. It reveals an object's name only if the request contains that name or
    /// the caller may read the object.
    pub(super) fn check(&self, authority: &Authority, store: &Store, here: &str) -> Verdict {
        let general = |has: Access, kind: &str, wanted: Access| {
            require(has >= wanted, || format!("{kind} = {:?}", if wanted == Access::Write { "write" } else { "read" }))
        };
        match *self {
            Self::Nothing | Self::Token | Self::AgentToken | Self::ScriptToken | Self::OwnToken(_) => Ok(()),
            Self::SetAgentToken => require(authority.may_set_agent_tokens(here), || rule("agent", here, "write")),
            Self::ReadAgent => require(authority.agent_access(here) >= Access::Read, || rule("agent", here, "read")),
            Self::WriteAgent => require(authority.agent_access(here) >= Access::Write, || rule("agent", here, "write")),
            Self::ReadKey(key) => require(authority.may_read_key(key), || rule("key", key, "read")),
            Self::LockKey(key, session) if may_lock_rollout(authority, store, key, session) => Ok(()),
            Self::WriteKey(key) | Self::LockKey(key, _) => require(authority.may_write_key(key), || rule_for_key(key)),
            Self::ListKeys(prefix) => require(authority.may_list_keys(prefix), || rule("key_prefix", prefix, "list")),
            Self::ReadAnyKeyBelow(prefix) => {
                Need::ListKeys(prefix).check(authority, store, here)?;
                require(!authority.readable_keys(prefix).is_empty(), || rule("key_prefix", prefix, "read"))
            }
            Self::ReadKeysBelow(prefix) => {
                Need::ListKeys(prefix).check(authority, store, here)?;
                require(authority.may_read_keys_below(prefix), || {
                    rule("key_prefix", prefix, "read") + " for every key under the prefix"
                })
            }
            Self::WriteKeysBelow(prefix) => require(authority.may_write_keys_below(prefix), || {
                rule("key_prefix", prefix, "write") + " for every key under the prefix"
            }),
            Self::ConfigureHistory(prefix) => {
                Need::WriteOperator.check(authority, store, here)?;
                Need::WriteKeysBelow(prefix).check(authority, store, here)
            }
            Self::WriteJob(prefix, session) => {
                let root = JobPath::new(prefix, session).root();
                require(authority.may_write_keys_below(root.as_bytes()), || rule("key_prefix", prefix, "write"))
            }
            Self::Register(registration) => Judge::new(authority, store).register(registration, false),
            Self::RegisterKeepingNode(registration) => Judge::new(authority, store).register(registration, true),
            Self::Deregister(what) => Judge::new(authority, store).deregister(what),
            Self::WriteNode(name) => require(authority.may_write_node(name), || rule("node", name, "write")),
            Self::Certify(name) => {
                let strict = authority.clone().enforcing(Enforced { version_8: true, ..Enforced::default() });
                Need::WriteNode(name).check(&strict, store, here)
            }
            Self::WriteSessions(node) => require(authority.may_write_sessions(node), || rule("session", node, "write")),
            Self::RunCommand(name) => {
                require(authority.may_run_command(name.as_bytes()), || rule("command", name, "write"))
            }
            Self::WriteSession(id) => match SessionId::parse(id).and_then(|id| store.session(id)) {
                Some(session) if runs_command_of(authority, session) => Ok(()),
                Some(session) if authority.may_read_sessions(&session.node) => {
                    Need::WriteSessions(&session.node).check(authority, store, here)
                }
                session => {
                    require(session.is_none(), || "the session:write permission for the session's node".to_owned())
                }
            },
            Self::FireEvent(name) => require(authority.may_write_event(name), || rule_for_event(name)),
            Self::WriteQuery { name, id } => {
                write_query(authority, name)?;
                id.map_or(Ok(()), |id| write_stored_query(authority, store, id))
            }
            Self::DeleteQuery(id) => write_stored_query(authority, store, id),
            Self::ReadOperator => general(authority.operator_access(), "operator", Access::Read),
            Self::WriteOperator | Self::ForceLeave => general(authority.operator_access(), "operator", Access::Write),
            Self::ReadKeyring => general(authority.keyring_access(), "keyring", Access::Read),
            Self::WriteKeyring => general(authority.keyring_access(), "keyring", Access::Write),
            Self::ReadAcl => general(authority.acl_access(), "acl", Access::Read),
            Self::CopyToken(_) | Self::Manage => general(authority.acl_access(), "acl", Access::Write),
            Self::Ownership => require(authority.may_manage(), || "the policy global-management".to_owned()),
        }
    }
}

/// Checks write access to a named or unnamed prepared query. With Consul 0.7 semantics, any caller may write an unnamed
/// query.
fn write_query(authority: &Authority, name: Option<&str>) -> Verdict {
    let name = name.or(authority.has_version_8().then_some(""));
    name.map_or(Ok(()), |name| require(authority.may_write_query(name), || rule("query", name, "write")))
}

/// Checks write access to the prepared query with this ID, if it exists.
fn write_stored_query(authority: &Authority, store: &Store, id: &str) -> Verdict {
    match parse(id).and_then(|id| store.prepared_query(id)).map(|query| query.acl_name()) {
        Some(Some(name)) if !authority.may_read_query(name) => {
            Err("the query:write permission for the query's name".to_owned())
        }
        Some(name) => write_query(authority, name),
        None => Ok(()),
    }
}

/// Formats a rule for `name` in policy syntax. A long name is truncated.
pub(crate) fn rule(kind: &str, name: impl AsRef<[u8]>, access: &str) -> String {
    let name: String = String::from_utf8_lossy(name.as_ref()).chars().take(256).collect();
    format!("{kind} {name:?} {{ policy = {access:?} }}")
}

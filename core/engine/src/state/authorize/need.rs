//! Maps each request to the permission that it needs, and checks that permission for `authorize`.

use super::catalog::{Judge, Verdict, require};
use super::exec::{command_of_new_session, may_lock_rollout, rule_for_event, rule_for_key, runs_command_of};
use crate::api::acl::Permission;
use crate::api::catalog::{Deregistration, Registration};
use crate::api::{
    Request, acl, agent, catalog, coordinate, event, exec, health, keyring, kv, operator, prepared, session, snapshot,
    status, txn,
};
use crate::config::{Acl, DefaultPolicy};
use crate::id::SessionId;
use crate::rules::acl::{Access, Authority, Enforced};
use crate::services::exec::layout::JobPath;
use crate::state::store::Store;
use crate::state::store::prepared::parse;

/// The permission that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need<'a> {
    /// No permission. The token is not resolved.
    Nothing,
    /// The request must come from the driver (the code that runs the agent). No token is involved.
    Ownership,
    /// Any valid token. This requirement applies only if ACL rules for agents are enforced. The local agent performs
    /// the detailed checks later: it filters the response, and authorizes each change to a service or health check.
    AgentToken,
    /// Like [`AgentToken`](Self::AgentToken), for the registration of a script. Default deny always enforces it.
    ScriptToken,
    /// Permission to read the local agent's information.
    ReadAgent,
    /// Permission to make the local agent join or leave a cluster.
    WriteAgent,
    /// Permission to remove a failed member. [`under`](Self::under) selects the rule that applies.
    ForceLeave,
    /// A valid token. The response omits results that the token may not read, and a transaction reports each denied
    /// operation.
    Token,
    /// Permission to replace the local agent's tokens.
    SetAgentToken,
    /// Permission to read this key.
    ReadKey(&'a [u8]),
    /// Permission to write this key.
    WriteKey(&'a [u8]),
    /// Permission to lock this key with this session, without storing data.
    LockKey(&'a [u8], &'a str),
    /// Permission to write every key with this prefix.
    WriteKeysBelow(&'a [u8]),
    /// Permission to list the keys with this prefix.
    ListKeys(&'a [u8]),
    /// Permission to list the keys with this prefix, and to read at least one possible key among them.
    ReadAnyKeyBelow(&'a [u8]),
    /// Permission to list the keys with this prefix, and to read every possible key among them.
    ReadKeysBelow(&'a [u8]),
    /// Permission to change the cluster's configuration, and to write every key with this prefix.
    ConfigureHistory(&'a [u8]),
    /// Permission to write all keys of this remote execution job.
    WriteJob(&'a exec::Request),
    /// Permission to apply this registration to the catalog.
    Register(&'a Registration),
    /// Permission to apply this registration while leaving an existing node unchanged.
    RegisterKeepingNode(&'a Registration),
    /// Permission to apply this deregistration to the catalog.
    Deregister(&'a Deregistration),
    /// Permission to write this node.
    WriteNode(&'a str),
    /// Permission to write this node, even if node rules are otherwise not enforced.
    Certify(&'a str),
    /// Permission to create sessions on this node.
    WriteSessions(&'a str),
    /// Permission to run this named command.
    RunCommand(&'a str),
    /// Permission to write the session with this ID. It is required only if the session exists.
    WriteSession(&'a str),
    /// Permission to fire events with this name.
    FireEvent(&'a str),
    /// Permission to write a prepared query under its new name. An update also needs permission for the stored name.
    WriteQuery {
        /// The prepared query's new name, against which ACL rules are matched. This is `None` if there is no name to
        /// match.
        name: Option<&'a str>,
        /// The ID of the query to update.
        id: Option<&'a str>,
    },
    /// Permission to write the prepared query with this ID. It is required only if the query exists.
    DeleteQuery(&'a str),
    /// Permission to read the cluster's configuration.
    ReadOperator,
    /// Permission to change the cluster's configuration.
    WriteOperator,
    /// Permission to list the gossip encryption keys.
    ReadKeyring,
    /// Permission to change the gossip encryption keys.
    WriteKeyring,
    /// No permission, but the token with this ID must be valid. The token may belong to any datacenter.
    OwnToken(&'a str),
    /// Permission to read policies, roles and tokens, except for the tokens' secrets.
    ReadAcl,
    /// Permission to clone the token with this ID. Cloning requires permission to manage tokens. If the token does not
    /// exist, any caller gets the "not found" error.
    CopyToken(&'a str),
    /// Permission to manage tokens, which is equivalent to full access.
    Manage,
}

impl<'a> Need<'a> {
    /// Returns the permission that a request needs. The match is exhaustive, so a new request type does not compile
    /// until its permission is defined here.
    pub(crate) fn of(request: &'a Request) -> Self {
        match request {
            Request::Kv(request) => of_kv(request),
            Request::History(request) => super::history::need_of(request),
            Request::Operator(request) => of_operator(request),
            Request::Catalog(request) => of_catalog(request),
            Request::Prepared(request) => of_prepared(request),
            Request::Acl(request) => of_acl(request),
            // The outcome lists the denied operations.
            Request::Txn(txn::Request { .. }) => Self::Token,
            // The servers authorize and filter the inner request when they fill the cache.
            Request::Cached(_) => Self::Token,
            // The agent unwraps the inner request before it authorizes the call.
            Request::Refined(_) => Self::Token,
            // A copy must be denied whenever the queries that it replaces would be.
            Request::Changes(read) if read.copies_key() => Self::ReadKey(&read.selection.ranges[0].start),
            // The events omit data that the token may not read. `serving/changes.rs` checks the permission to list
            // prefixes.
            Request::Changes(_) => Self::Token,
            Request::Status(status::Request::Leader | status::Request::Peers) => Self::Nothing,
            Request::Agent(request) => of_agent(request),
            Request::Keyring(keyring::Request::List) => Self::ReadKeyring,
            Request::Keyring(keyring::Request::Install(_) | keyring::Request::Use(_) | keyring::Request::Remove(_)) => {
                Self::WriteKeyring
            }
            Request::Snapshot(
                snapshot::Request::Save { .. }
                | snapshot::Request::Read { .. }
                | snapshot::Request::Restore { .. }
                | snapshot::Request::Cancel { .. },
            ) => Self::Manage,
            Request::Health(
                health::Request::Node { .. }
                | health::Request::Checks { .. }
                | health::Request::Service { .. }
                | health::Request::State { .. },
            ) => Self::Token,
            Request::Event(event::Request::Fire(event)) => Self::FireEvent(&event.name),
            Request::Event(event::Request::List { .. }) => Self::AgentToken,
            // Collecting a job's output requires write access to the job. In addition, only the token that opened an
            // inbox can read it. See `exec/collector.rs`.
            Request::Exec(request) => Self::WriteJob(request),
            Request::Coordinate(coordinate::Request::Datacenters) => Self::Nothing,
            Request::Coordinate(coordinate::Request::Nodes { .. }) => Self::Token,
            Request::Coordinate(coordinate::Request::Update(update)) => Self::WriteNode(&update.node),
            Request::Session(session::Request::Create(session)) => command_of_new_session(session)
                .map_or_else(|| Self::WriteSessions(session.node.as_deref().unwrap_or_default()), Self::RunCommand),
            Request::Session(session::Request::Destroy { id } | session::Request::Renew { id }) => {
                Self::WriteSession(id)
            }
            Request::Session(
                session::Request::Info { .. } | session::Request::Node { .. } | session::Request::List { .. },
            ) => Self::Token,
        }
    }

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
            Self::WriteJob(request) => {
                let root = JobPath::new(request.prefix(), request.session()).root();
                require(authority.may_write_keys_below(root.as_bytes()), || {
                    rule("key_prefix", request.prefix(), "write")
                })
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
    match parse(id).and_then(|id| store.prepared_query(id)).map(|query| governed_by(query)) {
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

/// Returns the name that ACL rules are matched against for this query. Returns `None` if the query is addressed only by
/// its ID.
pub(super) fn governed_by(query: &prepared::Query) -> Option<&str> {
    (!query.name.is_empty() || query.is_template()).then_some(&*query.name)
}

fn of_agent(request: &agent::Request) -> Need<'_> {
    match request {
        _ if request.names_script() => Need::ScriptToken,
        agent::Request::AgentInfo => Need::ReadAgent,
        agent::Request::Join { .. } | agent::Request::Leave => Need::WriteAgent,
        agent::Request::ForceLeave { .. } => Need::ForceLeave,
        agent::Request::Members { .. }
        | agent::Request::Services
        | agent::Request::Checks
        | agent::Request::Service { .. }
        | agent::Request::ServicesNamed(_)
        | agent::Request::ReplaceService(_)
        | agent::Request::RegisterService(_)
        | agent::Request::UpdateService(_)
        | agent::Request::DeregisterService { .. }
        | agent::Request::RegisterCheck(_)
        | agent::Request::DeregisterCheck { .. }
        | agent::Request::UpdateCheck { .. }
        | agent::Request::ServiceMaintenance { .. }
        | agent::Request::NodeMaintenance { .. } => Need::AgentToken,
        agent::Request::AuthorizeCertificate(node) => Need::Certify(node),
        agent::Request::SetToken { .. } => Need::SetAgentToken,
        agent::Request::StepDown
        | agent::Request::Redefine(_)
        | agent::Request::SetLogLevel(_)
        | agent::Request::Reconfigure(_) => Need::Ownership,
    }
}

fn of_kv(request: &kv::Request) -> Need<'_> {
    match request {
        kv::Request::Get { key, .. } | kv::Request::GetWithTtl { key, .. } => Need::ReadKey(key),
        kv::Request::Page { page, .. } => Need::ListKeys(&page.prefix),
        kv::Request::PutWithTtl(put) => Need::WriteKey(&put.key),
        kv::Request::List { prefix, .. } | kv::Request::Keys { prefix, .. } => Need::ListKeys(prefix),
        kv::Request::Put { key, value, flags: 0, mode: kv::PutMode::Acquire(session) } if value.is_empty() => {
            Need::LockKey(key, session)
        }
        // Acquiring and releasing a lock writes the key.
        kv::Request::Put { key, .. } | kv::Request::Delete { key, .. } => Need::WriteKey(key),
        kv::Request::DeleteTree { prefix } => Need::WriteKeysBelow(prefix),
    }
}

fn of_operator(request: &operator::Request) -> Need<'_> {
    match request {
        operator::Request::RaftConfiguration { .. }
        | operator::Request::AutopilotConfiguration { .. }
        | operator::Request::Usage { .. }
        | operator::Request::AutopilotHealth => Need::ReadOperator,
        operator::Request::Activity { .. } => Need::Token,
        operator::Request::RemovePeer(_)
        | operator::Request::AddPeer { .. }
        | operator::Request::TransferLeader { .. }
        | operator::Request::SetAutopilotConfiguration { .. } => Need::WriteOperator,
    }
}

fn of_catalog(request: &catalog::Request) -> Need<'_> {
    match request {
        catalog::Request::Register(registration) => Need::Register(registration),
        catalog::Request::RegisterKeepingNode(registration) => Need::RegisterKeepingNode(registration),
        catalog::Request::Deregister(what) => Need::Deregister(what),
        catalog::Request::Datacenters => Need::Nothing,
        catalog::Request::Nodes { .. }
        | catalog::Request::Services { .. }
        | catalog::Request::Service { .. }
        | catalog::Request::Node { .. }
        | catalog::Request::At { .. } => Need::Token,
    }
}

fn of_prepared(request: &prepared::Request) -> Need<'_> {
    match request {
        prepared::Request::Create(query) => Need::WriteQuery { name: governed_by(query), id: None },
        prepared::Request::Update { id, query } => Need::WriteQuery { name: governed_by(query), id: Some(id) },
        prepared::Request::Delete { id } => Need::DeleteQuery(id),
        prepared::Request::Get { .. } | prepared::Request::List { .. } => Need::Token,
        // The query may specify its own token, so `view/queries.rs` authorizes these requests.
        prepared::Request::Execute { .. } | prepared::Request::Remote { .. } | prepared::Request::Explain { .. } => {
            Need::Nothing
        }
    }
}

fn of_acl(request: &acl::Request) -> Need<'_> {
    match request {
        // A caller that knows a token's secret may read the token's rules.
        acl::Request::Info { .. } | acl::Request::Resolve { .. } => Need::Nothing,
        // The replication status reveals nothing about tokens.
        acl::Request::Replication => Need::Nothing,
        acl::Request::Clone { id } => Need::CopyToken(id),
        acl::Request::Set(_)
        | acl::Request::Destroy { .. }
        | acl::Request::List { .. }
        | acl::Request::Changes { .. } => Need::Manage,
        // The store allows only one bootstrap.
        acl::Request::Change(change) if matches!(**change, acl::Change::Bootstrap { .. }) => Need::Nothing,
        acl::Request::Auth(change) => match &**change {
            acl::AuthChange::Login(_) => Need::Nothing,
            acl::AuthChange::Logout(secret) => Need::OwnToken(secret),
            _ => Need::Manage,
        },
        acl::Request::Change(_) => Need::Manage,
        acl::Request::Query { query: acl::Query::Own(id), .. } => Need::OwnToken(id),
        acl::Request::Query { .. } => Need::ReadAcl,
        acl::Request::Permit(permission) | acl::Request::Hold(permission) => match permission {
            Permission::ReadAcl => Need::ReadAcl,
            Permission::WriteAcl => Need::Manage,
            Permission::ReadOperator => Need::ReadOperator,
            Permission::ReadAgent => Need::ReadAgent,
            Permission::WriteAgent => Need::WriteAgent,
            // [`permit`](super::permit) checks these permissions.
            Permission::ReadExec | Permission::WriteExec | Permission::Snapshot => Need::Token,
        },
    }
}

//! The permission that each request needs.

use super::catalog as changes;
use crate::acl::{Access, Authority};
use crate::api::acl::Permission;
use crate::api::catalog::{Deregistration, Registration};
use crate::api::{
    Request, acl, agent, catalog, coordinate, event, exec, health, keyring, kv, operator, prepared, session, snapshot,
    status, txn,
};
use crate::config::Acl;
use crate::exec::layout::JobPath;
use crate::id::SessionId;
use crate::store::Store;
use crate::store::prepared::parse;

/// The permission that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need<'a> {
    /// None: the token is not even resolved.
    Nothing,
    /// To be the owner of this very agent, who gives no token.
    Ownership,
    /// An existing token, where rules for agents are enforced. The answer of this very agent leaves out what it may not
    /// read, and a change of its services and checks is looked at where they are known.
    AgentToken,
    /// Permission to read what this very agent says of itself.
    ReadAgent,
    /// Permission to have this very agent join and leave.
    WriteAgent,
    /// An existing token. The answer leaves out what it may not read; a transaction reports each operation that it does
    /// not allow.
    Token,
    /// Permission to give this very agent other tokens.
    SetAgentToken,
    /// Permission to read this key.
    ReadKey(&'a [u8]),
    /// Permission to write this key.
    WriteKey(&'a [u8]),
    /// Permission to write every key with this prefix.
    WriteKeysBelow(&'a [u8]),
    /// Permission to list the keys with this prefix.
    ListKeys(&'a [u8]),
    /// Permission to write all keys of this job of remote execution.
    WriteJob(&'a exec::Request),
    /// Permission to change the catalog in this way.
    Register(&'a Registration),
    /// The same, but for its node if that exists.
    RegisterKeepingNode(&'a Registration),
    /// Permission to remove this from the catalog.
    Deregister(&'a Deregistration),
    /// Permission to write this node.
    WriteNode(&'a str),
    /// Permission to create sessions of this node.
    WriteSessions(&'a str),
    /// Permission to write the session with this ID, if it exists.
    WriteSession(&'a str),
    /// Permission to fire events of this name.
    FireEvent(&'a str),
    /// Permission to write a prepared query: under its new name, if rules apply to that, and the current one with this
    /// ID.
    WriteQuery {
        /// The new name.
        name: Option<&'a str>,
        /// The ID of an existing query.
        id: Option<&'a str>,
    },
    /// Permission to read the cluster's configuration.
    ReadOperator,
    /// Permission to change the cluster's configuration.
    WriteOperator,
    /// Permission to list the gossip encryption keys.
    ReadKeyring,
    /// Permission to change the gossip encryption keys.
    WriteKeyring,
    /// None but that the token with this ID is valid, in whichever datacenter.
    OwnToken(&'a str),
    /// Permission to read tokens without their secrets, policies and roles.
    ReadAcl,
    /// Permission to manage tokens, if the token with this ID exists: everybody may learn that it does not.
    CopyToken(&'a str),
    /// Permission to manage tokens, which amounts to permission for everything.
    Manage,
}

impl<'a> Need<'a> {
    /// Returns what a request needs. This is the only place that decides it: a new request does not compile without an
    /// answer.
    pub(crate) fn of(request: &'a Request) -> Self {
        match request {
            Request::Kv(request) => of_kv(request),
            Request::Operator(request) => of_operator(request),
            Request::Catalog(request) => of_catalog(request),
            Request::Prepared(request) => of_prepared(request),
            Request::Acl(request) => of_acl(request),
            // The result names the operations that are not allowed.
            Request::Txn(txn::Request { .. }) => Self::Token,
            Request::Status(status::Request::Leader | status::Request::Peers) => Self::Nothing,
            Request::Agent(request) => of_agent(request),
            Request::Keyring(keyring::Request::List) => Self::ReadKeyring,
            Request::Keyring(keyring::Request::Install(_) | keyring::Request::Use(_) | keyring::Request::Remove(_)) => {
                Self::WriteKeyring
            }
            Request::Snapshot(
                snapshot::Request::Save { .. } | snapshot::Request::Read { .. } | snapshot::Request::Restore { .. },
            ) => Self::Manage,
            Request::Health(
                health::Request::Node { .. }
                | health::Request::Checks { .. }
                | health::Request::Service { .. }
                | health::Request::State { .. },
            ) => Self::Token,
            Request::Event(event::Request::Fire(event)) => Self::FireEvent(&event.name),
            Request::Event(event::Request::List { .. }) => Self::AgentToken,
            // Whoever directs output here writes the job. Besides, only the token that opened an inbox can read it: see
            // `exec/collector.rs`.
            Request::Exec(request) => Self::WriteJob(request),
            Request::Coordinate(coordinate::Request::Datacenters) => Self::Nothing,
            Request::Coordinate(coordinate::Request::Nodes { .. }) => Self::Token,
            Request::Coordinate(coordinate::Request::Update(update)) => Self::WriteNode(&update.node),
            Request::Session(session::Request::Create(session)) => {
                Self::WriteSessions(session.node.as_deref().unwrap_or_default())
            }
            Request::Session(session::Request::Destroy { id } | session::Request::Renew { id }) => {
                Self::WriteSession(id)
            }
            Request::Session(
                session::Request::Info { .. } | session::Request::Node { .. } | session::Request::List { .. },
            ) => Self::Token,
        }
    }

    /// Returns what is left of the need by these settings: by those of Consul 0.7, agents answer everybody.
    pub(crate) const fn under(self, acl: &Acl) -> Self {
        match self {
            Self::ReadKey(_) if !acl.refuses_openly => Self::Token,
            Self::Ownership | Self::AgentToken | Self::ReadAgent | Self::WriteAgent if !acl.enforced.version_8 => {
                Self::Nothing
            }
            need => need,
        }
    }

    /// Returns whether the caller's permissions suffice, on the agent of the node `here`.
    pub(super) fn is_met(&self, authority: &Authority, store: &Store, here: &str) -> bool {
        match *self {
            Self::Nothing | Self::Token | Self::AgentToken | Self::OwnToken(_) => true,
            Self::SetAgentToken => authority.may_set_agent_tokens(here),
            Self::ReadKey(key) => authority.may_read_key(key),
            Self::ReadAgent => authority.agent_access(here) >= Access::Read,
            Self::WriteAgent => authority.agent_access(here) >= Access::Write,
            Self::ListKeys(prefix) => authority.may_list_keys(prefix),
            Self::WriteJob(request) => {
                let root = JobPath::new(request.prefix(), request.session()).root();
                authority.may_write_keys_below(root.as_bytes())
            }
            Self::Register(registration) => changes::may_register(authority, store, registration),
            Self::RegisterKeepingNode(registration) => {
                let node = store.node(&registration.node.name).map_or(&registration.node, |node| node).clone();
                changes::may_register(authority, store, &Registration { node, ..registration.clone() })
            }
            Self::Deregister(what) => changes::may_deregister(authority, store, what),
            Self::WriteNode(name) => authority.may_write_node(name),
            Self::WriteSessions(node) => authority.may_write_sessions(node),
            Self::WriteSession(id) => {
                let session = SessionId::parse(id).and_then(|id| store.session(id));
                session.is_none_or(|session| authority.may_write_sessions(&session.node))
            }
            Self::WriteKey(key) => authority.may_write_key(key),
            Self::WriteKeysBelow(prefix) => authority.may_write_keys_below(prefix),
            Self::FireEvent(name) => authority.may_write_event(name),
            Self::WriteQuery { name, id } => {
                let known = id.and_then(parse).and_then(|id| store.prepared_query(id));
                // By the rules of Consul 0.7, everybody may write queries without a name.
                let unnamed = authority.has_version_8().then_some("");
                let new = name.or(unnamed.filter(|_| id.is_none()));
                let names = new.into_iter().chain(known.and_then(|query| governed_by(query).or(unnamed)));
                names.into_iter().all(|name| authority.may_write_query(name))
            }
            Self::ReadOperator => authority.operator_access() >= Access::Read,
            Self::WriteOperator => authority.operator_access() >= Access::Write,
            Self::ReadKeyring => authority.keyring_access() >= Access::Read,
            Self::WriteKeyring => authority.keyring_access() >= Access::Write,
            Self::ReadAcl => authority.acl_access() >= Access::Read,
            Self::CopyToken(_) | Self::Manage => authority.acl_access() >= Access::Write,
            Self::Ownership => authority.may_manage(),
        }
    }

    /// Returns the rule that a caller lacks. It names only what the request does: the caller's agent learns it.
    pub(super) fn missing_rule(&self, authority: &Authority, here: &str) -> String {
        match *self {
            Self::ReadAgent => rule("agent", here, "read"),
            Self::WriteAgent | Self::SetAgentToken => rule("agent", here, "write"),
            Self::ReadKey(key) => rule("key", key, "read"),
            Self::WriteKey(key) => rule("key", key, "write"),
            Self::ListKeys(prefix) => rule("key_prefix", prefix, "list"),
            Self::WriteKeysBelow(prefix) => rule("key_prefix", prefix, "write") + " without an exception",
            Self::WriteJob(request) => rule("key_prefix", request.prefix(), "write"),
            Self::Register(Registration { service: Some(service), .. })
                if !authority.may_write_service(&service.name) =>
            {
                rule("service", &service.name, "write")
            }
            Self::Register(Registration { node, checks, .. }) => {
                let mut services = checks.iter().map(|check| &check.service_name).filter(|name| !name.is_empty());
                match services.find(|name| !authority.may_write_service(name)) {
                    Some(name) => rule("service", name, "write"),
                    None if !authority.may_write_node(&node.name) => rule("node", &node.name, "write"),
                    None => "write for a service or node that the registration changes".to_owned(),
                }
            }
            Self::RegisterKeepingNode(registration) => Self::Register(registration).missing_rule(authority, here),
            Self::Deregister(what) => rule("node", &what.node, "write"),
            Self::WriteNode(name) => rule("node", name, "write"),
            Self::WriteSessions(node) => rule("session", node, "write"),
            Self::WriteSession(_) => "session write for the session's node".to_owned(),
            Self::FireEvent(name) => rule("event", name, "write"),
            Self::WriteQuery { name: Some(name), .. } if !authority.may_write_query(name) => {
                rule("query", name, "write")
            }
            Self::WriteQuery { .. } => "query write for the query's name".to_owned(),
            Self::ReadOperator => r#"operator = "read""#.to_owned(),
            Self::WriteOperator => r#"operator = "write""#.to_owned(),
            Self::ReadKeyring => r#"keyring = "read""#.to_owned(),
            Self::WriteKeyring => r#"keyring = "write""#.to_owned(),
            Self::ReadAcl => r#"acl = "read""#.to_owned(),
            Self::CopyToken(_) | Self::Manage => r#"acl = "write""#.to_owned(),
            Self::Nothing | Self::Token | Self::AgentToken | Self::OwnToken(_) | Self::Ownership => {
                "the policy global-management".to_owned()
            }
        }
    }
}

/// Returns a rule for one name as a policy has it. A long name is cut.
pub(crate) fn rule(kind: &str, name: impl AsRef<[u8]>, access: &str) -> String {
    let name: String = String::from_utf8_lossy(name.as_ref()).chars().take(256).collect();
    format!("{kind} {name:?} {{ policy = {access:?} }}")
}

/// Returns the name by which rules apply to a query; `None` if none does, as it can only be named by its ID.
pub(super) fn governed_by(query: &prepared::Query) -> Option<&str> {
    (!query.name.is_empty() || query.is_template()).then_some(&*query.name)
}

fn of_agent(request: &agent::Request) -> Need<'_> {
    match request {
        agent::Request::AgentInfo => Need::ReadAgent,
        agent::Request::Join { .. } | agent::Request::ForceLeave { .. } | agent::Request::Leave => Need::WriteAgent,
        agent::Request::Members { .. }
        | agent::Request::Services
        | agent::Request::Checks
        | agent::Request::Service { .. }
        | agent::Request::ServicesNamed(_)
        | agent::Request::ReplaceService(_)
        | agent::Request::RegisterService(_)
        | agent::Request::DeregisterService { .. }
        | agent::Request::RegisterCheck(_)
        | agent::Request::DeregisterCheck { .. }
        | agent::Request::UpdateCheck { .. }
        | agent::Request::ServiceMaintenance { .. }
        | agent::Request::NodeMaintenance { .. } => Need::AgentToken,
        agent::Request::SetToken { .. } => Need::SetAgentToken,
        agent::Request::StepDown | agent::Request::Redefine(_) | agent::Request::SetLogLevel(_) => Need::Ownership,
    }
}

fn of_kv(request: &kv::Request) -> Need<'_> {
    match request {
        kv::Request::Get { key, .. } => Need::ReadKey(key),
        kv::Request::List { prefix, .. } | kv::Request::Keys { prefix, .. } => Need::ListKeys(prefix),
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
        prepared::Request::Delete { id } => Need::WriteQuery { name: None, id: Some(id) },
        prepared::Request::Get { .. } | prepared::Request::List { .. } => Need::Token,
        // The query itself may name the token to use: see `view/queries.rs`.
        prepared::Request::Execute { .. } | prepared::Request::Remote { .. } | prepared::Request::Explain { .. } => {
            Need::Nothing
        }
    }
}

fn of_acl(request: &acl::Request) -> Need<'_> {
    match request {
        // Whoever knows a token's secret may read its rules.
        acl::Request::Info { .. } | acl::Request::Resolve { .. } => Need::Nothing,
        // It tells of no token.
        acl::Request::Replication => Need::Nothing,
        acl::Request::Clone { id } => Need::CopyToken(id),
        acl::Request::Set(_) | acl::Request::Destroy { .. } | acl::Request::List { .. } => Need::Manage,
        // The store allows it once.
        acl::Request::Change(change) if matches!(**change, acl::Change::Bootstrap { .. }) => Need::Nothing,
        acl::Request::Change(_) | acl::Request::Permit(Permission::WriteAcl) => Need::Manage,
        acl::Request::Query { query: acl::Query::Own(id), .. } => Need::OwnToken(id),
        acl::Request::Query { .. } | acl::Request::Permit(Permission::ReadAcl) => Need::ReadAcl,
        acl::Request::Permit(Permission::ReadOperator) => Need::ReadOperator,
        acl::Request::Permit(Permission::ReadAgent) => Need::ReadAgent,
        acl::Request::Permit(Permission::WriteAgent) => Need::WriteAgent,
        // The result says whether it is allowed.
        acl::Request::Permit(Permission::ReadExec | Permission::WriteExec | Permission::Snapshot) => Need::Token,
    }
}

//! The permission that each request needs.

use super::catalog as changes;
use crate::acl::{Access, Authority, Enforced};
use crate::api::acl::Permission;
use crate::api::catalog::{Deregistration, Registration};
use crate::api::{
    Request, acl, agent, catalog, coordinate, event, exec, health, keyring, kv, operator, prepared, session, snapshot,
    status, txn,
};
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
    pub(crate) const fn under(self, enforced: Enforced) -> Self {
        match self {
            Self::Ownership | Self::AgentToken | Self::ReadAgent | Self::WriteAgent if !enforced.version_8 => {
                Self::Nothing
            }
            need => need,
        }
    }

    /// Returns whether the caller's permissions suffice, on the agent of the node `here`.
    pub(super) fn is_met(&self, authority: &Authority, store: &Store, here: &str) -> bool {
        match *self {
            Self::Nothing | Self::Token | Self::AgentToken => true,
            Self::ReadAgent => authority.agent_access(here) >= Access::Read,
            Self::WriteAgent => authority.agent_access(here) >= Access::Write,
            Self::ListKeys(prefix) => authority.may_list_keys(prefix),
            Self::WriteJob(request) => {
                let root = JobPath::new(request.prefix(), request.session()).root();
                authority.may_write_keys_below(root.as_bytes())
            }
            Self::Register(registration) => changes::may_register(authority, store, registration),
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
            Self::CopyToken(_) | Self::Manage | Self::Ownership => authority.may_manage(),
        }
    }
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
        | agent::Request::RegisterService(_)
        | agent::Request::DeregisterService { .. }
        | agent::Request::RegisterCheck(_)
        | agent::Request::DeregisterCheck { .. }
        | agent::Request::UpdateCheck { .. }
        | agent::Request::ServiceMaintenance { .. }
        | agent::Request::NodeMaintenance { .. } => Need::AgentToken,
        agent::Request::StepDown | agent::Request::Redefine(_) | agent::Request::SetLogLevel(_) => Need::Ownership,
    }
}

fn of_kv(request: &kv::Request) -> Need<'_> {
    match request {
        kv::Request::Get { .. } => Need::Token,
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
        acl::Request::Permit(Permission::ReadAgent) => Need::ReadAgent,
        acl::Request::Permit(Permission::WriteAgent) => Need::WriteAgent,
        // The result says whether it is allowed.
        acl::Request::Permit(Permission::ReadExec | Permission::WriteExec | Permission::Snapshot) => Need::Token,
    }
}

//! The classification of requests. Whether one is a read, where it runs, what answers it and whether it may be repeated
//! all follow from its [`Kind`].

use std::sync::Arc;

use super::{ReadOptions, Request, acl, catalog, session, txn};
use crate::id::Index;
use crate::protocol::Protocol;

/// The kind of a request. `R` is a shared or a mutable reference to its [`ReadOptions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind<R> {
    /// A request about the agent that receives it. It is never forwarded.
    Local,
    /// A new user event. Any agent can fire it, but only a server can authorize it.
    Fire,
    /// A query of the WAN pool, of which only servers are members.
    Datacenters,
    /// An idempotent request that any server carries out without the log.
    AnyServer,
    /// A change of the gossip keys, which any server carries out without the log. It is not idempotent: a second
    /// operation would conflict with the first one, or undo a later change.
    KeyChange,
    /// A read of replicated data.
    Read(Source, R),
    /// The renewal of a session, which the leader grants without writing anything.
    Renewal,
    /// A request that becomes a command in the log.
    Write,
    /// A change of raft's members or leader, or a query of the leader's own tasks.
    Operate,
}

/// The source of the answer to a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// A table of the store. Only these reads block.
    Table,
    /// The execution of a prepared query.
    PreparedQuery,
    /// The cluster as a whole: its members, its settings or a snapshot.
    Cluster,
}

/// Classifies a request, by shared or by mutable reference. `$inner` is the method that classifies a wrapped request.
macro_rules! kind_of {
    ($request:expr, $inner:ident $(, $mutable:tt)?) => {{
        use super::acl::{Permission, Request as Acl};
        use super::catalog::Request as Catalog;
        use super::coordinate::Request as Coordinate;
        use super::event::Request as Event;
        use super::health::Request as Health;
        use super::keyring::Request as Keyring;
        use super::kv::Request as Kv;
        use super::operator::Request as Operator;
        use super::prepared::Request as Prepared;
        use super::session::Request as Session;
        use super::snapshot::Request as Snapshot;

        match $request {
            Request::Agent(_) | Request::Exec(_) | Request::Cached(_) | Request::Event(Event::List { .. }) => {
                Kind::Local
            }
            Request::Refined(refined) => refined.request.$inner(),
            Request::Changes(changes) => Kind::Read(Source::Table, & $($mutable)? changes.read),
            Request::History(request) => request.$inner(),
            Request::Event(Event::Fire(_)) => Kind::Fire,
            Request::Status(_) | Request::Keyring(Keyring::List) => Kind::AnyServer,
            Request::Keyring(Keyring::Install(_) | Keyring::Use(_) | Keyring::Remove(_)) => Kind::KeyChange,
            Request::Kv(request) => match request {
                Kv::Get { read, .. } | Kv::List { read, .. } | Kv::Keys { read, .. } => Kind::Read(Source::Table, read),
                Kv::GetWithTtl { read, .. } | Kv::Page { read, .. } => Kind::Read(Source::Table, read),
                Kv::Put { .. } | Kv::PutWithTtl(_) | Kv::Delete { .. } | Kv::DeleteTree { .. } => Kind::Write,
            },
            Request::Txn(txn::Request { ops, read }) if txn::is_read_only(ops) => Kind::Read(Source::Table, read),
            Request::Txn(_) => Kind::Write,
            Request::Catalog(request) => match request {
                Catalog::Nodes { read, .. }
                | Catalog::Services { read, .. }
                | Catalog::Service { read, .. }
                | Catalog::Node { read, .. }
                | Catalog::At { read, .. } => Kind::Read(Source::Table, read),
                Catalog::Register(_) | Catalog::RegisterKeepingNode(_) | Catalog::Deregister(_) => Kind::Write,
                Catalog::Datacenters => Kind::Datacenters,
            },
            Request::Health(
                Health::Node { read, .. }
                | Health::Checks { read, .. }
                | Health::Service { read, .. }
                | Health::State { read, .. },
            ) => Kind::Read(Source::Table, read),
            Request::Coordinate(request) => match request {
                Coordinate::Nodes { read } => Kind::Read(Source::Table, read),
                Coordinate::Update(_) => Kind::Write,
                Coordinate::Datacenters => Kind::Datacenters,
            },
            Request::Session(request) => match request {
                Session::Info { read, .. } | Session::Node { read, .. } | Session::List { read } => {
                    Kind::Read(Source::Table, read)
                }
                Session::Create(_) | Session::Destroy { .. } => Kind::Write,
                Session::Renew { .. } => Kind::Renewal,
            },
            Request::Prepared(request) => match request {
                Prepared::Get { read, .. } | Prepared::List { read } => Kind::Read(Source::Table, read),
                Prepared::Execute { read, .. } | Prepared::Remote { read, .. } | Prepared::Explain { read, .. } => {
                    Kind::Read(Source::PreparedQuery, read)
                }
                Prepared::Create(_) | Prepared::Update { .. } | Prepared::Delete { .. } => Kind::Write,
            },
            Request::Acl(request) => match request {
                Acl::Info { read, .. }
                | Acl::Resolve { read, .. }
                | Acl::List { read }
                | Acl::Query { read, .. }
                | Acl::Changes { read, .. } => Kind::Read(Source::Table, read),
                Acl::Set(_) | Acl::Clone { .. } | Acl::Destroy { .. } | Acl::Change(_) | Acl::Auth(_) => Kind::Write,
                Acl::Permit(Permission::ReadAgent | Permission::WriteAgent) | Acl::Hold(_) => Kind::Local,
                Acl::Permit(_) => Kind::AnyServer,
                Acl::Replication => Kind::Operate,
            },
            Request::Operator(request) => match request {
                Operator::RaftConfiguration { read }
                | Operator::Usage { read }
                | Operator::Activity { read, .. }
                | Operator::AutopilotConfiguration { read } => Kind::Read(Source::Cluster, read),
                Operator::SetAutopilotConfiguration { .. } => Kind::Write,
                Operator::AddPeer { .. }
                | Operator::RemovePeer(_)
                | Operator::TransferLeader { .. }
                | Operator::AutopilotHealth => Kind::Operate,
            },
            Request::Snapshot(request) => match request {
                Snapshot::Save { read } | Snapshot::Read { read, .. } => Kind::Read(Source::Cluster, read),
                Snapshot::Restore { .. } => Kind::Write,
            },
        }
    }};
}

impl Request {
    /// Returns the kind of the request.
    pub(crate) fn kind(&self) -> Kind<&ReadOptions> {
        kind_of!(self, kind)
    }

    fn kind_mut(&mut self) -> Kind<&mut ReadOptions> {
        kind_of!(self, kind_mut, mut)
    }

    /// Returns the read options; `None` unless the request reads replicated data.
    #[must_use]
    pub fn read_options(&self) -> Option<&ReadOptions> {
        if let Kind::Read(_, read) = self.kind() { Some(read) } else { None }
    }

    /// Returns the read options for changing; `None` unless the request reads replicated data.
    pub fn read_options_mut(&mut self) -> Option<&mut ReadOptions> {
        if let Kind::Read(_, read) = self.kind_mut() { Some(read) } else { None }
    }

    /// Returns whether the request is a blocking query.
    pub(crate) fn is_blocking(&self) -> bool {
        self.read_options().is_some_and(|read| read.index > Index(0))
    }

    /// Returns whether it does no harm to carry the request out twice.
    pub(crate) fn is_idempotent(&self) -> bool {
        matches!(self.kind(), Kind::Datacenters | Kind::AnyServer | Kind::Read(..) | Kind::Renewal)
    }

    /// Returns whether the request changes the gossip keys of all agents.
    pub(crate) fn changes_keyring(&self) -> bool {
        matches!(self.kind(), Kind::KeyChange)
    }

    /// Leaves out what only describes and has no effect, where this version has no place for it. Else the request would be refused until all
    /// servers are upgraded.
    pub(crate) fn fit(&mut self, version: Protocol) {
        match self {
            _ if version >= Protocol::V10 => {}
            Self::Acl(acl::Request::Change(change)) => match &mut **change {
                acl::Change::CreateToken(token) | acl::Change::UpdateToken(token) => {
                    token.spelling = acl::Spelling::default();
                }
                // Older servers could not read these rules. They keep the meaning that those servers give them.
                acl::Change::SetPolicy(policy) if policy.rules.syntax.is_of_policy() => {
                    policy.rules.syntax = acl::Syntax::POLICY;
                }
                _ => {}
            },
            _ if version >= Protocol::V9 => {}
            Self::Catalog(catalog::Request::Register(what)) => {
                what.checks.iter_mut().for_each(|check| check.kind.clear());
            }
            Self::Session(session::Request::Create(session)) => session.check_lists = None,
            Self::Txn(txn) => {
                for op in &mut txn.ops {
                    if let txn::Op::Catalog(txn::CatalogOp { record: txn::Record::Check(check), .. }) = op {
                        Arc::make_mut(check).kind.clear();
                    }
                }
            }
            _ => {}
        }
    }

    /// Returns whether an agent accepts the request from another agent.
    pub(crate) fn may_be_forwarded(&self) -> bool {
        !matches!(self.kind(), Kind::Local)
    }
}

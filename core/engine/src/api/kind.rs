//! Classifies requests. A request's [`Kind`] determines whether it is a read, which agent handles it, where its result
//! comes from, and whether it can be retried.

use super::{ReadOptions, Request, acl, operator, txn};
use crate::id::Index;

/// The kind of a request. `R` is a shared or a mutable reference to its [`ReadOptions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind<R> {
    /// A request about the receiving agent. It is never forwarded.
    Local,
    /// A new user event. Any agent can fire it, but only a server can authorize it.
    Fire,
    /// A query about the WAN pool. Only servers are members of that pool.
    Datacenters,
    /// An idempotent request that any server can handle without using the raft log.
    AnyServer,
    /// A change to the gossip keys. Any server can handle the change without using the raft log. The change is not
    /// idempotent, because a retry could conflict with the first attempt or undo a later change.
    KeyChange,
    /// A read of replicated data.
    Read(Source, R),
    /// A session renewal, which the leader handles without writing to the log.
    Renewal,
    /// A request that becomes a command in the log.
    Write,
    /// A raft membership change, a leadership transfer, or a query about the leader's background tasks.
    Operate,
}

/// Where the result of a read comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// A table in the store. Only reads of tables support blocking.
    Table,
    /// The execution of a prepared query.
    PreparedQuery,
    /// The cluster as a whole: its members, its settings or a snapshot.
    Cluster,
}

/// Classifies a request. This is a macro so that it works with both shared and mutable references. `$inner` is the
/// method that classifies a wrapped request.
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
                Snapshot::Save { read } | Snapshot::Read { read, .. } | Snapshot::Cancel { read, .. } => {
                    Kind::Read(Source::Cluster, read)
                }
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

    /// Returns the read options, or `None` if the request does not read replicated data.
    #[must_use]
    pub fn read_options(&self) -> Option<&ReadOptions> {
        if let Kind::Read(_, read) = self.kind() { Some(read) } else { None }
    }

    /// Returns a mutable reference to the read options, or `None` if the request does not read replicated data.
    pub fn read_options_mut(&mut self) -> Option<&mut ReadOptions> {
        if let Kind::Read(_, read) = self.kind_mut() { Some(read) } else { None }
    }

    /// Returns whether the request is a blocking query.
    pub(crate) fn is_blocking(&self) -> bool {
        self.read_options().is_some_and(|read| read.index > Index(0))
    }

    /// Returns whether the request is safe to execute twice.
    pub(crate) fn is_idempotent(&self) -> bool {
        matches!(self.kind(), Kind::Datacenters | Kind::AnyServer | Kind::Read(..) | Kind::Renewal)
    }

    /// Returns whether the request changes nothing that a repetition could disturb. Unlike
    /// [`is_idempotent`](Self::is_idempotent), this covers the queries that agents forward like writes.
    pub(crate) fn is_harmless(&self) -> bool {
        self.is_idempotent()
            || matches!(self, Self::Operator(operator::Request::AutopilotHealth) | Self::Acl(acl::Request::Replication))
    }

    /// Returns whether the request changes the gossip keys of all agents.
    pub(crate) fn changes_keyring(&self) -> bool {
        matches!(self.kind(), Kind::KeyChange)
    }

    /// Returns whether an agent accepts this request when another agent forwards it.
    pub(crate) fn may_be_forwarded(&self) -> bool {
        !matches!(self.kind(), Kind::Local)
    }
}

//! The description of a request: its audit name, its [`Kind`], the permission that it [needs](Need), the
//! [objects](Object) that it names, and its [`Path`]. Each request type is described beside its definition, with
//! [`describe!`].

use super::{Need, Object, Path, ReadOptions, Request};
use crate::id::Index;

/// Describes each variant of a request type:
///
/// ```text
/// describe! {
///     Request;
///     "session.destroy": Self::Destroy { id } =>
///         kind: Write, need: WriteSession(id), objects: [Object::capability("session", id)],
///         path: at("session/destroy/", id);
/// }
/// ```
///
/// | field | value |
/// |---|---|
/// | the string | The operation in audit records. Users search their logs for it, so it must never change. |
/// | `kind` | A variant of [`Kind`]. |
/// | `need` | A variant of [`Need`]. |
/// | `objects` | An iterable of [`Object`]s. Every key that the request reaches must be among them. |
/// | `path` | Optional. A [`Path`]. While any endpoint is blocked, the web UI cannot send a request without a path. |
///
/// `Request, with Change, Auth;` delegates those variants to the descriptions of their contents.
///
/// Each field becomes a method with one exhaustive `match`. A missing variant or field therefore does not compile, and
/// a caller pays only for the field that it reads. `kind` is evaluated with both shared and mutable bindings.
macro_rules! describe {
    (
        $type:ty $(, with $($nested:ident),+)?;
        $($name:literal: $request:pat =>
            kind: $kind:expr, need: $need:expr, objects: $objects:expr $(, path: $path:expr)?;)+
    ) => {
        #[allow(unused_variables, unused_imports, reason = "a method uses only some of the bindings and helpers")]
        impl $type {
            pub(in crate::api) fn audit_name(&self) -> &'static str {
                match self {
                    $($request => $name,)+
                    $($(Self::$nested(inner) => inner.audit_name(),)+)?
                }
            }

            pub(crate) fn kind(&self) -> crate::api::Kind<&crate::api::ReadOptions> {
                use crate::api::{Kind::*, Source::*};
                match self {
                    $($request => $kind,)+
                    $($(Self::$nested(inner) => inner.kind(),)+)?
                }
            }

            pub(in crate::api) fn kind_mut(&mut self) -> crate::api::Kind<&mut crate::api::ReadOptions> {
                use crate::api::{Kind::*, Source::*};
                match self {
                    $($request => $kind,)+
                    $($(Self::$nested(inner) => inner.kind_mut(),)+)?
                }
            }

            pub(crate) fn need(&self) -> crate::api::Need<'_> {
                use crate::api::Need::*;
                match self {
                    $($request => $need,)+
                    $($(Self::$nested(inner) => inner.need(),)+)?
                }
            }

            pub(in crate::api) fn objects(&self) -> Vec<crate::api::Object<'_>> {
                use crate::api::object::{Object, named};
                match self {
                    $($request => Vec::from_iter($objects),)+
                    $($(Self::$nested(inner) => inner.objects(),)+)?
                }
            }

            pub(in crate::api) fn path(&self) -> Option<crate::api::Path<'_>> {
                use crate::api::object::{at, at_record};
                match self {
                    $($request => None $(.or(Some($path)))?,)+
                    $($(Self::$nested(inner) => inner.path(),)+)?
                }
            }

            /// Returns whether the request is read-only.
            #[must_use]
            pub fn is_read(&self) -> bool {
                self.kind().is_read()
            }
        }
    };
}

pub(super) use describe;

/// The kind of a request, which determines which agent handles the request, where its result comes from, and whether it
/// can be retried. `R` is a shared or a mutable reference to its [`ReadOptions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind<R> {
    /// A query about the receiving agent. It is never forwarded.
    LocalRead,
    /// A change to the receiving agent. It is never forwarded.
    LocalWrite,
    /// A new user event. Any agent can fire it, but only a server can authorize it.
    Fire,
    /// A query about the WAN pool. Only servers are members of that pool.
    Datacenters,
    /// A query that any server can answer without using the raft log.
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
    /// A raft membership change or a leadership transfer.
    Operate,
    /// A query about the leader's background tasks. Agents forward it like a write.
    Inspect,
}

impl<R> Kind<R> {
    /// Returns whether requests of this kind are read-only.
    pub(super) const fn is_read(&self) -> bool {
        match self {
            Self::LocalRead | Self::Datacenters | Self::AnyServer | Self::Read(..) | Self::Inspect => true,
            Self::LocalWrite | Self::Fire | Self::KeyChange | Self::Renewal | Self::Write | Self::Operate => false,
        }
    }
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

/// Calls `$method` on the request of the API area. The caller supplies the arms for the two wrappers.
macro_rules! ask_area {
    ($request:ident.$method:ident(), $($wrappers:tt)+) => {
        match $request {
            Request::Kv(request) => request.$method(),
            Request::Status(request) => request.$method(),
            Request::Agent(request) => request.$method(),
            Request::Operator(request) => request.$method(),
            Request::Snapshot(request) => request.$method(),
            Request::Catalog(request) => request.$method(),
            Request::Health(request) => request.$method(),
            Request::Event(request) => request.$method(),
            Request::Coordinate(request) => request.$method(),
            Request::Session(request) => request.$method(),
            Request::Txn(request) => request.$method(),
            Request::Prepared(request) => request.$method(),
            Request::Acl(request) => request.$method(),
            Request::Exec(request) => request.$method(),
            Request::Keyring(request) => request.$method(),
            Request::Changes(request) => request.$method(),
            Request::History(request) => request.$method(),
            Request::Enrollment(request) => request.$method(),
            $($wrappers)+
        }
    };
}

impl Request {
    /// Returns the name of the operation in audit records, such as `acl.change.create_token`.
    #[must_use]
    pub fn audit_name(&self) -> &'static str {
        ask_area!(self.audit_name(), Self::Cached(_) | Self::Refined(_) => self.unwrapped().audit_name())
    }

    /// Returns the kind of the request.
    pub(crate) fn kind(&self) -> Kind<&ReadOptions> {
        ask_area!(self.kind(), Self::Cached(_) => Kind::LocalRead, Self::Refined(it) => it.request.kind())
    }

    fn kind_mut(&mut self) -> Kind<&mut ReadOptions> {
        ask_area!(self.kind_mut(), Self::Cached(_) => Kind::LocalRead, Self::Refined(it) => it.request.kind_mut())
    }

    /// Returns the permission that the request needs.
    pub(crate) fn need(&self) -> Need<'_> {
        // The inner request is authorized separately: by the servers when they fill the cache, and otherwise after the
        // agent has unwrapped it.
        ask_area!(self.need(), Self::Cached(_) | Self::Refined(_) => Need::Token)
    }

    /// Returns the objects that the request names.
    #[must_use]
    pub fn objects(&self) -> Vec<Object<'_>> {
        ask_area!(self.objects(), Self::Cached(_) | Self::Refined(_) => self.unwrapped().objects())
    }

    /// Returns the path by which an operator blocks the request, if its description has one.
    #[must_use]
    pub fn path(&self) -> Option<Path<'_>> {
        ask_area!(self.path(), Self::Cached(_) | Self::Refined(_) => None)
    }

    /// Returns whether the request is read-only.
    #[must_use]
    pub fn is_read(&self) -> bool {
        self.unwrapped().kind().is_read()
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
        self.is_idempotent() || matches!(self.kind(), Kind::Inspect)
    }

    /// Returns whether the request changes the gossip keys of all agents.
    pub(crate) fn changes_keyring(&self) -> bool {
        matches!(self.kind(), Kind::KeyChange)
    }

    /// Returns whether an agent accepts this request when another agent forwards it.
    pub(crate) fn may_be_forwarded(&self) -> bool {
        !matches!(self.kind(), Kind::LocalRead | Kind::LocalWrite)
    }
}

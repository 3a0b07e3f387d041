//! Prepared queries, which are stored service lookups that clients execute by name (`/v1/query`).

use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::catalog::Meta;
use super::{ReadOptions, describe, health};
use crate::id::Index;

/// The special value of [`Service::near`] that selects the node with the client's IP address.
pub const THIS_CLIENT: &str = "_ip";

/// A prepared query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// The ID, generated when the query is created.
    pub id: Uuid,
    /// An optional name. Clients can execute the query by this name as well as by its ID. The name must be unique, and
    /// must differ from the IDs of other queries.
    pub name: String,
    /// An optional session ID, as the client sent it. The query is deleted when that session ends.
    pub session: String,
    /// The token with which the query is executed. If it is empty, the caller's token is used.
    pub token: String,
    /// The template settings. A template lets one query serve many names.
    pub template: Template,
    /// The service to look up.
    pub service: Service,
    /// The TTL of DNS responses, in Go's duration format. If it is empty, the agent's setting is used.
    pub dns_ttl: String,
    /// The index at which the query was created.
    pub create_index: Index,
    /// The index at which the query last changed.
    pub modify_index: Index,
}

impl Query {
    /// Returns whether the query is a template.
    #[must_use]
    pub fn is_template(&self) -> bool {
        !self.template.kind.is_empty()
    }

    /// Returns the name that ACL rules are matched against, or `None` if the query is addressed only by its ID.
    pub(crate) fn acl_name(&self) -> Option<&str> {
        (!self.name.is_empty() || self.is_template()).then_some(&*self.name)
    }
}

/// The template part of a query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template {
    /// The template type: `name_prefix_match`, or empty for a plain query. A template applies to every name that starts
    /// with the template's name. If several templates apply, the longest match wins.
    pub kind: String,
    /// An optional regular expression whose capture groups are available as `${match(N)}`.
    pub regexp: String,
    /// Whether to drop tags that are empty after variable substitution.
    pub remove_empty_tags: bool,
}

/// The service that a query looks up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// The service's name.
    pub service: String,
    /// The datacenters to query if the local datacenter has no instances.
    pub failover: Failover,
    /// Whether to exclude instances with a warning. Critical instances are always excluded.
    pub only_passing: bool,
    /// Sorts the results by distance from this node. `_agent` refers to the receiving agent, and an empty string
    /// disables sorting.
    pub near: String,
    /// The tags that instances must have. A tag prefixed with `!` must be absent. `None` if the client omitted the
    /// field.
    pub tags: Option<Vec<String>>,
    /// The required metadata of an instance's node. All pairs must match.
    pub node_meta: Meta,
    /// The required metadata of an instance. All pairs must match.
    pub service_meta: Meta,
    /// The IDs of the checks to ignore.
    pub ignored_checks: Vec<String>,
    /// Whether to return only instances in the service mesh. Lictor has no service mesh, so no instance matches.
    pub connect: bool,
}

/// The datacenters to query if the local datacenter has no instances.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failover {
    /// The number of nearest datacenters to query first.
    pub nearest_n: i64,
    /// The datacenters to query after the nearest ones. `None` if the client omitted the field.
    pub datacenters: Option<Vec<String>>,
}

/// An operation on prepared queries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Creates a query. Its ID and indexes are ignored.
    Create(Box<Query>),
    /// Replaces a query.
    Update {
        /// The query's ID, as unparsed client input.
        id: String,
        /// The new query. Its ID and indexes are ignored.
        query: Box<Query>,
    },
    /// Deletes a query.
    Delete {
        /// The query's ID, as unparsed client input.
        id: String,
    },
    /// Reads one query.
    Get {
        /// The query's ID, as unparsed client input.
        id: String,
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
    /// Lists all queries.
    List {
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
    /// Executes a query. This request never blocks.
    Execute {
        /// The query's ID or name, or a name that matches a template.
        name: String,
        /// The maximum number of instances (`?limit=`), or 0 for no limit.
        limit: usize,
        /// Overrides [`Service::near`] (`?near=`).
        near: Option<String>,
        /// The node name that `_agent` refers to. The receiving agent fills it in.
        agent: String,
        /// The address that [`THIS_CLIENT`] refers to, if known.
        client: Option<IpAddr>,
        /// The consistency mode.
        read: ReadOptions,
    },
    /// Executes a query on behalf of a remote datacenter. During a failover, a server sends this request to another
    /// datacenter because its own datacenter has no matching instances.
    Remote {
        /// The query, with all variables substituted.
        query: Box<Query>,
        /// The maximum number of instances, or 0 for no limit.
        limit: usize,
        /// The consistency mode.
        read: ReadOptions,
    },
    /// Resolves a name to a prepared query, and returns that query without executing it. This request never blocks.
    Explain {
        /// The query's ID or name, or a name that matches a template.
        name: String,
        /// The node name that `_agent` refers to. The receiving agent fills it in.
        agent: String,
        /// The consistency mode.
        read: ReadOptions,
    },
}

describe! {
    Request;
    "prepared.create": Self::Create(query) =>
        kind: Write, need: WriteQuery { name: query.acl_name(), id: None }, objects: named([("query", &query.name)]);
    "prepared.update": Self::Update { id, query } =>
        kind: Write, need: WriteQuery { name: query.acl_name(), id: Some(id) },
        objects: [Object::capability("query", id)];
    "prepared.delete": Self::Delete { id } =>
        kind: Write, need: DeleteQuery(id), objects: [Object::capability("query", id)];
    "prepared.get": Self::Get { id, read } =>
        kind: Read(Table, read), need: Token, objects: [Object::capability("query", id)];
    "prepared.list": Self::List { read } =>
        kind: Read(Table, read), need: Token, objects: [], path: at("query", "");
    // The query may specify its own token, so `view/queries.rs` authorizes the remaining requests.
    "prepared.execute": Self::Execute { read, .. } =>
        kind: Read(PreparedQuery, read), need: Nothing, objects: [];
    "prepared.remote": Self::Remote { read, .. } =>
        kind: Read(PreparedQuery, read), need: Nothing, objects: [];
    "prepared.explain": Self::Explain { read, .. } =>
        kind: Read(PreparedQuery, read), need: Nothing, objects: [];
}

/// The result of executing a prepared query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecutedQuery {
    /// The name of the service.
    pub service: String,
    /// The instances that were found.
    pub instances: Vec<health::Instance>,
    /// The TTL of DNS responses (see [`Query::dns_ttl`]).
    pub dns_ttl: String,
    /// The datacenter in which the instances were found.
    pub datacenter: String,
    /// The number of remote datacenters that were queried.
    pub failovers: usize,
}

/// A list of queries, which are shared with the store.
pub type Queries = Vec<Arc<Query>>;

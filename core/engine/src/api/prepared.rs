//! Prepared queries: stored queries for a service that clients execute by name (`/v1/query`).

use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::catalog::Meta;
use super::{ReadOptions, health};
use crate::id::Index;

/// What [`Service::near`] calls the node with the address of the client.
pub const THIS_CLIENT: &str = "_ip";

/// A prepared query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// The ID, generated when the query is created.
    pub id: Uuid,
    /// A name by which the query can be executed too; empty for none. It is unique, and never the ID of another query.
    pub name: String,
    /// The session whose end deletes the query, as the client gave it; empty for none.
    pub session: String,
    /// The token to execute the query with; if empty, that of the caller.
    pub token: String,
    /// How the query stands for many, if it is a template.
    pub template: Template,
    /// The service to look up.
    pub service: Service,
    /// The TTL of DNS answers, in Go's notation; if empty, the agent's setting.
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
}

/// The template part of a query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template {
    /// Empty for a plain query, or `name_prefix_match`: the template applies to all names that begin with its own; the
    /// longest such template wins.
    pub kind: String,
    /// A regular expression whose groups `${match(N)}` refers to; empty for none.
    pub regexp: String,
    /// Whether tags that are empty once their variables are filled in are dropped.
    pub remove_empty_tags: bool,
}

/// The service that a query looks up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// The service's name.
    pub service: String,
    /// Other datacenters to ask if this one has no instance.
    pub failover: Failover,
    /// Whether instances with a warning are left out too; critical ones always are.
    pub only_passing: bool,
    /// The node to sort by distance from; `_agent` for the receiving agent; empty for no order.
    pub near: String,
    /// Tags that instances must have, or must not have if prefixed with `!`; `None` if not given.
    pub tags: Option<Vec<String>>,
    /// Metadata that an instance's node must have, all of it.
    pub node_meta: Meta,
    /// Metadata that an instance must have, all of it.
    pub service_meta: Meta,
    /// The IDs of checks that do not count.
    pub ignored_checks: Vec<String>,
    /// Whether only instances in the service mesh are wanted, of which there are none.
    pub connect: bool,
}

/// The datacenters to ask if this one has no instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failover {
    /// The number of nearest datacenters to ask.
    pub nearest_n: i64,
    /// Datacenters to ask after those; `None` if not given.
    pub datacenters: Option<Vec<String>>,
}

/// An operation on prepared queries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Creates a query. Its ID and indexes are ignored.
    Create(Box<Query>),
    /// Replaces a query.
    Update {
        /// The ID, as the client gave it.
        id: String,
        /// The new query. Its ID and indexes are ignored.
        query: Box<Query>,
    },
    /// Deletes a query.
    Delete {
        /// The ID, as the client gave it.
        id: String,
    },
    /// Reads one query.
    Get {
        /// The ID, as the client gave it.
        id: String,
        /// Consistency and blocking.
        read: ReadOptions,
    },
    /// Lists all queries.
    List {
        /// Consistency and blocking.
        read: ReadOptions,
    },
    /// Executes a query. Never blocks.
    Execute {
        /// The query's ID or name, or a name that a template applies to.
        name: String,
        /// `?limit=`: the maximum number of instances; 0 for all.
        limit: usize,
        /// `?near=`: takes precedence over [`Service::near`].
        near: Option<String>,
        /// The agent that `_agent` stands for. Filled in by the agent that receives the call.
        agent: String,
        /// The address that [`THIS_CLIENT`] stands for, if it is known.
        client: Option<IpAddr>,
        /// The consistency.
        read: ReadOptions,
    },
    /// Executes a query of another datacenter, which has found nothing there. Servers ask each other that.
    Remote {
        /// The query, with all its variables filled in.
        query: Box<Query>,
        /// As for [`Request::Execute`].
        limit: usize,
        /// The consistency.
        read: ReadOptions,
    },
    /// Returns the query that would be executed. Never blocks.
    Explain {
        /// As for [`Request::Execute`].
        name: String,
        /// As for [`Request::Execute`].
        agent: String,
        /// The consistency.
        read: ReadOptions,
    },
}

/// The result of executing a prepared query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecutedQuery {
    /// The name of the service.
    pub service: String,
    /// The instances that were found.
    pub instances: Vec<health::Instance>,
    /// See [`Query::dns_ttl`].
    pub dns_ttl: String,
    /// The datacenter in which they were found.
    pub datacenter: String,
    /// The number of other datacenters that were asked.
    pub failovers: usize,
}

/// Queries, shared with the store they were read from.
pub type Queries = Vec<Arc<Query>>;

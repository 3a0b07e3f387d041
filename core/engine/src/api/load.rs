//! The callers that cause a server's load. [`refined::Request::load`](super::refined::Request::load) requests them.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::changes::Purpose;
use super::{Call, Kind, Reply, Request, Response, acl, catalog, health, kv, prepared, session};
use crate::id::PeerId;
use crate::time::Duration;

/// A request for the load of one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Query {
    /// The server, or `None` for the one that the consistency mode selects.
    pub(crate) server: Option<PeerId>,
}

/// The recent load of one server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Load {
    /// The server's node name, or an empty string if the token may not read that node.
    pub server: String,
    /// The time that the counts cover, up to the present.
    pub period: Duration,
    /// The callers, heaviest first.
    pub callers: Vec<Caller>,
    /// The cost of the callers that did not fit into the table.
    pub others: Cost,
}

/// The requests that one agent has made with one token to one endpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Caller {
    /// The node name of the agent that sent the requests. For the server's own clients, this is the server. The name
    /// is empty if the token may not read the node.
    pub agent: String,
    /// The token's accessor. It is `None` without access control, for an unknown token, and without `acl:read`.
    pub accessor: Option<Uuid>,
    /// The endpoint's path under `/v1/`, with a remark if the path has several uses.
    pub endpoint: String,
    /// The cost of the requests.
    pub cost: Cost,
}

/// The work that requests have caused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Cost {
    /// The number of requests, including rejected ones.
    pub requests: u64,
    /// The number of keys, instances and other rows that reads have returned.
    pub rows: u64,
    /// The estimated size of the results that were sent to other agents.
    pub bytes: u64,
}

impl Cost {
    /// Returns the cost as a number of small requests, by which callers are ranked.
    #[must_use]
    pub const fn weight(&self) -> u64 {
        self.requests.saturating_add(self.rows / 50).saturating_add(self.bytes >> 14)
    }
}

impl AddAssign for Cost {
    fn add_assign(&mut self, other: Self) {
        self.requests += other.requests;
        self.rows += other.rows;
        self.bytes += other.bytes;
    }
}

/// Reads that a driver has answered from a view, for [`Agent::count_reads`](crate::agent::Agent::count_reads).
#[derive(Clone, Debug)]
pub struct Sample {
    pub(crate) token: Option<String>,
    pub(crate) endpoint: &'static str,
    pub(crate) is_query: bool,
    pub(crate) cost: Cost,
}

impl Sample {
    /// The length beyond which a sample counts for an unknown token, so that samples stay small.
    const TOKEN_BYTES: usize = 256;

    /// Creates a sample that stands for `count` calls like this one.
    #[must_use]
    pub fn new(call: &Call, reply: &Reply, count: u32) -> Self {
        let requests = u64::from(count);
        Self {
            token: call.token.as_ref().map(|token| token[..token.floor_char_boundary(Self::TOKEN_BYTES)].to_owned()),
            endpoint: endpoint_of(&call.request),
            is_query: call.request.read_options().is_some(),
            cost: Cost { requests, rows: rows_of(reply) * requests, bytes: 0 },
        }
    }
}

/// Returns [`Cost::rows`] of a reply.
pub(crate) fn rows_of(reply: &Reply) -> u64 {
    let rows = match reply {
        Ok(Response::Changes(read)) => read.value.rows(),
        Ok(response) => response.rows().unwrap_or_default(),
        Err(_) => 0,
    };
    rows as u64
}

/// Returns [`Caller::endpoint`] of a request. The reads for a copy count as the query that they replace.
pub(crate) fn endpoint_of(request: &Request) -> &'static str {
    let either = |read, write| if matches!(request.kind(), Kind::Write) { write } else { read };
    match request {
        Request::Cached(_) | Request::Refined(_) => endpoint_of(request.unwrapped()),
        Request::Kv(kv::Request::List { .. } | kv::Request::Keys { .. } | kv::Request::Page { .. }) => "kv (list)",
        Request::Kv(_) => either("kv (read)", "kv (write)"),
        Request::Txn(_) => either("txn (read)", "txn (write)"),
        Request::Changes(read) if read.purpose == Purpose::Stream => "changes",
        Request::Changes(read) if read.selection.state.is_some() => "health/state",
        Request::Changes(read) if read.copies_key() => "kv (read)",
        Request::Changes(read) if read.selection.services.is_empty() => "kv (list)",
        Request::Changes(_) => "health/service",
        Request::Health(health::Request::Checks { .. }) => "health/checks",
        Request::Catalog(catalog::Request::Register(_)) => "catalog/register",
        Request::Catalog(catalog::Request::At { .. }) => "catalog/nodes",
        Request::Catalog(catalog::Request::Service { .. }) => "catalog/service",
        Request::Catalog(_) | Request::Health(_) => {
            request.path().map_or_else(|| request.audit_name(), |path| path.route.trim_end_matches('/'))
        }
        Request::Session(session::Request::Renew { .. }) => "session/renew",
        Request::Session(_) => either("session (read)", "session (write)"),
        Request::Prepared(prepared::Request::Execute { .. } | prepared::Request::Remote { .. }) => "query (execute)",
        Request::Prepared(_) => either("query (read)", "query (write)"),
        Request::Acl(acl::Request::Resolve { .. }) => "acl (resolve)",
        Request::Acl(_) => either("acl (read)", "acl (write)"),
        Request::Coordinate(_) => either("coordinate (read)", "coordinate/update"),
        Request::History(_) => "history",
        Request::Enrollment(_) => "enrollment",
        Request::Snapshot(_) => "snapshot",
        Request::Event(_) => "event",
        Request::Status(_) => "status",
        Request::Operator(_) | Request::Keyring(_) => "operator",
        Request::Agent(_) => "agent",
        Request::Exec(_) => "exec",
    }
}

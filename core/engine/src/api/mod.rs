//! The public operations of an agent and their results, independent of HTTP.
//!
//! A front end, such as the HTTP server, converts each of its requests into a [`Call`], and converts the [`Reply`] into
//! a response. Servers also forward calls to each other in this form. All types here are therefore plain data that
//! [`wire`](crate::wire) can encode.

pub mod acl;
pub mod activity;
pub mod agent;
pub mod audit;
pub mod cached;
pub mod catalog;
pub(crate) mod caveat;
pub mod changes;
pub mod coordinate;
mod description;
pub mod enrollment;
pub mod event;
pub mod exec;
pub mod filter;
mod footprint;
pub mod health;
pub mod history;
pub mod keyring;
pub mod kv;
pub mod load;
pub mod locks;
mod need;
pub(crate) mod node_page;
mod object;
pub mod operator;
pub mod prepared;
pub mod rate_limit;
pub mod refined;
mod service;
mod service_update;
pub mod session;
pub mod snapshot;
pub mod status;
pub mod storage;
pub mod tls;
pub mod txn;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use description::describe;
pub(crate) use description::{Kind, Source};
pub(crate) use footprint::footprint;
pub(crate) use need::Need;
pub use object::{Class, Object, Path};

pub use self::service_update::ServiceUpdate;
pub use crate::error::{Error, EventFilter};
use crate::id::{Index, SessionId};
use crate::time::Duration;

/// A request to the agent, together with the parameters that all requests share.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Call {
    /// The target datacenter (`?dc=`). `None` means the agent's own datacenter.
    pub datacenter: Option<String>,
    /// The caller's ACL token (`?token=` or `X-Consul-Token`). An empty string or `None` selects the agent's default
    /// token.
    ///
    /// There is one exception. In a request about the agent itself, `None` means that the caller is the agent's driver,
    /// which has all permissions.
    pub token: Option<String>,
    /// The operation.
    pub request: Request,
}

impl Call {
    /// Creates a call to the local datacenter, without a token.
    #[must_use]
    pub fn new(request: impl Into<Request>) -> Self {
        Self { datacenter: None, token: None, request: request.into() }
    }
}

/// A call as a front end submits it to its agent.
#[derive(Clone, Debug, PartialEq)]
pub struct Submission {
    /// The call.
    pub call: Call,
    /// Whether the caller needs the call's [attribution](Completion::attribution).
    pub is_audited: bool,
}

impl From<Call> for Submission {
    fn from(call: Call) -> Self {
        Self { call, is_audited: false }
    }
}

/// A public operation, grouped by API area. Each area describes its operations with `describe!`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// An operation on the key-value store.
    Kv(kv::Request),
    /// A query for the raft leader or peers.
    Status(status::Request),
    /// An operation on the receiving agent itself.
    Agent(agent::Request),
    /// An administrative operation on the cluster.
    Operator(operator::Request),
    /// An operation on snapshots of the replicated state.
    Snapshot(snapshot::Request),
    /// An operation on nodes, services and checks.
    Catalog(catalog::Request),
    /// A query of health checks.
    Health(health::Request),
    /// An operation on user events.
    Event(event::Request),
    /// An operation on network coordinates.
    Coordinate(coordinate::Request),
    /// An operation on sessions.
    Session(session::Request),
    /// A transaction on several keys.
    Txn(txn::Request),
    /// An operation on prepared queries.
    Prepared(prepared::Request),
    /// An operation on access control tokens.
    Acl(acl::Request),
    /// An operation on the collected output of remote execution.
    Exec(exec::Request),
    /// An operation on the gossip encryption keys of all agents.
    Keyring(keyring::Request),
    /// A read that the receiving agent may answer from its cache.
    Cached(Box<cached::Request>),
    /// A read with a filter or a bound on staleness.
    Refined(Box<refined::Request>),
    /// A read of a change stream.
    Changes(Box<changes::Request>),
    /// An operation on the earlier versions of keys.
    History(Box<history::Request>),
    /// An operation on join tokens, enrolled machines or certificate authorities.
    Enrollment(Box<enrollment::Request>),
}

/// Implements the `From` conversion from each API area's request type to [`Request`].
macro_rules! requests_of {
    ($($subject:ident => $variant:ident),+ $(,)?) => {$(
        impl From<$subject::Request> for Request {
            fn from(request: $subject::Request) -> Self {
                Self::$variant(request)
            }
        }
    )+};
}

requests_of! {
    kv => Kv,
    status => Status,
    agent => Agent,
    operator => Operator,
    snapshot => Snapshot,
    catalog => Catalog,
    health => Health,
    event => Event,
    coordinate => Coordinate,
    session => Session,
    txn => Txn,
    prepared => Prepared,
    acl => Acl,
    exec => Exec,
    keyring => Keyring,
}

impl Request {
    /// Strips any `Cached` and `Refined` wrappers, and returns the request inside. A request without wrappers is
    /// returned unchanged.
    #[must_use]
    pub fn unwrapped(&self) -> &Self {
        match self {
            Self::Cached(cached) => cached.request.unwrapped(),
            Self::Refined(refined) => refined.request.unwrapped(),
            request => request,
        }
    }

    /// The mutable version of [`unwrapped`](Self::unwrapped).
    pub fn unwrapped_mut(&mut self) -> &mut Self {
        match self {
            Self::Cached(cached) => cached.request.unwrapped_mut(),
            Self::Refined(refined) => refined.request.unwrapped_mut(),
            request => request,
        }
    }

    /// Returns whether the read filters its rows (`?passing`, `?tag`, `?node-meta`). If so, a change can wake the query
    /// without affecting its result.
    pub(crate) fn selects_rows(&self) -> bool {
        match self {
            Self::Health(
                health::Request::Service { passing: true, .. } | health::Request::Service { tag: Some(_), .. },
            )
            | Self::Catalog(catalog::Request::Service { tag: Some(_), .. }) => true,
            Self::Catalog(catalog::Request::Services { node_meta, .. }) => !node_meta.is_empty(),
            Self::Catalog(catalog::Request::Nodes { filter, .. } | catalog::Request::Service { filter, .. })
            | Self::Health(
                health::Request::Checks { filter, .. }
                | health::Request::Service { filter, .. }
                | health::Request::State { filter, .. },
            ) => !filter.node_meta.is_empty(),
            _ => false,
        }
    }

    /// Returns whether the request sorts its results by distance from the receiving agent ([`catalog::THIS_AGENT`]).
    #[must_use]
    pub fn is_near_this_agent(&self) -> bool {
        match self.unwrapped() {
            Self::Catalog(catalog::Request::Nodes { filter, .. } | catalog::Request::Service { filter, .. })
            | Self::Health(
                health::Request::Checks { filter, .. }
                | health::Request::Service { filter, .. }
                | health::Request::State { filter, .. },
            ) => filter.near.as_deref() == Some(catalog::THIS_AGENT),
            _ => false,
        }
    }

    /// Returns whether the meaning of the request depends on which agent receives it. For example, a new session
    /// without a node name belongs to the receiving agent's node.
    #[must_use]
    pub fn means_this_agent(&self) -> bool {
        match self.unwrapped() {
            Self::Session(session::Request::Create(session)) => session.node.is_none(),
            Self::Prepared(prepared::Request::Execute { .. } | prepared::Request::Explain { .. }) => true,
            _ => self.is_near_this_agent(),
        }
    }

    /// Fills in the client's address if this type of request can use it (see [`prepared::THIS_CLIENT`]).
    pub fn name_client(&mut self, address: IpAddr) {
        if let Self::Prepared(prepared::Request::Execute { client, .. }) = self.unwrapped_mut() {
            *client = Some(address);
        }
    }

    /// Replaces a request's implicit reference to the local agent with the node name `name`. Does nothing if the
    /// request has no such reference (see [`Request::means_this_agent`]).
    pub fn name_this_agent(&mut self, name: &str) {
        if !self.means_this_agent() {
            return;
        }
        match self.unwrapped_mut() {
            Self::Session(session::Request::Create(session)) => session.node = Some(name.to_owned()),
            Self::Prepared(prepared::Request::Execute { agent, .. } | prepared::Request::Explain { agent, .. }) => {
                name.clone_into(agent);
            }
            Self::Catalog(catalog::Request::Nodes { filter, .. } | catalog::Request::Service { filter, .. })
            | Self::Health(
                health::Request::Checks { filter, .. }
                | health::Request::Service { filter, .. }
                | health::Request::State { filter, .. },
            ) => filter.near = Some(name.to_owned()),
            _ => {}
        }
    }
}

/// The consistency mode of a read (see `docs/guide/concepts.md`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consistency {
    /// Reads from the leader under its lease. This is linearizable as long as clocks drift by less than
    /// [`crate::raft::Options::clock_drift_percent`].
    #[default]
    Default,
    /// Reads from the leader after a quorum has confirmed its leadership. This is linearizable without relying on
    /// clocks.
    Consistent,
    /// Reads from any server. The result may be outdated, but always reflects a prefix of the committed log.
    Stale,
}

/// The consistency mode and blocking options of a read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadOptions {
    /// The consistency mode.
    pub consistency: Consistency,
    /// The index to wait on (`?index=`). The read blocks until the result is newer than this index. An index of 0 does
    /// not block.
    pub index: Index,
    /// The maximum time to block (`?wait=`). The default and the upper limit are both 10 minutes, as in Consul.
    pub wait: Option<Duration>,
}

/// The metadata of a read, sent as headers (`X-Consul-Index`, `X-Consul-KnownLeader`, `X-Consul-LastContact`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadMeta {
    /// The index of the result, which is at least 1. The client passes this value as `?index=` to wait for a change.
    pub index: Index,
    /// Whether the responding server knows a leader.
    pub known_leader: bool,
    /// The time since the responding server last heard from the leader. It is zero on the leader itself.
    pub last_contact: Duration,
}

/// The result of a read with its metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Read<T> {
    /// The metadata, for the headers.
    pub meta: ReadMeta,
    /// The result, for the body.
    pub value: T,
}

impl<T> Read<T> {
    /// Wraps `value` with default metadata, which is filled in later.
    pub fn new(value: T) -> Self {
        Self { meta: ReadMeta::default(), value }
    }
}

/// The result of a call.
pub type Reply = Result<Response, Error>;

/// Everything that an agent tells its own client about a finished call.
#[derive(Clone, Debug, PartialEq)]
pub struct Completion {
    /// The result of the call.
    pub reply: Reply,
    /// The token that the call was checked against. It is `None` unless the call was audited.
    pub attribution: Option<audit::Attribution>,
    /// Whether a successful write changed too many keys to record, so that the affected prefixes have lost their whole
    /// history.
    pub has_discarded_history: bool,
    /// The empty result of a prepared query that has failed only because a failover datacenter did not answer. The HTTP
    /// API sends this result with a warning, instead of the error.
    pub uncertain_result: Option<Box<Response>>,
}

impl From<Reply> for Completion {
    #[inline]
    fn from(reply: Reply) -> Self {
        Self { reply, attribution: None, has_discarded_history: false, uncertain_result: None }
    }
}

/// The result of a successful call. Each variant names the requests that produce it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Response {
    /// The response to a write. It is `false` only if the write's condition was not met.
    Done(bool),
    /// The response to [`kv::Request::Get`] and `List`: the matching entries, sorted bytewise by key. The list may be
    /// empty.
    KvEntries(Read<kv::Entries>),
    /// The response to [`kv::Request::Keys`]: the matching keys, sorted bytewise. The list may be empty.
    KvKeys(Read<Vec<kv::Key>>),
    /// The response to [`status::Request::Leader`]: the leader's address, if known.
    Leader(Option<std::net::SocketAddr>),
    /// The response to [`status::Request::Peers`]: the addresses of the voters.
    Peers(Vec<std::net::SocketAddr>),
    /// The response to [`agent::Request::AgentInfo`].
    AgentInfo(Box<agent::AgentInfo>),
    /// The response to [`agent::Request::Members`]: the members, sorted by name.
    Members(Vec<agent::Member>),
    /// The response to [`agent::Request::Join`]: the number of agents that were contacted successfully.
    Joined(usize),
    /// The response to [`agent::Request::Services`]: the services, sorted by ID. Their indexes are 0.
    LocalServices(Vec<catalog::Service>),
    /// The response to [`agent::Request::Checks`]: the checks, sorted by ID. Their indexes are 0.
    LocalChecks(Vec<catalog::Check>),
    /// The response to [`catalog::Request::Datacenters`]: the datacenter names.
    Datacenters(Vec<String>),
    /// The response to [`catalog::Request::Nodes`]: the nodes, sorted by name by default.
    Nodes(Read<Vec<Arc<catalog::Node>>>),
    /// The response to [`catalog::Request::Services`]: a map from each service name to its tags. The tags are distinct
    /// and sorted bytewise.
    ServiceNames(Read<BTreeMap<String, Vec<String>>>),
    /// The response to [`catalog::Request::Service`]: the instances, sorted by node and ID by default.
    Instances(Read<Vec<catalog::Instance>>),
    /// The response to [`catalog::Request::Node`]. The value is `None` if the node does not exist.
    NodeServices(Read<Option<catalog::NodeServices>>),
    /// The response to [`health::Request::Node`], `Checks` and `State`: the checks, sorted by node and ID by default.
    Checks(Read<Vec<Arc<catalog::Check>>>),
    /// The response to [`health::Request::Service`]: the instances, sorted by node and ID by default.
    HealthOf(Read<Vec<health::Instance>>),
    /// The response to [`event::Request::Fire`]: the event, including its new ID.
    Fired(event::Event),
    /// The response to [`event::Request::List`].
    Events(event::EventList),
    /// The response to [`coordinate::Request::Datacenters`].
    DatacenterCoordinates(Vec<coordinate::Datacenter>),
    /// The response to [`coordinate::Request::Nodes`]: the coordinates, sorted by node name.
    NodeCoordinates(Read<Vec<coordinate::NodeCoordinate>>),
    /// The response to [`session::Request::Create`]: the ID of the new session.
    SessionCreated(SessionId),
    /// The response to [`session::Request::Renew`]: the renewed session.
    Renewed(Arc<session::Session>),
    /// The response to [`session::Request::Info`], `Node` and `List`: the sessions, sorted by ID.
    Sessions(Read<Vec<Arc<session::Session>>>),
    /// The response to [`txn::Request`].
    Txn(txn::Outcome),
    /// The response to [`prepared::Request::Create`]: the ID of the new query.
    QueryCreated(uuid::Uuid),
    /// The response to [`prepared::Request::Get`] and `List`: the queries, sorted by ID.
    Queries(Read<prepared::Queries>),
    /// The response to [`prepared::Request::Execute`].
    Executed(Read<prepared::ExecutedQuery>),
    /// The response to [`prepared::Request::Explain`]: the query with all variables substituted.
    Explained(Read<Arc<prepared::Query>>),
    /// The response to [`acl::Request::Set`] and `Clone`.
    TokenSet {
        /// The token's ID.
        id: String,
        /// The index at which the token last changed.
        index: Index,
    },
    /// The response to [`acl::Request::Info`], `Resolve` and `List`: the tokens, sorted by ID.
    Tokens(Read<Vec<Arc<acl::Token>>>),
    /// The response to [`acl::Request::Resolve`] if the agent's cached token is still current.
    TokenUnchanged,
    /// The response to [`acl::Request::Replication`].
    TokenReplication(acl::Replication),
    /// The response to [`operator::Request::RaftConfiguration`].
    RaftConfiguration(operator::RaftConfiguration),
    /// The response to [`operator::Request::AutopilotConfiguration`].
    Autopilot(operator::Autopilot),
    /// The response to [`operator::Request::AutopilotHealth`].
    Health(operator::Health),
    /// The response to [`keyring::Request`]: the results for the WAN pool and the LAN pool.
    Keyrings(Vec<keyring::Ring>),
    /// The response when another server sends a [`snapshot::Request::Save`]. The requesting server must apply its log
    /// up to this index before it takes the snapshot. This ensures that the snapshot is at least as recent as the
    /// request.
    CaughtUpAt(Index),
    /// The response to [`exec::Request::Open`]: the collector that receives the job's output.
    Inbox(exec::Inbox),
    /// The response to [`exec::Request::Collect`]: the new output chunks. Each node's chunks are in order. The list is
    /// empty on a timeout.
    Collected(Vec<exec::Piece>),
    /// The response to [`snapshot::Request::Read`].
    SnapshotPiece(Read<snapshot::Piece>),
    /// The response to [`acl::Request::Query`], and to any [`acl::Request::Change`] other than a deletion.
    AclRecords(Read<acl::Records>),
    /// The response to [`operator::Request::Usage`].
    Usage(Read<operator::Usage>),
    /// The response to [`agent::Request::Service`] and `ServicesNamed`: one or more services, each with its own checks
    /// and the node's checks.
    LocalHealth(Vec<(catalog::Service, Vec<catalog::Check>)>),
    /// The response to [`acl::Request::Changes`].
    AclChanges(Read<Box<acl::Page>>),
    /// The response to [`operator::Request::Activity`].
    Activity(Box<activity::Activity>),
    /// The response to [`kv::Request::Page`] and `GetWithTtl`.
    KvPage(Read<Box<kv::Page>>),
    /// The response to [`cached::Request`].
    Cached(cached::Answer),
    /// The response to a [`refined::Request`] after a retry on the leader. The read was retried because the first
    /// server's data was too stale.
    Refetched(Box<Response>),
    /// The response to [`changes::Request`].
    Changes(Read<Box<changes::Batch>>),
    /// The response to a read or a rollback in [`history::Request`].
    History(Box<Read<history::Answer>>),
    /// The response to most of [`enrollment::Request`].
    Enrollment(Box<enrollment::Answer>),
    /// The response to [`operator::Request::Locks`].
    Locks(Read<Box<locks::Report>>),
    /// The response to [`acl::Request::Check`].
    Decision(Box<acl::Decision>),
    /// The response to a [`snapshot::Request::Save`] from a local client. Serde skips this variant, so it must come
    /// last. In any other position, it would shift the encoded numbers of the variants after it.
    #[serde(skip)]
    Snapshot(Read<snapshot::Image>),
    /// The response to [`agent::Request::TlsStatus`]. Serde skips this variant too.
    #[serde(skip)]
    TlsStatus(Box<tls::Report>),
}

/// The number of rows that makes a response count as large.
pub const LONG: usize = 4096;
/// The total size of the values, in bytes, that makes a response count as large.
const LONG_BYTES: usize = 1 << 20;

impl Response {
    /// Returns whether the response comes from a remote datacenter. `own` is the local datacenter, and `asked` is the
    /// datacenter that the request named, if any.
    #[must_use]
    pub fn is_from_other_datacenter(&self, asked: Option<&str>, own: &str) -> bool {
        match self {
            Self::Executed(read) => read.value.datacenter != own,
            _ => asked.is_some_and(|asked| asked != own),
        }
    }

    /// Returns a mutable reference to a read's metadata, so that callers can reset it before comparing results.
    pub fn meta_mut(&mut self) -> Option<&mut ReadMeta> {
        match self {
            Self::KvEntries(Read { meta, .. })
            | Self::KvKeys(Read { meta, .. })
            | Self::KvPage(Read { meta, .. })
            | Self::Nodes(Read { meta, .. })
            | Self::ServiceNames(Read { meta, .. })
            | Self::Instances(Read { meta, .. })
            | Self::NodeServices(Read { meta, .. })
            | Self::Checks(Read { meta, .. })
            | Self::HealthOf(Read { meta, .. })
            | Self::NodeCoordinates(Read { meta, .. })
            | Self::Sessions(Read { meta, .. })
            | Self::Queries(Read { meta, .. })
            | Self::AclRecords(Read { meta, .. })
            | Self::AclChanges(Read { meta, .. })
            | Self::Changes(Read { meta, .. })
            | Self::Tokens(Read { meta, .. }) => Some(meta),
            Self::History(read) => Some(&mut read.meta),
            _ => None,
        }
    }

    /// Returns whether the result shares its rows with the store and therefore needs no extra memory. A result from
    /// another agent does not share its rows. KV entries are not shared either, because they are built for each read.
    #[must_use]
    pub fn shares_rows(&self) -> bool {
        let holders = match self {
            Self::Nodes(read) => read.value.last().map(Arc::strong_count),
            Self::Instances(read) => read.value.last().map(|instance| Arc::strong_count(&instance.service)),
            Self::Checks(read) => read.value.last().map(Arc::strong_count),
            Self::HealthOf(read) => read.value.last().map(|instance| Arc::strong_count(&instance.service)),
            Self::Sessions(read) => read.value.last().map(Arc::strong_count),
            Self::Tokens(read) => read.value.last().map(Arc::strong_count),
            _ => None,
        };
        holders.is_some_and(|holders| holders > 1)
    }

    /// Replaces the addresses of nodes and services with their WAN addresses (`translate_wan_addrs`).
    pub fn use_wan_addresses(&mut self) {
        let translate = |node: &mut Arc<catalog::Node>| {
            let outer = node.tagged_addresses.as_ref().and_then(|addresses| addresses.get("wan")).cloned();
            if let Some(outer) = outer.filter(|outer| !outer.is_empty() && *outer != node.address) {
                Arc::make_mut(node).address = outer;
            }
        };
        let translate_service = |service: &mut Arc<catalog::Service>| {
            let outer = service.details.as_ref().and_then(|details| details.tagged_addresses.get("wan")).cloned();
            if let Some(outer) = outer.filter(|outer| !outer.address.is_empty()) {
                let service = Arc::make_mut(service);
                service.address = outer.address;
                service.port = if outer.port == 0 { service.port } else { outer.port };
            }
        };
        let translate_instance = |instance: &mut health::Instance| {
            translate(&mut instance.node);
            translate_service(&mut instance.service);
        };
        match self {
            Self::Nodes(read) => read.value.iter_mut().for_each(translate),
            Self::Instances(read) => read.value.iter_mut().for_each(|instance| {
                translate(&mut instance.node);
                translate_service(&mut instance.service);
            }),
            Self::NodeServices(read) => {
                if let Some(catalog::NodeServices { node, services }) = &mut read.value {
                    translate(node);
                    services.iter_mut().for_each(translate_service);
                }
            }
            Self::HealthOf(Read { value: instances, .. })
            | Self::Executed(Read { value: prepared::ExecutedQuery { instances, .. }, .. }) => {
                instances.iter_mut().for_each(translate_instance);
            }
            Self::Changes(read) => {
                let services = read.value.events.iter_mut().flat_map(|event| &mut event.services);
                services.flat_map(|service| &mut service.instances).for_each(translate_instance);
            }
            _ => {}
        }
    }

    /// Returns whether the response is too large to serialize on a thread that also serves other requests.
    #[must_use]
    pub fn is_long(&self) -> bool {
        match self {
            Self::KvEntries(read) if read.value.len() < LONG => {
                read.value.iter().map(|entry| entry.value.len()).sum::<usize>() >= LONG_BYTES
            }
            Self::KvPage(read) => read.value.is_long(),
            Self::Changes(read) => read.value.is_long(),
            Self::History(read) => read.value.is_long(),
            _ => self.rows().is_some_and(|rows| rows >= LONG),
        }
    }

    /// Returns the number of store rows in the result, or `None` if the result does not consist of rows.
    #[must_use]
    pub fn rows(&self) -> Option<usize> {
        Some(match self {
            Self::KvEntries(read) => read.value.len(),
            Self::KvKeys(read) => read.value.len(),
            Self::KvPage(read) => read.value.len(),
            Self::Nodes(read) => read.value.len(),
            Self::ServiceNames(read) => read.value.len(),
            Self::Instances(read) => read.value.len(),
            Self::NodeServices(read) => read.value.as_ref().map_or(0, |node| 1 + node.services.len()),
            Self::Checks(read) => read.value.len(),
            Self::HealthOf(read) => read.value.len(),
            Self::Executed(read) => read.value.instances.len(),
            Self::Cached(answer) => return answer.response.rows(),
            Self::NodeCoordinates(read) => read.value.len(),
            Self::Sessions(read) => read.value.len(),
            Self::Locks(read) => read.value.locks.len() + read.value.delays.len(),
            Self::Tokens(read) => read.value.len(),
            Self::AclRecords(read) => match &read.value {
                acl::Records::Tokens(tokens) => tokens.len(),
                acl::Records::Policies(policies) => policies.len(),
                acl::Records::Roles(roles) => roles.len(),
                acl::Records::AuthMethods(methods) => methods.len(),
                acl::Records::BindingRules(rules) => rules.len(),
            },
            Self::Txn(outcome) => outcome.results.len(),
            Self::Queries(read) => read.value.len(),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use catalog::{Node, Service};

    #[test]
    fn wan_addresses_are_translated_in_every_response_type() {
        let tagged = BTreeMap::from([("wan".to_owned(), "192.0.2.1".to_owned())]);
        let node = Arc::new(Node { address: "10.0.0.1".to_owned(), tagged_addresses: Some(tagged), ..Node::default() });
        let outer = catalog::ServiceAddress { address: "192.0.2.2".to_owned(), port: 8080 };
        let tagged_addresses = BTreeMap::from([("wan".to_owned(), outer)]);
        let details = Some(Box::new(catalog::ServiceDetails { tagged_addresses, ..Default::default() }));
        let service = Arc::new(Service { address: "10.0.0.2".to_owned(), port: 80, details, ..Service::default() });
        let healthy = || health::Instance { node: node.clone(), service: service.clone(), checks: Vec::new() };
        let (service_name, dns_ttl, datacenter) = (service.name.clone(), String::new(), "dc2".to_owned());
        let instances = vec![healthy()];
        let executed = prepared::ExecutedQuery { service: service_name, instances, dns_ttl, datacenter, failovers: 0 };
        let of_node = catalog::NodeServices { node: node.clone(), services: vec![service.clone()] };
        let instance = catalog::Instance { node: node.clone(), service: service.clone() };
        for mut response in [
            Response::NodeServices(Read::new(Some(of_node))),
            Response::Instances(Read::new(vec![instance])),
            Response::HealthOf(Read::new(vec![healthy()])),
            Response::Executed(Read::new(executed)),
        ] {
            response.use_wan_addresses();
            let (node, service) = match &response {
                Response::NodeServices(Read { value: Some(found), .. }) => (&found.node, &found.services[0]),
                Response::Instances(read) => (&read.value[0].node, &read.value[0].service),
                Response::HealthOf(read) => (&read.value[0].node, &read.value[0].service),
                Response::Executed(read) => (&read.value.instances[0].node, &read.value.instances[0].service),
                other => panic!("{other:?} has no service"),
            };
            let shown = (&*node.address, &*service.address, service.port);
            assert_eq!(shown, ("192.0.2.1", "192.0.2.2", 8080), "{response:?}");
        }
    }
}

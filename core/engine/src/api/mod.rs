//! The public operations of an agent and their results, independent of HTTP.
//!
//! A front end turns each call of its own protocol into a [`Call`], and the [`Reply`] back into its protocol. Servers
//! forward calls to each other in the same form, so everything here is plain data that [`wire`](crate::wire) can
//! encode.

pub mod acl;
pub mod activity;
pub mod agent;
pub mod cached;
pub mod catalog;
pub mod changes;
pub mod coordinate;
pub mod event;
pub mod exec;
pub mod filter;
pub mod health;
pub mod history;
pub mod keyring;
mod kind;
pub mod kv;
pub mod operator;
pub mod prepared;
pub mod rate_limit;
pub mod refined;
mod service;
pub mod session;
pub mod snapshot;
pub mod status;
pub mod txn;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub(crate) use kind::{Kind, Source};

pub use crate::error::{Error, EventFilter};
use crate::id::{Index, SessionId};
use crate::time::Duration;

/// A public operation with the parameters that every operation has.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Call {
    /// `?dc=`: the target datacenter; if absent, the agent's own.
    pub datacenter: Option<String>,
    /// `?token=` or `X-Consul-Token`: the caller's access control token. An empty one stands for the agent's default. So does
    /// `None`, but in a request to the agent itself it stands for the agent's owner, who may do everything.
    pub token: Option<String>,
    /// The operation.
    pub request: Request,
}

impl Call {
    /// Returns a call to the agent's own datacenter without a token.
    #[must_use]
    pub fn new(request: impl Into<Request>) -> Self {
        Self { datacenter: None, token: None, request: request.into() }
    }
}

/// A public operation, by subject. The compiler demands a kind for each new one: see `kind.rs`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// An operation on the key-value store.
    Kv(kv::Request),
    /// A query of Raft's leader and peers.
    Status(status::Request),
    /// An operation of the agent that receives it.
    Agent(agent::Request),
    /// An operation on the cluster itself, for its operators.
    Operator(operator::Request),
    /// An operation on the replicated state as a whole.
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
}

/// Implements the conversion of each subject's requests into [`Request`].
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
    /// Returns the read inside a cached or refined request, and any other request as it is.
    #[must_use]
    pub fn unwrapped(&self) -> &Self {
        match self {
            Self::Cached(cached) => cached.request.unwrapped(),
            Self::Refined(refined) => refined.request.unwrapped(),
            request => request,
        }
    }

    /// Returns the same as [`unwrapped`](Self::unwrapped), for changing.
    pub fn unwrapped_mut(&mut self) -> &mut Self {
        match self {
            Self::Cached(cached) => cached.request.unwrapped_mut(),
            Self::Refined(refined) => refined.request.unwrapped_mut(),
            request => request,
        }
    }

    /// Returns whether a read selects only some of the rows whose changes wake it (`?passing`, `?tag`, `?node-meta`).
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

    /// Returns whether the request refers to the receiving agent without naming it.
    #[must_use]
    pub fn means_this_agent(&self) -> bool {
        match self.unwrapped() {
            Self::Session(session::Request::Create(session)) => session.node.is_none(),
            Self::Prepared(prepared::Request::Execute { .. } | prepared::Request::Explain { .. }) => true,
            _ => self.is_near_this_agent(),
        }
    }

    /// Fills in the address of the client where the request may refer to it ([`prepared::THIS_CLIENT`]).
    pub fn name_client(&mut self, address: IpAddr) {
        if let Self::Prepared(prepared::Request::Execute { client, .. }) = self.unwrapped_mut() {
            *client = Some(address);
        }
    }

    /// Fills in the name of the receiving agent where the request refers to it; see [`Request::means_this_agent`].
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

/// The consistency modes of `http-api.txt`, "Consistency Modes".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consistency {
    /// Read from the leader within its lease: linearizable as long as clocks drift less than
    /// [`crate::raft::Options::clock_drift_percent`].
    #[default]
    Default,
    /// Read from the leader after a quorum has confirmed it: linearizable without any clock.
    Consistent,
    /// Read from any server: always some prefix of history.
    Stale,
}

/// The consistency and blocking of a read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadOptions {
    /// The consistency mode.
    pub consistency: Consistency,
    /// `?index=`: blocks until the result is newer than this index; 0 does not block.
    pub index: Index,
    /// `?wait=`: how long to block. If absent, and at most, Consul's default of 10 minutes.
    pub wait: Option<Duration>,
}

/// The metadata of a read, sent as headers (`X-Consul-Index`, `X-Consul-KnownLeader`, `X-Consul-LastContact`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadMeta {
    /// The index of the result, to be given back as `?index=`. At least 1.
    pub index: Index,
    /// Whether the server that answered knows a leader.
    pub known_leader: bool,
    /// The time since the server that answered last heard from the leader; zero on the leader itself.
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
    /// Returns a result whose metadata is yet to be filled in.
    pub fn new(value: T) -> Self {
        Self { meta: ReadMeta::default(), value }
    }
}

/// The result of a call.
pub type Reply = Result<Response, Error>;

/// A successful result, by the request that it answers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Response {
    /// Any write: whether it took place; false only if a condition did not hold.
    Done(bool),
    /// [`kv::Request::Get`] and `List`: the entries in the byte order of their keys; empty if there are none.
    KvEntries(Read<kv::Entries>),
    /// [`kv::Request::Keys`]: the keys in byte order; empty if there are none.
    KvKeys(Read<Vec<kv::Key>>),
    /// [`status::Request::Leader`]: the leader's address, if known.
    Leader(Option<std::net::SocketAddr>),
    /// [`status::Request::Peers`]: the addresses of the voters.
    Peers(Vec<std::net::SocketAddr>),
    /// [`agent::Request::AgentInfo`].
    AgentInfo(Box<agent::AgentInfo>),
    /// [`agent::Request::Members`]: the members by name.
    Members(Vec<agent::Member>),
    /// [`agent::Request::Join`]: the number of named agents that answered.
    Joined(usize),
    /// [`agent::Request::Services`]: the services by ID. Their indexes are 0.
    LocalServices(Vec<catalog::Service>),
    /// [`agent::Request::Checks`]: the checks by ID. Their indexes are 0.
    LocalChecks(Vec<catalog::Check>),
    /// [`catalog::Request::Datacenters`]: the names of the datacenters.
    Datacenters(Vec<String>),
    /// [`catalog::Request::Nodes`]: the nodes, by name unless ordered otherwise.
    Nodes(Read<Vec<Arc<catalog::Node>>>),
    /// [`catalog::Request::Services`]: the services by name, each with all its tags once, in byte order.
    ServiceNames(Read<BTreeMap<String, Vec<String>>>),
    /// [`catalog::Request::Service`]: the instances, by node and ID unless ordered otherwise.
    Instances(Read<Vec<catalog::Instance>>),
    /// [`catalog::Request::Node`]; `None` if there is no such node.
    NodeServices(Read<Option<catalog::NodeServices>>),
    /// [`health::Request::Node`], `Checks` and `State`: the checks, by node and ID unless ordered otherwise.
    Checks(Read<Vec<Arc<catalog::Check>>>),
    /// [`health::Request::Service`]: the instances, by node and ID unless ordered otherwise.
    HealthOf(Read<Vec<health::Instance>>),
    /// [`event::Request::Fire`]: the event with its ID.
    Fired(event::Event),
    /// [`event::Request::List`].
    Events(event::EventList),
    /// [`coordinate::Request::Datacenters`].
    DatacenterCoordinates(Vec<coordinate::Datacenter>),
    /// [`coordinate::Request::Nodes`]: the coordinates by node name.
    NodeCoordinates(Read<Vec<coordinate::NodeCoordinate>>),
    /// [`session::Request::Create`]: the ID of the new session.
    SessionCreated(SessionId),
    /// [`session::Request::Renew`]: the renewed session.
    Renewed(Arc<session::Session>),
    /// [`session::Request::Info`], `Node` and `List`: the sessions by ID.
    Sessions(Read<Vec<Arc<session::Session>>>),
    /// [`txn::Request`].
    Txn(txn::Outcome),
    /// [`prepared::Request::Create`]: the ID of the new query.
    QueryCreated(uuid::Uuid),
    /// [`prepared::Request::Get`] and `List`: the queries by ID.
    Queries(Read<prepared::Queries>),
    /// [`prepared::Request::Execute`].
    Executed(Read<prepared::ExecutedQuery>),
    /// [`prepared::Request::Explain`]: the query with all its variables filled in.
    Explained(Read<Arc<prepared::Query>>),
    /// [`acl::Request::Set`] and `Clone`.
    TokenSet {
        /// The token's ID.
        id: String,
        /// The index at which the token last changed.
        index: Index,
    },
    /// [`acl::Request::Info`], `Resolve` and `List`: the tokens by ID.
    Tokens(Read<Vec<Arc<acl::Token>>>),
    /// [`acl::Request::Resolve`]: the token is as the agent knows it.
    TokenUnchanged,
    /// [`acl::Request::Replication`].
    TokenReplication(acl::Replication),
    /// [`operator::Request::RaftConfiguration`].
    RaftConfiguration(operator::RaftConfiguration),
    /// [`operator::Request::AutopilotConfiguration`].
    Autopilot(operator::Autopilot),
    /// [`operator::Request::AutopilotHealth`].
    Health(operator::Health),
    /// [`keyring::Request`]: the result in the pool of all datacenters' servers, and that in the datacenter's pool.
    Keyrings(Vec<keyring::Ring>),
    /// [`snapshot::Request::Save`] from another server: the index up to which that server must apply the log for its
    /// own state to be as recent as the request.
    CaughtUpAt(Index),
    /// [`exec::Request::Open`]: the collector to send output to.
    Inbox(exec::Inbox),
    /// [`exec::Request::Collect`]: the new pieces, each node's in order; empty if none arrived in time.
    Collected(Vec<exec::Piece>),
    /// [`snapshot::Request::Read`].
    SnapshotPiece(Read<snapshot::Piece>),
    /// [`acl::Request::Query`], and [`acl::Request::Change`] unless it deletes.
    AclRecords(Read<acl::Records>),
    /// [`operator::Request::Usage`].
    Usage(Read<operator::Usage>),
    /// [`agent::Request::Service`] and `ServicesNamed`: at least one service, each with its checks and those of the node.
    LocalHealth(Vec<(catalog::Service, Vec<catalog::Check>)>),
    /// [`acl::Request::Changes`].
    AclChanges(Read<Box<acl::Page>>),
    /// [`operator::Request::Activity`].
    Activity(Box<activity::Activity>),
    /// [`kv::Request::Page`] and `GetWithTtl`.
    KvPage(Read<Box<kv::Page>>),
    /// [`cached::Request`].
    Cached(cached::Answer),
    /// [`refined::Request`]: the leader's response, because that of another server was too stale.
    Refetched(Box<Response>),
    /// [`changes::Request`].
    Changes(Read<Box<changes::Batch>>),
    /// [`history::Request`]: any read, or a rollback.
    History(Box<Read<history::Answer>>),
    /// [`snapshot::Request::Save`] from a client of this very agent. The variant cannot be sent, and stands last: a
    /// skipped variant would shift the numbers of those behind it.
    #[serde(skip)]
    Snapshot(Read<snapshot::Image>),
}

/// The number of rows from which on an answer is a long one.
pub const LONG: usize = 4096;
/// The size of values from which on it is.
const LONG_BYTES: usize = 1 << 20;

impl Response {
    /// Returns whether this is about another datacenter than `own`. `asked` is the one that was named, if any.
    #[must_use]
    pub fn is_from_other_datacenter(&self, asked: Option<&str>, own: &str) -> bool {
        match self {
            Self::Executed(read) => read.value.datacenter != own,
            _ => asked.is_some_and(|asked| asked != own),
        }
    }

    /// Calls [`is_from_other_datacenter`](Self::is_from_other_datacenter), under its released name.
    #[doc(hidden)]
    #[must_use]
    pub fn is_of_another(&self, asked: Option<&str>, own: &str) -> bool {
        self.is_from_other_datacenter(asked, own)
    }

    /// Returns the metadata of a read, so that results can be compared without it.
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

    /// Returns whether the result consists of the store's own rows, which take no memory besides. What another agent has sent
    /// does not. Nor do entries of keys, which are made for each read.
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

    /// Gives nodes and services the addresses at which other datacenters reach them (`translate_wan_addrs`).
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

    /// Calls [`use_wan_addresses`](Self::use_wan_addresses), under its released name.
    #[doc(hidden)]
    pub fn use_outer_addresses(&mut self) {
        self.use_wan_addresses();
    }

    /// Returns whether this is so much that a thread which serves others, too, should not convert it.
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

    /// Returns the number of the store's rows in the result; `None` if it does not consist of rows.
    pub(crate) fn rows(&self) -> Option<usize> {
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
            Self::NodeCoordinates(read) => read.value.len(),
            Self::Sessions(read) => read.value.len(),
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
    fn outer_addresses_are_the_same_in_every_list() {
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

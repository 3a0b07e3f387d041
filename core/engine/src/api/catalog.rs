//! The catalog and its operations (see `docs/reference/http.md`). The catalog holds a datacenter's nodes, services
//! and checks.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::health::SERVER_SERVICE;
use super::object::{Object, id_or_name, named};
pub use super::service::{ServiceAddress, ServiceDetails, Weights};
use super::{ReadOptions, describe};
use crate::id::Index;
use crate::time::Duration;

/// Metadata that users attach to nodes and services.
pub type Meta = BTreeMap<String, String>;

/// Returns the IP address in a node's or service's address, or `None` for a host name. An IPv4-mapped IPv6 address such as
/// `::ffff:192.0.2.7` counts as its IPv4 address.
pub(crate) fn ip_in(address: &str) -> Option<IpAddr> {
    address.parse().ok().map(|ip: IpAddr| ip.to_canonical())
}

/// A node of the catalog, registered by its agent or by any other client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The name, unique in the datacenter.
    pub name: String,
    /// The stable ID of the node's agent. It is empty if the registration had no ID.
    pub id: String,
    /// The registered address. Agents register their IP address.
    pub address: String,
    /// Additional addresses, keyed by type (`lan`, `wan`). `None` is rendered as `null`.
    pub tagged_addresses: Option<Meta>,
    /// User-defined metadata.
    pub meta: Meta,
    /// The index at which the node was created.
    pub create_index: Index,
    /// The index at which the node last changed. Adding a service to the node counts as a change.
    pub modify_index: Index,
}

/// An instance of a service on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Service {
    /// The node's name.
    pub node: String,
    /// The ID, unique on the node.
    pub id: String,
    /// The name of the service.
    pub name: String,
    /// The instance's tags. `None` is rendered as `null` or `[]`, depending on the endpoint.
    pub tags: Option<Vec<String>>,
    /// The instance's address. If it is empty, the node's address applies.
    pub address: String,
    /// The instance's port. Any number is accepted.
    pub port: i64,
    /// Whether other clients may override this service's tags in the catalog. If so, the agent preserves their changes
    /// (see `docs/guide/services.md`).
    pub enable_tag_override: bool,
    /// User-defined metadata.
    pub meta: Meta,
    /// The index at which the instance was created.
    pub create_index: Index,
    /// The index at which the instance last changed.
    pub modify_index: Index,
    /// The weights and tagged addresses. `None` means equal weights and no tagged addresses.
    pub details: Option<Box<ServiceDetails>>,
}

impl Service {
    /// Returns the instance's weights for DNS responses.
    #[must_use]
    pub fn weights(&self) -> Weights {
        self.details.as_ref().map_or_default(|details| details.weights)
    }

    /// Returns a server's instance of the built-in `consul` service. Other servers reach this server at `port`.
    #[must_use]
    pub fn of_server(node: &str, port: u16) -> Self {
        Self {
            node: node.to_owned(),
            id: SERVER_SERVICE.to_owned(),
            name: SERVER_SERVICE.to_owned(),
            tags: Some(Vec::new()),
            port: port.into(),
            ..Self::default()
        }
    }
}

/// A health check of a node or of one of its services.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// The node's name.
    pub node: String,
    /// The ID, unique on the node.
    pub id: String,
    /// A human-readable name.
    pub name: String,
    /// The status, such as [`PASSING`](crate::api::health::PASSING). Any string is accepted.
    pub status: String,
    /// Human-readable notes.
    pub notes: String,
    /// The output of the last run.
    pub output: String,
    /// The ID of the service that the check belongs to. It is empty for a node check.
    pub service_id: String,
    /// The name of the service that the check belongs to.
    pub service_name: String,
    /// The probe that an external monitor runs for this check. The cluster stores the probe but does not run it.
    pub definition: Option<Box<HealthCheckDefinition>>,
    /// The index at which the check was created.
    pub create_index: Index,
    /// The index at which the check last changed.
    pub modify_index: Index,
    /// Consul's name for the type of check, such as `ttl`. It is empty if the type is unknown.
    pub kind: String,
    /// The tags of the check's service. The tags are not stored with the check. They are filled in when a list of
    /// checks is read.
    pub service_tags: Vec<String>,
}

/// The definition of a probe for a node that has no agent. An external monitor, such as consul-esm, reads the
/// definition from the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCheckDefinition {
    /// The URL to request, or an empty string if this is not an HTTP check.
    pub http: String,
    /// The name to verify in the server's certificate. If it is empty, the URL's host is used.
    pub tls_server_name: String,
    /// Whether to skip TLS certificate verification.
    pub tls_skip_verify: bool,
    /// The headers of the HTTP request.
    pub header: BTreeMap<String, Vec<String>>,
    /// The HTTP method. If it is empty, GET is used.
    pub method: String,
    /// The body of the request.
    pub body: String,
    /// The address to connect to, or an empty string if this is not a TCP check.
    pub tcp: String,
    /// The interval between probes, or zero if unset.
    pub interval: Duration,
    /// The timeout of one probe, or zero if unset.
    pub timeout: Duration,
    /// How long the check may stay critical before its service is deregistered. Zero disables deregistration.
    pub deregister_critical_service_after: Duration,
    /// The address and service to query, or an empty string if this is not a gRPC check.
    pub grpc: String,
    /// Whether the gRPC check uses TLS.
    pub grpc_use_tls: bool,
}

/// A request to register a node, optionally with a service and checks. It creates or updates these records, and leaves
/// the node's other services and checks unchanged. The index fields in the records are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    /// The node. Name and address are required.
    pub node: Node,
    /// A service on the node. Its `node` field is ignored, and an empty ID defaults to the name.
    pub service: Option<Service>,
    /// The checks to register. In each check, an empty `node` defaults to the registered node, an empty ID defaults to
    /// the check's name, and an empty status defaults to `critical`.
    pub checks: Vec<Check>,
}

/// A request to remove a record from the catalog. If `service_id` is set, the request removes that service. Otherwise,
/// if `check_id` is set, it removes that check. If neither is set, it removes the node with all its services and
/// checks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deregistration {
    /// The node's name, which is required.
    pub node: String,
    /// The ID of the service to remove along with its checks, or an empty string.
    pub service_id: String,
    /// The ID of the check to remove, or an empty string.
    pub check_id: String,
}

/// The value of [`Filter::near`] that refers to the receiving agent.
pub const THIS_AGENT: &str = "_agent";

/// The filter and sort order of a list request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// Sorts the results by distance from the named node (`?near=`). The name may be [`THIS_AGENT`]. Sorting applies
    /// only where coordinates are known.
    pub near: Option<String>,
    /// Selects the nodes that have all of these metadata pairs (`?node-meta=key:value`).
    pub node_meta: Meta,
}

/// An operation on the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Registers a node, service or checks.
    Register(Box<Registration>),
    /// Deregisters a node, service or check.
    Deregister(Deregistration),
    /// Lists the names of all datacenters that the agent knows, nearest first.
    Datacenters,
    /// Lists all nodes.
    Nodes {
        /// The filter and sort order.
        filter: Filter,
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
    /// Lists the names of all services, each with the tags of all its instances. A [filter](super::refined::Request)
    /// selects the instances.
    Services {
        /// Selects an instance only if its node has all of these metadata pairs.
        node_meta: Meta,
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
    /// Lists the instances of a service with their nodes.
    Service {
        /// The service's name.
        name: String,
        /// Selects the instances that have this tag, ignoring case (`?tag=`).
        tag: Option<String>,
        /// The filter and sort order.
        filter: Filter,
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
    /// Reads a node with its services.
    Node {
        /// The node's name.
        name: String,
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
    /// Lists the instances whose service address is `address`, together with their nodes. This request never blocks.
    At {
        /// The service address to look up.
        address: IpAddr,
        /// The consistency mode.
        read: ReadOptions,
    },
    /// Like [`Register`](Self::Register), but leaves the node's record unchanged if the node already exists.
    RegisterKeepingNode(Box<Registration>),
}

describe! {
    Request;
    "catalog.register": Self::Register(what) =>
        kind: Write, need: Register(what), objects: what.objects();
    "catalog.register_keeping_node": Self::RegisterKeepingNode(what) =>
        kind: Write, need: RegisterKeepingNode(what), objects: what.objects(), path: at("catalog/register", "");
    "catalog.deregister": Self::Deregister(what) =>
        kind: Write, need: Deregister(what),
        objects: named([("node", &what.node), ("service", &what.service_id), ("check", &what.check_id)]),
        path: at("catalog/deregister", "");
    "catalog.datacenters": Self::Datacenters =>
        kind: Datacenters, need: Nothing, objects: [], path: at("catalog/datacenters", "");
    "catalog.nodes": Self::Nodes { read, .. } =>
        kind: Read(Table, read), need: Token, objects: [], path: at("catalog/nodes", "");
    "catalog.services": Self::Services { read, .. } =>
        kind: Read(Table, read), need: Token, objects: [], path: at("catalog/services", "");
    "catalog.service": Self::Service { read, .. } =>
        kind: Read(Table, read), need: Token, objects: [];
    "catalog.node": Self::Node { name, read } =>
        kind: Read(Table, read), need: Token, objects: [], path: at("catalog/node/", name);
    "catalog.at": Self::At { read, .. } =>
        kind: Read(Table, read), need: Token, objects: [];
}

impl Registration {
    fn objects(&self) -> impl Iterator<Item = Object<'_>> {
        let service = self.service.as_ref().map_or("", |service| id_or_name(&service.id, &service.name));
        let checks = self.checks.iter().map(|check| Object::new("check", id_or_name(&check.id, &check.name)));
        named([("node", &self.node.name), ("service", service)]).chain(checks)
    }
}

/// An instance of a service with its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// The node of the instance.
    pub node: Arc<Node>,
    /// The instance itself.
    pub service: Arc<Service>,
}

/// A node with its services.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeServices {
    /// The node itself.
    pub node: Arc<Node>,
    /// The services on the node, sorted by ID.
    pub services: Vec<Arc<Service>>,
}

impl Check {
    /// Returns the check's type as Consul names it, such as `http`. A check that an external monitor runs may have no
    /// stored type. Its type is then derived from its definition.
    #[must_use]
    pub fn type_name(&self) -> &str {
        match self.definition.as_deref().filter(|_| self.kind.is_empty()) {
            Some(definition) if !definition.http.is_empty() => "http",
            Some(definition) if !definition.tcp.is_empty() => "tcp",
            Some(definition) if !definition.grpc.is_empty() => "grpc",
            _ => &self.kind,
        }
    }

    /// Returns the tags of the service that this check belongs to. Reads them from `service` if given, and otherwise
    /// from the check's own copy.
    ///
    /// Always pass `service` if it came in the same response as the check. Such responses omit the check's copy of the
    /// tags.
    #[must_use]
    pub fn tags_of_service<'a>(&'a self, service: Option<&'a Service>) -> &'a [String] {
        let tags = service.filter(|_| !self.service_id.is_empty()).and_then(|service| service.tags.as_deref());
        tags.unwrap_or(&self.service_tags)
    }
}

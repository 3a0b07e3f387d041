//! The catalog of nodes, services and checks of a datacenter, and its operations (`http-api.txt`, "Catalog").

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ReadOptions;
use super::health::SERVER_SERVICE;
pub use super::service::{ServiceAddress, ServiceDetails, Weights};
use crate::id::Index;
use crate::time::Duration;

/// Metadata that users attach to nodes and services.
pub type Meta = BTreeMap<String, String>;

/// A node of the catalog, registered by its agent or by any other client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The name, unique in the datacenter.
    pub name: String,
    /// The stable ID of the node's agent; empty if the registration had none.
    pub id: String,
    /// The address as it was registered; agents register their IP address.
    pub address: String,
    /// Further addresses by their type (`lan`, `wan`); `None` is shown as `null`.
    pub tagged_addresses: Option<Meta>,
    /// Metadata from users.
    pub meta: Meta,
    /// The index at which the node was created.
    pub create_index: Index,
    /// The index at which the node last changed; a new service on it counts.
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
    /// Tags; `None` is shown as `null` or as `[]`, depending on the endpoint.
    pub tags: Option<Vec<String>>,
    /// The instance's address; if empty, the node's.
    pub address: String,
    /// The port; any number is accepted.
    pub port: i64,
    /// Whether other writers may change the tags for good; see `agent-http.txt`.
    pub enable_tag_override: bool,
    /// Metadata from users.
    pub meta: Meta,
    /// The index at which the instance was created.
    pub create_index: Index,
    /// The index at which the instance last changed.
    pub modify_index: Index,
    /// Weights and tagged addresses; `None` for equal weights and no such addresses.
    pub details: Option<Box<ServiceDetails>>,
}

impl Service {
    /// Returns the weights in DNS answers.
    #[must_use]
    pub fn weights(&self) -> Weights {
        self.details.as_ref().map(|details| details.weights).unwrap_or_default()
    }

    /// Returns the service that every server has, at its port for other servers.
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
    /// A name for people.
    pub name: String,
    /// The status, such as [`PASSING`](crate::api::health::PASSING); any text is accepted.
    pub status: String,
    /// Notes for people.
    pub notes: String,
    /// The output of the last run.
    pub output: String,
    /// The ID of the service that the check belongs to; empty for a check of the node.
    pub service_id: String,
    /// The name of that service.
    pub service_name: String,
    /// What an external monitor runs for the check. The cluster itself only keeps it.
    pub definition: Option<Box<HealthCheckDefinition>>,
    /// The index at which the check was created.
    pub create_index: Index,
    /// The index at which the check last changed.
    pub modify_index: Index,
    /// Consul's name for the way in which it gets its status, such as `ttl`; empty if that is not known.
    pub kind: String,
    /// The tags of its service. They are not stored: a list of checks has them as they are when it is read.
    pub service_tags: Vec<String>,
}

/// The probe behind a check of a node that runs no agent. An external monitor (consul-esm) reads it from the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCheckDefinition {
    /// The URL to request; empty for none.
    pub http: String,
    /// The server name to expect in the certificate; empty for that of the URL.
    pub tls_server_name: String,
    /// Whether any certificate is accepted.
    pub tls_skip_verify: bool,
    /// Header fields of the request.
    pub header: BTreeMap<String, Vec<String>>,
    /// The method of the request; empty for GET.
    pub method: String,
    /// The body of the request.
    pub body: String,
    /// The address to connect to; empty for none.
    pub tcp: String,
    /// The time between two probes; zero if unset.
    pub interval: Duration,
    /// The time for one probe; zero if unset.
    pub timeout: Duration,
    /// How long the check may be critical before its service is deregistered; zero for ever.
    pub deregister_critical_service_after: Duration,
    /// The address and service of a gRPC health check; empty for none.
    pub grpc: String,
    /// Whether the gRPC check uses TLS.
    pub grpc_use_tls: bool,
}

/// A registration of a node, with an optional service and checks. Applying it changes what exists and differs, and
/// leaves all other services and checks alone. Indexes in it are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    /// The node. Name and address are required.
    pub node: Node,
    /// A service on the node. Its `node` is ignored, and an empty ID stands for the name.
    pub service: Option<Service>,
    /// Checks. An empty `node` stands for the registered one, an empty ID for the name, an empty status for `critical`.
    pub checks: Vec<Check>,
}

/// A deregistration: of the service if one is named, else of the check if one is named, else of the node with
/// everything on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deregistration {
    /// The node's name; required.
    pub node: String,
    /// The ID of a service on the node, removed with its checks; empty for none.
    pub service_id: String,
    /// The ID of a check on the node; empty for none.
    pub check_id: String,
}

/// The value of [`Filter::near`] that stands for the agent that receives the request.
pub const THIS_AGENT: &str = "_agent";

/// A filter and an order for lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// `?near=`: the node, or [`THIS_AGENT`], to sort by distance from, as far as coordinates are known.
    pub near: Option<String>,
    /// `?node-meta=key:value`: metadata that a node must have, all of it.
    pub node_meta: Meta,
}

/// An operation on the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Registers a node, service or checks.
    Register(Box<Registration>),
    /// Deregisters a node, service or check.
    Deregister(Deregistration),
    /// Lists the names of all datacenters that the agent knows, the nearest first.
    Datacenters,
    /// Lists all nodes.
    Nodes {
        /// Filter and order.
        filter: Filter,
        /// Consistency and blocking.
        read: ReadOptions,
    },
    /// Lists the names of all services, each with the tags of all its instances.
    Services {
        /// Metadata that the nodes of the instances must have, all of it.
        node_meta: Meta,
        /// Consistency and blocking.
        read: ReadOptions,
    },
    /// Lists the instances of a service with their nodes.
    Service {
        /// The service's name.
        name: String,
        /// `?tag=`: a tag that the instances must have, compared without regard to case.
        tag: Option<String>,
        /// Filter and order.
        filter: Filter,
        /// Consistency and blocking.
        read: ReadOptions,
    },
    /// Reads a node with its services.
    Node {
        /// The node's name.
        name: String,
        /// Consistency and blocking.
        read: ReadOptions,
    },
    /// Lists the instances with an address of their own that is this one, with their nodes. Never blocks.
    At {
        /// The address.
        address: IpAddr,
        /// The consistency.
        read: ReadOptions,
    },
    /// Registers as [`Register`](Self::Register) does, but leaves the node as it is if it exists.
    RegisterKeepingNode(Box<Registration>),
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
    /// The services on the node, by ID.
    pub services: Vec<Arc<Service>>,
}

impl Check {
    /// Returns Consul's name for the type of the check. For a check that an external program runs, its definition determines the type.
    #[must_use]
    pub fn type_name(&self) -> &str {
        match self.definition.as_deref().filter(|_| self.kind.is_empty()) {
            Some(definition) if !definition.http.is_empty() => "http",
            Some(definition) if !definition.tcp.is_empty() => "tcp",
            Some(definition) if !definition.grpc.is_empty() => "grpc",
            _ => &self.kind,
        }
    }

    /// Returns the tags of the check's service. A check that is returned together with its `service` does not repeat them.
    #[must_use]
    pub fn tags_of_service<'a>(&'a self, service: Option<&'a Service>) -> &'a [String] {
        let tags = service.filter(|_| !self.service_id.is_empty()).and_then(|service| service.tags.as_deref());
        tags.unwrap_or(&self.service_tags)
    }
}

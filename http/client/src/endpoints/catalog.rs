//! Endpoints for the catalog and the network coordinates of its nodes.

use std::collections::BTreeMap;

pub use lictor_types::objects::Registration;
use lictor_types::objects::{CatalogService, DatacenterCoordinates, Node, NodeCoordinate, NodeServices};
use lictor_types::routes;
use serde_json::json;

use crate::error::Result;
use crate::query::{Changes, Query};

group! {
    /// The endpoints under `/v1/catalog` and `/v1/coordinate`.
    Catalog, catalog
}

impl Catalog<'_> {
    /// Lists the datacenters, nearest first.
    pub fn datacenters(self) -> Query<Vec<String>> {
        self.0.query_all(routes::LIST_DATACENTERS.path)
    }

    /// Lists the nodes.
    pub fn nodes(self) -> Query<Vec<Node>> {
        self.0.query_all(routes::LIST_NODES.path).changes(Changes::Content)
    }

    /// Reads one node with its service instances.
    pub fn node(self, name: &str) -> Query<Option<NodeServices>> {
        self.0.query(routes::READ_NODE.path_to(name)).changes(Changes::Content)
    }

    /// Lists the names of the services, each with the tags of its instances.
    pub fn services(self) -> Query<BTreeMap<String, Vec<String>>> {
        self.0.query_with(routes::LIST_SERVICES.path, |response| {
            let services: Option<BTreeMap<String, Option<Vec<String>>>> = response.json()?;
            Ok(services.into_iter().flatten().map(|(name, tags)| (name, tags.unwrap_or_default())).collect())
        })
    }

    /// Lists the instances of one service, regardless of their health.
    pub fn service(self, name: &str) -> Query<Vec<CatalogService>> {
        self.0.query_all(routes::LIST_INSTANCES.path_to(name)).changes(Changes::Content)
    }

    /// Lists the LAN coordinates of the nodes.
    pub fn coordinates(self) -> Query<Vec<NodeCoordinate>> {
        self.0.query_all(routes::LIST_COORDINATES.path)
    }

    /// Lists the WAN coordinates of the servers of all datacenters.
    pub fn wan_coordinates(self) -> Query<Vec<DatacenterCoordinates>> {
        self.0.query_all(routes::LIST_DATACENTER_COORDINATES.path)
    }

    /// Registers or updates a node that has no agent. Use [`Client::agent`](crate::Client::agent) for other nodes.
    pub async fn register(self, registration: &Registration) -> Result<()> {
        self.0.call(&routes::REGISTER_NODE).json(registration).done().await
    }

    /// Removes a node together with its service instances and checks.
    pub async fn deregister_node(self, node: &str) -> Result<()> {
        self.0.call(&routes::DEREGISTER_NODE).json(&json!({ "Node": node })).done().await
    }

    /// Removes a service instance and its checks.
    pub async fn deregister_service(self, node: &str, id: &str) -> Result<()> {
        self.deregister(node, "ServiceID", id).await
    }

    /// Removes a check.
    pub async fn deregister_check(self, node: &str, id: &str) -> Result<()> {
        self.deregister(node, "CheckID", id).await
    }

    async fn deregister(self, node: &str, field: &str, id: &str) -> Result<()> {
        if id.is_empty() {
            // With an empty ID, the agent would remove the whole node.
            return Err(crate::error::Error::Invalid(format!("cannot deregister: the {field} must not be empty")));
        }
        self.0.call(&routes::DEREGISTER_NODE).json(&json!({ "Node": node, field: id })).done().await
    }
}

impl Query<Vec<CatalogService>> {
    /// Keeps only the instances that have this tag. Can be repeated.
    pub fn tag(self, tag: &str) -> Self {
        self.param("tag", tag)
    }
}

//! Endpoints for the local agent: its gossip membership, and the services and checks that are registered with it.

use std::collections::BTreeMap;

use lictor_types::objects::{AgentInfo, Check, Member, Reloaded, Service, TlsStatus};
pub use lictor_types::objects::{NewCheck, NewService, ServiceUpdate, Status};
use lictor_types::routes;
use serde_json::json;

use crate::client::{Request, decode};
use crate::error::Result;
use crate::query::Query;
use crate::transport::Body;

group! {
    /// The endpoints under `/v1/agent`.
    Agent, agent
}

/// A gossip pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Pool {
    /// The agents of one datacenter.
    Lan,
    /// The servers of all datacenters.
    Wan,
}

impl Agent<'_> {
    /// Reads the agent's settings and statistics.
    pub fn info(self) -> Query<AgentInfo> {
        self.0.query(routes::READ_AGENT.path)
    }

    /// Succeeds if the agent is ready, and otherwise fails with status 503 and the reason. Consul does not have this
    /// endpoint.
    pub async fn ready(self) -> Result<()> {
        self.0.call(&routes::READ_READINESS).done().await
    }

    /// Lists the members of a gossip pool.
    pub fn members(self, pool: Pool) -> Query<Vec<Member>> {
        let query = self.0.query_all(routes::LIST_MEMBERS.path);
        if pool == Pool::Wan { query.param("wan", 1) } else { query }
    }

    /// Makes the agent try a new TLS handshake with each agent whose name begins with `prefix`. This takes up to 20
    /// seconds. Consul does not have this endpoint.
    pub fn tls_status(self, prefix: &str) -> Query<TlsStatus> {
        let query = self.0.query(routes::READ_TLS_STATUS.path);
        if prefix.is_empty() { query } else { query.param("node", prefix) }
    }

    /// Lists the agent's service instances by ID.
    pub fn services(self) -> Query<BTreeMap<String, Service>> {
        self.0.query_all(routes::LIST_LOCAL_SERVICES.path)
    }

    /// Lists the agent's checks by ID.
    pub fn checks(self) -> Query<BTreeMap<String, Check>> {
        self.0.query_all(routes::LIST_LOCAL_CHECKS.path)
    }

    /// Registers or replaces a service instance.
    pub async fn register_service(self, service: &NewService) -> Result<()> {
        self.0.call(&routes::REGISTER_SERVICE).json(service).done().await
    }

    /// Changes the tags, metadata or weights of a service instance, and leaves its checks alone. Fails with status 404 if
    /// the instance does not exist. Consul does not have this endpoint.
    pub async fn update_service(self, id: &str, update: &ServiceUpdate) -> Result<()> {
        self.0.call_on(&routes::UPDATE_SERVICE, id).json(update).done().await
    }

    /// Removes a service instance and its checks.
    pub async fn deregister_service(self, id: &str) -> Result<()> {
        self.0.call_on(&routes::DEREGISTER_SERVICE, id).done().await
    }

    /// Registers or replaces a check.
    pub async fn register_check(self, check: &NewCheck) -> Result<()> {
        self.0.call(&routes::REGISTER_CHECK).json(check).done().await
    }

    /// Removes a check.
    pub async fn deregister_check(self, id: &str) -> Result<()> {
        self.0.call_on(&routes::DEREGISTER_CHECK, id).done().await
    }

    /// Sets the status and output of a TTL check, and restarts its TTL.
    pub async fn update_check(self, id: &str, status: Status, output: &str) -> Result<()> {
        let body = json!({ "Status": status, "Output": output });
        self.0.call_on(&routes::UPDATE_CHECK, id).json(&body).done().await
    }

    /// Enables or disables maintenance mode for the node. `reason` may be empty.
    pub async fn node_maintenance(self, enable: bool, reason: &str) -> Result<()> {
        Self::maintenance(self.0.call(&routes::SET_NODE_MAINTENANCE), enable, reason).await
    }

    /// Enables or disables maintenance mode for a service instance. `reason` may be empty.
    pub async fn service_maintenance(self, id: &str, enable: bool, reason: &str) -> Result<()> {
        Self::maintenance(self.0.call_on(&routes::SET_SERVICE_MAINTENANCE, id), enable, reason).await
    }

    async fn maintenance(request: Request, enable: bool, reason: &str) -> Result<()> {
        request.param("enable", enable).param_unless_empty("reason", reason).done().await
    }

    /// Joins a gossip pool through the member at `address`.
    pub async fn join(self, pool: Pool, address: &str) -> Result<()> {
        let request = self.0.call_on(&routes::JOIN, address);
        (if pool == Pool::Wan { request.param("wan", 1) } else { request }).done().await
    }

    /// Makes the agent leave the cluster and shut down.
    pub async fn leave(self) -> Result<()> {
        self.0.call(&routes::LEAVE).done().await
    }

    /// Changes the status of a failed member to `left`. If `prune` is set, also removes the member from the member
    /// list.
    pub async fn force_leave(self, node: &str, prune: bool) -> Result<()> {
        let request = self.0.call_on(&routes::FORCE_LEAVE, node);
        (if prune { request.param("prune", "") } else { request }).done().await
    }

    /// Works like [`force_leave`](Self::force_leave) for a member of the WAN pool, whose name is `NODE.DATACENTER`.
    pub async fn force_leave_wan(self, member: &str, prune: bool) -> Result<()> {
        let request = self.0.call_on(&routes::FORCE_LEAVE, member).param("wan", "1");
        (if prune { request.param("prune", "") } else { request }).done().await
    }

    /// Reloads the agent's configuration files.
    pub async fn reload(self) -> Result<Reloaded> {
        let body = self.0.call(&routes::RELOAD).send().await?.ok()?;
        // The body is empty if all settings were applied.
        if body.trim_ascii().is_empty() { Ok(Reloaded::default()) } else { decode(&body) }
    }

    /// Streams the agent's log at a level such as `info` or `debug`.
    pub async fn monitor(self, level: &str) -> Result<Body> {
        self.0.call(&routes::STREAM_LOG).param("loglevel", level).download().await
    }
}

impl Query<Vec<Member>> {
    /// Includes the Lictor-specific tags, such as the protocol versions.
    pub fn all_tags(self) -> Self {
        self.param("all-tags", 1)
    }
}

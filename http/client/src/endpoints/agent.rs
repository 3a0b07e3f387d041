//! Endpoints for the local agent: its gossip membership, and the services and checks that are registered with it.

use std::collections::BTreeMap;
use std::time::Duration;

use http::Method;
use lictor_base::duration;
use lictor_types::objects::{AgentInfo, Check, Member, Reloaded, Service};
use serde::Serialize;
use serde_json::json;

use crate::client::decode;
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

/// The status of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Status {
    /// The check succeeds.
    Passing,
    /// The check reports a problem, but its service is still usable.
    Warning,
    /// The check fails.
    Critical,
}

impl Agent<'_> {
    /// Reads the agent's settings and statistics.
    pub fn info(self) -> Query<AgentInfo> {
        self.0.query("agent/self")
    }

    /// Succeeds if the agent is ready, and otherwise fails with status 503 and the reason. Consul does not have this
    /// endpoint.
    pub async fn ready(self) -> Result<()> {
        self.0.request(Method::GET, "agent/ready").done().await
    }

    /// Lists the members of a gossip pool.
    pub fn members(self, pool: Pool) -> Query<Vec<Member>> {
        let query = self.0.query_all("agent/members");
        if pool == Pool::Wan { query.param("wan", 1) } else { query }
    }

    /// Lists the agent's service instances by ID.
    pub fn services(self) -> Query<BTreeMap<String, Service>> {
        self.0.query_all("agent/services")
    }

    /// Lists the agent's checks by ID.
    pub fn checks(self) -> Query<BTreeMap<String, Check>> {
        self.0.query_all("agent/checks")
    }

    /// Registers or replaces a service instance.
    pub async fn register_service(self, service: &NewService) -> Result<()> {
        self.0.put("agent/service/register").json(service).done().await
    }

    /// Changes the tags, metadata or weights of a service instance, and leaves its checks alone. Fails with status 404 if
    /// the instance does not exist. Consul does not have this endpoint.
    pub async fn update_service(self, id: &str, update: &ServiceUpdate) -> Result<()> {
        self.0.put(format!("agent/service-update/{id}")).json(update).done().await
    }

    /// Removes a service instance and its checks.
    pub async fn deregister_service(self, id: &str) -> Result<()> {
        self.0.put(format!("agent/service/deregister/{id}")).done().await
    }

    /// Registers or replaces a check.
    pub async fn register_check(self, check: &NewCheck) -> Result<()> {
        self.0.put("agent/check/register").json(check).done().await
    }

    /// Removes a check.
    pub async fn deregister_check(self, id: &str) -> Result<()> {
        self.0.put(format!("agent/check/deregister/{id}")).done().await
    }

    /// Sets the status and output of a TTL check, and restarts its TTL.
    pub async fn update_check(self, id: &str, status: Status, output: &str) -> Result<()> {
        let body = json!({ "Status": status, "Output": output });
        self.0.put(format!("agent/check/update/{id}")).json(&body).done().await
    }

    /// Enables or disables maintenance mode for the node. `reason` may be empty.
    pub async fn node_maintenance(self, enable: bool, reason: &str) -> Result<()> {
        self.maintenance("agent/maintenance".to_owned(), enable, reason).await
    }

    /// Enables or disables maintenance mode for a service instance. `reason` may be empty.
    pub async fn service_maintenance(self, id: &str, enable: bool, reason: &str) -> Result<()> {
        self.maintenance(format!("agent/service/maintenance/{id}"), enable, reason).await
    }

    async fn maintenance(self, path: String, enable: bool, reason: &str) -> Result<()> {
        self.0.put(path).param("enable", enable).param_unless_empty("reason", reason).done().await
    }

    /// Joins a gossip pool through the member at `address`.
    pub async fn join(self, pool: Pool, address: &str) -> Result<()> {
        let request = self.0.put(format!("agent/join/{address}"));
        (if pool == Pool::Wan { request.param("wan", 1) } else { request }).done().await
    }

    /// Makes the agent leave the cluster and shut down.
    pub async fn leave(self) -> Result<()> {
        self.0.put("agent/leave").done().await
    }

    /// Changes the status of a failed member to `left`. If `prune` is set, also removes the member from the member
    /// list.
    pub async fn force_leave(self, node: &str, prune: bool) -> Result<()> {
        let request = self.0.put(format!("agent/force-leave/{node}"));
        (if prune { request.param("prune", "") } else { request }).done().await
    }

    /// Works like [`force_leave`](Self::force_leave) for a member of the WAN pool, whose name is `NODE.DATACENTER`.
    pub async fn force_leave_wan(self, member: &str, prune: bool) -> Result<()> {
        let request = self.0.put(format!("agent/force-leave/{member}")).param("wan", "1");
        (if prune { request.param("prune", "") } else { request }).done().await
    }

    /// Reloads the agent's configuration files.
    pub async fn reload(self) -> Result<Reloaded> {
        let body = self.0.put("agent/reload").send().await?.ok()?;
        // The body is empty if all settings were applied.
        if body.trim_ascii().is_empty() { Ok(Reloaded::default()) } else { decode(&body) }
    }

    /// Streams the agent's log at a level such as `info` or `debug`.
    pub async fn monitor(self, level: &str) -> Result<Body> {
        self.0.request(Method::GET, "agent/monitor").param("loglevel", level).download().await
    }
}

impl Query<Vec<Member>> {
    /// Includes the Lictor-specific tags, such as the protocol versions.
    pub fn all_tags(self) -> Self {
        self.param("all-tags", 1)
    }
}

/// A change to a registered service instance. Whatever the update does not mention stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
#[must_use]
pub struct ServiceUpdate {
    add_tags: Vec<String>,
    remove_tags: Vec<String>,
    set_meta: BTreeMap<String, String>,
    remove_meta: Vec<String>,
    weights: BTreeMap<&'static str, u16>,
}

impl ServiceUpdate {
    /// Adds a tag, unless the instance has it already.
    pub fn add_tag(mut self, tag: impl Into<String>) -> Self {
        self.add_tags.push(tag.into());
        self
    }

    /// Removes a tag.
    pub fn remove_tag(mut self, tag: impl Into<String>) -> Self {
        self.remove_tags.push(tag.into());
        self
    }

    /// Adds or overwrites a metadata key.
    pub fn set_meta(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.set_meta.insert(key.into(), value.into());
        self
    }

    /// Removes a metadata key.
    pub fn remove_meta(mut self, key: impl Into<String>) -> Self {
        self.remove_meta.push(key.into());
        self
    }

    /// Sets the weight in DNS while all checks pass.
    pub fn passing_weight(mut self, weight: u16) -> Self {
        self.weights.insert("Passing", weight);
        self
    }

    /// Sets the weight in DNS while a check has a warning.
    pub fn warning_weight(mut self, weight: u16) -> Self {
        self.weights.insert("Warning", weight);
        self
    }
}

/// A service instance to register with the agent.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
#[must_use]
pub struct NewService {
    name: String,
    #[serde(rename = "ID")]
    id: String,
    address: String,
    port: u16,
    tags: Vec<String>,
    meta: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    checks: Vec<NewCheck>,
}

impl NewService {
    /// Creates an instance of the service `name`. The instance's ID defaults to `name`.
    pub fn new(name: impl Into<String>, port: u16) -> Self {
        Self { name: name.into(), port, ..Self::default() }
    }

    /// Sets the ID, which must be unique on the node.
    pub fn id(self, id: impl Into<String>) -> Self {
        Self { id: id.into(), ..self }
    }

    /// Sets the address. The default is the node's address.
    pub fn address(self, address: impl Into<String>) -> Self {
        Self { address: address.into(), ..self }
    }

    /// Adds a tag.
    pub fn tag(mut self, tag: impl Into<String>) -> Self {
        self.tags.push(tag.into());
        self
    }

    /// Adds metadata.
    pub fn meta(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.meta.insert(key.into(), value.into());
        self
    }

    /// Adds a check.
    pub fn check(mut self, mut check: NewCheck) -> Self {
        // A check that is embedded in a service has its ID in `CheckID` instead of `ID`.
        check.check_id = check.id.take();
        check.service_id = None;
        self.checks.push(check);
        self
    }
}

/// A check to register with the agent. The initial status is critical by default.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
#[must_use]
pub struct NewCheck {
    name: String,
    #[serde(rename = "ID", skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(rename = "CheckID", skip_serializing_if = "Option::is_none")]
    check_id: Option<String>,
    #[serde(rename = "ServiceID", skip_serializing_if = "Option::is_none")]
    service_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<Status>,
    /// The fields that depend on the type of the check.
    #[serde(flatten)]
    fields: BTreeMap<&'static str, String>,
}

impl NewCheck {
    fn new(id: &str) -> Self {
        let (name, id) = (id.to_owned(), Some(id.to_owned()));
        Self { name, id, check_id: None, service_id: None, status: None, fields: BTreeMap::new() }
    }

    fn with(mut self, field: &'static str, value: String) -> Self {
        self.fields.insert(field, value);
        self
    }

    /// Creates a check that becomes critical unless [`Agent::update_check`] is called within `ttl`.
    pub fn ttl(id: &str, ttl: Duration) -> Self {
        Self::new(id).with("TTL", duration::format(ttl))
    }

    /// Creates a check that requests `url` once per `interval`.
    pub fn http(id: &str, url: &str, interval: Duration) -> Self {
        Self::new(id).with("HTTP", url.to_owned()).with("Interval", duration::format(interval))
    }

    /// Creates a check that connects to `address` once per `interval`.
    pub fn tcp(id: &str, address: &str, interval: Duration) -> Self {
        Self::new(id).with("TCP", address.to_owned()).with("Interval", duration::format(interval))
    }

    /// Sets the display name. The default is the ID.
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { name: name.into(), ..self }
    }

    /// Binds the check to a registered service instance instead of the node.
    pub fn service(self, id: impl Into<String>) -> Self {
        Self { service_id: Some(id.into()), ..self }
    }

    /// Sets the initial status.
    pub fn status(self, status: Status) -> Self {
        Self { status: Some(status), ..self }
    }

    /// Sets the timeout for a single run of the check.
    pub fn timeout(self, timeout: Duration) -> Self {
        self.with("Timeout", duration::format(timeout))
    }

    /// Makes the agent deregister the service instance once the check has been critical for `critical_for`.
    pub fn deregister_after(self, critical_for: Duration) -> Self {
        self.with("DeregisterCriticalServiceAfter", duration::format(critical_for))
    }
}

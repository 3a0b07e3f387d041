//! The JSON objects for the services and checks of an agent.

use std::collections::BTreeMap;
use std::time::Duration;

use lictor_base::duration;
use serde::{Deserialize, Serialize};

use super::catalog::{ServiceAddress, Weights};

objects! {
    /// The fields that a service has both at an agent and in the catalog.
    struct ServiceSettings {
        /// An ID that is unique on the node (the name).
        "ID"? id: String,
        /// The instance's address (the node's).
        "Address"? address: String,
        /// The instance's port.
        "Port"? port: i64,
        /// The tags.
        "Tags"? tags: Option<Vec<String>>,
        /// The metadata.
        "Meta"? meta: BTreeMap<String, String>,
        /// Further addresses by name, each with `Address` and `Port`.
        "TaggedAddresses"? tagged_addresses: BTreeMap<String, ServiceAddress>,
        /// The SRV weights `Passing` and `Warning` (1).
        "Weights"? weights: Option<Weights>,
        /// Preserves tags that other clients set in the catalog.
        "EnableTagOverride"? enable_tag_override: bool,
    }

    /// A service instance to register with an agent.
    #[must_use]
    struct NewService as "ServiceDefinition" {
        ..settings: ServiceSettings,
        /// The name of the service.
        "Name" name: String,
        /// A single tag, instead of `Tags`.
        "Tag"? tag: Option<String>,
        /// One check. An empty check is skipped.
        "Check"? check: Option<EmbeddedCheck>,
        /// Several checks.
        "Checks"? checks: Vec<EmbeddedCheck>,
        /// The token for catalog updates. The request's token takes precedence.
        "Token"? token: String,
        example = r#"{"ID": "web-1", "Name": "web", "Port": 8080, "Tags": ["v2"], "Check": {"TTL": "5m"}}"#
    }

    /// A change to a registered service. Whatever it omits stays as it is.
    #[derive(Eq)]
    #[must_use]
    struct ServiceUpdate {
        /// The tags to append, unless the service has them.
        "AddTags"? add_tags: Vec<String>,
        /// The tags to remove.
        "RemoveTags"? remove_tags: Vec<String>,
        /// The tags that replace all others, before any are removed or added.
        "Tags"? tags: Option<Vec<String>>,
        /// The metadata to add or overwrite. `SetMeta` is the same field, but generated Go code needs that name for the
        /// setter of `Meta`.
        "Setmeta"? set_meta: BTreeMap<String, String>,
        /// The metadata keys to remove.
        "RemoveMeta"? remove_meta: Vec<String>,
        /// The metadata that replaces all other metadata, before any is removed or set.
        "Meta"? meta: Option<BTreeMap<String, String>>,
        /// The SRV weights to change.
        "Weights"? weights: Option<WeightsUpdate>,
        example = r#"{"AddTags": ["canary"], "Setmeta": {"version": "1.4"}, "Weights": {"Passing": 10}}"#
    }

    /// New weights of a service instance in SRV records.
    #[derive(Eq)]
    struct WeightsUpdate {
        /// The weight while all checks pass.
        "Passing"? passing: Option<i64>,
        /// The weight while a check warns.
        "Warning"? warning: Option<i64>,
    }

    /// The fields that select the kind of a check, and their options.
    struct CheckKind {
        /// The URL of an HTTP check.
        "HTTP"? http: String,
        /// With `HTTP`: the method (`GET`).
        "Method"? method: String,
        /// With `HTTP`: the headers.
        "Header"? header: BTreeMap<String, Vec<String>>,
        /// With `HTTP`: the body.
        "Body"? body: String,
        /// With `HTTP`: makes a redirect critical.
        "DisableRedirects"? disable_redirects: bool,
        /// The `host:port` of a TCP check.
        "TCP"? tcp: String,
        /// With `TCP`: requires a TLS handshake.
        "TCPUseTLS"? tcp_use_tls: bool,
        /// The `host:port` of a UDP check.
        "UDP"? udp: String,
        /// The `host:port` or `host:port/service` of a gRPC check.
        "GRPC"? grpc: String,
        /// With `GRPC`: uses TLS.
        "GRPCUseTLS"? grpc_use_tls: bool,
        /// The `host:port` of an HTTP/2 ping.
        "H2PING"? h2ping: String,
        /// With `H2PING`: uses TLS (true).
        "H2PingUseTLS"? h2ping_use_tls: Option<bool>,
        /// A program and its arguments.
        "Args"? args: Option<Vec<String>>,
        /// An alias of `Args`.
        "ScriptArgs"? script_args: Vec<String>,
        /// A shell command.
        "Script"? script: String,
        /// With `Args` or `Script`: the container in which the command runs.
        "DockerContainerID"? docker_container_id: String,
        /// With `DockerContainerID`: the shell (`/bin/sh`).
        "Shell"? shell: String,
        /// How long a reported status stays valid.
        "TTL"? [Nanos] ttl: String,
        /// The ID of a service to mirror.
        "AliasService"? alias_service: String,
        /// That service's node (the agent's). Alone, it mirrors the node's checks.
        "AliasNode"? alias_node: String,
    }

    /// A check that an agent runs. One of `HTTP`, `TCP`, `UDP`, `GRPC`, `H2PING`, `Args`, `Script`, `TTL`,
    /// `AliasService` and `AliasNode` selects its kind.
    struct EmbeddedCheck as "CheckDefinition" {
        ..kind: CheckKind,
        /// The display name. A separate check needs one, which is also its default ID.
        "Name"? name: String,
        /// The ID (inside a service, `service:<ID>`, numbered if there are several).
        "CheckID"? [CheckId] check_id: String,
        /// The time between runs. Required, except for TTL and alias checks.
        "Interval"? [Nanos] interval: String,
        /// The limit for one run (30 s for commands; the interval up to 10 s for UDP; otherwise
        /// `check_default_timeout`, which is 10 s).
        "Timeout"? [Nanos] timeout: String,
        /// The initial status (`critical`).
        "Status"? [String] status: Option<Status> as "'passing' | 'warning' | 'critical'",
        /// Free text.
        "Notes"? notes: String,
        /// The name to verify in the certificate.
        "TLSServerName"? tls_server_name: String,
        /// Disables verification.
        "TLSSkipVerify"? tls_skip_verify: bool,
        /// The number of consecutive successes before the check passes (1).
        "SuccessBeforePassing"? success_before_passing: i64 as "unsigned",
        /// The number of consecutive failures before a passing check becomes a warning (no warning).
        "FailuresBeforeWarning"? failures_before_warning: i64 as "unsigned",
        /// The number of consecutive failures before the check is critical (1).
        "FailuresBeforeCritical"? failures_before_critical: i64 as "unsigned",
        /// Lowers the agent's output limit, `check_output_max_size`.
        "OutputMaxSize"? output_max_size: i64 as "unsigned",
        /// Deregisters the service after this long in the critical state, at least one minute.
        "DeregisterCriticalServiceAfter"? [Nanos] deregister_critical_service_after: String,
    }

    /// A check that is registered separately from a service. It needs a `Name`.
    #[must_use]
    struct NewCheck as "SeparateCheck" {
        ..definition: EmbeddedCheck,
        /// The ID, which overrides `CheckID`.
        "ID"? [Option<CheckId>] id: Option<String>,
        /// The check's service (none).
        "ServiceID"? service_id: String,
        /// The token for catalog updates. The request's token takes precedence.
        "Token"? token: String,
        example = r#"{"Name": "backup", "TTL": "25h", "Notes": "The nightly job reports here."}"#
    }

    /// A report for a TTL check.
    schema CheckUpdate {
        "Status" status: String as "'passing' | 'warning' | 'critical'" = "The new status.",
        "Output"? output: String = "The new output.",
        example = r#"{"Status": "passing", "Output": "all is well"}"#
    }

    /// A service instance of this agent. Its indexes are 0.
    schema LocalService / LocalServiceJson<'a> {
        ..service: Service => ServiceJson<'a>,
        "Datacenter"? datacenter: String => &'a str = "The datacenter.",
        "ContentHash"? content_hash: String = "The hash for a blocking query, if the request was for this one service.",
        example = r#"{"ID": "web-1", "Service": "web", "Tags": ["v2"], "Meta": {}, "Address": "", "Port": 8080,
            "Datacenter": "dc1", "Weights": {"Passing": 1, "Warning": 1}, "EnableTagOverride": false,
            "CreateIndex": 0, "ModifyIndex": 0}"#
    }

    /// The health of one of the agent's service instances.
    schema LocalHealth {
        "AggregatedStatus" aggregated_status: String as "'passing' | 'warning' | 'critical' | 'maintenance'" =
            "The worst status of the checks.",
        "Service" service: Option<LocalService> = "The instance, or `null` if it does not exist.",
        "Checks" checks: Option<Vec<Check>> = "The checks of the instance and the node, with an empty `Type`.",
        example = r#"{"AggregatedStatus": "passing", "Service": "@LocalService", "Checks": ["@Check"]}"#
    }
}

impl NewService {
    /// Creates an instance of the service `name`. The instance's ID defaults to `name`.
    pub fn new(name: impl Into<String>, port: u16) -> Self {
        // Without `Tags`, the agent would report the tags as `null`.
        let settings = ServiceSettings { port: port.into(), tags: Some(Vec::new()), ..ServiceSettings::default() };
        Self { name: name.into(), settings, ..Self::default() }
    }

    /// Sets the ID, which must be unique on the node.
    pub fn id(self, id: impl Into<String>) -> Self {
        Self { settings: ServiceSettings { id: id.into(), ..self.settings }, ..self }
    }

    /// Sets the address. The default is the node's address.
    pub fn address(self, address: impl Into<String>) -> Self {
        Self { settings: ServiceSettings { address: address.into(), ..self.settings }, ..self }
    }

    /// Adds a tag.
    pub fn tag(mut self, tag: impl Into<String>) -> Self {
        self.settings.tags.get_or_insert_default().push(tag.into());
        self
    }

    /// Adds metadata.
    pub fn meta(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.settings.meta.insert(key.into(), value.into());
        self
    }

    /// Adds a check.
    pub fn check(mut self, check: NewCheck) -> Self {
        // A check that is embedded in a service has its ID in `CheckID` instead of `ID`.
        self.checks.push(EmbeddedCheck { check_id: check.id.unwrap_or_default(), ..check.definition });
        self
    }
}

impl ServiceUpdate {
    /// Replaces all tags, before any are removed or added.
    pub fn tags(self, tags: impl IntoIterator<Item = String>) -> Self {
        Self { tags: Some(tags.into_iter().collect()), ..self }
    }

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

    /// Replaces all metadata, before any key is removed or set.
    pub fn meta(self, meta: BTreeMap<String, String>) -> Self {
        Self { meta: Some(meta), ..self }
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
        self.weights.get_or_insert_default().passing = Some(weight.into());
        self
    }

    /// Sets the weight in DNS while a check has a warning.
    pub fn warning_weight(mut self, weight: u16) -> Self {
        self.weights.get_or_insert_default().warning = Some(weight.into());
        self
    }
}

/// The status of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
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

impl NewCheck {
    fn new(id: &str, kind: CheckKind, interval: Option<Duration>) -> Self {
        let interval = interval.map_or_default(duration::format);
        let definition = EmbeddedCheck { kind, name: id.to_owned(), interval, ..EmbeddedCheck::default() };
        Self { definition, id: Some(id.to_owned()), ..Self::default() }
    }

    /// Creates a check that becomes critical unless its status is updated within `ttl`.
    pub fn ttl(id: &str, ttl: Duration) -> Self {
        Self::new(id, CheckKind { ttl: duration::format(ttl), ..CheckKind::default() }, None)
    }

    /// Creates a check that requests `url` once per `interval`.
    pub fn http(id: &str, url: &str, interval: Duration) -> Self {
        Self::new(id, CheckKind { http: url.to_owned(), ..CheckKind::default() }, Some(interval))
    }

    /// Creates a check that connects to `address` once per `interval`.
    pub fn tcp(id: &str, address: &str, interval: Duration) -> Self {
        Self::new(id, CheckKind { tcp: address.to_owned(), ..CheckKind::default() }, Some(interval))
    }

    /// Sets the display name. The default is the ID.
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { definition: EmbeddedCheck { name: name.into(), ..self.definition }, ..self }
    }

    /// Binds the check to a registered service instance instead of the node.
    pub fn service(self, id: impl Into<String>) -> Self {
        Self { service_id: id.into(), ..self }
    }

    /// Sets the initial status. The default is critical.
    pub fn status(self, status: Status) -> Self {
        Self { definition: EmbeddedCheck { status: Some(status), ..self.definition }, ..self }
    }

    /// Sets the timeout for a single run of the check.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { definition: EmbeddedCheck { timeout: duration::format(timeout), ..self.definition }, ..self }
    }

    /// Makes the agent deregister the service instance once the check has been critical for `critical_for`.
    pub fn deregister_after(mut self, critical_for: Duration) -> Self {
        self.definition.deregister_critical_service_after = duration::format(critical_for);
        self
    }
}

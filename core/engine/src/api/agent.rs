//! Operations on a single agent: its gossip members, services, checks and configuration
//! (see `docs/reference/http.md`).

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::catalog::ServiceDetails;
use super::object::id_or_name;
use super::{Need, ServiceUpdate, describe};
use crate::coordinate::Coordinate;
use crate::time::Duration;

/// An operation that the receiving agent handles itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Returns the agent's configuration and state (`/v1/agent/self`).
    AgentInfo,
    /// Lists the members of a gossip pool as this agent sees them.
    Members {
        /// Whether to list the WAN pool instead of the LAN pool.
        wan: bool,
    },
    /// Joins the gossip pool of other agents. The reply is sent once every attempt has succeeded or failed.
    Join {
        /// IP addresses or host names, each with or without a port.
        addresses: Vec<String>,
        /// Whether to join the WAN pool instead of the LAN pool.
        wan: bool,
    },
    /// Forces a failed member into the `left` state.
    ForceLeave {
        /// The member's node name.
        node: String,
        /// Whether to remove the member from the pool immediately (`?prune`).
        prune: bool,
    },
    /// Leaves the pool permanently. The agent replies once the leave intent has been broadcast, and then stops.
    Leave,
    /// Lists the services that are registered with this agent.
    Services,
    /// Lists the checks that are registered with this agent.
    Checks,
    /// Registers a service and its checks, replacing any service with the same ID.
    RegisterService(Box<ServiceDefinition>),
    /// Deregisters a service and its checks.
    DeregisterService {
        /// The service's ID.
        id: String,
    },
    /// Registers a check, replacing any check with the same ID.
    RegisterCheck(Box<CheckDefinition>),
    /// Deregisters a check.
    DeregisterCheck {
        /// The check's ID.
        id: String,
    },
    /// Sets the status of a TTL check.
    UpdateCheck {
        /// The check's ID.
        id: String,
        /// The new status: `passing`, `warning` or `critical`.
        status: String,
        /// Human-readable output, truncated to 4 KiB by default.
        output: String,
    },
    /// Enables or disables maintenance mode for a service.
    ServiceMaintenance {
        /// The service's ID.
        id: String,
        /// Whether to enable maintenance mode.
        enable: bool,
        /// A human-readable reason. If it is empty, a default is used.
        reason: String,
    },
    /// Enables or disables maintenance mode for the whole node.
    NodeMaintenance {
        /// Whether to enable maintenance mode.
        enable: bool,
        /// A human-readable reason. If it is empty, a default is used.
        reason: String,
    },
    /// Prepares the agent for shutdown. The driver sends this request, which is not available over HTTP.
    ///
    /// A leader transfers its leadership, so that the cluster does not have to wait for an election timeout. The agent
    /// replies once another server has become the leader. The agent also terminates running remote execution commands
    /// and rejects new ones.
    StepDown,
    /// Replaces the services and checks that the configuration files define. The driver sends this request on a reload.
    /// The request is not available over HTTP.
    Redefine(Box<Definitions>),
    /// Informs the agent of the driver's log level, which the agent shows as [`Settings::log_level`]. Not available
    /// over HTTP.
    SetLogLevel(String),
    /// Sets one of the agent's own ACL tokens.
    SetToken {
        /// The token to set.
        which: super::acl::AgentToken,
        /// The token's secret. An empty secret clears the token.
        secret: String,
    },
    /// Registers a service. Also deregisters the service's existing checks if the new definition omits them.
    ReplaceService(Box<ServiceDefinition>),
    /// Reads one service, with its own checks and the node's checks. Without `known` and `wait`, the call waits briefly
    /// for checks that have had no status since the agent started.
    Service {
        /// The ID of the service.
        id: String,
        /// The [`content_hash`](super::catalog::Service::content_hash) that the client already knows. The call blocks
        /// as long as the service has this hash.
        known: String,
        /// The maximum time to block, or `None` for the default.
        wait: Option<Duration>,
    },
    /// Reads all services with the given name, each with its own checks and the node's checks.
    ServicesNamed(String),
    /// Applies reloaded settings. The log level has its own request, and services and checks are reloaded with
    /// [`Redefine`](Self::Redefine). Not available over HTTP.
    ///
    /// A token that the agent has stored takes precedence over a configured one. The reply is `Done(false)` if a
    /// changed token was ignored for this reason.
    Reconfigure(Box<Reloadable>),
    /// Checks that the caller's token may obtain an [`auto_encrypt`](crate::auto_encrypt) certificate for the given
    /// node name. Not available over HTTP.
    AuthorizeCertificate(String),
    /// Changes the tags, metadata or weights of a service, and leaves its checks alone.
    UpdateService(Box<ServiceUpdate>),
    /// Tries a new TLS handshake with each member whose name begins with this prefix.
    TlsStatus(String),
}

describe! {
    Request;
    "agent.agent_info": Self::AgentInfo =>
        kind: LocalRead, need: ReadAgent, objects: [];
    "agent.tls_status": Self::TlsStatus(_) =>
        kind: LocalRead, need: ReadAgent, objects: [];
    "agent.members": Self::Members { .. } =>
        kind: LocalRead, need: AgentToken, objects: [], path: at("agent/members", "");
    "agent.join": Self::Join { addresses, .. } =>
        kind: LocalWrite, need: WriteAgent, objects: addresses.iter().map(|address| Object::address(address));
    "agent.force_leave": Self::ForceLeave { node, .. } =>
        kind: LocalWrite, need: ForceLeave, objects: named([("node", node)]), path: at("agent/force-leave/", node);
    "agent.leave": Self::Leave =>
        kind: LocalWrite, need: WriteAgent, objects: [];
    "agent.services": Self::Services =>
        kind: LocalRead, need: AgentToken, objects: [];
    "agent.service": Self::Service { .. } =>
        kind: LocalRead, need: AgentToken, objects: [];
    "agent.services_named": Self::ServicesNamed(_) =>
        kind: LocalRead, need: AgentToken, objects: [];
    "agent.checks": Self::Checks =>
        kind: LocalRead, need: AgentToken, objects: [];
    "agent.register_service": Self::RegisterService(it) =>
        kind: LocalWrite, need: need_to_register(it.has_command()),
        objects: named([("service", id_or_name(&it.id, &it.name))]);
    "agent.replace_service": Self::ReplaceService(it) =>
        kind: LocalWrite, need: need_to_register(it.has_command()),
        objects: named([("service", id_or_name(&it.id, &it.name))]);
    // An update is a partial registration, and a search for the changes of a service should find both.
    "agent.register_service": Self::UpdateService(update) =>
        kind: LocalWrite, need: AgentToken, objects: named([("service", &update.id)]);
    "agent.deregister_service": Self::DeregisterService { id } =>
        kind: LocalWrite, need: AgentToken, objects: named([("service", id)]),
        path: at("agent/service/deregister/", id);
    "agent.register_check": Self::RegisterCheck(it) =>
        kind: LocalWrite, need: need_to_register(it.has_command()),
        objects: named([("check", id_or_name(&it.id, &it.name))]);
    "agent.deregister_check": Self::DeregisterCheck { id } =>
        kind: LocalWrite, need: AgentToken, objects: named([("check", id)]);
    "agent.update_check": Self::UpdateCheck { id, .. } =>
        kind: LocalWrite, need: AgentToken, objects: named([("check", id)]);
    "agent.service_maintenance": Self::ServiceMaintenance { id, enable, .. } =>
        kind: LocalWrite, need: AgentToken, objects: named([("service", id), maintenance(*enable)]),
        path: at("agent/service/maintenance/", id);
    "agent.node_maintenance": Self::NodeMaintenance { enable, .. } =>
        kind: LocalWrite, need: AgentToken, objects: named([maintenance(*enable)]), path: at("agent/maintenance", "");
    "agent.set_token": Self::SetToken { which, .. } =>
        kind: LocalWrite, need: SetAgentToken, objects: named([("agent-token", which.audit_name())]);
    "agent.authorize_certificate": Self::AuthorizeCertificate(node) =>
        kind: LocalRead, need: Certify(node), objects: [];
    "agent.step_down": Self::StepDown =>
        kind: LocalWrite, need: Ownership, objects: [];
    "agent.redefine": Self::Redefine(_) =>
        kind: LocalWrite, need: Ownership, objects: [];
    "agent.set_log_level": Self::SetLogLevel(_) =>
        kind: LocalWrite, need: Ownership, objects: [];
    "agent.reconfigure": Self::Reconfigure(_) =>
        kind: LocalWrite, need: Ownership, objects: [];
}

const fn need_to_register(has_command: bool) -> Need<'static> {
    if has_command { Need::ScriptToken } else { Need::AgentToken }
}

const fn maintenance(enable: bool) -> (&'static str, &'static str) {
    ("maintenance", if enable { "on" } else { "off" })
}

/// The engine settings that a reload can change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Reloadable {
    /// The agent's tokens from the configuration. A reload applies only the tokens whose configured value has changed,
    /// so an unchanged setting does not overwrite a token that was set through the API.
    pub tokens: Vec<(super::acl::AgentToken, String)>,
    /// The node's metadata.
    pub node_meta: BTreeMap<String, String>,
    /// The named commands that remote execution may run.
    #[serde(skip)]
    pub exec_commands: super::exec::Commands,
    /// The DNS recursors, for [`Settings::dns_recursors`].
    pub dns_recursors: Vec<String>,
    /// The request rate limits.
    pub rate_limits: super::rate_limit::RateLimits,
    /// The switches for running commands, or `None` to leave them unchanged.
    #[serde(skip)]
    pub(crate) execution: Option<Execution>,
    /// The state of TLS between agents, or `None` to leave it unchanged.
    #[serde(skip)]
    pub peer_tls: Option<crate::trust::Enforcement>,
    /// Whether replication may destroy the datacenter's own ACL records, or `None` to leave that unchanged.
    #[serde(skip)]
    pub(crate) replaces_own_tokens: Option<bool>,
    /// The definitions that the driver passes to [`Request::Redefine`] next. If the agent would reject them under the
    /// new settings, the request fails and changes nothing.
    #[serde(skip)]
    pub next_definitions: Option<Definitions>,
}

/// The settings that determine whether the agent runs commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Execution {
    pub(crate) remote_exec: bool,
    pub(crate) script_checks: ScriptChecks,
}

/// The script checks, including Docker checks, that an agent runs. Each variant allows all that the previous one allows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScriptChecks {
    /// No scripts.
    Disabled,
    /// The scripts in configuration files (`enable_local_script_checks`).
    Files,
    /// Also the scripts that release 0.7 or earlier accepted without a setting. The API accepts only their unchanged
    /// definitions. This applies if both settings are omitted.
    #[default]
    FilesAndStored,
    /// Also new scripts from the API (`enable_script_checks`).
    All,
}

impl Request {
    /// Returns whether the request registers a check that has a command.
    pub(crate) fn names_script(&self) -> bool {
        match self {
            Self::RegisterCheck(check) => check.has_command(),
            Self::RegisterService(service) | Self::ReplaceService(service) => service.has_command(),
            _ => false,
        }
    }
}

impl ServiceDefinition {
    fn has_command(&self) -> bool {
        self.checks.iter().any(CheckDefinition::has_command)
    }
}

/// The services and checks that the configuration files define.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definitions {
    /// Services with their checks.
    pub services: Vec<ServiceDefinition>,
    /// The checks that are defined outside a service definition.
    pub checks: Vec<CheckDefinition>,
}

/// An unvalidated service definition from a request or a configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceDefinition {
    /// The ID, which is unique on the agent. If it is empty, the name is used.
    pub id: String,
    /// The service's name, which is required.
    pub name: String,
    /// The service's tags. `None` is rendered as `null`.
    pub tags: Option<Vec<String>>,
    /// The service's address. If it is empty, the node's address is used.
    pub address: String,
    /// The service's port. Any number is accepted.
    pub port: i64,
    /// Whether other clients may override this service's tags in the catalog. If so, the agent preserves their changes.
    pub enable_tag_override: bool,
    /// User-defined metadata.
    pub meta: BTreeMap<String, String>,
    /// The checks from the `Checks` field, followed by the check from the `Check` field. Empty definitions are ignored.
    pub checks: Vec<CheckDefinition>,
    /// The token used to register the service in the catalog. If it is empty, the agent's token is used.
    pub token: String,
    /// The weights and tagged addresses. `None` means equal weights and no tagged addresses.
    pub details: Option<Box<ServiceDetails>>,
}

/// An unvalidated check definition from a request or a configuration file. The fields that are set determine the type
/// of check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckDefinition {
    /// The ID, which is unique on the agent. If it is empty, the name is used.
    pub id: String,
    /// A human-readable name.
    pub name: String,
    /// Human-readable notes.
    pub notes: String,
    /// The ID of the local service that the check belongs to. It is empty for a node check.
    pub service_id: String,
    /// The initial status. If it is empty, the check starts as `critical`.
    pub status: String,
    /// A shell command to run at each `interval`.
    pub script: String,
    /// A program and its arguments, to run at each `interval`.
    pub args: Vec<String>,
    /// A URL to request at each `interval`.
    pub http: String,
    /// The HTTP method. If it is empty, GET is used.
    pub method: String,
    /// Headers of the HTTP request.
    pub header: BTreeMap<String, Vec<String>>,
    /// The body of the HTTP request.
    pub body: String,
    /// Whether to skip TLS certificate verification.
    pub tls_skip_verify: bool,
    /// A host and port to connect to at each `interval`.
    pub tcp: String,
    /// The container in which `script` or `args` run.
    pub docker_container_id: String,
    /// The shell to use in the container. If it is empty, `/bin/sh` is used.
    pub shell: String,
    /// The time between two runs.
    pub interval: Duration,
    /// The timeout of one run. Zero selects the default.
    pub timeout: Duration,
    /// How long a reported status stays valid, for a TTL check.
    pub ttl: Duration,
    /// How long the check must stay critical before its service is deregistered. Zero disables deregistration.
    pub deregister_critical_service_after: Duration,
    /// The token used to register the check in the catalog. If it is empty, the agent's token is used.
    pub token: String,
    /// The fields for check types that Consul added in release 0.8 or later. Version 1 of the check definition's
    /// encoding cannot represent these fields.
    #[serde(skip)]
    pub later: LaterKinds,
}

/// The fields of the newer check types, which Consul added in release 0.8 or later. A check's state file stores these
/// fields separately from the rest of the definition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaterKinds {
    /// The ID of the aliased service. An alias check mirrors the health of this service, which must be on the same
    /// node.
    pub alias_service: String,
    /// The aliased node. An alias check mirrors the health of this node. An empty string means the local node.
    pub alias_node: String,
    /// The gRPC server to query every `interval`, as `host:port` or `host:port/service`.
    pub grpc: String,
    /// Whether the gRPC check uses TLS.
    pub grpc_use_tls: bool,
}

/// The check options that Consul added in release 0.8 or later, other than those in [`LaterKinds`]. The default values
/// have no effect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckOptions {
    /// The name to verify in the server's certificate. If it is empty, the host from the address is used.
    pub tls_server_name: String,
    /// Whether a TCP check must also complete a TLS handshake.
    pub tcp_use_tls: bool,
    /// Whether an HTTP check treats a redirect as the final response instead of following it.
    pub disable_redirects: bool,
    /// The maximum number of output bytes to keep. This option can only lower the default limit. Zero selects the
    /// default.
    pub output_max_size: u64,
    /// The number of consecutive successes before a periodic check becomes passing again. A value of 0 is equivalent
    /// to 1.
    pub success_before_passing: u64,
    /// The number of consecutive failures before the check becomes `warning`. Zero skips the warning status.
    pub failures_before_warning: u64,
    /// The number of consecutive failures before the check becomes `critical`. A value of 0 is equivalent to 1.
    pub failures_before_critical: u64,
    /// The address to which a UDP check sends a datagram.
    pub udp: String,
    /// The address to which an HTTP/2 ping is sent.
    pub h2ping: String,
    /// Whether the HTTP/2 ping is sent without TLS.
    pub h2ping_without_tls: bool,
}

const TLS_SERVER_NAME: &str = ":tls-server-name";
const UDP: &str = ":udp";
const H2PING: &str = ":h2ping";
const H2PING_WITHOUT_TLS: &str = ":h2ping-without-tls";
const TCP_USE_TLS: &str = ":tcp-use-tls";
const DISABLE_REDIRECTS: &str = ":disable-redirects";
const OUTPUT_MAX_SIZE: &str = ":output-max-size";
const SUCCESS_BEFORE_PASSING: &str = ":success-before-passing";
const FAILURES_BEFORE_WARNING: &str = ":failures-before-warning";
const FAILURES_BEFORE_CRITICAL: &str = ":failures-before-critical";

/// Accessors for a check's options. The options are stored among the HTTP headers as pseudo-headers, whose names start
/// with a colon, so the formats of messages and state files need no new fields. If a build of Lictor does not know an
/// option, the check fails instead of running without the option.
impl CheckDefinition {
    const fn has_command(&self) -> bool {
        !self.script.is_empty() || !self.args.is_empty()
    }

    /// Decodes the check's options. They are stored as special entries (pseudo-headers) in the check's map of HTTP
    /// headers.
    #[must_use]
    pub fn options(&self) -> CheckOptions {
        let text = |name: &str| self.header.get(name).and_then(|values| values.first()).cloned().unwrap_or_default();
        let number = |name: &str| text(name).parse().unwrap_or(0);
        CheckOptions {
            tls_server_name: text(TLS_SERVER_NAME),
            udp: text(UDP),
            h2ping: text(H2PING),
            h2ping_without_tls: self.header.contains_key(H2PING_WITHOUT_TLS),
            tcp_use_tls: self.header.contains_key(TCP_USE_TLS),
            disable_redirects: self.header.contains_key(DISABLE_REDIRECTS),
            output_max_size: number(OUTPUT_MAX_SIZE),
            success_before_passing: number(SUCCESS_BEFORE_PASSING),
            failures_before_warning: number(FAILURES_BEFORE_WARNING),
            failures_before_critical: number(FAILURES_BEFORE_CRITICAL),
        }
    }

    /// Stores the options as pseudo-headers.
    pub fn set_options(&mut self, options: &CheckOptions) {
        let number = |number: u64| if number > 0 { number.to_string() } else { String::new() };
        let flag = |is_set: bool| if is_set { "true".to_owned() } else { String::new() };
        for (name, value) in [
            (TLS_SERVER_NAME, options.tls_server_name.clone()),
            (UDP, options.udp.clone()),
            (H2PING, options.h2ping.clone()),
            (H2PING_WITHOUT_TLS, flag(options.h2ping_without_tls)),
            (TCP_USE_TLS, flag(options.tcp_use_tls)),
            (DISABLE_REDIRECTS, flag(options.disable_redirects)),
            (OUTPUT_MAX_SIZE, number(options.output_max_size)),
            (SUCCESS_BEFORE_PASSING, number(options.success_before_passing)),
            (FAILURES_BEFORE_WARNING, number(options.failures_before_warning)),
            (FAILURES_BEFORE_CRITICAL, number(options.failures_before_critical)),
        ] {
            match value.is_empty() {
                true => drop(self.header.remove(name)),
                false => drop(self.header.insert(name.to_owned(), vec![value])),
            }
        }
    }

    /// Returns the headers of the HTTP request, excluding the pseudo-headers that store options.
    pub fn header_fields(&self) -> impl Iterator<Item = (&String, &Vec<String>)> {
        self.header.iter().filter(|(name, _)| !name.starts_with(':'))
    }
}

/// The response to [`Request::AgentInfo`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AgentInfo {
    /// The agent's configuration.
    pub config: Settings,
    /// The agent's own entry in its gossip pool.
    pub member: Member,
    /// The agent's network coordinate.
    pub coordinate: Coordinate,
    /// Human-readable statistics, grouped by subsystem. For example, `raft` → `term` → `"3"`.
    pub stats: BTreeMap<String, BTreeMap<String, String>>,
}

/// The part of the configuration that `/v1/agent/self` shows, including settings that the engine does not use.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    /// Whether the agent may elect itself leader of a single-server cluster.
    pub bootstrap: bool,
    /// The number of servers to wait for before the first election, or 0 if unused.
    pub bootstrap_expect: u32,
    /// Whether the agent takes part in Raft.
    pub server: bool,
    /// Whether the agent runs in development mode, with everything in memory.
    pub dev_mode: bool,
    /// The agent's datacenter.
    pub datacenter: String,
    /// The agent's node name.
    pub node_name: String,
    /// The agent's stable ID.
    pub node_id: String,
    /// The node's metadata.
    pub node_meta: BTreeMap<String, String>,
    /// The data directory, or an empty string if there is none.
    pub data_dir: String,
    /// DNS recursors.
    pub dns_recursors: Vec<String>,
    /// The DNS domain with its trailing dot.
    pub domain: String,
    /// The lowest level that is logged.
    pub log_level: String,
    /// The bind address for client requests.
    pub client_addr: String,
    /// The bind address for cluster traffic.
    pub bind_addr: String,
    /// The address that is advertised to other agents.
    pub advertise_addr: String,
    /// The port numbers, keyed by their names in `/v1/agent/self`, such as `HTTP` → 8500. A disabled port is -1.
    pub ports: BTreeMap<String, i32>,
    /// Whether SIGTERM makes the agent leave the cluster.
    pub leave_on_term: bool,
    /// Whether SIGINT stops the agent without leaving the cluster.
    pub skip_leave_on_int: bool,
    /// The multiplier for raft's timeouts (see [`crate::raft::Options::with_multiplier`]).
    pub raft_multiplier: u32,
    /// The path of the PID file, or an empty string if there is none.
    pub pid_file: String,
    /// The datacenter whose servers store the ACL tokens. It is empty if access control is disabled.
    pub acl_datacenter: String,
    /// The policy that applies when no rule matches: `allow` or `deny`.
    pub acl_default_policy: String,
    /// The policy that applies while a token cannot be resolved: `allow`, `deny` or `extend-cache`.
    pub acl_down_policy: String,
    /// Whether rules for agents, nodes and sessions are enforced.
    pub acl_enforce_version_8: bool,
    /// The agents to join at startup.
    pub start_join: Vec<String>,
    /// Whether an agent that has left rejoins its previous pool when it restarts.
    pub rejoin_after_leave: bool,
    /// The version of the program.
    pub version: String,
    /// The commit that the program was built from, if known.
    pub revision: String,
}

/// A member of a gossip pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The member's node name.
    pub name: String,
    /// The member's address in the gossip pool.
    pub address: IpAddr,
    /// The member's port in the gossip pool.
    pub port: u16,
    /// The tags that the member gossips, such as `role`, `dc`, `port` and `vsn`.
    pub tags: BTreeMap<String, String>,
    /// The member's state.
    pub status: MemberStatus,
}

/// Serf's member states, with their numbers in the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberStatus {
    /// The state is unknown.
    None = 0,
    /// The member answers probes.
    Alive = 1,
    /// The member has announced that it is leaving.
    Leaving = 2,
    /// The member left gracefully, or it failed and was then forced to leave.
    Left = 3,
    /// The member does not answer probes.
    Failed = 4,
}

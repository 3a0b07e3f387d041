//! Operations of one agent: its members, services, checks and configuration (`agent-http.txt`).

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::catalog::ServiceDetails;
use crate::coordinate::Coordinate;
use crate::time::Duration;

/// An operation that only the agent that receives it can answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Returns the agent's configuration and state (`/v1/agent/self`).
    AgentInfo,
    /// Lists the members of a gossip pool as this agent sees them.
    Members {
        /// Selects the pool of all datacenters' servers instead of this datacenter's.
        wan: bool,
    },
    /// Contacts other agents to merge their pool with this one. The reply comes once each of them has answered or
    /// failed.
    Join {
        /// IP addresses or host names, each with or without a port.
        addresses: Vec<String>,
        /// Selects the pool of all datacenters' servers instead of this datacenter's.
        wan: bool,
    },
    /// Forces a failed member into the left state.
    ForceLeave {
        /// The member's node name.
        node: String,
        /// Whether to remove the member from the pool at once (`?prune`).
        prune: bool,
    },
    /// Leaves the pool for good. The reply comes once the leave intent has been broadcast; then the agent stops.
    Leave,
    /// Lists the services that are registered with this agent.
    Services,
    /// Lists the checks that are registered with this agent.
    Checks,
    /// Registers a service with its checks, replacing an older one with the same ID.
    RegisterService(Box<ServiceDefinition>),
    /// Deregisters a service with its checks.
    DeregisterService {
        /// The service's ID.
        id: String,
    },
    /// Registers a check, replacing an older one with the same ID.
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
        /// `passing`, `warning` or `critical`.
        status: String,
        /// Output for people, truncated to 4 KiB.
        output: String,
    },
    /// Starts or ends maintenance of a service.
    ServiceMaintenance {
        /// The service's ID.
        id: String,
        /// Whether to start maintenance.
        enable: bool,
        /// A reason for people; if empty, a default.
        reason: String,
    },
    /// Starts or ends maintenance of the whole node.
    NodeMaintenance {
        /// Whether to start maintenance.
        enable: bool,
        /// A reason for people; if empty, a default.
        reason: String,
    },
    /// Transfers leadership to another server if this one leads, so that nobody has to notice that it is gone. There is no
    /// such call over HTTP: the owner makes it before it stops the agent. The reply comes once another server leads.
    /// Commands of remote execution are terminated, and no more are accepted.
    StepDown,
    /// Replaces what the configuration files defined before with what they define now. There is no such call over HTTP:
    /// the owner makes it when it reloads the files.
    Redefine(Box<Definitions>),
    /// Tells which log level the owner uses, for [`Settings::log_level`]. There is no such call over HTTP.
    SetLogLevel(String),
    /// Gives the agent another token.
    SetToken {
        /// The token's purpose.
        which: super::acl::AgentToken,
        /// The secret; empty for none.
        secret: String,
    },
    /// Registers a service, and deregisters those of its checks that the definition does not have.
    ReplaceService(Box<ServiceDefinition>),
    /// Reads one service, with its checks and those of the node.
    Service {
        /// The ID of the service.
        id: String,
        /// A [`content_hash`](super::catalog::Service::content_hash): the call blocks while the service has it.
        known: String,
        /// The longest time for which it blocks, if not the default.
        wait: Option<Duration>,
    },
    /// Reads all services of one name in the same way.
    ServicesNamed(String),
    /// Applies the settings that a reload may change, besides [`Redefine`](Self::Redefine) and the log level. There is no
    /// such call over HTTP. The reply is `Done(false)` if a stored token takes precedence over one that has changed.
    Reconfigure(Box<Reloadable>),
    /// Checks that the token may obtain a certificate for this node name. There is no such call over HTTP: see
    /// [`auto_encrypt`](crate::auto_encrypt).
    AuthorizeCertificate(String),
}

/// The settings of the core that a reload may change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Reloadable {
    /// The agent's tokens in the configuration. Only those that differ from the previous configuration take effect, so a
    /// reload keeps a token that was set through the API.
    pub tokens: Vec<(super::acl::AgentToken, String)>,
    /// The node's metadata.
    pub node_meta: BTreeMap<String, String>,
    /// The named commands of remote execution.
    #[serde(skip)]
    pub exec_commands: super::exec::Commands,
    /// The DNS recursors, for [`Settings::dns_recursors`].
    pub dns_recursors: Vec<String>,
    /// The limits on the rate of requests.
    pub rate_limits: super::rate_limit::RateLimits,
}

impl Request {
    /// Returns whether the request changes nothing.
    #[must_use]
    pub const fn is_read(&self) -> bool {
        matches!(
            self,
            Self::AgentInfo
                | Self::Members { .. }
                | Self::Services
                | Self::Checks
                | Self::Service { .. }
                | Self::ServicesNamed(_)
                | Self::AuthorizeCertificate(_)
        )
    }
}

/// The services and checks that the configuration files define.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definitions {
    /// Services with their checks.
    pub services: Vec<ServiceDefinition>,
    /// Checks that belong to no service definition.
    pub checks: Vec<CheckDefinition>,
}

/// The definition of a service in a request or a file, not yet validated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceDefinition {
    /// The ID, unique on the agent; if empty, the name.
    pub id: String,
    /// The service's name; required.
    pub name: String,
    /// Tags; `None` is shown as `null`.
    pub tags: Option<Vec<String>>,
    /// The service's address; if empty, the node's.
    pub address: String,
    /// The port; any number is accepted.
    pub port: i64,
    /// Whether other writers may change the tags in the catalog for good.
    pub enable_tag_override: bool,
    /// Metadata from users.
    pub meta: BTreeMap<String, String>,
    /// The checks of `Checks`, then that of `Check`. Those that define nothing are ignored.
    pub checks: Vec<CheckDefinition>,
    /// The token that registers the service in the catalog; if empty, the agent's own.
    pub token: String,
    /// Weights and tagged addresses; `None` for equal weights and no such addresses.
    pub details: Option<Box<ServiceDetails>>,
}

/// The definition of a check in a request or a file, not yet validated. The fields that are set decide the type of
/// check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckDefinition {
    /// The ID, unique on the agent; if empty, the name.
    pub id: String,
    /// A name for people.
    pub name: String,
    /// Notes for people.
    pub notes: String,
    /// The ID of the agent's service that the check belongs to; empty for a check of the node.
    pub service_id: String,
    /// The initial status; if empty, `critical`.
    pub status: String,
    /// A shell command to run every `interval`.
    pub script: String,
    /// A program with its arguments to run every `interval`.
    pub args: Vec<String>,
    /// A URL to request every `interval`.
    pub http: String,
    /// The HTTP method; if empty, GET.
    pub method: String,
    /// Headers of the HTTP request.
    pub header: BTreeMap<String, Vec<String>>,
    /// The body of the HTTP request.
    pub body: String,
    /// Whether to accept any certificate.
    pub tls_skip_verify: bool,
    /// A host and port to connect to every `interval`.
    pub tcp: String,
    /// The container in which `script` or `args` run.
    pub docker_container_id: String,
    /// The shell to use in the container; if empty, `/bin/sh`.
    pub shell: String,
    /// The time between two runs.
    pub interval: Duration,
    /// The timeout of one run; zero for a default.
    pub timeout: Duration,
    /// How long a reported status stays valid, for a TTL check.
    pub ttl: Duration,
    /// How long the check must be critical before its service is deregistered; zero for never.
    pub deregister_critical_service_after: Duration,
    /// The token that registers the check in the catalog; if empty, the agent's own.
    pub token: String,
    /// Kinds that format version 1 has no place for.
    #[serde(skip)]
    pub later: LaterKinds,
}

/// Kinds of checks that Consul has had since its releases 0.8 and later. The state files of checks hold them beside the
/// rest of a definition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaterKinds {
    /// The ID of a service on the same node, whose health the check has.
    pub alias_service: String,
    /// The node whose health the check has; empty for this one.
    pub alias_node: String,
    /// Host and port of a gRPC server to ask every `interval`, and the name of its service behind a slash.
    pub grpc: String,
    /// Whether to connect to it by TLS.
    pub grpc_use_tls: bool,
}

/// Options of checks that Consul has had since its releases 0.8 and later, besides [`LaterKinds`]. The default changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckOptions {
    /// The name that the certificate of the server must have; empty for that of its address.
    pub tls_server_name: String,
    /// Whether the server behind `tcp` has to complete a TLS handshake.
    pub tcp_use_tls: bool,
    /// Whether a redirect counts as the answer to `http`, and is not followed.
    pub disable_redirects: bool,
    /// The number of bytes to keep of the output, if that is less than usual; zero for the usual number.
    pub output_max_size: u64,
    /// For a check that is run: the number of successes in a row before it passes again. None and one mean the same, here and below.
    pub success_before_passing: u64,
    /// The number of failures in a row before it is a warning; zero for no warning before it is critical.
    pub failures_before_warning: u64,
    /// The number of failures in a row before it is critical.
    pub failures_before_critical: u64,
    /// The address to which a UDP check sends a datagram.
    pub udp: String,
    /// The address of a server that is to answer a ping of HTTP/2.
    pub h2ping: String,
    /// Whether that server is asked without TLS.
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

/// A definition has its options as pseudo-headers, which are told from all header fields by their colon. So messages and state
/// files have a place for them, and a build that does not know them fails the check rather than run another one.
impl CheckDefinition {
    /// Returns the options.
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

    /// Sets the options.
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

    /// Returns the header fields of the HTTP request, without the options.
    pub fn header_fields(&self) -> impl Iterator<Item = (&String, &Vec<String>)> {
        self.header.iter().filter(|(name, _)| !name.starts_with(':'))
    }
}

/// The answer to [`Request::AgentInfo`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AgentInfo {
    /// The agent's configuration.
    pub config: Settings,
    /// The agent as a member of its pool.
    pub member: Member,
    /// The agent's network coordinate.
    pub coordinate: Coordinate,
    /// Operating statistics by subject, for human eyes: `raft` → `term` → `"3"`.
    pub stats: BTreeMap<String, BTreeMap<String, String>>,
}

/// The part of the configuration that `/v1/agent/self` shows, including settings that the engine does not use.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    /// Whether the agent may elect itself while it is alone.
    pub bootstrap: bool,
    /// The number of servers to wait for before the first election; 0 if not used.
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
    /// The data directory; empty if there is none.
    pub data_dir: String,
    /// DNS recursors.
    pub dns_recursors: Vec<String>,
    /// The DNS domain with its trailing dot.
    pub domain: String,
    /// The lowest level that is logged.
    pub log_level: String,
    /// The address that serves clients.
    pub client_addr: String,
    /// The address that serves peers.
    pub bind_addr: String,
    /// The address that peers are told.
    pub advertise_addr: String,
    /// Ports by their key in `/v1/agent/self`, such as `HTTP` → 8500. A disabled port is -1.
    pub ports: BTreeMap<String, i32>,
    /// Whether SIGTERM leaves the cluster.
    pub leave_on_term: bool,
    /// Whether SIGINT stops the agent without leaving the cluster.
    pub skip_leave_on_int: bool,
    /// Raft timing in multiples of the fastest setting; see [`crate::raft::Options::with_multiplier`].
    pub raft_multiplier: u32,
    /// The file that holds the process ID; empty if there is none.
    pub pid_file: String,
    /// The datacenter whose servers store the tokens; empty without access control.
    pub acl_datacenter: String,
    /// The policy where no rule matches: `allow` or `deny`.
    pub acl_default_policy: String,
    /// The policy while a token cannot be resolved: `allow`, `deny` or `extend-cache`.
    pub acl_down_policy: String,
    /// Whether rules for agents, nodes and sessions are enforced.
    pub acl_enforce_version_8: bool,
    /// The agents that are joined at the start.
    pub start_join: Vec<String>,
    /// Whether an agent that has left joins the pool of its previous run again.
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
    /// The tags that the member gossips: role, dc, port, vsn …
    pub tags: BTreeMap<String, String>,
    /// The member's state.
    pub status: MemberStatus,
}

/// Serf's member states, with their numbers in the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberStatus {
    /// Unknown.
    None = 0,
    /// The member answers probes.
    Alive = 1,
    /// The member has announced that it leaves.
    Leaving = 2,
    /// The member left on purpose, or was forced to after it failed.
    Left = 3,
    /// The member does not answer probes.
    Failed = 4,
}

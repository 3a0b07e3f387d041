//! The table of the agent's settings, with one row per setting. The configuration file parser, the command-line
//! options, the help text and the reference page are generated from it.
//!
//! ```text
//! /// Description for users.
//! field as "key" | "alias": Type = default, in bounds, "-option=<value>", on reload;
//! ```
//!
//! Only the field and its type are required. Without `as`, the key is the name of the field. `default "words"`
//! describes a default that depends on other settings.
//!
//! `config.field` is the value as given. `config.field()?` is the effective value: the given value checked against its
//! bounds, or the default. The compiler warns about a default that is never used. The `plan` module consumes the
//! settings, and `kinds.rs` defines their types.

mod definitions;
mod file;
pub(crate) mod files;
mod hcl;
mod kinds;
mod options;
#[cfg(test)]
mod reference;
mod table;
mod without_effect;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

pub(crate) use file::{NAMED, ParsedFile};
use kinds::ABOVE_ZERO;
pub(crate) use kinds::{AddressTemplate, Kind, wrong};
use lictor_core::api::agent::{CheckDefinition, ServiceDefinition};
use lictor_core::protocol::Protocol;
use table::settings;
pub(crate) use without_effect::consequence;
pub use without_effect::{ignored_options, with_ignored_options};

use crate::watch;

/// The supported versions of Consul's protocol.
pub(crate) const PROTOCOLS: RangeInclusive<i64> = 2..=3;

const HOUR: Duration = Duration::from_hours(1);

settings! {
    "Node" {
        /// Name of this node, which must be unique in the cluster.
        node_name: String, default "the host name", "-node=<name>";
        /// ID of this node, a UUID that must be unique in the cluster.
        node_id: String, default "generated once and stored in the data directory", "-node-id=<uuid>";
        /// Metadata of this node, such as its rack. Queries can filter by it.
        node_meta: BTreeMap<String, String>, "-node-meta=<key:value>", on reload;
        /// Directory in which the agent keeps its data. It is required, except with `-dev`.
        data_dir: String, "-data-dir=<path>";
        /// File to which the agent writes its process ID.
        pid_file: String, "-pid-file=<path>";
        /// Reloads the configuration within about two seconds after a configuration file or a certificate has changed.
        auto_reload_config: bool = false, "-auto-reload-config";
        /// Minimum level of logged messages: `TRACE`, `DEBUG`, `INFO`, `WARN` or `ERR`, in any letter case.
        log_level: String = "INFO".into(), "-log-level=<level>", on reload;
        /// Writes each line of the output as a JSON object, for programs that collect logs.
        log_json: bool = false, "-log-json";
        /// File to which the output is also written. If the path is a directory or ends in `/`, the file is called `lictor.log`.
        log_file: String, "-log-file=<path>";
        /// Size in bytes at which the log file is rotated. 0 means no limit.
        log_rotate_bytes: usize = 0, "-log-rotate-bytes=<number>";
        /// Age at which the log file is rotated. 0s means the default.
        log_rotate_duration: Duration = 24 * HOUR, "-log-rotate-duration=<duration>";
        /// Number of rotated log files that are kept. 0 means all, -1 none.
        log_rotate_max_files: i32 = 0, "-log-rotate-max-files=<number>";
    }
    "Metrics" {
        /// Enables the Prometheus format if it is above 0s. The exact value does not matter, because metrics never expire.
        prometheus_retention_time as "telemetry.prometheus_retention_time": Duration = Duration::ZERO;
        /// Host and port of a statsd server, which receives the metrics over UDP every 10 seconds.
        statsd_address as "telemetry.statsd_address" | "statsd_addr": String;
        /// Leaves the host name out of the names of gauges, in JSON and for statsd. Names for Prometheus never have it.
        disable_hostname as "telemetry.disable_hostname": bool = false;
        /// Dotted name prefixes, preceded by `+` to show or `-` to hide the metrics: `["-consul.api"]`. The longest match wins.
        prefix_filter as "telemetry.prefix_filter": Vec<String>, on reload;
        /// Shows the metrics for which `telemetry.prefix_filter` has no rule.
        filter_default as "telemetry.filter_default": bool = true, on reload;
        /// Prefix that replaces `consul` in metric names.
        metrics_prefix as "telemetry.metrics_prefix" | "telemetry.statsite_prefix" | "statsite_prefix": String = "consul".into();
    }
    "Cluster" {
        /// Name of the datacenter, which must be the same on all agents of a cluster.
        datacenter: String = "dc1".into(), "-datacenter=<name>";
        /// Makes this agent a server, which stores the cluster's data. Other agents are clients, which pass requests on to servers.
        server: bool = false, "-server";
        /// Number of servers with which a new cluster starts. They wait for each other. Set the same number on all of them.
        bootstrap_expect: u32 = 0, "-bootstrap-expect=<number>";
        /// Starts a new cluster with this server alone. Never set it on two servers of one cluster.
        bootstrap: bool = false, "-bootstrap";
        /// Agents of the cluster to join, by IP address or host name. One is enough. The agent tries until one answers.
        retry_join: Vec<AddressTemplate>, "-retry-join=<address>";
        /// Time between two attempts to join.
        retry_interval: Duration = Duration::from_secs(30), in ABOVE_ZERO, "-retry-interval=<duration>";
        /// Number of attempts to join, after which the agent exits. 0 means no limit.
        retry_max: u32 = 0, "-retry-max=<number>";
        /// Agents of the cluster to join, which are tried only once. The agent exits if none answers.
        start_join: Vec<AddressTemplate>, "-join=<address>";
        /// Lets an agent that left its cluster join it again when it starts.
        rejoin_after_leave: bool = false, "-rejoin";
        /// Whether the agent leaves the cluster when it gets SIGTERM. If it does not leave, the others see a failed node.
        leave_on_terminate: bool, default "false on servers, true on clients";
        /// Whether the agent stays in the cluster when it gets SIGINT (Ctrl-C).
        skip_leave_on_interrupt: bool, default "true on servers, false on clients";
        /// Time for which the agent still answers requests after it has left the cluster.
        leave_drain_time as "performance.leave_drain_time": Duration = Duration::ZERO;
    }
    "Addresses" {
        /// IP address on which the agent listens for other agents.
        bind_addr: AddressTemplate, default "0.0.0.0, or 127.0.0.1 with `-dev`", "-bind=<address>";
        /// IP address at which other agents reach this one. Set it if it is not the one of `bind_addr`.
        advertise_addr: AddressTemplate, default "`bind_addr`, or the address of the default route", "-advertise=<address>";
        /// IP addresses on which the agent serves HTTP, HTTPS and DNS, separated by spaces. `unix:///path` stands for a unix socket.
        client_addr: AddressTemplate = "127.0.0.1".into(), "-client=<address>";
        /// Addresses for HTTP, if they differ from those for HTTPS and DNS.
        http_addr as "addresses.http": AddressTemplate, default "`client_addr`";
        /// Addresses for HTTPS, if they differ from those for HTTP and DNS.
        https_addr as "addresses.https": AddressTemplate, default "`client_addr`";
        /// IP addresses for DNS, if they differ from those for HTTP and HTTPS.
        dns_addr as "addresses.dns": AddressTemplate, default "`client_addr`";
        /// IP address on which the agent listens for gossip, the messages by which agents find each other and notice failures.
        serf_lan_bind as "serf_lan" | "serf_lan_bind": AddressTemplate, default "`bind_addr`", "-serf-lan-bind=<address>";
        /// IP address and port at which other agents reach `ports.server` of this server, if a router translates them.
        advertise_rpc as "advertise_addrs.rpc": String, default "`advertise_addr` and `ports.server`";
        /// IP address and port at which other agents reach `ports.serf_lan` of this one, if a router translates them.
        advertise_serf_lan as "advertise_addrs.serf_lan": String, default "`advertise_addr` and `ports.serf_lan`";
    }
    "Ports" {
        /// Port for the HTTP API. -1 disables it.
        http_port as "ports.http": i32 = 8500, in ..=65535, "-http-port=<port>";
        /// Port for the HTTP API over TLS. It needs `cert_file` and `key_file`. -1 disables it.
        https_port as "ports.https": i32 = -1, in ..=65535, "-https-port=<port>";
        /// Port for DNS. -1 disables it.
        dns_port as "ports.dns": i32 = 8600, in ..=65535, "-dns-port=<port>";
        /// Port on which a server takes requests from other agents (TCP).
        server_port as "ports.server": i32 = 8300, in 0..=65535, "-server-port=<port>";
        /// Port for gossip within the datacenter (TCP and UDP).
        serf_lan_port as "ports.serf_lan": i32 = 8301, in 0..=65535, "-serf-lan-port=<port>";
        /// Port on which a server listens for gossip between datacenters (TCP and UDP). -1 disables it: no other datacenter can be joined.
        serf_wan_port as "ports.serf_wan": i32 = 8302, in ..=65535, "-serf-wan-port=<port>";
    }
    "HTTP" {
        /// Serves the web UI at `/ui/`.
        ui as "ui_config.enabled" | "ui": bool, default "only with `-dev`", "-ui";
        /// Host names by which web browsers may reach the API, besides `localhost` and the node's name.
        http_allowed_hosts: Vec<String>;
        /// Headers that the API adds to each response.
        http_api_response_headers | "http_config.response_headers": BTreeMap<String, String>;
        /// Number of connections that one IP address may have open to the HTTP API.
        http_max_conns_per_client as "limits.http_max_conns_per_client": usize, default "three quarters of all", on reload;
        /// User who owns the unix sockets, by name or number.
        socket_user as "unix_sockets.user": String, default "the agent's user";
        /// Group that owns the unix sockets, by name or number.
        socket_group as "unix_sockets.group": String, default "the agent's group";
        /// Permissions of the unix sockets, in octal: `"0660"` lets the group use them.
        socket_mode as "unix_sockets.mode": String, default "the system's";
    }
    "DNS" {
        /// Domain of all names that the agent serves. The address of the node web is that of `web.node.consul`.
        domain: String = "consul".into(), "-domain=<name>";
        /// Second domain with the same names.
        alt_domain: String, "-alt-domain=<name>";
        /// Upstream DNS servers, by address or name, which are tried in order for names outside the domain. Without any, such queries are refused.
        recursors | "recursor": Vec<String>, "-recursor=<address>", on reload;
        /// Time that each of the `recursors` has to answer.
        dns_recursor_timeout as "dns_config.recursor_timeout": Duration = Duration::from_secs(2), on reload;
        /// Leaves out services that have a check with a warning. Those with a critical check are always left out.
        dns_only_passing as "dns_config.only_passing": bool = false, on reload;
        /// TTL of DNS records for nodes.
        dns_node_ttl as "dns_config.node_ttl": Duration = Duration::ZERO, on reload;
        /// TTL of DNS records for services, by service name: `{"web": "10s", "db*": "5s", "*": "1s"}`.
        dns_service_ttl as "dns_config.service_ttl": BTreeMap<String, String>, default "0s for each", on reload;
        /// Lets any server answer, not only the leader. Answers may then be slightly stale.
        dns_allow_stale as "dns_config.allow_stale": bool = true, on reload;
        /// Maximum staleness of an answer that a server gives without asking the leader.
        dns_max_stale as "dns_config.max_stale": Duration = 87_600 * HOUR, on reload;
        /// Maximum number of addresses in a UDP answer to a client without EDNS. 0 means the default.
        dns_udp_answer_limit as "dns_config.udp_answer_limit": usize = 3, on reload;
        /// Sets the TC flag on truncated answers, so that clients retry over TCP.
        dns_enable_truncate as "dns_config.enable_truncate": bool = false, on reload;
        /// Sends answers without compression, for clients that cannot read it.
        dns_disable_compression as "dns_config.disable_compression": bool = false, on reload;
    }
    "Services, checks and sessions" {
        /// Services that run on this node, with their checks.
        services | "service": Vec<ServiceDefinition>, on reload;
        /// Checks of the node itself, or of services that are registered by HTTP.
        checks | "check": Vec<CheckDefinition>, on reload;
        /// Handlers that the agent runs when a key, a service or another watched object changes.
        watches: Vec<watch::Definition>, on reload;
        /// Allows checks that run commands, from files and over HTTP. If neither script setting is given, files may define them, and registering one over HTTP needs `agent` write.
        enable_script_checks: bool, default "not set", "-enable-script-checks";
        /// Allows checks that run commands from files only, unless `enable_script_checks` is true.
        enable_local_script_checks: bool, default "not set", "-enable-local-script-checks";
        /// Delay before a check's new output is sent to the servers if its status has not changed.
        check_update_interval: Duration = Duration::from_mins(5);
        /// How often the agent deregisters services that have been critical for too long.
        check_reap_interval: Duration = Duration::from_secs(15), in ABOVE_ZERO;
        /// Refuses to run the commands of `lictor exec` on this node.
        disable_remote_exec: bool, default "true, or false with `-dev`";
        /// Shortest time to live (TTL) that a session may have. Sessions hold locks. 0s means the default.
        session_ttl_min: Duration = Duration::from_secs(10), in ..=24 * HOUR;
    }
    "Access control" {
        /// Switches access control on, and names the datacenter whose servers store the tokens.
        acl_datacenter: String;
        /// Switches access control on, with the tokens in `primary_datacenter`. false says that it is off on purpose.
        acl_enabled as "acl.enabled": bool, default "true if `acl_datacenter` is set, else false";
        /// Datacenter whose servers store the tokens, if `acl.enabled` is true.
        primary_datacenter: String, default "`datacenter`";
        /// Policy that applies where a token has no rule: `allow` or `deny`.
        acl_default_policy | "acl.default_policy": String = "allow".into();
        /// Policy that applies while no server can resolve a token: `allow`, `deny`, or `extend-cache`, which keeps using cached permissions.
        acl_down_policy | "acl.down_policy": String = "extend-cache".into();
        /// Initial management token. Choose a long secret, and set it on servers only: the leader creates the token.
        acl_master_token | "acl.tokens.master" | "acl.tokens.initial_management": String;
        /// Token that is used for requests without one.
        acl_token | "acl.tokens.default": String, default "the anonymous token", on reload;
        /// Token that the agent uses for its own work, such as registering its node.
        acl_agent_token | "acl.tokens.agent": String, default "`acl_token`", on reload;
        /// Secret that gives control over this agent alone, even while no server answers.
        acl_agent_master_token | "acl.tokens.agent_master" | "acl.tokens.agent_recovery": String, on reload;
        /// Management token that servers of other datacenters use to replicate the tokens.
        acl_replication_token | "acl.tokens.replication": String, on reload;
        /// Token for DNS queries.
        acl_dns_token as "acl.tokens.dns": String, default "`acl_token`", on reload;
        /// Token that registers the services and checks in configuration files that have no `token`.
        acl_config_file_token as "acl.tokens.config_file_service_registration": String, default "`acl_token`", on reload;
        /// Time for which an agent caches the permissions of a token.
        acl_ttl | "acl.token_ttl": Duration, default "30s";
        /// Shortens `acl_ttl`, because a token is cached together with its policies.
        acl_policy_ttl as "acl.policy_ttl": Duration, default "`acl_ttl`";
        /// Shortens `acl_ttl`, because a token is cached together with its roles.
        acl_role_ttl as "acl.role_ttl": Duration, default "`acl_ttl`";
        /// Stores the tokens of `lictor acl set-agent-token` in the data directory. Stored tokens override the configured ones.
        acl_enable_token_persistence as "acl.enable_token_persistence": bool = false;
        /// Also restricts access to nodes, agents and sessions. Without it, any client can run commands by registering checks.
        acl_enforce_version_8: bool, default "true if `acl.enabled` is true, else false";
        /// Lets only tokens with a `list` rule list keys.
        acl_enable_key_list_policy | "acl.enable_key_list_policy": bool = false;
    }
    "Certificates (TLS)" {
        /// File with the certificate of the authority that signed the agents' certificates.
        ca_file | "tls.defaults.ca_file": String, on reload;
        /// Directory with the certificates of several such authorities.
        ca_path | "tls.defaults.ca_path": String, on reload;
        /// File with the certificate of this agent.
        cert_file | "tls.defaults.cert_file": String, on reload;
        /// File with the private key of `cert_file`, without a passphrase.
        key_file | "tls.defaults.key_file": String, on reload;
        /// Oldest version of TLS that is accepted: `tls12` or `tls13`.
        tls_min_version | "tls.defaults.tls_min_version": String = "tls12".into(), on reload;
        /// Requires a certificate on all incoming connections: from other agents and from HTTPS clients.
        verify_incoming | "tls.defaults.verify_incoming": bool = false, on reload;
        /// Requires a certificate on incoming connections from other agents.
        verify_incoming_rpc: bool = false, on reload;
        /// Requires a certificate from HTTPS clients.
        verify_incoming_https: bool = false, on reload;
        /// Encrypts connections to other agents, and requires their certificates.
        verify_outgoing | "tls.defaults.verify_outgoing" | "tls.internal_rpc.verify_outgoing": bool = false, on reload;
        /// Accepts as servers only agents with a certificate for `server.<datacenter>.<domain>`. Includes `verify_outgoing`.
        verify_server_hostname | "tls.defaults.verify_server_hostname" | "tls.internal_rpc.verify_server_hostname": bool = false, on reload;
        /// Lictor's servers do not issue certificates, so an agent with this setting also needs `cert_file` and `key_file`.
        auto_encrypt_tls as "auto_encrypt.tls": bool = false;
    }
    "Certificates for HTTPS alone" {
        /// As `ca_file`, for clients of HTTPS.
        https_ca_file as "tls.https.ca_file": String, default "`ca_file`", on reload;
        /// As `ca_path`, for clients of HTTPS.
        https_ca_path as "tls.https.ca_path": String, default "`ca_path`", on reload;
        /// File with the certificate that clients of HTTPS see.
        https_cert_file as "tls.https.cert_file": String, default "`cert_file`", on reload;
        /// File with the private key of `tls.https.cert_file`.
        https_key_file as "tls.https.key_file": String, default "`key_file`", on reload;
        /// As `tls_min_version`, for clients of HTTPS.
        https_min_version as "tls.https.tls_min_version": String, default "`tls_min_version`", on reload;
        /// As `verify_incoming_https`. false exempts clients of HTTPS from `verify_incoming`.
        https_verify_incoming as "tls.https.verify_incoming": bool, default "`verify_incoming_https`", on reload;
    }
    "Certificates between agents alone" {
        /// As `ca_file`, for other agents.
        rpc_ca_file as "tls.internal_rpc.ca_file": String, default "`ca_file`", on reload;
        /// As `ca_path`, for other agents.
        rpc_ca_path as "tls.internal_rpc.ca_path": String, default "`ca_path`", on reload;
        /// File with the certificate that other agents see.
        rpc_cert_file as "tls.internal_rpc.cert_file": String, default "`cert_file`", on reload;
        /// File with the private key of `tls.internal_rpc.cert_file`.
        rpc_key_file as "tls.internal_rpc.key_file": String, default "`key_file`", on reload;
        /// As `tls_min_version`, for other agents.
        rpc_min_version as "tls.internal_rpc.tls_min_version": String, default "`tls_min_version`", on reload;
        /// As `verify_incoming_rpc`. false exempts agents from `verify_incoming`.
        rpc_verify_incoming as "tls.internal_rpc.verify_incoming": bool, default "`verify_incoming_rpc`", on reload;
    }
    "Gossip" {
        /// Key that encrypts messages between agents, the same on all of them. `lictor keygen` makes one. Keys of `lictor keyring` override it.
        encrypt: String, "-encrypt=<key>";
        /// Drops gossip that is not encrypted. Set it to false only while you introduce a key in a running cluster.
        encrypt_verify_incoming: bool = true;
        /// Encrypts the gossip that this agent sends. Set it to false only while you introduce a key in a running cluster.
        encrypt_verify_outgoing: bool = true;
        /// Time after which the cluster forgets a failed agent.
        reconnect_timeout: Duration = 72 * HOUR, in 8 * HOUR..;
        /// How often the agent checks whether another one is alive.
        lan_probe_interval as "gossip_lan.probe_interval": Duration = Duration::from_secs(1), in ABOVE_ZERO;
        /// Time that the other agent has to answer, at most `gossip_lan.probe_interval`.
        lan_probe_timeout as "gossip_lan.probe_timeout": Duration = Duration::from_millis(500), in ABOVE_ZERO;
        /// Multiplier for the time in which a suspected agent can refute the suspicion. Higher values mean fewer false alarms and slower failure detection.
        lan_suspicion_mult as "gossip_lan.suspicion_mult": u32 = 4, in 1..;
        /// How often the agent gossips updates.
        lan_gossip_interval as "gossip_lan.gossip_interval": Duration = Duration::from_millis(200), in ABOVE_ZERO;
        /// Number of agents to which the agent gossips in each round.
        lan_gossip_nodes as "gossip_lan.gossip_nodes": u16 = 3, in 1..;
        /// Number of times an update is retransmitted, multiplied by the logarithm of the cluster size.
        lan_retransmit_mult as "gossip_lan.retransmit_mult": u32 = 4, in 1..;
        /// Stops the agent from publishing its network coordinate. `?near=` then sorts this node last.
        disable_coordinates: bool = false;
    }
    "Other datacenters" {
        /// Servers of other datacenters to join. One is enough. The server tries until one answers.
        retry_join_wan: Vec<AddressTemplate>, "-retry-join-wan=<address>";
        /// Time between two attempts to join another datacenter.
        retry_interval_wan: Duration = Duration::from_secs(30), in ABOVE_ZERO, "-retry-interval-wan=<duration>";
        /// Number of attempts to join another datacenter, after which the server exits. 0 means no limit.
        retry_max_wan: u32 = 0, "-retry-max-wan=<number>";
        /// Servers of other datacenters to join, which are tried only once. The server exits if none answers.
        start_join_wan: Vec<AddressTemplate>, "-join-wan=<address>";
        /// IP address at which other datacenters reach this node.
        advertise_addr_wan: AddressTemplate, default "`advertise_addr`", "-advertise-wan=<address>";
        /// IP address and port at which other datacenters reach `ports.serf_wan` of this server, if a router translates them.
        advertise_serf_wan as "advertise_addrs.serf_wan": String, default "`advertise_addr_wan` and `ports.serf_wan`";
        /// IP address on which a server listens for gossip between datacenters.
        serf_wan_bind as "serf_wan" | "serf_wan_bind": AddressTemplate, default "`bind_addr`", "-serf-wan-bind=<address>";
        /// Answers requests about other datacenters with the addresses of `advertise_addr_wan` there.
        translate_wan_addrs: bool = false;
        /// ID of a lost datacenter that this one replaces under the same name. The logs of other datacenters show the ID.
        datacenter_id: String, "-datacenter-id=<uuid>";
        /// Time after which this datacenter forgets a failed server of another one.
        reconnect_timeout_wan: Duration = 72 * HOUR, in 8 * HOUR..;
        /// As `gossip_lan.probe_interval`, between datacenters.
        wan_probe_interval as "gossip_wan.probe_interval": Duration = Duration::from_secs(5), in ABOVE_ZERO;
        /// As `gossip_lan.probe_timeout`, between datacenters.
        wan_probe_timeout as "gossip_wan.probe_timeout": Duration = Duration::from_secs(3), in ABOVE_ZERO;
        /// As `gossip_lan.suspicion_mult`, between datacenters.
        wan_suspicion_mult as "gossip_wan.suspicion_mult": u32 = 6, in 1..;
        /// As `gossip_lan.gossip_interval`, between datacenters.
        wan_gossip_interval as "gossip_wan.gossip_interval": Duration = Duration::from_millis(500), in ABOVE_ZERO;
        /// As `gossip_lan.gossip_nodes`, between datacenters.
        wan_gossip_nodes as "gossip_wan.gossip_nodes": u16 = 4, in 1..;
        /// As `gossip_lan.retransmit_mult`, between datacenters.
        wan_retransmit_mult as "gossip_wan.retransmit_mult": u32 = 4, in 1..;
    }
    "Servers" {
        /// How long servers wait for a silent leader before they elect another. Slow disks and networks need a higher number.
        raft_multiplier as "performance.raft_multiplier": u32 = 5, default "5, or 1 with `-dev`", in 1..=10;
        /// Number of connections that one IP address may have open to the ports for other agents.
        rpc_max_conns_per_client as "limits.rpc_max_conns_per_client": usize, default "three quarters of all", on reload;
        /// Version of Consul's protocol. It changes nothing: 2 and 3 mean the same here.
        protocol: i64, default "2", in PROTOCOLS, "-protocol=<number>";
        /// Newest version of the protocol between agents that this agent uses. Keeping one server on an older version allows a downgrade.
        max_protocol: u16 = Protocol::NEWEST.0, default "the newest that it knows", in Protocol::default().0.., "-max-protocol=<number>";
    }
    "Autopilot of a new cluster" {
        /// Removes failed servers when others have taken their place. Once a cluster exists, use `lictor operator autopilot set-config`.
        cleanup_dead_servers as "autopilot.cleanup_dead_servers": bool = true;
        /// Time without contact to the leader after which a server counts as unhealthy.
        last_contact_threshold as "autopilot.last_contact_threshold": Duration = Duration::from_millis(200);
        /// Number of log entries by which a server may lag behind the leader and still count as healthy.
        max_trailing_logs as "autopilot.max_trailing_logs": u32 = 250;
        /// Time for which a new server must be healthy before it may vote.
        server_stabilization_time as "autopilot.server_stabilization_time": Duration = Duration::from_secs(10);
    }
}

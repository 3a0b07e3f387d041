//! The table of the agent's settings, with one row per setting. The configuration file parser, the command-line
//! options, the help text and the reference page are all generated from this table.
//!
//! ```text
//! /// Description for users.
//! field as "key" | "alias": Type = default, in bounds, "-option=<value>", on reload;
//! ```
//!
//! A row needs only a field name and a type. The key in configuration files is the field name, unless `as` specifies
//! another key. `default "text"` describes a default that depends on other settings.
//!
//! `config.field` is the value that the user set, if any. `config.field()?` returns the effective value, which is the
//! user's value or the default, checked against the bounds. The compiler warns about a default that is never used. The
//! `plan` module consumes the settings, and `kinds.rs` defines their types.

mod ambiguities;
mod audit;
mod count;
mod decimal;
mod definitions;
mod exec;
mod file;
pub(crate) mod files;
mod hcl;
mod kinds;
mod options;
mod output_size;
mod pipes;
mod port;
#[cfg(test)]
mod reference;
mod reload;
mod secrets;
pub mod service_files;
mod shapes;
mod spellings;
mod table;
mod without_effect;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

pub use ambiguities::Ambiguity;
pub(crate) use ambiguities::find as find_ambiguities;
pub(crate) use audit::AuditSink;
pub(crate) use count::Count;
pub(crate) use decimal::Decimal;
pub(crate) use file::{MAX_LISTED_KEYS, ParsedFile};
use kinds::ABOVE_ZERO;
pub(crate) use kinds::{AddressTemplate, Kind, wrong};
use lictor_core::api::agent::{CheckDefinition, ServiceDefinition};
use lictor_core::api::exec::NamedCommand;
use lictor_core::protocol::Protocol;
pub(crate) use output_size::OutputSize;
pub(crate) use port::Port;
#[cfg(test)]
pub(crate) use reload::samples;
pub(crate) use secrets::Secrets;
use table::settings;
pub use without_effect::reason_ignored;
pub use without_effect::{ignored_options, with_ignored_options};

use crate::watch;

/// The supported versions of Consul's protocol.
pub(crate) const PROTOCOLS: RangeInclusive<i64> = 2..=3;

const HOUR: Duration = Duration::from_hours(1);
const CERTIFICATE_LIFETIMES: RangeInclusive<Duration> = Duration::from_secs(5)..=Duration::from_hours(8760);

settings! {
    "Node" {
        /// Name of this node, which must be unique in the cluster.
        node_name: String, default "the host name", "-node=<name>";
        /// UUID of this node, which must be unique in the cluster.
        node_id: String, default "generated once", "-node-id=<uuid>";
        /// Metadata of this node, such as its rack.
        node_meta: BTreeMap<String, String>, "-node-meta=<key:value>", on reload;
        /// Directory for the agent's data. Required unless `-dev` is set.
        data_dir: String, "-data-dir=<path>";
        /// File for the agent's process ID.
        pid_file: String, "-pid-file=<path>";
        /// Reloads within about two seconds of a change to a configuration file or certificate.
        auto_reload_config: bool = false, "-auto-reload-config";
        /// Minimum level of logged messages: `TRACE`, `DEBUG`, `INFO`, `WARN` or `ERR`.
        log_level: String = "INFO".into(), "-log-level=<level>", on reload;
        /// Writes each line of output as a JSON object.
        log_json: bool = false, "-log-json";
        /// File for a copy of the agent's output. In a directory, or after a final `/`, its name is `lictor.log`.
        log_file: String, "-log-file=<path>";
        /// Size in bytes at which the log file is rotated. 0 means no limit.
        log_rotate_bytes: Count = Count(0), "-log-rotate-bytes=<number>";
        /// Age at which the log file is rotated. 0s selects the default.
        log_rotate_duration: Duration = 24 * HOUR, "-log-rotate-duration=<duration>";
        /// Number of rotated log files to keep. 0 keeps all of them, and -1 keeps none.
        log_rotate_max_files: i32 = 0, "-log-rotate-max-files=<number>";
        /// Also sends the log to the local syslog daemon.
        enable_syslog: bool = false, "-syslog";
        /// Facility of syslog messages, such as `DAEMON`.
        syslog_facility: String = "LOCAL0".into();
        /// Unix datagram or stream socket of the syslog daemon.
        syslog_socket: String = "/dev/log".into();
    }
    "Audit log" {
        /// Records every write that this agent receives through the HTTP API or the web UI.
        audit_enabled as "audit.enabled": bool = false;
        /// The [audit log file](#audit-sinks), such as `{"main": {"path": "/var/log/audit.json"}}`. The default is
        /// `audit.json` in the data directory.
        audit_sink as "audit.sink": BTreeMap<String, AuditSink>;
        /// Also records reads, including saved snapshots and opened change streams.
        audit_reads as "audit.reads": bool = false;
        /// Rejects writes while the audit log fails, except for session renewals and check updates.
        audit_refuse_writes as "audit.refuse_writes_on_failure": bool = false;
        /// Only causes a warning, because Lictor does not record requests between agents.
        audit_rpc_enabled as "audit.rpc_enabled": bool = false;
    }
    "Scheduled snapshots" {
        /// Existing directory in which the leader saves snapshots. Set it on all servers.
        backup_directory as "backup.directory": String;
        /// Time between two scheduled snapshots.
        backup_interval as "backup.interval": Duration = HOUR, in Duration::from_secs(1)..=8760 * HOUR;
        /// Number of scheduled snapshots to keep.
        backup_retain as "backup.retain": usize = 30, in 1..;
    }
    "Metrics" {
        /// Any value above 0s enables the Prometheus format of `/v1/agent/metrics`. Metrics never expire.
        prometheus_retention_time as "telemetry.prometheus_retention_time": Duration = Duration::ZERO;
        /// Host and UDP port of a statsd server, which receives the metrics every 10 seconds.
        statsd_address as "telemetry.statsd_address" | "statsd_addr": String;
        /// Omits the host name from the names of gauges in JSON and statsd.
        disable_hostname as "telemetry.disable_hostname": bool = false;
        /// Name prefixes to include (`+`) or exclude (`-`), such as `["-consul.api"]`. Write them with dots, even for
        /// Prometheus. The longest match wins.
        prefix_filter as "telemetry.prefix_filter": Vec<String>, on reload;
        /// Includes the metrics that match no rule in `telemetry.prefix_filter`.
        filter_default as "telemetry.filter_default": bool = true, on reload;
        /// Prefix that replaces `consul` in metric names.
        metrics_prefix as "telemetry.metrics_prefix" | "telemetry.statsite_prefix" | "statsite_prefix": String = "consul".into();
    }
    "Cluster" {
        /// Name of the datacenter, which all agents of a cluster share.
        datacenter: String = "dc1".into(), "-datacenter=<name>";
        /// Runs a server, which stores the cluster's data, instead of a client agent.
        server: bool = false, "-server";
        /// Number of servers that must join before a new cluster elects a leader. One server with the number is enough,
        /// but different numbers are an error.
        bootstrap_expect: u32 = 0, "-bootstrap-expect=<number>";
        /// Creates a new cluster with only this server. Never set it on a second server.
        bootstrap: bool = false, "-bootstrap";
        /// Addresses or host names of agents to join, which are retried until one responds. An entry can also be
        /// `provider=NAME ...` for cloud auto-join, or `exec=COMMAND` for a command that prints addresses.
        retry_join: Vec<AddressTemplate>, "-retry-join=<address>";
        /// Time between attempts to join. If `retry_max` is 0, the delay starts at 1s and doubles up to this value. 0s
        /// means 1s.
        retry_interval: Duration = Duration::from_secs(30), "-retry-interval=<duration>";
        /// Number of failed attempts to join after which the agent exits. 0 means no limit.
        retry_max: Count = Count(0), "-retry-max=<number>";
        /// Addresses of agents to join at startup. The agent exits if none responds.
        start_join: Vec<AddressTemplate>, "-join=<address>";
        /// Rejoins the previous cluster at startup, even if the agent left it gracefully.
        rejoin_after_leave: bool = false, "-rejoin";
        /// Leaves the cluster on SIGTERM. Otherwise the other agents mark the stopped agent as failed.
        leave_on_terminate: bool, default "false on servers, true on client agents";
        /// Stops on SIGINT (Ctrl-C) without leaving the cluster.
        skip_leave_on_interrupt: bool, default "true on servers, false on client agents";
        /// How long the agent keeps serving requests after it has left the cluster.
        leave_drain_time as "performance.leave_drain_time": Duration = Duration::ZERO;
    }
    "Addresses" {
        /// IP address on which the agent listens for other agents. Connections to them also come from this address, if it
        /// can reach them.
        bind_addr: AddressTemplate, default "0.0.0.0; `::` with an IPv6 `advertise_addr`; 127.0.0.1 with `-dev`", "-bind=<address>";
        /// IP address that other agents use to reach this agent. A new agent refuses a public address, unless it
        /// enforces a gossip key or TLS, or has `serf_lan_allowed_cidrs`.
        advertise_addr: AddressTemplate, default "`bind_addr`. If that is 0.0.0.0: the agent's previous address, or \
            else a private address, preferably on the default route", "-advertise=<address>";
        /// Space-separated IP addresses for HTTP, HTTPS and DNS, or `unix:///path` for a Unix socket. `0.0.0.0` serves
        /// only IPv4, and `0.0.0.0 ::` also IPv6. An empty string opens nothing.
        client_addr: AddressTemplate = "127.0.0.1".into(), "-client=<address>";
        /// Addresses for HTTP.
        http_addr as "addresses.http": AddressTemplate, default "`client_addr`";
        /// Addresses for HTTPS.
        https_addr as "addresses.https": AddressTemplate, default "`client_addr`";
        /// IP addresses for DNS.
        dns_addr as "addresses.dns": AddressTemplate, default "`client_addr`";
        /// IP address for gossip.
        serf_lan_bind as "serf_lan" | "serf_lan_bind": AddressTemplate, default "`bind_addr`", "-serf-lan-bind=<address>";
        /// IP address and port of this server's `ports.server` behind NAT.
        advertise_rpc as "advertise_addrs.rpc": String, default "`advertise_addr` and `ports.server`";
        /// IP address and port of this agent's `ports.serf_lan` behind NAT.
        advertise_serf_lan as "advertise_addrs.serf_lan": String, default "`advertise_addr` and `ports.serf_lan`";
    }
    "Ports" {
        /// Port for the HTTP API. -1 disables it, as does [0 in a file](#port-numbers).
        http_port as "ports.http": Port = Port::Number(8500), in ..=Port::MAX, "-http-port=<port>";
        /// Port for HTTPS, which requires `cert_file` and `key_file`. -1 disables it.
        https_port as "ports.https": Port = Port::Number(-1), in ..=Port::MAX, "-https-port=<port>";
        /// Port for DNS. -1 disables it.
        dns_port as "ports.dns": Port = Port::Number(8600), in ..=Port::MAX, "-dns-port=<port>";
        /// TCP port on which a server accepts requests from other agents.
        server_port as "ports.server": i32 = 8300, in 0..=65535, "-server-port=<port>";
        /// Port for gossip within the datacenter (TCP and UDP).
        serf_lan_port as "ports.serf_lan": i32 = 8301, in 0..=65535, "-serf-lan-port=<port>";
        /// Port for gossip between datacenters (TCP and UDP), on servers. -1 disables it.
        serf_wan_port as "ports.serf_wan": Port = Port::Number(8302), in ..=Port::MAX, "-serf-wan-port=<port>";
    }
    "HTTP" {
        /// Serves the web UI at `/ui/`.
        ui as "ui_config.enabled" | "ui": bool, default "false, or true with `-dev`", "-ui";
        /// Additional path of the web UI, such as `/consul/ui/` behind a reverse proxy. The API stays at `/v1/`.
        ui_content_path as "ui_config.content_path" | "ui_content_path": String, default "`/ui/`", "-ui-content-path=<path>";
        /// Host names that browsers may use, besides `localhost` and the agent's own names. Other names are rejected to
        /// prevent DNS rebinding, except from an HTTPS proxy.
        http_allowed_hosts: Vec<String>;
        /// [Path prefixes](#blocked-endpoints) that get status 403, such as `/v1/acl`.
        block_endpoints as "http_config.block_endpoints": Vec<String>;
        /// Networks from which the HTTP API accepts writes, in CIDR notation.
        allow_write_http_from as "http_config.allow_write_http_from": Vec<String>, default "all addresses", "-allow-write-http-from=<network>";
        /// Headers that the API adds to each response.
        http_api_response_headers | "http_config.response_headers": BTreeMap<String, String>;
        /// Maximum number of [HTTP connections](limits.md#connections) from one IP address.
        http_max_conns_per_client as "limits.http_max_conns_per_client": Count, default "75% of the total", on reload;
        /// Owner of the API's Unix sockets, by name or ID.
        socket_user as "unix_sockets.user": String, default "the agent's user";
        /// Group of the API's Unix sockets, by name or ID.
        socket_group as "unix_sockets.group": String, default "the agent's group";
        /// Octal permissions of the API's Unix sockets, such as `"0660"`.
        socket_mode as "unix_sockets.mode": String, default "set by the umask";
    }
    "Request limits" {
        /// Maximum [size](limits.md#sizes) of a key's value in bytes, up to 4 MiB.
        kv_max_value_size as "limits.kv_max_value_size": usize, default "524288 (512 KiB)";
        /// Maximum [size](limits.md#sizes) of a transaction in bytes, up to 8 MiB.
        txn_max_req_len as "limits.txn_max_req_len": usize, default "4194304 (4 MiB)";
        /// [Quota](limits.md#stored-data) for the stored data in bytes. 0 disables the quota. The leader's setting
        /// applies, so set it on all servers.
        storage_quota_bytes as "limits.storage_quota_bytes": usize, default "depends on the memory", on reload;
        /// Average number of requests per second that a client agent forwards to the servers.
        rpc_rate as "limits.rpc_rate": Decimal, default "no limit", on reload;
        /// Size of a burst under `limits.rpc_rate`. 0 selects the default.
        rpc_max_burst as "limits.rpc_max_burst": Count = Count(1000), on reload;
        /// Treatment of requests above `read_rate` or `write_rate`: `enforcing` rejects them, `permissive` only counts
        /// them, and `disabled` does neither.
        request_limits_mode as "limits.request_limits.mode": String = "disabled".into(), on reload;
        /// Average number of reads per second that a server accepts. A burst may contain ten times as many.
        read_rate as "limits.request_limits.read_rate": Decimal, default "no limit", on reload;
        /// Average number of writes per second that a server accepts. A burst may contain ten times as many.
        write_rate as "limits.request_limits.write_rate": Decimal, default "no limit", on reload;
    }
    "DNS" {
        /// DNS domain that the agent serves, as in `web.node.consul`.
        domain: String = "consul".into(), "-domain=<name>";
        /// Additional domain with the same records.
        alt_domain: String, "-alt-domain=<name>";
        /// Addresses or host names of upstream DNS servers for names outside the agent's domain, which are tried in
        /// order. Without any, the agent refuses such queries.
        recursors | "recursor": Vec<AddressTemplate>, "-recursor=<address>", on reload;
        /// Timeout for each server in `recursors`. 0s selects the default.
        dns_recursor_timeout as "dns_config.recursor_timeout": Duration = Duration::from_secs(2), on reload;
        /// Omits instances with a warning, as well as the critical ones.
        dns_only_passing as "dns_config.only_passing": bool = false, on reload;
        /// TTL of DNS records for nodes.
        dns_node_ttl as "dns_config.node_ttl": Duration = Duration::ZERO, on reload;
        /// TTL of DNS records by service name, such as `{"web": "10s", "db*": "5s", "*": "1s"}`.
        dns_service_ttl as "dns_config.service_ttl": BTreeMap<String, String>, default "0s for all services", on reload;
        /// Lets any server answer, not only the leader.
        dns_allow_stale as "dns_config.allow_stale": bool = true, on reload;
        /// Answers from the agent's cache, so that known names resolve while all servers are down. Implies
        /// `dns_config.allow_stale`.
        dns_use_cache as "dns_config.use_cache": bool = false, on reload;
        /// Age beyond which a cached result is fetched again. 0s means no limit.
        dns_cache_max_age as "dns_config.cache_max_age": Duration = Duration::ZERO, on reload;
        /// Staleness of a follower beyond which the query goes to the leader.
        dns_max_stale as "dns_config.max_stale": Duration = 87_600 * HOUR, on reload;
        /// Maximum number of addresses in a UDP response without EDNS. 0 selects the default.
        dns_udp_answer_limit as "dns_config.udp_answer_limit": usize = 3, on reload;
        /// Sets the TC flag on a UDP response that omits instances, so that the client retries over TCP.
        dns_enable_truncate as "dns_config.enable_truncate": bool = false, on reload;
        /// Disables name compression in responses.
        dns_disable_compression as "dns_config.disable_compression": bool = false, on reload;
        /// Seconds for which a resolver may cache that a name or record does not exist.
        dns_soa_min_ttl as "dns_config.soa.min_ttl": u32 = 0, on reload;
        /// Refresh interval in the SOA record, in seconds.
        dns_soa_refresh as "dns_config.soa.refresh": u32 = 3600, on reload;
        /// Retry interval in the SOA record, in seconds.
        dns_soa_retry as "dns_config.soa.retry": u32 = 600, on reload;
        /// Expiry time in the SOA record, in seconds.
        dns_soa_expire as "dns_config.soa.expire": u32 = 86_400, on reload;
    }
    "Services, checks and sessions" {
        /// Services that run on this node, with their health checks.
        services | "service": Vec<ServiceDefinition>, on reload;
        /// Health checks for the node itself, or for services that are registered through the HTTP API.
        checks | "check": Vec<CheckDefinition>, on reload;
        /// [Watches](#watches), which invoke a handler whenever data changes.
        watches: Vec<watch::Definition>, on reload;
        /// Allows checks that run a command, both in configuration files and through the HTTP API. If false, only
        /// `enable_local_script_checks` can allow them. Without either setting, files may define them.
        enable_script_checks: bool, default "not set", "-enable-script-checks", on reload;
        /// Allows checks that run a command in configuration files only. If false, only `enable_script_checks` can
        /// allow them.
        enable_local_script_checks: bool, default "not set", "-enable-local-script-checks", on reload;
        /// Timeout of HTTP, TCP, gRPC and HTTP/2 checks that specify none.
        check_default_timeout: Duration, default "10s", on reload;
        /// Number of bytes that the agent keeps of a check's output, from 1 to 32768.
        check_output_max_size: OutputSize, default "4096", "-check_output_max_size=<bytes>", on reload;
        /// Keeps the output of checks out of the catalog, the API and the log.
        discard_check_output: bool = false, on reload;
        /// Makes checks present the certificate that the agent uses towards other agents, and trust its CAs besides
        /// those of the system. Anyone who may register a check can then send requests with that certificate.
        enable_agent_tls_for_checks: bool = false, on reload;
        /// Delay before a check's new output reaches the servers, if its status has not changed.
        check_update_interval: Duration = Duration::from_mins(5);
        /// Interval at which the agent applies `deregister_critical_service_after`.
        check_reap_interval: Duration = Duration::from_secs(15), in ABOVE_ZERO;
        /// Prevents `lictor exec` from running commands on this node.
        disable_remote_exec: bool, default "true", on reload;
        /// [Named commands](#named-commands) for `lictor exec -name=NAME`.
        exec_commands as "exec.commands": BTreeMap<String, NamedCommand>, on reload;
        /// Restricts `lictor exec` on this node to `exec.commands`.
        exec_only_named_commands as "exec.only_named_commands": bool = false, on reload;
        /// Shortest TTL of a session. 0s selects the default.
        session_ttl_min: Duration = Duration::from_secs(10), in ..=24 * HOUR;
    }
    "Access control" {
        /// The older form of `acl.enabled` with `primary_datacenter`.
        acl_datacenter: String;
        /// Enables access control. Without it, every request is allowed.
        acl_enabled as "acl.enabled": bool, default "true if `acl_datacenter` is set, otherwise false";
        /// Datacenter whose servers store the ACL tokens.
        primary_datacenter: String, default "`datacenter`";
        /// Policy for requests that match none of the token's rules: `allow` or `deny`.
        acl_default_policy | "acl.default_policy": String = "allow".into();
        /// Policy while no server can look up a token: `allow`, `deny`, or `extend-cache`, which keeps using expired
        /// cached permissions.
        acl_down_policy | "acl.down_policy": String = "extend-cache".into();
        /// Secret of the initial management token, which the leader creates. Choose a long secret, and put it only in
        /// the servers' configuration.
        acl_master_token | "acl.tokens.master" | "acl.tokens.initial_management": String;
        /// Makes a server of the primary datacenter refuse to start without `acl_master_token`. That token disables
        /// `lictor acl bootstrap`.
        acl_disable_bootstrap as "acl.msp_disable_bootstrap": bool = false;
        /// Token for requests that include none.
        acl_token | "acl.tokens.default": String, default "the anonymous token", on reload;
        /// Token for the agent's own operations, such as registering its node.
        acl_agent_token | "acl.tokens.agent": String, default "`acl_token`", on reload;
        /// Token that controls only this agent, even when no server is reachable.
        acl_agent_master_token | "acl.tokens.agent_master" | "acl.tokens.agent_recovery": String, on reload;
        /// Token with `acl:write`, with which a secondary datacenter replicates ACL tokens.
        acl_replication_token | "acl.tokens.replication": String, on reload;
        /// Lets replication delete the global tokens, policies and roles that this datacenter created while it was its
        /// own primary.
        acl_replace_own_tokens as "acl.replace_own_tokens": bool = false, on reload;
        /// Token for DNS queries.
        acl_dns_token as "acl.tokens.dns": String, default "`acl_token`", on reload;
        /// Token for the services and checks in configuration files that have no `token`.
        acl_config_file_token as "acl.tokens.config_file_service_registration": String, default "`acl_token`", on reload;
        /// How long an agent caches a token's permissions. The shortest of this, `acl.policy_ttl` and `acl.role_ttl`
        /// applies.
        acl_ttl | "acl.token_ttl": Duration, default "30s";
        /// See `acl_ttl`.
        acl_policy_ttl as "acl.policy_ttl": Duration, default "30s";
        /// See `acl_ttl`.
        acl_role_ttl as "acl.role_ttl": Duration, default "30s";
        /// Saves the tokens of `lictor acl set-agent-token` in the data directory. Saved tokens override the
        /// configuration.
        acl_enable_token_persistence as "acl.enable_token_persistence": bool = false;
        /// Extends access control to nodes, agents and sessions. If false, those operations need no token.
        acl_enforce_version_8: bool, default "true";
        /// Requires the `key:list` permission, instead of `key:read`, to list the keys under a prefix.
        acl_enable_key_list_policy | "acl.enable_key_list_policy": bool = false;
    }
    "Certificates (TLS)" {
        /// Certificate of the CA that signed the agents' certificates.
        ca_file | "tls.defaults.ca_file": String, on reload;
        /// Directory or file with the certificates of [trusted CAs](#trusted-cas).
        ca_path | "tls.defaults.ca_path": String, on reload;
        /// This agent's certificate, followed by any intermediate certificates.
        cert_file | "tls.defaults.cert_file": String, on reload;
        /// Private key for `cert_file`, without a passphrase.
        key_file | "tls.defaults.key_file": String, on reload;
        /// Minimum accepted TLS version: `tls12` or `tls13`.
        tls_min_version | "tls.defaults.tls_min_version": String = "tls12".into(), on reload;
        /// Requires a certificate from other agents and HTTPS clients.
        verify_incoming | "tls.defaults.verify_incoming": bool = false, on reload;
        /// Requires a certificate from other agents.
        verify_incoming_rpc: bool = false, on reload;
        /// Requires a certificate from HTTPS clients.
        verify_incoming_https: bool = false, on reload;
        /// Uses TLS for outgoing connections to other agents, and verifies their certificates.
        verify_outgoing | "tls.defaults.verify_outgoing" | "tls.internal_rpc.verify_outgoing": bool = false, on reload;
        /// Requires a server's certificate to be valid for `server.<datacenter>.<domain>`. `true` implies
        /// `verify_outgoing`. If you omit it, agents verify the name once [all servers of the datacenter have
        /// it](../guide/security.md#tls-between-agents).
        verify_server_hostname | "tls.defaults.verify_server_hostname" | "tls.internal_rpc.verify_server_hostname": bool, default "automatic", on reload;
        /// Comma-separated [cipher suites](#cipher-suites) to allow.
        tls_cipher_suites | "tls.defaults.tls_cipher_suites": String, default "all supported suites", on reload;
        /// Makes a server issue certificates to client agents, but only while `verify_server_hostname` is in effect.
        auto_encrypt_allow_tls as "auto_encrypt.allow_tls": bool = false;
        /// Lifetime of the certificates that a server issues.
        auto_encrypt_cert_ttl as "auto_encrypt.cert_ttl": Duration = Duration::from_hours(72), in CERTIFICATE_LIFETIMES;
        /// Makes a client agent get its certificate from the servers. Requires `ca_file` or `ca_path`, and implies
        /// `verify_server_hostname`. `cert_file` takes precedence.
        auto_encrypt_tls as "auto_encrypt.tls": bool = false;
        /// Additional DNS names in a client agent's certificate, besides `localhost` and
        /// `client.<datacenter>.<domain>`. Wildcards and server names are refused.
        auto_encrypt_dns_san as "auto_encrypt.dns_san": Vec<String>;
        /// Additional IP addresses in a client agent's certificate, besides 127.0.0.1 and ::1.
        auto_encrypt_ip_san as "auto_encrypt.ip_san": Vec<AddressTemplate>;
        /// Takes the [agent's credentials](#enrolled-agents) from the identity in the data directory, and renews them.
        enrollment_enabled as "enrollment.enabled": bool, default "true if the data directory has an identity, or \
                                                                  with `LICTOR_JOIN_TOKEN`";
    }
    "Certificates for HTTPS only" {
        /// CA of HTTPS clients.
        https_ca_file as "tls.https.ca_file": String, default "`ca_file`", on reload;
        /// Directory with their CAs.
        https_ca_path as "tls.https.ca_path": String, default "`ca_path`", on reload;
        /// Certificate for HTTPS.
        https_cert_file as "tls.https.cert_file": String, default "`cert_file`", on reload;
        /// Its private key.
        https_key_file as "tls.https.key_file": String, default "`key_file`", on reload;
        /// Minimum TLS version.
        https_min_version as "tls.https.tls_min_version": String, default "`tls_min_version`", on reload;
        /// Allowed cipher suites.
        https_cipher_suites as "tls.https.tls_cipher_suites": String, default "`tls_cipher_suites`", on reload;
        /// Requires a certificate from HTTPS clients. An explicit false overrides `verify_incoming`.
        https_verify_incoming as "tls.https.verify_incoming": bool, default "`verify_incoming_https`", on reload;
    }
    "Certificates for connections between agents only" {
        /// CA of other agents.
        rpc_ca_file as "tls.internal_rpc.ca_file": String, default "`ca_file`", on reload;
        /// Directory with their CAs.
        rpc_ca_path as "tls.internal_rpc.ca_path": String, default "`ca_path`", on reload;
        /// Certificate towards other agents.
        rpc_cert_file as "tls.internal_rpc.cert_file": String, default "`cert_file`", on reload;
        /// Its private key.
        rpc_key_file as "tls.internal_rpc.key_file": String, default "`key_file`", on reload;
        /// Minimum TLS version.
        rpc_min_version as "tls.internal_rpc.tls_min_version": String, default "`tls_min_version`", on reload;
        /// Allowed cipher suites.
        rpc_cipher_suites as "tls.internal_rpc.tls_cipher_suites": String, default "`tls_cipher_suites`", on reload;
        /// Requires a certificate from other agents. An explicit false overrides `verify_incoming`.
        rpc_verify_incoming as "tls.internal_rpc.verify_incoming": bool, default "`verify_incoming_rpc`", on reload;
    }
    "Gossip" {
        /// Key from `lictor keygen` that encrypts messages between agents. All agents need the same key. Keys installed
        /// with `lictor keyring` override it.
        encrypt: String, "-encrypt=<key>";
        /// Drops unencrypted gossip. Set it to false only while you migrate to encryption.
        encrypt_verify_incoming: bool = true;
        /// Encrypts outgoing gossip. Set it to false only while you migrate to encryption.
        encrypt_verify_outgoing: bool = true;
        /// Networks of this datacenter's agents, in CIDR notation. The gossip port and the server port ignore other
        /// addresses. Set the same list on all agents.
        serf_lan_allowed_cidrs: Vec<String>, default "private networks; all addresses once a gossip key or TLS is \
            enforced", "-serf-lan-allowed-cidrs=<network>";
        /// Time after which a failed agent is removed from the member list. 0s selects the default, and less than
        /// 8h causes a warning.
        reconnect_timeout: Duration = 72 * HOUR;
        /// Shorter `reconnect_timeout` for this client agent. On a server, it only causes a warning.
        advertise_reconnect_timeout: Duration;
        /// Interval at which the agent probes another member.
        lan_probe_interval as "gossip_lan.probe_interval": Duration = Duration::from_secs(1), in ABOVE_ZERO;
        /// Timeout of a probe, which is capped at the interval.
        lan_probe_timeout as "gossip_lan.probe_timeout": Duration = Duration::from_millis(500), in ABOVE_ZERO;
        /// Multiplier for the time until a suspect member is marked as failed. Values below 3 cause many more false
        /// alarms, because the agent does not wait for other members to confirm a suspicion.
        lan_suspicion_mult as "gossip_lan.suspicion_mult": u32 = 4, in 1..;
        /// Interval between rounds of gossip.
        lan_gossip_interval as "gossip_lan.gossip_interval": Duration = Duration::from_millis(200), in ABOVE_ZERO;
        /// Number of recipients in each round.
        lan_gossip_nodes as "gossip_lan.gossip_nodes": u16 = 3, in 1..;
        /// Each update is sent `retransmit_mult * ceil(log10(members + 1))` times.
        lan_retransmit_mult as "gossip_lan.retransmit_mult": u32 = 4, in 1..;
        /// Stops publishing this node's network coordinate, so that `?near=` lists the node last.
        disable_coordinates: bool = false;
    }
    "Remote datacenters" {
        /// Addresses of servers in remote datacenters to join, which are retried until one responds. An entry can also
        /// be `provider=NAME ...` or `exec=COMMAND`.
        retry_join_wan: Vec<AddressTemplate>, "-retry-join-wan=<address>";
        /// Time between attempts to join a remote datacenter. 0s means 1s.
        retry_interval_wan: Duration = Duration::from_secs(30), "-retry-interval-wan=<duration>";
        /// Number of failed attempts to join a remote datacenter after which the server exits. 0 means no limit.
        retry_max_wan: Count = Count(0), "-retry-max-wan=<number>";
        /// Addresses of remote servers to join at startup. The server exits if none responds.
        start_join_wan: Vec<AddressTemplate>, "-join-wan=<address>";
        /// IP address that remote datacenters use to reach this node.
        advertise_addr_wan: AddressTemplate, default "`advertise_addr`", "-advertise-wan=<address>";
        /// IP address and port of this server's `ports.serf_wan` behind NAT.
        advertise_serf_wan as "advertise_addrs.serf_wan": String, default "`advertise_addr_wan` and `ports.serf_wan`";
        /// IP address for gossip between datacenters.
        serf_wan_bind as "serf_wan" | "serf_wan_bind": AddressTemplate, default "`bind_addr`", "-serf-wan-bind=<address>";
        /// Same as `serf_lan_allowed_cidrs`, but for traffic between datacenters. Include this datacenter's servers.
        serf_wan_allowed_cidrs: Vec<String>, default "`serf_lan_allowed_cidrs`, or else private networks; all \
            addresses once a gossip key or TLS is enforced", "-serf-wan-allowed-cidrs=<network>";
        /// Shows the `advertise_addr_wan` of remote nodes in responses, instead of their LAN address.
        translate_wan_addrs: bool = false;
        /// ID of this datacenter, which the servers normally generate. After rebuilding a lost datacenter, set the old
        /// ID on the new servers, so that client agents and remote datacenters accept them. On a client agent, set the
        /// ID of another cluster to move the agent there. `lictor status` shows the ID.
        datacenter_id: String, "-datacenter-id=<uuid>";
        /// Like `reconnect_timeout`, for remote servers.
        reconnect_timeout_wan: Duration = 72 * HOUR;
        /// As in `gossip_lan`.
        wan_probe_interval as "gossip_wan.probe_interval": Duration = Duration::from_secs(5), in ABOVE_ZERO;
        /// As in `gossip_lan`.
        wan_probe_timeout as "gossip_wan.probe_timeout": Duration = Duration::from_secs(3), in ABOVE_ZERO;
        /// As in `gossip_lan`.
        wan_suspicion_mult as "gossip_wan.suspicion_mult": u32 = 6, in 1..;
        /// As in `gossip_lan`.
        wan_gossip_interval as "gossip_wan.gossip_interval": Duration = Duration::from_millis(500), in ABOVE_ZERO;
        /// As in `gossip_lan`.
        wan_gossip_nodes as "gossip_wan.gossip_nodes": u16 = 4, in 1..;
        /// As in `gossip_lan`.
        wan_retransmit_mult as "gossip_wan.retransmit_mult": u32 = 4, in 1..;
    }
    "Servers" {
        /// Multiplier for the time that servers wait for an unresponsive leader. Use a higher value for slow disks or
        /// networks.
        raft_multiplier as "performance.raft_multiplier": u32 = 5, default "5, or 1 with `-dev`", in 1..=10;
        /// Maximum number of [connections](limits.md#connections) from one IP address to each of `ports.server`,
        /// `ports.serf_lan` and `ports.serf_wan`.
        rpc_max_conns_per_client as "limits.rpc_max_conns_per_client": Count, default "75% of the total", on reload;
        /// Consul's protocol version, which has no effect. 0 selects the default.
        protocol: i64, default "2", in PROTOCOLS, "-protocol=<number>";
        /// Highest version of the protocol between agents that this agent allows, at least 14. To keep an upgrade
        /// reversible, limit one server in each datacenter to the old release's version.
        max_protocol: u16 = Protocol::NEWEST.0, default "the newest supported version", "-max-protocol=<number>";
    }
    "Initial autopilot settings" {
        /// Lets the leader remove failed servers. The settings in this table apply only to a new cluster. Later, use
        /// `lictor operator autopilot set-config`.
        cleanup_dead_servers as "autopilot.cleanup_dead_servers": bool = true;
        /// How long a healthy server may go without contact with the leader.
        last_contact_threshold as "autopilot.last_contact_threshold": Duration = Duration::from_millis(200);
        /// How many log entries a healthy server may lag behind.
        max_trailing_logs as "autopilot.max_trailing_logs": u32 = 250;
        /// How long a new server must be healthy before it becomes a voter.
        server_stabilization_time as "autopilot.server_stabilization_time": Duration = Duration::from_secs(10);
    }
}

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
        /// Name of this node. It must be unique in the cluster.
        node_name: String, default "the host name", "-node=<name>";
        /// ID of this node. It must be a UUID that is unique in the cluster.
        node_id: String, default "generated once and stored in the data directory", "-node-id=<uuid>";
        /// Metadata of this node, such as its rack. Queries can filter nodes by their metadata.
        node_meta: BTreeMap<String, String>, "-node-meta=<key:value>", on reload;
        /// Directory in which the agent stores its data. Required unless `-dev` is set.
        data_dir: String, "-data-dir=<path>";
        /// File to which the agent writes its process ID.
        pid_file: String, "-pid-file=<path>";
        /// Reloads the configuration automatically, within about two seconds of a change to a configuration file or
        /// certificate file.
        auto_reload_config: bool = false, "-auto-reload-config";
        /// Minimum level of logged messages: `TRACE`, `DEBUG`, `INFO`, `WARN` or `ERR` (case-insensitive).
        log_level: String = "INFO".into(), "-log-level=<level>", on reload;
        /// Writes each line of output as a JSON object, for log collectors.
        log_json: bool = false, "-log-json";
        /// File that receives a copy of the agent's output. If the path is a directory or ends in `/`, the file is
        /// named `lictor.log`.
        log_file: String, "-log-file=<path>";
        /// Size in bytes at which the log file is rotated. 0 means no limit.
        log_rotate_bytes: Count = Count(0), "-log-rotate-bytes=<number>";
        /// Age at which the log file is rotated. 0s selects the default.
        log_rotate_duration: Duration = 24 * HOUR, "-log-rotate-duration=<duration>";
        /// Number of rotated log files to keep. 0 keeps all of them, and -1 keeps none.
        log_rotate_max_files: i32 = 0, "-log-rotate-max-files=<number>";
        /// Also sends the log to the local syslog daemon.
        enable_syslog: bool = false, "-syslog";
        /// Facility of syslog messages, such as `DAEMON` or `LOCAL0` to `LOCAL7` (case-insensitive).
        syslog_facility: String = "LOCAL0".into();
        /// Unix datagram or stream socket of the syslog daemon.
        syslog_socket: String = "/dev/log".into();
    }
    "Audit log" {
        /// Records every write that this agent receives through the HTTP API or the web UI.
        audit_enabled as "audit.enabled": bool = false;
        /// Path, permissions and rotation of the [audit log file](#audit-sinks). An example is
        /// `{"main": {"path": "/var/log/audit.json"}}`, where `main` is a name of your choice. The default file is
        /// `audit.json` in the data directory.
        audit_sink as "audit.sink": BTreeMap<String, AuditSink>;
        /// Also records reads. Saving a snapshot and opening a stream at `/v1/changes` count as reads.
        audit_reads as "audit.reads": bool = false;
        /// Rejects write requests while the agent cannot append to its audit log. Session renewals and health check
        /// updates are still accepted.
        audit_refuse_writes as "audit.refuse_writes_on_failure": bool = false;
        /// Consul's setting for recording requests between agents. Lictor does not record these requests, and logs a
        /// warning if this setting is true.
        audit_rpc_enabled as "audit.rpc_enabled": bool = false;
    }
    "Scheduled snapshots" {
        /// Directory in which this server, while it is the leader, saves snapshots (backups) of the cluster's data. The
        /// directory must exist. Set this key on all servers, because any server can become the leader.
        backup_directory as "backup.directory": String;
        /// Time between two scheduled snapshots.
        backup_interval as "backup.interval": Duration = HOUR, in Duration::from_secs(1)..=8760 * HOUR;
        /// Number of scheduled snapshots to keep in the directory.
        backup_retain as "backup.retain": usize = 30, in 1..;
    }
    "Metrics" {
        /// Enables the Prometheus format of `/v1/agent/metrics` if greater than 0s. The exact value does not matter,
        /// because metrics never expire.
        prometheus_retention_time as "telemetry.prometheus_retention_time": Duration = Duration::ZERO;
        /// Host and port of a statsd server, which receives the metrics over UDP every 10 seconds.
        statsd_address as "telemetry.statsd_address" | "statsd_addr": String;
        /// Omits the host name from the names of gauge metrics in the JSON and statsd output. Prometheus metric names
        /// never include the host name.
        disable_hostname as "telemetry.disable_hostname": bool = false;
        /// Rules that include (`+`) or exclude (`-`) metrics by name prefix. For example, `["-consul.api"]` excludes
        /// `consul.api.http`. Write the prefixes with dots, even for Prometheus. If several rules match, the longest
        /// prefix wins.
        prefix_filter as "telemetry.prefix_filter": Vec<String>, on reload;
        /// Includes the metrics that match no rule in `telemetry.prefix_filter`.
        filter_default as "telemetry.filter_default": bool = true, on reload;
        /// Prefix that replaces `consul` in metric names.
        metrics_prefix as "telemetry.metrics_prefix" | "telemetry.statsite_prefix" | "statsite_prefix": String = "consul".into();
    }
    "Cluster" {
        /// Name of the datacenter. It must be the same on all agents of a cluster.
        datacenter: String = "dc1".into(), "-datacenter=<name>";
        /// Runs this agent as a server, which stores the cluster's data. Otherwise it runs as a client agent, which
        /// forwards requests to the servers.
        server: bool = false, "-server";
        /// Number of servers in a new cluster. No leader is elected until this many servers have joined. One server with
        /// the number is enough, but different numbers are an error.
        bootstrap_expect: u32 = 0, "-bootstrap-expect=<number>";
        /// Creates a new cluster with this server as its only server. Never set this on more than one server of a
        /// cluster.
        bootstrap: bool = false, "-bootstrap";
        /// IP addresses or host names of existing agents through which this agent joins the cluster. One address is
        /// enough. This agent retries until one of the listed agents responds. An entry can also be
        /// `provider=NAME ...` for cloud auto-join, or `exec=COMMAND` for a command that prints addresses.
        retry_join: Vec<AddressTemplate>, "-retry-join=<address>";
        /// Time between attempts to join through `retry_join`. If `retry_max` is 0, the first retries come sooner: the
        /// delay starts at 1s and doubles up to this value. 0s means 1s.
        retry_interval: Duration = Duration::from_secs(30), "-retry-interval=<duration>";
        /// Maximum number of attempts to join. The agent exits if they all fail. 0 means no limit.
        retry_max: Count = Count(0), "-retry-max=<number>";
        /// Addresses of existing agents through which this agent joins the cluster at startup. This agent does not
        /// retry, and exits if none of the listed agents responds.
        start_join: Vec<AddressTemplate>, "-join=<address>";
        /// Rejoins the previous cluster at startup, even if the agent left it gracefully.
        rejoin_after_leave: bool = false, "-rejoin";
        /// Leaves the cluster gracefully on SIGTERM, by announcing the departure to the other agents. If an agent stops
        /// without leaving, the other agents mark it as failed.
        leave_on_terminate: bool, default "false on servers, true on client agents";
        /// On SIGINT (Ctrl-C), stops the agent without first leaving the cluster.
        skip_leave_on_interrupt: bool, default "true on servers, false on client agents";
        /// How long the agent keeps serving requests after it has left the cluster.
        leave_drain_time as "performance.leave_drain_time": Duration = Duration::ZERO;
    }
    "Addresses" {
        /// IP address on which the agent listens for other agents. Connections to them also come from this address, if it
        /// can reach them.
        bind_addr: AddressTemplate, default "0.0.0.0; `::` with an IPv6 `advertise_addr`; 127.0.0.1 with `-dev`", "-bind=<address>";
        /// IP address that other agents use to reach this agent. Set it if other agents cannot use `bind_addr`, for
        /// example because of NAT. A new agent refuses a public address, unless it enforces a gossip key or TLS, or has
        /// `serf_lan_allowed_cidrs`.
        advertise_addr: AddressTemplate, default "`bind_addr`. If that is 0.0.0.0: the agent's previous address, or \
            else a private address, preferably on the default route", "-advertise=<address>";
        /// Space-separated IP addresses on which the agent serves HTTP, HTTPS and DNS. Use `unix:///path` for a Unix
        /// socket. `0.0.0.0` serves only IPv4, and `0.0.0.0 ::` also IPv6. An empty string opens nothing.
        client_addr: AddressTemplate = "127.0.0.1".into(), "-client=<address>";
        /// Addresses on which the agent serves HTTP. Overrides `client_addr`.
        http_addr as "addresses.http": AddressTemplate, default "`client_addr`";
        /// Addresses on which the agent serves HTTPS. Overrides `client_addr`.
        https_addr as "addresses.https": AddressTemplate, default "`client_addr`";
        /// IP addresses on which the agent serves DNS. Overrides `client_addr`.
        dns_addr as "addresses.dns": AddressTemplate, default "`client_addr`";
        /// IP address on which the agent listens for gossip.
        serf_lan_bind as "serf_lan" | "serf_lan_bind": AddressTemplate, default "`bind_addr`", "-serf-lan-bind=<address>";
        /// IP address and port that other agents use to reach this server's `ports.server`. Set it if the server is
        /// behind NAT.
        advertise_rpc as "advertise_addrs.rpc": String, default "`advertise_addr` and `ports.server`";
        /// IP address and port that other agents use to reach this agent's `ports.serf_lan`. Set it if the agent is
        /// behind NAT.
        advertise_serf_lan as "advertise_addrs.serf_lan": String, default "`advertise_addr` and `ports.serf_lan`";
    }
    "Ports" {
        /// Port for the HTTP API. -1 disables it, as does [0 in a file](#port-numbers).
        http_port as "ports.http": Port = Port::Number(8500), in ..=Port::MAX, "-http-port=<port>";
        /// Port for the HTTP API over TLS. -1 disables it. HTTPS requires `cert_file` and `key_file`.
        https_port as "ports.https": Port = Port::Number(-1), in ..=Port::MAX, "-https-port=<port>";
        /// Port for DNS. -1 disables it.
        dns_port as "ports.dns": Port = Port::Number(8600), in ..=Port::MAX, "-dns-port=<port>";
        /// TCP port on which a server accepts requests from other agents.
        server_port as "ports.server": i32 = 8300, in 0..=65535, "-server-port=<port>";
        /// Port for gossip within the datacenter (TCP and UDP).
        serf_lan_port as "ports.serf_lan": i32 = 8301, in 0..=65535, "-serf-lan-port=<port>";
        /// Port on which a server listens for gossip between datacenters (TCP and UDP). -1 disables it. Without this
        /// port, the server cannot join remote datacenters.
        serf_wan_port as "ports.serf_wan": Port = Port::Number(8302), in ..=Port::MAX, "-serf-wan-port=<port>";
    }
    "HTTP" {
        /// Serves the web UI at `/ui/`.
        ui as "ui_config.enabled" | "ui": bool, default "false, or true with `-dev`", "-ui";
        /// Additional path at which the agent serves the web UI, such as `/consul/ui/`, for use behind a reverse proxy.
        /// `/ui/` keeps working, and the API stays at `/v1/`.
        ui_content_path as "ui_config.content_path" | "ui_content_path": String, default "`/ui/`", "-ui-content-path=<path>";
        /// Host names that web browsers may use to reach the API, besides `localhost` and the agent's own names. The
        /// agent rejects browser requests for other host names, except from an HTTPS proxy, to prevent DNS rebinding.
        http_allowed_hosts: Vec<String>;
        /// Path prefixes to block, such as `/v1/acl`. Every request for a blocked path gets status 403.
        block_endpoints as "http_config.block_endpoints": Vec<String>;
        /// Networks from which the HTTP API accepts writes, in CIDR notation. Requests from other addresses may only
        /// read.
        allow_write_http_from as "http_config.allow_write_http_from": Vec<String>, default "all addresses", "-allow-write-http-from=<network>";
        /// Headers that the API adds to each response.
        http_api_response_headers | "http_config.response_headers": BTreeMap<String, String>;
        /// Maximum number of open connections to the HTTP API from a single IP address. The API also has a [total
        /// connection limit](limits.md#connections), which the agent derives from its limit on open files.
        http_max_conns_per_client as "limits.http_max_conns_per_client": Count, default "75% of the API's total \
            connection limit", on reload;
        /// Name or ID of the user that owns the Unix sockets on which the agent serves the API.
        socket_user as "unix_sockets.user": String, default "the agent's user";
        /// Name or ID of the group that owns the Unix sockets on which the agent serves the API.
        socket_group as "unix_sockets.group": String, default "the agent's group";
        /// Permissions of the Unix sockets, in octal. For example, `"0660"` gives the group access.
        socket_mode as "unix_sockets.mode": String, default "set by the umask";
    }
    "Request limits" {
        /// Maximum size of a value in the key-value store, in bytes. The highest supported setting is 4194304 (4 MiB).
        /// Set it on the servers and on every client agent that forwards large values.
        kv_max_value_size as "limits.kv_max_value_size": usize, default "524288 (512 KiB)";
        /// Maximum size of a transaction's request body in bytes. The highest supported setting is 8388608 (8 MiB). The
        /// [size limits of a transaction](limits.md#sizes) also depend on `limits.kv_max_value_size`.
        txn_max_req_len as "limits.txn_max_req_len": usize, default "4194304 (4 MiB)";
        /// [Quota](limits.md#stored-data) for the stored data in bytes. 0 disables the quota. The leader's setting
        /// applies, so set it on all servers.
        storage_quota_bytes as "limits.storage_quota_bytes": usize, default "depends on the memory", on reload;
        /// Average number of requests per second that a client agent may send to the servers on behalf of the
        /// applications that call it.
        rpc_rate as "limits.rpc_rate": Decimal, default "no limit", on reload;
        /// Number of requests that a client agent may send in one burst before `limits.rpc_rate` throttles it. 0
        /// selects the default.
        rpc_max_burst as "limits.rpc_max_burst": Count = Count(1000), on reload;
        /// How a server handles requests that exceed `read_rate` or `write_rate`: `enforcing` rejects them,
        /// `permissive` serves them but counts them in a metric, and `disabled` ignores the limits.
        request_limits_mode as "limits.request_limits.mode": String = "disabled".into(), on reload;
        /// Average number of reads per second that a server accepts. A burst may contain ten times as many.
        read_rate as "limits.request_limits.read_rate": Decimal, default "no limit", on reload;
        /// Average number of writes per second that a server accepts. A burst may contain ten times as many.
        write_rate as "limits.request_limits.write_rate": Decimal, default "no limit", on reload;
    }
    "DNS" {
        /// DNS domain that the agent serves. With the default, the node `web` has the name `web.node.consul`.
        domain: String = "consul".into(), "-domain=<name>";
        /// Additional domain under which the agent serves the same records.
        alt_domain: String, "-alt-domain=<name>";
        /// Addresses or host names of upstream DNS servers. The agent forwards queries for names outside its domain to
        /// these servers, in order. Without upstream servers, the agent refuses such queries.
        recursors | "recursor": Vec<AddressTemplate>, "-recursor=<address>", on reload;
        /// How long the agent waits for a response from each upstream DNS server in `recursors`. 0s selects the
        /// default.
        dns_recursor_timeout as "dns_config.recursor_timeout": Duration = Duration::from_secs(2), on reload;
        /// Omits service instances from DNS answers if they have a check in the warning state. Instances with a
        /// critical check are always omitted.
        dns_only_passing as "dns_config.only_passing": bool = false, on reload;
        /// TTL of DNS records for nodes.
        dns_node_ttl as "dns_config.node_ttl": Duration = Duration::ZERO, on reload;
        /// TTL of DNS records for services, by service name, such as `{"web": "10s", "db*": "5s", "*": "1s"}`. A
        /// trailing `*` matches any suffix.
        dns_service_ttl as "dns_config.service_ttl": BTreeMap<String, String>, default "0s for all services", on reload;
        /// Allows the data for DNS answers to come from any server, not only from the leader. Answers may then be
        /// slightly stale.
        dns_allow_stale as "dns_config.allow_stale": bool = true, on reload;
        /// Answers DNS queries for services, nodes and prepared queries from the agent's cache, so that known names
        /// resolve while all servers are down. Implies `dns_config.allow_stale`.
        dns_use_cache as "dns_config.use_cache": bool = false, on reload;
        /// Age beyond which the agent asks the servers again before it uses a cached DNS result. Zero means no limit.
        dns_cache_max_age as "dns_config.cache_max_age": Duration = Duration::ZERO, on reload;
        /// Maximum staleness of an answer from a follower. If the follower's data is older, the query goes to the
        /// leader.
        dns_max_stale as "dns_config.max_stale": Duration = 87_600 * HOUR, on reload;
        /// Maximum number of addresses in a UDP response to a client that does not use EDNS. 0 selects the default.
        dns_udp_answer_limit as "dns_config.udp_answer_limit": usize = 3, on reload;
        /// Sets the TC (truncated) flag on a UDP response that omits some service instances, so that the DNS client
        /// retries over TCP.
        dns_enable_truncate as "dns_config.enable_truncate": bool = false, on reload;
        /// Disables name compression in responses, for clients that do not support it.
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
        /// Watches that the agent runs. A watch invokes a handler, such as a command, whenever a key, a service or
        /// another object changes.
        watches: Vec<watch::Definition>, on reload;
        /// If true, script checks (checks that run a command) are allowed in configuration files and through the HTTP
        /// API. If false, they are disabled, unless `enable_local_script_checks` is true. If you omit both settings,
        /// they are allowed only in configuration files. See "Who may run commands" in the guide to services and
        /// checks.
        enable_script_checks: bool, default "not set", "-enable-script-checks", on reload;
        /// If true, script checks are allowed in configuration files, but not through the HTTP API. If false, all
        /// script checks are disabled. This setting is ignored if `enable_script_checks` is true.
        enable_local_script_checks: bool, default "not set", "-enable-local-script-checks", on reload;
        /// Timeout of HTTP, TCP, gRPC and HTTP/2 checks that specify none. UDP checks wait for their interval, up to
        /// 10s, and scripts for 30s.
        check_default_timeout: Duration, default "10s", on reload;
        /// Number of bytes that the agent keeps of a check's output, from 1 to 32768. A check's `output_max_size` can
        /// only lower it.
        check_output_max_size: OutputSize, default "4096", "-check_output_max_size=<bytes>", on reload;
        /// Discards the output of all checks, so that it reaches neither the catalog nor the API nor the log.
        discard_check_output: bool = false, on reload;
        /// Makes checks present the certificate that the agent uses towards other agents, and trust its CAs besides
        /// those of the system. Anyone who may register a check can then send requests with that certificate.
        enable_agent_tls_for_checks: bool = false, on reload;
        /// Delay before the agent sends a check's new output to the servers. The delay applies only if the check's
        /// status has not changed.
        check_update_interval: Duration = Duration::from_mins(5);
        /// Interval at which the agent looks for services to deregister. A service is deregistered if one of its checks
        /// has been critical for longer than that check's `deregister_critical_service_after`.
        check_reap_interval: Duration = Duration::from_secs(15), in ABOVE_ZERO;
        /// Prevents `lictor exec` from running commands on this node.
        disable_remote_exec: bool, default "true", on reload;
        /// Predefined commands that `lictor exec -name=NAME` can run on this node. Each command has a `name` and `args`
        /// (the program and its arguments). It may also have `params` (values that the caller supplies) and a
        /// `timeout`.
        exec_commands as "exec.commands": BTreeMap<String, NamedCommand>, on reload;
        /// Allows `lictor exec` to run only the commands in `exec.commands` on this node, and no other commands or
        /// scripts.
        exec_only_named_commands as "exec.only_named_commands": bool = false, on reload;
        /// Shortest time to live (TTL) that a session may have. 0s selects the default.
        session_ttl_min: Duration = Duration::from_secs(10), in ..=24 * HOUR;
    }
    "Access control" {
        /// Datacenter whose servers store the ACL tokens. Setting it also enables access control. This is the older
        /// alternative to `acl.enabled` with `primary_datacenter`, which must not name another datacenter.
        acl_datacenter: String;
        /// Enables access control. Without access control, every request is allowed. An agent therefore refuses to
        /// start with a `deny` policy, a management token or `acl_enforce_version_8`, unless `acl.enabled` or
        /// `acl_datacenter` is set. With an explicit false, those settings may stay in the files.
        acl_enabled as "acl.enabled": bool, default "true if `acl_datacenter` is set, otherwise false";
        /// Datacenter whose servers store the ACL tokens when `acl.enabled` is true.
        primary_datacenter: String, default "`datacenter`";
        /// Policy for requests that match none of the token's rules: `allow` or `deny`.
        acl_default_policy | "acl.default_policy": String = "allow".into();
        /// How the agent treats a request while no server is available to look up the request's token: `allow`, `deny`
        /// or `extend-cache`. With `extend-cache`, the agent keeps using cached permissions after they expire.
        acl_down_policy | "acl.down_policy": String = "extend-cache".into();
        /// Secret of the initial management token, which has all permissions. The leader creates the token. Choose a
        /// long secret, and put it only in the servers' configuration.
        acl_master_token | "acl.tokens.master" | "acl.tokens.initial_management": String;
        /// Makes a server of the primary datacenter refuse to start without `acl_master_token`. That token disables
        /// `lictor acl bootstrap`.
        acl_disable_bootstrap as "acl.msp_disable_bootstrap": bool = false;
        /// Token that the agent uses for requests that do not include a token. If this setting is omitted, such
        /// requests use the built-in anonymous token.
        acl_token | "acl.tokens.default": String, default "the anonymous token", on reload;
        /// Token that the agent uses for internal operations, such as registering its node.
        acl_agent_token | "acl.tokens.agent": String, default "`acl_token`", on reload;
        /// Recovery token that grants control over this agent only. It works even when no server is reachable.
        acl_agent_master_token | "acl.tokens.agent_master" | "acl.tokens.agent_recovery": String, on reload;
        /// Token with `acl:write` that servers outside the primary datacenter use to replicate ACL tokens.
        acl_replication_token | "acl.tokens.replication": String, on reload;
        /// Lets replication delete the global tokens, policies and roles that this datacenter created while it was its
        /// own primary.
        acl_replace_own_tokens as "acl.replace_own_tokens": bool = false, on reload;
        /// Token that the agent uses to answer DNS queries.
        acl_dns_token as "acl.tokens.dns": String, default "`acl_token`", on reload;
        /// Token that the agent uses to register the services and checks in configuration files. A `token` in the
        /// definition of a service or check takes precedence.
        acl_config_file_token as "acl.tokens.config_file_service_registration": String, default "`acl_token`", on reload;
        /// How long an agent caches the permissions of a token. For more than 30s, also raise `acl.policy_ttl` and
        /// `acl.role_ttl`.
        acl_ttl | "acl.token_ttl": Duration, default "30s";
        /// How long an agent caches a policy. A token is cached together with its policies and roles, so they all
        /// expire after the shortest of `acl_ttl`, `acl.policy_ttl` and `acl.role_ttl`.
        acl_policy_ttl as "acl.policy_ttl": Duration, default "30s";
        /// How long an agent caches a role. See `acl.policy_ttl`.
        acl_role_ttl as "acl.role_ttl": Duration, default "30s";
        /// Makes `lictor acl set-agent-token` save tokens in the agent's data directory, so that they survive a
        /// restart. Saved tokens override the tokens in the configuration.
        acl_enable_token_persistence as "acl.enable_token_persistence": bool = false;
        /// Extends access control to operations on nodes, agents and sessions, as Consul has done since version 0.8. If
        /// this setting is false, those operations need no token.
        acl_enforce_version_8: bool, default "true";
        /// Requires the `key:list` permission, instead of `key:read`, to list the keys under a prefix.
        acl_enable_key_list_policy | "acl.enable_key_list_policy": bool = false;
    }
    "Certificates (TLS)" {
        /// File with the certificate of the certificate authority (CA) that signed the agents' certificates.
        ca_file | "tls.defaults.ca_file": String, on reload;
        /// Directory with the certificates of several trusted CAs, or a file. It is ignored beside `ca_file`. See
        /// [which CAs are trusted](#trusted-cas).
        ca_path | "tls.defaults.ca_path": String, on reload;
        /// File with this agent's certificate, followed by any intermediate certificates.
        cert_file | "tls.defaults.cert_file": String, on reload;
        /// File with the private key for `cert_file`. The key must not have a passphrase.
        key_file | "tls.defaults.key_file": String, on reload;
        /// Minimum accepted TLS version: `tls12` or `tls13`.
        tls_min_version | "tls.defaults.tls_min_version": String = "tls12".into(), on reload;
        /// Requires other agents and HTTPS clients to present a certificate when they connect to this agent.
        verify_incoming | "tls.defaults.verify_incoming": bool = false, on reload;
        /// Requires other agents to present a certificate when they connect to this agent.
        verify_incoming_rpc: bool = false, on reload;
        /// Requires a certificate from HTTPS clients.
        verify_incoming_https: bool = false, on reload;
        /// Uses TLS for outgoing connections to other agents, and verifies their certificates.
        verify_outgoing | "tls.defaults.verify_outgoing" | "tls.internal_rpc.verify_outgoing": bool = false, on reload;
        /// Accepts another agent as a server only if that agent's certificate is valid for
        /// `server.<datacenter>.<domain>`. `true` implies `verify_outgoing`. If you omit it, agents verify the name once
        /// [all servers of the datacenter have it](../guide/security.md#tls-between-agents).
        verify_server_hostname | "tls.defaults.verify_server_hostname" | "tls.internal_rpc.verify_server_hostname": bool, default "automatic", on reload;
        /// Comma-separated list of the allowed cipher suites, such as `TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384`. If the
        /// list contains no TLS 1.3 suite, all TLS 1.3 suites are allowed.
        tls_cipher_suites | "tls.defaults.tls_cipher_suites": String, default "all supported suites", on reload;
        /// Makes a server issue certificates to client agents, but only while it verifies the servers' name
        /// (`verify_server_hostname`).
        auto_encrypt_allow_tls as "auto_encrypt.allow_tls": bool = false;
        /// Lifetime of the certificates that a server issues. Client agents renew them before they expire.
        auto_encrypt_cert_ttl as "auto_encrypt.cert_ttl": Duration = Duration::from_hours(72), in CERTIFICATE_LIFETIMES;
        /// Makes a client agent get its certificate from the servers. Requires `ca_file` or `ca_path`, and implies
        /// `verify_server_hostname`. `cert_file` takes precedence.
        auto_encrypt_tls as "auto_encrypt.tls": bool = false;
        /// Additional DNS names in a client agent's certificate, besides `localhost` and
        /// `client.<datacenter>.<domain>`. Wildcards and server names are refused.
        auto_encrypt_dns_san as "auto_encrypt.dns_san": Vec<String>;
        /// Additional IP addresses in a client agent's certificate, besides 127.0.0.1 and ::1.
        auto_encrypt_ip_san as "auto_encrypt.ip_san": Vec<AddressTemplate>;
        /// Takes the certificate, the CAs, the gossip keys, the agent token and the DNS token from the identity in the
        /// data directory, and renews them. Implies mutual TLS between agents and access control. `ca_file` adds CAs.
        enrollment_enabled as "enrollment.enabled": bool, default "true if the data directory has an identity, or \
                                                                  with `LICTOR_JOIN_TOKEN`";
    }
    "Certificates for HTTPS only" {
        /// Overrides `ca_file` for HTTPS clients.
        https_ca_file as "tls.https.ca_file": String, default "`ca_file`", on reload;
        /// Overrides `ca_path` for HTTPS clients.
        https_ca_path as "tls.https.ca_path": String, default "`ca_path`", on reload;
        /// File with the certificate that the agent presents to HTTPS clients.
        https_cert_file as "tls.https.cert_file": String, default "`cert_file`", on reload;
        /// File with the private key for `tls.https.cert_file`.
        https_key_file as "tls.https.key_file": String, default "`key_file`", on reload;
        /// Overrides `tls_min_version` for HTTPS clients.
        https_min_version as "tls.https.tls_min_version": String, default "`tls_min_version`", on reload;
        /// Overrides `tls_cipher_suites` for HTTPS clients.
        https_cipher_suites as "tls.https.tls_cipher_suites": String, default "`tls_cipher_suites`", on reload;
        /// Requires a certificate from HTTPS clients. An explicit false exempts HTTPS clients even if the top-level
        /// `verify_incoming` is true.
        https_verify_incoming as "tls.https.verify_incoming": bool, default "`verify_incoming_https`", on reload;
    }
    "Certificates for connections between agents only" {
        /// Overrides `ca_file` for connections between agents.
        rpc_ca_file as "tls.internal_rpc.ca_file": String, default "`ca_file`", on reload;
        /// Overrides `ca_path` for connections between agents.
        rpc_ca_path as "tls.internal_rpc.ca_path": String, default "`ca_path`", on reload;
        /// File with the certificate that the agent presents to other agents.
        rpc_cert_file as "tls.internal_rpc.cert_file": String, default "`cert_file`", on reload;
        /// File with the private key for `tls.internal_rpc.cert_file`.
        rpc_key_file as "tls.internal_rpc.key_file": String, default "`key_file`", on reload;
        /// Overrides `tls_min_version` for connections between agents.
        rpc_min_version as "tls.internal_rpc.tls_min_version": String, default "`tls_min_version`", on reload;
        /// Overrides `tls_cipher_suites` for connections between agents.
        rpc_cipher_suites as "tls.internal_rpc.tls_cipher_suites": String, default "`tls_cipher_suites`", on reload;
        /// Requires a certificate from other agents. An explicit false exempts other agents even if the top-level
        /// `verify_incoming` is true.
        rpc_verify_incoming as "tls.internal_rpc.verify_incoming": bool, default "`verify_incoming_rpc`", on reload;
    }
    "Gossip" {
        /// Key that encrypts messages between agents. It must be the same on all agents. Generate a key with
        /// `lictor keygen`. Keys installed with `lictor keyring` override this setting.
        encrypt: String, "-encrypt=<key>";
        /// Drops unencrypted gossip. Set it to false only temporarily, while you migrate a running cluster to encrypted
        /// gossip.
        encrypt_verify_incoming: bool = true;
        /// Encrypts outgoing gossip. Set it to false only temporarily, while you migrate a running cluster to encrypted
        /// gossip.
        encrypt_verify_outgoing: bool = true;
        /// Networks in which the agents of this datacenter may be, in CIDR notation. This agent ignores other addresses
        /// on the gossip port and the server port. Set the same list on all agents.
        serf_lan_allowed_cidrs: Vec<String>, default "private networks; all addresses once a gossip key or TLS is \
            enforced", "-serf-lan-allowed-cidrs=<network>";
        /// Time after which a failed agent is removed from the member list. 0s selects the default, and less than
        /// 8h causes a warning.
        reconnect_timeout: Duration = 72 * HOUR;
        /// Shorter `reconnect_timeout` that the cluster applies to this client agent. On a server, or with an invalid
        /// value, the setting only causes a warning.
        advertise_reconnect_timeout: Duration;
        /// Interval at which the agent probes another member to check that it is alive.
        lan_probe_interval as "gossip_lan.probe_interval": Duration = Duration::from_secs(1), in ABOVE_ZERO;
        /// Timeout for the response to a probe. A value above `gossip_lan.probe_interval` is reduced to that interval.
        lan_probe_timeout as "gossip_lan.probe_timeout": Duration = Duration::from_millis(500), in ABOVE_ZERO;
        /// Multiplier for the suspicion timeout. A member that does not answer a probe becomes suspect, and is marked
        /// as failed unless it responds within the suspicion timeout. Higher values mean fewer false alarms but slower
        /// failure detection. Values below 3 cause many more false alarms, because the agent then no longer waits for
        /// other members to confirm a suspicion.
        lan_suspicion_mult as "gossip_lan.suspicion_mult": u32 = 4, in 1..;
        /// Interval between rounds of gossip.
        lan_gossip_interval as "gossip_lan.gossip_interval": Duration = Duration::from_millis(200), in ABOVE_ZERO;
        /// Number of members to which the agent sends gossip in each round.
        lan_gossip_nodes as "gossip_lan.gossip_nodes": u16 = 3, in 1..;
        /// Multiplier for how often the agent sends each gossip update. The number of transmissions is
        /// `retransmit_mult * ceil(log10(members + 1))`.
        lan_retransmit_mult as "gossip_lan.retransmit_mult": u32 = 4, in 1..;
        /// Stops the agent from publishing its network coordinate, which is used to estimate round-trip times. Queries
        /// that sort nodes by round-trip time (`?near=`) then list this node last.
        disable_coordinates: bool = false;
    }
    "Remote datacenters" {
        /// Addresses of servers in remote datacenters, through which this server joins the gossip between datacenters.
        /// One address is enough. This server retries until one of the listed servers responds. An entry can also be
        /// `provider=NAME ...` for cloud auto-join, or `exec=COMMAND` for a command that prints addresses.
        retry_join_wan: Vec<AddressTemplate>, "-retry-join-wan=<address>";
        /// Time between attempts to join a remote datacenter. 0s means 1s.
        retry_interval_wan: Duration = Duration::from_secs(30), "-retry-interval-wan=<duration>";
        /// Maximum number of attempts to join a remote datacenter. The server exits if they all fail. 0 means no limit.
        retry_max_wan: Count = Count(0), "-retry-max-wan=<number>";
        /// Like `retry_join_wan`, but without retries. This server exits at startup if none of the listed servers
        /// responds.
        start_join_wan: Vec<AddressTemplate>, "-join-wan=<address>";
        /// IP address that remote datacenters use to reach this node.
        advertise_addr_wan: AddressTemplate, default "`advertise_addr`", "-advertise-wan=<address>";
        /// IP address and port that remote datacenters use to reach this server's `ports.serf_wan`. Set it if the
        /// server is behind NAT.
        advertise_serf_wan as "advertise_addrs.serf_wan": String, default "`advertise_addr_wan` and `ports.serf_wan`";
        /// IP address on which a server listens for gossip between datacenters.
        serf_wan_bind as "serf_wan" | "serf_wan_bind": AddressTemplate, default "`bind_addr`", "-serf-wan-bind=<address>";
        /// Same as `serf_lan_allowed_cidrs`, but for traffic between datacenters. Include this datacenter's servers.
        serf_wan_allowed_cidrs: Vec<String>, default "`serf_lan_allowed_cidrs`, or else private networks; all \
            addresses once a gossip key or TLS is enforced", "-serf-wan-allowed-cidrs=<network>";
        /// Makes this agent's responses show the WAN address (`advertise_addr_wan`) of nodes in remote datacenters,
        /// instead of their LAN address.
        translate_wan_addrs: bool = false;
        /// ID of this datacenter, which the servers normally generate. After rebuilding a lost datacenter, set the old
        /// ID on the new servers, so that client agents and remote datacenters accept them. On a client agent, set the
        /// ID of another cluster to move the agent there. `lictor status` shows the ID.
        datacenter_id: String, "-datacenter-id=<uuid>";
        /// Time after which a failed server of a remote datacenter is removed from the member list. 0s selects the
        /// default, and less than 8h causes a warning.
        reconnect_timeout_wan: Duration = 72 * HOUR;
        /// Same as `gossip_lan.probe_interval`, but for gossip between datacenters.
        wan_probe_interval as "gossip_wan.probe_interval": Duration = Duration::from_secs(5), in ABOVE_ZERO;
        /// Same as `gossip_lan.probe_timeout`, but for gossip between datacenters.
        wan_probe_timeout as "gossip_wan.probe_timeout": Duration = Duration::from_secs(3), in ABOVE_ZERO;
        /// Same as `gossip_lan.suspicion_mult`, but for gossip between datacenters.
        wan_suspicion_mult as "gossip_wan.suspicion_mult": u32 = 6, in 1..;
        /// Same as `gossip_lan.gossip_interval`, but for gossip between datacenters.
        wan_gossip_interval as "gossip_wan.gossip_interval": Duration = Duration::from_millis(500), in ABOVE_ZERO;
        /// Same as `gossip_lan.gossip_nodes`, but for gossip between datacenters.
        wan_gossip_nodes as "gossip_wan.gossip_nodes": u16 = 4, in 1..;
        /// Same as `gossip_lan.retransmit_mult`, but for gossip between datacenters.
        wan_retransmit_mult as "gossip_wan.retransmit_mult": u32 = 4, in 1..;
    }
    "Servers" {
        /// Multiplier for the raft timeouts. These timeouts determine how long servers wait for an unresponsive leader
        /// before they elect a new one. Use a higher value for slow disks or networks.
        raft_multiplier as "performance.raft_multiplier": u32 = 5, default "5, or 1 with `-dev`", in 1..=10;
        /// Maximum number of open connections from a single IP address to each of `ports.server`, `ports.serf_lan` and
        /// `ports.serf_wan`. Each port also has a [total connection limit](limits.md#connections), which the agent
        /// derives from its limit on open files.
        rpc_max_conns_per_client as "limits.rpc_max_conns_per_client": Count, default "75% of the port's total \
            connection limit", on reload;
        /// Consul protocol version, accepted for compatibility. Lictor behaves the same with 2 and 3. 0 selects the
        /// default.
        protocol: i64, default "2", in PROTOCOLS, "-protocol=<number>";
        /// Highest version of Lictor's agent-to-agent protocol that this agent uses. The cluster switches to a new
        /// version only when all servers allow it. To keep an upgrade reversible, limit one server in each datacenter
        /// to the old release's protocol version. The lowest value is 14.
        max_protocol: u16 = Protocol::NEWEST.0, default "the newest supported version", "-max-protocol=<number>";
    }
    "Initial autopilot settings" {
        /// Lets the leader remove failed servers from the raft configuration, for example once a replacement is ready.
        /// The settings in this table apply only to a new cluster. To change them in an existing cluster, use
        /// `lictor operator autopilot set-config`.
        cleanup_dead_servers as "autopilot.cleanup_dead_servers": bool = true;
        /// Maximum time that a server can be out of contact with the leader and still be considered healthy.
        last_contact_threshold as "autopilot.last_contact_threshold": Duration = Duration::from_millis(200);
        /// Maximum number of log entries that a server can lag behind the leader and still be considered healthy.
        max_trailing_logs as "autopilot.max_trailing_logs": u32 = 250;
        /// How long a new server must be healthy before it becomes a voter.
        server_stabilization_time as "autopilot.server_stabilization_time": Duration = Duration::from_secs(10);
    }
}

//! The JSON objects for the agent, gossip members and user events.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::coordinate::Coordinate;

objects! {
    /// The configuration and statistics of an agent.
    struct AgentInfo as "Agent" {
        /// The main settings.
        "Config" config: AgentConfig,
        /// The network coordinate.
        "Coord" coordinate: Option<Coordinate> as "Coordinate",
        /// The agent's record in the LAN pool.
        "Member" member: Member,
        /// Statistics, by subsystem and name.
        "Stats" stats: BTreeMap<String, BTreeMap<String, String>>,
        /// The metadata of the node.
        "Meta" meta: BTreeMap<String, String>,
        example = r#"{"Config": "@AgentConfig", "DebugConfig": {"NodeName": "one"}, "Coord": "@Coordinate",
            "Member": "@Member", "Stats": {"raft": {"state": "Leader"}}, "Meta": {},
            "xDS": {"SupportedProxies": {"envoy": []}}}"#
    }

    /// The description of an agent, with the fields that only Lictor is certain to report.
    schema FullAgentInfo as "Agent" {
        ..info: AgentInfo,
        "DebugConfig" debug_config: Value =
            "Further settings, for diagnosis. As in Consul, the fields may change between releases.",
        "xDS" xds: BTreeMap<String, BTreeMap<String, Vec<String>>> =
            "An empty list of supported proxies, which Nomad reads.",
    }

    /// The main settings of an agent.
    struct AgentConfig {
        /// The datacenter.
        "Datacenter" datacenter: String,
        /// The name of the node.
        "NodeName" node_name: String,
        /// The UUID of the node.
        "NodeID" node_id: String,
        /// Whether the agent is a server.
        "Server" server: bool,
        /// The version of Consul's API that the agent serves.
        "Version" version: String,
        /// The datacenter that stores the tokens, or an empty string without access control.
        ///
        /// Consul 1.0 and later omit this field.
        "ACLDatacenter" acl_datacenter: Option<String> as "string",
        example = r#"{"NodeName": "one", "NodeID": "fe4b46b9-e338-484c-b8f0-05793e10c5b5", "Datacenter": "dc1",
            "PrimaryDatacenter": "dc1", "Server": true, "Version": "1.10.0", "LictorVersion": "0.6.0", "Revision": "",
            "Protocol": 2, "ACLDatacenter": "", "ACLDefaultPolicy": "allow", "ACLDownPolicy": "extend-cache",
            "ACLEnforceVersion8": false, "Bootstrap": false, "BootstrapExpect": 3, "DevMode": false,
            "DataDir": "/var/lib/lictor", "PidFile": "", "LogLevel": "INFO", "EnableSyslog": false,
            "BindAddr": "192.0.2.1", "AdvertiseAddr": "192.0.2.1", "ClientAddr": "127.0.0.1", "Ports": {"HTTP": 8500,
            "HTTPS": -1}, "Domain": "consul.", "DNSRecursor": "", "DNSRecursors": [], "StartJoin": [],
            "RejoinAfterLeave": false, "LeaveOnTerm": false, "SkipLeaveOnInt": true,
            "Performance": {"RaftMultiplier": 1}, "VerifyIncoming": false, "VerifyOutgoing": false, "CAFile": "",
            "CertFile": "", "KeyFile": "", "EnableDebug": false, "StatsiteAddr": "", "UiDir": ""}"#
    }

    /// The settings of an agent, with those that differ between releases of Consul.
    schema FullAgentConfig as "AgentConfig" {
        ..config: AgentConfig,
        "PrimaryDatacenter" primary_datacenter: String = "The primary datacenter.",
        "LictorVersion" lictor_version: String = "The release of Lictor.",
        "Revision" revision: String = "The commit of the build, if known.",
        "Protocol" protocol: i64 = "Consul's protocol version.",
        "ACLDefaultPolicy" acl_default_policy: String = "The default policy.",
        "ACLDownPolicy" acl_down_policy: String = "The policy while tokens cannot be resolved.",
        "ACLEnforceVersion8" acl_enforce_version8: bool = "Whether the rules for nodes, sessions and agents apply.",
        "Bootstrap" bootstrap: bool = "Whether the server may elect itself.",
        "BootstrapExpect" bootstrap_expect: i64 = "The number of servers that form a new cluster.",
        "DevMode" dev_mode: bool = "Whether the agent runs with `-dev`.",
        "DataDir" data_dir: String = "The data directory.",
        "PidFile" pid_file: String = "The file with the process ID.",
        "LogLevel" log_level: String = "The log level.",
        "EnableSyslog" enable_syslog: bool = "Whether the agent logs to syslog.",
        "BindAddr" bind_addr: String = "The address on which the agent listens for other agents.",
        "AdvertiseAddr" advertise_addr: String = "The address that other agents use.",
        "ClientAddr" client_addr: String = "The addresses of the HTTP and DNS interfaces.",
        "Ports" ports: BTreeMap<String, i64> = "The ports by name, with -1 for a disabled one.",
        "Domain" domain: String = "The DNS domain.",
        "DNSRecursor" dns_recursor: String = "The first upstream DNS server.",
        "DNSRecursors" dns_recursors: Vec<String> = "All upstream DNS servers.",
        "StartJoin" start_join: Vec<String> = "The addresses to join at startup.",
        "RejoinAfterLeave" rejoin_after_leave: bool = "Whether the agent rejoins after it has left.",
        "LeaveOnTerm" leave_on_term: bool = "Whether SIGTERM makes the agent leave.",
        "SkipLeaveOnInt" skip_leave_on_int: bool = "Whether SIGINT stops the agent without leaving.",
        "Performance" performance: BTreeMap<String, i64> = "The `RaftMultiplier`.",
        "VerifyIncoming" verify_incoming: bool = "Whether incoming connections need a certificate.",
        "VerifyOutgoing" verify_outgoing: bool = "Whether outgoing connections use TLS.",
        "CAFile" ca_file: String = "The file with the trusted CAs.",
        "CertFile" cert_file: String = "The file with the agent's certificate.",
        "KeyFile" key_file: String = "The file with the agent's private key.",
        "EnableDebug" enable_debug: bool = "Always false.",
        "StatsiteAddr" statsite_addr: String = "Always empty.",
        "UiDir" ui_dir: String = "Always empty.",
    }

    /// A member of a gossip pool.
    struct Member / MemberJson<'a> {
        /// The name of the node.
        "Name" name: String => &'a str,
        /// The IP address for gossip.
        "Addr" addr: String => IpAddr,
        /// The port for gossip.
        "Port" port: u16,
        /// The tags, such as `role` and `dc`.
        "Tags" tags: BTreeMap<String, String> => BTreeMap<&'a str, &'a str>,
        /// 1 for alive, 2 for leaving, 3 for left and 4 for failed.
        "Status" status: u8,
        /// The lowest memberlist protocol version, as Consul reports it.
        "ProtocolMin" protocol_min: u8,
        /// The highest memberlist protocol version.
        "ProtocolMax" protocol_max: u8,
        /// The memberlist protocol version in use.
        "ProtocolCur" protocol_cur: u8,
        /// The lowest Serf protocol version, as Consul reports it.
        "DelegateMin" delegate_min: u8,
        /// The highest Serf protocol version.
        "DelegateMax" delegate_max: u8,
        /// The Serf protocol version in use.
        "DelegateCur" delegate_cur: u8,
        example = r#"{"Name": "one", "Addr": "192.0.2.1", "Port": 8301, "Tags": {"dc": "dc1", "role": "consul"},
            "Status": 1, "ProtocolMin": 1, "ProtocolMax": 5, "ProtocolCur": 2, "DelegateMin": 2, "DelegateMax": 4,
            "DelegateCur": 4}"#
    }

    /// The version of an agent.
    schema Version {
        "HumanVersion" human_version: String = "The release of Lictor.",
        "SHA" sha: String = "The commit of the build, if known.",
        "BuildDate" build_date: String = "Always empty.",
        "FIPS" fips: String = "Always empty.",
        example = r#"{"HumanVersion": "0.6.0", "SHA": "", "BuildDate": "", "FIPS": ""}"#
    }

    /// The agent's machine.
    schema Host {
        "Memory" memory: Option<Space> = "The memory.",
        "Disk" disk: Option<Space> = "The root file system.",
        "CPU" cpu: Vec<Processor> = "The processors.",
        "Host" host: OperatingSystem = "The operating system.",
        "CollectionTime" collection_time: Option<u64> = "The time of the report, in nanoseconds since 1970.",
        "Errors" errors: Option<Vec<String>> = "The sources that could not be read.",
        example = r#"{"Memory": {"total": 4096, "available": 3072, "used": 1024, "usedPercent": 25},
            "Disk": {"total": 8192, "free": 4096, "used": 4096, "usedPercent": 50}, "CPU": [{"cpu": 0,
            "vendorId": null, "modelName": null}], "Host": {"hostname": "one", "uptime": 600, "os": "linux",
            "kernelVersion": "6.1.0", "kernelArch": "aarch64"}, "CollectionTime": 1767366245000000000, "Errors": null}"#
    }

    /// The size and use of memory or a disk.
    schema Space {
        "total" total: u64 = "The size in bytes.",
        "available"? available: u64 = "The unused bytes of memory.",
        "free"? free: u64 = "The unused bytes of a disk.",
        "used" used: u64 = "The used bytes.",
        "usedPercent" used_percent: Option<f64> = "The used share.",
    }

    /// A processor.
    schema Processor {
        "cpu" cpu: u64 = "The number, from 0.",
        "vendorId" vendor_id: Option<String> = "The vendor.",
        "modelName" model_name: Option<String> = "The model.",
    }

    /// An operating system.
    schema OperatingSystem {
        "hostname" hostname: String = "The host name.",
        "uptime" uptime: Option<u64> = "The seconds since boot.",
        "os" os: String = "The name, such as `linux`.",
        "kernelVersion" kernel_version: String = "The kernel's release.",
        "kernelArch" kernel_arch: String = "The architecture.",
    }

    /// The metrics of an agent.
    schema Metrics {
        "Timestamp" timestamp: String = "The time of the report.",
        "Gauges" gauges: Vec<Gauge> = "The current values.",
        "Counters" counters: Vec<Aggregate> = "The counted events.",
        "Samples" samples: Vec<Aggregate> = "The measured durations and sizes.",
        "Points" points: Vec<Value> = "Always empty.",
        example = r#"{"Timestamp": "2026-01-02 15:04:05 +0000 UTC", "Points": [], "Counters": [], "Samples": [],
            "Gauges": [{"Name": "consul.server.isLeader", "Value": 1, "Labels": {}}]}"#
    }

    /// A metric with a current value.
    schema Gauge {
        "Name" name: String = "The name.",
        "Labels" labels: BTreeMap<String, String> = "The labels.",
        "Value" value: f64 = "The value.",
    }

    /// A metric that summarizes observations.
    schema Aggregate {
        "Name" name: String = "The name.",
        "Labels" labels: BTreeMap<String, String> = "The labels.",
        "Count" count: u64 = "The number of observations.",
        "Sum" sum: f64 = "The sum of the observations.",
        "Rate" rate: f64 = "The sum per second.",
        "Min" min: f64 = "The smallest observation.",
        "Max" max: f64 = "The largest observation.",
        "Mean" mean: f64 = "The mean.",
        "Stddev" stddev: f64 = "The standard deviation.",
    }

    /// A user event.
    struct Event / EventJson<'a> {
        /// The UUID.
        "ID" id: String => Uuid,
        /// The name.
        "Name" name: String => &'a str,
        /// The payload, or `null` if it is empty.
        "Payload" payload: Bytes as "base64 | null" => Option<Base64<'a>>,
        /// The regular expression for a recipient's node name.
        "NodeFilter" node_filter: String => &'a str,
        /// The regular expression for the ID of a recipient's service.
        "ServiceFilter" service_filter: String => &'a str,
        /// The regular expression for a tag of that service.
        "TagFilter" tag_filter: String => &'a str,
        /// The version of the format.
        "Version" version: u32 as "integer",
        /// The Lamport time.
        "LTime" time: u64,
        example = r#"{"ID": "b54fe110-7af5-cafc-d1fb-afc8ba432b1c", "Name": "deploy", "Payload": "djI=",
            "NodeFilter": "", "ServiceFilter": "", "TagFilter": "", "Version": 1, "LTime": 19}"#
    }

    /// The result of a configuration reload.
    struct Reloaded {
        /// The changed settings that take effect only after a restart.
        "RestartRequired" restart_required: Vec<String>,
    }
}

impl AgentInfo {
    /// Returns one statistic, such as `stat("raft", "term")`.
    #[must_use]
    pub fn stat(&self, subsystem: &str, name: &str) -> Option<&str> {
        self.stats.get(subsystem)?.get(name).map(String::as_str)
    }
}

impl Member {
    /// Returns the status as `alive`, `leaving`, `left`, `failed` or `none`.
    #[must_use]
    pub const fn status_name(&self) -> &'static str {
        match self.status {
            1 => "alive",
            2 => "leaving",
            3 => "left",
            4 => "failed",
            _ => "none",
        }
    }

    /// Returns the value of a tag, or an empty string if the member does not have the tag.
    #[must_use]
    pub fn tag(&self, name: &str) -> &str {
        self.tags.get(name).map_or("", String::as_str)
    }
}

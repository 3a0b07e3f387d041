//! The formats of Consul's files. Fields that a release does not write have their zero values.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::error::Category;

use crate::api::acl::AgentToken;
use crate::api::agent::{CheckDefinition, CheckOptions, LaterKinds, ServiceDefinition};
use crate::api::catalog::{self, ServiceAddress, ServiceDetails};
use crate::services::registrations::validation::{is_mesh_kind, is_set};
use crate::time::Duration;

/// Defines JSON objects whose fields may all be absent.
macro_rules! records {
    ($($(#[$doc:meta])* $name:ident { $($field:ident: $type:ty $(= $key:literal)?,)+ })+) => {$(
        $(#[$doc])*
        #[derive(Default, Deserialize)]
        #[serde(default, rename_all = "PascalCase")]
        pub(super) struct $name {
            $($(#[serde(rename = $key)])? pub(super) $field: $type,)+
        }
    )+};
}

records! {
    /// A file in `services/`.
    ServiceFile { token: String, service: Service, }
    Service {
        id: String = "ID", name: String = "Service", tags: Option<Vec<String>>, address: String, port: i64,
        meta: Option<BTreeMap<String, String>>, enable_tag_override: bool, weights: Option<Weights>,
        tagged_addresses: Option<BTreeMap<String, Address>>, namespace: String, partition: String,
        kind: String, connect: Value, socket_path: Value, ports: Option<Vec<Port>>, locality: Value,
    }
    Port { number: i64 = "Port", is_default: bool = "Default", }
    Weights { passing: i64, warning: i64, }
    Address { host: String = "Address", port: i64, }

    /// A file in `checks/`. Maintenance mode has no `probe`.
    CheckFile { token: String, check: Check, probe: Option<Probe> = "ChkType", }
    Check {
        id: String = "CheckID", name: String, notes: String, service_id: String = "ServiceID",
        namespace: String, partition: String,
    }
    /// The instructions for running a check. Durations are in nanoseconds.
    Probe {
        script: String, script_args: Option<Vec<String>>, shell: String, container: String = "DockerContainerID",
        http: String = "HTTP", method: String, header: Option<BTreeMap<String, Option<Vec<String>>>>, body: String,
        disable_redirects: bool, tcp: String = "TCP", tcp_use_tls: bool = "TCPUseTLS", udp: String = "UDP",
        grpc: String = "GRPC", grpc_use_tls: bool = "GRPCUseTLS",
        h2ping: String = "H2PING", h2ping_use_tls: Option<bool> = "H2PingUseTLS",
        tls_server_name: String = "TLSServerName", tls_skip_verify: bool = "TLSSkipVerify",
        alias_node: String, alias_service: String, os_service: String = "OSService",
        interval: i64, timeout: i64, ttl: i64 = "TTL", deregister_critical_service_after: i64, output_max_size: i64,
        success_before_passing: i64, failures_before_warning: i64, failures_before_critical: i64,
    }

    /// A file in `checks/state/`: the latest update of a TTL check. `expires` is a Unix time in seconds.
    StateFile { id: String = "CheckID", status: String, output: String, expires: u64, namespace: String, partition: String, }
}

/// Parses a JSON file. The error does not quote the file, which may contain a token.
pub(super) fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    serde_json::from_slice(bytes).map_err(|error| {
        let place = format!("line {}, column {}", error.line(), error.column());
        match error.classify() {
            _ if bytes.is_empty() => "the file is empty".to_owned(),
            Category::Eof => "the file is truncated".to_owned(),
            Category::Data => format!("the value at {place} has the wrong type"),
            Category::Syntax | Category::Io => format!("the file is not valid JSON ({place})"),
        }
    })
}

pub(super) fn is_default_scope(namespace: &str, partition: &str) -> bool {
    [namespace, partition].iter().all(|name| matches!(*name, "" | "default"))
}

impl Service {
    pub(super) fn is_mesh(&self) -> bool {
        is_mesh_kind(&self.kind.as_str().into())
    }

    /// Returns the names of the fields that are set, and that Lictor does not store.
    pub(super) fn unsupported_fields(&self) -> impl Iterator<Item = &'static str> {
        let Self { connect, socket_path, ports, locality, .. } = self;
        let fields = [
            ("Connect", is_set(connect)),
            ("SocketPath", is_set(socket_path)),
            ("Ports (except the default port)", ports.as_ref().is_some_and(|ports| ports.len() > 1)),
            ("Locality", is_set(locality)),
        ];
        fields.into_iter().filter(|(_, is_lost)| *is_lost).map(|(name, _)| name)
    }

    pub(super) fn into_definition(self, token: String) -> ServiceDefinition {
        let weights = self.weights.filter(|weights| weights.passing != 0);
        let weights = weights.map(|Weights { passing, warning }| catalog::Weights { passing, warning });
        let addresses = self.tagged_addresses.into_iter().flatten();
        let addresses = addresses.map(|(tag, Address { host, port })| (tag, ServiceAddress { address: host, port }));
        let default_port = self.ports.iter().flatten().find(|port| port.is_default).filter(|_| self.port == 0);
        ServiceDefinition {
            id: self.id,
            name: self.name,
            tags: self.tags,
            address: self.address,
            port: default_port.map_or(self.port, |default| default.number),
            enable_tag_override: self.enable_tag_override,
            meta: self.meta.unwrap_or_default(),
            checks: Vec::new(),
            token,
            details: ServiceDetails::of(weights.unwrap_or_default(), addresses.collect()),
        }
    }
}

impl Probe {
    pub(super) fn into_definition(self, check: Check, token: String) -> CheckDefinition {
        let count = |number: i64| u64::try_from(number).unwrap_or(0);
        let span = |nanos| Duration::from_nanos(count(nanos));
        let header = self.header.into_iter().flatten().map(|(name, values)| (name, values.unwrap_or_default()));
        let mut definition = CheckDefinition {
            name: if check.name.is_empty() { check.id.clone() } else { check.name },
            id: check.id,
            notes: check.notes,
            service_id: check.service_id,
            status: String::new(),
            script: self.script,
            args: self.script_args.unwrap_or_default(),
            http: self.http,
            method: self.method,
            header: header.collect(),
            body: self.body,
            tls_skip_verify: self.tls_skip_verify,
            tcp: self.tcp,
            docker_container_id: self.container,
            shell: self.shell,
            interval: span(self.interval),
            timeout: span(self.timeout),
            ttl: span(self.ttl),
            deregister_critical_service_after: span(self.deregister_critical_service_after),
            token,
            later: LaterKinds {
                alias_service: self.alias_service,
                alias_node: self.alias_node,
                grpc: self.grpc,
                grpc_use_tls: self.grpc_use_tls,
            },
        };
        definition.set_options(&CheckOptions {
            tls_server_name: self.tls_server_name,
            tcp_use_tls: self.tcp_use_tls,
            disable_redirects: self.disable_redirects,
            output_max_size: count(self.output_max_size),
            success_before_passing: count(self.success_before_passing),
            failures_before_warning: count(self.failures_before_warning),
            failures_before_critical: count(self.failures_before_critical),
            udp: self.udp,
            h2ping_without_tls: !self.h2ping.is_empty() && self.h2ping_use_tls == Some(false),
            h2ping: self.h2ping,
        });
        definition
    }
}

/// Returns the token that a key of `acl-tokens.json` names.
pub(super) fn token_kind(key: &str) -> Option<AgentToken> {
    Some(match key {
        "default" => AgentToken::Default,
        "agent" => AgentToken::Agent,
        "agent_master" | "agent_recovery" => AgentToken::Recovery,
        "replication" => AgentToken::Replication,
        "dns" => AgentToken::Dns,
        "config_file_service_registration" => AgentToken::ConfigFileRegistration,
        _ => return None,
    })
}

/// Replays a gossip log, and returns the members that Consul would rejoin. Like Consul, skips invalid lines.
pub(super) fn members(log: &[u8], rejoin_after_leave: bool) -> BTreeMap<String, SocketAddr> {
    let mut members = BTreeMap::new();
    // A line without a newline was torn by a crash, and may end within the port.
    for line in String::from_utf8_lossy(log).split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
        if let Some((name, address)) = line.strip_prefix("alive: ").and_then(|member| member.rsplit_once(' ')) {
            members.extend(address.parse::<SocketAddr>().map(|address| (name.to_owned(), address)));
        } else if let Some(name) = line.strip_prefix("not-alive: ") {
            members.remove(name);
        } else if line == "leave" && !rejoin_after_leave {
            members.clear();
        }
    }
    members
}

/// Returns the members in the log of the WAN pool that are not in `datacenter`.
pub(super) fn remote_servers(log: &[u8], rejoins: bool, datacenter: &str) -> BTreeMap<String, SocketAddr> {
    let mut members = members(log, rejoins);
    members.retain(|name, _| name.rsplit('.').next() != Some(datacenter));
    members
}

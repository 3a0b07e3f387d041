//! The records of Consul's state, with the fields that Lictor uses. As in Go, an absent or null field has its zero value.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::lenient::{lenient_via_deserialize, nullable};
use super::time::Time;

/// The type bytes of the records.
pub(super) const REGISTER: u8 = 0;
pub(super) const KV: u8 = 2;
pub(super) const SESSION: u8 = 3;
pub(super) const TOKEN_V1: u8 = 4;
pub(super) const TOMBSTONE: u8 = 5;
pub(super) const COORDINATES: u8 = 6;
pub(super) const QUERY: u8 = 7;
pub(super) const AUTOPILOT: u8 = 9;
pub(super) const INDEX: u8 = 16;
pub(super) const TOKEN: u8 = 17;
pub(super) const POLICY: u8 = 19;
pub(super) const ROLE: u8 = 23;
pub(super) const BINDING_RULE: u8 = 25;
pub(super) const AUTH_METHOD: u8 = 27;
pub(super) const CHUNKS: u8 = 29;

/// The key of the [`TableIndex`] record that holds the index of the ACL bootstrap.
pub(super) const BOOTSTRAP: &str = "acl-token-bootstrap";

/// Returns a readable name for a record type that Lictor does not support.
pub(super) fn name_of(kind: u8) -> String {
    let name = match kind {
        10 => "network areas",
        12 => "intentions",
        13..=15 | 21 => "certificate authority records",
        22 => "config entries",
        30 => "federation states",
        31 => "system metadata",
        32 | 33 => "service mesh virtual IPs",
        35 | 38 | 40 => "cluster peering records",
        42 => "resources",
        _ => return format!("records of type {kind}"),
    };
    name.to_owned()
}

/// Defines records whose fields may all be absent or null.
macro_rules! records {
    ($($(#[$doc:meta])* $name:ident { $($field:ident: $type:ty $(= $key:literal)?,)+ })+) => {$(
        $(#[$doc])*
        #[derive(Debug, Default, Deserialize)]
        #[serde(default, rename_all = "PascalCase")]
        pub(super) struct $name {
            $(#[serde(deserialize_with = "nullable" $(, rename = $key)?)] pub(super) $field: $type,)+
        }

        lenient_via_deserialize!($name);
    )+};
}

records! {
    /// The header at the start of the state.
    Header { last_index: u64, }
    /// A node, optionally with one of its services or checks.
    Registration {
        token: Option<String>,
        node: String,
        address: String,
        id: String = "ID",
        node_meta: BTreeMap<String, String>,
        tagged_addresses: Option<BTreeMap<String, String>>,
        service: Option<Service>,
        check: Option<Check>,
        checks: Vec<Check>,
        peer_name: String,
        partition: String,
        create_index: u64,
        modify_index: u64,
    }
    Service {
        id: String = "ID",
        service: String,
        tags: Option<Vec<String>>,
        address: String,
        port: i64,
        ports: Vec<ServicePort>,
        enable_tag_override: bool,
        meta: BTreeMap<String, String>,
        weights: Option<Weights>,
        tagged_addresses: BTreeMap<String, ServiceAddress>,
        kind: String,
        connect: Option<Connect>,
        socket_path: String,
        namespace: String,
        create_index: u64,
        modify_index: u64,
    }
    ServicePort { port: i64, default: bool, }
    Weights { passing: i64, warning: i64, }
    ServiceAddress { address: String, port: i64, }
    Connect { native: bool, }
    Check {
        check_id: String = "CheckID",
        name: String,
        status: String,
        notes: String,
        output: String,
        service_id: String = "ServiceID",
        service_name: String,
        kind: String = "Type",
        definition: Option<Definition>,
        namespace: String,
        create_index: u64,
        modify_index: u64,
    }
    Definition {
        http: String = "HTTP",
        tls_server_name: String = "TLSServerName",
        tls_skip_verify: bool = "TLSSkipVerify",
        header: BTreeMap<String, Vec<String>>,
        method: String,
        body: String,
        tcp: String = "TCP",
        grpc: String = "GRPC",
        grpc_use_tls: bool = "GRPCUseTLS",
        interval: u64,
        timeout: u64,
        deregister_critical_service_after: u64,
    }
    Session {
        id: String = "ID",
        name: String,
        node: String,
        checks: Vec<String>,
        node_checks: Vec<String>,
        service_checks: Vec<ServiceCheck>,
        lock_delay: u64,
        behavior: String,
        ttl: String = "TTL",
        namespace: String,
        partition: String,
        create_index: u64,
    }
    ServiceCheck { id: String = "ID", }
    Entry {
        key: Bytes,
        value: Bytes,
        flags: u64,
        lock_index: u64,
        session: String,
        namespace: String,
        partition: String,
        create_index: u64,
        modify_index: u64,
    }
    NodeCoordinate { node: String, coord: Coordinate, partition: String, }
    Coordinate { vec: Vec<f64>, error: f64, adjustment: f64, height: f64, }
    Query {
        id: String = "ID",
        name: String,
        session: String,
        token: String,
        template: Template,
        service: QueriedService,
        dns: Dns = "DNS",
        create_index: u64,
        modify_index: u64,
    }
    Template { kind: String = "Type", regexp: String, remove_empty_tags: bool, }
    QueriedService {
        service: String,
        failover: Failover,
        only_passing: bool,
        near: String,
        tags: Option<Vec<String>>,
        ignore_check_ids: Vec<String> = "IgnoreCheckIDs",
        node_meta: BTreeMap<String, String>,
        service_meta: BTreeMap<String, String>,
        connect: bool,
        peer: String,
        sameness_group: String,
        namespace: String,
        partition: String,
    }
    Failover { nearest_n: i64, datacenters: Option<Vec<String>>, targets: Vec<Target>, }
    Target { peer: String, datacenter: String, namespace: String, partition: String, }
    Dns { ttl: String = "TTL", }
    Autopilot {
        cleanup_dead_servers: bool,
        last_contact_threshold: u64,
        max_trailing_logs: u64,
        server_stabilization_time: u64,
        min_quorum: u64,
        create_index: u64,
        modify_index: u64,
    }
    /// A legacy token, from Consul releases before 1.4.
    TokenV1 {
        id: String = "ID",
        name: String,
        kind: String = "Type",
        rules: String,
        create_index: u64,
        modify_index: u64,
    }
    Token {
        accessor_id: String = "AccessorID",
        secret_id: String = "SecretID",
        description: String,
        kind: String = "Type",
        rules: String,
        policies: Vec<Link>,
        roles: Vec<Link>,
        service_identities: Vec<ServiceIdentity>,
        node_identities: Vec<NodeIdentity>,
        templated_policies: Vec<TemplatedPolicy>,
        local: bool,
        auth_method: String,
        create_time: Time,
        expiration_time: Time,
        namespace: String,
        partition: String,
        create_index: u64,
        modify_index: u64,
    }
    Link { id: String = "ID", }
    ServiceIdentity { service_name: String, datacenters: Vec<String>, }
    NodeIdentity { node_name: String, datacenter: String, }
    /// The index of the last change to a table.
    TableIndex { key: String, value: u64, }
    Policy {
        id: String = "ID",
        name: String,
        description: String,
        rules: String,
        syntax: i64,
        datacenters: Vec<String>,
        namespace: String,
        partition: String,
        create_index: u64,
        modify_index: u64,
    }
    Role {
        id: String = "ID",
        name: String,
        description: String,
        namespace: String,
        partition: String,
        create_index: u64,
        modify_index: u64,
        policies: Vec<Link>,
        service_identities: Vec<ServiceIdentity>,
        node_identities: Vec<NodeIdentity>,
        templated_policies: Vec<TemplatedPolicy>,
    }
    TemplatedPolicy { template_name: String, template_variables: Option<Variables>, datacenters: Vec<String>, }
    AuthMethod {
        name: String,
        kind: String = "Type",
        display_name: String,
        description: String,
        max_token_ttl: u64 = "MaxTokenTTL",
        token_locality: String,
        config: serde_json::Map<String, serde_json::Value>,
        namespace: String,
        partition: String,
        create_index: u64,
        modify_index: u64,
    }
    BindingRule {
        id: String = "ID",
        description: String,
        auth_method: String,
        selector: String,
        bind_type: String,
        bind_name: String,
        bind_vars: Option<Variables>,
        namespace: String,
        partition: String,
        create_index: u64,
        modify_index: u64,
    }
    Chunks { chunk_map: BTreeMap<String, IgnoredAny>, }
}

/// The variables of a templated policy. Consul releases write the key as either `name` or `Name`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Variables {
    #[serde(alias = "Name", deserialize_with = "nullable")]
    pub(super) name: String,
}

lenient_via_deserialize!(Variables);

/// Returns whether the namespace or the partition differs from the default. Only Consul Enterprise has other namespaces
/// and partitions.
pub(super) fn is_non_default(namespace: &str, partition: &str) -> bool {
    [namespace, partition].into_iter().any(|name| !name.is_empty() && name != "default")
}

//! The JSON types for nodes, services and checks.

use std::collections::BTreeMap;

use crate::declare::Omit;

object! {
    /// A node in the catalog.
    Node / NodeJson<'a> {
        /// The UUID. Empty for a node that was registered without one.
        "ID" id: String => &'a str,
        /// The name.
        "Node" node: String => &'a str,
        /// The address.
        "Address" address: String => &'a str,
        /// The datacenter. Empty if it is unknown.
        "Datacenter" [skip_serializing_if = "Omit::is_empty"] datacenter: String => &'a str,
        /// Additional addresses, keyed by names such as `lan` and `wan`.
        "TaggedAddresses" tagged_addresses: BTreeMap<String, String> => Option<&'a BTreeMap<String, String>>,
        /// The metadata.
        "Meta" meta: BTreeMap<String, String> => &'a BTreeMap<String, String>,
        /// The index of the write that created the object.
        "CreateIndex" create_index: u64,
        /// The index of the last write that changed the object.
        "ModifyIndex" modify_index: u64,
    }
}

object! {
    /// The weights of a service instance in DNS answers.
    Weights / WeightsJson {
        /// The weight while all checks are passing.
        "Passing" passing: i64,
        /// The weight while a check is in the warning state.
        "Warning" warning: i64,
    }
}

/// Unset weights are omitted, so that a registration gets the agent's default weights.
impl Omit for Weights {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

object! {
    /// An alternative address of a service instance.
    ServiceAddress / ServiceAddressJson<'a> {
        /// The host.
        "Address" address: String => &'a str,
        /// The port.
        "Port" port: i64,
    }
}

object! {
    /// A service instance, without its node.
    Service / ServiceJson<'a> {
        /// The ID, which is unique on the node.
        "ID" id: String => &'a str,
        /// The name of the service.
        "Service" service: String => &'a str,
        /// The tags.
        "Tags" tags: Vec<String> => Option<&'a [String]>,
        /// The metadata.
        "Meta" meta: BTreeMap<String, String> => &'a BTreeMap<String, String>,
        /// The address. Empty if the instance uses its node's address.
        "Address" address: String => &'a str,
        /// Additional addresses, keyed by names such as `lan` and `wan`.
        "TaggedAddresses" [skip_serializing_if = "Omit::is_empty"]
        tagged_addresses: BTreeMap<String, ServiceAddress> => Option<BTreeMap<&'a str, ServiceAddressJson<'a>>>,
        /// The port.
        "Port" port: i64,
        /// The weights in DNS answers.
        "Weights" [skip_serializing_if = "Omit::is_empty"] weights: Weights => WeightsJson,
        /// Whether the agent keeps tag changes that were made directly in the catalog.
        "EnableTagOverride" enable_tag_override: bool,
        /// The index of the write that created the object.
        "CreateIndex" create_index: u64,
        /// The index of the last write that changed the object.
        "ModifyIndex" modify_index: u64,
    }
}

object! {
    /// A health check.
    Check / CheckJson<'a> {
        /// The name of the node.
        "Node" node: String => &'a str,
        /// The ID, which is unique on the node.
        "CheckID" id: String => &'a str,
        /// The display name.
        "Name" name: String => &'a str,
        /// The status: `passing`, `warning` or `critical`.
        "Status" status: String => &'a str,
        /// A description for operators.
        "Notes" notes: String => &'a str,
        /// The output of the last run.
        "Output" output: String => &'a str,
        /// The ID of the service instance. Empty for a node check.
        "ServiceID" service_id: String => &'a str,
        /// The name of the service. Empty for a node check.
        "ServiceName" service_name: String => &'a str,
        /// The tags of the service instance.
        "ServiceTags" service_tags: Vec<String> => &'a [String],
        /// The type, such as `ttl` or `http`.
        "Type" kind: String => &'a str,
        /// The definition, if an external monitor runs the check.
        "Definition" [skip_serializing_if = "Omit::is_empty"]
        definition: Option<CheckDefinition> => Option<Box<CheckDefinitionJson<'a>>>,
        /// The index of the write that created the object.
        "CreateIndex" create_index: u64,
        /// The index of the last write that changed the object.
        "ModifyIndex" modify_index: u64,
    }
}

object! {
    /// The definition of a check that an external monitor runs. Durations are strings such as `10s`.
    CheckDefinition / CheckDefinitionJson<'a> {
        /// The interval between runs.
        "Interval" [skip_serializing_if = "Omit::is_empty"] interval: String,
        /// The timeout of one run.
        "Timeout" [skip_serializing_if = "Omit::is_empty"] timeout: String,
        /// How long the check may be critical before its service is deregistered.
        "DeregisterCriticalServiceAfter" [skip_serializing_if = "Omit::is_empty"]
        deregister_critical_service_after: String,
        /// The URL of an HTTP check.
        "HTTP" [skip_serializing_if = "Omit::is_empty"] http: String => &'a str,
        /// The server name that the TLS certificate must match.
        "TLSServerName" [skip_serializing_if = "Omit::is_empty"] tls_server_name: String => &'a str,
        /// Whether TLS certificate verification is skipped.
        "TLSSkipVerify" [skip_serializing_if = "Omit::is_empty"] tls_skip_verify: bool,
        /// The headers of the HTTP request.
        "Header" [skip_serializing_if = "Omit::is_empty"]
        header: BTreeMap<String, Vec<String>> => &'a BTreeMap<String, Vec<String>>,
        /// The method of the HTTP request.
        "Method" [skip_serializing_if = "Omit::is_empty"] method: String => &'a str,
        /// The body of the HTTP request.
        "Body" [skip_serializing_if = "Omit::is_empty"] body: String => &'a str,
        /// The address of a TCP check.
        "TCP" [skip_serializing_if = "Omit::is_empty"] tcp: String => &'a str,
        /// The address of a gRPC check.
        "GRPC" [skip_serializing_if = "Omit::is_empty"] grpc: String => &'a str,
        /// Whether the gRPC check uses TLS.
        "GRPCUseTLS" [skip_serializing_if = "Omit::is_empty"] grpc_use_tls: bool,
    }
}

object! {
    /// A service instance with its node, as `/v1/catalog/service` returns it.
    CatalogService / CatalogServiceJson<'a> {
        /// The UUID of the node.
        "ID" id: String => &'a str,
        /// The name of the node.
        "Node" node: String => &'a str,
        /// The address of the node.
        "Address" address: String => &'a str,
        /// The datacenter. Empty if it is unknown.
        "Datacenter" [skip_serializing_if = "Omit::is_empty"] datacenter: String => &'a str,
        /// Additional addresses of the node.
        "TaggedAddresses" tagged_addresses: BTreeMap<String, String> => Option<&'a BTreeMap<String, String>>,
        /// The metadata of the node.
        "NodeMeta" node_meta: BTreeMap<String, String> => &'a BTreeMap<String, String>,
        /// The ID of the instance.
        "ServiceID" service_id: String => &'a str,
        /// The name of the service.
        "ServiceName" service_name: String => &'a str,
        /// The tags of the instance.
        "ServiceTags" service_tags: Vec<String> => &'a [String],
        /// The address of the instance. Empty if it uses its node's address.
        "ServiceAddress" service_address: String => &'a str,
        /// Additional addresses of the instance.
        "ServiceTaggedAddresses" [skip_serializing_if = "Omit::is_empty"]
        service_tagged_addresses: BTreeMap<String, ServiceAddress> => Option<BTreeMap<&'a str, ServiceAddressJson<'a>>>,
        /// The port of the instance.
        "ServicePort" service_port: i64,
        /// The weights in DNS answers.
        "ServiceWeights" service_weights: Weights => WeightsJson,
        /// The metadata of the instance.
        "ServiceMeta" service_meta: BTreeMap<String, String> => &'a BTreeMap<String, String>,
        /// Whether the agent keeps tag changes that were made directly in the catalog.
        "ServiceEnableTagOverride" service_enable_tag_override: bool,
        /// The index of the write that created the object.
        "CreateIndex" create_index: u64,
        /// The index of the last write that changed the object.
        "ModifyIndex" modify_index: u64,
    }
}

object! {
    /// A node with its service instances.
    NodeServices / NodeServicesJson<'a> {
        /// The node.
        "Node" node: Node => NodeJson<'a>,
        /// The instances, by ID.
        "Services" services: BTreeMap<String, Service> => ServicesByIdJson<'a>,
    }
}

object! {
    /// A service instance with its node and checks, as `/v1/health/service` returns it.
    ServiceHealth / ServiceHealthJson<'a> {
        /// The node.
        "Node" node: Node => NodeJson<'a>,
        /// The instance.
        "Service" service: Service => ServiceJson<'a>,
        /// The checks of the node and of the instance.
        "Checks" checks: Vec<Check> => Option<ChecksJson<'a>>,
    }
}

impl ServiceHealth {
    /// Returns the instance's address, or the node's address if the instance has none.
    #[must_use]
    pub fn host(&self) -> &str {
        if self.service.address.is_empty() { &self.node.address } else { &self.service.address }
    }
}

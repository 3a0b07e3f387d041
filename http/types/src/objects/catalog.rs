//! The JSON objects for the nodes, services and checks of the catalog.

use std::collections::BTreeMap;

use crate::declare::Omit;

objects! {
    /// A node in the catalog.
    struct Node / NodeJson<'a> {
        /// The UUID, or an empty string.
        "ID" id: String => &'a str,
        /// The name.
        "Node" node: String => &'a str,
        /// The address.
        "Address" address: String => &'a str,
        /// The datacenter.
        "Datacenter"? datacenter: String => &'a str,
        /// Further addresses by name, such as `lan` and `wan`.
        "TaggedAddresses"
        tagged_addresses: BTreeMap<String, String> as "map<string> | null" => Option<&'a BTreeMap<String, String>>,
        /// The metadata.
        "Meta" meta: BTreeMap<String, String> => &'a BTreeMap<String, String>,
        /// The index of the write that created the object.
        "CreateIndex" create_index: u64,
        /// The index of the last write that changed the object.
        "ModifyIndex" modify_index: u64,
        example = r#"{"ID": "fe4b46b9-e338-484c-b8f0-05793e10c5b5", "Node": "one", "Address": "192.0.2.1",
            "Datacenter": "dc1", "TaggedAddresses": {"lan": "192.0.2.1"}, "Meta": {"rack": "4"}, "CreateIndex": 4,
            "ModifyIndex": 5}"#
    }

    /// The weights of a service instance in SRV records.
    struct Weights / WeightsJson {
        /// The weight while all checks pass.
        "Passing" [Option<i64>] passing: i64,
        /// The weight while a check warns. Responses always have this field.
        "Warning" [Option<i64>] warning: i64 as "?",
    }

    /// A further address of a service instance.
    struct ServiceAddress / ServiceAddressJson<'a> {
        /// The host.
        "Address" address: String => &'a str,
        /// The port.
        "Port" port: i64,
    }

    /// A service instance, without its node.
    struct Service / ServiceJson<'a> {
        /// The ID, which is unique on the node.
        "ID" id: String => &'a str,
        /// The name of the service.
        "Service" service: String => &'a str,
        /// The tags.
        "Tags" tags: Vec<String> as "string[] | null" => Option<&'a [String]>,
        /// The metadata.
        "Meta" meta: BTreeMap<String, String> => &'a BTreeMap<String, String>,
        /// The address, or an empty string for the node's address.
        "Address" address: String => &'a str,
        /// Further addresses by name.
        "TaggedAddresses"?
        tagged_addresses: BTreeMap<String, ServiceAddress> => Option<BTreeMap<&'a str, ServiceAddressJson<'a>>>,
        /// The port.
        "Port" port: i64,
        /// The SRV weights.
        "Weights"? weights: Weights => WeightsJson,
        /// Whether the agent preserves tags that other clients set in the catalog.
        "EnableTagOverride" enable_tag_override: bool,
        /// The index of the write that created the object.
        "CreateIndex" create_index: u64,
        /// The index of the last write that changed the object.
        "ModifyIndex" modify_index: u64,
        example = r#"{"ID": "web-1", "Service": "web", "Tags": ["v2"], "Meta": {}, "Address": "", "Port": 8080,
            "Weights": {"Passing": 1, "Warning": 1}, "EnableTagOverride": false, "CreateIndex": 7, "ModifyIndex": 7}"#
    }

    /// A health check.
    struct Check / CheckJson<'a> {
        /// The name of the node.
        "Node" node: String => &'a str,
        /// The ID, which is unique on the node.
        "CheckID" id: String => &'a str,
        /// The display name.
        "Name" name: String => &'a str,
        /// `passing`, `warning` or `critical`.
        "Status" status: String => &'a str,
        /// Free text for operators.
        "Notes" notes: String => &'a str,
        /// The output of the last run.
        "Output" output: String => &'a str,
        /// The ID of the service instance, or an empty string for a node check.
        "ServiceID" service_id: String => &'a str,
        /// The name of the service, or an empty string.
        "ServiceName" service_name: String => &'a str,
        /// The tags of the service instance.
        "ServiceTags" service_tags: Vec<String> => &'a [String],
        /// The kind, such as `ttl` or `http`.
        "Type" kind: String => &'a str,
        /// The definition, if an external monitor runs the check.
        "Definition"? definition: Option<CheckDefinition> => Option<Box<CheckDefinitionJson<'a>>>,
        /// The index of the write that created the object.
        "CreateIndex" create_index: u64,
        /// The index of the last write that changed the object.
        "ModifyIndex" modify_index: u64,
        example = r#"{"Node": "one", "CheckID": "service:web-1", "Name": "Service 'web' check", "Status": "passing",
            "Notes": "", "Output": "", "ServiceID": "web-1", "ServiceName": "web", "ServiceTags": ["v2"],
            "Type": "ttl", "CreateIndex": 7, "ModifyIndex": 8}"#
    }

    /// The definition of a check for an external monitor. Lictor stores it, and never runs it.
    struct CheckDefinition as "ExternalCheck" / CheckDefinitionJson<'a> {
        /// The time between runs.
        "Interval"? [Nanos] interval: String,
        /// The limit for one run.
        "Timeout"? [Nanos] timeout: String,
        /// How long the check may stay critical.
        "DeregisterCriticalServiceAfter"? [Nanos] deregister_critical_service_after: String,
        /// A URL.
        "HTTP"? http: String => &'a str,
        /// The name to verify in the certificate.
        "TLSServerName"? tls_server_name: String => &'a str,
        /// Whether verification is disabled.
        "TLSSkipVerify"? tls_skip_verify: bool,
        /// The headers of the HTTP request.
        "Header"? header: BTreeMap<String, Vec<String>> => &'a BTreeMap<String, Vec<String>>,
        /// The method of the HTTP request.
        "Method"? method: String => &'a str,
        /// The body of the HTTP request.
        "Body"? body: String => &'a str,
        /// The address of a TCP check.
        "TCP"? tcp: String => &'a str,
        /// The address of a gRPC check.
        "GRPC"? grpc: String => &'a str,
        /// Whether the gRPC check uses TLS.
        "GRPCUseTLS"? grpc_use_tls: bool,
    }

    /// A service instance with its node.
    struct CatalogService as "Instance" / CatalogServiceJson<'a> {
        /// The UUID of the node, or an empty string.
        "ID" id: String => &'a str,
        /// The name of the node.
        "Node" node: String => &'a str,
        /// The address of the node.
        "Address" address: String => &'a str,
        /// The datacenter.
        "Datacenter"? datacenter: String => &'a str,
        /// Further addresses of the node.
        "TaggedAddresses"
        tagged_addresses: BTreeMap<String, String> as "map<string> | null" => Option<&'a BTreeMap<String, String>>,
        /// The metadata of the node.
        "NodeMeta" node_meta: BTreeMap<String, String> => &'a BTreeMap<String, String>,
        /// The ID of the instance.
        "ServiceID" service_id: String => &'a str,
        /// The name of the service.
        "ServiceName" service_name: String => &'a str,
        /// The tags of the instance.
        "ServiceTags" service_tags: Vec<String> => &'a [String],
        /// The address of the instance, or an empty string for the node's address.
        "ServiceAddress" service_address: String => &'a str,
        /// Further addresses of the instance.
        "ServiceTaggedAddresses"?
        service_tagged_addresses: BTreeMap<String, ServiceAddress> => Option<BTreeMap<&'a str, ServiceAddressJson<'a>>>,
        /// The port of the instance.
        "ServicePort" service_port: i64,
        /// The SRV weights.
        "ServiceWeights" service_weights: Weights => WeightsJson,
        /// The metadata of the instance.
        "ServiceMeta" service_meta: BTreeMap<String, String> => &'a BTreeMap<String, String>,
        /// Whether the agent preserves tags that other clients set in the catalog.
        "ServiceEnableTagOverride" service_enable_tag_override: bool,
        /// The index of the write that created the object.
        "CreateIndex" create_index: u64,
        /// The index of the last write that changed the object.
        "ModifyIndex" modify_index: u64,
        example = r#"{"ID": "", "Node": "db1", "Address": "192.0.2.9", "Datacenter": "dc1", "TaggedAddresses": null,
            "NodeMeta": {}, "ServiceID": "db", "ServiceName": "db", "ServiceTags": [], "ServiceAddress": "",
            "ServicePort": 5432, "ServiceWeights": {"Passing": 1, "Warning": 1}, "ServiceMeta": {},
            "ServiceEnableTagOverride": false, "CreateIndex": 7, "ModifyIndex": 7}"#
    }

    /// A node with its service instances.
    struct NodeServices / NodeServicesJson<'a> {
        /// The node.
        "Node" node: Node => NodeJson<'a>,
        /// The instances by ID.
        "Services" services: BTreeMap<String, Service> => ServicesByIdJson<'a>,
        example = r#"{"Node": "@Node", "Services": {"web-1": "@Service"}}"#
    }

    /// A node with a list of its service instances. Both fields are `null` if the node does not exist.
    schema NodeServiceList {
        "Node" node: Option<Node> = "The node.",
        "Services" services: Option<Vec<Service>> = "The instances.",
        example = r#"{"Node": "@Node", "Services": ["@Service"]}"#
    }

    /// A service instance with its node and checks.
    struct ServiceHealth / ServiceHealthJson<'a> {
        /// The node.
        "Node" node: Node => NodeJson<'a>,
        /// The instance.
        "Service" service: Service => ServiceJson<'a>,
        /// The checks of the node and the instance. Only prepared queries use `null` for none.
        "Checks" checks: Vec<Check> as "Check[] | null" => Option<ChecksJson<'a>>,
        example = r#"{"Node": "@Node", "Service": "@Service", "Checks": ["@Check"]}"#
    }

    /// A node to register, optionally with a service and checks.
    #[must_use]
    struct Registration {
        /// The name of the node.
        "Node" node: String,
        /// The address of the node.
        "Address" address: String,
        /// A UUID.
        "ID"? id: String,
        /// Further addresses by name.
        "TaggedAddresses"? tagged_addresses: Option<BTreeMap<String, String>>,
        /// The metadata of the node.
        "NodeMeta"? node_meta: BTreeMap<String, String>,
        /// A service instance.
        "Service"? [Option<WrittenService>] service: Option<Service>,
        /// One check.
        "Check"? [Option<WrittenCheck>] check: Option<Check>,
        /// Several checks.
        "Checks"? [Vec<WrittenCheck>] checks: Vec<Check>,
        /// Overrides `?dc`.
        "Datacenter"? datacenter: String,
        /// Preserves an existing node.
        "SkipNodeUpdate"? skip_node_update: bool,
        example = r#"{"Node": "db1", "Address": "192.0.2.9", "Service": {"Service": "db", "Port": 5432}}"#
    }

    /// A service instance to write to the catalog.
    schema WrittenService as "CatalogService" {
        ..settings: ServiceSettings,
        "Service"? service: String = "The name, which writes require.",
        "ModifyIndex"? modify_index: u64 = "The index that a transaction compares with.",
    }

    /// A check to write to the catalog.
    schema WrittenCheck as "CatalogCheck" {
        "Node"? node: String = "The name of the node.",
        "CheckID"? check_id: CheckId = "The ID (the name).",
        "Name"? name: String = "The display name.",
        "Status"? status: String as "'passing' | 'warning' | 'critical'" = "The status (`critical`).",
        "Type"? kind: String = "The kind, such as `http`.",
        "Notes"? notes: String = "Free text.",
        "Output"? output: String = "The output of the last run.",
        "ServiceID"? service_id: String = "The ID of the check's service instance.",
        "ServiceName"? service_name: String = "The name of that service.",
        "Definition"? definition: Option<CheckDefinition> = "A definition that is stored, and never run.",
        "ModifyIndex"? modify_index: u64 = "The index that a transaction compares with.",
    }

    /// A node, service instance or check to remove.
    schema Deregistration {
        "Node" node: String = "The name of the node.",
        "ServiceID"? service_id: String = "Removes only this instance.",
        "CheckID"? check_id: CheckId = "Removes only this check.",
        "Datacenter"? datacenter: String = "Overrides `?dc`.",
        example = r#"{"Node": "db1", "ServiceID": "db"}"#
    }
}

/// Unset weights are omitted, so that a registration gets the agent's default weights.
impl Omit for Weights {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl ServiceHealth {
    /// Returns the instance's address, or the node's address if the instance has none.
    #[must_use]
    pub fn host(&self) -> &str {
        if self.service.address.is_empty() { &self.node.address } else { &self.service.address }
    }
}

impl Registration {
    /// Creates the registration of a node.
    pub fn new(node: impl Into<String>, address: impl Into<String>) -> Self {
        Self { node: node.into(), address: address.into(), ..Self::default() }
    }

    /// Adds metadata to the node.
    pub fn meta(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.node_meta.insert(key.into(), value.into());
        self
    }

    /// Sets the service instance.
    pub fn service(self, service: Service) -> Self {
        Self { service: Some(service), ..self }
    }

    /// Adds a check to the node.
    pub fn check(mut self, mut check: Check) -> Self {
        check.node.clone_from(&self.node);
        self.checks.push(check);
        self
    }
}

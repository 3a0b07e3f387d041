//! JSON of nodes, services and checks, for all endpoints that return them. The types borrow from the agent's response, which may hold
//! thousands of records. Fields are in Consul's order. Fields of later Consul releases that carry no information in Lictor are included for
//! clients that expect them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use lictor_core::api::catalog::{Check, HealthCheckDefinition, Node, Service, Weights};
use lictor_core::duration;
use serde::{Serialize, Serializer};

/// Weights of a service in DNS answers.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct WeightsJson {
    passing: i64,
    warning: i64,
}

impl From<&Service> for WeightsJson {
    fn from(service: &Service) -> Self {
        let Weights { passing, warning } = service.weights();
        Self { passing, warning }
    }
}

/// Tagged address of a service: an alternative address, for example for the WAN.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct AddressJson<'a> {
    address: &'a str,
    port: i64,
}

/// Returns the tagged addresses of a service, if it has any.
pub(crate) fn tagged_addresses(service: &Service) -> Option<BTreeMap<&str, AddressJson<'_>>> {
    let all = &service.details.as_ref()?.tagged_addresses;
    let all = all.iter().map(|(kind, at)| (&**kind, AddressJson { address: &at.address, port: at.port }));
    Some(all.collect::<BTreeMap<_, _>>()).filter(|all| !all.is_empty())
}

/// Node, as JSON.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct NodeJson<'n> {
    #[serde(rename = "ID")]
    id: &'n str,
    node: &'n str,
    address: &'n str,
    #[serde(skip_serializing_if = "str::is_empty")]
    datacenter: &'n str,
    tagged_addresses: Option<&'n BTreeMap<String, String>>,
    meta: &'n BTreeMap<String, String>,
    create_index: u64,
    modify_index: u64,
}

impl<'n> NodeJson<'n> {
    /// Converts a node. `datacenter` is empty if the node's datacenter is unknown.
    pub(crate) fn new(node: &'n Node, datacenter: &'n str) -> Self {
        Self {
            id: &node.id,
            node: &node.name,
            address: &node.address,
            datacenter,
            tagged_addresses: node.tagged_addresses.as_ref(),
            meta: &node.meta,
            create_index: node.create_index.0,
            modify_index: node.modify_index.0,
        }
    }
}

/// Service instance without its node.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ServiceJson<'s> {
    #[serde(rename = "ID")]
    id: &'s str,
    service: &'s str,
    tags: Option<&'s [String]>,
    meta: &'s BTreeMap<String, String>,
    address: &'s str,
    #[serde(skip_serializing_if = "Option::is_none")]
    tagged_addresses: Option<BTreeMap<&'s str, AddressJson<'s>>>,
    port: i64,
    weights: WeightsJson,
    enable_tag_override: bool,
    create_index: u64,
    modify_index: u64,
}

impl<'s> From<&'s Service> for ServiceJson<'s> {
    fn from(service: &'s Service) -> Self {
        Self {
            id: &service.id,
            service: &service.name,
            tags: service.tags.as_deref(),
            meta: &service.meta,
            address: &service.address,
            tagged_addresses: tagged_addresses(service),
            port: service.port,
            weights: service.into(),
            enable_tag_override: service.enable_tag_override,
            create_index: service.create_index.0,
            modify_index: service.modify_index.0,
        }
    }
}

/// Check, as JSON.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct CheckJson<'c> {
    node: &'c str,
    #[serde(rename = "CheckID")]
    id: &'c str,
    name: &'c str,
    status: &'c str,
    notes: &'c str,
    output: &'c str,
    #[serde(rename = "ServiceID")]
    service_id: &'c str,
    service_name: &'c str,
    service_tags: &'c [String],
    #[serde(rename = "Type")]
    pub(crate) kind: &'c str,
    #[serde(skip_serializing_if = "Option::is_none")]
    definition: Option<Box<DefinitionJson<'c>>>,
    create_index: u64,
    modify_index: u64,
}

impl<'c> From<&'c Check> for CheckJson<'c> {
    fn from(check: &'c Check) -> Self {
        Self {
            node: &check.node,
            id: &check.id,
            name: &check.name,
            status: &check.status,
            notes: &check.notes,
            output: &check.output,
            service_id: &check.service_id,
            service_name: &check.service_name,
            service_tags: &check.service_tags,
            kind: check.type_name(),
            definition: check.definition.as_deref().map(|definition| Box::new(definition.into())),
            create_index: check.create_index.0,
            modify_index: check.modify_index.0,
        }
    }
}

/// Definition of a check that an external monitor runs. Unset fields are omitted.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct DefinitionJson<'d> {
    #[serde(skip_serializing_if = "String::is_empty")]
    interval: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    timeout: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    deregister_critical_service_after: String,
    #[serde(rename = "HTTP", skip_serializing_if = "str::is_empty")]
    http: &'d str,
    #[serde(rename = "TLSServerName", skip_serializing_if = "str::is_empty")]
    tls_server_name: &'d str,
    #[serde(rename = "TLSSkipVerify", skip_serializing_if = "std::ops::Not::not")]
    tls_skip_verify: bool,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    header: &'d BTreeMap<String, Vec<String>>,
    #[serde(skip_serializing_if = "str::is_empty")]
    method: &'d str,
    #[serde(skip_serializing_if = "str::is_empty")]
    body: &'d str,
    #[serde(rename = "TCP", skip_serializing_if = "str::is_empty")]
    tcp: &'d str,
    #[serde(rename = "GRPC", skip_serializing_if = "str::is_empty")]
    grpc: &'d str,
    #[serde(rename = "GRPCUseTLS", skip_serializing_if = "std::ops::Not::not")]
    grpc_use_tls: bool,
}

impl<'d> From<&'d HealthCheckDefinition> for DefinitionJson<'d> {
    fn from(definition: &'d HealthCheckDefinition) -> Self {
        let text = |length: Duration| if length.is_zero() { String::new() } else { duration::format(length) };
        Self {
            interval: text(definition.interval),
            timeout: text(definition.timeout),
            deregister_critical_service_after: text(definition.deregister_critical_service_after),
            http: &definition.http,
            tls_server_name: &definition.tls_server_name,
            tls_skip_verify: definition.tls_skip_verify,
            header: &definition.header,
            method: &definition.method,
            body: &definition.body,
            tcp: &definition.tcp,
            grpc: &definition.grpc,
            grpc_use_tls: definition.grpc_use_tls,
        }
    }
}

/// List of checks, with the service that they are returned with, if any.
pub(crate) struct ChecksJson<'c>(pub(crate) &'c [Arc<Check>], pub(crate) Option<&'c Service>);

impl Serialize for ChecksJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(
            self.0
                .iter()
                .map(|check| CheckJson { service_tags: check.tags_of_service(self.1), ..CheckJson::from(&**check) }),
        )
    }
}

//! Converts stored nodes, services and checks to the borrowed JSON types that the endpoints serialize.

use std::collections::BTreeMap;
use std::time::Duration;

use lictor_core::api::catalog::{Check, HealthCheckDefinition, Node, Service, Weights};
use lictor_core::duration;
use serde::{Serialize, Serializer};

use crate::types::{
    CheckDefinitionJson, CheckJson, ChecksJson, NodeJson, ServiceAddressJson, ServiceJson, ServicesByIdJson,
    WeightsJson,
};

impl From<&Service> for WeightsJson {
    fn from(service: &Service) -> Self {
        let Weights { passing, warning } = service.weights();
        Self { passing, warning }
    }
}

/// Returns the tagged addresses of a service, if it has any.
pub(crate) fn tagged_addresses(service: &Service) -> Option<BTreeMap<&str, ServiceAddressJson<'_>>> {
    let all = &service.details.as_ref()?.tagged_addresses;
    let all = all.iter().map(|(kind, at)| (&**kind, ServiceAddressJson { address: &at.address, port: at.port }));
    Some(all.collect::<BTreeMap<_, _>>()).filter(|all| !all.is_empty())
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

impl<'d> From<&'d HealthCheckDefinition> for CheckDefinitionJson<'d> {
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

impl Serialize for ChecksJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(
            self.0
                .iter()
                .map(|check| CheckJson { service_tags: check.tags_of_service(self.1), ..CheckJson::from(&**check) }),
        )
    }
}

impl Serialize for ServicesByIdJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|service| (&service.id, ServiceJson::from(&**service))))
    }
}

//! Access to the fields of a record by their JSON names. Fields are read directly from the record. Converting each
//! record first would cost several times as much as producing the response.

use std::collections::BTreeMap;

use crate::api::agent::Member;
use crate::api::catalog::{Check, Instance, Meta, Node, Service, ServiceAddress, Weights};
use crate::api::health;

/// A borrowed record or field. Variants that include a node also carry the name of its datacenter.
#[derive(Clone, Copy, Debug)]
pub(super) enum Value<'a> {
    /// A field without a value, such as a service mesh field. It is treated as empty.
    Absent,
    Text(&'a str),
    Number(i64),
    Flag(bool),
    List(&'a [String]),
    Map(&'a Meta),
    Addresses(&'a BTreeMap<String, ServiceAddress>),
    Address(&'a ServiceAddress),
    Weights(Weights),
    Node(&'a Node, &'a str),
    Service(&'a Service),
    Instance(&'a Instance, &'a str),
    Check(&'a Check, Option<&'a Service>),
    ChecksOf(&'a health::Instance),
    Health(&'a health::Instance, &'a str),
    /// A member, with its address and tags as the API shows them.
    Member {
        member: &'a Member,
        address: &'a str,
        tags: &'a Meta,
    },
}

impl<'a> Value<'a> {
    /// Returns a field of a record, or an entry of a map.
    pub(super) fn get(self, name: &str) -> Option<Self> {
        Some(match (self, name) {
            (Self::Map(map), _) => Self::Text(map.get(name)?),
            (Self::Addresses(map), _) => Self::Address(map.get(name)?),
            (Self::Address(it), "Address") => Self::Text(&it.address),
            (Self::Address(it), "Port") => Self::Number(it.port),
            (Self::Weights(it), "Passing") => Self::Number(it.passing),
            (Self::Weights(it), "Warning") => Self::Number(it.warning),
            (Self::Node(it, _), "ID") => Self::Text(&it.id),
            (Self::Node(it, _), "Node") => Self::Text(&it.name),
            (Self::Node(it, _), "Address") => Self::Text(&it.address),
            (Self::Node(_, datacenter), "Datacenter") => Self::Text(datacenter),
            (Self::Node(it, _), "TaggedAddresses") => Self::Map(it.tagged_addresses.as_ref()?),
            (Self::Node(it, _), "Meta" | "NodeMeta") => Self::Map(&it.meta),
            (Self::Service(it), "ID") => Self::Text(&it.id),
            (Self::Service(it), "Service" | "Name") => Self::Text(&it.name),
            (Self::Service(it), "Tags") => Self::List(it.tags.as_deref()?),
            (Self::Service(it), "Address") => Self::Text(&it.address),
            (Self::Service(it), "TaggedAddresses") => Self::Addresses(&it.details.as_ref()?.tagged_addresses),
            (Self::Service(it), "Meta") => Self::Map(&it.meta),
            (Self::Service(it), "Port") => Self::Number(it.port),
            (Self::Service(it), "Weights") => Self::Weights(it.weights()),
            (Self::Service(it), "EnableTagOverride") => Self::Flag(it.enable_tag_override),
            (Self::Instance(it, datacenter), _) => match name.strip_prefix("Service") {
                Some(name) => Self::Service(&it.service).get(name)?,
                None => Self::Node(&it.node, datacenter).get(name)?,
            },
            (Self::Check(it, _), "Node") => Self::Text(&it.node),
            (Self::Check(it, _), "CheckID") => Self::Text(&it.id),
            (Self::Check(it, _), "Name") => Self::Text(&it.name),
            (Self::Check(it, _), "Status") => Self::Text(&it.status),
            (Self::Check(it, _), "Notes") => Self::Text(&it.notes),
            (Self::Check(it, _), "Output") => Self::Text(&it.output),
            (Self::Check(it, _), "ServiceID") => Self::Text(&it.service_id),
            (Self::Check(it, _), "ServiceName") => Self::Text(&it.service_name),
            (Self::Check(it, service), "ServiceTags") => Self::List(it.tags_of_service(service)),
            (Self::Check(it, _), "Type") => Self::Text(it.type_name()),
            (Self::Health(it, datacenter), "Node") => Self::Node(&it.node, datacenter),
            (Self::Health(it, _), "Service") => Self::Service(&it.service),
            (Self::Health(it, _), "Checks") => Self::ChecksOf(it),
            (Self::Member { member, .. }, "Name") => Self::Text(&member.name),
            (Self::Member { address, .. }, "Addr") => Self::Text(address),
            (Self::Member { member, .. }, "Port") => Self::Number(member.port.into()),
            (Self::Member { tags, .. }, "Tags") => Self::Map(tags),
            (Self::Member { member, .. }, "Status") => Self::Number(member.status as i64),
            _ => return None,
        })
    }

    pub(super) fn text(self) -> &'a str {
        if let Self::Text(text) = self { text } else { "" }
    }

    pub(super) fn is_empty(self) -> bool {
        match self {
            Self::List(all) => all.is_empty(),
            Self::Map(all) => all.is_empty(),
            Self::Addresses(all) => all.is_empty(),
            Self::ChecksOf(instance) => instance.checks.is_empty(),
            _ => true,
        }
    }

    pub(super) fn contains(self, text: &str) -> bool {
        match self {
            Self::List(all) => all.iter().any(|one| one == text),
            Self::Map(_) | Self::Addresses(_) => self.get(text).is_some(),
            other => other.text().contains(text),
        }
    }
}

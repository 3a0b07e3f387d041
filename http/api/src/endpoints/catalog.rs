//! `/v1/catalog/*`: the nodes and services of the whole datacenter.

use std::sync::Arc;

use lictor_core::api::catalog::{
    Check, Deregistration, Filter, HealthCheckDefinition, Instance, Node, NodeServices, Registration, Request, Service,
    ServiceDetails, Weights,
};
use lictor_core::api::{Error, Response};
use serde_json::json;
use uuid::Uuid;

use crate::definition::{details, positive};
use crate::endpoints::catalog_json::tagged_addresses;
use crate::form::{ApiCall, Form, Parsed, Parsing, Shape, decoded, required, text};
use crate::params::Params;
use crate::response::{self, Refusal};
use crate::schema::{self, Body};
use crate::types::{CatalogServiceJson, NodeJson, NodeServicesJson, ServiceJson, ServicesByIdJson};
use crate::unsupported_fields;

/// The fields of Consul's request type that carry a token. Clients also send the token as a header or parameter.
const TOKEN_FIELDS: [&str; 2] = ["WriteRequest", "Token"];

/// Parses the registration of a node, with an optional service and checks.
pub(crate) fn register(form: Form<'_>) -> Parsing {
    let (datacenter, keeps_node, registration) = decoded(&form.body()?, |fields: Body<'_, schema::Registration>| {
        (fields.datacenter(), fields.skip_node_update(), Box::new(registration(fields)))
    })?;
    let id = &registration.node.id;
    if !id.is_empty() && Uuid::try_parse(id).is_err() {
        return Err(Refusal::of(&Error::Invalid(format!("Bad node ID: {id:?} is not a UUID"))).into());
    }
    let request = if keeps_node { Request::RegisterKeepingNode(registration) } else { Request::Register(registration) };
    write(request, &datacenter, form)
}

pub(crate) fn deregister(form: Form<'_>) -> Parsing {
    let (datacenter, deregistration) = decoded(&form.body()?, |fields: Body<'_, schema::Deregistration>| {
        (fields.datacenter(), deregistration(fields))
    })?;
    write(Request::Deregister(deregistration), &datacenter, form)
}

/// Returns the call for a write. A datacenter in the body takes precedence over the query parameter.
fn write(request: Request, datacenter: &str, form: Form<'_>) -> Parsing {
    let named = Some(datacenter.to_ascii_lowercase()).filter(|name| !name.is_empty());
    let datacenter = named.or_else(|| form.params.datacenter());
    Ok(Parsed::Call(ApiCall::new(request, datacenter, Shape::Json)))
}

pub(crate) fn datacenters(form: Form<'_>) -> Parsing {
    form.call_here(Request::Datacenters, Shape::Json)
}

/// Parses a request for all nodes.
pub(crate) fn all_nodes(form: Form<'_>) -> Parsing {
    form.call(Request::Nodes { read: form.params.read_options()?, filter: filter(form.params) }, Shape::Read)
}

/// Parses a request for the names of all services.
pub(crate) fn services(form: Form<'_>) -> Parsing {
    let node_meta = filter(form.params).node_meta;
    form.call(Request::Services { read: form.params.read_options()?, node_meta }, Shape::Read)
}

/// Parses a request for the instances of a service.
pub(crate) fn instances_of(form: Form<'_>) -> Parsing {
    let request = Request::Service {
        read: form.params.read_options()?,
        name: required(form.name, "Missing service name")?,
        tag: form.params.first("tag").map(text),
        filter: filter(form.params),
    };
    form.call(request, Shape::Read)
}

/// Parses a request to read a node and its services. In the response, the services are keyed by ID.
pub(crate) fn node(form: Form<'_>) -> Parsing {
    let read = form.params.read_options()?;
    form.call(Request::Node { name: required(form.name, "Missing node name")?, read }, Shape::Read)
}

/// Parses a request for a node and its services. The response gives the services as a JSON array.
pub(crate) fn node_services(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let shape = Shape::Own(|reply, target| {
        let Ok(Response::NodeServices(read)) = reply else { return reply.as_ref().err().map(response::failed_read) };
        let node = read.value.as_ref().map(|found| NodeJson::new(&found.node, target.datacenter));
        let services = read
            .value
            .as_ref()
            .map(|found| found.services.iter().map(|it| ServiceJson::from(&**it)).collect::<Vec<_>>());
        Some(response::read(&read.meta, &json!({ "Node": node, "Services": services }), target))
    });
    form.call(
        Request::Node { read: form.params.read_options()?, name: required(form.name, "Missing node name")? },
        shape,
    )
}

/// Parses the `?near` and `?node-meta` parameters.
pub(crate) fn filter(params: &Params<'_>) -> Filter {
    let pair = |pair: &[u8]| {
        let text = text(pair);
        let (name, value) = text.split_once(':').unwrap_or((&text, ""));
        (name.to_owned(), value.to_owned())
    };
    Filter {
        near: params.text("near").map(std::borrow::Cow::into_owned),
        node_meta: params.all("node-meta").map(pair).collect(),
    }
}

fn registration(fields: Body<'_, schema::Registration>) -> Registration {
    unsupported_fields::refuse_scope(&fields);
    fields.ignore(&TOKEN_FIELDS);
    fields.ignore(&["Locality", "CreateIndex", "ModifyIndex"]);
    Registration {
        node: Node {
            id: fields.id(),
            name: fields.node(),
            address: fields.address(),
            tagged_addresses: fields.tagged_addresses(),
            meta: fields.node_meta(),
            ..Node::default()
        },
        service: fields.service().read(service),
        checks: fields.checks().read(check).into_iter().chain(fields.check().read(check)).collect(),
    }
}

/// Parses a service, without its node, from JSON fields.
pub(crate) fn service(fields: Body<'_, schema::WrittenService>) -> Service {
    unsupported_fields::refuse_service(&fields);
    // Clients write back these fields of a service that they have read.
    fields.ignore(&[
        "Datacenter",
        "Locality",
        "ContentHash",
        "LocallyRegisteredAsSidecar",
        "CreateIndex",
        "ModifyIndex",
    ]);
    let settings = fields.settings();
    Service {
        id: settings.id(),
        name: fields.service(),
        tags: settings.tags(),
        address: settings.address(),
        port: settings.port(),
        enable_tag_override: settings.enable_tag_override(),
        meta: settings.meta(),
        details: details(settings, 0).and_then(|details| {
            let is_unset = details.weights == Weights { passing: 0, warning: 0 };
            let weights = if is_unset { Weights::default() } else { details.weights };
            ServiceDetails::of(weights, details.tagged_addresses)
        }),
        ..Service::default()
    }
}

/// Parses a check from JSON fields.
pub(crate) fn check(fields: Body<'_, schema::WrittenCheck>) -> Check {
    unsupported_fields::refuse_scope(&fields);
    // Clients write back these fields of a check that they have read.
    fields.ignore(&["ServiceTags", "ExposedPort", "Interval", "Timeout", "CreateIndex", "ModifyIndex"]);
    Check {
        node: fields.node(),
        id: fields.check_id(),
        name: fields.name(),
        status: fields.status(),
        kind: fields.kind(),
        notes: fields.notes(),
        output: fields.output(),
        service_id: fields.service_id(),
        service_name: fields.service_name(),
        definition: fields.definition().read(definition).filter(|definition| **definition != Default::default()),
        ..Check::default()
    }
}

fn definition(fields: Body<'_, schema::CheckDefinition>) -> Box<HealthCheckDefinition> {
    unsupported_fields::refuse_definition(&fields);
    // Consul accepts any field here, and clients rely on that. The definition only informs external monitors.
    fields.ignore_unknown();
    Box::new(HealthCheckDefinition {
        grpc: fields.grpc(),
        grpc_use_tls: fields.grpc_use_tls(),
        interval: positive(fields.interval()),
        timeout: positive(fields.timeout()),
        deregister_critical_service_after: positive(fields.deregister_critical_service_after()),
        http: fields.http(),
        tls_server_name: fields.tls_server_name(),
        tls_skip_verify: fields.tls_skip_verify(),
        header: fields.header(),
        method: fields.method(),
        body: fields.body(),
        tcp: fields.tcp(),
    })
}

fn deregistration(fields: Body<'_, schema::Deregistration>) -> Deregistration {
    unsupported_fields::refuse_scope(&fields);
    fields.ignore(&TOKEN_FIELDS);
    fields.ignore(&["Address"]);
    Deregistration { node: fields.node(), service_id: fields.service_id(), check_id: fields.check_id() }
}

/// Converts nodes to JSON.
pub(crate) fn nodes<'n>(nodes: &'n [Arc<Node>], datacenter: &'n str) -> Vec<NodeJson<'n>> {
    nodes.iter().map(|node| NodeJson::new(node, datacenter)).collect()
}

/// Converts instances of a service to JSON.
pub(crate) fn instances<'i>(instances: &'i [Instance], datacenter: &'i str) -> Vec<CatalogServiceJson<'i>> {
    instances.iter().map(|instance| CatalogServiceJson::new(instance, datacenter)).collect()
}

impl<'i> CatalogServiceJson<'i> {
    pub(crate) fn new(instance: &'i Instance, datacenter: &'i str) -> Self {
        let Instance { node, service } = instance;
        Self {
            id: &node.id,
            node: &node.name,
            address: &node.address,
            datacenter,
            tagged_addresses: node.tagged_addresses.as_ref(),
            node_meta: &node.meta,
            service_id: &service.id,
            service_name: &service.name,
            service_tags: service.tags.as_deref().unwrap_or_default(),
            service_address: &service.address,
            service_tagged_addresses: tagged_addresses(service),
            service_port: service.port,
            service_weights: (&**service).into(),
            service_meta: &service.meta,
            service_enable_tag_override: service.enable_tag_override,
            create_index: service.create_index.0,
            modify_index: service.modify_index.0,
        }
    }
}

impl<'n> NodeServicesJson<'n> {
    pub(crate) fn new(found: &'n NodeServices, datacenter: &'n str) -> Self {
        Self { node: NodeJson::new(&found.node, datacenter), services: ServicesByIdJson(&found.services) }
    }
}

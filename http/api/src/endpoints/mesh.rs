//! Stubs for the service mesh, namespaces, partitions and peering, which Lictor does not support. The responses match
//! those of Consul with these features disabled, so that clients recognize them.

use http::{HeaderMap, HeaderName, Method, StatusCode};
use lictor_core::api::catalog::{Filter, Request};
use lictor_core::api::{Read, ReadOptions, Response, health};

use crate::form::{Form, Parsing, Route, Shape, required, text};
use crate::params::Params;
use crate::response::{self, Refusal};

const NO_PEERING: &str = "peering must be enabled to use this endpoint";

/// The query parameter, header and display name of each Consul Enterprise scope.
static SCOPES: [(&str, HeaderName, &str); 2] = [
    ("ns", HeaderName::from_static("x-consul-namespace"), "Namespaces"),
    ("partition", HeaderName::from_static("x-consul-partition"), "Partitions"),
];

/// Rejects a request for a non-default namespace, partition, peer or sameness group. Such a request is not meant for
/// this cluster's data and must not affect it.
pub(crate) fn check_scope(route: &Route, params: &Params<'_>, headers: &HeaderMap) -> Result<(), Refusal> {
    for (param, header, what) in &SCOPES {
        if params.first(param).is_some_and(is_other)
            || crate::headers::find(headers, header).is_some_and(|name| is_other(name.as_bytes()))
        {
            return Err(enterprise_only(param, what));
        }
    }
    if params.is_empty() { Ok(()) } else { check_scope_params(route, params) }
}

/// Checks the scopes that have no header.
fn check_scope_params(route: &Route, params: &Params<'_>) -> Result<(), Refusal> {
    if params.text("peer").is_some() {
        return Err(Refusal::bad_request(NO_PEERING));
    }
    let refused = match route.path {
        "health/service/" => {
            let given = ["sg", "sameness-group"].into_iter().find(|param| params.text(param).is_some());
            given.map(|param| (param, "Sameness groups"))
        }
        "acl/tokens" => params.first("authmethod-ns").is_some_and(is_other).then_some(("authmethod-ns", "Namespaces")),
        _ => None,
    };
    refused.map_or(Ok(()), |(param, what)| Err(enterprise_only(param, what)))
}

/// Returns whether a scope's name differs from that of the default scope.
fn is_other(name: &[u8]) -> bool {
    !matches!(name, b"" | b"default")
}

fn enterprise_only(param: &str, what: &str) -> Refusal {
    Refusal::bad_request(format!(
        "Bad request: Invalid query parameter: {param:?} - {what} are a Consul Enterprise feature"
    ))
}

pub(crate) fn mesh(_: Form<'_>) -> Parsing {
    Err(Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, "Connect must be enabled in order to use this endpoint").into())
}

pub(crate) fn peering(_: Form<'_>) -> Parsing {
    Err(Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, NO_PEERING).into())
}

/// Parses a request for the mesh's configuration entries. Reads return no entries, and other methods are rejected.
pub(crate) fn mesh_configuration(form: Form<'_>) -> Parsing {
    if form.method != Method::GET {
        return mesh(form);
    }
    if let Some((kind, name)) = text(form.name).split_once('/') {
        return Err(
            Refusal::new(StatusCode::NOT_FOUND, format!("Config entry not found for {kind:?} / {name:?}")).into()
        );
    }
    mesh_instances(form)
}

/// Parses a request for a service's mesh instances. The result is always an empty list. A blocking query still waits
/// for the service to change, like a query for its ordinary instances.
pub(crate) fn mesh_instances(form: Form<'_>) -> Parsing {
    let (name, read) = service_and_options(form)?;
    form.call(Request::Service { name, tag: None, filter: Filter::default(), read }, EMPTY_LIST)
}

/// Parses the `/v1/health` variant of a `mesh_instances` request. This variant supports different fields in `?filter`.
pub(crate) fn mesh_health(form: Form<'_>) -> Parsing {
    let (name, read) = service_and_options(form)?;
    form.call(health::Request::Service { name, tag: None, passing: false, filter: Filter::default(), read }, EMPTY_LIST)
}

const EMPTY_LIST: Shape = Shape::Own(|reply, target| match reply {
    Ok(Response::Instances(Read { meta, .. }) | Response::HealthOf(Read { meta, .. })) => {
        Some(response::read(meta, &[(); 0], target))
    }
    _ => None,
});

fn service_and_options(form: Form<'_>) -> Result<(String, ReadOptions), Refusal> {
    form.check_method()?;
    let read = form.params.read_options()?;
    Ok((required(form.name, "Missing service name")?, read))
}

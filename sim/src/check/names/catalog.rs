//! Models of catalog reads with `?near`, and of `translate_wan_addrs`.

use std::sync::Arc;

use lictor_core::api::catalog::{self, Check, Node, Service};
use lictor_core::api::{Request, Response, health};

use super::{State, Window};
use crate::check::CheckOutcome;
use crate::require;

/// A row in a list, identified by its node name and its ID on that node.
type Row = (String, String);

/// Returns a node as other datacenters see it.
fn wan_node(node: &Node) -> Arc<Node> {
    let wan = node.tagged_addresses.iter().flatten().find(|(kind, address)| *kind == "wan" && !address.is_empty());
    Arc::new(Node { address: wan.map_or(&node.address, |(_, address)| address).clone(), ..node.clone() })
}

/// Returns a service as other datacenters see it.
fn wan_service(service: &Service) -> Arc<Service> {
    let mut translated = service.clone();
    if let Some(wan) = service.details.as_ref().and_then(|details| details.tagged_addresses.get("wan"))
        && !wan.address.is_empty()
    {
        translated.address.clone_from(&wan.address);
        if wan.port != 0 {
            translated.port = wan.port;
        }
    }
    Arc::new(translated)
}

pub(super) fn translate_node(node: &mut Arc<Node>) {
    *node = wan_node(node);
}

pub(super) fn translate(instance: &mut health::Instance) {
    (instance.node, instance.service) = (wan_node(&instance.node), wan_service(&instance.service));
}

/// Checks WAN address translation. Rewrites the addresses in `response` as the HTTP server would, and compares the
/// result with the model's.
pub(crate) fn check_translation(response: &Response, asked: Option<&str>, own: &str) -> CheckOutcome {
    let mut actual = response.clone();
    if actual.is_from_other_datacenter(asked, own) {
        actual.use_wan_addresses();
    }
    let mut expected = response.clone();
    match &mut expected {
        Response::Executed(read) if read.value.datacenter == own => {}
        Response::Executed(read) => read.value.instances.iter_mut().for_each(translate),
        _ if asked.unwrap_or(own) == own => {}
        Response::HealthOf(read) => read.value.iter_mut().for_each(translate),
        Response::Nodes(read) => read.value.iter_mut().for_each(translate_node),
        Response::Instances(read) => {
            for instance in &mut read.value {
                (instance.node, instance.service) = (wan_node(&instance.node), wan_service(&instance.service));
            }
        }
        Response::NodeServices(read) => {
            if let Some(found) = &mut read.value {
                translate_node(&mut found.node);
                found.services = found.services.iter().map(|service| wan_service(service)).collect();
            }
        }
        _ => {}
    }
    require!(
        actual == expected,
        "catalog/wan-addresses",
        [],
        "WAN address translation in datacenter {own} turned a response from datacenter {asked:?} into {actual:?}, \
         expected {expected:?}"
    );
    Ok(())
}

/// Checks the contents and order of a list response. `agent` is the name of the agent that received the call.
pub(crate) fn check_order(
    window: Window<'_>,
    (datacenter, agent): (&str, &str),
    request: &Request,
    response: &Response,
) -> CheckOutcome {
    let Some(actual) = rows_of(response).filter(|_| !window.may_hide(datacenter)) else { return Ok(()) };
    let states = window.states(datacenter);
    require!(
        states.iter().any(|state| expected_rows(state, agent, request).is_none_or(|rows| rows == actual)),
        "catalog/nearest-first",
        [],
        "{agent} answered {request:?} in {datacenter} with {actual:?}, expected {:?}",
        expected_rows(&states[0], agent, request)
    );
    Ok(())
}

/// Returns the rows of a list response, or `None` for any other response.
pub(crate) fn rows_of(response: &Response) -> Option<Vec<Row>> {
    Some(match response {
        Response::Nodes(read) => read.value.iter().map(node_row).collect(),
        Response::Instances(read) => read.value.iter().map(|it| service_row(&it.node, &it.service)).collect(),
        Response::HealthOf(read) => read.value.iter().map(|it| service_row(&it.node, &it.service)).collect(),
        Response::Checks(read) => read.value.iter().map(check_row).collect(),
        _ => return None,
    })
}

fn expected_rows(state: &State, agent: &str, request: &Request) -> Option<Vec<Row>> {
    let (filter, mut rows): (_, Vec<Row>) = match request {
        Request::Catalog(catalog::Request::Nodes { filter, .. }) => (filter, state.nodes().map(node_row).collect()),
        Request::Catalog(catalog::Request::Service { name, filter, .. })
        | Request::Health(health::Request::Service { name, filter, .. }) => {
            (filter, state.instances(Some(name)).iter().map(|it| service_row(&it.node, &it.service)).collect())
        }
        Request::Health(health::Request::Checks { service, filter, .. }) => {
            let checks = state.checks().filter(|check| check.service_name.eq_ignore_ascii_case(service));
            (filter, checks.map(check_row).collect())
        }
        Request::Health(health::Request::State { state: status, filter, .. }) => {
            let checks = state.checks().filter(|check| status == "any" || check.status == *status);
            (filter, checks.map(check_row).collect())
        }
        _ => return None,
    };
    let origin = filter.near.as_deref().map_or("", |near| if near == "_agent" { agent } else { near });
    rows.sort_by_cached_key(|(node, _)| state.distance(origin, node));
    Some(rows)
}

fn node_row(node: &Arc<Node>) -> Row {
    (node.name.clone(), String::new())
}

fn service_row(node: &Node, service: &Service) -> Row {
    (node.name.clone(), service.id.clone())
}

fn check_row(check: &Arc<Check>) -> Row {
    (check.node.clone(), check.id.clone())
}

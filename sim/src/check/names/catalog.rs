//! Models of catalog reads with `?near`, and of `translate_wan_addrs`.

use std::sync::Arc;

use lictor_core::api::catalog::{self, Node, Service};
use lictor_core::api::{Request, Response, health};
use lictor_core::case::without_case;

use crate::check::CheckOutcome;
use crate::check::filters::rows::{Row, rows_of};
use crate::check::window::Window;
use crate::require;
use crate::world::kernel::OpenCall;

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
pub(super) fn check_translation(response: &Response, asked: Option<&str>, own: &str) -> CheckOutcome {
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

/// Checks the order of a list, and the cost of a list that a read-only view returned.
pub(super) fn check_list(window: Window<'_>, call: &OpenCall, response: &Response) -> CheckOutcome {
    let (Request::Catalog(catalog::Request::Nodes { filter, .. } | catalog::Request::Service { filter, .. })
    | Request::Health(
        health::Request::Service { filter, .. }
        | health::Request::Checks { filter, .. }
        | health::Request::State { filter, .. },
    )) = call.call.request.unwrapped()
    else {
        return Ok(());
    };
    let (rows, _) = rows_of(response).unwrap_or_default();
    let is_shared = response.shares_rows() || rows.is_empty() || matches!(response, Response::Checks(_));
    require!(
        call.is_fed || is_shared && !response.is_long(),
        "catalog/response-cost",
        [],
        "a read-only view returned {} rows that are expensive to encode, or that are copies of the store's rows",
        rows.len()
    );
    let origin = match filter.near.as_deref() {
        Some("_agent") => window.world.hosts[call.host].config.name.as_str(),
        Some(node) => node,
        None => return Ok(()),
    };
    let nodes: Vec<_> = rows.iter().map(Row::node_name).collect();
    require!(
        window
            .states()
            .iter()
            .any(|state| nodes.is_sorted_by_key(|it| (state.distance(origin, it), without_case(it).into_owned()))),
        "catalog/nearest-first",
        [],
        "the nodes {nodes:?} are not sorted by their distance from {origin}"
    );
    Ok(())
}

//! The node pages: a list with unhealthy nodes first, and the checks, services and sessions of one node.

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_core::api::catalog::{Check, Node, NodeServices, Service};
use maud::{Markup, html};

use super::health::{self, Status};
use super::place::{Page, Place};
use super::reader::{Failure, Reader};
use super::widgets::{
    Content, Paged, ROWS, Row, Search, count, fact, heading, list, metadata, more, name, nothing, search_field,
};
use super::{locks, services};

/// Renders the list of nodes. The detail pane shows the `opened` node, or else all failing checks.
pub(super) async fn page(reader: &Reader<'_>, opened: Option<&str>) -> Result<Content, Failure> {
    let (nodes, failing) = tokio::try_join!(reader.nodes(), health::failing(reader))?;
    let beside = match opened {
        Some(name) => node(reader, name).await?,
        None => Content::new(
            "Nodes",
            &html! { p.lead { (count(nodes.len(), "node")) } (health::overview(reader, &failing)) },
        ),
    };
    Ok(beside.beside("nodes", &all(reader.place, &nodes, &failing, opened), opened.is_some()))
}

/// Returns whether a node's name, address or metadata matches a search.
pub(super) fn is_found(node: &Node, search: &Search) -> bool {
    [&node.name, &node.address].into_iter().chain(node.meta.values()).any(|text| search.matches(text))
}

fn all(place: &Place, nodes: &[Arc<Node>], failing: &[Arc<Check>], opened: Option<&str>) -> Markup {
    // `failing` is sorted worst first. Reversing it makes each node's worst check the last one inserted.
    let worst: BTreeMap<&str, &Check> = failing.iter().rev().map(|check| (&*check.node, &**check)).collect();
    // A failing service check gives its node a warning, never a critical status.
    let rated = |check: &Check| if check.service_id.is_empty() { Status::of(check) } else { Status::Warning };
    let status_of = |node: &Node| worst.get(&*node.name).map_or(Status::Passing, |check| rated(check));
    let search = Search::of(place);
    let mut found: Vec<_> =
        nodes.iter().filter(|node| is_found(node, &search)).map(|node| (status_of(node), node)).collect();
    found.sort_by_key(|(status, _)| *status);
    let paged = Paged::list(place, &found);
    let rows = paged.rows.iter().map(|(status, node)| {
        let note = worst.get(&*node.name).map_or_else(String::new, |check| match &*check.service_name {
            "" => health::gist(check),
            service => format!("{service}: {}", health::gist(check)),
        });
        let row = Row::new(place.beside(Page::Nodes(Some(node.name.clone()))), &node.name);
        (*status, Row { is_current: opened == Some(&node.name), figure: name(&node.address).into_owned(), note, ..row })
    });
    html! {
        (search_field(place, "Filter by name, address or metadata"))
        @if found.is_empty() { (nothing(place, "nodes")) }
        (health::grouped(rows.collect(), found.partition_point(|(status, _)| status.needs_attention()), found.len()))
        (paged.links)
    }
}

async fn node(reader: &Reader<'_>, node: &str) -> Result<Content, Failure> {
    let (found, mut checks, sessions) =
        tokio::try_join!(reader.node(node), reader.checks_of(node), reader.sessions_of(node))?;
    let Some(NodeServices { node, services }) = found else { return Ok(Content::missing("node")) };
    let place = reader.place;
    // Group the checks by service, so that each service scans only its own checks and the node's.
    let mut by_service: BTreeMap<String, Vec<Arc<Check>>> = BTreeMap::new();
    for check in &checks {
        by_service.entry(check.service_id.to_lowercase()).or_default().push(Arc::clone(check));
    }
    let checks_of = |id: &str| by_service.get(&id.to_lowercase()).map_or(&[][..], Vec::as_slice);
    let status_of =
        |service: &Service| services::status_on_node(service, &[checks_of(""), checks_of(&service.id)].concat());
    let mut rated: Vec<_> = services.iter().map(|service| (status_of(service), service)).collect();
    rated.sort_by_key(|(status, _)| *status);
    let service_rows = rated.iter().take(ROWS).map(|(status, service)| Row {
        icon: status.icon(),
        figure: services::address(service, &node),
        note: if service.id == service.name { String::new() } else { service.id.clone() },
        ..Row::new(place.service(&service.name), &service.name)
    });
    let session_rows =
        sessions.iter().take(ROWS).map(|session| locks::row(place.to(Page::Locks(Some(session.id.0))), session));
    health::sort(&mut checks);
    let other_addresses = node.tagged_addresses.iter().flatten().filter(|(_, address)| **address != node.address);
    let body = html! {
        dl {
            (fact("Address", name(&node.address)))
            (metadata(&other_addresses.map(|(kind, address)| (format!("Address ({kind})"), address.clone())).collect()))
            @if !node.id.is_empty() { (fact("ID", html! { code { (name(&node.id)) } })) }
            (metadata(&node.meta))
        }
        (heading("Checks", checks.len()))
        @if checks.is_empty() {
            p.empty { "This node has no health checks, so its health is unknown." }
        } @else {
            (health::checks(reader, &checks, false))
        }
        @if !services.is_empty() {
            (heading("Services", services.len())) (list(&service_rows.collect::<Vec<_>>())) (more(services.len(), ROWS))
        }
        @if !sessions.is_empty() {
            (heading("Sessions", sessions.len())) (list(&session_rows.collect::<Vec<_>>())) (more(sessions.len(), ROWS))
        }
    };
    Ok(Content::new(&node.name, &body))
}

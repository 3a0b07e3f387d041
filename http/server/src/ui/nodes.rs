//! Renders the node pages: the list of all nodes, and the checks, services and sessions of one node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use futures_util::future::try_join_all;
use lictor_core::api::catalog::{Check, Node, NodeServices};
use lictor_core::api::health::{Instance, SERVER_SERVICE};
use lictor_core::case::without_case;
use lictor_core::causes::{Fault, summary};
use lictor_core::instances::{self, Checks};
use maud::{Html, html};

use super::health::{self, Onsets, Status};
use super::lists::{self, Column};
use super::reader::{Failure, Reader};
use super::search::{Field, Search};
use super::urls::{Page, Place};
use super::widgets::{
    Content, Paged, ROWS, count, fact, heading, link, list, metadata, more, name, nothing_chosen, row_tags, table,
};
use super::{locks, services, survey};

const COLUMNS: [Column; 5] =
    [("Node", "name"), ("State", "state"), ("Address", "address"), ("~Checks", ""), ("~Metadata", "")];

/// Renders the node whose name is `opened`. If `opened` is `None`, renders the list of all nodes.
pub(super) async fn page(reader: &Reader<'_>, opened: Option<&str>) -> Result<Content, Failure> {
    match opened {
        Some(name) => node(reader, name).await,
        None => all(reader).await,
    }
}

/// Returns what a search can match in a node: its name, address and metadata.
pub(super) fn fields(node: &Node) -> Vec<Field<'_>> {
    [Field::Name(&node.name), Field::Name(&node.address)].into_iter().chain(Field::metadata(&node.meta)).collect()
}

/// Returns the failing node check that determines a node's state. Service checks are ignored.
fn deciding(checks: &[Arc<Check>]) -> Option<&Check> {
    instances::deciding(checks.iter().filter(|check| check.service_id.is_empty())).map(|(_, check)| check)
}

fn state_of(checks: &[Arc<Check>]) -> Status {
    let is_checked = checks.iter().any(|check| check.service_id.is_empty());
    deciding(checks).map_or(if is_checked { Status::Passing } else { Status::Unchecked }, Status::of)
}

/// The servers of the page's datacenter. They are read from the catalog, which needs no `operator:read`.
struct Servers {
    instances: Vec<Instance>,
    leader: Option<SocketAddr>,
}

impl Servers {
    async fn read(reader: &Reader<'_>) -> Self {
        let (instances, leader) = tokio::join!(reader.instances(SERVER_SERVICE), reader.watched_leader());
        Self { instances: instances.unwrap_or_default(), leader: leader.ok().flatten() }
    }

    /// Renders the role of a server, or nothing for another node.
    fn mark(&self, node: &Node) -> Html {
        let Some(server) = self.instances.iter().find(|server| server.node.name == node.name) else { return html! {} };
        let is_leader = self.leader.is_some_and(|leader| {
            node.address.parse() == Ok(leader.ip()) && u16::try_from(server.service.port) == Ok(leader.port())
        });
        html! { " " span.tag { @if is_leader { strong { "leader" } } @else { "server" } } }
    }
}

async fn all(reader: &Reader<'_>) -> Result<Content, Failure> {
    let place = reader.place;
    let mut search = Search::of(place);
    let (nodes, failing) = tokio::try_join!(reader.nodes(), survey::failing(reader))?;
    let servers = &Servers::read(reader).await;
    let mut by_node: BTreeMap<String, Vec<Arc<Check>>> = BTreeMap::new();
    for check in failing {
        by_node.entry(without_case(&check.node).into_owned()).or_default().push(check);
    }
    let mut found = Vec::new();
    for node in search.filter(nodes.iter().map(Arc::as_ref), fields) {
        found.push((
            by_node
                .get(&*without_case(&node.name))
                .and_then(|checks| deciding(checks))
                .map_or(Status::Passing, Status::of),
            node,
        ));
    }
    if lists::order(place).0 == "address" {
        found.sort_by_cached_key(|(_, node)| (node.address.parse::<IpAddr>().ok(), node.address.clone()));
    }
    let search = &search;
    let matches = found.len();
    let controls = lists::select(place, "Filter by name, address or key=value", &mut found);
    let paged = Paged::list(place, &found);
    // Use a separate reader so that these reads are not watched. The failing checks are already watched. Watching all
    // checks would render the page again whenever the output of a passing check changes.
    let (unwatched, mut reads) = (&Reader::new(reader.visitor), Vec::new());
    for &(_, node) in paged.rows {
        reads.push(async move {
            Ok::<_, Failure>(row(place, search, node, servers, &unwatched.checks_of(&node.name).await?))
        });
    }
    let rows = try_join_all(reads).await.map_err(|failure| reader.note(failure))?;
    let body = html! {
        (controls)
        @if rows.is_empty() {
            (nothing_chosen(place, "node", matches))
        } @else {
            (lists::sortable(place, "Nodes", &COLUMNS, &html! { @for row in &rows { (row) } }))
        }
        (paged.links)
    };
    Ok(Content::new("Nodes", &body))
}

fn row(place: &Place, search: &Search, node: &Node, servers: &Servers, checks: &[Arc<Check>]) -> Html {
    let is_failing = |check: &Check| Fault::of(check).is_some_and(|fault| fault != Fault::Maintenance);
    let failing: BTreeSet<&str> =
        checks.iter().filter(|check| is_failing(check)).map(|check| &*check.service_name).collect();
    let state = state_of(checks);
    let note = match deciding(checks) {
        Some(check) => health::reason(check),
        None if !failing.is_empty() => format!("{} failing", count(failing.len(), "service")),
        None if state == Status::Unchecked => "the node has no health check of its own".to_owned(),
        None => String::new(),
    };
    let meta = node.meta.iter().filter(|(_, value)| !value.is_empty());
    let pairs: Vec<_> = meta.map(|(key, value)| format!("{key}={value}")).collect();
    html! {
        tr data-key=(name(&node.name)) {
            td.title { (link(&place.node(&node.name), &node.name)) (servers.mark(node)) }
            td { (state.badge()) }
            td.num { (name(&node.address)) }
            td.cause.optional.soft { (note) }
            td.tags.optional { (row_tags(&pairs, search)) }
        }
    }
}

async fn node(reader: &Reader<'_>, node: &str) -> Result<Content, Failure> {
    let (found, checks, sessions, onsets, servers) = tokio::join!(
        reader.node(node),
        reader.checks_of(node),
        reader.sessions_of(node),
        Onsets::read(reader),
        Servers::read(reader)
    );
    let Some(found) = found? else { return Ok(Content::missing("node")) };
    let (place, node, checks, sessions) = (reader.place, &found.node, checks?, sessions?);
    let session_rows =
        sessions.iter().take(ROWS).map(|session| locks::row(place.to(Page::Locks(Some(session.id.0))), session));
    let other_addresses = node.tagged_addresses.iter().flatten().filter(|(_, address)| **address != node.address);
    let body = html! {
        p.lead {
            (state_of(&checks).badge()) (servers.mark(node))
            @if let Some(check) = deciding(&checks) { " · " (summary(check)) }
        }
        dl {
            (fact("Address", name(&node.address)))
            (metadata(&other_addresses.map(|(kind, address)| (format!("Address ({kind})"), address.clone())).collect()))
            @if !node.id.is_empty() { (fact("ID", html! { code { (name(&node.id)) } })) }
            (metadata(&node.meta))
        }
        div.actions { (super::actions::of_node(reader, node, &checks)) }
        (heading("Checks", checks.len()))
        @if checks.is_empty() {
            p.empty { "This node has no health checks, so its health is unknown." }
        } @else {
            (check_list(place, &Checks::new(&checks), &onsets))
        }
        @if !found.services.is_empty() { (heading("Services", found.services.len())) (service_table(place, &found, &checks)) }
        @if !sessions.is_empty() {
            (heading("Sessions", sessions.len())) (list(&session_rows.collect::<Vec<_>>())) (more(sessions.len(), ROWS))
        }
    };
    Ok(Content::new(&node.name, &body))
}

/// Renders one page of a node's checks. The failing checks come first, and the others are collapsed.
fn check_list(place: &Place, checks: &Checks<'_>, onsets: &Onsets) -> Html {
    let all = [&checks.failing[..], &checks.others[..]].concat();
    let paged = Paged::detail(place, &all);
    let (failing, others) = paged.rows.split_at(checks.failing.len().saturating_sub(paged.start).min(paged.rows.len()));
    let render = |check: &Arc<Check>| {
        let service = &check.service_name;
        let owner = html! { @if !service.is_empty() { strong { (link(&place.service(service), service)) } " · " } };
        health::render_check(checks, check, onsets, &owner)
    };
    html! {
        ul.cards {
            @for &check in failing { li data-key=(name(&check.id)) { (render(check)) } }
            @if !others.is_empty() {
                li { details { summary { (count(others.len(), health::noun_of_others(checks))) } @for &check in others { (render(check)) } } }
            }
        }
        (paged.links)
    }
}

/// Renders one page of the service instances on a node, least healthy first.
fn service_table(place: &Place, found: &NodeServices, checks: &[Arc<Check>]) -> Html {
    // Group the checks by service, so that each service scans only its own checks and the node-level checks.
    let mut by_service: BTreeMap<String, Vec<Arc<Check>>> = BTreeMap::new();
    for check in checks {
        by_service.entry(without_case(&check.service_id).into_owned()).or_default().push(Arc::clone(check));
    }
    let checks_of = |id: &str| by_service.get(&*without_case(id)).map_or(&[][..], Vec::as_slice);
    let mut rated = Vec::new();
    for service in &found.services {
        rated.push((Status::of_instance(service, &[checks_of(""), checks_of(&service.id)].concat()).0, service));
    }
    rated.sort_by_key(|(status, _)| *status);
    let paged = Paged::list(place, &rated);
    let rows = html! {
        @for (status, service) in paged.rows {
            tr data-key=(name(&service.id)) {
                td.title { (status.icon()) " " (link(&place.service(&service.name), &service.name)) }
                td.num { (services::address(service, &found.node)) }
                td.optional.soft { span.whole { (name(&service.id)) } }
                td.tags.optional { (row_tags(service.tags.as_deref().unwrap_or_default(), &Search::of(place))) }
            }
        }
    };
    html! { (table("Services", &["Service", "Address", "~Instance", "~Tags"], &rows)) (paged.links) }
}

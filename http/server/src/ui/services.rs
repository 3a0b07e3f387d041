//! The service pages: a list with unhealthy services first, and the instances of one service.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::try_join_all;
use lictor_core::api::catalog::{Check, Node, Service};
use lictor_core::api::health::{Instance, SERVER_SERVICE};
use maud::{Markup, html};

use super::health::{self, Status};
use super::place::{Page, Place};
use super::reader::{Failure, Reader};
use super::widgets::{
    Content, Paged, Row, Search, count, heading, link, metadata, more, name, nothing, number, search_field, tags,
};

/// The maximum number of failing nodes whose services are looked up. Each lookup takes one call.
const FAILING_NODES: usize = 256;

/// The maximum number of failure causes that a row names, and of nodes per cause.
const NAMED: usize = 3;

/// The maximum number of checks shown per instance, and of prepared queries per service.
const SHOWN: usize = 8;

/// Renders the list of services. The detail pane shows the `opened` service, or else all failing checks.
pub(super) async fn page(reader: &Reader<'_>, opened: Option<&str>) -> Result<Content, Failure> {
    let (names, failing) = tokio::try_join!(reader.services(), health::failing(reader))?;
    let beside = async {
        let Some(name) = opened else {
            let body = html! { p.lead { (count(names.len(), "service")) } (health::overview(reader, &failing)) };
            return Ok(Content::new("Services", &body));
        };
        service(reader, name).await
    };
    let (list, beside) = tokio::try_join!(list(reader, &names, &failing, opened), beside)?;
    Ok(beside.beside("services", &list, opened.is_some()))
}

/// Renders one page of the list. The failing checks determine the order, so instances are read only for the visible rows.
async fn list(
    reader: &Reader<'_>,
    names: &BTreeMap<String, Vec<String>>,
    failing: &[Arc<Check>],
    opened: Option<&str>,
) -> Result<Markup, Failure> {
    let (place, search) = (reader.place, Search::of(reader.place));
    let (ailing, is_complete) = ailing(reader, failing).await.map_err(|failure| reader.note(failure))?;
    let found = names.iter().filter(|(name, tags)| search.matches(name) || tags.iter().any(|tag| search.matches(tag)));
    let mut found: Vec<_> =
        found.map(|(name, _)| (ailing.get(name).copied().unwrap_or(Status::Passing), name)).collect();
    found.sort_by_key(|(status, _)| *status);
    let paged = Paged::list(place, &found);
    let mut reads = Vec::new();
    for (_, name) in paged.rows {
        reads.push(async move { Ok::<_, Failure>(row(place, name, &reader.instances(name).await?, opened)) });
    }
    let mut rows = try_join_all(reads).await?;
    rows.sort_by_key(|(_, row)| !row.is_alarming);
    Ok(html! {
        (search_field(place, "Filter by name or tag"))
        @if !is_complete { p.notice.warn { "Because so many nodes are failing, this list is only partly sorted by \
            health. Some unhealthy services may appear among the healthy ones." } }
        @if found.is_empty() { (nothing(place, "services")) }
        (health::grouped(rows, found.partition_point(|(status, _)| status.needs_attention()), found.len()))
        (paged.links)
    })
}

/// Returns the worst status of each service that has a failing service or node check. Also returns whether the result is complete, which it
/// is unless more than `FAILING_NODES` nodes fail.
async fn ailing(reader: &Reader<'_>, failing: &[Arc<Check>]) -> Result<(BTreeMap<String, Status>, bool), Failure> {
    // Use a separate reader, because these reads are too many to watch with blocking queries. Their results rarely change unless the checks
    // or the service names change too.
    let reader = &Reader::new(reader.visitor);
    let (mut services, mut nodes, mut reads) = (BTreeMap::new(), BTreeSet::new(), Vec::new());
    for check in failing {
        let status = Status::of(check);
        if !check.service_id.is_empty() {
            services.entry(check.service_name.clone()).or_insert(status);
        } else if nodes.insert(&check.node) && reads.len() < FAILING_NODES {
            reads.push(async move { Ok::<_, Failure>((status, reader.node(&check.node).await?)) });
        }
    }
    for (status, node) in try_join_all(reads).await? {
        for service in node.iter().flat_map(|node| &node.services) {
            let worst = services.entry(service.name.clone()).or_insert(status);
            *worst = status.min(*worst);
        }
    }
    Ok((services, nodes.len() <= FAILING_NODES))
}

fn row(place: &Place, name: &str, instances: &[Instance], opened: Option<&str>) -> (Status, Row) {
    let status = instances.iter().map(status_of).min().unwrap_or(Status::Unchecked);
    let total = number(instances.len());
    let figure = if status.needs_attention() { format!("{} of {total}", number(serving(instances))) } else { total };
    let note = match status {
        _ if instances.is_empty() => "your token cannot read any node that runs this service".to_owned(),
        Status::Critical | Status::Warning => why(instances, status),
        Status::Unchecked | Status::Passing => String::new(),
    };
    let to = place.beside(Page::Services(Some(name.to_owned())));
    let is_alarming = status == Status::Critical && serving(instances) == 0;
    (status, Row { is_current: opened == Some(name), is_alarming, figure, note, ..Row::new(to, name) })
}

/// Describes the most frequent causes of `status`, and the nodes that each affects.
fn why(instances: &[Instance], status: Status) -> String {
    let mut causes: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for Instance { node, checks, .. } in instances {
        // Prefer a node check: while a node is failing, its service checks add no information.
        let failing = checks.iter().filter(|check| Status::of(check) == status);
        if let Some(check) = failing.min_by_key(|check| !check.service_id.is_empty()) {
            causes.entry(health::gist(check)).or_default().insert(&node.name);
        }
    }
    let mut causes: Vec<_> = causes.into_iter().collect();
    causes.sort_by_key(|(_, nodes)| Reverse(nodes.len()));
    let described =
        causes.iter().map(|(cause, nodes)| format!("{}: {cause}", first(nodes.iter().map(|node| name(node)), ", ")));
    first(described.map(Cow::Owned), " · ")
}

/// Joins the first `NAMED` texts and appends the number of remaining ones.
fn first<'t>(texts: impl ExactSizeIterator<Item = Cow<'t, str>>, separator: &str) -> String {
    let others = texts.len().saturating_sub(NAMED);
    let named = texts.take(NAMED).collect::<Vec<_>>().join(separator);
    if others == 0 { named } else { format!("{named} and {} more", number(others)) }
}

fn status_of(instance: &Instance) -> Status {
    status_on_node(&instance.service, &instance.checks)
}

/// Returns the status of a service, given the `checks` on its node.
pub(super) fn status_on_node(service: &Service, checks: &[Arc<Check>]) -> Status {
    let is_own = |check: &Check| check.service_id.eq_ignore_ascii_case(&service.id);
    let relevant = checks.iter().filter(|check| check.service_id.is_empty() || is_own(check));
    // A passing node check does not show that a service works, unless the service is the agent itself.
    let is_checked = service.name == SERVER_SERVICE || checks.iter().any(|check| is_own(check));
    let best = if is_checked { Status::Passing } else { Status::Unchecked };
    relevant.map(|check| Status::of(check)).fold(best, Status::min)
}

/// Counts the instances that DNS returns: those that are not critical.
fn serving(instances: &[Instance]) -> usize {
    instances.iter().filter(|instance| status_of(instance) != Status::Critical).count()
}

/// Returns the address at which a service is reached.
pub(super) fn address(service: &Service, node: &Node) -> String {
    let host = name(if service.address.is_empty() { &node.address } else { &service.address });
    match service.port {
        0 => host.into_owned(),
        port if host.contains(':') => format!("[{host}]:{port}"),
        port => format!("{host}:{port}"),
    }
}

async fn service(reader: &Reader<'_>, service: &str) -> Result<Content, Failure> {
    let (instances, queries) = tokio::join!(reader.instances(service), reader.prepared_queries());
    let (mut instances, mut queries) = (instances?, queries.unwrap_or_default());
    if instances.is_empty() {
        return Ok(Content::missing("service"));
    }
    instances.sort_by_cached_key(status_of);
    queries.retain(|query| !query.name.is_empty() && query.service.service.eq_ignore_ascii_case(service));
    let paged = Paged::detail(reader.place, &instances);
    let datacenter = if reader.visitor.is_local() { String::new() } else { format!("{}.", reader.place.datacenter) };
    let domain = reader.visitor.ui.options.domain.trim_end_matches('.');
    let body = html! {
        p.lead {
            (number(serving(&instances))) " of " (count(instances.len(), "instance")) " available · "
            code { (name(service)) ".service." (datacenter) (domain) }
        }
        (heading("Instances", instances.len()))
        ul.cards { @for one in paged.rows { (instance(reader, one)) } }
        (paged.links)
        @if !queries.is_empty() {
            (heading("Prepared queries", queries.len()))
            p {
                @for query in queries.iter().take(SHOWN) { code { (name(&query.name)) ".query." (datacenter) (domain) } " " }
                (more(queries.len(), SHOWN))
            }
        }
    };
    Ok(Content::new(service, &body))
}

/// Renders an instance with its failing checks. Passing checks and metadata are collapsed.
fn instance(reader: &Reader<'_>, instance: &Instance) -> Markup {
    let Instance { node, service, checks } = instance;
    let status = status_of(instance);
    let mut checks = checks.clone();
    health::sort(&mut checks);
    let (failing, passing) = checks.split_at(checks.partition_point(|check| Status::of(check).needs_attention()));
    let shown = |checks: &[Arc<Check>]| {
        html! {
            @for check in checks.iter().take(SHOWN) { (health::check(reader, check, None)) }
            (more(checks.len(), SHOWN))
        }
    };
    html! {
        li data-key={ (name(&node.name)) "/" (name(&service.id)) } {
            p.line {
                (status.icon())
                span.name {
                    strong { (name(&service.id)) } span.soft { " on " } (link(&reader.place.node(&node.name), &node.name))
                    (tags(service.tags.as_deref().unwrap_or_default()))
                }
                span.num { (address(service, node)) }
            }
            div.below {
                (shown(failing))
                @if status == Status::Unchecked { p.soft { "This instance has no health checks, so its health is \
                    unknown." } }
                @if !passing.is_empty() || !service.meta.is_empty() {
                    details {
                        summary {
                            @if passing.is_empty() { "Metadata" } @else { (count(passing.len(), "passing check")) }
                            @if !passing.is_empty() && !service.meta.is_empty() { ", metadata" }
                        }
                        (shown(passing))
                        @if !service.meta.is_empty() { dl { (metadata(&service.meta)) } }
                    }
                }
            }
        }
    }
}

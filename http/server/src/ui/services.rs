//! Renders the service pages: the list of all services, and the instances of one service.

use std::borrow::Cow;
use std::collections::BTreeSet;

use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use lictor_core::api::catalog::{Node, Service};
use lictor_core::api::health::Instance;
use lictor_core::case::same_name;
use lictor_core::causes::{group_alike, marked};
use lictor_core::instances::{self, Checks, Summary};
use maud::{Html, html};

use super::health::{self, Onsets, Status};
use super::lists::{self, Column};
use super::reader::{Failure, Reader};
use super::search::{Field, Search};
use super::survey::Survey;
use super::urls::Place;
use super::widgets::{
    Content, Paged, count, heading, link, metadata, more, name, nothing_chosen, number, row_tags, shared_tags, tags,
};

/// The maximum number of failure causes that a row lists. Also limits the number of nodes that are listed for each
/// cause.
const NAMED: usize = 3;

/// The maximum number of items shown in a list. The limit applies to an instance's checks and a service's prepared
/// queries.
const SHOWN: usize = 8;

const COLUMNS: [Column; 5] =
    [("Service", "name"), ("State", "state"), ("Available", ""), ("~Cause", ""), ("~Tags", "tags")];

/// Renders the service whose name is `opened`. If `opened` is `None`, renders the list of all services.
pub(super) async fn page(reader: &Reader<'_>, opened: Option<&str>) -> Result<Content, Failure> {
    match opened {
        Some(name) => service(reader, name).await,
        None => list(reader).await,
    }
}

/// Renders one page of the service list. Sorting the list needs only the failing checks, so a healthy service's
/// instances are read only if the service appears on this page.
async fn list(reader: &Reader<'_>) -> Result<Content, Failure> {
    let place = reader.place;
    let mut search = Search::of(place);
    let (names, survey, notice) =
        tokio::try_join!(reader.services(), Survey::take(reader, 0, |_| true), partial_view(reader).map(Ok))?;
    let mut found = Vec::new();
    for (name, tags) in search.filter(&names, service_fields) {
        let affected = survey.report.service(name);
        found.push((affected.map_or(Status::Passing, |it| Status::of_severity(it.severity)), (name, tags)));
    }
    let search = &search;
    let matches = found.len();
    match lists::order(place).0 {
        "tags" => found.sort_by_key(|(_, (_, tags))| (tags.is_empty(), *tags)),
        // Within a state, the services with the fewest available instances come first.
        "state" => found.sort_by_cached_key(|(_, (name, _))| {
            survey.report.service(name).and_then(|it| it.availability).map_or(usize::MAX, |counts| counts.0)
        }),
        _ => {}
    }
    let controls = lists::select(place, "Filter by name or tag", &mut found);
    let paged = Paged::list(place, &found);
    let mut reads = Vec::new();
    for &(_, (name, tags)) in paged.rows {
        reads.push(async move { Ok::<_, Failure>(row(place, search, name, tags, &reader.instances(name).await?)) });
    }
    let rows = try_join_all(reads).await?;
    let body = html! {
        (controls)
        (notice)
        (survey.caveat())
        @if rows.is_empty() {
            (nothing_chosen(place, "service", matches))
        } @else {
            (lists::sortable(place, "Services", &COLUMNS, &html! { @for row in &rows { (row) } }))
        }
        (paged.links)
    };
    Ok(Content::new("Services", &body))
}

/// Returns what a search can match in a service's name and tags.
pub(super) fn service_fields<'s>((name, tags): (&'s String, &'s Vec<String>)) -> Vec<Field<'s>> {
    [Field::Name(name)].into_iter().chain(Field::tags(tags)).collect()
}

fn row(place: &Place, search: &Search, service: &str, all_tags: &[String], instances: &[Instance]) -> Html {
    let state = state_of(instances);
    html! {
        tr data-key=(name(service)) {
            td.title { (link(&place.service(service), service)) }
            td { (state.badge()) }
            td.num { @if !instances.is_empty() { (number(Summary::new(instances).available)) " of " (number(instances.len())) } }
            td.cause.optional.soft {
                @match state {
                    _ if instances.is_empty() => "your token cannot read any node that runs this service",
                    Status::Unchecked => "an instance has no health check",
                    _ => (name(&describe_causes(instances))),
                }
            }
            td.tags.optional { (row_tags(all_tags, search)) }
        }
    }
}

/// Returns a service's overall status: `Critical` if the service is down, and `Warning` if it is degraded.
fn state_of(instances: &[Instance]) -> Status {
    match Summary::new(instances) {
        Summary { severity: Some(severity), .. } => Status::of_severity(severity),
        Summary { has_unchecked: false, .. } if !instances.is_empty() => Status::Passing,
        _ => Status::Unchecked,
    }
}

/// Describes the first causes of failure, and the nodes that each cause affects.
fn describe_causes(instances: &[Instance]) -> String {
    let deciding = instances.iter().filter_map(|instance| Status::of_instance(&instance.service, &instance.checks).1);
    let described = group_alike(deciding).into_iter().map(|(summary, checks)| {
        let nodes: BTreeSet<&str> = checks.iter().map(|check| &*check.node).collect();
        format!("{}: {}", join_first(nodes.into_iter().map(name), ", "), marked(checks[0], &summary))
    });
    join_first(described.map(Cow::Owned), " · ")
}

/// Joins the first `NAMED` texts with `separator`, and appends the number of omitted texts.
fn join_first<'t>(texts: impl ExactSizeIterator<Item = Cow<'t, str>>, separator: &str) -> String {
    let others = texts.len().saturating_sub(NAMED);
    let named = texts.take(NAMED).collect::<Vec<_>>().join(separator);
    if others == 0 { named } else { format!("{named} and {} more", number(others)) }
}

fn status_of(instance: &Instance) -> Status {
    Status::of_instance(&instance.service, &instance.checks).0
}

/// Formats a service's address and port for display.
pub(super) fn address(service: &Service, node: &Node) -> String {
    name(&instances::address(service, node)).into_owned()
}

async fn service(reader: &Reader<'_>, service: &str) -> Result<Content, Failure> {
    let (instances, queries, onsets, notice) =
        tokio::join!(reader.instances(service), reader.prepared_queries(), Onsets::read(reader), partial_view(reader));
    let mut instances = instances?;
    let mut queries = queries.unwrap_or_default();
    if instances.is_empty() {
        return Ok(Content::missing("service"));
    }
    instances.sort_by_cached_key(status_of);
    queries.retain(|query| !query.name.is_empty() && same_name(&query.service.service, service));
    let mut search = Search::of(reader.place);
    let shared = common_tags(&instances);
    // The state filter counts an instance without checks as not failing.
    let rate = |instance| Some(status_of(instance)).filter(|it| *it != Status::Unchecked).unwrap_or(Status::Passing);
    let mut found: Vec<_> =
        search.filter(&instances, instance_fields).into_iter().map(|one| (rate(one), one)).collect();
    let matches = found.len();
    let controls = lists::select(reader.place, "Filter by tag, key=value, ID, node or address", &mut found);
    let is_filtered = !search.is_empty() || !reader.place.state.is_empty();
    let paged = Paged::detail(reader.place, &found);
    let datacenter = if reader.visitor.is_local() { String::new() } else { format!("{}.", reader.place.datacenter) };
    let domain = reader.visitor.ui.options.domain.trim_end_matches('.');
    let body = html! {
        p.lead {
            (state_of(&instances).badge()) " · "
            (number(Summary::new(&instances).available)) " of " (count(instances.len(), "instance")) " available"
            // DNS would take the part before a dot for a tag, and look up another service.
            @if !service.contains('.') { " · " code { (name(service)) ".service." (datacenter) (domain) } }
        }
        (notice)
        (shared_tags(&shared.iter().copied().collect::<Vec<_>>()))
        (heading("Instances", instances.len()))
        @if instances.len() > 1 || is_filtered { (controls) }
        @if found.is_empty() {
            (nothing_chosen(reader.place, "instance", matches))
        } @else {
            ul.cards.instances { @for (_, one) in paged.rows { (instance(reader, &onsets, &search, one, &shared)) } }
        }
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

/// Renders a notice if the token's rules can hide instances, because a service's state then covers only a part of them.
async fn partial_view(reader: &Reader<'_>) -> Html {
    let is_partial =
        reader.visitor.ui.has_access_control && reader.activity(0, false).await.is_ok_and(|it| !it.sees_all_health);
    html! { @if is_partial { p.hint #partial { "Your token cannot read all nodes and services. This page covers only the instances that it can read." } } }
}

fn tags_of(instance: &Instance) -> impl Iterator<Item = &str> {
    instance.service.tags.as_deref().unwrap_or_default().iter().map(String::as_str)
}

/// Returns the tags that every instance has.
fn common_tags(instances: &[Instance]) -> BTreeSet<&str> {
    let sets = instances.iter().map(|instance| tags_of(instance).collect::<BTreeSet<_>>());
    sets.reduce(|common, own| &common & &own).unwrap_or_default()
}

/// Returns what a search can match in an instance: its ID, address, tags and metadata, and its node's name and metadata.
pub(super) fn instance_fields(instance: &Instance) -> Vec<Field<'_>> {
    let Instance { node, service, .. } = instance;
    let details = [Cow::from(&service.id), Cow::from(&node.name), Cow::from(address(service, node))];
    let metadata = Field::metadata(&service.meta).chain(Field::metadata(&node.meta));
    details.into_iter().map(Field::Detail).chain(tags_of(instance).map(Field::Tag)).chain(metadata).collect()
}

/// Renders a service instance with its failing checks, and without the `shared` tags. The other checks are collapsed,
/// and so is the metadata that does not match `search`.
fn instance(
    reader: &Reader<'_>,
    onsets: &Onsets,
    search: &Search,
    instance: &Instance,
    shared: &BTreeSet<&str>,
) -> Html {
    let Instance { node, service, checks } = instance;
    let own_tags: Vec<_> = tags_of(instance).filter(|tag| !shared.contains(tag)).collect();
    let status = status_of(instance);
    let checks = Checks::new(checks);
    let [failing, others] = [&checks.failing, &checks.others].map(|some| {
        html! {
            @for check in some.iter().take(SHOWN) { (health::render_check(&checks, check, onsets, &html! {})) }
            (more(some.len(), SHOWN))
        }
    });
    let has_others = !checks.others.is_empty();
    html! {
        li data-key={ (name(&node.name)) "/" (name(&service.id)) } {
            p.line {
                (status.icon())
                span.name {
                    strong { (name(&service.id)) } span.soft { " on " } (link(&reader.place.node(&node.name), &node.name))
                    (tags(&own_tags)) (tags(&search.found_metadata([&service.meta, &node.meta])))
                }
                span.num { (address(service, node)) }
            }
            div.below {
                (failing)
                @if status == Status::Unchecked { p.soft { "This instance has no health checks, so its health is unknown." } }
                @if has_others || !service.meta.is_empty() {
                    details {
                        summary {
                            @if has_others { (count(checks.others.len(), health::noun_of_others(&checks))) } @else { "Metadata" }
                            @if has_others && !service.meta.is_empty() { ", metadata" }
                        }
                        (others)
                        @if !service.meta.is_empty() { dl { (metadata(&service.meta)) } }
                    }
                }
                div.actions.below { (super::actions::of_instance(reader, instance)) }
            }
        }
    }
}

//! Renders the search page, which searches services, nodes, keys, instances and recent events together.

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_api::text;
use lictor_core::api::changes::{self, EventKind, Selection};
use lictor_core::api::health::Instance;
use lictor_core::api::kv::Key;
use lictor_core::api::{Consistency, Response};
use lictor_core::case::without_case;
use maud::{Html, html};

use super::health::Status;
use super::reader::{Failure, LONGEST_WAIT, Reader};
use super::search::Search;
use super::urls::{Page, Place};
use super::widgets::{Content, Paged, Row, heading, list, load_error, name, nothing, number};
use super::{activity, keys, nodes, services};

/// The maximum number of results shown for each kind of object that has a full list on another page.
const RESULTS: usize = 10;

/// The maximum number of batches of instances that a search reads. A batch has about 1 MiB.
const BATCHES: usize = 64;

pub(super) async fn page(reader: &Reader<'_>) -> Result<Content, Failure> {
    let (place, search) = (reader.place, Search::of(reader.place));
    if search.is_empty() {
        let hint = "Type part of a name or an ID, a tag, metadata as key=value, or words of a recent event.";
        return Ok(Content::new("Find", &html! { p.lead { (hint) } }));
    }
    let root = Key::new();
    let (services, nodes, keys, recent) = tokio::join!(
        reader.services(),
        reader.nodes(),
        keys::search(reader, &root),
        activity::matching(reader, &search)
    );
    let services = services?;
    let nodes = nodes?;
    let catalog = Catalog::read(reader, services.keys()).await.map_err(|failure| reader.note(failure));

    let services = search.clone().filter(&services, services::service_fields);
    let nodes = search.clone().filter(nodes.iter().map(Arc::as_ref), nodes::fields);
    let mut of_instances = search;
    let instances = of_instances.filter(catalog.iter().flat_map(Catalog::instances), services::instance_fields);
    let is_empty = services.is_empty()
        && nodes.is_empty()
        && instances.is_empty()
        && catalog.as_ref().is_ok_and(|catalog| catalog.is_complete)
        && keys.as_ref().is_ok_and(Vec::is_empty)
        && recent.as_ref().is_ok_and(|recent| recent.events.is_empty());

    let service_rows = services.iter().map(|(service, _)| Row::new(place.service(service), service));
    let node_rows = nodes
        .iter()
        .map(|node| Row { figure: name(&node.address).into_owned(), ..Row::new(place.node(&node.name), &node.name) });
    let body = html! {
        (results(place, "Services", Page::Services(None), service_rows))
        (results(place, "Nodes", Page::Nodes(None), node_rows))
        @match &keys {
            Ok(keys) => (results(place, "Keys", Page::Folder(root), keys.iter().map(|key| Row::new(place.to(Page::Key(key.clone())), &text(key))))),
            Err(failure) => { h2 { "Keys" } (load_error(failure)) },
        }
        (instance_results(place, &of_instances, &instances))
        @match &catalog {
            Ok(catalog) if catalog.is_complete => {},
            Ok(_) => p.notice.warn { "The catalog is too large to search all instances. Filter them on their service's page." },
            Err(failure) => { h2 { "Instances" } (load_error(failure)) },
        }
        @match &recent {
            Ok(recent) if recent.events.is_empty() => {},
            Ok(recent) => {
                (heading("Events", recent.events.len()))
                (activity::events(place, &recent.events[..RESULTS.min(recent.events.len())]))
                (link_to_all(place, "Events", Page::Activity, recent.events.len()))
            },
            Err(failure) => { h2 { "Events" } (load_error(failure)) },
        }
        @if is_empty { (nothing(place, "services, nodes, keys, instances or events")) }
    };
    Ok(Content::new(&format!("Results for “{}”", place.search), &body))
}

/// Renders the first search results for one kind of object. `all` is the page with the full list.
fn results(place: &Place, title: &str, all: Page, rows: impl ExactSizeIterator<Item = Row>) -> Html {
    let total = rows.len();
    html! {
        @if total > 0 { (heading(title, total)) (list(&rows.take(RESULTS).collect::<Vec<_>>())) }
        (link_to_all(place, title, all, total))
    }
}

/// Renders a link to the full list of `total` results, unless this page shows all of them.
fn link_to_all(place: &Place, title: &str, all: Page, total: usize) -> Html {
    html! { @if total > RESULTS { p { a href=(place.beside(all)) { "All " (number(total)) " " (title.to_lowercase()) } } } }
}

/// Renders one page of the matching instances. Each row leads to the instance on its service's page.
fn instance_results(place: &Place, search: &Search, instances: &[&Instance]) -> Html {
    let paged = Paged::detail(place, instances);
    let rows = paged.rows.iter().map(|Instance { node, service, checks }| {
        let filter = format!("{} {}", Search::quote(&name(&service.id)), Search::quote(&name(&node.name)));
        let mut notes = vec![format!("{} on {}", service.name, node.name)];
        notes.extend(search.found_metadata([&service.meta, &node.meta]));
        Row {
            icon: Status::of_instance(service, checks).0.icon(),
            figure: services::address(service, node),
            note: notes.join(" · "),
            ..Row::new(Place { search: filter, ..place.service(&service.name) }, &service.id)
        }
    });
    html! {
        @if !instances.is_empty() { (heading("Instances", instances.len())) (list(&rows.collect::<Vec<_>>())) (paged.links) }
    }
}

/// The instances of all services.
#[derive(Default)]
struct Catalog {
    /// The instances by service, and then by node and ID without case.
    services: BTreeMap<String, BTreeMap<(String, String), Instance>>,
    /// Whether all instances were read within the limit of [`BATCHES`].
    is_complete: bool,
}

impl Catalog {
    /// Reads the first state of a change stream, which takes a few calls regardless of the number of services.
    async fn read<'n>(reader: &Reader<'_>, names: impl Iterator<Item = &'n String>) -> Result<Self, Failure> {
        let restrictions = &reader.visitor.ui.restrictions;
        let names: Vec<String> = names.filter(|name| !restrictions.blocks_service(name)).cloned().collect();
        if names.is_empty() {
            return Ok(Self { is_complete: true, ..Self::default() });
        }
        let selection = Selection::new(Vec::new(), Vec::new(), &names)
            .map_err(|_| Failure::unavailable("there are too many services to search their instances"))?;

        // The first read of a stream never blocks, so live updates cannot watch it.
        reader.poll();
        let unwatched = Reader::new(reader.visitor);
        let mut request = changes::Request::new(selection, None, Consistency::Stale);
        let mut catalog = Self::default();
        for _ in 0..BATCHES {
            let Response::Changes(read) = unwatched.read(request.clone().into()).await? else {
                return Err(Failure::unavailable("the agent returned an unexpected type of response"));
            };
            request.continue_after(&read.value, LONGEST_WAIT);
            for event in read.value.events {
                catalog.apply(event);
            }
            if catalog.is_complete {
                break;
            }
        }
        Ok(catalog)
    }

    fn apply(&mut self, event: changes::Event) {
        let key = |node: &str, id: &str| (without_case(node).into_owned(), without_case(id).into_owned());
        if matches!(event.kind, EventKind::Reset(_)) {
            self.services.clear();
        }
        for change in event.services {
            let instances = self.services.entry(change.name).or_default();
            if change.is_complete {
                instances.clear();
            }
            for (node, id) in &change.removed {
                instances.remove(&key(node, id));
            }
            instances.extend(change.instances.into_iter().map(|it| (key(&it.node.name, &it.service.id), it)));
        }
        self.is_complete = !event.has_more;
    }

    fn instances(&self) -> impl Iterator<Item = &Instance> {
        self.services.values().flat_map(BTreeMap::values)
    }
}

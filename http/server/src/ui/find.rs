//! Renders the search page, which searches services, nodes and keys together.

use lictor_core::api::kv::Key;
use maud::{Html, html};

use super::reader::{Failure, Reader};
use super::urls::{Page, Place};
use super::widgets::{Content, Row, Search, heading, list, load_error, name, nothing, number};
use super::{keys, nodes};
use lictor_api::text;

/// The maximum number of results shown for each kind of object. A link leads to the full list.
const RESULTS: usize = 10;

pub(super) async fn page(reader: &Reader<'_>) -> Result<Content, Failure> {
    let (place, search) = (reader.place, Search::of(reader.place));
    if search.is_empty() {
        return Ok(Content::new("Find", &html! { p.lead { "Type part of the name of a service, node or key." } }));
    }
    let root = Key::new();
    let (services, nodes, keys) = tokio::join!(reader.services(), reader.nodes(), keys::search(reader, &root));
    let (mut services, mut nodes) = (services?, nodes?);
    services.retain(|name, tags| search.matches(name) || tags.iter().any(|tag| search.matches(tag)));
    nodes.retain(|node| nodes::is_found(node, &search));
    let service_rows = services.keys().map(|service| Row::new(place.service(service), service));
    let node_rows = nodes
        .iter()
        .map(|node| Row { figure: name(&node.address).into_owned(), ..Row::new(place.node(&node.name), &node.name) });
    let body = html! {
        (results(place, "Services", Page::Services(None), service_rows))
        (results(place, "Nodes", Page::Nodes(None), node_rows))
        @match &keys {
            Ok(keys) => {
                (results(place, "Keys", Page::Folder(root), keys.iter().map(|key| Row::new(place.to(Page::Key(key.clone())), &text(key)))))
                @if services.is_empty() && nodes.is_empty() && keys.is_empty() { (nothing(place, "services, nodes or keys")) }
            },
            Err(failure) => { h2 { "Keys" } (load_error(failure)) },
        }
    };
    Ok(Content::new(&format!("Results for “{}”", place.search), &body))
}

/// Renders the first search results for one kind of object. If there are more results, adds a link to `all`, the page
/// with the full list.
fn results(place: &Place, title: &str, all: Page, rows: impl ExactSizeIterator<Item = Row>) -> Html {
    let total = rows.len();
    html! {
        @if total > 0 { (heading(title, total)) (list(&rows.take(RESULTS).collect::<Vec<_>>())) }
        @if total > RESULTS { p { a href=(place.beside(all)) { "All " (number(total)) " " (title.to_lowercase()) } } }
    }
}

//! The key/value pages: a folder's listing, with one of its keys or the form for a new key in the detail pane.

use lictor_core::api::kv::{Entry, Key};
use maud::{Markup, html};

use super::editor::{self, Draft};
use super::locks;
use super::place::{Page, Place};
use super::reader::{Failure, Reader};
use super::widgets::{
    Content, Paged, Row, Search, confirmed, count, fact, link, list, moment, nothing, search_field, unread,
};
use lictor_api::text;

/// The maximum number of folders in the breadcrumbs.
const CRUMBS: usize = 16;

/// Renders a folder's listing and the form for a new key in that folder.
pub(super) async fn folder(reader: &Reader<'_>, prefix: &Key, draft: Option<&Draft>) -> Content {
    let listing = listing(reader, prefix, None).await;
    let mut content = Content::new("New key", &editor::for_new_key(reader.place, prefix, draft));
    content.title = if prefix.is_empty() { "Keys".to_owned() } else { text(prefix) };
    content.status = draft.map_or(content.status, Draft::status);
    content.beside("keys", &listing, draft.is_some())
}

/// Renders a key and the listing of its folder.
pub(super) async fn key(reader: &Reader<'_>, key: &Key, draft: Option<&Draft>) -> Content {
    let folder = folder_of(key);
    let (listing, entry) = tokio::join!(listing(reader, &folder, Some(key)), reader.entry(key));
    let place = reader.place;
    let mut content = match (&entry, draft) {
        (Err(failure), None) => Content::failed(failure),
        (Err(_), Some(draft)) => Content::new(&text(key), &editor::for_draft(place, draft)),
        (Ok(None), _) => {
            let body = html! {
                p.lead { "This key does not exist, or your token is not allowed to read it." }
                (editor::for_key(place, None, draft))
            };
            Content::new(&text(key), &body)
        }
        (Ok(Some(entry)), _) => {
            let fields = html! {
                input type="hidden" name="do" value="delete";
                input type="hidden" name="index" value=(entry.modify_index.0);
            };
            let body = html! {
                (facts(reader, entry).await)
                (editor::for_key(place, Some(entry), draft))
                (confirmed(place, "Delete this key", "This cannot be undone.", &fields))
            };
            Content::new(&text(key), &body)
        }
    };
    content.status = draft.map_or(content.status, Draft::status);
    content.body = html! { p.up { (link(&place.to(Page::Folder(folder)), "Back to the folder")) } (content.body) };
    content.beside("keys", &listing, true)
}

/// Returns `name` with a trailing slash if there are keys with that prefix and `name` itself is not a key.
pub(super) async fn as_folder(reader: &Reader<'_>, name: &Key) -> Option<Key> {
    let folder = Key::from([name, &b"/"[..]].concat());
    let is_folder = reader.entry(name).await.ok()?.is_none() && !reader.keys(&folder, "/").await.ok()?.is_empty();
    is_folder.then_some(folder)
}

/// Returns the folder in which a key is listed. A key that ends with a slash is its own folder.
pub(super) fn folder_of(key: &Key) -> Key {
    key.slice(..key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1))
}

/// Returns the keys under `prefix` in which the part after the prefix matches the page's search.
pub(super) async fn search(reader: &Reader<'_>, prefix: &Key) -> Result<Vec<Key>, Failure> {
    let (search, start) = (Search::of(reader.place), prefix.len());
    let is_found = move |key: &Key| search.matches(&String::from_utf8_lossy(key.get(start..).unwrap_or_default()));
    reader.sift(reader.keys(prefix, "").await?, is_found).await
}

/// Renders one page of a folder's listing. With a search, lists the matching keys at any depth below the folder.
async fn listing(reader: &Reader<'_>, prefix: &Key, opened: Option<&Key>) -> Markup {
    let place = reader.place;
    let is_search = !place.search.is_empty();
    let keys = if is_search { search(reader, prefix).await } else { reader.keys(prefix, "/").await };
    let keys = match keys {
        Ok(keys) => keys,
        Err(failure) => return html! { (crumbs(place, prefix)) (unread(&failure)) },
    };
    let row = |key: &Key| {
        let name = if key == prefix {
            "(key with the same name as this folder)".to_owned()
        } else {
            text(key.get(prefix.len()..).unwrap_or(key))
        };
        let is_folder = !is_search && key != prefix && key.ends_with(b"/");
        let to = match is_folder {
            true => place.to(Page::Folder(key.clone())),
            false if folder_of(key) == prefix => place.beside(Page::Key(key.clone())),
            false => place.to(Page::Key(key.clone())),
        };
        let icon = html! { span.icon.(if is_folder { "folder" } else { "file" }) aria-hidden="true" {} };
        Row { icon, is_current: opened == Some(key), ..Row::new(to, &name) }
    };
    let paged = Paged::list(place, &keys);
    html! {
        (search_field(place, "Search this folder and its subfolders"))
        (crumbs(place, prefix))
        @if keys.is_empty() { (nothing(place, "keys")) }
        (list(&paged.rows.iter().map(row).collect::<Vec<_>>()))
        (paged.links)
    }
}

/// Renders the breadcrumbs: links to a folder and its ancestors.
fn crumbs(place: &Place, prefix: &Key) -> Markup {
    let ends: Vec<_> =
        prefix.iter().enumerate().filter(|(_, byte)| **byte == b'/').map(|(slash, _)| slash + 1).collect();
    let ends = &ends[ends.len().saturating_sub(CRUMBS)..];
    let starts = [0].into_iter().chain(ends.iter().copied());
    html! {
        nav.crumbs aria-label="Folders" {
            (link(&place.to(Page::Folder(Key::new())), "All keys"))
            @for (start, end) in starts.zip(ends) {
                " " (link(&place.to(Page::Folder(prefix.slice(..*end))), &text(&prefix[start..*end])))
            }
        }
    }
}

async fn facts(reader: &Reader<'_>, entry: &Entry) -> Markup {
    let holder = match entry.session {
        Some(id) => {
            Some(locks::holder(reader.place, id, reader.session(id.to_string()).await.ok().flatten().as_deref()))
        }
        None => None,
    };
    html! {
        p.lead {
            (count(entry.value.len(), "byte")) " · changed at index " (entry.modify_index.0)
            @if let Some(time) = reader.time_of(entry.modify_index) { ", " (moment(Some(time))) }
            @if entry.flags != 0 { " · flags " (entry.flags) }
        }
        @if let Some(holder) = holder {
            dl { (fact("Locked by", holder)) (fact("Lock index", entry.lock_index)) }
            p.notice.warn { "The lock holder may depend on this value. If you save a new value, the key stays locked, \
                             but its lock index (the number of times it has been locked) is reset to 0." }
        }
    }
}

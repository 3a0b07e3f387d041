//! Renders the table of a folder's keys and subfolders, with sizes and value previews.
//!
//! When sorted by name, the table needs only the key names and the values of the visible rows. Any other order requires
//! reading every entry under the folder.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use lictor_api::text;
use lictor_core::api::kv::{Entry, Key};
use lictor_core::id::Index;
use maud::{Html, html};

use super::{search, size};
use crate::ui::editor::diff::as_text;
use crate::ui::lists::{self, Column};
use crate::ui::reader::{Failure, Reader};
use crate::ui::search::Search;
use crate::ui::urls::{Page, Place};
use crate::ui::widgets::{Paged, clip, count, link, load_error, moment, nothing, search_field};

/// The length of a value's preview in bytes. The preview shows the start of the value.
const PREVIEW_BYTES: usize = 160;

const COLUMNS: [Column; 4] = [("Name", "name"), ("Value", ""), ("Size", "size"), ("~Changed", "changed")];

/// A key or a subfolder.
#[derive(Default)]
struct Item {
    key: Key,
    entry: Option<Arc<Entry>>,
    /// The number of KV entries that this row of the listing summarizes. If it is 0, no entry was read, so the row's
    /// size and modify index are unknown.
    keys: usize,
    bytes: usize,
    changed: Index,
}

impl Item {
    fn add(&mut self, entry: &Arc<Entry>) {
        self.keys += 1;
        self.bytes += entry.value.len();
        self.changed = self.changed.max(entry.modify_index);
        self.entry = Some(Arc::clone(entry));
    }
}

/// Renders one page of a folder's listing. If there is a search text, lists the matching keys at any depth under the
/// folder.
pub(super) async fn render(reader: &Reader<'_>, prefix: &Key) -> Html {
    let place = reader.place;
    let table = table(reader, prefix).await.unwrap_or_else(|failure| load_error(&failure));
    html! { (search_field(place, "Search this folder and its subfolders")) (table) }
}

async fn table(reader: &Reader<'_>, prefix: &Key) -> Result<Html, Failure> {
    let sorted = Place {
        sort: if reader.place.sort.is_empty() { "name" } else { &reader.place.sort }.to_owned(),
        ..reader.place.clone()
    };
    let (place, (column, is_reversed)) = (reader.place, lists::order(&sorted));
    let is_folder = |key: &Key| place.search.is_empty() && key != prefix && key.ends_with(b"/");
    let mut items = if column == "name" { named(reader, prefix).await? } else { measured(reader, prefix).await? };
    match column {
        "size" => items.sort_by_key(|item| item.bytes),
        "changed" => items.sort_by_key(|item| item.changed),
        _ => items.sort_by_key(|item| is_folder(&item.key) == is_reversed),
    }
    if is_reversed {
        items.reverse();
    }
    if items.is_empty() {
        return Ok(nothing(place, "keys"));
    }
    let paged = Paged::list(place, &items);
    let rows = paged.rows.iter().map(|item| {
        let is_folder = is_folder(&item.key);
        async move {
            if is_folder || item.keys > 0 {
                return row(reader, prefix, item, is_folder);
            }
            let mut item = Item { key: item.key.clone(), ..Item::default() };
            if let Ok(Some(entry)) = reader.stale_entry(&item.key).await {
                item.add(&entry);
            }
            row(reader, prefix, &item, false)
        }
    });
    let rows = join_all(rows.collect::<Vec<_>>()).await;
    Ok(html! { (lists::sortable(&sorted, "Keys", &COLUMNS, &html! { @for row in rows { (row) } })) (paged.links) })
}

async fn named(reader: &Reader<'_>, prefix: &Key) -> Result<Vec<Item>, Failure> {
    let keys =
        if reader.place.search.is_empty() { reader.keys(prefix, "/").await } else { search(reader, prefix).await };
    Ok(keys?.into_iter().map(|key| Item { key, ..Item::default() }).collect())
}

/// Returns the folder's items with their sizes. A subfolder's size is the total size of its keys.
async fn measured(reader: &Reader<'_>, prefix: &Key) -> Result<Vec<Item>, Failure> {
    let (search, start) = (Search::of(reader.place), prefix.len());
    let is_found = move |entry: &Arc<Entry>| search.matches(&String::from_utf8_lossy(&entry.key[start..]));
    let mut items: BTreeMap<Key, Item> = BTreeMap::new();
    for entry in reader.filter_rows(reader.entries(prefix).await?, is_found).await? {
        let slash = entry.key[start..].iter().position(|byte| *byte == b'/').filter(|_| reader.place.search.is_empty());
        let key = entry.key.slice(..slash.map_or(entry.key.len(), |slash| start + slash + 1));
        items.entry(key.clone()).or_insert_with(|| Item { key, ..Item::default() }).add(&entry);
    }
    Ok(items.into_values().collect())
}

fn row(reader: &Reader<'_>, prefix: &Key, item: &Item, is_folder: bool) -> Html {
    let key = &item.key;
    let name = text(if key == prefix { key } else { &key[prefix.len()..] });
    let to = reader.place.to(if is_folder { Page::Folder(key.clone()) } else { Page::Key(key.clone()) });
    html! {
        tr data-key=(to) {
            td.key {
                span.icon.(if is_folder { "folder" } else { "file" }) aria-hidden="true" {} " " (link(&to, &name))
                @if key == prefix { " " span.tag { "the folder's own key" } }
                @if !is_folder && item.entry.as_ref().is_some_and(|entry| entry.session.is_some()) { " " span.tag { "locked" } }
            }
            td.value {
                @match &item.entry {
                    Some(_) if is_folder => { span.soft { (count(item.keys, "key")) } },
                    Some(entry) => (preview(&entry.value)),
                    None => {},
                }
            }
            td.num { @if item.keys > 0 { (size(item.bytes)) } }
            td.num.optional { @if item.keys > 0 { (moment(reader.time_of(item.changed))) } }
        }
    }
}

/// Renders the start of a value on one line.
fn preview(value: &[u8]) -> Html {
    let start = &value[..value.len().min(PREVIEW_BYTES + 4)];
    // Truncation may split a character, which must not cause the value to be treated as binary.
    let valid = str::from_utf8(start).err().filter(|error| error.error_len().is_none() && start.len() < value.len());
    html! {
        @match as_text(&start[..valid.map_or(start.len(), |error| error.valid_up_to())]) {
            Some("") => { span.soft { "empty" } },
            Some(text) => { span.preview { (clip(text, PREVIEW_BYTES)) } },
            None => { span.soft { "binary" } },
        }
    }
}

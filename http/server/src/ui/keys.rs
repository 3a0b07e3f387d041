//! Renders the key/value pages and handles their forms: the folder listing, the key editor and the form for a new key.

mod delete_folder;
mod deleted;
mod export;
mod history;
mod import;
mod listing;

use lictor_api::{path, text};
use lictor_core::api::kv::{self, Entries, Entry, Key, PutMode};
use lictor_core::api::{Consistency, Error, ReadOptions, Response};
use lictor_core::duration;
use lictor_core::id::Index;
use maud::{Html, html};

use super::editor::{self, Draft, Edit, Hold};
use super::forms::{self, Form, Submitted, hidden};
use super::locks;
use super::reader::{Failure, Reader, Visitor};
use super::search::Search;
use super::urls::{KeyTool, Page, Place};
use super::widgets::{Content, confirmed, count, fact, link, moment};
use crate::response::Refusal;
pub(super) use export::export;
pub(super) use import::IMPORT_NAME_BYTES;

/// The maximum number of folders in the breadcrumbs.
const CRUMBS: usize = 16;

/// The start of the confirmation for a change to a locked key.
const LOCKED: &str = "This key is locked, and the lock's holder may depend on it.";

/// Renders a folder's listing.
pub(super) async fn folder(reader: &Reader<'_>, prefix: &Key) -> Content {
    let (place, tool) = (reader.place, |tool| reader.place.to(Page::KeyTool(tool, prefix.clone())));
    let body = html! {
        div.buttons.tools {
            a.button.primary href=(tool(KeyTool::New)) { "New key" }
            a.button href=(tool(KeyTool::Import)) { "Import" }
            a.button #export href=(tool(KeyTool::Export)) download { "Export" }
            a.button href=(tool(KeyTool::Deleted)) { "Deleted keys" }
            @if !prefix.is_empty() { a.button href=(tool(KeyTool::Delete)) { "Delete folder…" } }
        }
        (listing::render(reader, prefix).await)
    };
    match prefix.split_last() {
        Some((_, name)) => {
            with_breadcrumbs(place, &folder_of(&prefix.slice(..name.len())), Content::new(&text(prefix), &body))
        }
        None => Content::new("Keys", &body),
    }
}

/// Renders a key with its editor. `draft` is an edit that was not saved.
pub(super) async fn key(reader: &Reader<'_>, key: &Key, draft: Option<&Draft>) -> Content {
    let place = reader.place;
    let (entry, tabs) = tokio::join!(reader.entry(key), history::tabs_if_enabled(reader, key));
    let mut content = match (&entry, draft) {
        (Err(failure), None) => Content::failed(failure),
        (Err(_), Some(draft)) => Content::new(&text(key), &editor::for_draft(place, draft)),
        (Ok(None), _) => {
            let body = html! {
                p.lead { "This key does not exist, or your token is not allowed to read it." }
                (tabs)
                (editor::for_key(place, key, None, draft))
            };
            Content::new(&text(key), &body)
        }
        (Ok(Some(entry)), _) => {
            let fields = html! { (hidden("do", "delete")) (hidden("index", entry.modify_index.0)) };
            let body = html! {
                (facts(reader, entry).await)
                (tabs)
                (editor::for_key(place, key, Some(entry), draft))
                div.actions.last { (confirmed(place, "Delete this key", &effect_of_deletion(entry), &fields)) }
            };
            Content::new(&text(key), &body)
        }
    };
    content.status = draft.map_or(content.status, Draft::status);
    with_breadcrumbs(place, &folder_of(key), content)
}

fn effect_of_deletion(entry: &Entry) -> String {
    let mut effect = match entry.session {
        Some(_) => format!("{LOCKED} Deleting it breaks the lock, so another client can acquire it at once."),
        None => "Applications that read this key will no longer find it.".to_owned(),
    };
    if entry.key.ends_with(b"/") {
        effect.push_str(" The other keys in the folder remain.");
    }
    effect
}

/// Renders the page for a `KeyTool`, such as the import form or a key's history.
pub(super) async fn tool(reader: &Reader<'_>, tool: KeyTool, name: &Key) -> Result<Content, Failure> {
    match tool {
        KeyTool::New => Ok(new_key(reader.place, name, None)),
        KeyTool::Import => Ok(import::page(reader.place, name)),
        KeyTool::History => Ok(with_breadcrumbs(reader.place, &folder_of(name), history::page(reader, name).await?)),
        KeyTool::Delete => delete_folder::page(reader, name).await,
        KeyTool::Deleted => Ok(with_breadcrumbs(reader.place, name, deleted::page(reader, name).await?)),
        // An export is a file download, which `export` handles before any page is rendered.
        KeyTool::Export => Ok(Content::missing("page")),
    }
}

fn new_key(place: &Place, prefix: &Key, draft: Option<&Draft>) -> Content {
    let content = Content::new("New key", &editor::for_new_key(place, prefix, draft));
    with_breadcrumbs(place, prefix, Content { status: draft.map_or(content.status, Draft::status), ..content })
}

/// Adds the breadcrumbs for `folder` above `content`.
fn with_breadcrumbs(place: &Place, folder: &Key, content: Content) -> Content {
    Content { body: html! { (crumbs(place, folder)) (content.body) }, ..content }
}

/// Handles the forms on a key's page.
pub(super) async fn submit(visitor: Visitor<'_>, name: &Key, form: &Form<'_>) -> Result<Submitted, Refusal> {
    if form.action() == "delete" {
        let request = kv::Request::Delete { key: name.clone(), cas: Some(Index(form.number("index")?)) };
        let then = forms::done(&visitor.place.to(Page::Folder(folder_of(name))), "deleted");
        return Ok(forms::change(visitor, request.into(), then, "Deleting the key").await);
    }
    Ok(match save(visitor, name, form).await? {
        Some(draft) => Submitted::Shown(key(&Reader::new(visitor), name, Some(&draft)).await),
        None => forms::done(visitor.place, "saved"),
    })
}

/// Handles the form for a new key.
pub(super) async fn create(visitor: Visitor<'_>, form: &Form<'_>) -> Result<Submitted, Refusal> {
    // Normalize the key name. The API redirects requests for names such as `/a` and `a//b`, so a key with such a name
    // would be unreachable.
    let path = [b"/", form.optional("key")?.as_bytes()].concat();
    let key = Key::from(path::clean(&path).unwrap_or(path)).slice(1..);
    Ok(match save(visitor, &key, form).await? {
        Some(draft) => Submitted::Shown(new_key(visitor.place, &folder_of(&key), Some(&draft))),
        None => forms::done(&visitor.place.to(Page::Key(key)), "saved"),
    })
}

/// Saves the value from the key editor's form. Returns `None` if the value was saved. Otherwise returns a draft with
/// the unsaved edit and the reason, such as a conflict.
async fn save(visitor: Visitor<'_>, key: &Key, form: &Form<'_>) -> Result<Option<Draft>, Refusal> {
    let edit = Edit::submitted(form)?;
    let (checked, name, is_checked) = (edit.clone(), key.clone(), form.action().is_empty());
    // Parsing a large value would delay other requests.
    let error = if is_checked {
        visitor.memory.convert(move || checked.syntax_error(&name)).await.map_err(drop)
    } else {
        Ok(None)
    };
    // The form for a new key begins with the folder's name. An empty key of that name marks the folder.
    let is_unnamed = edit.index == Index(0) && key.ends_with(b"/") && !edit.text.is_empty();
    let hold = match (form.action(), error) {
        _ if key.is_empty() => Hold::Failed(forms::invalid("the key has no name")),
        ("review", _) => Hold::Review,
        ("", _) if is_unnamed => {
            Hold::Doubtful("the name ends with a slash, like a folder's: add the key's name".to_owned())
        }
        (_, Ok(Some(why))) => Hold::Doubtful(format!("the value is {why}")),
        (_, Err(())) => Hold::Failed(Failure::unavailable("the agent is too busy to check the value")),
        ("" | "force", _) => match put(visitor, key, &edit).await {
            Ok(true) => return Ok(None),
            Ok(false) => Hold::Conflict,
            Err(failure) => Hold::Failed(failure),
        },
        _ => return Err(forms::malformed()),
    };
    Ok(Some(Draft { key: key.clone(), edit, hold }))
}

/// Writes an edit with check-and-set, and returns whether it was applied. Preserves the key's TTL, which a plain put
/// would remove.
async fn put(visitor: Visitor<'_>, key: &Key, edit: &Edit) -> Result<bool, Failure> {
    let lifetime = if edit.index == Index(0) { None } else { lifetime(visitor, key, Consistency::Default).await? };
    let (key, value, flags, mode) = (key.clone(), edit.value().into(), edit.flags, PutMode::Cas(edit.index));
    let request = match lifetime {
        Some(lifetime) => {
            kv::Request::PutWithTtl(Box::new(kv::ExpiringPut::new(key, value, flags, mode, lifetime.ttl)))
        }
        None => kv::Request::Put { key, value, flags, mode },
    };
    visitor.write(request.into()).await
}

/// Reads a key's TTL. Returns `None` if the key has no TTL, or if some servers are too old to support TTLs.
async fn lifetime(visitor: Visitor<'_>, key: &Key, consistency: Consistency) -> Result<Option<kv::Lifetime>, Failure> {
    let request =
        kv::Request::GetWithTtl { key: key.clone(), read: ReadOptions { consistency, ..ReadOptions::default() } };
    match visitor.ui.call.call(visitor.call(request.into())).await {
        Ok(Response::KvPage(read)) => Ok(read.value.entries().first().and_then(|(_, lifetime)| *lifetime)),
        Ok(_) => Err(forms::unexpected()),
        Err(Error::NotYet { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Handles the form on a `KeyTool` page.
pub(super) async fn submit_tool(
    visitor: Visitor<'_>,
    tool: KeyTool,
    name: &Key,
    form: &Form<'_>,
) -> Result<Submitted, Refusal> {
    match tool {
        KeyTool::History => history::roll_back(visitor, name, form).await,
        KeyTool::Import => import::submit(visitor, name, form).await,
        KeyTool::Delete if name.ends_with(b"/") => Ok(delete_folder::submit(visitor, name, form.number("seen")?).await),
        _ => Err(forms::malformed()),
    }
}

/// Reads all entries under `prefix` from the leader.
async fn current(visitor: Visitor<'_>, prefix: Key) -> Result<Entries, Failure> {
    match visitor.send(kv::Request::List { prefix, read: ReadOptions::default() }.into()).await? {
        Response::KvEntries(read) => Ok(read.value),
        _ => Err(forms::unexpected()),
    }
}

/// Formats a number of bytes, such as `1.5 KiB`.
fn size(bytes: usize) -> String {
    let tenths = |shift: u32| bytes.saturating_mul(10) >> shift;
    match bytes {
        ..1024 => format!("{bytes} B"),
        1024..1_048_576 => format!("{}.{} KiB", tenths(10) / 10, tenths(10) % 10),
        _ => format!("{}.{} MiB", tenths(20) / 10, tenths(20) % 10),
    }
}

/// Returns the folder `name/` if that folder contains keys. Returns `None` if there is no such folder, or if a key
/// called `name` exists.
pub(super) async fn as_folder(reader: &Reader<'_>, name: &Key) -> Option<Key> {
    let folder = Key::from([name, &b"/"[..]].concat());
    let is_folder = reader.entry(name).await.ok()?.is_none() && !reader.keys(&folder, "/").await.ok()?.is_empty();
    is_folder.then_some(folder)
}

/// Returns the folder in which a key is listed. A key that ends with a slash is its own folder.
pub(super) fn folder_of(key: &Key) -> Key {
    key.slice(..key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1))
}

/// Returns the keys under `prefix` that match the page's search text. Only the part of each key after the prefix is
/// searched.
pub(super) async fn search(reader: &Reader<'_>, prefix: &Key) -> Result<Vec<Key>, Failure> {
    let (search, start) = (Search::of(reader.place), prefix.len());
    let is_found = move |key: &Key| search.matches(&String::from_utf8_lossy(key.get(start..).unwrap_or_default()));
    reader.filter_rows(reader.keys(prefix, "").await?, is_found).await
}

/// Renders the breadcrumbs: links to a folder and its ancestors.
fn crumbs(place: &Place, prefix: &Key) -> Html {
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

async fn facts(reader: &Reader<'_>, entry: &Entry) -> Html {
    let holder = match entry.session {
        Some(id) => {
            Some(locks::holder(reader.place, id, reader.session(id.to_string()).await.ok().flatten().as_deref()))
        }
        None => None,
    };
    let lifetime = lifetime(reader.visitor, &entry.key, Consistency::Stale).await.unwrap_or_default();
    html! {
        p.lead {
            (count(entry.value.len(), "byte")) " · changed at index " (entry.modify_index.0)
            @if let Some(time) = reader.time_of(entry.modify_index) { ", " (moment(Some(time))) }
            @if entry.flags != 0 { " · flags " (entry.flags) }
            @if let Some(lifetime) = lifetime { " · expires " (duration::format(lifetime.ttl)) " after each save" }
        }
        @if entry.key.ends_with(b"/") {
            p.hint { "This key has the name of its folder. Some tools create such a key to mark an empty folder." }
        }
        @if let Some(holder) = holder {
            dl { (fact("Locked by", holder)) (fact("Lock index", entry.lock_index)) }
            p.notice.warn { "The lock holder may depend on this value. If you save a new value, the key stays locked, \
                             but its lock index (the number of times it has been locked) is reset to 0." }
        }
    }
}

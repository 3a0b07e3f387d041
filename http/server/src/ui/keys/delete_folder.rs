//! Deletes a folder after a preview. The confirmation carries a digest of the previewed keys, and is rejected if those
//! keys have changed.

use lictor_api::text;
use lictor_core::api::kv::{Entries, Key};
use maud::html;

use super::{current, folder_of, size};
use crate::ui::blocked::check_folder;
use crate::ui::forms::{self, Submitted, conflict, hidden};
use crate::ui::reader::{Failure, Reader, Visitor};
use crate::ui::send;
use crate::ui::urls::Page;
use crate::ui::widgets::{Content, ROWS, confirmed, count, link, more, table};

fn digest(entries: &Entries) -> u64 {
    send::digest(&entries.iter().map(|entry| (&entry.key, entry.modify_index.0)).collect::<Vec<_>>())
}

/// Renders the confirmation page for deleting a folder. The page lists the affected keys and has the delete button.
pub(super) async fn page(reader: &Reader<'_>, folder: &Key) -> Result<Content, Failure> {
    let place = reader.place;
    check_folder(&reader.visitor.ui.restrictions, folder)?;
    let entries = if folder.ends_with(b"/") { reader.entries(folder).await? } else { Vec::new() };
    if entries.is_empty() {
        return Ok(Content::missing("folder"));
    }
    let keys = count(entries.len(), "key");
    let locked = entries.iter().filter(|entry| entry.session.is_some()).count();
    let rows = html! {
        @for entry in entries.iter().take(ROWS) {
            tr { td { (link(&place.to(Page::Key(entry.key.clone())), &text(&entry.key))) } td.num { (size(entry.value.len())) } }
        }
    };
    let effect =
        "This deletes every key in the folder and its subfolders. Export the folder first if you may need it again.";
    let body = html! {
        p.lead { "The folder " (link(&place.to(Page::Folder(folder.clone())), &text(folder))) " contains " (keys) "." }
        @if locked > 0 { p.notice.warn { "Deleting the folder breaks " (count(locked, "lock")) "." } }
        div.actions { (confirmed(place, &format!("Delete {keys}"), effect, &hidden("seen", digest(&entries)))) }
        (table("Keys to delete", &["Key", "Size"], &rows))
        (more(entries.len(), ROWS))
    };
    Ok(Content::new("Delete a folder", &body))
}

/// Deletes a folder, unless its keys have changed since the preview. `seen` is the digest of the previewed keys.
pub(super) async fn submit(visitor: Visitor<'_>, folder: &Key, seen: u64) -> Submitted {
    let what = "Deleting the folder";
    match current(visitor, folder.clone()).await {
        Ok(entries) if digest(&entries) == seen => {
            let parent = visitor.place.to(Page::Folder(folder_of(&folder.slice(..folder.len() - 1))));
            match visitor.delete_tree(folder.clone()).await {
                Ok(true) => forms::done(&parent, "discarded"),
                Ok(false) => forms::done(&parent, "emptied"),
                Err(failure) => forms::failed(what, &failure),
            }
        }
        Ok(_) => forms::failed(what, &conflict("someone else changed the folder. Check its keys and try again")),
        Err(failure) => forms::failed(what, &failure),
    }
}

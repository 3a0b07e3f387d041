//! Handles bulk operations on keys: exporting and importing in the format of `lictor kv export`, and deleting a folder.
//!
//! The user previews an import or a deletion before confirming it. The confirmation form carries a digest of the
//! previewed keys, and is rejected if those keys have changed.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_api::kv_export::{self, Exported};
use lictor_api::{check_json_limits, path, text};
use lictor_core::api::kv::{self, Entries, Key};
use lictor_core::api::txn::{self, KvOp, Op, Verb};
use lictor_core::api::{ReadOptions, Response};
use lictor_core::id::Index;
use lictor_core::text_file;
use maud::{Html, html};
use serde::Serialize as _;
use serde_json::ser::{PrettyFormatter, Serializer};
use warp::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use warp::http::{HeaderValue, StatusCode};

use super::{folder_of, size};
use crate::response::{HttpResponse, Refusal};
use crate::ui::blocked::check_folder;
use crate::ui::forms::{self, Form, Submitted, conflict, hidden, invalid};
use crate::ui::reader::{Failure, Reader, Visitor};
use crate::ui::send;
use crate::ui::urls::{Page, Place};
use crate::ui::widgets::{Content, ROWS, confirmed, count, link, more, name, number, table};

/// The maximum total size of the keys and values in an export.
const EXPORT_BYTES: usize = 16 << 20;

/// The maximum number of keys in an import.
const IMPORT_KEYS: usize = 10_000;

/// The maximum total size of an import's key names, each including the prefix.
pub(in crate::ui) const IMPORT_NAME_BYTES: usize = 8 << 20;

/// The maximum number of keys and bytes in each transaction of an import. A transaction that has only one key may
/// exceed the byte limit.
const BATCH_KEYS: usize = 128;
const BATCH_BYTES: usize = 256 << 10;

/// Reads all entries under `prefix` from the leader.
async fn current(visitor: Visitor<'_>, prefix: Key) -> Result<Entries, Failure> {
    match visitor.send(kv::Request::List { prefix, read: ReadOptions::default() }.into()).await? {
        Response::KvEntries(read) => Ok(read.value),
        _ => Err(forms::unexpected()),
    }
}

/// Returns a folder's export as a file download, or a plain-text error response.
pub(in crate::ui) async fn export(visitor: Visitor<'_>, prefix: &Key) -> HttpResponse {
    let ui = visitor.ui;
    let _turn = ui.renderings.acquire().await;
    let entries = match check_folder(&ui.restrictions, prefix) {
        Ok(()) => current(visitor, prefix.clone()).await,
        Err(error) => Err(error.into()),
    };
    let json = match visitor.memory.convert(move || serialize(&entries?)).await {
        Ok(Ok(json)) => json,
        Ok(Err(failure)) => return Refusal::new(failure.status(), failure.to_string()).into_response(),
        Err(busy) => return busy,
    };
    let mut file = send::page(StatusCode::OK, Html::from_already_escaped(json), visitor.memory).await;
    if file.status() == StatusCode::OK {
        file.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        file.headers_mut().insert(CONTENT_DISPOSITION, HeaderValue::from_static("attachment"));
    }
    file
}

/// Returns the file name for a folder's export.
pub(super) fn file_name(prefix: &Key) -> String {
    let words = prefix.split(|byte| !byte.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).take(8);
    format!("{}.json", ["keys".to_owned()].into_iter().chain(words.map(text)).collect::<Vec<_>>().join("-"))
}

fn serialize(entries: &Entries) -> Result<String, Failure> {
    if entries.iter().map(|entry| entry.key.len() + entry.value.len()).sum::<usize>() > EXPORT_BYTES {
        return Err(invalid(format!(
            "the folder exceeds the web UI's export limit of {}: use the lictor kv export command",
            size(EXPORT_BYTES)
        )));
    }
    let mut exported = Vec::new();
    for entry in entries {
        let key = String::from_utf8(entry.key.to_vec()).map_err(|_| {
            invalid(format!(
                "the key name {:?} cannot be exported as JSON, because it is not valid UTF-8: rename the key",
                text(&entry.key)
            ))
        })?;
        exported.push(Exported::new(key, entry.flags, &entry.value));
    }
    let mut json = Vec::new();
    let mut serializer = Serializer::with_formatter(&mut json, PrettyFormatter::with_indent(b"\t"));
    exported.serialize(&mut serializer).expect("serializing JSON to memory cannot fail");
    Ok(text(&json) + "\n")
}

/// Parses exported data, and checks the number of keys and the size that their names will have below `prefix`.
fn parse(data: &str, prefix: &str) -> Result<Vec<Exported>, Failure> {
    let too_large = |limit: String| {
        invalid(format!("the import exceeds the web UI's limit of {limit}: use the lictor kv import command"))
    };
    let too_many = || too_large(format!("{} keys", number(IMPORT_KEYS)));
    // The limits apply to the text that the parser sees.
    let decoded = text_file::decode(data.as_bytes());
    check_json_limits(decoded.as_deref().unwrap_or(data).as_bytes()).map_err(|_| too_many())?;
    let entries =
        kv_export::parse(data.as_bytes()).map_err(|why| invalid(format!("the data cannot be imported: {why}")))?;
    if entries.len() > IMPORT_KEYS {
        return Err(too_many());
    }
    if entries.iter().any(|entry| entry.key.is_empty()) {
        return Err(invalid("an entry has an empty key name: add a name or remove the entry"));
    }
    if entries.iter().map(|entry| prefix.len() + entry.key.len()).sum::<usize>() > IMPORT_NAME_BYTES {
        return Err(too_large(format!("{} for all key names with their prefix", size(IMPORT_NAME_BYTES))));
    }
    Ok(entries)
}

/// Converts entries into check-and-set operations, sorted by key. Each operation initially requires that its key
/// does not exist. If a key appears more than once, its last entry wins. Such duplicate keys are returned in a second
/// list.
fn expand(entries: Vec<Exported>, prefix: &str) -> Result<(Vec<KvOp>, Vec<Key>), Failure> {
    let (mut ops, mut repeated) = (BTreeMap::new(), Vec::new());
    for entry in entries {
        let value = entry
            .decoded_value()
            .map_err(|why| invalid(format!("the value of {:?} is not base64: {why}", name(&entry.key))))?;
        let key = Key::from(entry.key_below(prefix));
        let (value, flags, session) = (Bytes::from(value), entry.flags, String::new());
        let earlier = ops.insert(key.clone(), KvOp { verb: Verb::Cas, key, value, flags, index: Index(0), session });
        repeated.extend(earlier.map(|op| op.key));
    }
    Ok((ops.into_values().collect(), repeated))
}

/// The writes that an import would perform.
struct Plan {
    /// The operations that write the new and changed keys. Each operation carries its key's current modify index.
    writes: Vec<KvOp>,
    unchanged: usize,
    /// The keys that appear more than once in the imported data.
    repeated: Vec<Key>,
    /// The deepest folder that contains all keys of the import.
    folder: Key,
}

impl Plan {
    async fn new(visitor: Visitor<'_>, data: &str, prefix: &str) -> Result<Self, Failure> {
        let prefix = prefix.trim().trim_start_matches('/');
        let entries = parse(data, prefix)?;
        if let Some(first) = entries.first() {
            // A token that may not even read the first key cannot import it, so its import is not expanded.
            visitor
                .send(kv::Request::Get { key: first.key_below(prefix).into(), read: ReadOptions::default() }.into())
                .await?;
        }
        let (mut writes, repeated) = expand(entries, prefix)?;
        let (Some(first), Some(last)) = (writes.first(), writes.last()) else {
            return Err(invalid("there is nothing to import: the JSON array is empty"));
        };
        let common = first.key.slice(..first.key.iter().zip(last.key.iter()).take_while(|(a, b)| a == b).count());
        let (stored, total) = (current(visitor, common.clone()).await?, writes.len());
        writes.retain_mut(|op| {
            let Ok(position) = stored.binary_search_by(|entry| entry.key.cmp(&op.key)) else { return true };
            op.index = stored[position].modify_index;
            (&stored[position].value, stored[position].flags) != (&op.value, op.flags)
        });
        Ok(Self { unchanged: total - writes.len(), writes, repeated, folder: folder_of(&common) })
    }

    fn digest(&self) -> u64 {
        send::digest(&self.writes.iter().map(|op| (&op.key, &op.value, op.flags, op.index.0)).collect::<Vec<_>>())
    }

    async fn apply(&self, visitor: Visitor<'_>) -> Result<(), Failure> {
        let mut rest = &self.writes[..];
        while !rest.is_empty() {
            let mut bytes = 0;
            let fitting = rest.iter().take(BATCH_KEYS).take_while(|op| {
                bytes += op.key.len() + op.value.len();
                bytes <= BATCH_BYTES
            });
            let (batch, later) = rest.split_at(fitting.count().max(1));
            match (write(visitor, batch).await, self.writes.len() - rest.len()) {
                (Ok(()), _) => rest = later,
                (Err(failure), 0) => return Err(failure),
                (Err(failure), written) => {
                    let why = format!(
                        "{failure}. {} had already been imported; the remaining keys were not imported",
                        count(written, "key")
                    );
                    return Err(Failure::Other(failure.status(), why));
                }
            }
        }
        Ok(())
    }

    fn render(&self) -> Html {
        let replaced = self.writes.iter().filter(|op| op.index != Index(0)).count();
        let mut writes: Vec<_> = self.writes.iter().collect();
        writes.sort_by_key(|op| op.index == Index(0));
        let unreachable = self.writes.iter().find(|op| path::clean(&[&b"/"[..], &op.key[..]].concat()).is_some());
        let rows = html! {
            @for op in writes.iter().take(ROWS) {
                tr {
                    td { (name(&text(&op.key))) }
                    td.num { @if op.index == Index(0) { "new" } @else { strong { "replaced" } } }
                    td.num { (size(op.value.len())) }
                }
            }
        };
        html! {
            h2 { "Preview" }
            p #plan {
                (number(self.writes.len() - replaced)) " new, " (number(replaced)) " replaced, "
                (number(self.unchanged)) " unchanged. Nothing has been written yet."
            }
            @if replaced > 0 { p.notice.plain { "Replacing a key removes its TTL, so the key will no longer expire." } }
            @if let Some(key) = self.repeated.first() {
                p.notice.warn { "The data contains duplicate keys, such as " code { (name(&text(key))) } ". The last entry for each key is used." }
            }
            @if let Some(op) = unreachable {
                p.notice.warn {
                    "Key names are imported unchanged. A name that starts with a slash, contains “//”, or has a “.” \
                     or “..” segment, such as "
                    code { (name(&text(&op.key))) } ", cannot be used in a /v1/kv URL."
                }
            }
            @if !writes.is_empty() { (table("Keys to import", &["Key", "Change", "Size"], &rows)) (more(writes.len(), ROWS)) }
        }
    }
}

async fn write(visitor: Visitor<'_>, batch: &[KvOp]) -> Result<(), Failure> {
    let request = txn::Request { ops: batch.iter().cloned().map(Op::Kv).collect(), read: ReadOptions::default() };
    let Response::Txn(outcome) = visitor.send(request.into()).await? else { return Err(forms::unexpected()) };
    let Some(fault) = outcome.faults.first() else { return Ok(()) };
    let key = batch.get(fault.op).map_or_default(|op| text(&op.key));
    Err(conflict(format!("{}: {}", name(&key), fault.what)))
}

/// Renders the import form with the submitted `data` and `prefix`, and a preview of `plan`.
fn import_form(place: &Place, folder: &Key, [data, prefix]: [&str; 2], plan: Option<&Plan>, notice: &Html) -> Content {
    let writes = plan.map_or(0, |plan| plan.writes.len());
    let fields = html! {
        @if let Some(plan) = plan { (plan.render()) (hidden("seen", plan.digest())) }
        @if writes > 0 { div.buttons { button.primary name="do" value="import" { "Import " (count(writes, "key")) } } }
        div.scripted { label for="file" { "File" } input #file type="file" accept=".json,application/json"; }
        (forms::text_area("data", "Exported keys", data, 10, "Paste the output of Export or of lictor kv export. An export contains full key names, but no TTLs."))
        (forms::text_field("prefix", "Prefix (optional)", prefix, "A folder to put in front of every key's name."))
        div.buttons {
            button.primary[writes == 0] { "Preview" }
            a href=(place.to(Page::Folder(folder.clone()))) data-discards { "Cancel" }
        }
    };
    Content::new("Import keys", &html! { (notice) (forms::draft_form(place, !data.is_empty(), &fields)) })
}

pub(super) fn import_page(place: &Place, folder: &Key) -> Content {
    import_form(place, folder, ["", ""], None, &html! {})
}

/// Handles the import form. The first submission shows a preview, and confirming the preview applies the import. If the
/// data or the stored keys have changed in between, a new preview is shown instead.
pub(super) async fn import(visitor: Visitor<'_>, folder: &Key, form: &Form<'_>) -> Result<Submitted, Refusal> {
    let (place, data, prefix) = (visitor.place, form.text("data")?, form.optional("prefix")?);
    let (plan, failure) = match Plan::new(visitor, &data, &prefix).await {
        Err(failure) => (None, Some(failure)),
        Ok(plan) if form.action() != "import" => (Some(plan), None),
        Ok(plan) if form.number("seen")? != plan.digest() => {
            (Some(plan), Some(conflict("the data or the stored keys changed after the preview. Check the new preview")))
        }
        Ok(plan) => match plan.apply(visitor).await {
            Ok(()) => return Ok(forms::done(&place.to(Page::Folder(plan.folder)), "imported")),
            Err(failure) => (None, Some(failure)),
        },
    };
    let notice = failure.as_ref().map_or_default(forms::unsaved);
    let content = import_form(place, folder, [&data, &prefix], plan.as_ref(), &notice);
    Ok(Submitted::Shown(Content { status: failure.map_or(StatusCode::OK, |failure| failure.status()), ..content }))
}

fn digest(entries: &Entries) -> u64 {
    send::digest(&entries.iter().map(|entry| (&entry.key, entry.modify_index.0)).collect::<Vec<_>>())
}

/// Renders the confirmation page for deleting a folder. The page lists the affected keys and has the delete button.
pub(super) async fn delete_page(reader: &Reader<'_>, folder: &Key) -> Result<Content, Failure> {
    let place = reader.place;
    check_folder(&reader.visitor.ui.restrictions, folder)?;
    let entries = if folder.ends_with(b"/") { reader.entries(folder).await? } else { Vec::new() };
    if entries.is_empty() {
        return Ok(Content::missing("folder"));
    }
    let (keys, locked) = (count(entries.len(), "key"), entries.iter().filter(|entry| entry.session.is_some()).count());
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
pub(super) async fn delete(visitor: Visitor<'_>, folder: &Key, seen: u64) -> Submitted {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(data: &str, prefix: &str) -> Result<(Vec<KvOp>, Vec<Key>), Failure> {
        expand(super::parse(data, prefix)?, prefix)
    }

    #[test]
    fn import_accepts_saved_files_and_explains_errors() {
        let data = "\u{feff}[{\"key\": \"b\", \"value\": \"/w\\r\\n==\"}, {\"Key\": \"/a\", \"Flags\": 3, \"Value\": null}]\r\n";
        let (ops, _) = parse(data, "x/").unwrap();
        let found: Vec<_> = ops.iter().map(|op| (&op.key[..], &op.value[..], op.flags)).collect();
        assert_eq!(found, [(&b"x/a"[..], &b""[..], 3), (&b"x/b"[..], &b"\xff"[..], 0)]);
        for (data, why) in
            [("{}", "format"), (r#"[{"key": ""}]"#, "empty key"), (r#"[{"key": "a", "value": "?"}]"#, "base64")]
        {
            assert!(parse(data, "").unwrap_err().to_string().contains(why), "{data}");
        }
    }
}

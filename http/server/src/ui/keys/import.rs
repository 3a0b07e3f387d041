//! Imports keys in the format of `lictor kv export`, after a preview. The confirmation carries a digest of the previewed
//! writes, and is rejected if the data, the prefixes or the stored keys have changed.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_api::kv_export::{self, Exported};
use lictor_api::{check_json_limits, path, text};
use lictor_core::api::kv::{self, Key};
use lictor_core::api::txn::{self, KvOp, Op, Verb};
use lictor_core::api::{Error, ReadOptions, Response};
use lictor_core::id::Index;
use lictor_core::text_file;
use maud::{Html, html};
use warp::http::StatusCode;

use super::{current, folder_of, size};
use crate::response::Refusal;
use crate::ui::forms::{self, Form, Submitted, conflict, hidden, invalid};
use crate::ui::reader::{Failure, Visitor};
use crate::ui::send;
use crate::ui::urls::{Page, Place};
use crate::ui::widgets::{Content, ROWS, count, more, name, number, table};

/// The maximum number of keys in an import.
const IMPORT_KEYS: usize = 10_000;

/// The maximum total size of an import's key names, each including the prefix.
pub(in crate::ui) const IMPORT_NAME_BYTES: usize = 8 << 20;

/// The maximum number of keys and bytes in each transaction of an import. A transaction that has only one key may
/// exceed the byte limit.
const BATCH_KEYS: usize = 128;
const BATCH_BYTES: usize = 256 << 10;

/// The contents of the import form.
#[derive(Default)]
struct Fields {
    data: String,
    /// The folder that is removed from the start of each key's name.
    old_prefix: String,
    /// The folder that is then put in front of each key's name.
    prefix: String,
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

/// Removes the folder `prefix` from the start of each key. Fails if a key lies outside that folder.
fn strip(entries: &mut [Exported], prefix: &str) -> Result<(), Failure> {
    let prefix = prefix.trim().trim_matches('/');
    if prefix.is_empty() {
        return Ok(());
    }
    let folder = format!("{prefix}/");
    for entry in entries {
        let Some(rest) = entry.key.trim_start_matches('/').strip_prefix(&folder) else {
            return Err(invalid(format!(
                "the key {:?} is not in the folder {:?}: change the prefix to remove, or remove the entry",
                name(&entry.key),
                name(&folder)
            )));
        };
        entry.key = rest.to_owned();
    }
    Ok(())
}

/// Returns the longest start that all `keys` share.
fn common_start<'k>(keys: impl IntoIterator<Item = &'k [u8]>) -> Key {
    let shared = |a: &'k [u8], b: &'k [u8]| &a[..a.iter().zip(b).take_while(|(a, b)| a == b).count()];
    Key::copy_from_slice(keys.into_iter().reduce(shared).unwrap_or_default())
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
        if key.is_empty() {
            return Err(invalid(
                "the data has a key with the name of the removed prefix, which would have no name left: enter a new \
                 prefix, or remove the entry",
            ));
        }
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
    /// The deepest folder that contains all keys of the data, before any prefix is replaced.
    source: Key,
}

impl Plan {
    async fn new(visitor: Visitor<'_>, fields: &Fields) -> Result<Self, Failure> {
        let prefix = fields.prefix.trim().trim_start_matches('/');
        let mut entries = parse(&fields.data, prefix)?;
        let source = folder_of(&common_start(entries.iter().map(|entry| entry.key.as_bytes())));
        strip(&mut entries, &fields.old_prefix)?;
        if let Some(first) = entries.iter().find(|entry| !entry.key.is_empty()) {
            // A token that may not even read the first key cannot import it, so its import is not expanded.
            visitor
                .send(kv::Request::Get { key: first.key_below(prefix).into(), read: ReadOptions::default() }.into())
                .await?;
        }
        let (mut writes, repeated) = expand(entries, prefix)?;
        if writes.is_empty() {
            return Err(invalid("there is nothing to import: the JSON array is empty"));
        }
        let common = common_start(writes.iter().map(|op| &op.key[..]));
        let (stored, total) = (current(visitor, common.clone()).await?, writes.len());
        writes.retain_mut(|op| {
            let Ok(position) = stored.binary_search_by(|entry| entry.key.cmp(&op.key)) else { return true };
            op.index = stored[position].modify_index;
            (&stored[position].value, stored[position].flags) != (&op.value, op.flags)
        });
        Ok(Self { unchanged: total - writes.len(), writes, repeated, folder: folder_of(&common), source })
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
    // Unlike a single write, a transaction does not name the missing rule.
    if fault.what == Error::PermissionDenied.to_string() {
        return Err(Failure::Denied(Some(format!("key {:?} {{ policy = \"write\" }}", name(&key)))));
    }
    Err(conflict(format!("{}: {}", name(&key), fault.what)))
}

/// Renders the import form of `folder` with the submitted `fields`, and a preview of `plan`.
fn form_page(place: &Place, folder: &Key, fields: &Fields, plan: Option<&Plan>, notice: &Html) -> Content {
    let writes = plan.map_or(0, |plan| plan.writes.len());
    let is_elsewhere = plan.is_some_and(|plan| !plan.folder.starts_with(folder));
    let inputs = html! {
        (forms::outcome(notice))
        @if let Some(plan) = plan {
            div data-confirms {
                (plan.render()) (hidden("seen", plan.digest()))
                @if is_elsewhere {
                    p.notice.warn #elsewhere { "These keys are outside the current folder, " code { (name(&text(folder))) } "." }
                }
                div.buttons {
                    @if is_elsewhere { button name="do" value="here" { "Move them into this folder" } }
                    @if writes > 0 { button.primary name="do" value="import" { "Import " (count(writes, "key")) } }
                }
            }
        }
        div.scripted { label for="file" { "File" } input #file type="file" accept=".json,application/json"; }
        (forms::text_area("data", "Exported keys", &fields.data, 10, "Paste the output of Export or of lictor kv export. An export contains full key names, but no TTLs."))
        (forms::text_field("old_prefix", "Prefix to remove (optional)", &fields.old_prefix, "A folder to remove from the start of every key's name."))
        (forms::text_field("prefix", "Prefix (optional)", &fields.prefix, "A folder to put in front of every key's name."))
        div.buttons {
            button.primary[writes == 0] { "Preview" }
            a href=(place.to(Page::Folder(folder.clone()))) data-discards { "Cancel" }
        }
    };
    Content::new("Import keys", &forms::draft_form(place, !fields.data.is_empty(), &inputs))
}

/// Renders the empty import form of a folder.
pub(super) fn page(place: &Place, folder: &Key) -> Content {
    form_page(place, folder, &Fields::default(), None, &html! {})
}

/// Handles the import form. The first submission shows a preview, and confirming the preview applies the import. If the
/// data or the stored keys have changed in between, a new preview is shown instead.
pub(super) async fn submit(visitor: Visitor<'_>, folder: &Key, form: &Form<'_>) -> Result<Submitted, Refusal> {
    let place = visitor.place;
    let mut fields =
        Fields { data: form.text("data")?, old_prefix: form.optional("old_prefix")?, prefix: form.optional("prefix")? };
    let mut planned = Plan::new(visitor, &fields).await;
    if form.action() == "here"
        && let Ok(plan) = &planned
    {
        fields.old_prefix = text(&plan.source);
        fields.prefix = text(folder);
        planned = Plan::new(visitor, &fields).await;
    }
    let (plan, failure) = match planned {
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
    let content = form_page(place, folder, &fields, plan.as_ref(), &notice);
    Ok(Submitted::Shown(Content { status: failure.map_or(StatusCode::OK, |failure| failure.status()), ..content }))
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

    #[test]
    fn only_a_whole_folder_is_removed_from_the_names() {
        let renamed = |key: &str, old_prefix, prefix| {
            let mut entries = vec![Exported::new(key.to_owned(), 0, b"")];
            strip(&mut entries, old_prefix).ok()?;
            Some(text(&expand(entries, prefix).ok()?.0[0].key))
        };
        for (key, old_prefix, prefix, expected) in [
            ("prod/db/host", "prod", "test", Some("test/db/host")),
            ("prod/db/host", " /prod/db/ ", "", Some("host")),
            ("prod/", "prod/", "test/", Some("test/")),
            ("prod/", "prod/", "", None),
            ("production/a", "prod", "test", None),
        ] {
            assert_eq!(renamed(key, old_prefix, prefix).as_deref(), expected, "{key} without {old_prefix}");
        }
    }
}

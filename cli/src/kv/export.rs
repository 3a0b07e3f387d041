//! `lictor kv export`: prints entries as JSON.

use std::fmt::Display;
use std::io::{self, BufWriter, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::StatusCode;
use lictor_client::endpoints::kv::Page;
use lictor_client::types::{Entry, EntryWithTtl};
use lictor_core::api::kv::MAX_PAGE_KEYS;

use super::{CommandError, hint_if_empty, only_key};
use crate::client::{self, Client};
use crate::format::JsonOnly;
use crate::line::printable_json;

/// Exports a tree of the key-value store as JSON
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Exports all entries under a prefix as JSON, in the format that lictor kv import reads. TTLs\n\
                  are not exported. A large tree is read in pages, with a warning if keys change meanwhile.\n\n    \
                  $ lictor kv export config/ > config.json"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: client::Options,
    #[command(flatten)]
    _format: JsonOnly,
    /// Key prefix to export. [default: all keys]
    prefix: Vec<String>,
}

/// How an export's key listing ended.
enum Ending {
    /// The last page was written.
    Complete,
    /// The previous page indicated that more keys follow, but those keys are gone or no longer readable.
    Truncated,
}

pub(super) fn run(args: Args) -> Result<(), CommandError> {
    let prefix = only_key(args.prefix)?;
    let client = Client::new(args.client).map_err(failed)?;
    let mut out = Output { writer: BufWriter::new(io::stdout().lock()), entries: 0 };
    match export(&client, &prefix, &mut out) {
        Ok(Ending::Complete) => Ok(()),
        Ok(Ending::Truncated) => Err(CommandError::error(format!(
            "The export is incomplete after {} keys. During the export, either the remaining keys were deleted or \
             your ACL token lost access to them. Check the token's permissions, and run the export again.",
            out.entries
        ))),
        // The reader has closed the pipe.
        Err(client::Error::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        Err(client::Error::Output(error)) => {
            Err(CommandError::error(format!("Cannot write to standard output: {error}")))
        }
        Err(error) if out.entries > 0 => Err(failed(format_args!(
            "{error}; the export is incomplete after {} keys, so run the export again",
            out.entries
        ))),
        Err(error) => Err(failed(error)),
    }
}

fn failed(error: impl Display) -> CommandError {
    CommandError(format!("Error querying Lictor agent: {error}"))
}

/// Writes the entries under `prefix` page by page, and warns about any data that the export does not preserve.
fn export(client: &Client, prefix: &str, out: &mut Output<impl Write>) -> Result<Ending, client::Error> {
    let mut page = client.call(|api| first_page(api, prefix))?;
    let (started, mut ended) = (page.store_index, page.store_index);
    hint_if_empty(&page.items, prefix);
    let (mut expiring, mut renamed) = (0, 0);
    loop {
        expiring += page.items.iter().filter(|item| item.ttl.is_some()).count();
        renamed += page.items.iter().filter(|item| item.entry.key.contains(char::REPLACEMENT_CHARACTER)).count();
        page.items.into_iter().try_for_each(|item| out.write(item.entry)).map_err(client::Error::Output)?;
        let Some(next) = page.next else { break };
        page = client.call(|api| api.kv().list_page(prefix, MAX_PAGE_KEYS).starting_after(Some(next)))?;
        if page.items.is_empty() {
            return Ok(Ending::Truncated);
        }
        if page.store_index != started {
            ended = page.store_index;
        }
    }
    out.finish().map_err(client::Error::Output)?;
    if expiring > 0 {
        complain!(
            "Warning: {expiring} of the exported keys have a TTL. An export does not contain TTLs, so an import makes \
             these keys permanent. `lictor snapshot save` keeps TTLs."
        );
    }
    if renamed > 0 {
        complain!(
            "Warning: {renamed} of the exported keys contain U+FFFD in their names, in place of invalid UTF-8. An \
             import cannot restore the original names. To preserve them, use `lictor snapshot save`."
        );
    }
    // The index can also decrease. With `-stale`, a later page may come from a server that is lagging.
    if ended < started || ended > started && client.call(|api| has_changed(api, prefix, started))? {
        complain!(
            "Warning: the keys under {prefix:?}, or your ACL token's permissions, changed during the export. The \
             output may lack keys, or mix older and newer values. Run the export again, or use \
             `lictor snapshot save` for a consistent copy."
        );
    }
    Ok(Ending::Complete)
}

/// Reads the first page. If the agent or its servers do not support paging, this page contains all entries.
async fn first_page(api: &lictor_client::Client, prefix: &str) -> lictor_client::Result<Page<EntryWithTtl>> {
    // Probe for paging support with a listing of keys only. That response is small even if the agent ignores the limit.
    match api.kv().keys_page(prefix, "/", 1).await {
        Ok(_) => api.kv().list_page(prefix, MAX_PAGE_KEYS).await,
        // If the agent supports paging but its servers do not, the agent responds with status 503.
        Err(
            lictor_client::Error::Unsupported(_)
            | lictor_client::Error::Status { status: StatusCode::SERVICE_UNAVAILABLE, .. },
        ) => {
            let entries = api.kv().list(prefix).await?;
            Ok(Page::only(entries.into_iter().map(EntryWithTtl::from).collect()))
        }
        Err(error) => Err(error),
    }
}

/// Returns whether a key with `prefix` was written or deleted after `index`. Reads only the keys, not their values.
async fn has_changed(api: &lictor_client::Client, prefix: &str, index: u64) -> lictor_client::Result<bool> {
    let mut next = None;
    loop {
        let page = api.kv().keys_page(prefix, "", MAX_PAGE_KEYS).starting_after(next).indexed().await?;
        next = page.value.next;
        if page.index > index || next.is_none() {
            return Ok(page.index > index);
        }
    }
}

/// A writer that emits a tab-indented JSON array one entry at a time. An unfinished array is not valid JSON, so
/// `lictor kv import` rejects an incomplete export.
struct Output<W> {
    writer: W,
    /// The number of entries written so far.
    entries: usize,
}

impl<W: Write> Output<W> {
    fn write(&mut self, Entry { key, flags, value, .. }: Entry) -> io::Result<()> {
        let before = if self.entries == 0 { '[' } else { ',' };
        self.entries += 1;
        let key = printable_json(&serde_json::Value::String(key).to_string());
        let value = STANDARD.encode(value);
        write!(
            self.writer,
            "{before}\n\t{{\n\t\t\"key\": {key},\n\t\t\"flags\": {flags},\n\t\t\"value\": \"{value}\"\n\t}}"
        )
    }

    fn finish(&mut self) -> io::Result<()> {
        self.writer.write_all(if self.entries == 0 { b"[]\n" } else { b"\n]\n" })?;
        self.writer.flush()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn exported(keys: &[&str]) -> String {
        let mut out = Output { writer: Vec::new(), entries: 0 };
        for key in keys {
            out.write(serde_json::from_value(json!({"Key": key, "Flags": 7, "Value": "MQ=="})).unwrap()).unwrap();
        }
        out.finish().unwrap();
        String::from_utf8(out.writer).unwrap()
    }

    #[test]
    fn entries_are_indented_with_tabs() {
        let entry = |key| format!("\t{{\n\t\t\"key\": \"{key}\",\n\t\t\"flags\": 7,\n\t\t\"value\": \"MQ==\"\n\t}}");
        assert_eq!(exported(&["a", "\"\n"]), format!("[\n{},\n{}\n]\n", entry("a"), entry("\\\"\\n")));
        assert!(exported(&["\u{9b}2J"]).contains(r"\u009b2J"));
        assert_eq!(exported(&[]), "[]\n");
    }
}

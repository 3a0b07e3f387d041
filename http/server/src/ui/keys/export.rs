//! Exports a folder in the format of `lictor kv export`.

use lictor_api::kv_export::Exported;
use lictor_api::text;
use lictor_core::acl::{Access, Resource, Rule};
use lictor_core::api::kv::{Entries, Key};
use lictor_core::api::{ReadOptions, Response, acl};
use maud::Html;
use serde::Serialize as _;
use serde_json::ser::{PrettyFormatter, Serializer};
use warp::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use warp::http::{HeaderValue, StatusCode};

use super::{current, size};
use crate::response::{HttpResponse, Refusal};
use crate::ui::blocked::check_folder;
use crate::ui::forms::invalid;
use crate::ui::reader::{Failure, Visitor};
use crate::ui::send;

/// The maximum total size of the keys and values in an export.
const EXPORT_BYTES: usize = 16 << 20;

/// The response header that tells the page's script the [`Coverage`].
const COVERAGE: &str = "x-lictor-export";

/// How much of a folder the visitor may read. It depends only on the token's rules, so it reveals no hidden key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Coverage {
    Complete,
    Partial,
    /// Some servers are too old to answer.
    Unknown,
}

impl Coverage {
    async fn of_folder(visitor: Visitor<'_>, prefix: &Key) -> Self {
        if !visitor.ui.has_access_control && visitor.is_local() {
            return Self::Complete;
        }
        let wanted = Box::new(Rule::prefix(Resource::Key, prefix.clone(), Access::Read));
        match visitor.send(acl::Request::Check { token: None, wanted, read: ReadOptions::default() }.into()).await {
            Ok(Response::Decision(decision)) if decision.is_allowed => Self::Complete,
            Ok(Response::Decision(_)) => Self::Partial,
            _ => Self::Unknown,
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Complete => "complete",
            Self::Partial => "partial",
            Self::Unknown => "unknown",
        }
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
    let coverage = if entries.is_ok() { Coverage::of_folder(visitor, prefix).await } else { Coverage::Unknown };
    if coverage == Coverage::Partial && entries.as_ref().is_ok_and(Vec::is_empty) {
        let why = "your token may not read this folder, or only parts of it that have no keys";
        return Refusal::new(StatusCode::FORBIDDEN, why.to_owned()).into_response();
    }
    let json = match visitor.memory.convert(move || serialize(&entries?)).await {
        Ok(Ok(json)) => json,
        Ok(Err(failure)) => return Refusal::new(failure.status(), failure.to_string()).into_response(),
        Err(busy) => return busy,
    };
    let mut file = send::page(StatusCode::OK, Html::from_already_escaped(json), visitor.memory).await;
    if file.status() == StatusCode::OK {
        file.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let suffix = if coverage == Coverage::Partial { "-partial" } else { "" };
        let disposition = format!("attachment; filename={}{suffix}.json", file_stem(prefix));
        let disposition =
            HeaderValue::from_bytes(disposition.as_bytes()).expect("the file name has only letters, digits and dashes");
        file.headers_mut().insert(CONTENT_DISPOSITION, disposition);
        file.headers_mut().insert(COVERAGE, HeaderValue::from_static(coverage.name()));
    }
    file
}

/// Returns the file name for a folder's export, without its extension.
fn file_stem(prefix: &Key) -> String {
    let words = prefix.split(|byte| !byte.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).take(8);
    let words = words.map(|word| text(&word[..word.len().min(24)]));
    ["keys".to_owned()].into_iter().chain(words).collect::<Vec<_>>().join("-")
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

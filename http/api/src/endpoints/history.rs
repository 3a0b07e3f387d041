//! Key history: `/v1/history/*`, and the `?at` and `?purge` parameters of `/v1/kv/<key>`.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lictor_core::api::history::{
    Answer, Cursor, Difference, MAX_PAGE_BYTES, MAX_PAGE_ITEMS, Page, Prefix, Problem, Request, Scope, Settings,
    Version,
};
use lictor_core::api::kv::{Entries, Key};
use lictor_core::api::{Read, ReadMeta, Reply, Response};
use lictor_core::duration;
use lictor_core::id::Index;

use super::acl::json::time;
use super::kv::{self, key_text};
use crate::definition::positive;
use crate::form::{Form, Parsing, Shape, decoded, text};
use crate::response::{self, HttpResponse, Refusal, Target};
use crate::schema::{self, Body};
use crate::types::{
    EntryJson, HistoryPrefixJson, KeyDiffJson, KeyDifferenceJson, KeyHistoryJson, KeyVersionJson, RollbackOutcomeJson,
    Text,
};

/// The number of versions or differences per page if `?limit` is absent.
const DEFAULT_LIMIT: usize = 1000;

pub(crate) fn prefixes(form: Form<'_>) -> Parsing {
    form.check_method()?;
    form.call(Request::Prefixes { read: form.params.read_at_once()? }, Shape::Json)
}

pub(crate) fn enable(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let body = form.body()?;
    let settings = if body.trim_ascii().is_empty() { Settings::default() } else { decoded(&body, settings)? };
    settings.validate().map_err(|error| Refusal::of(&error))?;
    form.call(Request::Enable { prefix: Key::copy_from_slice(form.name), settings }, Shape::Json)
}

/// Parses history settings from a request body. Absent fields get their defaults.
fn settings(fields: Body<'_, schema::HistoryLimits>) -> Settings {
    let mut settings = Settings::default();
    settings.max_versions = fields.max_versions().map_or(settings.max_versions, |it| it.try_into().unwrap_or(u32::MAX));
    settings.max_age = fields.max_age().map_or(settings.max_age, positive);
    settings.max_bytes = fields.max_bytes().unwrap_or(settings.max_bytes);
    settings
}

pub(crate) fn disable(form: Form<'_>) -> Parsing {
    form.refuse_fields()?;
    form.call(Request::Disable { prefix: Key::copy_from_slice(form.name) }, Shape::Json)
}

pub(crate) fn versions(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let read = form.params.read_at_once()?;
    form.call(Request::Versions { scope: scope(form)?, page: page(form)?, read }, Shape::Json)
}

pub(crate) fn diff(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let (from, to, read) = (required_index(form, "from")?, index(form, "to")?, form.params.read_at_once()?);
    form.call(Request::Diff { scope: scope(form)?, from, to, page: page(form)?, read }, Shape::Json)
}

pub(crate) fn rollback(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let (to, cas) = (required_index(form, "to")?, index(form, "cas")?);
    form.refuse_fields()?;
    form.call(Request::Rollback { scope: scope(form)?, to, cas }, Shape::Json)
}

/// Parses `DELETE /v1/history/kv/<key>`, which keeps the current values unless `?delete` is given.
pub(crate) fn purge(form: Form<'_>) -> Parsing {
    form.refuse_fields()?;
    parse_purge(form, form.params.has("delete"))
}

/// Parses `DELETE /v1/kv/<key>?purge`.
pub(crate) fn delete_and_purge(form: Form<'_>) -> Parsing {
    parse_purge(form, true)
}

fn parse_purge(form: Form<'_>, delete: bool) -> Parsing {
    form.params.exclusive(&["recurse", "cas"])?;
    form.call(Request::Purge { scope: scope(form)?, delete, cas: index(form, "cas")? }, Shape::Own(confirm_purge))
}

/// Parses `GET /v1/kv/<key>?at=`.
pub(crate) fn read_at(form: Form<'_>) -> Parsing {
    let params = form.params;
    if let Some(name) = ["keys", "ttl", "index"].into_iter().find(|name| params.has(name)) {
        return Err(Refusal::bad_request(format!("?at cannot be combined with ?{name}: remove one of them")).into());
    }
    let after = form.continuation("after");
    let shape = match (params.has("recurse"), params.has("limit") || after.is_some()) {
        (true, true) => Shape::Own(page_at),
        (false, true) => {
            return Err(Refusal::bad_request("?limit and ?after apply only to listings: add ?recurse").into());
        }
        (false, false) if params.has("raw") => Shape::Own(raw_at),
        _ => Shape::Json,
    };
    let after = after.filter(|after| !after.is_empty());
    let page = Page::new(after.map(|key| Cursor::new(Index(0), key)), limit(form)?.unwrap_or(0));
    let (index, read) = (required_index(form, "at")?, params.read_at_once()?);
    form.call(Request::At { scope: scope(form)?, index, page, read }, shape)
}

fn scope(form: Form<'_>) -> Result<Scope, Refusal> {
    let name = Key::copy_from_slice(form.name);
    if form.params.has("recurse") {
        return Ok(Scope::Prefix(name));
    }
    kv::require_key(form).map(|()| Scope::Key(name))
}

fn index(form: Form<'_>, name: &str) -> Result<Option<Index>, Refusal> {
    let number = form.params.number(name);
    number.map(|number| number.map(Index)).map_err(|_| bad_index(name))
}

fn required_index(form: Form<'_>, name: &str) -> Result<Index, Refusal> {
    index(form, name)?.ok_or_else(|| bad_index(name))
}

fn bad_index(name: &str) -> Refusal {
    Refusal::bad_request(format!("?{name} is missing or malformed: give an index, such as a key's ModifyIndex"))
}

fn limit(form: Form<'_>) -> Result<Option<usize>, Refusal> {
    let parse = |limit: &[u8]| {
        let limit = text(limit).parse().ok().filter(|limit| (1..=MAX_PAGE_ITEMS).contains(limit));
        limit.ok_or_else(|| Refusal::bad_request(format!("?limit is invalid: use a number from 1 to {MAX_PAGE_ITEMS}")))
    };
    form.params.first("limit").map(parse).transpose()
}

fn page(form: Form<'_>) -> Result<Page, Refusal> {
    let invalid = || Refusal::bad_request("?cursor is invalid: use the value of Next from the previous page");
    let cursor = form.continuation("cursor").filter(|cursor| !cursor.is_empty());
    let after = cursor.map(|cursor| parse_cursor(&text(&cursor)).ok_or_else(invalid)).transpose()?;
    Ok(Page::new(after, limit(form)?.unwrap_or(DEFAULT_LIMIT)))
}

/// Encodes a cursor as text that needs no escaping in JSON or in a query string.
fn cursor_text(cursor: &Cursor) -> String {
    format!("{}.{}", cursor.index.0, URL_SAFE_NO_PAD.encode(&cursor.key))
}

fn parse_cursor(text: &str) -> Option<Cursor> {
    let (index, key) = text.split_once('.')?;
    Some(Cursor::new(Index(index.parse().ok()?), URL_SAFE_NO_PAD.decode(key).ok()?.into()))
}

fn confirm_purge(reply: &Reply, target: Target<'_>) -> Option<HttpResponse> {
    let Ok(Response::Done(done)) = reply else { return None };
    Some(response::confirm(response::json(done, target), "purge"))
}

/// Extracts the metadata, the entries and the next page's cursor from the reply to an `?at` read. Returns `None` for
/// any other reply.
fn entries_of(reply: &Reply) -> Option<(&ReadMeta, &Entries, Option<&Cursor>)> {
    let Ok(Response::History(read)) = reply else { return None };
    let Answer::Entries { entries, next } = &read.value else { return None };
    Some((&read.meta, entries, next.as_ref()))
}

fn raw_at(reply: &Reply, target: Target<'_>) -> Option<HttpResponse> {
    let (meta, entries, _) = entries_of(reply)?;
    Some(response::confirm(response::raw(meta, entries.first()?.value.clone(), target.room), "at"))
}

fn page_at(reply: &Reply, target: Target<'_>) -> Option<HttpResponse> {
    let (meta, entries, next) = entries_of(reply)?;
    let mut response = entries_at(meta, entries, target);
    if let Some(next) = next {
        kv::set_next_after(&mut response, &next.key);
    }
    Some(response)
}

fn entries_at(meta: &ReadMeta, entries: &Entries, target: Target<'_>) -> HttpResponse {
    response::confirm(kv::entries(&Read { meta: *meta, value: entries.clone() }, target), "at")
}

/// Returns the response to a history request.
pub(crate) fn respond(Read { meta, value }: &Read<Answer>, target: Target<'_>) -> HttpResponse {
    match value {
        Answer::Prefixes(prefixes) => response::read(meta, &prefixes.iter().map(prefix_json).collect::<Vec<_>>(), target),
        Answer::Versions { prefix, since, versions, next } => {
            let (versions, next) = (versions.iter().map(version_json).collect(), next.as_ref().map(cursor_text));
            response::read(meta, &KeyHistoryJson { prefix: key_text(prefix), since: since.0, versions, next }, target)
        }
        Answer::Entries { entries, next: None } => entries_at(meta, entries, target),
        // The client did not request pagination, and would mistake a partial listing for the complete one.
        Answer::Entries { next: Some(_), .. } => response::failed(&Problem::TooLarge.error(format!(
            "the listing exceeds {MAX_PAGE_ITEMS} keys or {MAX_PAGE_BYTES} bytes: read it in pages with ?limit and ?after"
        ))),
        Answer::Diff { from, to, differences, next } => {
            let (differences, next) = (differences.iter().map(difference_json).collect(), next.as_ref().map(cursor_text));
            response::read(meta, &KeyDiffJson { from: from.0, to: to.0, differences, next }, target)
        }
        Answer::Rollback { is_applied, written, deleted } => {
            let [written, deleted] = [written, deleted].map(|keys| keys.iter().map(|key| key_text(key)).collect());
            response::json(&RollbackOutcomeJson { applied: *is_applied, index: meta.index.0, written, deleted }, target)
        }
        _ => response::plain(http::StatusCode::INTERNAL_SERVER_ERROR, "the agent's internal result cannot be converted to an HTTP response"),
    }
}

fn prefix_json(prefix: &Prefix) -> HistoryPrefixJson<'_> {
    HistoryPrefixJson {
        prefix: key_text(&prefix.prefix),
        max_versions: prefix.settings.max_versions,
        max_age: duration::format(prefix.settings.max_age),
        max_bytes: prefix.settings.max_bytes,
        since: prefix.since.0,
        keys: prefix.keys,
        bytes: prefix.bytes,
    }
}

fn version_json(version: &Version) -> KeyVersionJson<'_> {
    KeyVersionJson {
        key: key_text(&version.key),
        index: version.index.0,
        time: version.time.map(time),
        accessor_id: version.accessor.map(Text),
        entry: version.entry.as_deref().map(EntryJson::new),
    }
}

fn difference_json(difference: &Difference) -> KeyDifferenceJson<'_> {
    KeyDifferenceJson {
        key: key_text(&difference.key),
        before: difference.before.as_deref().map(EntryJson::new),
        after: difference.after.as_deref().map(EntryJson::new),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use lictor_core::api;

    use super::*;
    use crate::routes::tests::parsed;

    fn ready(request: &str, body: &str) -> Request {
        match parsed(request, body).unwrap().request {
            api::Request::History(request) => *request,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn absent_settings_get_their_defaults() {
        let mut settings = Settings::default();
        assert_eq!(ready("PUT history/prefix/", "\n"), Request::Enable { prefix: Key::new(), settings });
        settings.max_age = Duration::from_secs(3600);
        let enable = ready("PUT history/prefix/a/", r#"{"MaxAge": "1h"}"#);
        assert_eq!(enable, Request::Enable { prefix: "a/".into(), settings });
    }

    #[test]
    fn invalid_requests_are_rejected_with_the_cause() {
        for (request, body, cause) in [
            ("PUT history/prefix/a", r#"{"MaxVersions": 1}"#, "MaxVersions is out of range"),
            ("PUT history/prefix/a", r#"{"MaxAge": "-1h"}"#, "MaxAge is out of range"),
            ("PUT history/prefix/a", r#"{"Versions": 5}"#, "unknown field"),
            ("GET history/kv/", "", "Missing key name"),
            ("GET history/kv/a?limit=0", "", "?limit is invalid"),
            ("GET history/kv/a?cursor=7", "", "?cursor is invalid"),
            ("GET history/diff/a", "", "?from is missing"),
            ("PUT history/rollback/a?to=-1", "", "?to is missing or malformed"),
            ("GET kv/a?at=", "", "?at is missing or malformed"),
            ("GET kv/a?at=3&keys", "", "cannot be combined with ?keys"),
            ("DELETE kv/a?purge&recurse&cas=1", "", "Conflicting flags"),
        ] {
            let (status, text) = parsed(request, body).unwrap_err();
            assert!(status == 400 && text.contains(cause), "{request}: {status} {text}");
        }
    }

    #[test]
    fn purge_deletes_keys_only_on_request() {
        let purge = |delete| Request::Purge { scope: Scope::Key("a".into()), delete, cas: None };
        assert_eq!(ready("DELETE history/kv/a", ""), purge(false));
        assert_eq!(ready("DELETE history/kv/a?delete", ""), purge(true));
        assert_eq!(ready("DELETE kv/a?purge", ""), purge(true));
    }

    #[test]
    fn cursor_round_trips_any_key() {
        let cursor = Cursor::new(Index(7), Key::from_static(b"a.b/\xff +"));
        assert_eq!(parse_cursor(&cursor_text(&cursor)), Some(cursor));
    }

    #[test]
    fn an_incomplete_listing_is_an_error_unless_a_page_was_requested() {
        let read = Read::new(Answer::Entries { entries: Vec::new(), next: Some(Cursor::new(Index(1), "k".into())) });
        assert_eq!(respond(&read, Target::default()).status(), 413);
        let page = page_at(&Ok(Response::History(Box::new(read))), Target::default()).unwrap();
        assert_eq!(page.headers()[crate::types::NEXT_AFTER], "k");
    }
}

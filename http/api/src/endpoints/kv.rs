//! `/v1/kv/<key>`: the key-value store.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use http::HeaderValue;
use lictor_core::api::kv::{
    Entries, Entry, ExpiringPut, Key, Lifetime, MAX_PAGE_KEYS, Page, PageRequest, PutMode, Request, parse_ttl,
};
use lictor_core::api::{Read, ReadOptions, Reply, Response};
use lictor_core::duration;
use lictor_core::id::Index;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde::{Serialize, Serializer};

use super::acl::json::time;
use crate::form::{Form, Parsing, Shape, text};
use crate::params::Params;
use crate::response::{self, HttpResponse, Refusal, Target};
use crate::types::{Base64, EntryJson, NEXT_AFTER, STORE_INDEX, Text};

/// The bytes that are percent-encoded in a continuation marker. The encoding lets a client copy the marker into a query
/// string unchanged.
const MARKER: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');

/// Parses a request for one entry, for all entries with a prefix, or for the keys with a prefix. The parsers in this
/// module run their checks in the same order as Consul. A request with several problems therefore gets the same error
/// as in Consul.
pub(crate) fn read(form: Form<'_>) -> Parsing {
    let read = form.params.read_options()?;
    form.check_method()?;

    if form.params.has("at") {
        return super::history::read_at(form);
    }
    if form.params.has("limit") || form.continuation("after").is_some() {
        return read_page(form, read);
    }
    if form.params.is_enabled("ttl") {
        return read_with_ttl(form, read);
    }

    let key = || Key::copy_from_slice(form.name);
    if form.params.has("keys") {
        let shape = if form.name.is_empty() { Shape::Own(root_keys) } else { Shape::Json };
        return form.call(Request::Keys { prefix: key(), separator: separator(form.params), read }, shape);
    }
    if form.params.has("recurse") {
        return form.call(Request::List { prefix: key(), read }, Shape::Json);
    }

    require_key(form)?;
    let shape = if form.params.has("raw") { Shape::Own(raw) } else { Shape::Json };
    form.call(Request::Get { key: key(), read }, shape)
}

/// Parses a request for one page of a listing.
fn read_page(form: Form<'_>, read: ReadOptions) -> Parsing {
    let params = form.params;
    let prefix = Key::copy_from_slice(form.name);
    // A malformed limit becomes 0, which `PageRequest::check` rejects with a message that gives the valid range.
    let limit = params.first("limit").map_or(MAX_PAGE_KEYS, |limit| text(limit).parse().unwrap_or(0));

    let mut page = if params.has("keys") {
        PageRequest::keys(prefix, separator(params), limit)
    } else if params.has("recurse") {
        PageRequest::entries(prefix, limit)
    } else {
        return Err(Refusal::bad_request("?limit and ?after apply only to listings: add ?recurse or ?keys").into());
    };
    page.check().map_err(|error| Refusal::of(&error))?;
    page.after = form.continuation("after").filter(|after| !after.is_empty());

    let lists_root_keys = form.name.is_empty() && params.has("keys");
    let shape = if lists_root_keys { Shape::Own(root_keys) } else { Shape::Json };
    form.call(Request::Page { page: Box::new(page), read }, shape)
}

/// Returns `?separator`. Consul also accepts the misspelling `?seperator`.
fn separator(params: &Params<'_>) -> Bytes {
    params.first("separator").or_else(|| params.first("seperator")).map_or_default(Bytes::copy_from_slice)
}

/// Parses a request for one entry with its TTL.
fn read_with_ttl(form: Form<'_>, read: ReadOptions) -> Parsing {
    if ["keys", "recurse", "raw"].iter().any(|name| form.params.has(name)) {
        let text = "?ttl cannot be combined with ?keys, ?recurse or ?raw: to list TTLs, use ?recurse with ?limit";
        return Err(Refusal::bad_request(text).into());
    }
    require_key(form)?;

    form.call(Request::GetWithTtl { key: Key::copy_from_slice(form.name), read }, Shape::Own(confirm_ttl))
}

/// Parses a request to write an entry.
pub(crate) fn put(form: Form<'_>) -> Parsing {
    let params = form.params;
    // A write has no read options, but Consul rejects malformed ones.
    params.read_options()?;
    require_key(form)?;
    params.exclusive(&["cas", "acquire", "release"])?;

    let flags = params.number("flags")?.unwrap_or(0);
    let cas = params.number("cas")?;
    let ttl = params.first("ttl").map(|ttl| parse_ttl(&text(ttl))).transpose().map_err(|error| Refusal::of(&error))?;
    let value = form.raw_body()?;
    let mode = if let Some(index) = cas {
        PutMode::Cas(Index(index))
    } else if let Some(session) = params.first("acquire") {
        PutMode::Acquire(text(session))
    } else if let Some(session) = params.first("release") {
        PutMode::Release(text(session))
    } else {
        PutMode::Set
    };

    let key = Key::copy_from_slice(form.name);
    match ttl {
        None => form.call(Request::Put { key, value, flags, mode }, Shape::Json),
        Some(ttl) => {
            let put = ExpiringPut::new(key, value, flags, mode, ttl);
            form.call(Request::PutWithTtl(Box::new(put)), Shape::Own(confirm_ttl))
        }
    }
}

/// Parses a request to delete an entry, or all entries with a prefix.
pub(crate) fn delete(form: Form<'_>) -> Parsing {
    form.params.read_options()?;
    if form.continuation("after").is_some() {
        // Ignoring the header would delete more keys than the caller intends.
        let text = "X-Lictor-After does not apply to DELETE, so nothing was deleted: remove the header";
        return Err(Refusal::bad_request(text).into());
    }
    if form.params.has("purge") {
        return super::history::delete_and_purge(form);
    }

    form.params.exclusive(&["recurse", "cas"])?;
    let key = || Key::copy_from_slice(form.name);
    if form.params.has("recurse") {
        return form.call(Request::DeleteTree { prefix: key() }, Shape::Json);
    }

    require_key(form)?;
    let cas = form.params.number("cas")?.map(Index);
    form.call(Request::Delete { key: key(), cas }, Shape::Json)
}

pub(super) fn require_key(form: Form<'_>) -> Result<(), Refusal> {
    if form.name.is_empty() { Err(Refusal::bad_request("Missing key name")) } else { Ok(()) }
}

/// Returns the response to `?raw`, which contains only the entry's value.
fn raw(reply: &Reply, target: Target<'_>) -> Option<HttpResponse> {
    let Ok(Response::KvEntries(read)) = reply else { return None };
    read.value.first().map(|entry| response::raw(&read.meta, entry.value.clone(), target.room))
}

/// Returns the response to a read of entries.
pub(crate) fn entries(read: &Read<Entries>, target: Target<'_>) -> HttpResponse {
    match read.value.first() {
        None => response::nothing(&read.meta),
        Some(_) => response::read(&read.meta, &EntriesJson(&read.value), target),
    }
}

/// Responds with an empty list if a key listing found no keys. Only listings of the root prefix use this function. For
/// other prefixes, an empty listing yields status 404.
fn root_keys(reply: &Reply, target: Target<'_>) -> Option<HttpResponse> {
    let empty = |meta| response::read(meta, &[(); 0], target);
    match reply {
        Ok(Response::KvKeys(read)) if read.value.is_empty() => Some(empty(&read.meta)),
        Ok(Response::KvPage(read)) if read.value.is_empty() => Some(with_page_headers(empty(&read.meta), &read.value)),
        _ => None,
    }
}

/// Returns the response to a read or write with `?ttl`. The response confirms that the agent applied the parameter.
fn confirm_ttl(reply: &Reply, target: Target<'_>) -> Option<HttpResponse> {
    let response = match reply {
        Ok(Response::Done(done)) => response::json(done, target),
        Ok(Response::KvPage(read)) => page_body(read, target),
        _ => return None,
    };
    Some(response::confirm(response, "ttl"))
}

/// Returns the response to a paged listing.
pub(crate) fn page(read: &Read<Box<Page>>, target: Target<'_>) -> HttpResponse {
    with_page_headers(page_body(read, target), &read.value)
}

fn page_body(Read { meta, value: page }: &Read<Box<Page>>, target: Target<'_>) -> HttpResponse {
    if page.is_empty() {
        return response::nothing(meta);
    }
    if page.entries().is_empty() {
        return response::read(meta, &page.names().map(|key| key_text(key)).collect::<Vec<_>>(), target);
    }

    let entries = page.entries().iter().map(|(entry, lifetime)| EntryWithTtlJson::new(entry, *lifetime));
    response::read(meta, &entries.collect::<Vec<_>>(), target)
}

/// Adds the pagination headers to the response for a page.
pub(crate) fn with_page_headers(mut response: HttpResponse, page: &Page) -> HttpResponse {
    response.headers_mut().insert(STORE_INDEX, HeaderValue::from(page.store_index.0));
    if let Some(next) = &page.next {
        set_next_after(&mut response, next);
    }
    response::confirm(response, "limit")
}

/// Sets the header that holds the `?after` value for the next page.
pub(super) fn set_next_after(response: &mut HttpResponse, key: &[u8]) {
    let marker = HeaderValue::from_bytes(percent_encode(key, MARKER).to_string().as_bytes());
    response.headers_mut().insert(NEXT_AFTER, marker.expect("percent-encoded text is a valid header value"));
}

/// The JSON form of an entry with its TTL. Clients deserialize it as [`EntryWithTtl`](crate::types::EntryWithTtl).
#[derive(Serialize)]
struct EntryWithTtlJson<'e> {
    #[serde(flatten)]
    entry: EntryJson<'e>,
    #[serde(rename = "TTL", skip_serializing_if = "Option::is_none")]
    ttl: Option<String>,
    #[serde(rename = "ExpiresAfter", skip_serializing_if = "Option::is_none")]
    expires_after: Option<String>,
}

impl<'e> EntryWithTtlJson<'e> {
    fn new(entry: &'e Entry, lifetime: Option<Lifetime>) -> Self {
        // Round down, so that the reported time remains a lower bound.
        let whole_seconds = |exact: Duration| time(Duration::from_secs(exact.as_secs()));
        Self {
            entry: EntryJson::new(entry),
            ttl: lifetime.map(|lifetime| duration::format(lifetime.ttl)),
            expires_after: lifetime.and_then(|lifetime| lifetime.expires_after).map(whole_seconds),
        }
    }
}

/// Returns the response to a key listing.
pub(crate) fn keys(read: &Read<Vec<Key>>, target: Target<'_>) -> HttpResponse {
    if read.value.is_empty() {
        return response::nothing(&read.meta);
    }
    let keys: Vec<_> = read.value.iter().map(|key| key_text(key)).collect();
    response::read(&read.meta, &keys, target)
}

/// The JSON form of a list of entries.
struct EntriesJson<'e>(&'e Entries);

impl Serialize for EntriesJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(|entry| EntryJson::new(entry)))
    }
}

impl<'e> EntryJson<'e> {
    pub(crate) fn new(entry: &'e Entry) -> Self {
        Self {
            lock_index: entry.lock_index,
            key: key_text(&entry.key),
            flags: entry.flags,
            value: (!entry.value.is_empty()).then_some(Base64(&entry.value)),
            session: entry.session.map(Text),
            create_index: entry.create_index.0,
            modify_index: entry.modify_index.0,
        }
    }
}

/// Converts a key to text, because JSON has no byte strings. As in Go, each byte that is not valid UTF-8 becomes U+FFFD.
#[must_use]
pub fn key_text(key: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = std::str::from_utf8(key) {
        return Cow::Borrowed(text);
    }

    let mut text = String::with_capacity(key.len() + 8);
    for chunk in key.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
    Cow::Owned(text)
}

#[cfg(test)]
mod tests {
    use lictor_core::id::SessionId;
    use std::sync::Arc;

    use lictor_core::api::{Consistency, ReadOptions};

    use super::*;
    use crate::json_writer;
    use crate::routes::tests::parsed;

    fn ready(request: &str) -> Request {
        match parsed(request, "").unwrap().request {
            lictor_core::api::Request::Kv(request) => request,
            other => panic!("{other:?}"),
        }
    }

    fn refused(request: &str) -> (u16, String) {
        parsed(request, "").unwrap_err()
    }

    #[test]
    fn get_reads_a_key_a_prefix_or_key_names() {
        let options = ReadOptions::default();
        let key = Key::from_static(b"a/b");
        assert_eq!(ready("GET kv/a/b"), Request::Get { key: key.clone(), read: options.clone() });
        assert_eq!(ready("GET kv/a/b?recurse"), Request::List { prefix: key.clone(), read: options.clone() });
        let keys = |separator| Request::Keys { prefix: key.clone(), separator, read: options.clone() };
        assert_eq!(ready("GET kv/a/b?keys&recurse"), keys(Bytes::new()));
        assert_eq!(ready("GET kv/a/b?keys&separator=%FF/"), keys(Bytes::from_static(b"\xff/")));
        let stale = ready("GET kv/a?stale&index=7");
        assert!(
            matches!(stale, Request::Get { read, .. } if read.consistency == Consistency::Stale && read.index == Index(7))
        );
    }

    #[test]
    fn puts_have_flags_and_at_most_one_condition() {
        let key = Key::from_static(b"k");
        for (query, flags, mode) in [
            ("", 0, PutMode::Set),
            ("flags=18446744073709551615", u64::MAX, PutMode::Set),
            ("cas=0", 0, PutMode::Cas(Index(0))),
            ("acquire=", 0, PutMode::Acquire(String::new())),
            ("release=s&flags=1", 1, PutMode::Release("s".into())),
        ] {
            let expected = Request::Put { key: key.clone(), value: Bytes::new(), flags, mode };
            assert_eq!(ready(&format!("PUT kv/k?{query}")), expected);
        }
        assert_eq!(refused("PUT kv/k?release=s&cas=0"), (400, "Conflicting flags: cas=0&release=s".into()));
        assert_eq!(refused("PUT kv/k?cas=").0, 400);
    }

    #[test]
    fn delete_supports_cas_and_recurse() {
        let key = Key::from_static(b"k");
        assert_eq!(ready("DELETE kv/k"), Request::Delete { key: key.clone(), cas: None });
        assert_eq!(ready("DELETE kv/k?cas=5"), Request::Delete { key: key.clone(), cas: Some(Index(5)) });
        assert_eq!(ready("DELETE kv/k?recurse"), Request::DeleteTree { prefix: key });
        assert_eq!(ready("DELETE kv/?recurse"), Request::DeleteTree { prefix: Key::new() });
        assert_eq!(refused("DELETE kv/k?recurse&cas=1"), (400, "Conflicting flags: cas=1&recurse=".into()));
    }

    #[test]
    fn key_is_required_unless_the_request_takes_a_prefix() {
        for request in ["GET kv/", "GET kv/?raw", "PUT kv/", "DELETE kv/"] {
            assert_eq!(refused(request), (400, "Missing key name".into()));
        }
        assert!(parsed("GET kv/?keys", "").is_ok() && parsed("GET kv/?recurse", "").is_ok());
        assert_eq!((refused("POST kv/k").0, refused("POST kv/k?index=x").0), (405, 400));
    }

    #[test]
    fn raw_applies_only_to_single_keys() {
        let is_raw = |query: &str| parsed(&format!("GET kv/k?{query}"), "").unwrap().shape != Shape::Json;
        assert!(is_raw("raw") && is_raw("raw=anything&pretty"));
        assert!(!is_raw("raw&recurse") && !is_raw("raw&keys") && !is_raw("raw=false") && !is_raw(""));
    }

    fn entry(key: &'static [u8], value: &'static [u8]) -> Entry {
        Entry {
            key: Key::from_static(key),
            value: Bytes::from_static(value),
            flags: u64::MAX,
            create_index: Index(4),
            modify_index: Index(9),
            lock_index: 2,
            session: None,
        }
    }

    fn serialized(entry: Entry) -> String {
        String::from_utf8(json_writer::to_vec(&EntriesJson(&vec![Arc::new(entry)]), false)).unwrap()
    }

    #[test]
    fn entries_match_consuls_json() {
        assert_eq!(
            serialized(entry(b"zip", b"\xff\xfe\xfd\xfb\xff")),
            "[{\"LockIndex\":2,\"Key\":\"zip\",\"Flags\":18446744073709551615,\"Value\":\"//79+/8=\",\
             \"CreateIndex\":4,\"ModifyIndex\":9}]"
        );
        let session = SessionId::parse("adf4238a-882b-9ddc-4a9d-5b6758e4159e");
        let held = Entry { session, ..entry(b"<k>", b"") };
        assert_eq!(
            serialized(held),
            "[{\"LockIndex\":2,\"Key\":\"\\u003ck\\u003e\",\"Flags\":18446744073709551615,\"Value\":null,\
             \"Session\":\"adf4238a-882b-9ddc-4a9d-5b6758e4159e\",\"CreateIndex\":4,\"ModifyIndex\":9}]"
        );
    }

    #[test]
    fn invalid_utf8_bytes_in_keys_become_replacement_characters() {
        assert_eq!(key_text(b"a\xe2\x82b\xff"), "a\u{fffd}\u{fffd}b\u{fffd}");
        assert_eq!(key_text("\u{20ac}".as_bytes()), "\u{20ac}");
    }
}

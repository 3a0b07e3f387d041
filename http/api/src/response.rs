//! Builds HTTP responses and sets their common headers. This is the only module that maps errors to status codes.

use std::borrow::Cow;
use std::io::Write as _;
use std::time::SystemTime;

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE, HeaderName, HeaderValue, LOCATION, RETRY_AFTER, X_CONTENT_TYPE_OPTIONS};
use http::{Method, StatusCode};
use lictor_core::api::enrollment;
use lictor_core::api::history::Problem;
use lictor_core::api::{Completion, Error, ReadMeta, Reply};
use lictor_core::error::{Busy, CommitFailure};
use lictor_core::hcl::TooDeep;
use lictor_core::id::PeerId;
pub use lictor_types::APPLIED;
use serde::Serialize;

use crate::body_writer::{BodyWriter, CHUNK_BYTES, Room};
use crate::{json_writer, path};

/// An HTTP response with its body in memory.
pub type HttpResponse = http::Response<Bytes>;

const INDEX: HeaderName = HeaderName::from_static("x-consul-index");
const KNOWN_LEADER: HeaderName = HeaderName::from_static("x-consul-knownleader");
const LAST_CONTACT: HeaderName = HeaderName::from_static("x-consul-lastcontact");

/// The header that identifies a response as a health report. If this header is present, an HTTP error status describes
/// a service or the agent's readiness. It does not mean that the request has failed.
pub const HEALTH_REASON: HeaderName = HeaderName::from_static("x-consul-reason");

/// A response header with a warning for the user about a request that has succeeded.
pub const WARNING: HeaderName = HeaderName::from_static("x-lictor-warning");

/// The error for a reply that is internal to agents.
pub(crate) const NO_REPRESENTATION: &str = "the agent returned an internal response that has no HTTP representation";

pub(crate) const JSON: HeaderValue = HeaderValue::from_static("application/json");
const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
const BINARY: HeaderValue = HeaderValue::from_static("application/octet-stream");
const HTML: HeaderValue = HeaderValue::from_static("text/html; charset=utf-8");

/// The rejection of an invalid request. A refusal is produced without calling the agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The status code.
    pub status: StatusCode,
    /// The body.
    pub text: Cow<'static, str>,
    /// The allowed HTTP methods, for the `Allow` header. Set only for a "method not allowed" response.
    allowed: Option<String>,
}

impl Refusal {
    /// Returns a refusal with this status and text.
    pub fn new(status: StatusCode, text: impl Into<Cow<'static, str>>) -> Self {
        Self { status, text: text.into(), allowed: None }
    }

    /// Returns a refusal with status 400.
    pub fn bad_request(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, text)
    }

    /// Converts an engine error to a refusal. Use this for errors that are detected without calling the agent.
    pub fn of(error: &Error) -> Self {
        Self::new(status_of(error), error.to_string())
    }

    /// Returns the refusal for a method that the endpoint does not allow.
    pub fn wrong_method(method: &Method, allowed: String) -> Self {
        let text = format!("method {method} not allowed here: use one of {allowed}");
        Self { allowed: Some(allowed), ..Self::new(StatusCode::METHOD_NOT_ALLOWED, text) }
    }

    /// Converts the refusal into an HTTP response.
    pub fn into_response<B: From<Bytes>>(self) -> http::Response<B> {
        let mut response = plain(self.status, abridged(self.text));
        if let Some(allowed) = self.allowed.and_then(|allowed| HeaderValue::from_bytes(allowed.as_bytes()).ok()) {
            response.headers_mut().insert(ALLOW, allowed);
        }
        response
    }
}

/// Omits the middle of a very long error message. Errors can quote the request, and are not charged to a budget.
fn abridged(text: Cow<'static, str>) -> Cow<'static, str> {
    const END_BYTES: usize = 8 << 10;
    if text.len() <= 2 * END_BYTES {
        return text;
    }
    let start = &text[..text.floor_char_boundary(END_BYTES)];
    format!("{start}…{}", &text[text.ceil_char_boundary(text.len() - END_BYTES)..]).into()
}

/// The formatting options for a successful response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    /// Whether JSON is indented (`?pretty`).
    pub(crate) pretty: bool,
}

/// The context for rendering a successful response: its layout, memory limit, datacenter and clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Target<'m> {
    pub(crate) layout: Layout,
    pub(crate) room: Room<'m>,
    /// The datacenter that the reply came from, or empty if it is unknown.
    pub(crate) datacenter: &'m str,
    /// The wall clock. If it is `None`, the time is always the Unix epoch.
    pub(crate) clock: Option<fn() -> SystemTime>,
    /// The known releases of the servers in a health report.
    pub(crate) releases: &'m [(PeerId, String)],
}

impl<'m> Target<'m> {
    /// Returns a response target that uses the default formatting. `room` limits the memory of the response body.
    #[must_use]
    pub fn within(room: Room<'m>) -> Self {
        Self { room, ..Self::default() }
    }

    pub(crate) fn now(&self) -> SystemTime {
        self.clock.map_or(SystemTime::UNIX_EPOCH, |clock| clock())
    }
}

impl From<Layout> for Target<'_> {
    fn from(layout: Layout) -> Self {
        Self { layout, ..Self::default() }
    }
}

/// Returns the status code for an error. Consul responds to most errors with 500.
fn status_of(error: &Error) -> StatusCode {
    match error {
        Error::BadDefinition(_) | Error::BadCheckStatus(_) | Error::NoServiceNamed => StatusCode::BAD_REQUEST,
        // Consul has no nesting limit, so there is no status to match. Other malformed rules get 500, as in Consul.
        Error::BadRules(why) | Error::Invalid(why) if why.contains(&TooDeep.to_string()) => StatusCode::BAD_REQUEST,
        Error::Invalid(why) if why.starts_with(lictor_core::api::snapshot::FOREIGN_SNAPSHOT) => StatusCode::CONFLICT,
        Error::ServiceNotRegistered(_)
        | Error::NoSuchSession(_)
        | Error::NoSuchQuery
        | Error::NoTokenToClone
        | Error::NotCollected => StatusCode::NOT_FOUND,
        Error::History { problem: Problem::NotEnabled, .. } => StatusCode::CONFLICT,
        Error::History { problem: Problem::NotCovered, .. } => StatusCode::GONE,
        Error::History { problem: Problem::TooLarge, .. } => StatusCode::PAYLOAD_TOO_LARGE,
        Error::History { .. } => StatusCode::BAD_REQUEST,
        Error::Enrollment(refusal) => status_of_enrollment(refusal),
        Error::AclDisabled => StatusCode::UNAUTHORIZED,
        Error::PermissionDenied
        | Error::Lacks { .. }
        | Error::NoSuchAclRecord
        | Error::Bootstrapped { .. }
        | Error::LoginDenied(_)
        | Error::UnknownToken
        | Error::RootToken
        | Error::RootStays
        | Error::AnonymousStays => StatusCode::FORBIDDEN,
        Error::ValueTooLarge { .. }
        | Error::RegistrationTooLarge { .. }
        | Error::TokenTooLarge { .. }
        | Error::TxnTooLong { .. }
        | Error::TxnTooLarge { .. }
        | Error::TxnValueTooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
        _ if error.is_over_quota() => StatusCode::INSUFFICIENT_STORAGE,
        Error::KeyTooLarge { .. } => StatusCode::URI_TOO_LONG,
        Error::Busy { what: Busy::UncommittedBytes | Busy::LeaderRate, .. }
        | Error::ShuttingDown
        | Error::NotYet { .. } => StatusCode::SERVICE_UNAVAILABLE,
        Error::Busy { .. } | Error::CannotCommit { cause: CommitFailure::AgentFull { .. }, .. } => {
            StatusCode::TOO_MANY_REQUESTS
        }
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

const fn status_of_enrollment(refusal: &enrollment::Refusal) -> StatusCode {
    use enrollment::Refusal;

    match refusal {
        Refusal::Invalid(_) => StatusCode::BAD_REQUEST,
        Refusal::NoSuchToken => StatusCode::NOT_FOUND,
        Refusal::UnknownToken
        | Refusal::Expired
        | Refusal::UsedUp
        | Refusal::WrongRole { .. }
        | Refusal::BadProof
        | Refusal::UnknownMachine(_) => StatusCode::FORBIDDEN,
        Refusal::TooManyTokens(_) | Refusal::TooManyMachines(_) => StatusCode::TOO_MANY_REQUESTS,
        Refusal::NotEnabled
        | Refusal::NameIsLive(_)
        | Refusal::NameOfServer(_)
        | Refusal::OutOfStep(_)
        | Refusal::Waiting { .. } => StatusCode::CONFLICT,
    }
}

/// Returns whether a retry may succeed. The decision is based on the status code, because clients see only the status
/// code.
pub fn is_transient(error: &Error) -> bool {
    let status = status_of(error);
    let is_full = status == StatusCode::INSUFFICIENT_STORAGE;
    status.is_server_error() && !is_full || status == StatusCode::TOO_MANY_REQUESTS
}

/// Returns the response to a failed call.
pub fn failed<B: From<Bytes>>(error: &Error) -> http::Response<B> {
    let status = status_of(error);
    let mut response = plain(status, abridged(error.to_string().into()));
    response.extensions_mut().insert(Reason(error.clone()));
    if matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
    }
    response
}

/// The cause of a failure, stored in the response's extensions for logging.
#[derive(Clone, Debug)]
pub struct Reason(pub Error);

/// The reason why a browser's request was refused, stored in the response's extensions for logging.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RefusedBrowser {
    /// The host name by which the browser has addressed the agent.
    pub host: String,
    /// The body of the response.
    pub text: &'static str,
}

/// Returns the response to a failed read. Its headers report index 0 and no known leader.
pub(crate) fn failed_read(error: &Error) -> HttpResponse {
    let mut response = failed(error);
    set_meta(&mut response, &ReadMeta::default());
    response
}

/// Adds the [`APPLIED`] header for `parameter` to a response.
pub(crate) fn confirm(mut response: HttpResponse, parameter: &'static str) -> HttpResponse {
    response.headers_mut().insert(APPLIED, HeaderValue::from_static(parameter));
    response
}

/// Returns the reply that an HTTP client gets for a finished call, and the text of its [`WARNING`] header, if any.
///
/// A prepared query whose failover has failed gets its empty result, which clients of Consul expect.
#[inline]
pub fn reply_and_warning(completion: Completion) -> (Reply, Option<&'static str>) {
    const HISTORY_DISCARDED: &str = "too many keys were deleted at once, so the whole history of their prefix was \
                                     discarded: only a snapshot can undo the deletion";
    const FAILOVER_FAILED: &str = "no instances were found, but a failover datacenter did not answer and may have some";
    match completion.uncertain_result {
        Some(empty) => (Ok(*empty), Some(FAILOVER_FAILED)),
        None => (completion.reply, completion.has_discarded_history.then_some(HISTORY_DISCARDED)),
    }
}

/// Adds a [`WARNING`] header to a response. `text` must be printable ASCII.
pub(crate) fn warn(mut response: HttpResponse, text: &str) -> HttpResponse {
    response.headers_mut().extend(HeaderValue::from_bytes(text.as_bytes()).ok().map(|text| (WARNING, text)));
    response
}

/// Returns a JSON response.
pub fn json<'m>(value: &impl Serialize, target: impl Into<Target<'m>>) -> HttpResponse {
    let Target { layout, room, .. } = target.into();
    let mut output = BodyWriter::new(room);
    // The error can be ignored: `into_response` records that the body did not fit.
    let _ = json_writer::write(value, layout.pretty, &mut output);
    let mut response = output.into_response();
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    response
}

/// Returns the response to a read: JSON with the index, known-leader and last-contact headers.
pub(crate) fn read(meta: &ReadMeta, value: &impl Serialize, target: Target<'_>) -> HttpResponse {
    let mut response = json(value, target);
    set_meta(&mut response, meta);
    response
}

/// Returns a JSON response with `index` in its index header. Use this for data that is not replicated through raft,
/// such as user events.
pub(crate) fn indexed(index: u64, value: &impl Serialize, target: Target<'_>) -> HttpResponse {
    let mut response = json(value, target);
    response.headers_mut().insert(INDEX, HeaderValue::from(index));
    response
}

/// Returns an empty response with status 200.
pub fn empty() -> HttpResponse {
    HttpResponse::new(Bytes::new())
}

/// Returns the 404 response to a read that found nothing. It has no body, because clients use only the index.
pub(crate) fn nothing(meta: &ReadMeta) -> HttpResponse {
    let mut response = HttpResponse::new(Bytes::new());
    *response.status_mut() = StatusCode::NOT_FOUND;
    set_meta(&mut response, meta);
    response
}

/// Returns a response whose body is a stored value, unchanged. The content type is either plain text or binary, because
/// a browser must not render a stored value as a page.
pub(crate) fn raw(meta: &ReadMeta, value: Bytes, room: Room<'_>) -> HttpResponse {
    let kind = if is_text(&value) { TEXT } else { BINARY };
    let mut response = if value.len() <= CHUNK_BYTES {
        HttpResponse::new(value)
    } else {
        let mut output = BodyWriter::new(room);
        // The error can be ignored: `into_response` records that the body did not fit.
        let _ = output.write_all(&value);
        output.into_response()
    };
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    set_meta(&mut response, meta);
    response
}

/// Sets the index, known-leader and last-contact headers of a read.
pub fn set_meta<B>(response: &mut http::Response<B>, meta: &ReadMeta) {
    response.headers_mut().insert(INDEX, HeaderValue::from(meta.index.0));
    set_contact(response, meta);
}

/// Sets the known-leader and last-contact headers. Does not set the index header for blocking queries.
pub(crate) fn set_contact<B>(response: &mut http::Response<B>, meta: &ReadMeta) {
    let headers = response.headers_mut();
    headers.insert(KNOWN_LEADER, HeaderValue::from_static(if meta.known_leader { "true" } else { "false" }));
    let contact = u64::try_from(meta.last_contact.as_millis()).unwrap_or(u64::MAX);
    // The leader always reports 0, and a constant needs no allocation.
    headers.insert(LAST_CONTACT, if contact == 0 { HeaderValue::from_static("0") } else { HeaderValue::from(contact) });
}

/// The JSON form of a read's metadata. Some endpoints return the metadata in the body. The index is 0, because these
/// reads never block.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct MetaJson {
    pub(crate) index: u64,
    /// The time since the last contact with the leader, in nanoseconds.
    pub(crate) last_contact: u64,
    pub(crate) known_leader: bool,
}

impl From<&ReadMeta> for MetaJson {
    fn from(meta: &ReadMeta) -> Self {
        let last_contact = u64::try_from(meta.last_contact.as_nanos()).unwrap_or(u64::MAX);
        Self { index: 0, last_contact, known_leader: meta.known_leader }
    }
}

/// Returns whether the first 512 bytes look like text, according to the WHATWG "MIME Sniffing" rule. The rule allows
/// only the control characters that are common in text.
fn is_text(value: &[u8]) -> bool {
    let control = |b: &u8| matches!(b, 0x00..=0x08 | 0x0b | 0x0e..=0x1a | 0x1c..=0x1f);
    !value[..value.len().min(512)].iter().any(control)
}

/// Returns a plain-text response.
pub fn plain<B: From<Bytes>>(status: StatusCode, text: impl Into<Cow<'static, str>>) -> http::Response<B> {
    let body = match text.into() {
        Cow::Borrowed(text) => Bytes::from_static(text.as_bytes()),
        Cow::Owned(text) => Bytes::from(text),
    };
    let mut response = http::Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, TEXT);
    response
}

/// Redirects the client to another path with the same query. Only a GET gets an HTML body.
pub(crate) fn moved(method: &Method, to: &[u8], query: &str) -> HttpResponse {
    let mut location = path::encode(to);
    if !query.is_empty() {
        location.push('?');
        location.push_str(query);
    }
    let page = match *method {
        Method::GET => {
            format!("<a href=\"{}\">Moved Permanently</a>.\n\n", location.replace('&', "&amp;").replace('"', "&#34;"))
        }
        _ => String::new(),
    };
    let mut response = HttpResponse::new(page.into());
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    let headers = response.headers_mut();
    if *method == Method::GET {
        headers.insert(CONTENT_TYPE, HTML);
    }
    // The conversion cannot fail: an encoded path and a query from a request line contain only bytes that are valid in a header.
    if let Ok(location) = HeaderValue::from_bytes(location.as_bytes()) {
        headers.insert(LOCATION, location);
    }
    response
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use lictor_core::id::Index;

    use super::*;

    fn failed(error: &Error) -> HttpResponse {
        super::failed(error)
    }

    fn header(response: &HttpResponse, name: &str) -> Option<String> {
        response.headers().get(name).map(|value| value.to_str().unwrap().to_owned())
    }

    #[test]
    fn errors_have_the_status_codes_of_consul() {
        let busy = |what| Error::Busy { what, limit: 1 };
        let cases = [
            (Error::NoLeader, 500),
            (Error::NoPathToDatacenter, 500),
            (Error::MissingSession, 500),
            (Error::NoSuchSession("s".into()), 404),
            (Error::BadBehavior("b".into()), 500),
            (Error::DiskFull, 500),
            (Error::MissingNodeOrAddress, 500),
            (Error::BadDefinition("Missing check name".into()), 400),
            (Error::BadCheckStatus("bogus".into()), 400),
            (Error::ServiceNotRegistered("s".into()), 404),
            (Error::NoTtl("c".into()), 500),
            (Error::NoSuchQuery, 404),
            (Error::BadQuery("x".into()), 500),
            (Error::RegistrationTooLarge { limit: 1 }, 413),
            (Error::ValueTooLarge { limit: 524_288 }, 413),
            (Error::TxnTooLong { count: 65, limit: 64 }, 413),
            (Error::TxnTooLarge { limit: 1 }, 413),
            (Error::TxnValueTooLarge { key: "k".into(), size: 2, limit: 1 }, 413),
            (Error::KeyTooLarge { limit: 1 }, 414),
            (Error::Invalid(format!("Failed to parse ACL rules: {TooDeep}")), 400),
            (busy(Busy::OpenCalls), 429),
            (busy(Busy::BlockedQueries), 429),
            (busy(Busy::Services), 429),
            (busy(Busy::UncommittedBytes), 503),
            (Error::ShuttingDown, 503),
        ];
        for (error, status) in cases {
            let response = failed(&error);
            assert_eq!(response.status().as_u16(), status, "{error}");
            assert_eq!(header(&response, "retry-after").is_some(), matches!(status, 429 | 503), "{error}");
        }
    }

    #[test]
    fn reads_carry_index_leader_and_contact() {
        let meta = ReadMeta { index: Index(7), known_leader: true, last_contact: Duration::from_micros(12_900) };
        let response = nothing(&meta);
        assert_eq!(response.status(), StatusCode::NOT_FOUND);
        assert_eq!(header(&response, "x-consul-index").as_deref(), Some("7"));
        assert_eq!(header(&response, "x-consul-knownleader").as_deref(), Some("true"));
        assert_eq!(header(&response, "x-consul-lastcontact").as_deref(), Some("12"));
    }

    #[test]
    fn raw_values_are_text_or_bytes() {
        for (value, text) in
            [(&b"a\n\tb\x1b[0m"[..], true), (b"", true), (b"<html>", true), (b"\0", false), (b"a\x01", false)]
        {
            assert_eq!(is_text(value), text, "{value:?}");
        }
        assert!(is_text("\u{17e}lu\u{165}".as_bytes()));
    }

    #[test]
    fn redirect_keeps_the_query_and_has_a_body_only_for_get() {
        let get = moved(&Method::GET, b"/v1/kv/a b", "recurse&x=1");
        assert_eq!(get.status(), StatusCode::MOVED_PERMANENTLY);
        assert_eq!(header(&get, "location").as_deref(), Some("/v1/kv/a%20b?recurse&x=1"));
        assert_eq!(header(&get, "content-type").as_deref(), Some("text/html; charset=utf-8"));
        let put = moved(&Method::PUT, b"/v1/kv/\xff", "");
        assert_eq!(header(&put, "location").as_deref(), Some("/v1/kv/%FF"));
        assert_eq!(header(&put, "content-type"), None);
    }
}

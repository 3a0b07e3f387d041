//! `/v1/changes`: parses the request for a change stream and encodes the stream's events.

use std::io::{self, Write as _};
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderValue, Method, StatusCode};
use lictor_core::api::Read;
use lictor_core::api::changes::{
    Batch, Event, EventKind, InvalidSelection, Position, Request, Selection, ServiceChange,
};
use lictor_core::api::kv::Key;
use lictor_core::id::Index;
use lictor_core::{duration, text_file};
use serde::Deserialize;

use crate::body_writer::{BodyWriter, Room};
use crate::endpoints::{health, kv};
use crate::form::{Form, Parsing, Shape, text};
use crate::json_writer;
use crate::params::Params;
use crate::response::{self, HttpResponse, Refusal};
use crate::types::{ChangeEvent, ChangeEventJson, EntryJson, RemovedInstanceJson, ServiceChangeJson};

/// The default heartbeat interval of an idle stream.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(10);
/// The minimum and maximum heartbeat interval.
const HEARTBEAT_RANGE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(60));

const EVENT_STREAM: &str = "text/event-stream";

/// The read parameters that a stream does not support. They are rejected, because a stream that ignored them would
/// return data that the client did not request.
const UNSUPPORTED: [&str; 6] = ["cached", "max_stale", "filter", "tag", "passing", "node-meta"];

/// The request body. Unlike [`ChangeSelectors`](crate::types::ChangeSelectors), this type rejects unknown fields.
/// Otherwise a misspelled field would silently create a stream that watches nothing.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "PascalCase")]
struct Body {
    #[serde(alias = "keys")]
    keys: Option<Vec<String>>,
    #[serde(alias = "prefixes")]
    prefixes: Option<Vec<String>>,
    #[serde(alias = "services")]
    services: Option<Vec<String>>,
}

/// Parses a request for a change stream and returns the call for the stream's first read.
pub(crate) fn open(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let params = form.params;
    if let Some(name) = UNSUPPORTED.into_iter().find(|name| params.has(name)) {
        return Err(Refusal::bad_request(format!("a change stream does not support ?{name}: remove it")).into());
    }
    let read = params.read_options()?;
    let (heartbeat, shape, position) = (heartbeat(params)?, shape(&form)?, position(&form, read.index)?);
    let body = if *form.method == Method::POST { decode(&form.body()?)? } else { Body::default() };

    let keys = |param, listed: Option<Vec<String>>| -> Vec<Key> {
        params.all(param).map(Key::copy_from_slice).chain(listed.into_iter().flatten().map(Key::from)).collect()
    };
    let services: Vec<_> = params.all("service").map(text).chain(body.services.into_iter().flatten()).collect();
    let selection =
        Selection::new(keys("key", body.keys), keys("prefix", body.prefixes), &services).map_err(|error| {
            let is_large = matches!(error, InvalidSelection::TooMany(_) | InvalidSelection::TooLarge(_));
            Refusal::new(
                if is_large { StatusCode::PAYLOAD_TOO_LARGE } else { StatusCode::BAD_REQUEST },
                error.to_string(),
            )
        })?;
    let mut request = Request::new(selection, position, read.consistency);
    request.read.wait = Some(heartbeat);
    form.call(request, shape)
}

fn decode(body: &[u8]) -> Result<Body, Refusal> {
    let decoded = text_file::decode(body).and_then(|text| match text.trim() {
        "" => Ok(Body::default()),
        json => serde_json::from_str(json).map_err(|error| error.to_string()),
    });
    decoded.map_err(|why| {
        Refusal::bad_request(format!(
            "the selectors of the change stream are malformed ({why}): send a JSON object with the lists Keys, Prefixes and \
             Services"
        ))
    })
}

fn heartbeat(params: &Params<'_>) -> Result<Duration, Refusal> {
    let Some(text) = params.text("heartbeat") else { return Ok(HEARTBEAT) };
    let parsed = duration::parse_nanos(&text).and_then(|nanos| u64::try_from(nanos).ok()).map(Duration::from_nanos);
    parsed.filter(|interval| (HEARTBEAT_RANGE.0..=HEARTBEAT_RANGE.1).contains(interval)).ok_or_else(|| {
        Refusal::bad_request(format!("the heartbeat {text:?} is invalid: use a duration from 100ms to 1m"))
    })
}

fn shape(form: &Form<'_>) -> Result<Shape, Refusal> {
    let accepted = form.headers.get(ACCEPT).and_then(|types| types.to_str().ok()).unwrap_or_default();
    match form.params.text("format").as_deref() {
        Some("sse") => Ok(Shape::EventStream),
        None if accepted.contains(EVENT_STREAM) => Ok(Shape::EventStream),
        Some("ndjson") | None => Ok(Shape::Json),
        Some(other) => Err(Refusal::bad_request(format!("the format {other:?} is unknown: use ndjson or sse"))),
    }
}

/// Returns the position at which the stream resumes. The `Last-Event-ID` header overrides `?cursor` and `?index`,
/// because a reconnecting browser repeats its original URL with the old position.
fn position(form: &Form<'_>, index: Index) -> Result<Option<Position>, Refusal> {
    let header = form.headers.get("last-event-id").map(HeaderValue::as_bytes).filter(|id| !id.is_empty());
    match header.map(String::from_utf8_lossy).or_else(|| form.params.text("cursor")) {
        Some(cursor) => cursor.parse::<Position>().map(Some).map_err(|error| Refusal::bad_request(error.to_string())),
        None => Ok((index > Index(0)).then_some(Position::of_index(index))),
    }
}

/// Returns the media type of a stream.
pub(crate) const fn content_type(shape: Shape) -> &'static str {
    if matches!(shape, Shape::EventStream) { EVENT_STREAM } else { "application/x-ndjson" }
}

/// Returns a complete, non-streaming response with the events of one batch.
pub(crate) fn response(read: &Read<Box<Batch>>, shape: Shape, datacenter: &str, room: Room<'_>) -> HttpResponse {
    let mut out = BodyWriter::new(room);
    // The error can be ignored: `into_response` records that the body did not fit.
    let _ = events(&mut out, read, shape, datacenter);
    let mut response = out.into_response();
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type(shape)));
    response::set_meta(&mut response, &read.meta);
    response
}

/// Encodes the events of a batch, or a heartbeat if it has none.
fn events(out: &mut BodyWriter<'_>, read: &Read<Box<Batch>>, shape: Shape, datacenter: &str) -> io::Result<()> {
    let Read { meta, value: batch } = read;
    if batch.events.is_empty() {
        let heartbeat = ChangeEventJson::new(ChangeEvent::HEARTBEAT, Some(&batch.position));
        write(out, &ChangeEventJson { known_leader: Some(meta.known_leader), ..heartbeat }, shape)?;
    }
    batch.events.iter().try_for_each(|event| write(out, &event_json(event, &batch.position, datacenter), shape))
}

/// Encodes the error event that ends a failed stream.
pub(crate) fn failure(refusal: Refusal, shape: Shape) -> Bytes {
    let Refusal { status, text, .. } = refusal;
    let (status, error) = (Some(status.as_u16()), text.into_owned());
    let mut out = BodyWriter::new(Room::Any);
    // Writing without a limit cannot fail.
    let _ =
        write(&mut out, &ChangeEventJson { status, error, ..ChangeEventJson::new(ChangeEvent::ERROR, None) }, shape);
    out.into_response().into_body()
}

/// Appends one event to `out`, as a JSON line or a server-sent event. A server-sent event is written without an
/// `event:` name, because browsers pass unnamed events to `onmessage`.
fn write(out: &mut BodyWriter<'_>, event: &ChangeEventJson<'_>, shape: Shape) -> io::Result<()> {
    let is_sse = shape == Shape::EventStream;
    if is_sse {
        if let Some(cursor) = &event.cursor {
            writeln!(out, "id: {cursor}")?;
        }
        out.write_all(b"data: ")?;
    }
    json_writer::write(event, false, out)?;
    out.write_all(if is_sse { b"\n\n" } else { b"\n" })
}

fn event_json<'e>(event: &'e Event, position: &Position, datacenter: &'e str) -> ChangeEventJson<'e> {
    let (kind, reason) = match event.kind {
        EventKind::State => (ChangeEvent::STATE, ""),
        EventKind::Reset(reason) => (ChangeEvent::RESET, reason.as_str()),
        EventKind::Part => (ChangeEvent::PART, ""),
        _ => (ChangeEvent::CHANGE, ""),
    };
    let position = (!event.has_more).then(|| position.at(event.index));
    ChangeEventJson {
        reason,
        merged: event.kind == EventKind::Merged,
        more: event.has_more,
        keys: event.entries.iter().map(|entry| EntryJson::new(entry)).collect(),
        deleted_keys: event.deleted.iter().map(|key| kv::key_text(key)).collect(),
        services: event.services.iter().map(|service| service_json(service, datacenter)).collect(),
        ..ChangeEventJson::new(kind, position.as_ref())
    }
}

fn service_json<'s>(service: &'s ServiceChange, datacenter: &'s str) -> ServiceChangeJson<'s> {
    ServiceChangeJson {
        name: &service.name,
        complete: service.is_complete,
        instances: health::instances(&service.instances, datacenter),
        removed: service.removed.iter().map(|(node, id)| RemovedInstanceJson { node, id }).collect(),
    }
}

impl ChangeEventJson<'_> {
    /// Returns an event without content.
    fn new(kind: &'static str, position: Option<&Position>) -> Self {
        Self {
            kind,
            index: position.map(|position| position.index().0),
            cursor: position.map(Position::to_string),
            reason: "",
            merged: false,
            more: false,
            keys: Vec::new(),
            deleted_keys: Vec::new(),
            services: Vec::new(),
            known_leader: None,
            error: String::new(),
            status: None,
        }
    }
}

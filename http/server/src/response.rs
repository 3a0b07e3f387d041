//! Responses in warp's body type, including streamed ones. [`lictor_api::response`] decides status codes and headers.

use std::io;

use bytes::Bytes;
use futures_util::Stream;
pub(crate) use lictor_api::response::{HEALTH_REASON, Layout, Reason, Refusal, failed, is_transient, plain, set_meta};
use lictor_core::api::{Error, ReadMeta, Reply};
use serde::Serialize;
use warp::Reply as _;
use warp::http::header::{CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};

/// A response that warp can send.
pub(crate) type HttpResponse = warp::reply::Response;

const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
const LINES: HeaderValue = HeaderValue::from_static("application/x-ndjson");

/// Converts a response whose body is in memory.
#[inline]
pub(crate) fn of(response: lictor_api::response::HttpResponse) -> HttpResponse {
    response.map(Into::into)
}

/// Returns a JSON response.
pub(crate) fn json(value: &impl Serialize, layout: Layout) -> HttpResponse {
    of(lictor_api::response::json(value, layout))
}

/// Returns an empty response with status 200.
pub(crate) fn empty() -> HttpResponse {
    of(lictor_api::response::empty())
}

/// Returns the response to a call that failed, or whose result has the wrong type.
pub(crate) fn unexpected(reply: Reply) -> HttpResponse {
    failed(&reply.err().unwrap_or(Error::NoAnswer))
}

/// Streams the response to a read, with the content type `kind`.
pub(crate) fn stream<S>(meta: &ReadMeta, kind: &'static str, chunks: S) -> HttpResponse
where
    S: Stream<Item = io::Result<Bytes>> + Send + Sync + 'static,
{
    let mut response = warp::reply::stream(chunks).into_response();
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    set_meta(&mut response, meta);
    response
}

/// Streams plain text of unbounded length.
pub(crate) fn log<S>(chunks: S) -> HttpResponse
where
    S: Stream<Item = io::Result<Bytes>> + Send + Sync + 'static,
{
    let mut response = warp::reply::stream(chunks).into_response();
    response.headers_mut().insert(CONTENT_TYPE, TEXT);
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Streams JSON objects, one per line, as they are produced.
pub(crate) fn lines<S>(chunks: S) -> HttpResponse
where
    S: Stream<Item = io::Result<Bytes>> + Send + Sync + 'static,
{
    let mut response = warp::reply::stream(chunks).into_response();
    response.headers_mut().insert(CONTENT_TYPE, LINES);
    response
}

//! Builds responses in warp's body type, including streaming responses. [`lictor_api::response`] chooses the status
//! codes and headers.

use std::io;

use bytes::Bytes;
use futures_util::Stream;
pub(crate) use lictor_api::response::{HEALTH_REASON, Layout, Reason, Refusal, failed, is_transient, plain, set_meta};
use lictor_core::api::{Error, ReadMeta, Reply};
use serde::Serialize;
use warp::Reply as _;
use warp::http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};

/// A response that warp can send.
pub(crate) type HttpResponse = warp::reply::Response;

pub(crate) const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
pub(crate) const LINES: HeaderValue = HeaderValue::from_static("application/x-ndjson");

/// Converts an in-memory response to warp's response type.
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

/// Returns the error response for a call that failed or returned a result of the wrong type.
pub(crate) fn unexpected(reply: Reply) -> HttpResponse {
    failed(&reply.err().unwrap_or(Error::NoAnswer))
}

/// Returns a streaming response with the content type `kind` and the read metadata headers from `meta`.
pub(crate) fn stream<S>(meta: &ReadMeta, kind: &'static str, chunks: S) -> HttpResponse
where
    S: Stream<Item = io::Result<Bytes>> + Send + Sync + 'static,
{
    let mut response = warp::reply::stream(chunks).into_response();
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    set_meta(&mut response, meta);
    response
}

/// Returns a streaming response whose chunks must reach the client without delay.
pub(crate) fn live<S>(content_type: HeaderValue, chunks: S) -> HttpResponse
where
    S: Stream<Item = io::Result<Bytes>> + Send + Sync + 'static,
{
    let mut response = warp::reply::stream(chunks).into_response();
    response.extensions_mut().insert(Live);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, content_type);
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    // A proxy that compresses the stream holds back the end of each chunk.
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store, no-transform"));
    // Without this header, nginx buffers the chunks instead of forwarding them.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

/// The extension that marks a [`live`] response.
#[derive(Clone, Copy)]
struct Live;

/// Returns whether [`live`] has created a response.
pub(crate) fn is_live(response: &HttpResponse) -> bool {
    response.extensions().get::<Live>().is_some()
}

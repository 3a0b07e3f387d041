//! `/v1/changes`: drives a [`ChangeStream`] by making its calls to the agent and streaming its events to the client.
//!
//! The connection polls the body only when it can send more data. A client that stops reading therefore causes no
//! further calls.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use lictor_api::ChangeStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use warp::Reply as _;
use warp::http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};

use crate::backend::Backend;
use crate::client::Client;
use crate::exchange::Context;
use crate::memory::{Memory, WAIT, busy};
use crate::response::{self, HttpResponse};

/// The estimated size of a full batch of events, in bytes of JSON.
const LONG_BATCH_BYTES: usize = 2 << 20;

/// Starts streaming changes. If the first call fails, returns the error response instead.
pub(crate) async fn serve(
    changes: ChangeStream,
    context: &Context,
    client: &Client,
) -> Result<HttpResponse, HttpResponse> {
    let content_type = HeaderValue::from_static(changes.content_type());
    let (call, memory) = (Arc::clone(&context.call), context.memory.clone());
    let (first, changes) = next_events(changes, &call, &memory).await?;
    // Enable the write timeout, so that a client that stops reading is disconnected.
    client.note_large_answer();

    let rest = stream::unfold((changes, call, memory), |(changes, call, memory)| async move {
        if changes.is_finished() {
            return None;
        }
        if !changes.pause().is_zero() {
            tokio::time::sleep(changes.pause()).await;
        }
        let (events, changes) = next_events(changes, &call, &memory).await.ok()?;
        Some((events, (changes, call, memory)))
    });
    // The mutex only makes the stream `Sync`.
    let mut events = Mutex::new(stream::iter([first]).chain(rest).boxed());
    let body = stream::poll_fn(move |context| {
        events.get_mut().unwrap_or_else(PoisonError::into_inner).poll_next_unpin(context)
    });

    let mut response = warp::reply::stream(body.map(io::Result::Ok)).into_response();
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, content_type);
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    // Without this header, nginx buffers the events instead of forwarding them.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    Ok(response)
}

/// Fetches the next batch of changes from the agent. Returns the encoded events and the updated stream.
async fn next_events(
    mut changes: ChangeStream,
    call: &Backend,
    memory: &Memory,
) -> Result<(Bytes, ChangeStream), HttpResponse> {
    let reply = call(changes.call()).await;
    let is_long = reply.as_ref().is_ok_and(lictor_core::api::Response::is_long);
    let encode = move || changes.handle_reply(reply).map(|events| (events, changes));
    let refused = |refusal: Box<_>| response::of(*refusal);
    if !is_long {
        return encode().map_err(refused);
    }
    let permit = memory.reserve(LONG_BATCH_BYTES, Instant::now() + WAIT).await.ok_or_else(busy)?;
    let (events, changes) = memory.convert(encode).await?.map_err(refused)?;
    Ok((Bytes::from_owner(Reserved { events, _permit: permit }), changes))
}

/// Encoded events. Until they are sent, they count toward the memory limit for responses.
struct Reserved {
    events: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.events
    }
}

//! `/v1/changes`: drives a [`ChangeStream`] by making its calls to the agent and streaming its events to the client.
//!
//! The connection polls the body only when it can send more data. A client that stops reading therefore causes no
//! further calls.

use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use lictor_api::ChangeStream;
use lictor_api::body_writer::{CHUNK_BYTES, LongBody, Room};
use lictor_core::api::Response;
use tokio::time::Instant;
use warp::http::{HeaderValue, StatusCode};

use crate::backend::Backend;
use crate::budgets::Share;
use crate::exchange::Context;
use crate::memory::{BUSY, Held, Memory, WAIT, busy};
use crate::response::{self, HttpResponse, Refusal};

/// The size from which a batch is encoded on a blocking thread, so that it does not delay other clients.
const LONG_BATCH_BYTES: usize = 256 << 10;

/// The memory for a full batch of keys. More changes arrive while a stream waits, so a stream that reserved only the
/// size of its dropped batch would have to fetch the changes a third time.
const FULL_BATCH_BYTES: usize = 3 << 20;

/// How long an open stream waits for memory. Clients that read nothing release theirs much earlier, so a burst only
/// delays a stream.
const OPEN_STREAM_WAIT: Duration = Duration::from_secs(300);

/// The resources of an open stream.
struct Driver {
    call: Backend,
    memory: Memory,
    /// The charge for the stream's selection.
    _selection: Held,
}

/// Starts streaming changes. Fails with the error response if the stream cannot be opened.
pub(crate) async fn serve(
    changes: ChangeStream,
    context: &Context,
    share: &Share<'_>,
) -> Result<HttpResponse, HttpResponse> {
    let content_type = HeaderValue::from_static(changes.content_type());
    let memory = share.memory().await.clone();
    let driver = Driver { call: context.call.clone(), memory, _selection: share.take_parsed() };
    let if_busy = changes.retry_event(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, BUSY));
    let (first, changes) = match (next_events(changes, &driver, WAIT).await, if_busy) {
        (Err(refusal), Some(event)) if refusal.status() == StatusCode::SERVICE_UNAVAILABLE => {
            return Ok(response::live(content_type, stream::iter([Ok(event)])));
        }
        (opened, _) => opened?,
    };

    let rest = stream::unfold((changes, driver), |(changes, driver)| async move {
        if changes.is_finished() {
            return None;
        }
        if !changes.pause().is_zero() {
            tokio::time::sleep(changes.pause()).await;
        }
        let (events, changes) = next_events(changes, &driver, OPEN_STREAM_WAIT).await.ok()?;
        Some((events, (changes, driver)))
    });
    // The mutex only makes the stream `Sync`.
    let mut events = Mutex::new(stream::iter([first]).chain(rest).flat_map(stream::iter).boxed());
    let body = stream::poll_fn(move |context| {
        events.get_mut().unwrap_or_else(PoisonError::into_inner).poll_next_unpin(context)
    });

    Ok(response::live(content_type, body.map(io::Result::Ok)))
}

/// Fetches the next batch of changes from the agent. Returns the encoded events and the updated stream.
///
/// A stream never holds a large batch while it waits for memory. It drops the batch, and fetches the changes again
/// once it has the memory.
async fn next_events(
    mut changes: ChangeStream,
    driver: &Driver,
    wait: Duration,
) -> Result<(Vec<Bytes>, ChangeStream), HttpResponse> {
    let Driver { call, memory, .. } = driver;
    let mut reserved = None;
    loop {
        let reply = call.call(changes.call()).await;
        let Ok(Response::Changes(batch)) = &reply else {
            let events = changes.handle_reply(reply).map_err(|refusal| response::of(*refusal))?;
            return Ok((vec![events], changes));
        };
        let size = batch.value.memory_size();
        if size <= CHUNK_BYTES
            && let LongBody::Written(events) = changes.handle_batch(&reply, Room::OneChunk)
        {
            return Ok((events, changes));
        }
        // The reservation covers both the batch and its JSON. What the JSON does not use is released after encoding.
        let mut needed = 2 * size;
        if reserved.is_none() {
            reserved = memory.reserve(needed, Instant::now()).await;
        }
        if reserved.is_some() {
            let room = memory.room(reserved.take());
            let encode = move || (changes.handle_batch(&reply, Room::Shared(&room)), changes);
            let body;
            (body, changes) = if size < LONG_BATCH_BYTES {
                encode()
            } else {
                memory.convert_by(Instant::now() + wait, encode).await?
            };
            match body {
                LongBody::Written(events) => return Ok((events, changes)),
                LongBody::NoRoom(length) => needed = size + length.unwrap_or(needed),
            }
        } else {
            drop(reply);
        }
        changes.stop_blocking();
        reserved = Some(memory.reserve(needed.max(FULL_BATCH_BYTES), Instant::now() + wait).await.ok_or_else(busy)?);
    }
}

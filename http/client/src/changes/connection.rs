//! A single connection of a change stream. Sends the request and splits the response into events for `ChangeStream`.

use std::time::Duration;

use bytes::BytesMut;
use http::header::CONTENT_TYPE;
use http::{Method, StatusCode};
use lictor_types::objects::ChangeEvent;
use lictor_types::routes;

use super::Subscription;
use crate::client::{Client, Request, decode};
use crate::error::{Error, Result};
use crate::query::Consistency;
use crate::transport::{Body, TransportError};

/// The size limit for selectors in the URL, in bytes. If the selectors together are larger, they are sent in the body
/// of a POST.
const MAX_QUERY_BYTES: usize = 2 << 10;
/// The size limit for the body of an error response.
const MAX_ERROR_BYTES: usize = 1 << 20;
/// The grace period for a silent connection. A connection counts as dead after three heartbeat intervals plus this
/// period.
const GRACE: Duration = Duration::from_secs(10);

/// An open connection to `/v1/changes`.
#[derive(Debug)]
pub(super) struct Connection {
    client: Client,
    body: Body,
    /// The received bytes that have not yet been returned as events.
    buffer: BytesMut,
    /// The number of bytes at the start of `buffer` that have already been scanned. They contain no line feed.
    scanned: usize,
    /// The number of bytes received so far for the current update, which may span several events.
    partial_bytes: usize,
    max_silence: Duration,
    /// The time at which the connection started waiting for the next chunk. It is stored here so that the timeout keeps
    /// running if the caller cancels a read and starts another.
    waiting_since: Option<Duration>,
}

impl Connection {
    /// Opens a stream on the agent of `client`. Fails if the agent rejects the request or does not support change
    /// streams.
    pub(super) async fn open(client: Client, subscription: &Subscription, cursor: Option<&str>) -> Result<Self> {
        let max_silence = subscription.heartbeat.saturating_mul(3).saturating_add(GRACE);
        let body = client.timeout(max_silence, response_body(request(&client, subscription, cursor))).await;
        let body = body.ok_or(Error::Timeout(max_silence))??;
        Ok(Self {
            client,
            body,
            buffer: BytesMut::new(),
            scanned: 0,
            partial_bytes: 0,
            max_silence,
            waiting_since: None,
        })
    }

    /// Returns the next event. The end of the response is an error, because a stream never ends normally.
    pub(super) async fn next_event(&mut self) -> Result<ChangeEvent> {
        loop {
            let end = self.buffer[self.scanned..].iter().position(|byte| *byte == b'\n');
            let length = end.map_or(self.buffer.len(), |end| self.scanned + end + 1);
            let limit = self.client.max_response_bytes();
            if self.partial_bytes.saturating_add(length) > limit {
                return Err(Error::Decode(format!(
                    "an update from the change stream is larger than the limit of {limit} bytes: select less data, or \
                     raise the limit with Client::with_max_response_bytes"
                )));
            }
            if end.is_none() {
                self.scanned = length;
                self.receive().await?;
                continue;
            }
            self.scanned = 0;
            let event: ChangeEvent = decode(&self.buffer.split_to(length))?;
            self.partial_bytes = if event.more { self.partial_bytes + length } else { 0 };
            return Ok(event);
        }
    }

    /// Appends the next chunk to the buffer.
    async fn receive(&mut self) -> Result<()> {
        let now = self.client.now();
        let waited = now.saturating_sub(*self.waiting_since.get_or_insert(now));
        let chunk = self.client.timeout(self.max_silence.saturating_sub(waited), self.body.chunk()).await;
        let chunk = chunk.ok_or(Error::Timeout(self.max_silence))??;
        self.waiting_since = None;
        self.buffer
            .extend_from_slice(&chunk.ok_or_else(|| TransportError::interrupted("the agent closed the stream"))?);
        Ok(())
    }
}

fn request(client: &Client, subscription: &Subscription, cursor: Option<&str>) -> Request {
    let selectors = &subscription.selectors;
    let params = [("key", &selectors.keys), ("prefix", &selectors.prefixes), ("service", &selectors.services)];
    let params = params.into_iter().flat_map(|(name, values)| values.iter().map(move |value| (name, value)));
    // Prefer GET, because some proxies and agents restrict write requests.
    let request = if params.clone().map(|(name, value)| name.len() + value.len()).sum::<usize>() <= MAX_QUERY_BYTES {
        params.fold(client.call(&routes::STREAM_CHANGES), |request, (name, value)| request.param(name, value))
    } else {
        client.request(Method::POST, routes::STREAM_CHANGES.path).json(selectors)
    };
    let request = match subscription.consistency {
        Consistency::Default => request,
        Consistency::Consistent => request.param("consistent", ""),
        Consistency::Stale => request.param("stale", ""),
    };
    request
        .param("heartbeat", format_args!("{}ms", subscription.heartbeat.as_millis()))
        .param_unless_empty("cursor", cursor.unwrap_or_default())
}

/// Sends the request, and returns the body if the response is a change stream.
async fn response_body(request: Request) -> Result<Body> {
    let (head, body) = request.stream().await?.into_parts();
    let is_stream = head.headers.get(CONTENT_TYPE).is_some_and(|it| it.as_bytes().starts_with(b"application/x-ndjson"));
    match head.status {
        StatusCode::OK if is_stream => Ok(body),
        StatusCode::OK | StatusCode::NOT_FOUND => Err(Error::Unsupported(
            "the agent does not support change streams (/v1/changes), because it runs Consul or an older release of \
             Lictor: upgrade the agent, or use a watch with blocking queries"
                .to_owned(),
        )),
        status => {
            let text = String::from_utf8_lossy(&body.collect(MAX_ERROR_BYTES).await?).trim_end().to_owned();
            Err(Error::Status { status, text })
        }
    }
}

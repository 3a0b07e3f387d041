//! The state of one client's change stream. The stream produces the next call to the agent, and converts each reply
//! into bytes for the client.

use std::time::Duration;

use bytes::Bytes;
use lictor_core::api::{Call, Error, Reply, Request, Response};
use lictor_core::id::Index;

use crate::body_writer::{LongBody, Room};
use crate::endpoints::changes;
use crate::form::Shape;
use crate::question::Question;
use crate::response::{self, HttpResponse, Refusal};

/// The delay before retrying a read if the agent is overloaded.
const BUSY_PAUSE: Duration = Duration::from_secs(1);
/// The maximum number of consecutive retries for a rejected read. The stream fails if the read is rejected again,
/// except by a rate limit.
const BUSY_RETRIES: u32 = 5;

/// A change stream (`/v1/changes`).
///
/// Repeat these steps until the stream [is finished](Self::is_finished): make its [`call`](Self::call), pass the reply
/// to [`handle_reply`](Self::handle_reply), send the bytes, and wait for the [`pause`](Self::pause). Make the next call
/// only after the client has accepted the bytes. A slow client then falls behind instead of filling a buffer.
#[derive(Clone, Debug)]
pub struct ChangeStream {
    /// The next read.
    question: Question,
    has_started: bool,
    is_finished: bool,
    /// The number of consecutive reads that were rejected because of overload.
    refusals: u32,
}

impl ChangeStream {
    /// The maximum size of the request body, which lists the selectors.
    pub const BODY_BYTES: usize = 4 << 20;

    /// Creates a stream for a `/v1/changes` request. Returns `None` for any other endpoint.
    #[must_use]
    #[inline]
    pub fn new(question: &Question) -> Option<Self> {
        matches!(question.call.request, Request::Changes(_)).then(|| Self {
            question: question.clone(),
            has_started: false,
            is_finished: false,
            refusals: 0,
        })
    }

    /// Returns the media type of the response.
    #[must_use]
    pub const fn content_type(&self) -> &'static str {
        changes::content_type(self.question.shape)
    }

    /// Returns the next call to the agent.
    #[must_use]
    pub fn call(&self) -> Call {
        self.question.call.clone()
    }

    /// Handles the reply to the last call, and returns complete events to send. The result is empty if the call should
    /// be retried.
    ///
    /// # Errors
    /// Returns the HTTP error response if the first call failed. A later failure is sent as the stream's last event,
    /// and so is a transient first failure of server-sent events.
    pub fn handle_reply(&mut self, reply: Reply) -> Result<Bytes, Box<HttpResponse>> {
        if self.advance(&reply) {
            return Ok(self.question.convert(&reply, Room::Any).into_body());
        }
        let error = reply.err().unwrap_or(Error::NoAnswer);
        let may_retry = error.is_rate_limit() || matches!(error, Error::Busy { .. }) && self.refusals < BUSY_RETRIES;
        if self.has_started && may_retry {
            self.refusals = self.refusals.saturating_add(1);
            return Ok(Bytes::new());
        }
        self.is_finished = true;
        if self.has_started {
            return Ok(changes::failure(Refusal::of(&error), self.question.shape));
        }
        let event = self.retry_event(Refusal::of(&error)).filter(|_| response::is_transient(&error));
        event.ok_or_else(|| Box::new(response::failed(&error)))
    }

    /// Returns the event that reports a transient failure to open the stream, or `None` if the client should get the
    /// error status. A browser's `EventSource` reconnects after a closed stream, but never after an error status.
    #[must_use]
    pub fn retry_event(&self, refusal: Refusal) -> Option<Bytes> {
        (self.question.shape == Shape::EventStream).then(|| changes::failure(refusal, Shape::EventStream))
    }

    /// Handles a batch of changes like [`handle_reply`](Self::handle_reply), but within a memory limit. If the events
    /// do not fit, the stream stays at its position, and the next call fetches them again.
    pub fn handle_batch(&mut self, reply: &Reply, room: Room<'_>) -> LongBody {
        let mut response = self.question.convert(reply, room);
        let body = response.extensions_mut().remove().unwrap_or_else(|| LongBody::Written(vec![response.into_body()]));
        if let LongBody::Written(_) = body {
            self.advance(reply);
        }
        body
    }

    /// Makes the next call return at once, even if there are no changes.
    pub fn stop_blocking(&mut self) {
        if let Request::Changes(request) = &mut self.question.call.request {
            request.read.index = Index(0);
        }
    }

    /// Moves the stream past a batch. Returns `false` if the reply is not a batch.
    fn advance(&mut self, reply: &Reply) -> bool {
        let (Ok(Response::Changes(read)), Request::Changes(request)) = (reply, &mut self.question.call.request) else {
            return false;
        };
        request.continue_after(&read.value, request.read.wait.unwrap_or(changes::HEARTBEAT));
        self.has_started = true;
        self.refusals = 0;
        true
    }

    /// Returns how long to wait before the next call.
    #[must_use]
    pub const fn pause(&self) -> Duration {
        if self.refusals > 0 { BUSY_PAUSE } else { Duration::ZERO }
    }

    /// Returns whether the stream has failed. A failed stream makes no more calls.
    #[must_use]
    pub const fn is_finished(&self) -> bool {
        self.is_finished
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Api, Options, Peer, Translation};

    #[test]
    fn only_server_sent_events_report_a_transient_first_failure_as_an_event() {
        let fail = |format: &str, error| {
            let request = http::Request::get(format!("/v1/changes?key=a&format={format}")).body(Bytes::new()).unwrap();
            let Translation::Ask(question) = Api::new(Options::default()).translate(request, Peer::local()) else {
                panic!("the request is valid")
            };
            let mut stream = ChangeStream::new(&question).unwrap();
            let result = stream.handle_reply(Err(error)).map_err(|response| response.status().as_u16());
            assert!(stream.is_finished());
            result
        };
        for error in [Error::NoLeader, Error::ShuttingDown] {
            assert!(fail("sse", error).unwrap().starts_with(br#"data: {"Type":"error""#));
        }
        assert_eq!(fail("sse", Error::UnknownToken), Err(403));
        assert_eq!(fail("ndjson", Error::NoLeader), Err(500));
    }
}

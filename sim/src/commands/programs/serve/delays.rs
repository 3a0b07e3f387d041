//! Holds back the responses of the agents to which the user has added latency.

use std::time::Duration;

use bytes::Bytes;
use http::Response;

use crate::programs::host::port::{RESPONSE_MEMORY, Responder, too_much_unread};
use crate::programs::live::Live;

/// The size up to which a response is held even beyond the memory limit, so that a write keeps its result.
const SMALL_BYTES: usize = 4096;

#[derive(Debug)]
struct Delayed {
    due: Duration,
    responder: Responder,
    response: Response<Bytes>,
}

#[derive(Debug, Default)]
pub(super) struct DelayedResponses(Vec<Delayed>);

impl DelayedResponses {
    /// Sends a response of `host`, now or after the host's delay.
    pub(super) fn respond(&mut self, live: &Live, host: u64, responder: Responder, response: Response<Bytes>) {
        let Some(delay) = live.delays.get(&host) else { return responder.respond(response) };
        let held: usize = self.0.iter().map(|delayed| delayed.response.body().len()).sum();
        let is_too_much = held > RESPONSE_MEMORY && response.body().len() > SMALL_BYTES;
        let response = if is_too_much { too_much_unread() } else { response };
        self.0.push(Delayed { due: live.now() + *delay, responder, response });
    }

    /// Sends the responses that are due, and drops those whose clients have disconnected.
    pub(super) fn deliver(&mut self, live: &Live) {
        let has_ended = |delayed: &mut Delayed| delayed.due <= live.now() || delayed.responder.is_closed();
        self.0.extract_if(.., has_ended).for_each(|delayed| delayed.responder.respond(delayed.response));
    }

    /// Returns how long the event loop may wait.
    pub(super) fn idle_time(&self, live: &Live) -> Duration {
        self.0.iter().map(|delayed| delayed.due.saturating_sub(live.now())).fold(live.idle_time(), Duration::min)
    }
}

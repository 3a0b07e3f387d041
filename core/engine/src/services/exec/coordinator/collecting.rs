//! Collects output that arrives on the direct stream. The coordinator's agent receives it (`collector.rs`), if it can.
//!
//! The next request follows when the user has seen the output of the last one: it acknowledges that output, and the nodes
//! may send more. One that still waits for output is replaced if more can be acknowledged than it did, since the nodes
//! may be waiting for just that. While the user is slow, a keepalive now and then keeps the inbox open. A lasting error ends the collection, and the agents write everything into the store.

use super::{Coordinator, LISTING_WAIT, Purpose, RETRY_INTERVAL, RequestError, TIMEOUT};
use crate::api::exec::{Inbox, Piece, Progress, Request};
use crate::time::{Duration, Instant};

/// Longest time between two requests. The agent closes the inbox after a multiple of it.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);

/// State of an open inbox.
#[derive(Debug)]
pub(super) struct Collecting {
    /// Time of the latest request.
    requested_at: Instant,
    /// Number of pieces that it acknowledged, of all nodes together.
    acknowledged: u64,
    /// When the first error occurred of those that still last.
    pub(super) failing_since: Option<Instant>,
}

impl Coordinator {
    /// Takes the inbox on the coordinator's agent, if it opened one, and writes the job.
    pub(super) fn handle_inbox(&mut self, now: Instant, inbox: Option<Inbox>) {
        self.collecting = inbox.map(|_| Collecting { requested_at: now, acknowledged: 0, failing_since: None });
        self.write_job(inbox);
    }

    /// Requests more output if the user has seen everything, or sends a keepalive if that is due.
    pub(super) fn continue_collecting(&mut self, now: Instant) {
        let keepalive_due = self.keepalive_at().is_some_and(|at| at <= now);
        let (has_pending, acknowledged) = (self.has_pending_collect(), self.nodes.acknowledged_pieces());
        if let Some(collecting) = &mut self.collecting
            && (keepalive_due || self.undelivered == 0 && (!has_pending || collecting.acknowledged < acknowledged))
        {
            collecting.requested_at = now;
            if self.undelivered == 0 {
                collecting.acknowledged = acknowledged;
            }
            self.request_for(Purpose::Collect);
        }
    }

    /// Returns when the next keepalive is due, while no output is requested.
    pub(super) fn keepalive_at(&self) -> Option<Instant> {
        let waits = self.undelivered > 0 && !self.has_pending_collect();
        self.collecting.as_ref().filter(|_| waits).map(|collecting| collecting.requested_at + KEEPALIVE_INTERVAL)
    }

    fn has_pending_collect(&self) -> bool {
        let collects = |purpose: &Purpose| *purpose == Purpose::Collect;
        self.pending.values().any(collects) || self.retries.iter().any(|(_, purpose)| collects(purpose))
    }

    /// Returns the next request: for more output, or as a keepalive.
    pub(super) fn collect_request(&self) -> Option<Request> {
        let path = self.path.as_ref()?;
        let (prefix, session) = (self.options.prefix.clone(), path.session());
        if self.undelivered == 0 {
            return Some(Request::Collect {
                prefix,
                session,
                progress: self.nodes.progress(),
                wait: Some(LISTING_WAIT),
            });
        }
        // A keepalive requests no output: it claims to know all pieces, and acknowledges none.
        let all = |(name, _)| (name, Progress { taken: 0, have: u32::MAX });
        let progress = self.nodes.progress().into_iter().map(all).collect();
        Some(Request::Collect { prefix, session, progress, wait: Some(Duration::from_nanos(1)) })
    }

    /// Reports the collected output.
    pub(super) fn handle_collected(&mut self, now: Instant, pieces: Vec<Piece>) {
        if let Some(collecting) = &mut self.collecting
            && collecting.failing_since.take().is_some()
        {
            self.restart_silence(now);
        }
        for piece in pieces {
            let events = self.nodes.handle_piece(now, piece);
            self.report(now, events);
        }
    }

    /// Repeats a failed request, or ends the collection if the error lasts.
    pub(super) fn handle_collecting_error(&mut self, now: Instant, error: &RequestError) {
        let Some(collecting) = &mut self.collecting else { return };
        let since = *collecting.failing_since.get_or_insert(now);
        if error.is_transient && now.since(since) < TIMEOUT {
            return self.retries.push((now + RETRY_INTERVAL, Purpose::Collect));
        }
        self.collecting = None;
        self.restart_silence(now);
        // If the inbox still exists, the agents must learn that nobody reads it.
        self.request_for(Purpose::CloseInbox);
    }
}

//! Fetches command output from the job's inbox, a buffer on the coordinator's agent (`collector.rs`). Nodes send their
//! output directly to the inbox, bypassing the raft log.
//!
//! The coordinator requests more output once the user has seen the previous output. Each request also acknowledges the
//! previous output, which lets the nodes send more. Nodes may be blocked on that acknowledgement, so the coordinator
//! replaces a pending request as soon as it can acknowledge more.
//!
//! While the user is behind, periodic keepalives keep the inbox open. After a persistent error, the coordinator stops
//! fetching, and the nodes write their output to the store instead.

use super::{Coordinator, LISTING_WAIT, Purpose, RETRY_INTERVAL, RequestError, TIMEOUT};
use crate::api::exec::{Inbox, Piece, Progress, Request};
use crate::time::{Duration, Instant};

/// The maximum time between two requests. The agent's idle timeout for the inbox is several times as long.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);

/// The state of an open inbox.
#[derive(Debug)]
pub(super) struct Collecting {
    /// The time of the most recent request.
    requested_at: Instant,
    /// The number of chunks acknowledged so far, summed over all nodes.
    acknowledged: u64,
    /// The time at which requests began to fail, or `None` if they are not failing.
    pub(super) failing_since: Option<Instant>,
}

impl Coordinator {
    /// Records the inbox, if the coordinator's agent opened one. Then writes the job to the store.
    pub(super) fn handle_inbox(&mut self, now: Instant, inbox: Option<Inbox>) {
        self.collecting = inbox.map(|_| Collecting { requested_at: now, acknowledged: 0, failing_since: None });
        self.write_job(inbox);
    }

    /// Requests more output if the user has seen all earlier output. Also sends a keepalive when one is due.
    pub(super) fn continue_collecting(&mut self, now: Instant) {
        let keepalive_due = self.keepalive_at().is_some_and(|at| at <= now);
        let has_pending = self.has_pending_collect();
        let acknowledged = self.nodes.acknowledged_chunks();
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

    /// Returns when the next keepalive is due, or `None` if no keepalive is needed.
    pub(super) fn keepalive_at(&self) -> Option<Instant> {
        let waits = self.undelivered > 0 && !self.has_pending_collect();
        self.collecting.as_ref().filter(|_| waits).map(|collecting| collecting.requested_at + KEEPALIVE_INTERVAL)
    }

    fn has_pending_collect(&self) -> bool {
        let collects = |purpose: &Purpose| *purpose == Purpose::Collect;
        self.pending.values().any(collects) || self.retries.iter().any(|(_, purpose)| collects(purpose))
    }

    /// Returns the next request, which either fetches more output or is a keepalive.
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
        // A keepalive must not fetch output, so it claims to have all chunks and acknowledges none.
        let all = |(name, _)| (name, Progress { taken: 0, have: u32::MAX });
        let progress = self.nodes.progress().into_iter().map(all).collect();
        Some(Request::Collect { prefix, session, progress, wait: Some(Duration::from_nanos(1)) })
    }

    /// Reports the collected output.
    pub(super) fn handle_collected(&mut self, now: Instant, pieces: Vec<Piece>) {
        if let Some(collecting) = &mut self.collecting
            && collecting.failing_since.take().is_some()
        {
            self.restart_idle_timer(now);
        }
        for piece in pieces {
            let events = self.nodes.handle_piece(now, piece);
            self.report(now, events);
        }
    }

    /// Retries a failed request, or stops collecting if the error is permanent or persists.
    pub(super) fn handle_collecting_error(&mut self, now: Instant, error: &RequestError) {
        let Some(collecting) = &mut self.collecting else { return };
        let since = *collecting.failing_since.get_or_insert(now);
        if error.is_transient && now.since(since) < TIMEOUT {
            return self.retries.push((now + RETRY_INTERVAL, Purpose::Collect));
        }
        self.collecting = None;
        self.restart_idle_timer(now);
        // If the inbox still exists, close it so that the agents fall back to the store.
        self.request_for(Purpose::CloseInbox);
    }
}

//! The coordinator's cleanup phase, which removes the job's session and keys from the store. The steps are, in order:
//!
//! - Wait for the session to be created, if that request is still pending.
//! - Destroy the session. This deletes the keys that the session has locked, and stops agents from writing more.
//! - Delete any remaining keys. This step is skipped if the job itself was never written to the store, because all keys
//!   are locked until that point.
//! - Close the inbox that collects the job's output.

use super::{Coordinator, CoordinatorEvent, Outcome, Output, Phase, Purpose, RETRY_INTERVAL, RequestError};
use crate::api::Response;
use crate::services::exec::layout::JobPath;
use crate::time::{Duration, Instant};

/// The timeout for the whole cleanup. Any remaining keys are deleted when the session's TTL expires.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of the cleanup.
#[derive(Debug)]
pub(super) struct Cleanup {
    pub(super) deadline: Instant,
    /// The next cleanup request. It is sent once the session ID is known.
    next: Option<Purpose>,
    /// Whether some keys may survive the session and must be deleted explicitly.
    deletes_keys: bool,
    /// The most recent error.
    error: Option<String>,
}

impl Coordinator {
    /// Records the job's outcome and starts the cleanup.
    pub(super) fn start_cleanup(&mut self, now: Instant, outcome: Outcome) {
        if matches!(self.phase, Phase::Cleanup(_) | Phase::Done) {
            return;
        }
        self.outcome = Some(outcome);
        self.retries.clear();
        let creating = |purpose: &Purpose| *purpose == Purpose::CreateSession;
        for (id, _) in self.pending.extract_if(.., |_, purpose| !creating(purpose)) {
            self.outputs.push_back(Output::Cancel(id));
        }
        let next = (self.path.is_some() || !self.pending.is_empty()).then_some(Purpose::DestroySession);
        let deadline = now + CLEANUP_TIMEOUT;
        let deletes_keys = !matches!(self.phase, Phase::Discovering | Phase::Preparing);
        self.phase = Phase::Cleanup(Cleanup { deadline, next, deletes_keys, error: None });
    }

    /// Starts the next cleanup step if no request is pending, or gives up at the deadline.
    pub(super) fn continue_cleanup(&mut self, now: Instant) {
        let Phase::Cleanup(cleanup) = &mut self.phase else { return };
        if now >= cleanup.deadline {
            let why = cleanup.error.take().unwrap_or_else(|| "no answer".to_owned());
            for id in std::mem::take(&mut self.pending).into_keys() {
                self.outputs.push_back(Output::Cancel(id));
            }
            self.retries.clear();
            self.notify(CoordinatorEvent::LeftBehind(why));
            self.phase = Phase::Done;
            return;
        }
        if !self.pending.is_empty() || !self.retries.is_empty() {
            return;
        }
        match cleanup.next.take() {
            Some(purpose) if self.path.is_some() => self.request_for(purpose),
            _ => self.phase = Phase::Done,
        }
    }

    /// Handles a response during the cleanup. Returns `false` if no cleanup is in progress.
    pub(super) fn handle_cleanup_response(&mut self, purpose: &Purpose, response: &Response) -> bool {
        let Phase::Cleanup(cleanup) = &mut self.phase else { return false };
        match (purpose, response) {
            (Purpose::CreateSession, Response::SessionCreated(id)) => {
                self.path = Some(JobPath::new(&self.options.prefix, *id));
            }
            (Purpose::DestroySession, _) if cleanup.deletes_keys => cleanup.next = Some(Purpose::DeleteKeys),
            (Purpose::DestroySession | Purpose::DeleteKeys, _) => {
                cleanup.next = self.collecting.take().map(|_| Purpose::CloseInbox);
            }
            _ => {}
        }
        true
    }

    /// Handles an error during the cleanup. Returns `false` if no cleanup is in progress.
    pub(super) fn handle_cleanup_error(&mut self, now: Instant, purpose: &Purpose, error: &RequestError) -> bool {
        let Phase::Cleanup(cleanup) = &mut self.phase else { return false };
        match purpose {
            // No retry is needed. If the session was created despite the error, its TTL removes it. An idle inbox
            // closes by itself.
            Purpose::CreateSession | Purpose::CloseInbox => {}
            _ if error.is_transient => {
                cleanup.error = Some(error.text.clone());
                self.retries.push((now + RETRY_INTERVAL, purpose.clone()));
            }
            Purpose::DestroySession => {
                cleanup.next = Some(Purpose::DeleteKeys);
                self.outputs.push_back(Output::Event(CoordinatorEvent::LeftBehind(error.text.clone())));
            }
            _ => self.outputs.push_back(Output::Event(CoordinatorEvent::LeftBehind(error.text.clone()))),
        }
        true
    }
}

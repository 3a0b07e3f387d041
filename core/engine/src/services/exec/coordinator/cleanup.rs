//! Cleanup: removes everything of the job from the store.
//!
//! The coordinator first destroys the session. Its keys go with it, and no agent can write any more. Then it deletes
//! what is left, if the job was ever written: before that, every key is locked. If the session is just being created,
//! the coordinator waits for it and destroys it. At last it closes the inbox.

use super::{Coordinator, CoordinatorEvent, Outcome, Output, Phase, Purpose, RETRY_INTERVAL, RequestError};
use crate::api::Response;
use crate::services::exec::layout::JobPath;
use crate::time::{Duration, Instant};

/// Limit for the whole cleanup. What is left then goes when the session's TTL expires.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Progress of the cleanup.
#[derive(Debug)]
pub(super) struct Cleanup {
    pub(super) deadline: Instant,
    /// The next step, once the session is known.
    next: Option<Purpose>,
    /// Whether there may be keys that do not go with the session.
    deletes_keys: bool,
    /// The latest error.
    error: Option<String>,
}

impl Coordinator {
    /// Begins the cleanup.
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

    /// Takes the next step if no request is open.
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

    /// Takes a response during the cleanup. Returns `false` if there is no cleanup.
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

    /// Takes an error during the cleanup. Returns `false` if there is no cleanup.
    pub(super) fn handle_cleanup_error(&mut self, now: Instant, purpose: &Purpose, error: &RequestError) -> bool {
        let Phase::Cleanup(cleanup) = &mut self.phase else { return false };
        match purpose {
            // Nobody knows whether the session was created after all; its TTL removes it. An inbox without requests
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

//! Writes an audit record for each HTTP request. [`lictor_api::audit`] builds the record. This module supplies the
//! attribution of each call, performs the token lookups, and passes the finished record to the host process.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use lictor_api::Head;
use lictor_api::audit::{Accessors, Entry, REFUSED};
use lictor_core::api::{Completion, Error, Request, Submission};
use lictor_core::time::Instant;
use lictor_core::view::View;
use tokio::time::timeout;
use warp::http::StatusCode;

use crate::backend::{Backend, PendingReply};
use crate::client::Client;
use crate::response::{HttpResponse, Reason, Refusal};

/// The host process's audit log. None of these methods may block.
pub trait AuditSink: Send + Sync {
    /// Returns the agent's latest view, which provides the node name and the agent's tokens.
    fn view(&self) -> Arc<View>;

    /// Returns the current time on a monotonic clock.
    fn now(&self) -> Instant;

    /// Returns whether reads are recorded.
    fn records_reads(&self) -> bool;

    /// Returns whether writes must currently be refused because they cannot be recorded.
    fn refuses_writes(&self) -> bool;

    /// Queues a line to be written to the audit log.
    fn append(&self, line: String);
}

tokio::task_local! {
    /// The audit record of the request that the current task is handling.
    static CURRENT: Arc<Pending>;
}

/// The audit state shared by all requests.
pub(crate) struct Auditor {
    sink: Arc<dyn AuditSink>,
    call: Backend,
    accessors: Mutex<Accessors>,
}

/// An audit record in progress. The record is written on drop, so a request is recorded even if its client disconnects.
struct Pending {
    auditor: Arc<Auditor>,
    source: String,
    /// The request's audit record. It is `None` if the request submits a web UI form, because each resulting call is
    /// then audited separately.
    entry: Mutex<Option<Entry>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Auditor {
    pub(crate) fn new(sink: Arc<dyn AuditSink>, call: &Backend) -> Arc<Self> {
        Arc::new(Self { sink, call: call.clone(), accessors: Mutex::default() })
    }

    fn begin(self: &Arc<Self>, source: String, entry: Entry) -> Pending {
        Pending { auditor: Arc::clone(self), source, entry: Mutex::new(Some(entry)) }
    }

    /// Runs the request handler `handling`, and records the request and its outcome.
    pub(crate) async fn record(
        self: &Arc<Self>,
        head: &Head,
        client: &Client,
        handling: impl Future<Output = Result<HttpResponse, HttpResponse>>,
    ) -> Result<HttpResponse, HttpResponse> {
        let entry = Entry::of_request(SystemTime::now(), client.to_string(), &self.sink.view().config().acl, head);
        let pending = Arc::new(self.begin(client.to_string(), entry));
        let result = CURRENT.scope(Arc::clone(&pending), handling).await;
        let (Ok(response) | Err(response)) = &result;
        let reason = response.extensions().get::<Reason>().map(|reason| &reason.0);
        pending.update(|entry| entry.note_response(response.status(), reason));
        pending.find_accessors().await;
        result
    }

    /// Makes a call for the request that the current task is handling, if any.
    fn call_for_request(&self, submission: Submission) -> PendingReply {
        match CURRENT.try_with(Arc::clone) {
            Ok(pending) => pending.call(submission),
            Err(_) => self.call.submit(submission),
        }
    }

    /// Returns the backend for the requests that the HTTP server handles itself, with several calls.
    pub(crate) fn task_backend(self: &Arc<Self>) -> Backend {
        let auditor = Arc::clone(self);
        Backend::new(move |submission| {
            // A change stream may report the failure of its first call as an event, with status 200.
            let is_stream = matches!(submission.call.request.unwrapped(), Request::Changes(_));
            let answer = auditor.call_for_request(submission);
            Box::pin(async move {
                let completion = answer.await;
                if is_stream && completion.reply.is_err() {
                    note(|entry| entry.note_reply(&completion.reply));
                }
                completion
            })
        })
    }

    /// Returns the backend for API requests. This backend adds each reply to the request's audit record.
    pub(crate) fn api_backend(self: &Arc<Self>) -> Backend {
        let auditor = Arc::clone(self);
        Backend::new(move |submission| {
            let answer = auditor.call_for_request(submission);
            Box::pin(async move {
                let completion = answer.await;
                note(|entry| entry.note_reply(&completion.reply));
                completion
            })
        })
    }

    /// Returns the backend for the web UI. This backend creates a separate audit record for each write.
    pub(crate) fn ui_backend(self: &Arc<Self>) -> Backend {
        let auditor = Arc::clone(self);
        Backend::new(move |submission| match submission.call.request.is_read() {
            true => auditor.call_for_request(submission),
            false => Box::pin(Arc::clone(&auditor).write_for_ui(submission)),
        })
    }

    async fn write_for_ui(self: Arc<Self>, submission: Submission) -> Completion {
        let source = CURRENT.try_with(|form| {
            *lock(&form.entry) = None;
            form.source.clone()
        });
        let source = source.unwrap_or_default();
        let entry =
            Entry::of_ui_call(SystemTime::now(), source.clone(), &self.sink.view().config().acl, &submission.call);
        let pending = Arc::new(self.begin(source, entry));
        let completion = if pending.admit().await {
            pending.call(submission).await
        } else {
            Err(Error::Invalid(REFUSED.to_owned())).into()
        };
        pending.update(|entry| entry.note_reply(&completion.reply));
        pending.find_accessors().await;
        completion
    }
}

impl Pending {
    fn update<T>(&self, update: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        lock(&self.entry).as_mut().map(update)
    }

    fn is_recorded(&self) -> bool {
        self.update(|entry| entry.is_write() || self.auditor.sink.records_reads()) == Some(true)
    }

    /// Makes a call, and adds its attribution to the record.
    fn call(self: &Arc<Self>, submission: Submission) -> PendingReply {
        let is_needed =
            self.is_recorded() && self.update(|entry| entry.needs_attribution(&submission.call)) == Some(true);
        if !is_needed {
            return self.auditor.call.submit(submission);
        }

        let answer = self.auditor.call.submit(Submission { is_audited: true, ..submission });
        // A call that outlives the response, such as the watch on a stream's token, must not delay the record.
        let pending = Arc::downgrade(self);
        Box::pin(async move {
            let completion = answer.await;
            if let Some(attribution) = completion.attribution
                && let Some(pending) = pending.upgrade()
            {
                pending.update(|entry| entry.note_attribution(attribution));
            }
            completion
        })
    }

    async fn find_accessors(&self) {
        let Auditor { sink, call: backend, accessors, .. } = &*self.auditor;
        if !self.is_recorded() {
            return;
        }
        while let Some(lookup) = self.update(|entry| entry.poll_lookup(&lock(accessors), sink.now())).flatten() {
            let limit = self.update(|entry| entry.lookup_timeout()).unwrap_or_default();
            let reply = timeout(limit, backend.call(lookup)).await.ok();
            self.update(|entry| entry.handle_lookup(&mut lock(accessors), sink.now(), reply.as_ref()));
        }
    }

    /// Looks up the caller's identity, and returns whether the request may proceed.
    async fn admit(&self) -> bool {
        self.find_accessors().await;
        self.update(|entry| entry.may_be_refused()) != Some(true) || !self.auditor.sink.refuses_writes()
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if self.is_recorded() {
            let sink = &self.auditor.sink;
            self.update(|entry| sink.append(entry.line(&sink.view().config().name)));
        }
    }
}

/// Updates the audit record of the current request. Does nothing if the audit log is disabled.
pub(crate) fn note(update: impl FnOnce(&mut Entry)) {
    let _ = CURRENT.try_with(|pending| pending.update(update));
}

/// Looks up the caller's identity before the current request runs. Returns a 503 response if the request must be
/// refused because it cannot be recorded.
pub(crate) async fn admit() -> Result<(), HttpResponse> {
    let Ok(pending) = CURRENT.try_with(Arc::clone) else { return Ok(()) };
    if pending.admit().await {
        Ok(())
    } else {
        Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, REFUSED).into_response())
    }
}

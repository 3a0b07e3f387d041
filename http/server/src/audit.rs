//! Drives [`lictor_api::audit`] for each request: makes its lookups, and hands its record to the process.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use lictor_api::Head;
use lictor_api::audit::{self, Accessors, Entry, REFUSED};
use lictor_core::api::{Call, Error, Reply};
use lictor_core::time::Instant;
use lictor_core::view::View;
use tokio::time::timeout;
use warp::http::StatusCode;

use crate::backend::Backend;
use crate::client::Client;
use crate::response::{HttpResponse, Reason, Refusal};

/// The audit log of the host process. No method may block.
pub trait AuditSink: Send + Sync {
    /// Returns the agent's latest view, for its name and its tokens.
    fn view(&self) -> Arc<View>;

    /// Returns the time of a monotonic clock.
    fn now(&self) -> Instant;

    /// Returns whether reads are recorded.
    fn records_reads(&self) -> bool;

    /// Returns whether writes must be refused at the moment, because they cannot be recorded.
    fn refuses_writes(&self) -> bool;

    /// Queues a line for the log.
    fn append(&self, line: String);
}

tokio::task_local! {
    /// The record of the request that this task handles.
    static CURRENT: Arc<Pending>;
}

/// The audit log as all requests share it.
pub(crate) struct Auditor {
    sink: Arc<dyn AuditSink>,
    call: Backend,
    accessors: Mutex<Accessors>,
}

/// A record that is written when it is dropped, so a request is also recorded if its client disconnects.
struct Pending {
    auditor: Arc<Auditor>,
    source: String,
    /// `None` once the calls of a UI form have records of their own.
    entry: Mutex<Option<Entry>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Auditor {
    pub(crate) fn new(sink: Arc<dyn AuditSink>, call: &Backend) -> Arc<Self> {
        Arc::new(Self { sink, call: Arc::clone(call), accessors: Mutex::default() })
    }

    fn begin(self: &Arc<Self>, source: String, entry: Entry) -> Pending {
        Pending { auditor: Arc::clone(self), source, entry: Mutex::new(Some(entry)) }
    }

    /// Records the request that `handling` answers.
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

    /// Returns the backend for API requests, which adds each reply to the record of its request.
    pub(crate) fn api_backend(&self) -> Backend {
        let call = Arc::clone(&self.call);
        Arc::new(move |next| {
            let reply = call(next);
            Box::pin(async move {
                let reply = reply.await;
                note(|entry| entry.note_reply(&reply));
                reply
            })
        })
    }

    /// Returns the backend for the web UI, which gives each write a record of its own.
    pub(crate) fn ui_backend(self: &Arc<Self>) -> Backend {
        let auditor = Arc::clone(self);
        Arc::new(move |call: Call| match audit::is_write(&call.request) {
            true => Box::pin(Arc::clone(&auditor).write_for_ui(call)),
            false => (auditor.call)(call),
        })
    }

    async fn write_for_ui(self: Arc<Self>, call: Call) -> Reply {
        let source = CURRENT.try_with(|form| {
            *lock(&form.entry) = None;
            form.source.clone()
        });
        let source = source.unwrap_or_default();
        let entry = Entry::of_ui_call(SystemTime::now(), source.clone(), &self.sink.view().config().acl, &call);
        let pending = self.begin(source, entry);
        let reply =
            if pending.admit().await { (self.call)(call).await } else { Err(Error::Invalid(REFUSED.to_owned())) };
        pending.update(|entry| entry.note_reply(&reply));
        pending.find_accessors().await;
        reply
    }
}

impl Pending {
    fn update<T>(&self, update: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        lock(&self.entry).as_mut().map(update)
    }

    fn is_recorded(&self) -> bool {
        self.update(|entry| entry.is_write() || self.auditor.sink.records_reads()) == Some(true)
    }

    async fn find_accessors(&self) {
        let Auditor { sink, call, accessors } = &*self.auditor;
        if !self.is_recorded() {
            return;
        }
        while let Some(lookup) = self.update(|entry| entry.poll_lookup(&lock(accessors), sink.now())).flatten() {
            let limit = self.update(|entry| entry.lookup_timeout()).unwrap_or_default();
            let reply = timeout(limit, call(lookup)).await.ok();
            self.update(|entry| entry.handle_lookup(&mut lock(accessors), sink.now(), reply.as_ref()));
        }
    }

    /// Identifies the caller. Returns whether the request may run.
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

/// Updates the record of the current request. Does nothing without an audit log.
pub(crate) fn note(update: impl FnOnce(&mut Entry)) {
    let _ = CURRENT.try_with(|pending| pending.update(update));
}

/// Identifies the caller of the current request before the request runs. Fails if the request must be refused.
pub(crate) async fn admit() -> Result<(), HttpResponse> {
    let Ok(pending) = CURRENT.try_with(Arc::clone) else { return Ok(()) };
    if pending.admit().await {
        Ok(())
    } else {
        Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, REFUSED).into_response())
    }
}

//! Writes an audit record for each HTTP request. [`lictor_api::audit`] builds the record. This module supplies the
//! attribution of each call, performs the token lookups, and passes the finished record to the host process.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use lictor_api::Head;
use lictor_api::audit::{self, Accessors, Entry, REFUSED};
use lictor_core::api::audit::Attribution;
use lictor_core::api::{Call, Error, Extensions, Reply, Request};
use lictor_core::time::Instant;
use lictor_core::view::View;
use tokio::time::timeout;
use warp::http::StatusCode;

use crate::backend::{Backend, PendingReply};
use crate::client::Client;
use crate::response::{HttpResponse, Reason, Refusal};

/// A function that calls the agent, and returns the reply together with the call's attribution.
pub type AuditedBackend = Box<dyn Fn(Call) -> BoxFuture<'static, (Reply, Attribution)> + Send + Sync>;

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

    /// Returns the function that makes the calls of recorded requests, in place of the server's usual function. A server
    /// from [`start_with`](crate::Server::start_with) does not need it. Other servers without it find the accessor for a
    /// record with a separate lookup.
    fn backend(&self) -> Option<AuditedBackend> {
        None
    }
}

tokio::task_local! {
    /// The audit record of the request that the current task is handling.
    static CURRENT: Arc<Pending>;
}

/// The audit state shared by all requests.
pub(crate) struct Auditor {
    sink: Arc<dyn AuditSink>,
    call: Backend,
    /// The function that returns attributions, if the server has one.
    audited: Backend,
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
        let audited = match sink.backend() {
            Some(audited) => Backend::new(move |next, _| {
                let extend = |(reply, attribution)| (reply, Extensions::default().with_attribution(attribution));
                Box::pin(audited(next).map(extend))
            }),
            None => call.clone(),
        };
        Arc::new(Self { audited, sink, call: call.clone(), accessors: Mutex::default() })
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
    fn call_for_request(&self, call: Call, extensions: Extensions) -> PendingReply {
        match CURRENT.try_with(Arc::clone) {
            Ok(pending) => pending.call(call, extensions),
            Err(_) => self.call.call_with(call, extensions),
        }
    }

    /// Returns the backend for the requests that the HTTP server handles itself, with several calls.
    pub(crate) fn task_backend(self: &Arc<Self>) -> Backend {
        let auditor = Arc::clone(self);
        Backend::new(move |next, extensions| {
            // A change stream may report the failure of its first call as an event, with status 200.
            let is_stream = matches!(next.request.unwrapped(), Request::Changes(_));
            let answer = auditor.call_for_request(next, extensions);
            Box::pin(async move {
                let (reply, extensions) = answer.await;
                if is_stream && reply.is_err() {
                    note(|entry| entry.note_reply(&reply));
                }
                (reply, extensions)
            })
        })
    }

    /// Returns the backend for API requests. This backend adds each reply to the request's audit record.
    pub(crate) fn api_backend(self: &Arc<Self>) -> Backend {
        let auditor = Arc::clone(self);
        Backend::new(move |next, extensions| {
            let answer = auditor.call_for_request(next, extensions);
            Box::pin(async move {
                let (reply, extensions) = answer.await;
                note(|entry| entry.note_reply(&reply));
                (reply, extensions)
            })
        })
    }

    /// Returns the backend for the web UI. This backend creates a separate audit record for each write.
    pub(crate) fn ui_backend(self: &Arc<Self>) -> Backend {
        let auditor = Arc::clone(self);
        Backend::new(move |call, extensions| match audit::is_write(&call.request) {
            true => Box::pin(Arc::clone(&auditor).write_for_ui(call, extensions)),
            false => auditor.call_for_request(call, extensions),
        })
    }

    async fn write_for_ui(self: Arc<Self>, call: Call, extensions: Extensions) -> (Reply, Extensions) {
        let source = CURRENT.try_with(|form| {
            *lock(&form.entry) = None;
            form.source.clone()
        });
        let source = source.unwrap_or_default();
        let entry = Entry::of_ui_call(SystemTime::now(), source.clone(), &self.sink.view().config().acl, &call);
        let pending = Arc::new(self.begin(source, entry));
        let (reply, extensions) = if pending.admit().await {
            pending.call(call, extensions).await
        } else {
            (Err(Error::Invalid(REFUSED.to_owned())), Extensions::default())
        };
        pending.update(|entry| entry.note_reply(&reply));
        pending.find_accessors().await;
        (reply, extensions)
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
    fn call(self: &Arc<Self>, call: Call, extensions: Extensions) -> PendingReply {
        let is_needed = self.is_recorded() && self.update(|entry| entry.needs_attribution(&call)) == Some(true);
        if !is_needed {
            return self.auditor.call.call_with(call, extensions);
        }

        let answer = self.auditor.audited.call_with(call, extensions.audited());
        // A call that outlives the response, such as the watch on a stream's token, must not delay the record.
        let pending = Arc::downgrade(self);
        Box::pin(async move {
            let (reply, extensions) = answer.await;
            if let Some(attribution) = extensions.attribution()
                && let Some(pending) = pending.upgrade()
            {
                pending.update(|entry| entry.note_attribution(attribution));
            }
            (reply, extensions)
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

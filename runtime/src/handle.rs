//! The interface through which front ends, such as the HTTP server, reach the agent. It is an async function that takes
//! a call and returns the reply.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::task::{Context, Poll, ready};
use std::thread::available_parallelism;

use arc_swap::ArcSwap;
use lictor_core::agent::View;
use lictor_core::api::{Completion, Error, Reply, Request, Submission, kv};
use lictor_core::id::CallId;
use lictor_core::io::{Input, Notice};
use lictor_core::status::{Condition, Inspection};
use lictor_core::time::Instant;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::spawn_blocking;

use crate::backlog::Backlog;
use crate::clock::Clock;
use crate::event::{Event, Inline, Keyrings};
use crate::read_samples::ReadSamples;
use crate::statistics::Statistics;

/// The state that the agent's thread shares with its callers.
#[derive(Debug)]
pub(crate) struct Shared {
    /// The agent's clock, for checking whether a view's lease is still valid.
    pub(crate) clock: Clock,
    /// The most recently published view.
    pub(crate) view: ArcSwap<View>,
    /// Whether the agent is stopping and therefore rejects all calls.
    pub(crate) closed: AtomicBool,
    /// The notice that explains why the agent stopped itself, if it has done so.
    pub(crate) ended: watch::Sender<Option<Notice>>,
    /// The permits that limit the number of concurrent expensive reads. The limit leaves one CPU free for the agent's
    /// thread.
    long_reads: Arc<Semaphore>,
    next_call: AtomicU64,
    pub(crate) samples: ReadSamples,
    pub(crate) backlog: Backlog,
}

impl Shared {
    pub(crate) fn new(clock: Clock, view: Arc<View>) -> Self {
        let (closed, ended, next_call) = (AtomicBool::new(false), watch::Sender::new(None), AtomicU64::new(1));
        let processors = available_parallelism().map_or(1, usize::from);
        let long_reads = Arc::new(Semaphore::new(processors.saturating_sub(1).max(1)));
        Self {
            clock,
            view: ArcSwap::new(view),
            closed,
            ended,
            long_reads,
            next_call,
            samples: ReadSamples::default(),
            backlog: Backlog::default(),
        }
    }

    /// Answers a call from a view if possible, and counts it.
    #[inline]
    fn answer(&self, view: &View, now: Instant, Submission { call, is_audited }: &Submission) -> Option<Completion> {
        let reply = view.answer(now, call)?;
        self.samples.note(now, call, &reply);

        let attribution = is_audited.then(|| view.attribution(call));
        Some(Completion { attribution, ..reply.into() })
    }
}

/// Returns the answer of an agent that has stopped.
fn shutting_down() -> Completion {
    Err(Error::ShuttingDown).into()
}

/// A handle for calling a running agent from any thread. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Handle {
    shared: Arc<Shared>,
    events: Sender<Event>,
    inline: Arc<dyn Inline>,
}

impl Handle {
    pub(crate) fn new(shared: Arc<Shared>, events: Sender<Event>, inline: Arc<dyn Inline>) -> Self {
        Self { shared, events, inline }
    }

    /// Calls the agent and waits for the reply.
    ///
    /// If possible, the call is answered from the published view. That happens on the current thread, or on a blocking
    /// thread if the read is expensive. All other calls go to the agent's thread. Dropping the future cancels a blocked
    /// query, but a write may still be applied. A stopped agent answers with [`Error::ShuttingDown`].
    pub fn call(&self, call: impl Into<Submission>) -> impl Future<Output = Completion> {
        // Converting first keeps a second copy of the call out of the future.
        self.serve(call.into())
    }

    async fn serve(&self, submission: Submission) -> Completion {
        if self.shared.closed.load(Ordering::Acquire) {
            return shutting_down();
        }

        // Release the view before waiting for the agent. Otherwise the call would keep an old store in memory.
        let takes_long = {
            // Read the clock after loading the view, because the lease must be valid at some moment after the call
            // arrived.
            let view = self.shared.view.load();
            let takes_long = view.takes_long(&submission.call.request);
            if !takes_long && let Some(answer) = self.shared.answer(&view, self.shared.clock.now(), &submission) {
                return answer;
            }
            takes_long
        };

        if takes_long {
            // Boxing keeps the future of other calls small.
            return Box::pin(self.call_long(submission)).await;
        }
        self.submit(submission).await
    }

    /// Passes a call to the agent, and returns the future of its reply.
    #[inline]
    fn submit(&self, submission: Submission) -> OpenCall<'_> {
        let id = CallId(self.shared.next_call.fetch_add(1, Ordering::Relaxed));
        let (caller, reply) = oneshot::channel();
        // Proposing a write of one key takes little time, so it may run on this thread.
        let is_short = matches!(submission.call.request, Request::Kv(kv::Request::Put { .. }));
        let event = Event::Call { id, submission, caller };

        let queued = if is_short { self.inline.try_call(event) } else { Some(event) };
        if let Some(event) = queued {
            // If the agent has stopped, this drops `caller`, which ends the future.
            let _ = self.events.send(event);
        }
        OpenCall { handle: self, id, reply, open: true }
    }

    /// Answers an expensive read from the published view, using a blocking thread. If that is not possible, passes the
    /// call to the agent.
    async fn call_long(&self, submission: Submission) -> Completion {
        let permit = Arc::clone(&self.shared.long_reads).acquire_owned().await;
        let view = self.shared.view.load_full();
        let now = self.shared.clock.now();
        let shared = Arc::clone(&self.shared);
        let reading = spawn_blocking(move || {
            // Hold the permit here, because the read continues even if the client stops waiting.
            let _permit = permit;
            let answer = shared.answer(&view, now, &submission);
            (answer, submission)
        });

        match reading.await {
            Ok((Some(answer), ..)) => answer,
            Ok((None, submission)) => self.submit(submission).await,
            Err(_) => shutting_down(),
        }
    }

    /// Returns the most recently published view.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        self.shared.view.load_full()
    }

    pub(crate) fn samples(&self) -> &ReadSamples {
        &self.shared.samples
    }

    /// Requests statistics from the agent's thread. Returns `None` if the thread has stopped.
    pub async fn statistics(&self) -> Option<Statistics> {
        let (asker, answer) = oneshot::channel();
        self.events.send(Event::Statistics(asker)).ok()?;
        answer.await.ok()
    }

    /// Requests the current gossip keys from the agent's thread. Returns `None` if the thread has stopped.
    pub(crate) async fn keyrings(&self) -> Option<Keyrings> {
        let (asker, answer) = oneshot::channel();
        self.events.send(Event::Keyrings(asker)).ok()?;
        answer.await.ok()
    }

    /// Reports the status of scheduled backups to the agent, which gossips the status. A stopped agent ignores the
    /// report.
    pub fn report_backups(&self, report: lictor_core::backup::Report) {
        let _ = self.events.send(Event::Input(Input::Backups(report)));
    }

    /// Reports an inspection to the agent. Returns the agent's conditions, or `None` if the agent has stopped.
    pub async fn report_inspection(&self, inspection: Inspection) -> Option<Vec<Condition>> {
        let (inspector, conditions) = oneshot::channel();
        self.events.send(Event::Inspection(Box::new(inspection), inspector)).ok()?;
        conditions.await.ok()
    }

    /// Sets the server's memory limit and its configured quota for stored data.
    pub fn set_quota(&self, settings: lictor_core::api::storage::Settings) {
        // The agent may have stopped.
        let _ = self.events.send(Event::Input(Input::Quota(settings)));
    }

    /// Replaces the settings for all checks.
    pub fn set_check_settings(&self, settings: lictor_core::check_run::CheckSettings) {
        // The agent may have stopped.
        let _ = self.events.send(Event::Input(Input::CheckSettings(settings)));
    }

    /// Replaces an enrolled agent's tokens, and its keyrings if `update` has any.
    pub(crate) fn set_credentials(&self, update: lictor_core::io::Update) {
        // The agent may have stopped.
        let _ = self.events.send(Event::Input(Input::Credentials(Box::new(update))));
    }

    /// Returns the agent's clock.
    #[must_use]
    pub fn clock(&self) -> Clock {
        self.shared.clock
    }
}

/// A guard for a pending call. Dropping the guard before the reply arrives cancels the call.
struct OpenCall<'a> {
    handle: &'a Handle,
    id: CallId,
    reply: oneshot::Receiver<Completion>,
    open: bool,
}

impl OpenCall<'_> {
    #[inline]
    fn note_taken(&self, reply: &Reply) {
        if self.handle.shared.backlog.remove(reply) {
            // The agent may have stopped.
            let _ = self.handle.events.send(Event::Wake);
        }
    }
}

impl Future for OpenCall<'_> {
    type Output = Completion;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let reply = ready!(Pin::new(&mut self.reply).poll(cx));
        self.open = false;
        let answer = reply.unwrap_or_else(|_| shutting_down());
        self.note_taken(&answer.reply);
        Poll::Ready(answer)
    }
}

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        if self.open {
            self.reply.close();
            if let Ok(completion) = self.reply.try_recv() {
                self.note_taken(&completion.reply);
            }
            // A stopped agent has already discarded the call.
            let _ = self.handle.events.send(Event::Input(Input::Hangup { id: self.id }));
        }
    }
}

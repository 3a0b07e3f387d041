//! The interface for front ends: one async function from call to reply.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::thread::available_parallelism;

use arc_swap::ArcSwap;
use lictor_core::agent::View;
use lictor_core::api::{Call, Error, Reply};
use lictor_core::id::CallId;
use lictor_core::io::{Input, Notice};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::spawn_blocking;

use crate::clock::Clock;
use crate::event::Event;
use crate::statistics::Statistics;

/// State that the agent's thread shares with its callers.
#[derive(Debug)]
pub(crate) struct Shared {
    /// Clock of the agent, which decides whether the lease of a view still holds.
    pub(crate) clock: Clock,
    /// View that the agent published last.
    pub(crate) view: ArcSwap<View>,
    /// Whether the agent is stopping. No call is accepted then.
    pub(crate) closed: AtomicBool,
    /// Notice with which the agent has ended of its own accord.
    pub(crate) ended: watch::Sender<Option<Notice>>,
    /// One permit for each long read that may be answered at the same time. One processor is left to the agent's thread.
    long_reads: Arc<Semaphore>,
    next_call: AtomicU64,
}

impl Shared {
    pub(crate) fn new(clock: Clock, view: Arc<View>) -> Self {
        let (closed, ended, next_call) = (AtomicBool::new(false), watch::Sender::new(None), AtomicU64::new(1));
        let processors = available_parallelism().map_or(1, usize::from);
        let long_reads = Arc::new(Semaphore::new(processors.saturating_sub(1).max(1)));
        Self { clock, view: ArcSwap::new(view), closed, ended, long_reads, next_call }
    }
}

/// Client of a running agent, usable from any thread. Clones are cheap.
#[derive(Clone, Debug)]
pub struct Handle {
    shared: Arc<Shared>,
    events: Sender<Event>,
}

impl Handle {
    pub(crate) fn new(shared: Arc<Shared>, events: Sender<Event>) -> Self {
        Self { shared, events }
    }

    /// Calls the agent and waits for the reply. The published view answers on this thread if it can, or on one for long
    /// tasks if there is much to go through; other calls go to the agent's thread. Dropping the future hangs up: a blocked
    /// query is forgotten, but a write may still happen. A stopped agent answers with [`Error::ShuttingDown`].
    pub async fn call(&self, call: Call) -> Reply {
        if self.shared.closed.load(Ordering::Acquire) {
            return Err(Error::ShuttingDown);
        }
        let call = match self.answer_from_view(call).await {
            Ok(reply) => return reply,
            Err(call) => call,
        };
        let id = CallId(self.shared.next_call.fetch_add(1, Ordering::Relaxed));
        let (caller, answer) = oneshot::channel();
        if self.events.send(Event::Call { id, call, caller }).is_err() {
            return Err(Error::ShuttingDown);
        }
        let mut open_call = OpenCall { events: &self.events, id, open: true };
        let reply = answer.await;
        open_call.open = false;
        reply.unwrap_or(Err(Error::ShuttingDown))
    }

    /// Answers a call from the published view, or gives it back. The view is let go with that: whoever waits for the agent would keep
    /// an old state of the store in memory.
    async fn answer_from_view(&self, call: Call) -> Result<Reply, Call> {
        // The clock is read after the view is loaded: the lease must hold at a moment after the call came in.
        let view = self.shared.view.load();
        let now = self.shared.clock.now();
        if !view.takes_long(&call.request) {
            return view.answer(now, &call).ok_or(call);
        }
        drop(view);
        let permit = Arc::clone(&self.shared.long_reads).acquire_owned().await;
        let view = self.shared.view.load_full();
        let now = self.shared.clock.now();
        let reading = spawn_blocking(move || {
            // The read goes on if the client does not wait for it.
            let _permit = permit;
            (view.answer(now, &call), call)
        });
        match reading.await {
            Ok((reply, call)) => reply.ok_or(call),
            // The runtime is shutting down.
            Err(_) => Ok(Err(Error::ShuttingDown)),
        }
    }

    /// Returns the view that the agent published last.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        self.shared.view.load_full()
    }

    /// Asks the agent's thread for its statistics. Returns `None` if it has stopped.
    pub async fn statistics(&self) -> Option<Statistics> {
        let (asker, answer) = oneshot::channel();
        self.events.send(Event::Statistics(asker)).ok()?;
        answer.await.ok()
    }

    /// Has the agent publish the state of its scheduled snapshots. A stopped agent ignores it.
    pub fn report_backups(&self, report: lictor_core::backup::Report) {
        let _ = self.events.send(Event::Input(Input::Backups(report)));
    }

    /// Returns the agent's clock.
    #[must_use]
    pub fn clock(&self) -> Clock {
        self.shared.clock
    }
}

/// Open call. Hangs up if it is dropped while open.
struct OpenCall<'a> {
    events: &'a Sender<Event>,
    id: CallId,
    open: bool,
}

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        if self.open {
            // A stopped agent has already forgotten the call.
            let _ = self.events.send(Event::Input(Input::Hangup { id: self.id }));
        }
    }
}

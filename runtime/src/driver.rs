//! The owner of the agent: one thread that feeds all pending inputs, carries out the outputs, and sleeps until the next
//! event or the agent's next timeout. It makes no decisions.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};

use lictor_core::agent::{Agent, View};
use lictor_core::api::{Error, Reply};
use lictor_core::exec::child;
use lictor_core::gossip::Transmit;
use lictor_core::id::{CallId, WriteSeq};
use lictor_core::io::{Input, Output};
use lictor_core::store::Store;
use lictor_core::time::{Duration, Instant};
use tokio::sync::oneshot;

use crate::clock;
use crate::disk::{DiskLink, Task};
use crate::event::Event;
use crate::handle::Shared;
use crate::io::Io;
use crate::notices::NoticeLog;
use crate::statistics::Observer;

/// Most inputs in one batch, so that the first of many callers does not wait for the last.
const BATCH: usize = 1024;

/// How long a stopping agent waits for writes that the disk already has.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a stopping agent waits for what others do: the leader answers writes, and commands end.
const FINISH_TIMEOUT: Duration = Duration::from_millis(500);

/// How often the agent is told the time of day, which may be set while it runs.
const TIME_OF_DAY_EVERY: Duration = Duration::from_secs(5);

/// State that the agent's thread owns.
pub(crate) struct Driver {
    agent: Agent,
    events: Receiver<Event>,
    shared: Arc<Shared>,
    disk: DiskLink,
    io: Io,
    callers: HashMap<CallId, oneshot::Sender<Reply>>,
    /// The replies of this batch. They leave last: each wakes a thread, which may take this one's processor.
    replies: Vec<(oneshot::Sender<Reply>, Reply)>,
    /// Views that were replaced. Nobody should wait while they are freed.
    old_views: Vec<Arc<View>>,
    notices: NoticeLog,
    observer: Observer,
    /// The last write that was submitted to the disk, and the last one that is known to be durable.
    written: WriteSeq,
    durable: WriteSeq,
    stopping: Option<Stopping>,
}

/// State of an agent that is stopping: it waits for these writes, and for what is unfinished, each until its deadline.
#[derive(Clone, Copy)]
struct Stopping {
    flushed: WriteSeq,
    finished_by: Instant,
    at_latest: Instant,
}

impl Driver {
    pub(crate) fn new(agent: Agent, events: Receiver<Event>, shared: Arc<Shared>, disk: DiskLink, io: Io) -> Self {
        Self {
            notices: NoticeLog::new(agent.store()),
            observer: Observer::new(&agent),
            agent,
            events,
            shared,
            disk,
            io,
            callers: HashMap::new(),
            replies: Vec::new(),
            old_views: Vec::new(),
            written: WriteSeq::default(),
            durable: WriteSeq::default(),
            stopping: None,
        }
    }

    /// Runs the agent. Returns once it is told to stop. Callers that still wait for an answer then receive
    /// [`Error::ShuttingDown`], or hear that their write may have taken place.
    pub(crate) fn run(mut self) {
        let mut batch = Vec::with_capacity(BATCH);
        let mut next_time_of_day = Instant::ZERO;
        // This starts the recording of operations.
        drop(self.agent.drain_operations());
        self.drain_outputs();
        while !self.has_stopped() {
            self.collect(&mut batch);
            // The clock is read after the batch is complete, so that no event in it is later than the time that the
            // agent sees.
            let now = self.shared.clock.now();
            if now >= next_time_of_day
                && let Some(time) = clock::time_of_day()
            {
                next_time_of_day = now + TIME_OF_DAY_EVERY;
                self.agent.handle_input(now, Input::TimeOfDay(time));
            }
            for event in batch.drain(..) {
                if !self.feed(now, event) {
                    return;
                }
            }
            if self.agent.poll_timeout().is_some_and(|due| due <= now) {
                self.agent.handle_input(now, Input::Timeout);
            }
            self.drain_outputs();
            self.observer.observe_batch((now, self.shared.clock.now()), &mut self.agent, self.written, self.durable);
        }
        for (id, caller) in self.callers.drain() {
            let _ = caller.send(Err(self.agent.shutdown_error(id)));
        }
    }

    /// Sleeps until an event arrives or the agent has a timeout, then takes all pending events.
    fn collect(&self, batch: &mut Vec<Event>) {
        let now = self.shared.clock.now();
        let stops = self.stopping.map(|stopping| match stopping.finished_by {
            by if now < by => by,
            _ => stopping.at_latest,
        });
        let wake = [self.agent.poll_timeout(), stops];
        let first = match wake.into_iter().flatten().min() {
            Some(deadline) => self.events.recv_timeout(self.shared.clock.until(deadline)),
            None => self.events.recv().map_err(|_| RecvTimeoutError::Disconnected),
        };
        match first {
            Ok(event) => batch.push(event),
            Err(RecvTimeoutError::Timeout) => {}
            // All senders are gone.
            Err(RecvTimeoutError::Disconnected) => batch.push(Event::Abort),
        }
        batch.extend(self.events.try_iter().take(BATCH - batch.len()));
    }

    /// Feeds one event to the agent. Returns false if the agent must stop at once.
    fn feed(&mut self, now: Instant, event: Event) -> bool {
        match event {
            Event::Call { caller, .. } if self.stopping.is_some() => {
                let _ = caller.send(Err(Error::ShuttingDown));
            }
            Event::Call { id, call, caller } => {
                self.callers.insert(id, caller);
                self.agent.handle_input(now, Input::Call { id, call });
            }
            Event::Message(input, share) => {
                if let Input::Message(envelope) = &input {
                    self.observer.activity.observe_received(now, envelope);
                }
                self.agent.handle_input(now, input);
                drop(share);
            }
            Event::Input(input) => {
                match &input {
                    Input::Hangup { id } => {
                        self.callers.remove(id);
                    }
                    Input::Persisted(seq) => self.durable = *seq,
                    Input::Child { id, event: child::Event::Ended(_) } => self.io.children.remove(*id),
                    // The check was cancelled after it had ended.
                    Input::CheckDone { id, .. } if !self.io.checks.ended(*id) => return true,
                    _ => {}
                }
                self.agent.handle_input(now, input);
            }
            // Whoever has asked may have gone.
            Event::Statistics(asker) => drop(asker.send(self.observer.statistics(&self.agent))),
            Event::Shutdown => {
                let (finished_by, at_latest) = (now + FINISH_TIMEOUT, now + FLUSH_TIMEOUT);
                self.stopping = Some(Stopping { flushed: self.written, finished_by, at_latest });
            }
            Event::Abort => return false,
        }
        true
    }

    /// Carries out all outputs of the agent. In-memory storage answers at once, which may cause further outputs.
    fn drain_outputs(&mut self) {
        loop {
            while let Some(output) = self.agent.poll_output() {
                let is_next_batch = matches!(output, Output::Publish(_)) && !self.old_views.is_empty();
                if is_next_batch || self.replies.len() >= BATCH {
                    self.finish_batch();
                }
                self.carry_out(output);
            }
            self.finish_batch();
            let answers = self.disk.take_answers();
            if answers.is_empty() {
                return;
            }
            let now = self.shared.clock.now();
            for input in answers {
                if let Input::Persisted(seq) = &input {
                    self.durable = *seq;
                }
                self.agent.handle_input(now, input);
            }
        }
    }

    /// Sends the messages and the replies that were collected.
    fn finish_batch(&mut self) {
        self.io.peers.flush();
        for (caller, reply) in self.replies.drain(..) {
            // A caller that has just left has already sent a hang-up.
            let _ = caller.send(reply);
        }
        self.old_views.clear();
    }

    fn carry_out(&mut self, output: Output) {
        match output {
            // Outputs are carried out in order, so a view is always out before the replies that follow it.
            Output::Publish(view) => {
                self.notices.log_restoration(&view);
                self.notices.log_tokens(&view);
                self.old_views.push(self.shared.view.swap(view));
            }
            Output::Reply { id, reply } => self.replies.extend(self.callers.remove(&id).map(|caller| (caller, reply))),
            Output::Authenticate(encryption) => self.io.peers.authenticate(encryption),
            Output::Message { to, envelope } => {
                self.observer.activity.observe_sent(|| self.shared.clock.now(), &envelope);
                self.io.peers.send(to, envelope);
            }
            Output::Persist(write) => {
                self.written = write.seq;
                self.disk.submit(Task::Write(write));
            }
            Output::Job(job) => self.disk.submit_file_task(job),
            Output::Discard(store) => drop_in_background(store),
            Output::Reserve { file, size } => self.disk.submit(Task::Reserve { file, size }),
            Output::MessageAbroad { to, datacenter, envelope } => self.io.peers.send_abroad(to, &datacenter, envelope),
            Output::Datagram { to, bytes } => self.io.lan.send(&Transmit::Datagram { to, bytes }),
            Output::Stream { to, bytes } => self.io.lan.send(&Transmit::Stream { to, bytes }),
            Output::Wan(transmit) => {
                if let Some(wan) = &self.io.wan {
                    wan.send(&transmit);
                }
            }
            Output::Resolve { name } => self.io.resolve(name),
            Output::Discover { command } => self.io.discover(command),
            Output::ReadFile { file, limit } => self.io.read_file(file, limit),
            Output::Fetch(fetch) => self.io.fetcher.start(fetch),
            Output::RunCheck(check) => self.io.checks.start(check),
            Output::CancelCheck(id) => self.io.checks.cancel(id),
            Output::Child(action) => self.io.children.carry_out(action),
            Output::Notice(notice) => {
                self.observer.observe_notice(&notice);
                self.notices.log(self.shared.clock.now(), &notice);
                if notice.is_fatal() {
                    self.shared.ended.send_if_modified(|ended| ended.is_none() && ended.replace(notice).is_none());
                }
            }
        }
    }

    /// Returns whether the agent was told to stop and has no writes in flight.
    fn has_stopped(&self) -> bool {
        self.stopping.is_some_and(|stopping| {
            let now = self.shared.clock.now();
            let is_finished = !self.agent.has_unfinished() && self.agent.has_marked(stopping.flushed);
            if now < stopping.finished_by && !is_finished {
                return false;
            }
            let late = now >= stopping.at_latest;
            if late {
                tracing::warn!(
                    "pending disk writes did not complete within {FLUSH_TIMEOUT:?}: stopping the agent without \
                     waiting for them"
                );
            }
            late || self.durable >= stopping.flushed
        })
    }
}

/// Refuses further calls, then tells the agent's thread to stop.
pub(crate) fn stop(shared: &Shared, events: &std::sync::mpsc::Sender<Event>, how: Event) {
    shared.closed.store(true, Ordering::Release);
    // Without a receiver, the thread has already stopped.
    let _ = events.send(how);
}

/// Drops a store on a thread of its own, because freeing its memory takes a while. This is too rare for a permanent
/// thread.
fn drop_in_background(store: Box<Store>) {
    let dropping = std::thread::Builder::new().name("lictor-drop".to_owned()).spawn(move || drop(store));
    // Without a thread the store is dropped here.
    dropping
        .map_or_else(|error| tracing::debug!("cannot start a thread to free memory in the background: {error}"), drop);
}

//! The production driver: feeds batches of events to the agent and carries out its outputs. The driver makes no
//! decisions. `inline.rs` chooses the thread that runs each batch.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use lictor_core::agent::{Agent, View};
use lictor_core::api::{Completion, Error, Submission};
use lictor_core::exec::child;
use lictor_core::file::{Integrity, JobOutcome};
use lictor_core::gossip::Transmit;
use lictor_core::id::{CallId, WriteSeq};
use lictor_core::io::{BackgroundTask, Input, Output};
use lictor_core::store::Store;
use lictor_core::time::{Duration, Instant};

use crate::check_schedule::CheckSchedule;
use crate::clock;
use crate::disk::{DiskLink, Task};
use crate::event::{Event, Keyrings, ReplySender};
use crate::handle::Shared;
use crate::io::Io;
use crate::notices::NoticeLog;
use crate::reclaimer::Reclaimer;
use crate::statistics::Observer;

/// The maximum number of inputs in one batch. It bounds the latency of the first call in a batch.
pub(crate) const BATCH: usize = 1024;

/// How long a stopping agent waits for writes that were already submitted to the disk.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a stopping server waits while it writes lost files again. Its memory may be the last copy of the data.
const REWRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// The shutdown timeout for unfinished work. A stopping agent waits this long for the leader to reply to pending
/// writes, and for running commands to exit.
const FINISH_TIMEOUT: Duration = Duration::from_millis(500);

/// How often the driver sends the wall-clock time to the agent. Updates are needed because the system clock can be
/// adjusted while the agent runs, and `lictor status` should name a wrong clock as soon as its effects show.
const TIME_OF_DAY_EVERY: Duration = Duration::from_secs(1);

/// The state that the agent's thread owns.
pub(crate) struct Driver {
    agent: Agent,
    /// The time of the agent's next timeout. It is updated at the end of each batch.
    timeout: Instant,
    /// The time at which the last batch began.
    last_batch: Instant,
    next_time_of_day: Instant,
    shared: Arc<Shared>,
    disk: DiskLink,
    /// The number of inputs that the agent has received from the log writer thread.
    log_inputs: u64,
    file_checks: CheckSchedule,
    io: Io,
    callers: HashMap<CallId, ReplySender, BuildHasherDefault<CounterHasher>>,
    /// The replies of the current batch. They are sent last, because each reply wakes a thread that may preempt the
    /// agent's thread.
    replies: Vec<(ReplySender, Completion)>,
    /// Whether the agent was last told that the backlog of replies is full.
    has_full_backlog: bool,
    /// The view that the current batch has replaced. It is dropped after the replies are sent, so that no caller has to
    /// wait while the memory is freed.
    old_view: Option<Arc<View>>,
    reclaimer: Reclaimer<Arc<View>>,
    notices: NoticeLog,
    observer: Observer,
    /// The last write that was submitted to the disk. `durable` is the last write that is known to be durable.
    written: WriteSeq,
    durable: WriteSeq,
    stopping: Option<Stopping>,
}

/// The state of a graceful shutdown.
///
/// - `flushed` is the last disk write that must become durable before the agent stops.
/// - `at_latest` is the deadline for those disk writes.
/// - `finished_by` is the deadline for other unfinished work.
/// - `rewritten_by` is the deadline for writing lost files again.
#[derive(Clone, Copy)]
struct Stopping {
    flushed: WriteSeq,
    finished_by: Instant,
    at_latest: Instant,
    rewritten_by: Instant,
}

/// A fast hasher for call IDs. It needs no HashDoS protection, because the IDs come from a counter and clients cannot
/// choose them.
#[derive(Default)]
struct CounterHasher(u64);

impl Hasher for CounterHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64(u64::from(*byte)));
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = (self.0 ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl Driver {
    pub(crate) fn new(agent: Agent, shared: Arc<Shared>, disk: DiskLink, io: Io) -> Self {
        Self {
            notices: NoticeLog::new(agent.store()),
            observer: Observer::new(&agent),
            file_checks: CheckSchedule::new(matches!(disk, DiskLink::Threads(..)) && agent.file_check().is_some()),
            agent,
            timeout: Instant::ZERO,
            last_batch: Instant::ZERO,
            next_time_of_day: Instant::ZERO,
            shared,
            disk,
            log_inputs: 0,
            io,
            callers: HashMap::default(),
            replies: Vec::new(),
            has_full_backlog: false,
            old_view: None,
            reclaimer: Reclaimer::new(),
            written: WriteSeq::default(),
            durable: WriteSeq::default(),
            stopping: None,
        }
    }

    /// Carries out the outputs that the agent produced during its creation.
    pub(crate) fn start(&mut self) {
        // The first call enables the recording of operations.
        drop(self.agent.drain_operations());
        self.drain_outputs();
    }

    /// Feeds a batch of events to the agent and carries out the outputs. Returns false if the agent must stop
    /// immediately.
    pub(crate) fn run_batch(&mut self, batch: impl IntoIterator<Item = Event>) -> bool {
        // Read the clock after collecting the batch, so that the time passed to the agent is not earlier than any event
        // in the batch.
        let now = self.shared.clock.now();
        self.last_batch = now;
        if now >= self.next_time_of_day
            && let Some(time) = clock::time_of_day()
        {
            self.next_time_of_day = now + TIME_OF_DAY_EVERY;
            self.agent.handle(now, Input::TimeOfDay(time));
        }
        for sample in self.shared.samples.take() {
            self.agent.count_reads(now, &sample);
        }
        if self.shared.backlog.is_full(self.has_full_backlog) != self.has_full_backlog {
            self.has_full_backlog = !self.has_full_backlog;
            self.agent.handle(now, Input::Backlog(self.has_full_backlog));
        }
        for event in batch {
            if !self.feed(now, event) {
                return false;
            }
        }
        if self.timeout <= now {
            self.agent.handle(now, Input::Timeout);
        }
        self.drain_outputs();
        self.check_files(now);
        self.observer.observe_batch((now, self.shared.clock.now()), &mut self.agent, self.written, self.durable);
        true
    }

    /// Starts a check of the server's files if one is due. A graceful stop checks them after its last write.
    fn check_files(&mut self, now: Instant) {
        if self.stopping.is_some_and(|stopping| self.is_finished(now, stopping) && self.durable >= stopping.flushed) {
            self.file_checks.request_last();
        }
        if self.file_checks.due(self.agent.integrity()) <= now
            && let Some(check) = self.agent.file_check()
        {
            self.file_checks.begin();
            self.disk.submit(Task::Check(check));
        }
    }

    /// Returns the deadline for running the next batch. The batch must run then even if no event has arrived.
    pub(crate) fn next_wake(&self) -> Instant {
        let next = self.timeout.min(self.file_checks.due(self.agent.integrity()));
        let Some(Stopping { finished_by, at_latest, rewritten_by, .. }) = self.stopping else { return next };
        let deadline = [finished_by, at_latest].into_iter().find(|deadline| self.last_batch < *deadline);
        next.min(deadline.unwrap_or(rewritten_by))
    }

    /// Returns whether the agent has no work in progress, apart from blocked queries.
    pub(crate) fn is_idle(&self) -> bool {
        self.written == self.durable && self.agent.open_calls().1 == 0 && self.has_no_backlog()
    }

    /// Returns whether the agent is idle apart from waiting for the disk write `seq`. All of these conditions must
    /// hold:
    ///
    /// - `seq` is the latest submitted write.
    /// - The agent has at most one open call and no backlog.
    /// - The agent has received every input from the disk thread. `queued` is the number of inputs sent.
    pub(crate) fn awaits_only(&self, seq: WriteSeq, queued: u64) -> bool {
        (self.written, self.log_inputs) == (seq, queued) && self.agent.open_calls().1 <= 1 && self.has_no_backlog()
    }

    /// Returns whether the agent is running and has left no work for the next batch.
    fn has_no_backlog(&self) -> bool {
        self.stopping.is_none() && self.timeout > Instant::ZERO
    }

    /// Fails the open calls of a stopped agent. Each call gets [`Error::ShuttingDown`], or an error saying that its
    /// write may have been applied.
    pub(crate) fn finish(mut self) {
        for (id, caller) in self.callers.drain() {
            let _ = caller.send(Err(self.agent.shutdown_error(id)).into());
        }
    }

    /// Feeds one event to the agent. Returns `false` if the agent must stop immediately.
    fn feed(&mut self, now: Instant, event: Event) -> bool {
        match event {
            Event::Call { caller, .. } if self.stopping.is_some() => {
                let _ = caller.send(Err(Error::ShuttingDown).into());
            }
            Event::Call { id, submission: Submission { call, is_audited }, caller } => {
                self.callers.insert(id, caller);
                self.agent.handle(now, Input::Call { id, call, is_audited });
            }
            Event::Message(input, share) => {
                if let Input::Packet(packet) = &input {
                    self.observer.activity.observe_received(now, packet.envelope());
                }
                self.agent.handle(now, input);
                drop(share);
            }
            Event::Inspection(inspection, inspector) => {
                self.agent.handle(now, Input::Inspection(inspection));
                // The inspector may have stopped.
                let _ = inspector.send(self.agent.conditions().to_vec());
            }
            Event::Wake => {}
            Event::Input(input) => {
                self.log_inputs += u64::from(matches!(
                    input,
                    Input::Persisted(_) | Input::Reserved { .. } | Input::DiskSpace { .. } | Input::Files(_)
                ));
                match &input {
                    Input::Hangup { id } => drop(self.callers.remove(id)),
                    Input::Persisted(seq) => self.durable = *seq,
                    Input::JobDone { outcome: JobOutcome::Vanished, .. } => self.file_checks.hurry(),
                    Input::Files(report) if report.stamp.is_some() => self.file_checks.end(now),
                    Input::Child { id, event: child::Event::Ended(_) } => self.io.children.remove(*id),
                    Input::CheckSettings(settings) => self.io.checks.follow(*settings),
                    // The check was cancelled after it had already finished.
                    Input::CheckDone { id, .. } if !self.io.checks.ended(*id) => return true,
                    _ => {}
                }
                self.agent.handle(now, input);
            }
            // The requester may no longer be waiting.
            Event::Statistics(asker) => drop(asker.send(self.observer.statistics(&self.agent))),
            Event::Keyrings(asker) => drop(asker.send(Keyrings::from_agent(&self.agent))),
            Event::Shutdown => {
                self.stopping = Some(Stopping {
                    flushed: self.written,
                    finished_by: now + FINISH_TIMEOUT,
                    at_latest: now + FLUSH_TIMEOUT,
                    rewritten_by: now + REWRITE_TIMEOUT,
                });
            }
            Event::Abort => return false,
        }
        true
    }

    /// Performs all outputs of the agent. In-memory storage responds immediately, which may produce further outputs.
    fn drain_outputs(&mut self) {
        loop {
            while let Some(output) = self.agent.poll() {
                let is_next_batch = matches!(output, Output::Publish(_)) && self.old_view.is_some();
                if is_next_batch || self.replies.len() >= BATCH {
                    self.finish_batch();
                }
                self.carry_out(output);
            }
            self.finish_batch();
            let answers = self.disk.take_answers();
            if answers.is_empty() {
                self.timeout = self.agent.poll_timeout().unwrap_or(Instant::NEVER);
                return;
            }
            let now = self.shared.clock.now();
            for input in answers {
                if let Input::Persisted(seq) = &input {
                    self.durable = *seq;
                }
                self.agent.handle(now, input);
            }
        }
    }

    /// Sends the buffered messages and replies.
    fn finish_batch(&mut self) {
        self.io.peers.flush();
        for (caller, completion) in self.replies.drain(..) {
            self.shared.backlog.add(&completion.reply);
            // If the caller has just disconnected, it sends `Input::Hangup`, which runs the driver again.
            let Err(Completion { reply, .. }) = caller.send(completion) else { continue };
            self.shared.backlog.remove(&reply);
            if let Ok(response) = reply
                && response.is_long()
            {
                self.io.run_in_background(BackgroundTask::free(response));
            }
        }
        if let Some(old) = self.old_view.take() {
            self.reclaimer.retire(old, self.agent.view());
        }
    }

    fn carry_out(&mut self, output: Output) {
        match output {
            // Outputs are performed in order, so a view is always published before the replies that follow it.
            Output::Publish(view) => {
                self.notices.log_restoration(&view);
                self.notices.log_tokens(&view);
                self.old_view = Some(self.shared.view.swap(view));
            }
            Output::Reply { id, completion } => {
                if let Some(caller) = self.callers.remove(&id) {
                    self.replies.push((caller, completion));
                }
            }
            Output::Authenticate(encryption) => self.io.peers.authenticate(encryption),
            Output::VerifyServers(datacenters) => self.io.peers.verify_servers(&datacenters),
            Output::Packet { to, packet } => {
                self.observer.activity.observe_sent(|| self.shared.clock.now(), packet.envelope());
                self.io.peers.send(to, packet);
            }
            Output::Persist(write) => {
                self.written = write.seq;
                self.disk.submit(Task::Write(write));
            }
            Output::Job(job) => self.disk.submit_file_task(job),
            Output::Discard(store) => drop_in_background(store),
            Output::Reserve { file, size } => self.disk.submit(Task::Reserve { file, size }),
            Output::RemotePacket { to, datacenter, packet } => self.io.peers.send_remote(to, &datacenter, packet),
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
            Output::Background(task) => self.io.run_in_background(task),
            Output::Fetch(fetch) => self.io.fetcher.start(fetch),
            Output::Handshake(handshake) => self.io.handshakes.start(handshake),
            Output::RunCheck(check) => self.io.checks.start(check),
            Output::CancelCheck(id) => self.io.checks.cancel(id),
            Output::Child(action) => self.io.children.carry_out(action),
            Output::HistoryDiscarded { prefix, index } => tracing::warn!(
                "kv: discarded the history of the prefix {:?}, because the write at index {index} changed too many keys \
                 to record. Only a snapshot can restore the earlier versions",
                String::from_utf8_lossy(&prefix)
            ),
            Output::Identity(event) => tracing::warn!("cluster: {event}"),
            Output::Notice(notice) => {
                self.observer.observe_notice(&notice);
                self.notices.log(self.shared.clock.now(), &notice);
                if notice.is_fatal() {
                    self.shared.ended.send_if_modified(|ended| ended.is_none() && ended.replace(notice).is_none());
                }
            }
        }
    }

    /// Returns whether a stopping agent has finished its work, or has run out of time for it.
    fn is_finished(&self, now: Instant, stopping: Stopping) -> bool {
        now >= stopping.finished_by || !self.agent.has_unfinished() && self.agent.has_marked(stopping.flushed)
    }

    /// Returns whether a requested shutdown is complete. It is complete once all writes are durable in files that a
    /// restart will find, or once the deadline has passed.
    pub(crate) fn has_stopped(&self) -> bool {
        let Some(stopping) = self.stopping else { return false };
        let now = self.last_batch;
        let deadline = match self.agent.integrity() {
            Integrity::Intact => return self.has_flushed(now, stopping),
            Integrity::Rewriting => stopping.rewritten_by,
            Integrity::NoSpace => stopping.at_latest,
            Integrity::Disowned if self.agent.has_unfinished() => stopping.finished_by,
            Integrity::Disowned => now,
        };
        if now >= deadline {
            tracing::error!(
                "stopping while the data directory is incomplete: writes that no other server or snapshot has may be lost"
            );
        }
        now >= deadline
    }

    fn has_flushed(&self, now: Instant, stopping: Stopping) -> bool {
        let is_flushed = self.durable >= stopping.flushed && self.file_checks.is_finished();
        if is_flushed && self.is_finished(now, stopping) {
            return true;
        }
        let is_late = now >= stopping.at_latest;
        if is_late {
            tracing::warn!(
                "pending disk writes did not complete within {FLUSH_TIMEOUT:?}: stopping the agent without waiting for \
                 them"
            );
        }
        is_late
    }
}

/// Rejects further calls, and then signals the agent's thread to stop.
pub(crate) fn stop(shared: &Shared, events: &std::sync::mpsc::Sender<Event>, how: Event) {
    shared.closed.store(true, Ordering::Release);
    // If the send fails, the thread has already stopped.
    let _ = events.send(how);
}

/// Drops a store on a new thread, because freeing its memory is slow. Stores are dropped too rarely to justify a
/// permanent thread.
fn drop_in_background(store: Box<Store>) {
    let dropping = std::thread::Builder::new().name("lictor-drop".to_owned()).spawn(move || drop(store));
    // If the thread cannot be started, the store is dropped on this thread.
    dropping
        .map_or_else(|error| tracing::debug!("cannot start a thread to free memory in the background: {error}"), drop);
}

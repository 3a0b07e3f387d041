//! The two disk threads. The log thread performs the agent's log writes in order, and syncs many writes at once (group
//! commit). The other thread performs file tasks, which change files other than the raft log. An agent with in-memory
//! storage has no disk threads, and its writes are acknowledged immediately.

mod background_files;
mod ballast;
mod file_tasks;
mod files;
mod locked_file;
mod probe;
mod system;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use lictor_core::file::FileCheck;
use lictor_core::io::{FileName, FileOp, Input, Job, JobOutcome, Write};

pub(crate) use ballast::Ballast;
pub(crate) use files::Files;
pub(crate) use locked_file::LockedFile;
pub(crate) use probe::Ownership;
pub use system::{FilesError, create_directories};
pub(crate) use system::{create_directory, is_full, parent, sync_directory, sync_name};

use crate::event::{Event, Inline};
use crate::panic_abort;

/// The maximum number of disk tasks that are batched into one sync. The limit bounds how long the batch's first task
/// has to wait.
const BATCH: usize = 1024;

/// The delay before retrying a write that failed because the disk was full.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(100);

/// The delay between attempts to recreate the ballast file. That file is deleted to free space when the disk is full.
const BALLAST_PAUSE: Duration = Duration::from_secs(1);

/// A limit on the total size of the log and its snapshots, including preallocated space. The quota applies in addition
/// to the system's limits. An agent that reaches the quota behaves as if the disk were full. The quota can be changed
/// while the agent runs.
#[derive(Clone, Debug)]
pub struct Quota(Arc<AtomicU64>);

impl Quota {
    /// Creates a quota of `bytes` bytes.
    #[must_use]
    pub fn new(bytes: u64) -> Self {
        Self(Arc::new(AtomicU64::new(bytes)))
    }

    /// Changes the limit. Space that is already reserved remains reserved.
    pub fn set(&self, bytes: u64) {
        self.0.store(bytes, Ordering::Relaxed);
    }

    /// Returns the limit in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Default for Quota {
    /// Returns a quota without a limit.
    fn default() -> Self {
        Self::new(u64::MAX)
    }
}

/// A task for the log thread.
pub(crate) enum Task {
    /// File operations to make durable.
    Write(Write),
    /// A request to reserve space for a file.
    Reserve {
        file: FileName,
        /// The file size after the reservation.
        size: u64,
    },
    /// A request to close a file, because a file task is about to remove or replace that file.
    Close(FileName),
    /// A request to examine the files that the server relies on.
    Check(FileCheck),
}

/// The handle through which the agent's thread submits work to its storage.
pub(crate) enum DiskLink {
    /// In-memory storage, which completes every task immediately. The completions are queued here instead of being sent
    /// from another thread, which saves two context switches per write.
    Memory(Vec<Input>),
    /// The channels to the log thread and the file task thread. Both threads respond through the agent's event queue.
    Threads(Sender<Task>, Sender<Job>),
}

// A failing disk thread terminates the process, so send errors on these channels need no handling.
impl DiskLink {
    /// Submits a task to the log thread.
    pub(crate) fn submit(&mut self, task: Task) {
        match (self, task) {
            (Self::Memory(answers), Task::Write(write)) => answers.push(Input::Persisted(write.seq)),
            (Self::Memory(answers), Task::Reserve { file, size }) => {
                answers.push(Input::Reserved { file, size, granted: true });
            }
            (Self::Memory(_), Task::Close(_) | Task::Check(_)) => {}
            (Self::Threads(tasks, _), task) => drop(tasks.send(task)),
        }
    }

    /// Submits a file task.
    pub(crate) fn submit_file_task(&mut self, file_task: Job) {
        match self {
            Self::Memory(answers) => answers.push(Input::JobDone { id: file_task.id, outcome: JobOutcome::Done }),
            Self::Threads(tasks, file_tasks) => {
                // An unsynced task does not touch the log's files.
                for op in file_task.ops.iter().filter(|_| file_task.is_synced) {
                    if let FileOp::Remove { file } = op {
                        drop(tasks.send(Task::Close(file.clone())));
                    }
                }
                drop(file_tasks.send(file_task));
            }
        }
    }

    /// Drains the completion events that the in-memory storage has queued for the agent. Returns nothing if the storage
    /// is on disk.
    pub(crate) fn take_answers(&mut self) -> Vec<Input> {
        match self {
            Self::Memory(answers) => std::mem::take(answers),
            Self::Threads(..) => Vec::new(),
        }
    }
}

/// The threads that own the files.
pub(crate) struct DiskThreads {
    /// A flag that makes the threads discard their queued tasks.
    abort: Arc<AtomicBool>,
    threads: [JoinHandle<()>; 2],
}

impl DiskThreads {
    /// Starts the disk threads. Each thread exits once the `DiskLink` has been dropped and the thread's queue is empty.
    /// The data directory's lock is released when both threads have exited.
    pub(crate) fn start(
        files: Files,
        events: Sender<Event>,
        inline: Option<Arc<dyn Inline>>,
    ) -> std::io::Result<(DiskLink, Self)> {
        let (link, tasks) = channel();
        let abort = Arc::new(AtomicBool::new(false));
        let (file_tasks, background) = file_tasks::start(files.background(), events.clone(), abort.clone())?;
        let worker = Worker {
            files,
            tasks,
            pending: VecDeque::new(),
            events,
            inline,
            answers: 0,
            abort: abort.clone(),
            lacks_space: false,
        };
        let log = Builder::new().name("lictor-disk".to_owned()).spawn(move || {
            let _guard = panic_abort::AbortOnPanic("the disk thread");
            worker.run();
        })?;
        Ok((DiskLink::Threads(link, file_tasks), Self { abort, threads: [log, background] }))
    }

    /// Makes the threads discard their queued tasks.
    pub(crate) fn abort(&self) {
        self.abort.store(true, Ordering::Release);
    }

    /// Waits for the threads to exit. The threads normally finish their queued tasks first. They skip those tasks if
    /// they were aborted or the log's disk is full.
    pub(crate) fn join(self) {
        for thread in self.threads {
            // A panic would already have terminated the process.
            let _ = thread.join();
        }
    }
}

struct Worker {
    files: Files,
    tasks: Receiver<Task>,
    /// The tasks that were received but have not started.
    pending: VecDeque<Task>,
    events: Sender<Event>,
    /// A hook for running an idle agent directly on the log thread, which avoids waking the agent's thread.
    inline: Option<Arc<dyn Inline>>,
    /// The number of inputs that the log thread has sent to the agent. The thread may deliver an input directly,
    /// bypassing the agent's queue. To preserve the order, it does so only when the agent has received all earlier
    /// inputs.
    answers: u64,
    abort: Arc<AtomicBool>,
    /// Whether the last report to the agent said that the disk is full.
    lacks_space: bool,
}

impl Worker {
    fn run(mut self) {
        self.report_space(self.files.restore_ballast());
        while let Some(first) = self.next_task() {
            if let Err(error) = self.commit(first) {
                if self.abort.load(Ordering::Acquire) {
                    return;
                }
                stop_process(&error);
            }
        }
    }

    /// Waits for the next task. While the disk is full, also checks periodically whether space is available again.
    /// Returns `None` once the agent has stopped.
    fn next_task(&mut self) -> Option<Task> {
        loop {
            self.report_space(!self.lacks_space || self.files.restore_ballast());
            if !self.lacks_space || !self.pending.is_empty() {
                return self.pending.pop_front().or_else(|| self.tasks.recv().ok());
            }
            match self.tasks.recv_timeout(BALLAST_PAUSE) {
                Err(RecvTimeoutError::Timeout) => {}
                task => return task.ok(),
            }
        }
    }

    /// Reports to the agent whether the disk has free space. Does nothing if the status is unchanged since the last
    /// report.
    fn report_space(&mut self, is_available: bool) {
        if std::mem::replace(&mut self.lacks_space, !is_available) == is_available {
            self.answer(Input::DiskSpace { is_available });
        }
    }

    /// Performs a batch of queued tasks, and syncs once.
    fn commit(&mut self, first: Task) -> Result<(), FilesError> {
        let mut last = None;
        let mut next = Some(first);
        let mut unsynced = Vec::new();
        for _ in 0..BATCH {
            let task = next.take().or_else(|| self.pending.pop_front()).or_else(|| self.tasks.try_recv().ok());
            let Some(task) = task else { break };
            if self.abort.load(Ordering::Acquire) {
                return Ok(());
            }
            match task {
                Task::Write(write) => {
                    for op in write.ops {
                        self.retry_rewriting_unsynced(&unsynced, |files| files.apply(&op))?;
                        if let FileOp::Remove { file } | FileOp::Rename { file, .. } = &op {
                            // Removals and renames are durable immediately, together with all earlier writes to the
                            // file.
                            unsynced.retain(|earlier: &FileOp| earlier.file() != file);
                        } else {
                            unsynced.push(op);
                        }
                    }
                    last = Some(write.seq);
                }
                Task::Reserve { file, size } => {
                    let granted = self.files.reserve(&file, size)?;
                    self.answer(Input::Reserved { file, size, granted });
                }
                Task::Close(file) => self.files.close(&file),
                Task::Check(check) => self.check(check),
            }
        }
        if let Some(seq) = last {
            self.retry_rewriting_unsynced(&unsynced, Files::sync)?;
            // The report makes the agent ignore the confirmation.
            if let Some(report) = self.files.take_discarded() {
                self.answer(Input::Files(Box::new(report)));
            }
            if self.inline.as_ref().is_some_and(|inline| inline.try_persisted(seq, self.answers)) {
                self.answers += 1;
            } else {
                self.answer(Input::Persisted(seq));
            }
        }
        Ok(())
    }

    /// Runs `action`. If a sync runs out of space, writes the `unsynced` operations again and then retries `action`.
    ///
    /// Network file systems and quotas sometimes do not report a lack of space until a sync. The unsynced data may be
    /// lost at that point. Retrying only the sync would falsely report that data as durable.
    fn retry_rewriting_unsynced(
        &mut self,
        unsynced: &[FileOp],
        mut action: impl FnMut(&mut Files) -> Result<(), FilesError>,
    ) -> Result<(), FilesError> {
        let mut done = self.retry_while_full(&mut action);
        while let Err(error) = &done
            && error.is_out_of_space()
            && !self.abort.load(Ordering::Acquire)
        {
            tracing::error!("{error}. The server will write the unsynced data again when disk space is available");
            self.refuse_reservations();
            done = self.retry_while_full(|files| {
                unsynced.iter().try_for_each(|op| files.apply(op))?;
                action(files)
            });
        }
        done
    }

    /// Retries `action` until the disk has enough space. A write can find the disk full if writes arrive faster than
    /// space is reserved. Such a write waits here, so nothing becomes durable or is acknowledged until space is
    /// available again.
    fn retry_while_full(
        &mut self,
        mut action: impl FnMut(&mut Files) -> Result<(), FilesError>,
    ) -> Result<(), FilesError> {
        let mut logged = false;
        loop {
            match action(&mut self.files) {
                Err(error) if error.is_full() && !self.abort.load(Ordering::Acquire) => {
                    if !std::mem::replace(&mut logged, true) {
                        tracing::error!("{error}. Retrying until disk space is available");
                    }
                    self.refuse_reservations();
                }
                done => return done,
            }
        }
    }

    /// Handles a full disk. Makes the agent stop accepting writes, deletes the ballast file to free space, and rejects
    /// space reservations for a short time.
    fn refuse_reservations(&mut self) {
        self.report_space(false);
        self.files.release_ballast();
        let until = Instant::now() + FULL_DISK_PAUSE;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            match self.tasks.recv_timeout(left) {
                Ok(Task::Reserve { file, size }) => self.answer(Input::Reserved { file, size, granted: false }),
                // Closing a removed file may free the space that the write needs.
                Ok(Task::Close(file)) => self.files.close(&file),
                // An operator may delete the log to free space.
                Ok(Task::Check(check)) => self.check(check),
                Ok(write) => self.pending.push_back(write),
                Err(RecvTimeoutError::Timeout) => return,
                // The agent has stopped, so no client relies on its unacknowledged writes.
                Err(RecvTimeoutError::Disconnected) => return self.abort.store(true, Ordering::Release),
            }
        }
    }

    fn check(&mut self, check: FileCheck) {
        let report = self.files.examine(check);
        self.answer(Input::Files(Box::new(report)));
    }

    fn answer(&mut self, input: Input) {
        self.answers += 1;
        // A stopped agent needs no response.
        let _ = self.events.send(Event::Input(input));
    }
}

/// Terminates the process after a disk error. A failed sync is retried only if the cause was a lack of space. After
/// other failures, the kernel may have dropped the unwritten pages, and a second sync would falsely report them as
/// durable.
fn stop_process(error: &FilesError) -> ! {
    panic_abort::stop(&format!("{error}: stopping the agent. Check the disk and the data directory"))
}

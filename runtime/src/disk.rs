//! The disk: one thread carries out the agent's writes in order, many with one sync (group commit), and another one its
//! file tasks. An agent that keeps everything in memory has no threads, and its writes are acknowledged at once.

mod background_files;
mod ballast;
mod file_tasks;
mod files;
mod system;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use lictor_core::io::{FileName, FileOp, Input, Job, JobOutcome, Write};

pub(crate) use ballast::Ballast;
pub(crate) use files::Files;
pub use system::FilesError;
pub(crate) use system::{create_directory, is_full, parent, sync_directory};

use crate::event::Event;
use crate::panic_abort;

/// Most tasks that share one sync, so that the first of many does not wait for the last.
const BATCH: usize = 1024;

/// Pause before a write that found the disk full is tried again.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(100);

/// Pause between two attempts to restore the ballast.
const BALLAST_PAUSE: Duration = Duration::from_secs(1);

/// Limit on the bytes of the log and its snapshots, preallocated space included. It applies besides the limits of the
/// system. An agent that reaches it behaves as with a full disk. The limit can be changed while the agent runs.
#[derive(Clone, Debug)]
pub struct Quota(Arc<AtomicU64>);

impl Quota {
    /// Returns a limit of so many bytes.
    #[must_use]
    pub fn new(bytes: u64) -> Self {
        Self(Arc::new(AtomicU64::new(bytes)))
    }

    /// Changes the limit. Space that is already reserved stays.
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

/// Work for the disk thread.
pub(crate) enum Task {
    /// Operations to be made durable.
    Write(Write),
    /// Space to be reserved.
    Reserve {
        file: FileName,
        /// File size after the reservation.
        size: u64,
    },
    /// File to be closed, because a file task removes or replaces it.
    Close(FileName),
}

/// The agent's side of the connection to its disk.
pub(crate) enum DiskLink {
    /// Nothing is stored, so every task is done at once. The answers wait here for the agent's thread, which saves two
    /// context switches per write.
    Memory(Vec<Input>),
    /// One thread writes the log, another one carries out file tasks. Both answer through the agent's event queue.
    Threads(Sender<Task>, Sender<Job>),
}

// A disk thread that fails ends the process, so errors of these channels need no handling.
impl DiskLink {
    /// Submits a task to the log's thread.
    pub(crate) fn submit(&mut self, task: Task) {
        match (self, task) {
            (Self::Memory(answers), Task::Write(write)) => answers.push(Input::Persisted(write.seq)),
            (Self::Memory(answers), Task::Reserve { file, size }) => {
                answers.push(Input::Reserved { file, size, granted: true });
            }
            (Self::Memory(_), Task::Close(_)) => {}
            (Self::Threads(tasks, _), task) => drop(tasks.send(task)),
        }
    }

    /// Submits a file task.
    pub(crate) fn submit_file_task(&mut self, file_task: Job) {
        match self {
            Self::Memory(answers) => answers.push(Input::JobDone { id: file_task.id, outcome: JobOutcome::Done }),
            Self::Threads(tasks, file_tasks) => {
                for op in &file_task.ops {
                    if let FileOp::Remove { file } = op {
                        drop(tasks.send(Task::Close(file.clone())));
                    }
                }
                drop(file_tasks.send(file_task));
            }
        }
    }

    /// Returns the answers of in-memory storage.
    pub(crate) fn take_answers(&mut self) -> Vec<Input> {
        match self {
            Self::Memory(answers) => std::mem::take(answers),
            Self::Threads(..) => Vec::new(),
        }
    }
}

/// Threads that own the files.
pub(crate) struct DiskThreads {
    /// Set to discard what is still queued.
    abort: Arc<AtomicBool>,
    threads: [JoinHandle<()>; 2],
}

impl DiskThreads {
    /// Starts the threads. Each one ends once its queue is empty and the link is dropped. The lock of the data
    /// directory is released when both have ended.
    pub(crate) fn start(files: Files, events: Sender<Event>) -> std::io::Result<(DiskLink, Self)> {
        let (link, tasks) = channel();
        let abort = Arc::new(AtomicBool::new(false));
        let (file_tasks, background) = file_tasks::start(files.background(), events.clone(), abort.clone())?;
        let worker =
            Worker { files, tasks, pending: VecDeque::new(), events, abort: abort.clone(), lacks_space: false };
        let log = Builder::new().name("lictor-disk".to_owned()).spawn(move || {
            let _guard = panic_abort::AbortOnPanic("the disk thread");
            worker.run();
        })?;
        Ok((DiskLink::Threads(link, file_tasks), Self { abort, threads: [log, background] }))
    }

    /// Makes the threads discard what is still queued.
    pub(crate) fn abort(&self) {
        self.abort.store(true, Ordering::Release);
    }

    /// Waits until the threads end. They carry out what is queued first, unless they were aborted or the log finds the
    /// disk full.
    pub(crate) fn join(self) {
        for thread in self.threads {
            // A panic has ended the process already.
            let _ = thread.join();
        }
    }
}

struct Worker {
    files: Files,
    tasks: Receiver<Task>,
    /// Tasks that were received but not started.
    pending: VecDeque<Task>,
    events: Sender<Event>,
    abort: Arc<AtomicBool>,
    /// Whether the agent was last told that the disk has no space.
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

    /// Waits for a task, and meanwhile notices when the disk has space again. Returns `None` once the agent has stopped.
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

    /// Tells the agent whether the disk has space, if that has changed.
    fn report_space(&mut self, is_available: bool) {
        if std::mem::replace(&mut self.lacks_space, !is_available) == is_available {
            self.answer(Input::DiskSpace { is_available });
        }
    }

    /// Carries out all queued tasks, and syncs once.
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
                        self.retry_lost(&unsynced, |files| files.apply(&op))?;
                        if let FileOp::Remove { file } | FileOp::Rename { file, .. } = &op {
                            // This was durable at once, with all that was written to the file before.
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
            }
        }
        if let Some(seq) = last {
            self.retry_lost(&unsynced, Files::sync)?;
            self.answer(Input::Persisted(seq));
        }
        Ok(())
    }

    /// Carries out an action. File systems of other machines, and quotas, may tell only at a sync that there is no space. What
    /// is `unsynced` may be lost then, and is written again before the next attempt: another sync alone would report what was
    /// dropped as safe.
    fn retry_lost(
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

    /// Repeats an action until there is space for it. Writes may arrive faster than space can be reserved for them, and
    /// then find the disk full. They wait: nothing becomes durable, and so nothing is acknowledged, until there is
    /// space again.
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

    /// Tells the agent to accept no more writes, frees the ballast, and refuses reservations for a short time.
    fn refuse_reservations(&mut self) {
        self.report_space(false);
        self.files.release_ballast();
        let until = Instant::now() + FULL_DISK_PAUSE;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            match self.tasks.recv_timeout(left) {
                Ok(Task::Reserve { file, size }) => self.answer(Input::Reserved { file, size, granted: false }),
                // This may free the space that the write needs.
                Ok(Task::Close(file)) => self.files.close(&file),
                Ok(write) => self.pending.push_back(write),
                Err(RecvTimeoutError::Timeout) => return,
                // The agent has stopped. Nobody relies on its unacknowledged writes.
                Err(RecvTimeoutError::Disconnected) => return self.abort.store(true, Ordering::Release),
            }
        }
    }

    fn answer(&self, input: Input) {
        // A stopped agent needs no answer.
        let _ = self.events.send(Event::Input(input));
    }
}

/// Ends the process. A sync that failed for another reason than lack of space is never tried again: the system may have
/// dropped the pages that it could not write, and a second sync would report them as safe.
fn stop_process(error: &FilesError) -> ! {
    panic_abort::stop(&format!("{error}: stopping the agent. All acknowledged writes are safe on disk"))
}

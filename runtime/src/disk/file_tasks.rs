//! The thread that runs the agent's file tasks, which change files other than the raft log. Tasks run one at a time,
//! and each task is durable before it is acknowledged, unless the agent has waived its syncs.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{Builder, JoinHandle};

use lictor_core::io::{Input, Job, JobOutcome};

use super::background_files::BackgroundFiles;
use crate::event::Event;
use crate::panic_abort;

/// Starts the thread, which exits once the returned sender is dropped and the queue is empty.
pub(super) fn start(
    files: BackgroundFiles,
    events: Sender<Event>,
    abort: Arc<AtomicBool>,
) -> io::Result<(Sender<Job>, JoinHandle<()>)> {
    let (link, file_tasks) = channel();
    let thread = Builder::new().name("lictor-jobs".to_owned()).spawn(move || {
        let _guard = panic_abort::AbortOnPanic("the background file thread");
        run(files, &file_tasks, &events, &abort);
    })?;
    Ok((link, thread))
}

fn run(mut files: BackgroundFiles, file_tasks: &Receiver<Job>, events: &Sender<Event>, abort: &AtomicBool) {
    while let Ok(Job { id, ops, is_synced }) = file_tasks.recv() {
        if abort.load(Ordering::Acquire) {
            return;
        }

        let result =
            files.admit(&ops).and_then(|()| if is_synced { files.apply(&ops) } else { files.apply_unsynced(&ops) });
        let outcome = match result {
            Ok(()) => JobOutcome::Done,
            // Nothing depends on these changes yet, so no data is lost even if a sync ran out of space. The agent
            // resubmits any changes that it still needs.
            Err(error) if error.is_out_of_space() => {
                tracing::warn!("{error}");
                JobOutcome::NoRoom
            }
            // The server's memory may be the last copy of its data, so the process must keep running.
            Err(error) if files.close_if_vanished(&error) => {
                tracing::warn!("{error}");
                JobOutcome::Vanished
            }
            Err(_) if abort.load(Ordering::Acquire) => return,
            Err(error) => super::stop_process(&error),
        };
        // Sending fails only if the agent has stopped and no longer needs the result.
        let _ = events.send(Event::Input(Input::JobDone { id, outcome }));
    }
}

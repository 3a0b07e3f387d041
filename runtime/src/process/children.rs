//! Runs the commands for remote execution. The engine decides when to start a command, read its output and terminate
//! it.
//!
//! Each command has a task that receives the engine's requests from a queue. The task reads only as much output as the
//! engine allows. If a command writes faster than that, it blocks on its pipe. Dropping the task stops the whole
//! process group, and all tasks are dropped when the agent stops.

use std::collections::HashMap;
use std::io;

use bytes::Bytes;
use lictor_core::exec::child::{Action, Ended, Event, Signal};
use lictor_core::exec::layout::CommandSpec;
use lictor_core::id::RunId;
use lictor_core::io::Input;
use tempfile::TempPath;
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::{Env, Tracked, shell as system_shell, write_program};
use crate::error::describe;
use crate::task_tracker::TaskTracker;

/// Size of the read buffer.
const READ_BYTES: usize = 16 << 10;

/// The prefix of a script that specifies its interpreter.
const SHEBANG: &[u8] = b"#!";

/// The running remote execution commands.
pub(crate) struct Children {
    tasks: TaskTracker,
    /// The request queue of each command. The queues stay short, because the engine sends only a few requests and then
    /// waits for an event.
    running: HashMap<RunId, UnboundedSender<Request>>,
}

/// A request from the engine to a running command.
#[derive(Clone, Copy, Debug)]
enum Request {
    Read(usize),
    Discard,
    Signal(Signal),
}

impl Children {
    pub(crate) fn new(tasks: TaskTracker) -> Self {
        Self { tasks, running: HashMap::new() }
    }

    /// Performs an action that the engine requested.
    pub(crate) fn carry_out(&mut self, action: Action) {
        match action {
            Action::Start { id, order, credit, env } => self.start(id, order, credit, env),
            Action::Read { id, bytes } => self.request(id, Request::Read(bytes)),
            Action::Discard { id } => self.request(id, Request::Discard),
            Action::Signal { id, signal } => self.request(id, Request::Signal(signal)),
        }
    }

    /// Removes a command that has finished.
    pub(crate) fn remove(&mut self, id: RunId) {
        self.running.remove(&id);
    }

    fn start(&mut self, id: RunId, order: CommandSpec, credit: usize, env: Vec<(String, String)>) {
        let (queue, requests) = unbounded_channel();
        self.running.insert(id, queue);
        let tasks = self.tasks.clone();
        self.tasks.spawn(async move {
            let outcome = match Command::start(&tasks, id, order, credit, &env).await {
                Ok(command) => command.follow(requests).await,
                Err(error) => Err(error),
            };
            let ended = outcome.unwrap_or_else(|error| Ended::Failed { reason: describe(&error) });
            tasks.send(Input::Child { id, event: Event::Ended(ended) });
        });
    }

    fn request(&self, id: RunId, request: Request) {
        if let Some(queue) = self.running.get(&id) {
            // Sending fails only if the command has finished, in which case its `Ended` event is already queued for the
            // engine.
            let _ = queue.send(request);
        }
    }
}

/// A running command.
struct Command {
    id: RunId,
    tasks: TaskTracker,
    process: Tracked,
    /// The number of output bytes that may still be sent to the engine.
    credit: usize,
    /// Whether the output is discarded.
    discards: bool,
    /// The script's temporary file, which is kept until the command finishes.
    _program: Option<TempPath>,
}

/// The reason why reading a command's output stopped.
enum Reading {
    /// All processes have closed the output pipe.
    Ended,
    /// The process group was killed. Processes outside the group may still have the pipe open, but are ignored.
    Killed,
    /// The agent has stopped.
    Unwanted,
}

impl Command {
    async fn start(tasks: &TaskTracker, id: RunId, order: CommandSpec, credit: usize, env: &Env) -> io::Result<Self> {
        let (program, file) = match order {
            CommandSpec::Command(line) => (shell(line), None),
            CommandSpec::Program(words) => (words, None),
            CommandSpec::Named { .. } => {
                return Err(super::invalid(
                    "internal error: the agent tried to run a command before looking up its name in exec.commands",
                ));
            }
            CommandSpec::Script(bytes) => {
                let (program, file) = script(bytes).await?;
                (program, Some(file))
            }
        };
        let program: Vec<&str> = program.iter().map(String::as_str).collect();
        let named = |error: io::Error| {
            let name = program.first().copied().unwrap_or_default();
            io::Error::new(error.kind(), format!("{name}: {}", describe(&error)))
        };
        let process = Tracked::start(tasks, &program, env, None).await.map_err(named)?;
        Ok(Self { id, tasks: tasks.clone(), process, credit, discards: false, _program: file })
    }

    /// Forwards the command's output and handles the engine's requests until the command exits.
    async fn follow(mut self, mut requests: UnboundedReceiver<Request>) -> io::Result<Ended> {
        match self.read_all(&mut requests).await? {
            Reading::Unwanted => return Err(io::Error::other("the agent has stopped")),
            Reading::Killed | Reading::Ended => {}
        }
        let status = loop {
            // The command may keep running after it has closed its output.
            let signal = tokio::select! {
                biased;
                status = self.process.child().ended() => break status?,
                request = requests.recv() => match request {
                    Some(Request::Signal(signal)) => signal,
                    Some(Request::Read(_) | Request::Discard) => continue,
                    None => return Err(io::Error::other("the agent has stopped")),
                },
            };
            self.signal(signal);
        };
        Ok(Ended::Exited { code: status.code() })
    }

    fn signal(&mut self, signal: Signal) {
        match signal {
            Signal::Terminate => self.process.child().terminate(),
            Signal::Kill => self.process.child().kill(),
        }
    }

    /// Sends the output to the engine until the pipe is closed, the command is killed or the agent stops.
    async fn read_all(&mut self, requests: &mut UnboundedReceiver<Request>) -> io::Result<Reading> {
        let mut buffer = vec![0; READ_BYTES];
        loop {
            let space = if self.discards { READ_BYTES } else { self.credit.min(READ_BYTES) };
            tokio::select! {
                biased;
                request = requests.recv() => match request {
                    Some(Request::Read(bytes)) => self.credit = self.credit.saturating_add(bytes),
                    Some(Request::Discard) => self.discards = true,
                    Some(Request::Signal(signal)) => {
                        self.signal(signal);
                        if signal == Signal::Kill {
                            return Ok(Reading::Killed);
                        }
                    }
                    None => return Ok(Reading::Unwanted),
                },
                count = self.process.output().read(&mut buffer[..space]), if space > 0 => match count? {
                    0 => return Ok(Reading::Ended),
                    _ if self.discards => {}
                    count => {
                        self.credit -= count;
                        let event = Event::Wrote(Bytes::copy_from_slice(&buffer[..count]));
                        self.tasks.send(Input::Child { id: self.id, event });
                    }
                },
            }
        }
    }
}

/// Returns the arguments that run `line` in the system shell.
fn shell(line: String) -> Vec<String> {
    vec![system_shell(), "-c".to_owned(), line]
}

/// Writes a script to a temporary file. Returns the command line that runs the script, and the file's path.
async fn script(bytes: Bytes) -> io::Result<(Vec<String>, TempPath)> {
    let has_shebang = bytes.starts_with(SHEBANG);
    let writing = tokio::task::spawn_blocking(move || write_program(&bytes));
    let file = writing.await.map_err(io::Error::other)??;
    let path = file
        .to_str()
        .ok_or_else(|| super::invalid("the path of the temporary directory is not valid UTF-8"))?
        .to_owned();
    let program = if has_shebang { vec![path] } else { vec![system_shell(), path] };
    Ok((program, file))
}

#[cfg(test)]
mod tests;

//! The interface between the agent and its driver for the child processes of remote execution. The agent makes all
//! decisions, and the driver carries them out.
//!
//! A command runs in its own process group and has no standard input. Standard output and standard error share one
//! pipe, which preserves their order. A command has ended when its process has exited *and* no process holds the pipe
//! open. A background process that inherits the pipe therefore counts as part of the command, as in Consul. A
//! background process that redirects its output keeps running, unless the group is killed.

use bytes::Bytes;

use super::layout::CommandSpec;
use crate::id::RunId;

/// An instruction for the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Starts a command. The driver reports [`Event`]s for the command until it has ended.
    Start {
        /// The command's ID, which is unique until the agent restarts.
        id: RunId,
        /// The command to run. A command line is passed to `/bin/sh -c`. A script is written to a file, which exists
        /// while the command runs and is readable only by the agent's user. `/bin/sh` interprets the script unless the
        /// script begins with `#!`. The agent resolves named commands itself, so this is never [`CommandSpec::Named`].
        order: CommandSpec,
        /// The initial output credit in bytes. The driver may report this much output, and must then wait until an
        /// [`Action::Read`] grants more. Further output stays in the pipe, so the command blocks once the pipe is full.
        credit: usize,
        /// Additional environment variables for the command, which also inherits the agent's environment.
        env: Vec<(String, String)>,
    },
    /// Grants flow control credit: the driver may deliver up to `bytes` more bytes of the command's output.
    Read {
        /// The command.
        id: RunId,
        /// How many more bytes of the command's output the driver may pass to the agent.
        bytes: usize,
    },
    /// Makes the driver read and discard all further output of a command.
    Discard {
        /// The command.
        id: RunId,
    },
    /// Sends a signal to a command's whole process group. Does nothing if the command has ended.
    Signal {
        /// The command.
        id: RunId,
        /// The signal.
        signal: Signal,
    },
}

/// A signal for a process group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// `SIGTERM`, which asks the command to exit. The command then ends only with the last process of its
    /// group.
    Terminate,
    /// `SIGKILL`. The command counts as ended as soon as its process is dead, even if another process still holds the
    /// pipe open. Output that has not been reported by then is lost.
    Kill,
}

/// An event that the driver reports for a command. [`Event::Ended`] is always the last one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A non-empty chunk of the command's output. Chunks are reported in the order they were written.
    Wrote(Bytes),
    /// The command has ended.
    Ended(Ended),
}

/// The outcome of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The process exited, or was killed by a signal.
    Exited {
        /// The exit code, or `None` if a signal killed the process.
        code: Option<i32>,
    },
    /// The driver could not start the command, or lost track of it.
    Failed {
        /// The reason, for operators.
        reason: String,
    },
}

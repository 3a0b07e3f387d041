//! Child processes of remote execution, as the agent orders them and its owner runs them. The owner decides nothing.
//!
//! A command has a process group of its own, no standard input, and one pipe for standard output and standard error,
//! which keeps both in order. It has ended when its process has ended *and* nobody holds the pipe any more. So a
//! process that it leaves in the background with the same output belongs to it, as with Consul. A background process
//! with an output of its own is left alone, unless the group is killed.

use bytes::Bytes;

use super::layout::CommandSpec;
use crate::id::RunId;

/// An order to the owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Starts a command. The owner reports on it with [`Event`]s until it has ended.
    Start {
        /// Unique among all commands of one run of the agent.
        id: RunId,
        /// What to run. A command line goes to `/bin/sh -c`. A script goes into a file that only the agent's user can
        /// read, and that exists as long as the command runs; `/bin/sh` reads it, unless it begins with `#!`.
        /// The agent resolves named commands itself, so this is never [`CommandSpec::Named`].
        order: CommandSpec,
        /// Bytes of output that the owner may report until an [`Action::Read`] allows more. Further output waits in the
        /// pipe, and the command waits with it.
        credit: usize,
        /// Variables that the command gets in addition to the environment of the agent.
        env: Vec<(String, String)>,
    },
    /// Allows the owner to report more output of a command.
    Read {
        /// The command.
        id: RunId,
        /// Additional bytes that the owner may report.
        bytes: usize,
    },
    /// Tells the owner to read all further output of a command and throw it away.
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
    /// `SIGTERM`: asks the command to end. When the command has ended, the owner kills the rest of its process group.
    Terminate,
    /// `SIGKILL`. The command then counts as ended as soon as its process is dead, even if somebody still holds the
    /// pipe. Output that was not reported by then is lost.
    Kill,
}

/// A report of the owner on a command. Nothing follows [`Event::Ended`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// Output of the command, never empty, in the order in which it was written.
    Wrote(Bytes),
    /// The command has ended.
    Ended(Ended),
}

/// The way in which a command ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The process exited, or was killed by a signal.
    Exited {
        /// The exit code; `None` after a signal.
        code: Option<i32>,
    },
    /// The owner could not start the command, or lost track of it.
    Failed {
        /// The reason, for operators.
        reason: String,
    },
}

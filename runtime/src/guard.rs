//! Commands that end with the process that started them, even if that is killed.
//!
//! A process that is killed by SIGKILL, or by the system for lack of memory, cannot stop the commands that it has
//! started. So each command has a guard: a tiny process between the two, which is this same program under another first
//! argument ([`COMMAND`]). The guard starts the command, and holds one end of a socket to its owner, the process that
//! wants the command run. When the owner ends, for whatever reason, its end of the socket closes. Then the guard kills
//! the command's whole process group, and exits.
//!
//! The kernel's parent-death signal is no replacement: it needs unsafe code, depends on the thread that started the
//! command, and does not reach the command's children.
//!
//! Nothing else changes: the command leads a process group of its own, it writes to the guard's outputs, and its exit
//! status is reported as the system reports it. The guard does not reap the command before the socket is closed, so
//! that no other process can get the group's ID as long as signals are sent to it.
//!
//! Protocol: the owner sends one byte at a time, the number of a signal for the command's group, or `RELEASE`. The
//! guard sends messages of a letter and four bytes: `STARTED` with the command's process ID, or `FAILED` with the error
//! number; then `ENDED` with the wait status.

mod process;

use std::ffi::{OsStr, OsString};
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio::process::{Child, Command};

pub use process::run;

/// First argument that makes this program a guard. The remaining arguments go to [`run`].
pub const COMMAND: &str = "guard-command";

/// This program, which the system finds even if its file was replaced or removed.
const THIS_PROGRAM: &str = "/proc/self/exe";

/// The command leads a process group of its own.
const GROUP: &str = "group";
/// The command stays in the process group of its owner.
const ALONE: &str = "alone";
/// The command has no input.
const NO_INPUT: &str = "no-input";
/// The command's input is sent over the socket.
const INPUT: &str = "input";

/// The command may open as many files as its owner.
const SAME: &str = "same";

/// In place of a signal: processes that the command has left behind may stay.
const RELEASE: u8 = 0;

const STARTED: u8 = b'S';
const FAILED: u8 = b'F';
const ENDED: u8 = b'E';

/// Length of a message from the guard.
const MESSAGE_BYTES: usize = 5;

/// Program that can act as a guard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guard {
    program: PathBuf,
    /// Limit of open files for the commands, if it is another than the owner's.
    files: Option<u64>,
}

impl Guard {
    /// Returns a guard. The program must pass its arguments to [`run`] if the first one is [`COMMAND`].
    #[must_use]
    pub fn new(program: impl Into<PathBuf>) -> Self {
        Self { program: program.into(), files: None }
    }

    /// Returns a guard whose commands may open so many files, as an owner that has raised its own limit began.
    #[must_use]
    pub fn with_file_limit(self, files: Option<u64>) -> Self {
        Self { files, ..self }
    }

    /// Returns this program as the guard. It must meet the requirement of [`new`](Self::new).
    ///
    /// # Errors
    /// If the program's path cannot be found.
    pub fn of_this_program() -> io::Result<Self> {
        this_program().map(Self::new)
    }

    /// Returns the command that starts the guard, with everything but the outputs, the environment and the directory,
    /// which the guard passes on. Its standard input becomes the socket.
    fn command(&self, order: &Order<'_>, socket: StdUnixStream) -> Command {
        let mut command = Command::new(&self.program);
        command.arg0("lictor").arg(COMMAND);
        command.arg(if order.group { GROUP } else { ALONE });
        command.arg(if order.input.is_some() { INPUT } else { NO_INPUT });
        command.arg(self.files.map_or_else(|| SAME.to_owned(), |files| files.to_string()));
        command.arg(order.program).args(order.arguments).stdin(OwnedFd::from(socket));
        if order.group {
            command.process_group(0);
        }
        command
    }
}

/// Returns the file of this program.
///
/// # Errors
/// If it cannot be found.
pub fn this_program() -> io::Result<PathBuf> {
    let known = Path::new(THIS_PROGRAM);
    if known.exists() { Ok(known.to_owned()) } else { program_as_called() }
}

/// Returns this program's file where the system has no `/proc`: as it was called, or where the shell has found it.
fn program_as_called() -> io::Result<PathBuf> {
    let called = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    if called.components().count() > 1 {
        return std::path::absolute(called);
    }
    let folders = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&folders).map(|folder| folder.join(&called)).find(|file| file.is_file());
    found.ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// Command to be run.
#[derive(Clone, Copy, Debug)]
pub struct Order<'a> {
    /// The program.
    pub program: &'a OsStr,
    /// Arguments of the program.
    pub arguments: &'a [OsString],
    /// Whether the command leads a process group of its own. Otherwise it stays in the owner's group, and only the
    /// command itself receives signals.
    pub group: bool,
    /// Input of the command, or nothing.
    pub input: Option<BorrowedFd<'a>>,
}

/// Command with a guard. Dropping it kills the command's process group. If the command's end was awaited, dropping it
/// releases the remaining processes instead.
#[derive(Debug)]
pub struct Guarded {
    guard: Option<Child>,
    socket: UnixStream,
    group: bool,
    /// Process ID of the command, once it is known.
    number: Option<Pid>,
    ended: Option<ExitStatus>,
    /// Received part of the guard's next message.
    message: [u8; MESSAGE_BYTES],
    filled: usize,
}

impl Guarded {
    /// Starts a guard. [`started`](Self::started) tells whether the guard could start the command. `prepare` sets the
    /// command's outputs and environment. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// If the guard cannot be started.
    pub fn spawn(guard: &Guard, order: &Order<'_>, prepare: impl FnOnce(&mut Command)) -> io::Result<Self> {
        let (ours, theirs) = StdUnixStream::pair()?;
        if let Some(input) = order.input {
            // The socket buffers it until the guard reads.
            send_input(&ours, input)?;
        }
        ours.set_nonblocking(true)?;
        let socket = UnixStream::from_std(ours)?;
        let mut command = guard.command(order, theirs);
        prepare(&mut command);
        let guard = Some(command.spawn()?);
        Ok(Self {
            guard,
            socket,
            group: order.group,
            number: None,
            ended: None,
            message: [0; MESSAGE_BYTES],
            filled: 0,
        })
    }

    /// Waits until the command runs. May be called again if the future was dropped.
    ///
    /// # Errors
    /// If the command cannot be started, or the guard has ended.
    pub async fn started(&mut self) -> io::Result<()> {
        match self.receive().await? {
            (STARTED, number) => self.number = Pid::from_raw(number),
            (_, reason) => return Err(io::Error::from_raw_os_error(reason)),
        }
        Ok(())
    }

    /// Returns the command's process ID, once it runs.
    #[must_use]
    pub const fn number(&self) -> Option<Pid> {
        self.number
    }

    /// Sends a signal to the command's process group, or to the command alone if it has none of its own. After the
    /// command's end the signal reaches the processes that it has left behind in its group. This works without the
    /// guard too.
    ///
    /// # Errors
    /// If there is no process to receive the signal.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let byte = u8::try_from(signal.as_raw()).map_err(io::Error::other)?;
        self.send_byte(byte).or_else(|_| self.send_without_guard(signal))
    }

    /// Waits for the command's end. May be called again if the future was dropped.
    ///
    /// # Errors
    /// If the guard has ended. The command is then killed.
    pub async fn wait(&mut self) -> io::Result<ExitStatus> {
        if let Some(status) = self.ended {
            return Ok(status);
        }
        match self.receive().await {
            Ok((_, status)) => Ok(*self.ended.insert(ExitStatus::from_raw(status))),
            Err(error) => {
                // It is no failure if the process is already gone.
                let _ = self.send_without_guard(Signal::KILL);
                Err(error)
            }
        }
    }

    /// Ends the guard as dropping it does, and returns its process, which the caller must reap.
    #[must_use]
    pub fn end(mut self) -> Option<Child> {
        self.release();
        self.guard.take()
    }

    fn release(&mut self) {
        if self.ended.is_some() {
            let _ = self.send_byte(RELEASE);
        } else if self.guard.as_mut().is_some_and(|guard| matches!(guard.try_wait(), Ok(Some(_)))) {
            let _ = self.send_without_guard(Signal::KILL);
        }
    }

    fn send_byte(&self, byte: u8) -> io::Result<()> {
        // The socket always has space for a few bytes. If the guard is gone, the signal has come too late.
        self.socket.try_write(&[byte]).map(drop)
    }

    /// Receives the guard's next message.
    async fn receive(&mut self) -> io::Result<(u8, i32)> {
        while self.filled < MESSAGE_BYTES {
            match self.socket.read(&mut self.message[self.filled..]).await? {
                0 => return Err(io::Error::other("the guard process that supervises the command has exited")),
                count => self.filled += count,
            }
        }
        self.filled = 0;
        let [letter, number @ ..] = self.message;
        Ok((letter, i32::from_le_bytes(number)))
    }

    fn send_without_guard(&self, signal: Signal) -> io::Result<()> {
        let number = self.number.ok_or(io::ErrorKind::NotFound)?;
        let sent = if self.group { kill_process_group(number, signal) } else { kill_process(number, signal) };
        sent.map_err(io::Error::from)
    }
}

impl Drop for Guarded {
    fn drop(&mut self) {
        self.release();
    }
}

/// Passes the command's input to the guard.
fn send_input(socket: &StdUnixStream, input: BorrowedFd<'_>) -> io::Result<()> {
    let handed = [input];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    ancillary.push(SendAncillaryMessage::ScmRights(&handed));
    sendmsg(socket, &[IoSlice::new(&[RELEASE])], &mut ancillary, SendFlags::empty())?;
    Ok(())
}

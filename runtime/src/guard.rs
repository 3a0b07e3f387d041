//! Runs commands and ensures that they are terminated when the calling process exits, even if that process is killed.
//!
//! A process that is killed by SIGKILL or by the OOM killer cannot stop the commands that it started. Each command
//! therefore has a *guard*: a small intermediate process that runs this same program with [`COMMAND`] as its first
//! argument. The guard starts the command and holds one end of a socket. The *owner*, which is the process that
//! requested the command, holds the other end. When the owner exits for any reason, the socket closes. The guard then
//! kills the command's whole process group and exits. On Linux, the guard adopts the command's orphans, and also kills the
//! groups that descendants have created.
//!
//! The kernel's parent-death signal is not an alternative: it needs unsafe code, is tied to the thread that started the
//! command, and does not reach the command's children.
//!
//! In all other respects, the command behaves as if there were no guard. The command leads its own process group and
//! inherits the guard's stdout and stderr. Its exit status is reported unchanged. The guard does not reap the command
//! until the socket closes, so the group's ID cannot be reused while the owner may still send signals.
//!
//! The owner sends single bytes. Each byte is either `RELEASE` or the number of a signal for the command's group. The
//! guard sends messages that consist of a letter and four bytes. The first message is `STARTED` with the command's
//! process ID, or `FAILED` with the error number. When the command exits, the guard sends `ENDED` with the wait status.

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

/// The first command-line argument of a guard process. It makes this program act as a guard. The remaining arguments
/// are passed to [`run`].
pub const COMMAND: &str = "guard-command";

/// A path to this program's executable. The path works even if the file was replaced or removed.
const THIS_PROGRAM: &str = "/proc/self/exe";

/// The command-line argument that tells the guard process to run the command in a new process group.
const GROUP: &str = "group";
/// The argument that tells the guard not to create a process group for the command. The command stays in the group of
/// the process that spawned the guard.
const ALONE: &str = "alone";
/// The command-line argument that tells the guard process to run its command without standard input.
const NO_INPUT: &str = "no-input";
/// The command-line argument that tells the guard process to give the command a standard input. The guard receives the
/// file descriptor for that input over its socket.
const INPUT: &str = "input";

/// The argument that tells the guard not to change the open file limit. The command then inherits the limit of the
/// process that spawned the guard.
const SAME: &str = "same";

/// The byte that tells the guard to leave the command's remaining processes running. It is sent in place of a signal
/// number.
const RELEASE: u8 = 0;

const STARTED: u8 = b'S';
const FAILED: u8 = b'F';
const ENDED: u8 = b'E';

/// The length of a message from the guard.
const MESSAGE_BYTES: usize = 5;

/// The executable to run as a guard process. A guard starts a command, and kills it when the process that requested the
/// command exits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guard {
    program: PathBuf,
    /// The limit on open files for guarded commands, or `None` to inherit the calling process's limit.
    files: Option<u64>,
}

impl Guard {
    /// Creates a guard that uses `program` as the guard process. The program must call [`run`] with its remaining
    /// arguments whenever its first argument is [`COMMAND`].
    #[must_use]
    pub fn new(program: impl Into<PathBuf>) -> Self {
        Self { program: program.into(), files: None }
    }

    /// Sets the open file limit for commands. If the calling process has raised its own limit, it can use this method
    /// to give commands the original limit.
    #[must_use]
    pub fn with_file_limit(self, files: Option<u64>) -> Self {
        Self { files, ..self }
    }

    /// Creates a guard that uses the current program as the guard process. See [`new`](Self::new) for the arguments
    /// that the program must handle.
    ///
    /// # Errors
    /// Fails if the program's path cannot be found.
    pub fn of_this_program() -> io::Result<Self> {
        this_program().map(Self::new)
    }

    /// Builds the command that starts the guard. The socket becomes the guard's standard input. The caller sets stdout,
    /// stderr, the environment and the working directory. The guarded command inherits them from the guard.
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

/// Returns the path of the current executable.
///
/// # Errors
/// Fails if the executable cannot be found.
pub fn this_program() -> io::Result<PathBuf> {
    let known = Path::new(THIS_PROGRAM);
    if known.exists() { Ok(known.to_owned()) } else { program_as_called() }
}

/// Finds the current executable from the first program argument and `PATH`. This is the fallback for systems without
/// `/proc`.
fn program_as_called() -> io::Result<PathBuf> {
    let called = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    if called.components().count() > 1 {
        return std::path::absolute(called);
    }
    let folders = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&folders).map(|folder| folder.join(&called)).find(|file| file.is_file());
    found.ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// A command for a guard to run.
#[derive(Clone, Copy, Debug)]
pub struct Order<'a> {
    /// The program.
    pub program: &'a OsStr,
    /// The program's arguments.
    pub arguments: &'a [OsString],
    /// Whether the command leads its own process group. Otherwise it stays in the owner's group, and only the command
    /// itself receives signals.
    pub group: bool,
    /// The command's standard input, if any.
    pub input: Option<BorrowedFd<'a>>,
}

/// A command that runs under a guard. Dropping this value normally kills the command's process group. Once `wait` has
/// returned the exit status, dropping the value leaves the group's remaining processes running.
#[derive(Debug)]
pub struct Guarded {
    guard: Option<Child>,
    socket: UnixStream,
    group: bool,
    /// The command's process ID, once it is known.
    number: Option<Pid>,
    ended: Option<ExitStatus>,
    /// A buffer for the guard's next message, which may arrive in parts.
    message: [u8; MESSAGE_BYTES],
    filled: usize,
}

impl Guarded {
    /// Starts a guard process, which in turn starts the command. Call [`started`](Self::started) to learn whether the
    /// command has started. The `prepare` callback sets the command's outputs and environment. This function must be
    /// called within a tokio runtime.
    ///
    /// # Errors
    /// Fails if the guard process cannot be started.
    pub fn spawn(guard: &Guard, order: &Order<'_>, prepare: impl FnOnce(&mut Command)) -> io::Result<Self> {
        let (ours, theirs) = StdUnixStream::pair()?;
        if let Some(input) = order.input {
            // The socket buffers the descriptor until the guard reads it.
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

    /// Waits until the command has started. This method is cancel safe.
    ///
    /// # Errors
    /// Fails if the command cannot be started or the guard has exited.
    pub async fn started(&mut self) -> io::Result<()> {
        match self.receive().await? {
            (STARTED, number) => self.number = Pid::from_raw(number),
            (_, reason) => return Err(io::Error::from_raw_os_error(reason)),
        }
        Ok(())
    }

    /// Returns the command's process ID, once the command has started.
    #[must_use]
    pub const fn number(&self) -> Option<Pid> {
        self.number
    }

    /// Sends a signal to the command's process group, even if the command itself has exited. If the command is not a
    /// group leader, only the command receives the signal.
    ///
    /// The signal normally goes through the guard process. It is sent directly if the guard is gone.
    ///
    /// # Errors
    /// Fails if there is no process to receive the signal.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let byte = u8::try_from(signal.as_raw()).map_err(io::Error::other)?;
        self.send_byte(byte).or_else(|_| self.send_without_guard(signal))
    }

    /// Waits for the command to exit. This method is cancel safe.
    ///
    /// # Errors
    /// Fails if the guard has exited. The command is then killed.
    pub async fn wait(&mut self) -> io::Result<ExitStatus> {
        if let Some(status) = self.ended {
            return Ok(status);
        }
        match self.receive().await {
            Ok((_, status)) => Ok(*self.ended.insert(ExitStatus::from_raw(status))),
            Err(error) => {
                // Ignore the error, because the process may already be gone.
                let _ = self.send_without_guard(Signal::KILL);
                Err(error)
            }
        }
    }

    /// Stops the guard in the same way as dropping this value. Returns the guard's process, which the caller must reap.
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
        // The socket always has space for a few bytes, so this fails only if the guard is gone.
        self.socket.try_write(&[byte]).map(drop)
    }

    /// Receives the guard's next message.
    async fn receive(&mut self) -> io::Result<(u8, i32)> {
        while self.filled < MESSAGE_BYTES {
            match self.socket.read(&mut self.message[self.filled..]).await? {
                0 => {
                    return Err(io::Error::other(
                        "the command's result is unknown: the Lictor process that supervised it exited unexpectedly",
                    ));
                }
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

/// Passes the file descriptor of the command's input to the guard.
fn send_input(socket: &StdUnixStream, input: BorrowedFd<'_>) -> io::Result<()> {
    let handed = [input];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    ancillary.push(SendAncillaryMessage::ScmRights(&handed));
    sendmsg(socket, &[IoSlice::new(&[RELEASE])], &mut ancillary, SendFlags::empty())?;
    Ok(())
}

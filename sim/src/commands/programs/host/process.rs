//! Starts a program on a pseudo-terminal, under a [guard](super::guard), and reads its output.
//!
//! Most language runtimes buffer output that goes to a pipe. On a terminal they flush each line immediately, so a line
//! is read soon after it is printed.

use std::ffi::OsString;
use std::io;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::fs::{Mode, OFlags};
use rustix::process::Signal;
use rustix::pty;
use rustix::termios::{Winsize, tcsetwinsize};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::Receiver;
use tokio::sync::mpsc::Sender;
use tokio::task::JoinHandle;

use super::guard::{self, Exit};
use super::lines::Splitter;
use super::tree::signal_descendants;

/// The maximum size of a read from the terminal. Each read is followed by `CHUNK_PAUSE`, which throttles a program that
/// writes too fast.
const CHUNK_BYTES: usize = 4096;
const CHUNK_PAUSE: Duration = Duration::from_millis(10);

/// The environment variables to remove from the program's environment. They would stop a Consul client from using its
/// simulated agent.
const REMOVED_VARIABLES: [&str; 3] = ["CONSUL_HTTP_SSL", "CONSUL_RPC_ADDR", "CONSUL_GRPC_ADDR"];

/// The variables that select a pager, which would wait for a key forever.
const PAGERS: [&str; 7] = ["PAGER", "GIT_PAGER", "MANPAGER", "SYSTEMD_PAGER", "PSQL_PAGER", "AWS_PAGER", "GH_PAGER"];

/// The size of the terminal. It is wide, so that programs do not wrap their lines.
const SIZE: Winsize = Winsize { ws_row: 50, ws_col: 500, ws_xpixel: 0, ws_ypixel: 0 };

pub(in crate::programs) const MAX_CAPTURED_BYTES: usize = 1 << 20;

/// An event reported by a running program.
#[derive(Debug)]
pub(in crate::programs) enum Activity {
    Output(Vec<String>),
    /// The whole standard output, cut off one byte after [`MAX_CAPTURED_BYTES`].
    Captured(Vec<u8>),
    /// The program and all its descendants have exited, and all output has been reported.
    Exit(Exit),
}

/// A running program. Dropping it kills the program and all its descendants, and waits for them.
#[derive(Debug)]
pub(in crate::programs) struct Process {
    guard: Child,
    socket: UnixStream,
    reader: JoinHandle<()>,
}

impl Process {
    /// Starts a program with additional environment variables. Each of the program's events is converted with `wrap`
    /// and sent to `sender`. With `captures`, standard output goes to a pipe instead of the terminal. Must be called
    /// within a tokio runtime.
    pub(in crate::programs) fn start<T: Send + 'static>(
        command: &[OsString],
        variables: &[(&str, OsString)],
        captures: bool,
        sender: Sender<T>,
        wrap: impl Fn(Activity) -> T + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let (master, terminal) = open_terminal()?;
        let (socket, guards_end) = UnixStream::pair()?;
        socket.set_nonblocking(true)?;
        let (master, reports) =
            (Receiver::from_owned_fd_unchecked(master)?, tokio::net::UnixStream::from_std(socket.try_clone()?)?);
        let mut guard = Command::new("/proc/self/exe");
        guard.arg0("lictor-sim").args([guard::COMMAND, "--"]).args(command);
        let output = if captures { Stdio::piped() } else { terminal.try_clone()?.into() };
        guard.stdin(OwnedFd::from(guards_end)).stdout(output).stderr(terminal);
        guard.envs(variables.iter().cloned()).env("TERM", "dumb").env("NO_COLOR", "1");
        for name in REMOVED_VARIABLES {
            guard.env_remove(name);
        }
        let mut guard = guard.envs(PAGERS.map(|name| (name, "cat"))).spawn()?;
        let pipe = guard.stdout.take().map(|pipe| Receiver::from_owned_fd(pipe.into())).transpose()?;
        Ok(Self { guard, socket, reader: tokio::spawn(report(master, pipe, reports, sender, wrap)) })
    }

    /// Pauses or resumes the program and all its descendants.
    pub(in crate::programs) fn set_paused(&self, is_paused: bool) {
        signal_descendants(self.guard.id(), if is_paused { Signal::STOP } else { Signal::CONT });
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.reader.abort();
        // Both calls fail only if the guard has already exited.
        let _ = self.socket.shutdown(Shutdown::Write);
        let _ = self.guard.wait();
    }
}

/// Returns the two ends of a new pseudo-terminal: the nonblocking master, and the terminal for the program.
fn open_terminal() -> io::Result<(OwnedFd, OwnedFd)> {
    let master = super::platform::open_master()?;
    pty::grantpt(&master)?;
    pty::unlockpt(&master)?;
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let terminal = rustix::fs::open(pty::ptsname(&master, Vec::new())?.as_c_str(), flags, Mode::empty())?;
    tcsetwinsize(&terminal, SIZE)?;
    rustix::io::ioctl_fionbio(&master, true)?;
    Ok((master, terminal))
}

/// Forwards a program's output until its terminal is closed, and then reports its exit.
async fn report<T>(
    master: Receiver,
    pipe: Option<Receiver>,
    mut guard: tokio::net::UnixStream,
    sender: Sender<T>,
    wrap: impl Fn(Activity) -> T,
) {
    let (mut splitter, mut chunk) = (Splitter::default(), [0; CHUNK_BYTES]);
    let forward = async {
        // Reading fails when the last process has closed the terminal.
        while let Ok(length @ 1..) = read(&master, &mut chunk).await {
            let _ = sender.send(wrap(Activity::Output(splitter.feed(&chunk[..length])))).await;
            tokio::time::sleep(CHUNK_PAUSE).await;
        }
    };
    let capture = async {
        let Some(pipe) = pipe else { return };
        let mut bytes = Vec::new();
        let _ = pipe.take(MAX_CAPTURED_BYTES as u64 + 1).read_to_end(&mut bytes).await;
        let _ = sender.send(wrap(Activity::Captured(bytes))).await;
    };
    tokio::join!(forward, capture);
    let _ = sender.send(wrap(Activity::Output(splitter.finish().into_iter().collect()))).await;
    let mut report = Vec::new();
    let _ = guard.read_to_end(&mut report).await;
    let exit = serde_json::from_slice(&report)
        .unwrap_or_else(|_| Exit::NotStarted("its supervisor process was killed".to_owned()));
    let _ = sender.send(wrap(Activity::Exit(exit))).await;
}

/// Reads from a terminal. Unlike a pipe, a terminal may have more data after a short read. This function therefore
/// waits for a new readiness event only after a read returns `WouldBlock`.
async fn read(master: &Receiver, chunk: &mut [u8]) -> io::Result<usize> {
    loop {
        master.readable().await?;
        match master.try_read(chunk) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            result => return result,
        }
    }
}

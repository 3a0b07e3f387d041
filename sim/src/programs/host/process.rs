//! Starts a program on a pseudo-terminal, under a [guard](super::guard), and reads its output.
//!
//! Most runtimes buffer their output if it goes to a pipe. On a terminal they write each line at once, so the time at
//! which a line is read is close to the time at which it was printed.

use std::ffi::OsString;
use std::io;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};
use std::time::Duration;

use rustix::fs::{Mode, OFlags};
use rustix::process::Signal;
use rustix::pty::{self, OpenptFlags};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::Receiver;
use tokio::sync::mpsc::Sender;
use tokio::task::JoinHandle;

use super::guard::{self, Exit};
use super::lines::Splitter;
use super::tree::signal_descendants;

/// Size of a read from the terminal, and the pause after it. A program that writes faster is slowed down.
const CHUNK_BYTES: usize = 4096;
const CHUNK_PAUSE: Duration = Duration::from_millis(10);

/// Variables that would direct a Consul client away from its simulated agent.
const REMOVED_VARIABLES: [&str; 3] = ["CONSUL_HTTP_SSL", "CONSUL_RPC_ADDR", "CONSUL_GRPC_ADDR"];

/// Something that a process has done.
#[derive(Debug)]
pub(in crate::programs) enum Activity {
    Output(Vec<String>),
    /// The program and all its descendants are gone, and all output has been reported.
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
    /// Starts a program with additional environment variables. Its activities are wrapped by `wrap` and sent to `sender`.
    /// Must be called within a tokio runtime.
    pub(in crate::programs) fn start<T: Send + 'static>(
        command: &[OsString],
        variables: &[(&str, OsString)],
        sender: Sender<T>,
        wrap: impl Fn(Activity) -> T + Send + 'static,
    ) -> io::Result<Self> {
        let (master, terminal) = open_terminal()?;
        let (socket, guards_end) = UnixStream::pair()?;
        socket.set_nonblocking(true)?;
        let (master, reports) =
            (Receiver::from_owned_fd_unchecked(master)?, tokio::net::UnixStream::from_std(socket.try_clone()?)?);
        let mut guard = Command::new("/proc/self/exe");
        guard.arg0("lictor-sim").args([guard::COMMAND, "--"]).args(command);
        guard.stdin(OwnedFd::from(guards_end)).stdout(terminal.try_clone()?).stderr(terminal);
        guard.envs(variables.iter().cloned()).env("TERM", "dumb").env("NO_COLOR", "1");
        for name in REMOVED_VARIABLES {
            guard.env_remove(name);
        }
        for name in ["no_proxy", "NO_PROXY"] {
            let others = std::env::var(name).map(|hosts| format!(",{hosts}")).unwrap_or_default();
            guard.env(name, if others == ",*" { "*".to_owned() } else { format!("127.0.0.1{others}") });
        }
        Ok(Self { guard: guard.spawn()?, socket, reader: tokio::spawn(report(master, reports, sender, wrap)) })
    }

    /// Stops or continues the program and all its descendants.
    pub(in crate::programs) fn set_paused(&self, is_paused: bool) {
        signal_descendants(self.guard.id(), if is_paused { Signal::STOP } else { Signal::CONT });
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.reader.abort();
        // Both calls fail only if the guard is gone already.
        let _ = self.socket.shutdown(Shutdown::Write);
        let _ = self.guard.wait();
    }
}

/// Returns the two ends of a new pseudo-terminal: the nonblocking master, and the terminal for the program.
fn open_terminal() -> io::Result<(OwnedFd, OwnedFd)> {
    let master = pty::openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?;
    pty::grantpt(&master)?;
    pty::unlockpt(&master)?;
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let terminal = rustix::fs::open(pty::ptsname(&master, Vec::new())?.as_c_str(), flags, Mode::empty())?;
    rustix::io::ioctl_fionbio(&master, true)?;
    Ok((master, terminal))
}

/// Reports the output of a program until its terminal is closed, and then its exit.
async fn report<T>(
    master: Receiver,
    mut guard: tokio::net::UnixStream,
    sender: Sender<T>,
    wrap: impl Fn(Activity) -> T,
) {
    let (mut splitter, mut chunk) = (Splitter::default(), [0; CHUNK_BYTES]);
    // Reading fails when the last process has closed the terminal.
    while let Ok(length @ 1..) = read(&master, &mut chunk).await {
        let _ = sender.send(wrap(Activity::Output(splitter.feed(&chunk[..length])))).await;
        tokio::time::sleep(CHUNK_PAUSE).await;
    }
    let _ = sender.send(wrap(Activity::Output(splitter.finish().into_iter().collect()))).await;
    let mut report = Vec::new();
    let _ = guard.read_to_end(&mut report).await;
    let exit = serde_json::from_slice(&report)
        .unwrap_or_else(|_| Exit::NotStarted("the process that supervises it was killed".to_owned()));
    let _ = sender.send(wrap(Activity::Exit(exit))).await;
}

/// Reads from a terminal. Unlike a pipe, a terminal may have more data after a short read, so only a read that would block
/// waits for the next notification.
async fn read(master: &Receiver, chunk: &mut [u8]) -> io::Result<usize> {
    loop {
        master.readable().await?;
        match master.try_read(chunk) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            result => return result,
        }
    }
}

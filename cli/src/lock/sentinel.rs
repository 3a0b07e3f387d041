//! Observes the signals that a terminal sends to the command's process group.
//!
//! The command's own status does not show these signals, because a command may handle or ignore them. The *sentinel* is an
//! idle child of `lictor lock` that joins the command's group. It handles no signal, so each one stops or ends it.

use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use lictor_runtime::guard::this_program;
use nix::sys::signal::SigSet;
use rustix::process::{Pid, Resource, Rlimit, Signal, WaitId, WaitIdOptions, kill_process, setpgid, setrlimit, waitid};

/// The command-line argument that makes this program act as a sentinel.
pub(crate) const COMMAND: &str = "lock-sentinel";

/// How long `lictor lock` blocks while a sentinel joins the group.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A sentinel process, which ends when this value is dropped or this process dies.
pub(super) struct Sentinel {
    process: Child,
    socket: UnixStream,
}

/// The effect of a signal on a sentinel.
pub(super) enum Observed {
    Stopped(Signal),
    Ended,
}

impl Sentinel {
    /// Starts a sentinel in a group of its own. In the command's group, a signal could stop the new process before its
    /// `exec`, which would block this call.
    pub(super) fn start() -> io::Result<Self> {
        let (socket, theirs) = UnixStream::pair()?;
        socket.set_read_timeout(Some(JOIN_TIMEOUT))?;

        let mut command = Command::new(this_program()?);
        command.arg0("lictor").arg(COMMAND).process_group(0);
        command.stdin(OwnedFd::from(theirs.try_clone()?)).stdout(OwnedFd::from(theirs)).stderr(Stdio::null());
        Ok(Self { process: command.spawn()?, socket })
    }

    /// Moves the sentinel into `group`.
    pub(super) fn join(&mut self, group: i32) {
        // This fails if the command has already ended. After a timeout, the sentinel still joins later.
        let _ = self.socket.write_all(&group.to_le_bytes()).and_then(|()| self.socket.read_exact(&mut [0]));
    }

    /// Returns a new stop of the sentinel, or its end. Does not block.
    pub(super) fn poll(&mut self) -> Option<Observed> {
        if self.process.try_wait().ok()?.is_some() {
            return Some(Observed::Ended);
        }
        let id = WaitId::Pid(Pid::from_child(&self.process));
        let status = waitid(id, WaitIdOptions::STOPPED | WaitIdOptions::NOHANG).ok()??;
        Signal::from_named_raw(status.stopping_signal()?).map(Observed::Stopped)
    }

    /// Ends the sentinel, and returns the fatal signal that it has received, if any.
    pub(super) fn end(&mut self) -> Option<i32> {
        // SIGKILL would hide a signal that is still pending, so it is only for a sentinel that cannot run.
        let _ = self.socket.shutdown(Shutdown::Write);
        if matches!(self.process.try_wait(), Ok(None)) {
            let id = Pid::from_child(&self.process);
            let _ = kill_process(id, Signal::CONT);
            let _ = waitid(WaitId::Pid(id), WaitIdOptions::EXITED | WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT);
            let _ = self.process.kill();
        }
        self.process.wait().ok()?.signal()
    }
}

impl Drop for Sentinel {
    fn drop(&mut self) {
        self.end();
    }
}

/// Runs the sentinel process. Standard input and standard output are a socket to `lictor lock`.
pub(crate) fn run() -> ExitCode {
    if serve().is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn serve() -> io::Result<()> {
    // Ctrl-\ must not leave a core file of this process.
    setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })?;
    let mut group = [0; 4];
    io::stdin().read_exact(&mut group)?;

    // The parent waits for the confirmation, so no signal may take effect before it.
    SigSet::all().thread_set_mask()?;
    setpgid(None, Pid::from_raw(i32::from_le_bytes(group).max(0)))?;
    io::stdout().write_all(b"\n")?;
    io::stdout().flush()?;
    SigSet::empty().thread_set_mask()?;

    io::copy(&mut io::stdin(), &mut io::sink()).map(drop)
}

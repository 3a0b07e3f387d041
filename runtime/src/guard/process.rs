//! The guard process. It runs a command on behalf of a parent process, and kills the command if the parent dies.

use std::ffi::OsString;
use std::io::{self, IoSliceMut, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitCode, Stdio};

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, recvmsg};
use rustix::process::{
    Pid, Resource, Rlimit, Signal, WaitId, WaitIdOptions, WaitIdStatus, getrlimit, kill_process, kill_process_group,
    setrlimit, waitid,
};
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio::signal::unix::{SignalKind, signal};

use super::{ENDED, FAILED, GROUP, INPUT, MESSAGE_BYTES, RELEASE, STARTED};
use crate::{descendants, platform, process_table};

/// The signals that the guard ignores, so that it does not exit before its parent. SIGKILL cannot be ignored.
const IGNORED_SIGNALS: [SignalKind; 4] =
    [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::quit(), SignalKind::terminate()];

/// Runs the guard process. The guard starts the command given by the arguments after [`COMMAND`](super::COMMAND). The
/// guard keeps running until the parent process releases it or exits.
///
/// Standard input must be a socket that is connected to the parent.
pub fn run(arguments: &[OsString]) -> ExitCode {
    let served = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()
        .and_then(|runtime| runtime.block_on(serve(arguments)));
    match served {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("lictor {}: {error}", super::COMMAND);
            ExitCode::FAILURE
        }
    }
}

async fn serve(arguments: &[OsString]) -> io::Result<()> {
    let [group, input, files, program, arguments @ ..] = arguments else {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "this command is for Lictor's internal use and cannot be run directly",
        ));
    };
    let socket = StdUnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut ignored = IGNORED_SIGNALS.into_iter().map(signal).collect::<io::Result<Vec<_>>>()?;
    let mut child_signals = signal(SignalKind::child())?;

    let input = if input == INPUT { Stdio::from(receive_input(&socket)?) } else { Stdio::null() };
    if let Some(files) = files.to_str().and_then(|files| files.parse().ok()) {
        let limit = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: Some(files), ..limit })?;
    }
    let mut command = Command::new(program);
    command.args(arguments).stdin(input);
    let has_group = group == GROUP;
    if has_group {
        command.process_group(0);
        // Without this, a descendant in another group cannot be traced to the command once its parent has exited.
        let _ = platform::adopt_orphans();
    }
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => return send_message(&socket, FAILED, error.raw_os_error().unwrap_or_default()),
    };
    drop(command);
    let guarded = GuardedProcess::of(&child, has_group)?;
    // The guard must close its copies of the command's stdout and stderr, because readers see EOF only after all
    // writers have closed.
    let nowhere = std::fs::File::options().write(true).open("/dev/null")?;
    rustix::stdio::dup2_stdout(&nowhere)?;
    rustix::stdio::dup2_stderr(&nowhere)?;
    // If this fails, the parent has exited, and the read below returns EOF.
    let _ = send_message(&socket, STARTED, guarded.number.as_raw_nonzero().get());

    socket.set_nonblocking(true)?;
    let mut reader = UnixStream::from_std(socket.try_clone()?)?;
    let (mut reported, mut byte) = (false, [0]);
    loop {
        tokio::select! {
            biased;
            count = reader.read(&mut byte) => match count {
                Ok(1) if byte[0] != RELEASE => guarded.send(Signal::from_named_raw(byte[0].into())),
                Ok(1) if reported => break,
                _ => {
                    guarded.kill_other_groups();
                    guarded.send(Some(Signal::KILL));
                    break;
                }
            },
            _ = child_signals.recv() => {
                // Most signals only report the command's own end.
                if reported || guarded.ended()?.is_none() {
                    guarded.reap_orphans();
                }
            }
        }
        if !reported && let Some(status) = guarded.ended()? {
            reported = true;
            let _ = send_message(&socket, ENDED, raw(&status));
        }
    }
    drop(ignored.drain(..));
    child.wait().map(drop)
}

/// The guarded command. The process is not reaped until the guard exits, so its process ID cannot be reused.
struct GuardedProcess {
    number: Pid,
    has_group: bool,
}

impl GuardedProcess {
    fn of(child: &Child, has_group: bool) -> io::Result<Self> {
        let number = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
        Ok(Self { number: number.ok_or_else(|| io::Error::other("the child process has no process ID"))?, has_group })
    }

    fn send(&self, signal: Option<Signal>) {
        let Some(signal) = signal else { return };
        // Ignore errors, because the process may already have exited.
        let _ =
            if self.has_group { kill_process_group(self.number, signal) } else { kill_process(self.number, signal) };
    }

    /// Kills the groups that the command's descendants have created.
    fn kill_other_groups(&self) {
        if self.has_group {
            for group in descendants::groups(self.number, true, &[]) {
                // All processes may have exited already.
                let _ = kill_process_group(group, Signal::KILL);
            }
        }
    }

    /// Reaps the adopted processes that have exited.
    fn reap_orphans(&self) {
        for orphan in process_table::ids().filter_map(Pid::from_raw).filter(|id| *id != self.number) {
            // This fails for a process that is not a child.
            let _ = waitid(WaitId::Pid(orphan), WaitIdOptions::EXITED | WaitIdOptions::NOHANG);
        }
    }

    /// Returns the command's exit status if it has exited, without reaping the process.
    fn ended(&self) -> io::Result<Option<WaitIdStatus>> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
        Ok(waitid(WaitId::Pid(self.number), options)?.filter(has_ended))
    }
}

/// Returns whether a status reports the end of a process. On macOS, `waitid` also reports a stop, even with `WEXITED`.
fn has_ended(status: &WaitIdStatus) -> bool {
    status.exited() || status.killed() || status.dumped()
}

/// Encodes an exit status as `wait` does.
fn raw(status: &WaitIdStatus) -> i32 {
    /// The status bit that indicates a core dump.
    const DUMPED: i32 = 0x80;
    match (status.exit_status(), status.terminating_signal()) {
        (Some(code), _) => (code & 0xff) << 8,
        (None, signal) => signal.unwrap_or_default() | if status.dumped() { DUMPED } else { 0 },
    }
}

fn send_message(mut socket: &StdUnixStream, tag: u8, number: i32) -> io::Result<()> {
    let mut message = [0; MESSAGE_BYTES];
    message[0] = tag;
    message[1..].copy_from_slice(&number.to_le_bytes());
    socket.write_all(&message)
}

/// Receives the file descriptor for the command's standard input from the parent.
fn receive_input(socket: &StdUnixStream) -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let mut byte = [0];
    recvmsg(socket, &mut [IoSliceMut::new(&mut byte)], &mut ancillary, platform::RECEIVE_CLOEXEC)?;
    let handed = ancillary.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut handed) => handed.next(),
        _ => None,
    });
    handed.ok_or_else(|| io::Error::other("the parent process did not pass a file descriptor for standard input"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stopped_child_has_not_ended() {
        let mut child = Command::new("sleep").arg("1000").spawn().unwrap();
        let guarded = GuardedProcess::of(&child, false).unwrap();
        // With `STOPPED`, Linux reports what macOS reports unasked.
        let wait_for = |event| waitid(WaitId::Pid(guarded.number), event | WaitIdOptions::NOWAIT).unwrap().unwrap();

        guarded.send(Some(Signal::STOP));
        let stop = wait_for(WaitIdOptions::STOPPED);
        let while_stopped = guarded.ended().unwrap();
        guarded.send(Some(Signal::KILL));
        wait_for(WaitIdOptions::EXITED);
        let end = guarded.ended().unwrap();
        child.wait().unwrap();

        assert!(stop.stopped() && !has_ended(&stop) && while_stopped.is_none());
        assert_eq!(end.as_ref().map(raw), Some(Signal::KILL.as_raw()));
    }
}

//! Acts as the init process when `lictor agent` is PID 1 of a container. PID 1 inherits all orphaned processes and must
//! reap them. This process therefore starts the agent as a child, and then only forwards signals and reaps processes.
//!
//! The agent gets its own process group. Otherwise it would receive each terminal signal twice, and the duplicate of a
//! Ctrl-C would abort the graceful leave.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use lictor_runtime::guard::this_program;
use rustix::process::{Pid, Signal, WaitOptions, wait};
use tokio::signal::unix::{Signal as Stream, SignalKind, signal};

use super::signals;

/// The offset that is added to a signal number to form the exit status of a killed process.
const SIGNAL_EXIT_OFFSET: i32 = 128;

/// Returns whether this process is PID 1.
pub(crate) fn is_pid_one() -> bool {
    std::process::id() == 1
}

/// Runs this program again as a child with the same arguments, and returns its exit status.
pub(crate) fn run() -> Result<ExitCode, String> {
    let failed = |error: std::io::Error| format!("Error starting agent: {error}");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
    runtime.block_on(async {
        let mut exits = signal(SignalKind::child()).map_err(failed)?;
        // SIGQUIT ends the agent by its default action, which does not apply to PID 1.
        let mut forwarded = Vec::new();
        for kind in signals::handled().chain([Signal::QUIT.as_raw()]).map(SignalKind::from_raw) {
            forwarded.push((kind, signal(kind).map_err(failed)?));
        }

        let program = this_program().map_err(failed)?;
        let mut command = Command::new(program);
        let mut arguments = std::env::args_os();
        // The child keeps the program's name, which may be `consul`.
        command.arg0(arguments.next().unwrap_or_default());
        let child = command.args(arguments).process_group(0).spawn().map_err(failed)?;
        let number = i32::try_from(child.id())
            .ok()
            .and_then(Pid::from_raw)
            .ok_or("Error starting agent: the child process has an invalid process ID")?;

        for (kind, stream) in forwarded {
            tokio::spawn(forward(kind, stream, number));
        }
        loop {
            exits.recv().await;
            while let Ok(Some((ended, status))) = wait(WaitOptions::NOHANG) {
                if ended == number {
                    let code =
                        status.exit_status().or(status.terminating_signal().map(|signal| SIGNAL_EXIT_OFFSET + signal));
                    return Ok(ExitCode::from(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)));
                }
            }
        }
    })
}

/// Sends each signal of a stream on to the agent.
#[expect(unsafe_code, reason = "neither rustix nor nix can send a real-time signal")]
async fn forward(kind: SignalKind, mut stream: Stream, agent: Pid) {
    while stream.recv().await.is_some() {
        // Ignore errors. If the agent has already exited, SIGCHLD arrives next.
        // SAFETY: `kill` takes two integers, and accesses no memory of this process.
        unsafe { nix::libc::kill(agent.as_raw_nonzero().get(), kind.as_raw_value()) };
    }
}

//! Acts as the init process when `lictor agent` is PID 1 of a container. PID 1 inherits all orphaned processes and must
//! reap them. This process therefore starts the agent as a child, and then only forwards signals and reaps processes.
//!
//! The agent gets its own process group. Otherwise it would receive each terminal signal twice, and the duplicate of a
//! Ctrl-C would abort the graceful leave.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use lictor_runtime::guard::this_program;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};

use crate::support::signals::Signals;

/// The signals that the agent handles, and SIGCHLD.
const HANDLED: [Signal; 8] =
    [Signal::CHILD, Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2, Signal::ALARM];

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
        let mut signals = Signals::new(&HANDLED).map_err(failed)?;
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
        loop {
            let signal = signals.next().await;
            if signal != Signal::CHILD {
                // Ignore errors. If the child has already exited, SIGCHLD arrives next.
                let _ = kill_process(number, signal);
                continue;
            }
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

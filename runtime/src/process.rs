//! Ties the agent's commands to its tasks. [`crate::child`] starts and stops their processes.
//!
//! A command is finished when it has exited *and* no process holds its output open. As in Consul, background processes
//! that share the command's output count as part of the command. A background process with its own output is left
//! alone when the command finishes, and a daemon always is.
//!
//! A guard process can supervise each command, and kills the command if the agent dies (see [`crate::guard`]). A
//! command without a guard outlives the agent.

pub(crate) mod children;

use std::future::pending;
use std::io::{self, PipeWriter, Write};
use std::os::unix::fs::PermissionsExt;
use std::sync::PoisonError;

use tempfile::TempPath;
use tokio::net::unix::pipe;
use tokio::process::Command;
use tokio::sync::oneshot;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::child::{Child, STARTING};
use crate::task_tracker::TaskTracker;

/// Returns the shell for running command lines: `$SHELL`, or else `/bin/sh`. Ignores shells such as `nologin`, which
/// service accounts often have.
#[must_use]
pub fn shell() -> String {
    shell_of(std::env::var("SHELL").ok())
}

fn shell_of(given: Option<String>) -> String {
    let works = |shell: &String| !["", "nologin", "false"].contains(&shell.rsplit('/').next().unwrap_or_default());
    given.filter(works).unwrap_or_else(|| "/bin/sh".to_owned())
}

/// Environment variables as pairs of name and value.
type Env = [(String, String)];

/// A command of the agent. Dropping this value stops the command in the background, so that a timeout is reported without
/// waiting for the grace period.
pub(crate) struct Tracked {
    /// The command, which is `None` only during the drop.
    running: Option<Running>,
    tasks: TaskTracker,
}

struct Running {
    child: Child,
    output: pipe::Receiver,
    /// The token that makes a stopping agent wait for this command.
    _token: TaskTrackerToken,
}

impl Tracked {
    /// Starts a program without standard input. Without `errors`, standard output and standard error share one pipe, so
    /// that they stay in order.
    pub(crate) async fn start(
        tasks: &TaskTracker,
        program: &[&str],
        env: &Env,
        errors: Option<PipeWriter>,
    ) -> io::Result<Self> {
        let stopping = || io::Error::other("the agent is stopping");
        let token = tasks.admit_command().ok_or_else(stopping)?;
        let (reader, writer) = io::pipe()?;
        let output = pipe::Receiver::from_owned_fd(reader.into())?;
        let errors = errors.map_or_else(|| writer.try_clone(), Ok)?;

        let program: Vec<String> = program.iter().map(|word| (*word).to_owned()).collect();
        let env = env.to_vec();
        let prepare = |command: &mut Command| {
            command.envs(env).stdout(writer).stderr(errors);
        };

        // The command runs before its guard has reported the start. A separate task awaits that report, so that a command
        // that is cancelled meanwhile still gets its grace period.
        let (report, started) = oneshot::channel();
        let own = tasks.clone();
        tasks.spawn(async move {
            let child = Child::start_prepared(&program, None, own.guard(), prepare).await;
            let running = child.map(|child| Running { child, output, _token: token });
            let _ = report.send(running.map(|running| Self { running: Some(running), tasks: own }));
        });
        started.await.map_err(|_| stopping())?
    }

    pub(crate) fn child(&mut self) -> &mut Child {
        &mut self.running().child
    }

    pub(crate) fn output(&mut self) -> &mut pipe::Receiver {
        &mut self.running().output
    }

    fn running(&mut self) -> &mut Running {
        self.running.as_mut().expect("the command exists until this value is dropped")
    }
}

impl Drop for Tracked {
    fn drop(&mut self) {
        if let Some(running) = self.running.take() {
            self.tasks.spawn_last(running.finish(self.tasks.clone()));
        }
    }
}

impl Running {
    /// Stops the command unless it has ended, and reaps it. The end of the agent cuts the grace period short.
    async fn finish(mut self, tasks: TaskTracker) {
        if !self.child.has_ended() {
            self.child.terminate();
            // A command that prints during its cleanup would die of a closed pipe, and block on a full one.
            let discarding = async {
                let _ = tokio::io::copy(&mut self.output, &mut tokio::io::sink()).await;
                pending::<()>().await;
            };
            tokio::select! {
                _ = self.child.ended() => {}
                () = tasks.cancelled() => {}
                () = discarding => {}
            }
        }
        self.child.reap().await;
    }
}

/// Writes a program to a file that only the agent's user can read. The file is removed when the returned path is
/// dropped.
pub(crate) fn write_program(program: &[u8]) -> io::Result<TempPath> {
    let _alone = STARTING.write().unwrap_or_else(PoisonError::into_inner);
    let owner_only = std::fs::Permissions::from_mode(0o700);
    let mut file = tempfile::Builder::new().prefix("lictor-exec-").permissions(owner_only).tempfile()?;
    file.write_all(program)?;
    Ok(file.into_temp_path())
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nologin_shell_falls_back_to_sh() {
        let shell = |given: &str| shell_of(Some(given.to_owned()));
        assert_eq!((shell("/bin/bash"), shell_of(None)), ("/bin/bash".to_owned(), "/bin/sh".to_owned()));
        for refusing in ["", "/usr/sbin/nologin", "/bin/false"] {
            assert_eq!(shell(refusing), "/bin/sh");
        }
    }
}

/// Helpers for tests that run commands.
#[cfg(test)]
pub(crate) mod testing {
    use std::path::Path;
    use std::sync::mpsc::{Receiver, channel};
    use std::time::{Duration, Instant};

    use tokio::runtime::Handle;

    use crate::event::Event;
    use crate::task_tracker::{TaskTracker, TaskTrackerEnd};

    pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

    pub(crate) fn tasks() -> (TaskTracker, TaskTrackerEnd, Receiver<Event>) {
        let (events, inbox) = channel();
        let (tasks, end) = TaskTracker::new(Handle::current(), events);
        (tasks, end, inbox)
    }

    /// Waits until `file` contains `count` process IDs, and returns them.
    pub(crate) async fn numbers(file: &Path, count: usize) -> Vec<i32> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let text = std::fs::read_to_string(file).unwrap_or_default();
            if text.ends_with('\n') && text.lines().count() == count {
                return text.lines().map(|line| line.trim().parse().unwrap()).collect();
            }
            assert!(Instant::now() < deadline, "the command has not begun");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Waits until a process has exited. If it is a child of this process, also waits until it has been reaped.
    pub(crate) async fn gone(number: i32) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let stat = std::fs::read_to_string(format!("/proc/{number}/stat")).unwrap_or_default();
            let mut fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
            let (state, parent) = (fields.next().unwrap_or_default(), fields.next().unwrap_or_default());
            // Another parent may reap the process later, so a zombie with a different parent counts as gone.
            if stat.is_empty() || (state == "Z" && parent != std::process::id().to_string()) {
                return;
            }
            assert!(Instant::now() < deadline, "process {number} is still there: {stat}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Returns a command that hangs with a child and a grandchild. All three processes hold the output open, ignore
    /// SIGTERM, and write their process ID to `file`.
    pub(crate) fn hanging(file: &Path) -> String {
        let file = file.display();
        format!(
            "trap '' TERM INT HUP; (trap '' TERM; sh -c 'echo $$ >>{file}; exec sleep 1000' & \
             sh -c 'echo $PPID >>{file}'; wait) & echo $$ >>{file}; wait"
        )
    }
}

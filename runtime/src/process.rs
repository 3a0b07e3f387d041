//! Runs local commands and manages their process groups.
//!
//! A command is finished when it has exited *and* no process holds its output open. As in Consul, background processes
//! that share the command's output count as part of the command. A background process with its own output or its own
//! process group is left alone.
//!
//! A guard process can supervise each command, and kills the command if the agent dies (see [`crate::guard`]). A
//! command without a guard outlives the agent.

pub(crate) mod children;

use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::process::{ExitStatus, Stdio};
use std::sync::{PoisonError, RwLock};

use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempPath;
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};

use crate::guard::{Guard, Guarded, Order};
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

/// A lock that keeps processes from starting while a program file is being written. A new process briefly inherits all
/// open files, and the kernel refuses to execute a file that is open for writing ("text file busy"). Take the read lock
/// to start a process, and the write lock to write a program.
static STARTING: RwLock<()> = RwLock::new(());

/// Environment variables as pairs of name and value.
type Env = [(String, String)];

/// A process group whose leader has not been reaped. The OS cannot reuse the group's ID until the leader is reaped.
/// Dropping this value kills all processes in the group.
pub(crate) struct Group {
    leader: Option<Leader>,
    /// Whether the process group has been signalled to terminate. If so, all remaining processes in the group are
    /// killed when the group's leader exits.
    is_ending: bool,
    tasks: TaskTracker,
}

/// The leader of a process group.
enum Leader {
    /// A child of this process.
    Child(Child, Pid),
    /// A child of a guard.
    Guarded(Guarded),
}

impl Group {
    /// Starts a program without standard input. Standard output and standard error share one pipe, so that they stay in
    /// order.
    pub(crate) async fn start(tasks: &TaskTracker, program: &[&str]) -> io::Result<(Self, pipe::Receiver)> {
        Self::start_with_env(tasks, program, &[]).await
    }

    /// Starts a program as [`start`](Self::start) does, with additional environment variables.
    async fn start_with_env(tasks: &TaskTracker, program: &[&str], env: &Env) -> io::Result<(Self, pipe::Receiver)> {
        let (reader, writer) = io::pipe()?;
        let reader = pipe::Receiver::from_owned_fd(reader.into())?;
        Ok((Self::start_writing_to(tasks, program, env, writer.try_clone()?, writer).await?, reader))
    }

    /// Starts a program with these pipes as its standard output and standard error, and without standard input.
    pub(crate) async fn start_writing_to(
        tasks: &TaskTracker,
        program: &[&str],
        env: &Env,
        output: io::PipeWriter,
        errors: io::PipeWriter,
    ) -> io::Result<Self> {
        let (name, arguments) = program.split_first().ok_or_else(|| invalid("there is no command to run"))?;
        let leader = match tasks.guard() {
            None => start(name, arguments, env, output, errors)?,
            Some(guard) => Leader::Guarded(start_guarded(guard, name, arguments, env, output, errors)?),
        };
        let mut group = Self { leader: Some(leader), is_ending: false, tasks: tasks.clone() };
        if let Some(Leader::Guarded(guarded)) = &mut group.leader {
            guarded.started().await?;
        }
        Ok(group)
    }

    /// Sends a signal to all processes in the group.
    pub(crate) fn signal(&mut self, signal: Signal) {
        self.is_ending = true;
        let sent = match &self.leader {
            Some(Leader::Child(_, number)) => kill_process_group(*number, signal).map_err(io::Error::from),
            Some(Leader::Guarded(guarded)) => guarded.signal(signal),
            None => return,
        };
        if let Err(error) = sent {
            tracing::warn!("cannot send {signal:?} to a command's process group: {error}");
        }
    }

    /// Waits for the process group's leader to exit. Afterwards, no more signals can be sent to the group.
    pub(crate) async fn wait(&mut self) -> io::Result<ExitStatus> {
        let status = match &mut self.leader {
            Some(Leader::Child(child, _)) => child.wait().await?,
            Some(Leader::Guarded(guarded)) => guarded.wait().await?,
            None => return Err(io::Error::other("internal error: the command's exit status was already collected")),
        };
        // These signals fail harmlessly if the group is empty. The group's ID cannot be reused while a process remains
        // in it.
        match self.leader.take() {
            Some(Leader::Child(_, number)) if self.is_ending => {
                let _ = kill_process_group(number, Signal::KILL);
            }
            Some(Leader::Guarded(guarded)) => {
                if self.is_ending {
                    let _ = guarded.signal(Signal::KILL);
                }
                self.end_guard(guarded);
            }
            _ => {}
        }
        Ok(status)
    }

    /// Stops the guard process that supervises a command, and reaps that process in the background.
    fn end_guard(&self, guarded: Guarded) {
        if let Some(mut guard) = guarded.end() {
            self.tasks.spawn_last(async move {
                let _ = guard.wait().await;
            });
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        match self.leader.take() {
            Some(Leader::Child(mut leader, number)) => {
                let _ = kill_process_group(number, Signal::KILL);
                // Reap the process, or it would remain a zombie.
                self.tasks.spawn_last(async move {
                    let _ = leader.wait().await;
                });
            }
            Some(Leader::Guarded(guarded)) => self.end_guard(guarded),
            None => {}
        }
    }
}

fn start(
    name: &str,
    arguments: &[&str],
    env: &Env,
    output: io::PipeWriter,
    errors: io::PipeWriter,
) -> io::Result<Leader> {
    let mut command = Command::new(name);
    command.args(arguments).envs(env.iter().cloned()).process_group(0).kill_on_drop(true);
    command.stdin(Stdio::null()).stdout(output).stderr(errors);
    let child = {
        let _starting = STARTING.read().unwrap_or_else(PoisonError::into_inner);
        command.spawn()?
    };
    let number = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
    let number = number.ok_or_else(|| io::Error::other("the child process has no process ID"))?;
    Ok(Leader::Child(child, number))
}

fn start_guarded(
    guard: &Guard,
    name: &str,
    arguments: &[&str],
    env: &Env,
    output: io::PipeWriter,
    errors: io::PipeWriter,
) -> io::Result<Guarded> {
    let arguments: Vec<OsString> = arguments.iter().map(OsString::from).collect();
    let order = Order { program: OsStr::new(name), arguments: &arguments, group: true, input: None };
    let _starting = STARTING.read().unwrap_or_else(PoisonError::into_inner);
    Guarded::spawn(guard, &order, |command| {
        command.envs(env.iter().cloned()).stdout(output).stderr(errors);
    })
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

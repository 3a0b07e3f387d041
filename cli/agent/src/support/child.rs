//! A child process that runs a user's command, either under a lock or as the handler of a watch.
//!
//! The child normally gets its own process group, which has two effects. First, killing the child also kills its
//! descendants. Second, a terminal signal reaches the child only once, when this program forwards it. The exception is
//! a child that reads from a terminal. That child stays in this program's group, because only the foreground group may
//! read from the terminal.
//!
//! If this program is killed with SIGKILL, the guard process kills the child and its group.

use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal as _, PipeWriter};
use std::os::fd::BorrowedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitStatus, Stdio};

use lictor_runtime::guard::{Guard, Guarded, Order};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::Command;

use super::signals::go_name;

/// A running child process, which is killed when this value is dropped.
pub struct Child {
    process: Process,
    id: Option<Pid>,
    /// Whether the child runs in its own process group.
    grouped: bool,
    ended: bool,
}

enum Process {
    /// A direct child of this process.
    Own(tokio::process::Child),
    /// A child of the guard process.
    Guarded(Guarded),
}

impl Child {
    /// Starts a command with additional environment variables. If a guard is given, the command runs under a guard
    /// process.
    pub async fn start(
        program: &[String],
        input: Option<BorrowedFd<'_>>,
        variables: &[(&str, String)],
        guard: Option<&Guard>,
    ) -> io::Result<Self> {
        Self::start_with_output(program, input, None, variables, guard).await
    }

    /// Starts a command like [`start`](Self::start), but redirects its standard output and standard error to `output`,
    /// if given.
    pub async fn start_with_output(
        program: &[String],
        input: Option<BorrowedFd<'_>>,
        output: Option<PipeWriter>,
        variables: &[(&str, String)],
        guard: Option<&Guard>,
    ) -> io::Result<Self> {
        let output = output.map(|writer| Ok::<_, io::Error>((writer.try_clone()?, writer))).transpose()?;
        let [name, arguments @ ..] = program else { return Err(io::ErrorKind::InvalidInput.into()) };
        let grouped = !input.is_some_and(|input| input.is_terminal());
        let prepare = |command: &mut Command| {
            command.envs(variables.iter().map(|(name, value)| (*name, value)));
            if let Some((stdout, stderr)) = output {
                command.stdout(stdout).stderr(stderr);
            }
        };
        let Some(guard) = guard else {
            let mut command = Command::new(name);
            command.args(arguments).kill_on_drop(true);
            prepare(&mut command);
            command.stdin(match input {
                Some(input) => Stdio::from(input.try_clone_to_owned()?),
                None => Stdio::null(),
            });
            if grouped {
                command.process_group(0);
            }
            let process = command.spawn()?;
            let id = process.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
            return Ok(Self { process: Process::Own(process), id, grouped, ended: false });
        };
        let arguments: Vec<OsString> = arguments.iter().map(OsString::from).collect();
        let order = Order { program: OsStr::new(name), arguments: &arguments, group: grouped, input };
        let mut guarded = Guarded::spawn(guard, &order, prepare)?;
        guarded.started().await?;
        Ok(Self { id: guarded.number(), process: Process::Guarded(guarded), grouped, ended: false })
    }

    /// Returns the process ID, or 0 if it is unknown.
    pub fn id(&self) -> i32 {
        self.id.map_or(0, |id| id.as_raw_nonzero().get())
    }

    /// Waits for the process to end.
    pub async fn ended(&mut self) -> io::Result<ExitStatus> {
        let status = match &mut self.process {
            Process::Own(process) => process.wait().await,
            Process::Guarded(guarded) => guarded.wait().await,
        };
        self.ended = true;
        status
    }

    /// Sends a signal to the process and its group.
    pub fn signal(&self, signal: Signal) {
        if !self.ended {
            self.send(signal);
        }
    }

    fn send(&self, signal: Signal) {
        let Some(id) = self.id else { return };
        // Ignore errors, because the process may have exited already.
        let _ = match &self.process {
            Process::Guarded(guarded) => guarded.signal(signal),
            Process::Own(_) if self.grouped => kill_process_group(id, signal).map_err(io::Error::from),
            Process::Own(_) => kill_process(id, signal).map_err(io::Error::from),
        };
    }

    /// Sends SIGTERM, and SIGCONT in case the process is stopped.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
        self.signal(Signal::CONT);
    }

    /// Kills the process.
    pub fn kill(&self) {
        self.signal(Signal::KILL);
    }

    /// Kills any processes left in the child's process group after the child has exited. This is safe because a group
    /// ID cannot be reused while the group has members.
    pub fn kill_group(&self) {
        if self.grouped {
            self.send(Signal::KILL);
        }
    }
}

/// Returns the program and arguments that run `line` in a shell.
pub fn shell_command(line: &str) -> Vec<String> {
    vec![lictor_runtime::shell(), "-c".to_owned(), line.to_owned()]
}

/// Describes an exit status in Go's wording.
pub fn describe_status(status: ExitStatus) -> String {
    if let Some(code) = status.code() {
        return format!("exit status {code}");
    }
    let Some(name) = status.signal().and_then(Signal::from_named_raw).and_then(go_name) else {
        return format!("signal: signal {}", status.signal().unwrap_or_default());
    };
    let dump = if status.core_dumped() { " (core dumped)" } else { "" };
    format!("signal: {name}{dump}")
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn ended(line: &str) -> String {
        let program = ["/bin/sh", "-c", line].map(str::to_owned);
        let mut child = Child::start(&program, None, &[("MARK", "true".to_owned())], None).await.unwrap();
        describe_status(child.ended().await.unwrap())
    }

    #[tokio::test]
    async fn exit_statuses_use_go_wording() {
        assert_eq!(ended("exit 3").await, "exit status 3");
        assert_eq!(ended("kill -TERM $$").await, "signal: terminated");
        assert_eq!(ended("test \"$MARK\" = true").await, "exit status 0");
    }

    #[tokio::test]
    async fn signals_reach_the_whole_process_group() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().display();
        // The inner shell records the signal, and the outer shell waits for the inner shell. Standard error is closed
        // because a shell prints a message when a signal kills its child.
        let line = format!(
            "exec 2>/dev/null; sh -c 'trap \"echo inner >> {path}; exit\" TERM; echo up >> {path}; while :; do sleep 0.01; done' & wait; wait"
        );
        let program = ["/bin/sh".to_owned(), "-c".to_owned(), format!("trap : TERM; {line}")];
        let mut child = Child::start(&program, None, &[], None).await.unwrap();
        let read = || std::fs::read_to_string(file.path()).unwrap();
        while !read().contains("up") {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
        child.terminate();
        child.ended().await.unwrap();
        assert!(read().contains("inner"));
    }
}

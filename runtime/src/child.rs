//! Starts and stops the commands of locks, watches, remote execution and script checks. This module is shared with the
//! `lictor` binary, and is not a stable interface.
//!
//! A command always leads its own process group. Signals therefore reach its descendants, and the command cannot read
//! from a terminal unless its owner makes that group the foreground group. On Linux, "the group" below includes the groups
//! that the descendants create, unless they call `setsid`.
//!
//! A command is stopped with SIGTERM to the group. SIGKILL follows when the group is empty or [`GRACE`] has passed. The
//! leader's exit does not end the grace period, because a shell dies at once while its worker is still cleaning up. A
//! command that ends by itself may leave processes running.

mod members;

use std::ffi::{OsStr, OsString};
use std::io::{self, PipeWriter};
use std::os::fd::BorrowedFd;
use std::process::{ExitStatus, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::Command;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout, timeout_at};

use crate::descendants;
use crate::guard::{Guard, Guarded, Order};

/// The longest time between SIGTERM and SIGKILL.
pub const GRACE: Duration = Duration::from_secs(5);

/// How long to wait for a group to become empty after SIGKILL. A process may belong to another user, or hang in the kernel.
pub(crate) const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// A lock that keeps processes from starting while a program file is being written. A new process briefly inherits all
/// open files, and the kernel refuses to execute a file that is open for writing ("text file busy"). Take the read lock
/// to start a process, and the write lock to write a program.
pub(crate) static STARTING: RwLock<()> = RwLock::new(());

/// A command and its process group. Dropping this value kills the group at once, unless the command has ended.
#[derive(Debug)]
pub struct Child {
    leader: Leader,
    group: OwnedGroup,
}

/// The first process of a command.
#[derive(Debug)]
enum Leader {
    /// A child of this process.
    Direct(tokio::process::Child),
    /// A child of a guard.
    Guarded(Guarded),
}

/// A process group that is killed on drop, unless its command has ended.
#[derive(Debug)]
struct OwnedGroup {
    /// The group's ID, which cannot be reused while the group has a member or its leader has not been reaped.
    id: Pid,
    stage: Stage,
    has_guard: bool,
    /// The descendants' groups that have been stopped or terminated. An ID is kept only while it cannot be reused.
    others: Mutex<Vec<Pid>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Running,
    /// The group has received SIGTERM.
    Terminating {
        kill_at: Instant,
    },
    /// The group has received SIGKILL.
    Killed,
    /// The owner has collected the exit status.
    Ended,
}

impl Child {
    /// Starts a command with additional environment variables. A `guard` kills the command if this process dies.
    ///
    /// If `output` is given, it receives the standard output and the standard error.
    pub async fn start(
        program: &[String],
        input: Option<BorrowedFd<'_>>,
        output: Option<PipeWriter>,
        variables: &[(&str, String)],
        guard: Option<&Guard>,
    ) -> io::Result<Self> {
        let errors = output.as_ref().map(PipeWriter::try_clone).transpose()?;
        let prepare = |command: &mut Command| {
            command.envs(variables.iter().cloned());
            if let Some((output, errors)) = output.zip(errors) {
                command.stdout(output).stderr(errors);
            }
        };
        Self::start_prepared(program, input, guard, prepare).await
    }

    /// Starts a command. `prepare` sets its outputs and its environment.
    pub(crate) async fn start_prepared(
        program: &[impl AsRef<OsStr>],
        input: Option<BorrowedFd<'_>>,
        guard: Option<&Guard>,
        prepare: impl FnOnce(&mut Command),
    ) -> io::Result<Self> {
        let words: Vec<OsString> = program.iter().map(OsString::from).collect();
        let [program, arguments @ ..] = &words[..] else {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "there is no command to run"));
        };
        let mut leader = Leader::spawn(&Order { program, arguments, group: true, input }, guard, prepare)?;

        let id = match &mut leader {
            Leader::Direct(process) => process.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw),
            Leader::Guarded(guarded) => {
                guarded.started().await?;
                guarded.number()
            }
        };
        let id = id.ok_or_else(|| io::Error::other("the child process has no process ID"))?;
        let group = OwnedGroup { id, stage: Stage::Running, has_guard: guard.is_some(), others: Mutex::default() };
        Ok(Self { leader, group })
    }

    /// Returns the ID of the command's first process, which is also the ID of the group.
    #[must_use]
    pub const fn id(&self) -> i32 {
        self.group.id.as_raw_nonzero().get()
    }

    /// Sends a signal to the group, unless the command has ended.
    pub fn signal(&self, signal: Signal) {
        self.group.signal(signal);
    }

    /// Sends SIGCONT to the group if a member is stopped. A needless signal would abort some password prompts.
    pub fn continue_if_stopped(&self) {
        if members::any_stopped(self.group.id) {
            self.signal(Signal::CONT);
        }
    }

    /// Sends SIGTERM and starts the grace period, unless that has already happened. The caller must then await
    /// [`ended`](Self::ended). Directly after a command has ended, this stops the processes that it has left running.
    pub fn terminate(&mut self) {
        if matches!(self.group.stage, Stage::Running | Stage::Ended) {
            self.group.stage = Stage::Terminating { kill_at: Instant::now() + GRACE };
            self.signal(Signal::TERM);
            // A stopped process could not handle SIGTERM.
            self.signal(Signal::CONT);
        }
    }

    /// Kills the group at once.
    pub fn kill(&mut self) {
        self.group.stage = Stage::Killed;
        self.signal(Signal::KILL);
    }

    /// Waits until a terminated group is empty, or until its grace period has passed. Returns `true` in the latter case.
    pub async fn outlasts_grace(&self) -> bool {
        let Stage::Terminating { kill_at } = self.group.stage else { return false };
        timeout_at(kill_at, self.group.wait_until_empty()).await.is_err()
    }

    /// Waits for the command to end, and returns the exit status of its first process. A command that was terminated or
    /// killed ends only with its whole group. This method is cancel safe.
    pub async fn ended(&mut self) -> io::Result<ExitStatus> {
        if matches!(self.group.stage, Stage::Terminating { .. }) {
            // A group that looks empty is killed too, in case the search has missed a process.
            self.outlasts_grace().await;
            self.kill();
        }
        if self.group.stage == Stage::Killed {
            let _ = timeout(KILL_TIMEOUT, self.group.wait_until_empty()).await;
        }

        let status = match &mut self.leader {
            Leader::Direct(process) => process.wait().await,
            Leader::Guarded(guarded) => guarded.wait().await,
        };
        self.group.stage = Stage::Ended;
        status
    }

    /// Returns whether [`ended`](Self::ended) has returned.
    pub(crate) fn has_ended(&self) -> bool {
        self.group.stage == Stage::Ended
    }

    /// Drops the command, and waits for the process that would otherwise remain a zombie.
    pub(crate) async fn reap(self) {
        drop(self.group);
        let process = match self.leader {
            Leader::Direct(process) => Some(process),
            Leader::Guarded(guarded) => guarded.end(),
        };
        if let Some(mut process) = process {
            let _ = process.wait().await;
        }
    }
}

impl Leader {
    fn spawn(order: &Order<'_>, guard: Option<&Guard>, prepare: impl FnOnce(&mut Command)) -> io::Result<Self> {
        let _starting = STARTING.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(guard) = guard {
            return Guarded::spawn(guard, order, prepare).map(Self::Guarded);
        }

        let input = order.input.map(|input| input.try_clone_to_owned()).transpose()?;
        let mut command = Command::new(order.program);
        command.args(order.arguments).process_group(0).stdin(input.map_or_else(Stdio::null, Stdio::from));
        prepare(&mut command);
        command.spawn().map(Self::Direct)
    }
}

impl OwnedGroup {
    fn signal(&self, signal: Signal) {
        if self.stage == Stage::Ended {
            return;
        }

        let mut known = self.others();
        let others = match signal {
            Signal::WINCH => Vec::new(),
            // A shell's own stopped jobs stay stopped.
            Signal::CONT if self.stage == Stage::Running => std::mem::take(&mut *known),
            Signal::CONT => known.clone(),
            // Search first, because the signal can end the processes that connect the others to the command.
            _ => descendants::groups(self.id, self.has_guard, &known),
        };
        for group in [self.id].iter().chain(&others) {
            // All processes may have exited already.
            let _ = kill_process_group(*group, signal);
        }
        if signal == Signal::STOP || self.stage != Stage::Running && signal != Signal::WINCH {
            *known = others;
        }
    }

    /// Waits until all groups contain only zombies, or nothing.
    async fn wait_until_empty(&self) {
        members::wait_until_empty(self.id).await;
        loop {
            let known = self.others().clone();
            let Self { id, has_guard, .. } = *self;
            let left = spawn_blocking(move || descendants::groups(id, has_guard, &known)).await.unwrap_or_default();
            self.others().clone_from(&left);
            let Some(group) = left.first() else { return };
            members::wait_until_empty(*group).await;
        }
    }

    fn others(&self) -> MutexGuard<'_, Vec<Pid>> {
        self.others.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for OwnedGroup {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

//! Supervises the command while `lictor lock` holds the lock.

use std::future::pending;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;

use lictor_client::lock;
use lictor_core::duration;
use lictor_runtime::child::GRACE;
use lictor_runtime::guard::Guard;
use rustix::process::Signal;

use super::foreground;
use super::terminal::{Outcome, Terminal};
use crate::child::{Child, describe_status};
use crate::signals::{Signals, stop_this_process};

/// A running command.
pub(super) struct Command {
    terminal: Option<Terminal>,
    child: Child,
    /// Whether the command has received a signal that ends a process by default.
    is_signalled: bool,
    verbose: bool,
}

impl Command {
    /// Starts a command under a guard.
    pub(super) async fn start(
        program: &[String],
        variables: &[(&str, String)],
        guard: &Guard,
        pass_stdin: bool,
        verbose: bool,
    ) -> io::Result<Self> {
        let stdin = io::stdin();
        let mut terminal = Terminal::open()?;
        let needs_terminal = pass_stdin && terminal.is_some() && foreground::owns_stdin();
        let program = if needs_terminal { foreground::delayed(program)? } else { program.to_vec() };

        let child = Child::start(&program, pass_stdin.then(|| stdin.as_fd()), None, variables, Some(guard)).await?;
        if let Some(terminal) = &mut terminal {
            terminal.attach(&child, needs_terminal);
        }
        Ok(Self { terminal, child, is_signalled: false, verbose })
    }

    /// Waits for the command to end, and returns whether it succeeded. Stops the command if the lock is lost or if this
    /// process receives SIGINT or SIGTERM.
    pub(super) async fn supervise(mut self, held: &lock::Guard, signals: &mut Signals) -> bool {
        loop {
            tokio::select! {
                // Signals go first. A supervisor may signal all processes of a service at once, and the shell's exit must
                // not look like the command's own end then.
                biased;
                signal = signals.next() => match signal {
                    Signal::INT | Signal::TERM => return self.stop("Shutdown triggered, killing child").await,
                    Signal::TSTP => self.suspend(held),
                    Signal::WINCH => self.child.signal(signal),
                    _ => self.forward(signal),
                },
                ended = self.child.ended() => return self.finish(ended).await,
                () = held.lost() => return self.stop("Lock lost, killing child").await,
                (terminal, signal) = next_signal(self.terminal.as_mut()) => match terminal.handle(signal, &self.child) {
                    Outcome::Handled => {}
                    Outcome::Signalled => self.is_signalled = true,
                    Outcome::Suspend => self.suspend(held),
                },
            }
        }
    }

    fn forward(&mut self, signal: Signal) {
        self.is_signalled = true;
        match &mut self.terminal {
            Some(terminal) => terminal.forward(&self.child, signal),
            None => self.child.signal(signal),
        }
    }

    /// Stops the command and this process, until this process receives SIGCONT.
    fn suspend(&mut self, held: &lock::Guard) {
        // Nothing renews the session meanwhile, so the command gets a signal that it cannot ignore.
        self.child.signal(Signal::STOP);
        if let Some(terminal) = &mut self.terminal {
            terminal.take_back();
        }
        stop_this_process();

        // Without the lock, the command continues only after it has been sent SIGTERM.
        if held.is_lost() {
            return;
        }
        match &mut self.terminal {
            Some(terminal) => terminal.resume(&self.child),
            None => self.child.signal(Signal::CONT),
        }
    }

    /// Handles the exit of the command's first process, and returns whether it succeeded.
    async fn finish(mut self, ended: io::Result<ExitStatus>) -> bool {
        self.is_signalled |= self.terminal.as_mut().is_some_and(Terminal::detach);
        if self.is_signalled {
            // The signal may have ended only the shell, whose workers must not keep running without the lock.
            self.child.terminate();
            let _ = self.child.ended().await;
        }
        if self.is_signalled || ended.as_ref().is_ok_and(|status| status.signal().is_some()) {
            self.restore_terminal();
        }

        let succeeded = report(ended);
        self.say("Child terminated, releasing lock");
        succeeded
    }

    /// Stops the command's whole process group, and returns whether the command succeeded.
    async fn stop(mut self, reason: &str) -> bool {
        self.say(reason);
        self.say(&format!("Terminating child pid {}", self.child.id()));
        if let Some(terminal) = &mut self.terminal {
            terminal.detach();
        }
        self.child.terminate();

        let is_killed = self.child.outlasts_grace().await;
        if is_killed {
            self.say(&format!("Child did not exit after grace period of {}", duration::format(GRACE)));
            self.say(&format!("Killing child pid {}", self.child.id()));
        }
        let ended = self.child.ended().await;
        self.restore_terminal();

        let succeeded = report(ended);
        if !is_killed {
            self.say("Child terminated");
        }
        succeeded
    }

    fn restore_terminal(&self) {
        if let Some(terminal) = &self.terminal {
            terminal.restore_settings();
        }
    }

    fn say(&self, step: &str) {
        if self.verbose {
            say!("{step}");
        }
    }
}

/// Waits for the next signal that concerns the terminal. Never returns if there is no terminal.
async fn next_signal(terminal: Option<&mut Terminal>) -> (&mut Terminal, Signal) {
    let Some(terminal) = terminal else { return pending().await };
    let signal = terminal.next().await;
    (terminal, signal)
}

/// Reports a failure on standard error, because standard output belongs to the command. Returns whether it succeeded.
fn report(ended: io::Result<ExitStatus>) -> bool {
    let why = match ended {
        Ok(status) if status.success() => return true,
        Ok(status) => describe_status(status),
        Err(error) => error.to_string(),
    };
    complain!("Error running handler: {why}");
    false
}

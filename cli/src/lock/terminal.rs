//! Shares the controlling terminal between the command and the *job*: the process group of `lictor lock`, which may also
//! contain a calling script or a pager.
//!
//! Only the foreground group may read from a terminal or configure it. Another group that tries receives SIGTTIN or
//! SIGTTOU. The terminal stays with the job until the command needs it, and returns when the job needs it or the command
//! ends. Meanwhile, Ctrl-C and Ctrl-Z reach only the command, so this module repeats them for the job.

use std::fs::File;
use std::time::Duration;
use std::{io, thread};

use nix::errno::Errno;
use nix::sys::signal::{SIGTTIN, SIGTTOU, SigSet, killpg};
use nix::sys::termios::{SetArg, Termios, tcgetattr, tcsetattr};
use nix::unistd::{Pid, getpgrp, tcgetpgrp, tcsetpgrp};
use rustix::process::{Signal, kill_current_process_group};
use tokio::time::{Instant, sleep_until};

use super::sentinel::{Observed, Sentinel};
use crate::child::Child;
use crate::signals::Signals;

/// The fatal signals that a terminal sends to its foreground group.
const FROM_TERMINAL: [Signal; 3] = [Signal::INT, Signal::QUIT, Signal::HUP];

/// The delays after which SIGCONT is repeated, latest first. Password prompts handle SIGTTOU and then stop only their own
/// process, possibly after the first SIGCONT.
const CONTINUE_AFTER: [Duration; 3] = [Duration::from_secs(2), Duration::from_millis(400), Duration::from_millis(50)];

/// The time in which a command can restore the terminal's settings after Ctrl-Z, before it loses the terminal.
const RESTORE_TIME: Duration = Duration::from_millis(100);

/// The controlling terminal. Dropping this value returns the terminal to the job.
pub(super) struct Terminal {
    device: File,
    signals: Signals,
    sentinel: Option<Sentinel>,
    /// The command's group, while it has the terminal.
    lent_to: Option<Pid>,
    /// The terminal's settings at the time when the command got it.
    settings: Option<Termios>,
    /// Whether the command was the last to need the terminal. If so, it gets the terminal again after a suspension.
    is_wanted: bool,
    /// The times at which SIGCONT is repeated, latest first.
    continue_at: Vec<Instant>,
}

impl Terminal {
    /// Opens the controlling terminal, or returns `None` if there is none. Call this before the command starts, so that
    /// the command does not inherit an ignored SIGTTIN, as in a shell's command substitution.
    pub(super) fn open() -> io::Result<Option<Self>> {
        let Ok(device) = File::open("/dev/tty") else { return Ok(None) };
        // The main thread will block SIGTTIN and SIGTTOU, so their handlers need another thread.
        thread::Builder::new().name("signals".to_owned()).spawn(|| {
            loop {
                thread::park();
            }
        })?;
        let signals = Signals::new(&[Signal::CHILD, Signal::TTIN, Signal::TTOU])?;

        let mut terminal = Self {
            device,
            signals,
            sentinel: None,
            lent_to: None,
            settings: None,
            is_wanted: false,
            continue_at: Vec::new(),
        };
        terminal.sentinel = Some(Sentinel::start()?);
        Ok(Some(terminal))
    }

    /// Starts observing the command. With `is_wanted`, the command gets the terminal at once.
    pub(super) fn attach(&mut self, child: &Child, is_wanted: bool) {
        allow_use_in_background();
        if let Some(sentinel) = &mut self.sentinel {
            sentinel.join(child.id());
        }
        self.is_wanted = is_wanted;
        self.lend(child);

        // A command that was stopped before the sentinel joined now repeats its attempt.
        child.continue_if_stopped();
        self.continue_later();
    }

    /// Continues the stopped command, in the foreground if it needs the terminal.
    pub(super) fn resume(&mut self, child: &Child) {
        self.lend(child);
        child.signal(Signal::CONT);
        self.continue_later();
    }

    /// Gives the terminal to the command, if the command needs it and the job has it.
    fn lend(&mut self, child: &Child) {
        if self.is_wanted && self.is_foreground(getpgrp()) {
            let group = Pid::from_raw(child.id());
            self.settings = tcgetattr(&self.device).ok();
            self.lent_to = tcsetpgrp(&self.device, group).is_ok().then_some(group);
        }
    }

    fn continue_later(&mut self) {
        self.continue_at = CONTINUE_AFTER.map(|delay| Instant::now() + delay).into();
    }

    /// Undoes an interrupted command's changes, such as a disabled echo. A shell does this only if a signal has ended
    /// its own child.
    pub(super) fn restore_settings(&self) {
        if let Some(settings) = &self.settings
            && self.lent_to.is_some_and(|group| self.is_foreground(group))
        {
            // This fails only after a hangup.
            let _ = tcsetattr(&self.device, SetArg::TCSANOW, settings);
        }
    }

    /// Returns the terminal to the job, and continues the job's processes that were waiting for it.
    pub(super) fn take_back(&mut self) {
        let Some(group) = self.lent_to.take() else { return };
        let Ok(foreground) = tcgetpgrp(&self.device) else { return };

        // The user's shell has taken the terminal if a calling script has ended. A group without processes was a job of
        // a shell that ran as the command.
        if foreground == group || killpg(foreground, None) == Err(Errno::ESRCH) {
            // This fails only after a hangup.
            let _ = tcsetpgrp(&self.device, getpgrp());
            signal_job(Signal::CONT);
        }
    }

    /// Sends a signal to the command, without mistaking it for one from the terminal.
    pub(super) fn forward(&mut self, child: &Child, signal: Signal) {
        self.detach();
        child.signal(signal);
        self.replace_sentinel(child);
    }

    /// Stops observing the command. Repeats a fatal signal from the terminal for the job, and returns whether there was one.
    pub(super) fn detach(&mut self) -> bool {
        let received = self.sentinel.take().and_then(|mut sentinel| sentinel.end());
        self.repeat_fatal(received)
    }

    /// Waits until there may be something to [`handle`](Self::handle). This method is cancel safe.
    pub(super) async fn next(&mut self) -> Signal {
        let Some(&due) = self.continue_at.last() else { return self.signals.next().await };
        tokio::select! {
            biased;
            signal = self.signals.next() => signal,
            () = sleep_until(due) => Signal::CONT,
        }
    }

    /// Handles the result of [`next`](Self::next).
    pub(super) fn handle(&mut self, signal: Signal, child: &Child) -> Outcome {
        if matches!(signal, Signal::TTIN | Signal::TTOU) {
            return self.serve_job();
        }

        match self.sentinel.as_mut().and_then(Sentinel::poll) {
            Some(Observed::Stopped(signal)) => self.handle_stop(signal, child),
            Some(Observed::Ended) => {
                let received = self.sentinel.take().and_then(|mut sentinel| sentinel.end());
                if self.repeat_fatal(received) {
                    return Outcome::Signalled;
                }
                // A sentinel that exited without a signal could not join the group, and neither could the next one.
                if received.is_some() {
                    self.replace_sentinel(child);
                }
            }
            None if signal == Signal::CONT => {
                self.continue_at.pop();
                child.continue_if_stopped();
            }
            None => {}
        }
        Outcome::Handled
    }

    /// Handles the attempt of another process in the job to use the terminal. A pager that had to wait for the command's
    /// end would block the command on a full pipe.
    fn serve_job(&mut self) -> Outcome {
        self.is_wanted = false;
        self.take_back();
        if self.is_foreground(getpgrp()) { Outcome::Handled } else { Outcome::Suspend }
    }

    /// Handles a signal that has stopped the command's group.
    fn handle_stop(&mut self, signal: Signal, child: &Child) {
        self.continue_at.clear();
        if matches!(signal, Signal::TTIN | Signal::TTOU) {
            self.is_wanted = true;
            if self.is_foreground(getpgrp()) || self.is_foreground(Pid::from_raw(child.id())) {
                self.resume(child);
            } else {
                // Like any background job that needs the terminal, the whole job stops until the user runs `fg`.
                signal_job(signal);
                // An outer `lictor lock` may pass the terminal on before this process has stopped.
                self.continue_later();
            }
        } else if self.lent_to.is_some() {
            thread::sleep(RESTORE_TIME);
            self.take_back();
            signal_job(Signal::TSTP);
        }
    }

    /// Repeats the signal that has ended a sentinel for the job, if it came from the terminal. Returns whether it did.
    fn repeat_fatal(&self, received: Option<i32>) -> bool {
        let signal = FROM_TERMINAL.into_iter().find(|signal| Some(signal.as_raw()) == received);
        let Some(signal) = signal.filter(|_| self.lent_to.is_some()) else { return false };
        signal_job(signal);
        true
    }

    fn replace_sentinel(&mut self, child: &Child) {
        match Sentinel::start() {
            Ok(sentinel) => self.sentinel.insert(sentinel).join(child.id()),
            Err(error) => complain!("Error sharing the terminal with the handler: {error}"),
        }
    }

    fn is_foreground(&self, group: Pid) -> bool {
        tcgetpgrp(&self.device) == Ok(group)
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // The handler of SIGTTOU stays installed, even if no command has started.
        allow_use_in_background();
        self.take_back();
    }
}

/// The result of [`Terminal::handle`].
pub(super) enum Outcome {
    Handled,
    /// The terminal has sent a fatal signal to the command.
    Signalled,
    /// The job needs the terminal but is in the background, so the caller must stop the command and itself.
    Suspend,
}

/// Lets this thread print and take the terminal while the job is in the background. A later child would inherit this.
fn allow_use_in_background() {
    // This cannot fail for valid signals.
    let _ = SigSet::from_iter([SIGTTIN, SIGTTOU]).thread_block();
}

/// Sends a signal to the job, including this process.
fn signal_job(signal: Signal) {
    // This cannot fail, because a process may always signal itself.
    let _ = kill_current_process_group(signal);
}

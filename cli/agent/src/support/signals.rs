//! Signal handling for the agent and for long-running commands.

use std::future::{pending, poll_fn};
use std::task::Poll;
use std::{env, io};

use rustix::process::{Signal, getpid, kill_process};
use tokio::signal::unix::{Signal as Stream, SignalKind, signal};

/// The signals that stop every command.
pub const ENDING: [Signal; 2] = [Signal::INT, Signal::TERM];

/// The variable with which the drop-in image's init process announces that one stop may arrive as several signals. That
/// process signals a whole process group, in which a script may forward the signal again.
const SINGLE_STOP_SIGNAL: &str = "LICTOR_SINGLE_STOP_SIGNAL";

/// The streams of the signals that this process handles. All other signals keep their default action.
pub struct Signals {
    streams: Vec<(Signal, Stream)>,
    /// Whether [`next_ending`](Self::next_ending) waits forever, because it has returned the only signal that counts.
    ignores_ending: bool,
}

impl Signals {
    /// Installs handlers for `signals`, which stay installed until the process exits. Must be called within a tokio
    /// runtime.
    pub fn new(signals: &[Signal]) -> io::Result<Self> {
        let streams = signals.iter().map(|kind| Ok((*kind, signal(SignalKind::from_raw(kind.as_raw()))?)));
        Ok(Self { streams: streams.collect::<io::Result<_>>()?, ignores_ending: false })
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) -> Signal {
        self.next_matching(|_| true).await
    }

    /// Waits for the next SIGINT or SIGTERM. Other signals stay pending until [`next`](Self::next) returns them.
    ///
    /// Returns only once if `LICTOR_SINGLE_STOP_SIGNAL` is `1`.
    pub async fn next_ending(&mut self) -> Signal {
        if self.ignores_ending {
            return pending().await;
        }
        let signal = self.next_matching(|signal| ENDING.contains(&signal)).await;
        self.ignores_ending = env::var_os(SINGLE_STOP_SIGNAL).is_some_and(|value| value == "1");
        signal
    }

    async fn next_matching(&mut self, matches: impl Fn(Signal) -> bool) -> Signal {
        poll_fn(|context| {
            for (signal, stream) in &mut self.streams {
                if matches(*signal) && stream.poll_recv(context).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }
}

/// Returns Go's name for a signal, as it appears in Consul's messages.
pub fn go_name(signal: Signal) -> Option<&'static str> {
    Some(match signal {
        Signal::HUP => "hangup",
        Signal::INT => "interrupt",
        Signal::QUIT => "quit",
        Signal::ILL => "illegal instruction",
        Signal::ABORT => "aborted",
        Signal::FPE => "floating point exception",
        Signal::KILL => "killed",
        Signal::USR1 => "user defined signal 1",
        Signal::SEGV => "segmentation fault",
        Signal::USR2 => "user defined signal 2",
        Signal::PIPE => "broken pipe",
        Signal::ALARM => "alarm clock",
        Signal::TERM => "terminated",
        _ => return None,
    })
}

/// Stops this process until it receives SIGCONT.
pub fn stop_this_process() {
    // This cannot fail, because a process may always signal itself.
    let _ = kill_process(getpid(), Signal::STOP);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn next_ending_leaves_other_signals_pending() {
        let mut signals = Signals::new(&[Signal::USR1, Signal::TERM]).unwrap();
        for signal in [Signal::USR1, Signal::TERM] {
            kill_process(getpid(), signal).unwrap();
        }
        assert_eq!(signals.next_ending().await, Signal::TERM);
        assert_eq!(signals.next().await, Signal::USR1);
    }
}

//! The `lictor exec` command, which runs a command on many nodes. It drives the engine's coordinator over HTTP and
//! prints the job's events.

mod args;
mod printer;
mod record;
mod requests;
mod results;
mod summary;

use std::future::Future;
use std::io::{self, IsTerminal as _};
use std::process::ExitCode;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use lictor_core::api::Call;
use lictor_core::exec::coordinator::{CoordinatorEvent, OptionsError, Outcome};
use lictor_http::exec::drive;
use rustix::process::Signal;
use tokio::sync::{oneshot, watch};

use crate::client::{self, Client};
use crate::error::{self, CommandError};
use crate::help;
use crate::signals::Signals;
pub(crate) use args::Args;
use args::Refused;
use printer::Printer;

/// The signals that interrupt the job. SIGHUP is included so that the job is cleaned up when the user's connection is
/// lost. Otherwise the job would continue on the nodes.
const INTERRUPTING: [Signal; 4] = [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT];

/// The timeout for printing the last lines of an interrupted job.
const FINISH_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) fn run(args: Args) -> ExitCode {
    if let Some(explanation) = args.misplaced_safeguard(&std::env::args_os().collect::<Vec<_>>()) {
        // Existing scripts may pass such an argument on purpose, so this is an error only in a terminal.
        if io::stderr().is_terminal() {
            return error::status(Err(CommandError(explanation)));
        }
        complain!("Warning: {explanation}");
    }
    let printer = Printer::new(&args);
    let coordinator = match args.coordinator() {
        Ok(coordinator) => coordinator,
        Err(Refused::NoCommand) => {
            // The error and the help text go to the same stream, as in Consul.
            say!("{}\n", OptionsError::NoCommand);
            return help::show(&crate::definition(), &["exec".to_owned()]);
        }
        Err(Refused::Other(why)) => return error::status(Err(CommandError(why))),
    };
    let connected = Client::new(args.client.in_local_datacenter()).and_then(|client| Ok((client, client::runtime()?)));
    let (client, runtime) = match connected {
        Ok(connected) => connected,
        Err(error) => return error::status(Err(CommandError(format!("Error querying Lictor agent: {error}")))),
    };
    let ask = |call: Call| {
        let client = client.api().clone();
        async move { requests::send(&client, call).await }
    };
    let outcome = runtime.block_on(async {
        let interruption = Interruption::on_signals();
        let thread = PrinterThread::start(printer, interruption.clone());
        let outcome = drive(coordinator, ask, |event| thread.send(Message::Event(event)), interruption.wait()).await;
        thread.finish(outcome, &interruption).await;
        outcome
    });
    match outcome {
        Outcome::Success => ExitCode::SUCCESS,
        Outcome::Unsuccessful => ExitCode::from(2),
        Outcome::Failed | Outcome::Interrupted => ExitCode::FAILURE,
    }
}

/// A thread that prints the job's events. Writes to standard output can block on an unread pipe or a paused terminal.
/// Using a separate thread keeps such writes from stalling the job.
struct PrinterThread {
    sender: Sender<(Message, oneshot::Sender<()>)>,
}

/// A message to the printer thread.
enum Message {
    Event(CoordinatorEvent),
    Finished(Outcome),
}

impl PrinterThread {
    /// Starts the printer thread. If printing fails, the thread interrupts the job. A closed output pipe therefore ends
    /// `lictor exec`, as it ends other commands.
    fn start(mut printer: Printer, interruption: Interruption) -> Self {
        let (sender, messages) = channel::<(Message, oneshot::Sender<()>)>();
        std::thread::spawn(move || {
            for (message, done) in messages {
                let written = match message {
                    Message::Event(event) => printer.print(&event),
                    Message::Finished(outcome) => printer.finish(outcome),
                };
                if let Err(error) = written
                    && interruption.interrupt()
                    && error.kind() != io::ErrorKind::BrokenPipe
                {
                    complain!("Failed to print the output: {error}");
                }
                // The caller may have dropped the receiver.
                let _ = done.send(());
            }
        });
        Self { sender }
    }

    /// Queues a message. The returned future completes once the message has been printed.
    fn send(&self, message: Message) -> impl Future<Output = ()> + use<> {
        let (done, printed) = oneshot::channel();
        let _ = self.sender.send((message, done));
        async move {
            let _ = printed.await;
        }
    }

    /// Prints the job's last lines. If the job was interrupted, this method waits for at most `FINISH_TIMEOUT`, because
    /// the user may have stopped reading the output.
    async fn finish(&self, outcome: Outcome, interruption: &Interruption) {
        let timeout = async {
            interruption.wait().await;
            tokio::time::sleep(FINISH_TIMEOUT).await;
        };
        tokio::select! {
            () = self.send(Message::Finished(outcome)) => {}
            () = timeout => {}
        }
    }
}

/// A flag that cancels the job. The flag is set when a signal arrives, or when the job's output cannot be printed.
#[derive(Clone)]
struct Interruption {
    interrupted: watch::Sender<bool>,
}

impl Interruption {
    /// Spawns a task that handles signals. The first signal interrupts the job, and the second exits the process
    /// without cleanup. Must be called within a tokio runtime.
    fn on_signals() -> Self {
        let interruption = Self { interrupted: watch::Sender::new(false) };
        let own = interruption.clone();
        tokio::spawn(async move {
            let Ok(mut signals) = Signals::new(&client::not_ignored(&INTERRUPTING)) else { return };
            signals.next().await;
            own.interrupt();
            // A terminal that is closing sends SIGHUP several times. Do not treat the repeats as a request to skip the
            // cleanup.
            while signals.next().await == Signal::HUP {}
            std::process::exit(1);
        });
        interruption
    }

    /// Interrupts the job. Returns whether this is the first interruption.
    fn interrupt(&self) -> bool {
        !self.interrupted.send_replace(true)
    }

    /// Waits until the job is interrupted.
    fn wait(&self) -> impl Future<Output = ()> + use<> {
        let mut interrupted = self.interrupted.subscribe();
        async move {
            if interrupted.wait_for(|interrupted| *interrupted).await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

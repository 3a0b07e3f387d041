//! `lictor exec`: runs a command on many nodes.

mod printer;
mod requests;

use std::future::Future;
use std::io::{self, Read as _};
use std::process::ExitCode;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use clap::ArgAction;
use lictor_core::api::Call;
use lictor_core::duration;
use lictor_core::exec::coordinator::{self, Canary, Coordinator, CoordinatorEvent, OptionsError, Outcome};
use lictor_core::exec::layout::CommandSpec;
use lictor_http::exec::drive;
use rustix::process::Signal;
use tokio::sync::{oneshot, watch};

use crate::client::{self, Client};
use crate::error::{self, CommandError};
use crate::help;
use crate::signals::Signals;
use crate::text;
use printer::Printer;

/// Limit of a script in bytes. The store's limit is lower and reports the error; this one protects the memory.
const SCRIPT_BYTES: u64 = 16 << 20;

/// Signals that interrupt the job. Without cleanup, it would go on elsewhere after a lost connection too.
const INTERRUPTING: [Signal; 4] = [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT];

/// Timeout for printing the last lines of an interrupted job.
const FINISH_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs a command on many nodes
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Runs a command on many nodes. If the command is -, a script is read from standard input. Each\n\
                  line of output is prefixed with the name of its node. Only agents that set disable_remote_exec to\n\
                  false take part.\n\n\
                  The exit status is 0 if the command succeeded on all nodes, 2 if it failed on any node or a\n\
                  participating agent did not respond, and 1 if the job could not be run.\n\n    \
                  $ lictor exec uptime\n    \
                  $ lictor exec -service=web -tag=canary 'systemctl restart web'\n    \
                  $ lictor exec -node='^db' -max-parallel=1 - < upgrade.sh\n    \
                  $ lictor exec -canary=10% -json ./deploy 1.2.3"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: client::Options,
    /// Regular expression to filter on node names.
    #[arg(long, value_name = "regexp", default_value = "")]
    node: String,
    /// Regular expression to filter on service IDs.
    #[arg(long, value_name = "regexp", default_value = "")]
    service: String,
    /// Regular expression to filter on service tags. Requires -service.
    #[arg(long, value_name = "regexp", default_value = "")]
    tag: String,
    /// Key prefix under which the job's data is stored in the key-value store.
    #[arg(long, value_name = "prefix", default_value = "_rexec")]
    prefix: String,
    /// Run the command in a shell. If false, the first argument is the program and the rest are its arguments.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
          default_value_t = true)]
    shell: bool,
    /// How long to wait for further responses before the job is considered complete. Applies only if the participating
    /// nodes are not known in advance. The time is doubled while any node is running the command. [default: 2s]
    #[arg(long, value_name = "time", default_value = "2s", hide_default_value = true)]
    wait: String,
    /// Time to wait for the job to replicate to all servers before the nodes are notified. [default: 200ms]
    #[arg(long, value_name = "time", default_value = "200ms", hide_default_value = true)]
    wait_repl: String,
    /// Print each step, and list the expected nodes on standard error.
    #[arg(long)]
    verbose: bool,
    /// Print one JSON object for each line of output and each step.
    #[arg(long)]
    json: bool,
    /// Maximum number of nodes that run the command at the same time. After a failure, no more nodes start.
    #[arg(long, value_name = "number")]
    max_parallel: Option<String>,
    /// Number or percentage of nodes that run the command first, such as 3 or 10%. The remaining nodes run it only if
    /// it succeeds on these nodes.
    #[arg(long, value_name = "number")]
    canary: Option<String>,
    /// Command to run, or - to read a script from standard input.
    command: Vec<String>,
}

pub(crate) fn run(args: Args) -> ExitCode {
    let printer = Printer::new(args.verbose, args.json);
    let coordinator = match prepare(&args) {
        Ok(coordinator) => coordinator,
        Err(Refused::NoCommand) => {
            // Error and help go to the same stream, as in Consul.
            say!("{}\n", OptionsError::NoCommand);
            return help::show(&crate::definition(), &["exec".to_owned()]);
        }
        Err(Refused::Other(why)) => return error::status(Err(why)),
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

/// Thread that prints the job's events. Standard output may be a pipe without a reader or a paused terminal, and the
/// job must go on regardless.
struct PrinterThread {
    sender: Sender<(Message, oneshot::Sender<()>)>,
}

/// Message to the printer thread.
enum Message {
    Event(CoordinatorEvent),
    Finished(Outcome),
}

impl PrinterThread {
    /// Starts the thread. As with every other command, a closed pipe interrupts the job.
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
                // The sender may not wait for it.
                let _ = done.send(());
            }
        });
        Self { sender }
    }

    /// Sends a message; the future completes once it is printed.
    fn send(&self, message: Message) -> impl Future<Output = ()> + use<> {
        let (done, printed) = oneshot::channel();
        let _ = self.sender.send((message, done));
        async move {
            let _ = printed.await;
        }
    }

    /// Prints the last lines. After an interruption it waits only briefly: the user may not read any more.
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

/// Cancellation of the job, by a signal or by a failure to print.
#[derive(Clone)]
struct Interruption {
    interrupted: watch::Sender<bool>,
}

impl Interruption {
    /// Handles signals from now on. The second one exits without cleanup. Must be called within a tokio runtime.
    fn on_signals() -> Self {
        let interruption = Self { interrupted: watch::Sender::new(false) };
        let own = interruption.clone();
        tokio::spawn(async move {
            let Ok(mut signals) = Signals::new(&client::not_ignored(&INTERRUPTING)) else { return };
            signals.next().await;
            own.interrupt();
            // A terminal that closes sends several hangups, and nobody is impatient.
            while signals.next().await == Signal::HUP {}
            std::process::exit(1);
        });
        interruption
    }

    /// Interrupts the job. Returns whether this is the first interruption.
    fn interrupt(&self) -> bool {
        !self.interrupted.send_replace(true)
    }

    /// Waits for the interruption.
    fn wait(&self) -> impl Future<Output = ()> + use<> {
        let mut interrupted = self.interrupted.subscribe();
        async move {
            if interrupted.wait_for(|interrupted| *interrupted).await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Reason why a job is not started.
#[derive(Debug, PartialEq, Eq)]
enum Refused {
    NoCommand,
    Other(CommandError),
}

impl From<OptionsError> for Refused {
    fn from(error: OptionsError) -> Self {
        match error {
            OptionsError::NoCommand => Self::NoCommand,
            other => Self::Other(CommandError(other.to_string())),
        }
    }
}

fn prepare(args: &Args) -> Result<Coordinator, Refused> {
    let refused = |why: String| Refused::Other(CommandError(why));
    let options = coordinator::Options {
        prefix: crate::kv::normalized(&args.prefix),
        node: args.node.clone(),
        service: args.service.clone(),
        tag: args.tag.clone(),
        wait: time("wait", &args.wait).map_err(refused)?,
        wait_repl: time("wait-repl", &args.wait_repl).map_err(refused)?,
        datacenter: args.client.datacenter(),
        // The client sends it.
        token: None,
        stale: args.client.is_stale(),
        max_parallel: number(args.max_parallel.as_deref()).map_err(refused)?,
        canary: canary(args.canary.as_deref()).map_err(refused)?,
        ..coordinator::Options::default()
    };
    let command = command(args, || read_script().map_err(|why| CommandError(format!("Failed to read stdin: {why}"))))?;
    Ok(Coordinator::new(command, options)?)
}

/// Returns the command to run.
fn command(args: &Args, script: impl FnOnce() -> Result<Vec<u8>, CommandError>) -> Result<CommandSpec, Refused> {
    match &args.command[..] {
        [only] if only == "-" && !args.shell => {
            Err(Refused::Other(CommandError("Cannot configure -shell=false when reading from stdin".to_owned())))
        }
        [only] if only == "-" => Ok(CommandSpec::Script(script().map_err(Refused::Other)?.into())),
        words if args.shell => Ok(CommandSpec::Command(words.join(" "))),
        words => Ok(CommandSpec::Program(words.to_vec())),
    }
}

fn read_script() -> io::Result<Vec<u8>> {
    let mut script = Vec::new();
    io::stdin().lock().take(SCRIPT_BYTES + 1).read_to_end(&mut script)?;
    if script.len() as u64 > SCRIPT_BYTES {
        return Err(io::Error::other("the script exceeds the limit of 16 MiB"));
    }
    Ok(text::script(script))
}

fn time(name: &str, text: &str) -> Result<Duration, String> {
    let error = || format!("invalid value \"{text}\" for flag -{name}: {}", duration::why_not(text));
    duration::parse_positive(text).map(Option::unwrap_or_default).ok_or_else(error)
}

fn number(text: Option<&str>) -> Result<Option<usize>, String> {
    let Some(text) = text else { return Ok(None) };
    let number = text.parse().ok().filter(|number| *number > 0);
    number
        .map(Some)
        .ok_or_else(|| format!("invalid value \"{text}\" for flag -max-parallel: expected a positive integer"))
}

fn canary(text: Option<&str>) -> Result<Option<Canary>, String> {
    let Some(text) = text else { return Ok(None) };
    let error = || {
        format!(
            "invalid value \"{text}\" for flag -canary: expected a positive integer, or a percentage from 1% to 100%"
        )
    };
    Canary::parse(text).map(Some).ok_or_else(error)
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, FromArgMatches as _, Parser};

    use super::*;

    #[derive(Debug, Parser)]
    #[command(disable_help_flag = true)]
    struct Alone {
        #[command(flatten)]
        args: Args,
    }

    fn args(words: &[&str]) -> Args {
        let matches = Alone::command().get_matches_from(["exec"].iter().chain(words));
        Alone::from_arg_matches(&matches).unwrap().args
    }

    fn parsed(words: &[&str]) -> Result<CommandSpec, Refused> {
        command(&args(words), || Ok(b"echo".to_vec()))
    }

    fn refused(words: &[&str]) -> String {
        match prepare(&args(words)).unwrap_err() {
            Refused::NoCommand => "usage".to_owned(),
            Refused::Other(CommandError(why)) => why,
        }
    }

    #[test]
    fn commands_are_for_the_shell_unless_there_is_none() {
        assert_eq!(parsed(&["--", "echo", "a  b"]), Ok(CommandSpec::Command("echo a  b".into())));
        assert_eq!(
            parsed(&["--shell=false", "--", "echo", "a  b"]),
            Ok(CommandSpec::Program(vec!["echo".into(), "a  b".into()]))
        );
        assert_eq!(parsed(&["--", "-"]), Ok(CommandSpec::Script("echo".into())));
        assert_eq!(parsed(&["--", "-", "x"]), Ok(CommandSpec::Command("- x".into())));
        let without = parsed(&["--shell=false", "--", "-"]).unwrap_err();
        assert_eq!(
            without,
            Refused::Other(CommandError("Cannot configure -shell=false when reading from stdin".into()))
        );
    }

    #[test]
    fn invalid_requests_are_refused_without_a_call() {
        assert_eq!(refused(&[]), "usage");
        assert_eq!(refused(&["--shell=false"]), "usage");
        assert_eq!(refused(&["--tag=x", "--", "a"]), "Cannot provide tag filter without service filter.");
        assert!(
            refused(&["--service=(", "--", "a"]).starts_with("Failed to compile service filter regexp: error parsing")
        );
        assert!(refused(&["--wait=abc", "--", "a"]).starts_with("invalid value \"abc\" for flag -wait: time: invalid"));
        assert!(refused(&["--max-parallel=0", "--", "a"]).contains("-max-parallel"));
        assert!(refused(&["--canary=0%", "--", "a"]).contains("-canary"));
        assert!(prepare(&args(&["--wait=-1s", "--", "a"])).is_ok());
    }
}

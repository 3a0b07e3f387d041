//! `lictor lock`: runs a command while holding a lock or a slot of a semaphore.

mod command;
pub(crate) mod foreground;
pub(crate) mod sentinel;
mod terminal;

use std::process::ExitCode;
use std::time::Duration;

use clap::ArgAction;
use futures_util::FutureExt as _;
use lictor_client::lock::{self, KEY, Lock, LockError, LockOptions, Semaphore, Sequencer, below};
use lictor_core::duration;
use lictor_runtime::guard::Guard;
use rustix::process::Signal;
use tokio::time::sleep;

use self::command::Command;
use crate::child::shell_command;
use crate::client::{self, Client, Options};
use crate::error::{self, CommandError};
use crate::signals::{Signals, stop_this_process};
use crate::{flags, help, hint};

/// The time that the agent has for its first answer under a shorter `-try`.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a wait that a signal has cancelled may take to destroy its session. The session otherwise expires.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay between releasing the lock and deleting its key. The delay gives a waiting client time to acquire the
/// lock, in which case the key is kept. Deleting the key would reset its `LockIndex`, the counter that distinguishes
/// successive holders.
const TAKEOVER: Duration = Duration::from_millis(50);
/// The signals that `lictor lock` handles. SIGINT and SIGTERM terminate the command. SIGTSTP stops both the command and
/// this process. The other signals are forwarded to the command.
const HANDLED: [Signal; 8] =
    [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2, Signal::WINCH, Signal::TSTP];
/// The exit status if the lock is lost or the command fails.
const FAILED: u8 = 2;

/// Runs a command while holding a lock
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Acquires the lock on a prefix, runs a command while holding the lock, and then releases the lock.\n\
                  If the lock is lost, the command receives SIGTERM, followed by SIGKILL five seconds later.\n\
                  With -n greater than 1, the lock is a semaphore that allows that many holders. All holders must\n\
                  use the same value of -n.\n\n    \
                  $ lictor lock service/leader ./work.sh\n    \
                  $ lictor lock -n=3 backup/slots tar cf /backup.tar /data\n\n\
                  The command runs with CONSUL_LOCK_HELD=true in its environment. For a lock (but not a semaphore),\n\
                  the variables LICTOR_LOCK_KEY, LICTOR_LOCK_SESSION and LICTOR_LOCK_INDEX identify this\n\
                  acquisition. The index increases with each new holder, so it can serve as a fencing token: a\n\
                  resource can reject a holder that has not yet noticed that it lost the lock."
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: Options,
    /// Exit with status 2 if the command fails. A lost lock always gives status 2. [default: true]
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    child_exit_code: Option<bool>,
    /// How long the lock stays unavailable after a holder loses it without releasing it. A shorter delay than the default
    /// lets two commands overlap. [default: the TTL plus 10s, up to 60s]
    #[arg(long, value_name = "duration")]
    lock_delay: Option<String>,
    /// Number of consecutive retries, one second apart, when the agent returns errors. After that, the lock is
    /// considered lost. [default: 3]
    #[arg(long, value_name = "number", default_value_t = 3, allow_negative_numbers = true,
          value_parser = flags::number::<i64>)]
    monitor_retry: i64,
    /// Maximum number of lock holders. [default: 1]
    #[arg(long, value_name = "number", default_value_t = 1, allow_negative_numbers = true,
          value_parser = flags::number::<i64>)]
    n: i64,
    /// Name of the session. [default: generated from the command]
    #[arg(long, value_name = "name", default_value = "")]
    name: String,
    /// Pass standard input to the command.
    #[arg(long)]
    pass_stdin: bool,
    /// Run the command in a shell. [default: true]
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    shell: Option<bool>,
    /// Maximum time to wait for another holder. A free lock is always acquired. 0s means unlimited. [default: unlimited]
    #[arg(long, value_name = "duration", default_value = "", visible_alias = "timeout")]
    r#try: String,
    /// Session TTL. [default: 15s]
    #[arg(long, value_name = "duration", default_value = "15s")]
    ttl: String,
    /// Print each step.
    #[arg(long)]
    verbose: bool,
    /// Key prefix of the lock, followed by the command and its arguments. A -- between them is ignored.
    #[arg(value_names = ["PREFIX", "COMMAND"])]
    prefix_command: Vec<String>,
}

/// The validated options of `lictor lock`.
struct LockPlan {
    client: Client,
    prefix: String,
    /// The child's command line, for messages.
    command_line: String,
    program: Vec<String>,
    options: LockOptions,
    limit: u64,
    /// The maximum time to wait for another holder.
    timeout: Option<Duration>,
    pass_stdin: bool,
    child_exit_code: bool,
    verbose: bool,
}

pub(crate) fn run(args: Args) -> ExitCode {
    let held = plan(args).and_then(|plan| {
        let runtime = client::runtime().map_err(|error| CommandError(format!("Lock setup failed: {error}")))?;
        runtime.block_on(plan.run())
    });
    held.unwrap_or_else(|failure| error::status(Err(failure)))
}

fn plan(args: Args) -> Result<LockPlan, CommandError> {
    let Ok(limit @ 1..) = u64::try_from(args.n) else {
        return Err(CommandError("Lock holder limit must be positive".to_owned()));
    };
    let mut words = args.prefix_command.into_iter().peekable();
    let prefix = words.next();
    // Skip `--`, which other tools require between their own arguments and a command.
    words.next_if(|word| word == "--");
    let command: Vec<_> = words.collect();
    let Some(prefix) = prefix.filter(|_| !command.is_empty()) else {
        return Err(help::after("Key prefix and child command must be specified", &["lock"]));
    };
    if command[0].starts_with('-') {
        hint::hint(format_args!(
            "The command to run begins with {}, which looks like an option. Options for \"lictor lock\" go before the \
             prefix.",
            command[0]
        ));
    }
    let prefix = crate::kv::normalized(&prefix);
    // As in Consul, zero means that there is no timeout.
    let is_zero = !args.r#try.starts_with('-') && duration::parse_positive(&args.r#try) == Some(None);
    let timeout = if is_zero { None } else { positive("try", &args.r#try)? };
    let Ok(retries) = u32::try_from(args.monitor_retry) else {
        return Err(CommandError("Number for 'monitor-retry' must be >= 0".to_owned()));
    };
    let ttl = positive("ttl", &args.ttl)?;
    let lock_delay = args.lock_delay.map(|text| parse_duration("lock-delay", &text)).transpose()?;
    let command_line = command.join(" ");
    let name = match args.name.is_empty() {
        true => format!("Consul lock for '{command_line}' at '{prefix}'"),
        false => args.name,
    };
    let mut options = LockOptions::default().name(name).retries(retries);
    if let Some(ttl) = ttl {
        options = options.ttl(ttl);
    }
    if let Some(delay) = lock_delay {
        options = options.lock_delay(delay.unwrap_or_default());
    }
    let program = if args.shell.unwrap_or(true) { shell_command(&command_line) } else { command };
    Ok(LockPlan {
        client: Client::new(args.client)
            .map_err(|error| CommandError(format!("Error connecting to Lictor agent: {error}")))?,
        prefix,
        command_line,
        program,
        options,
        limit,
        timeout,
        pass_stdin: args.pass_stdin,
        child_exit_code: args.child_exit_code.unwrap_or(true),
        verbose: args.verbose,
    })
}

/// Parses an option's duration. Returns `None` if the duration is not positive.
fn parse_duration(option: &str, text: &str) -> Result<Option<Duration>, CommandError> {
    duration::parse_positive(text).ok_or_else(|| {
        CommandError(format!("Error parsing duration for '{option}' option: {}", duration::why_not(text)))
    })
}

/// Parses an option's duration, which must be positive if given.
fn positive(option: &str, text: &str) -> Result<Option<Duration>, CommandError> {
    if text.is_empty() {
        return Ok(None);
    }
    match parse_duration(option, text)? {
        None => Err(CommandError(format!("Value for '{option}' option must be positive"))),
        given => Ok(given),
    }
}

/// The lock or semaphore that the command runs under.
enum Resource {
    Lock(Lock),
    Semaphore(Semaphore),
}

impl Resource {
    async fn acquire(
        &self,
        timeout: Duration,
        cancelled: impl Future<Output = ()>,
    ) -> Result<Option<lock::Guard>, LockError> {
        match self {
            Self::Lock(lock) => lock.acquire_within_or_until(timeout, cancelled).await,
            Self::Semaphore(semaphore) => semaphore.acquire_within_or_until(timeout, cancelled).await,
        }
    }

    async fn clean_up(&self) -> Result<(), LockError> {
        match self {
            Self::Lock(lock) => lock.clean_up().await,
            Self::Semaphore(semaphore) => semaphore.clean_up().await,
        }
    }
}

/// Builds the error for a failed step of `lictor lock`. The message has the same wording as in `consul lock`.
fn failed(step: &str, error: LockError) -> CommandError {
    // The commands word a failed request differently from the library.
    let reason = match error {
        LockError::Session(error) => format!("failed to create session: {}", client::Error::from(error)),
        LockError::Read { what, error } => format!("failed to read {what}: {}", client::Error::from(error)),
        LockError::Write { doing, error } => format!("failed to {doing}: {}", client::Error::from(error)),
        other => other.to_string(),
    };
    CommandError(format!("Lock {step} failed: {reason}"))
}

impl LockPlan {
    async fn run(&self) -> Result<ExitCode, CommandError> {
        let (api, options) = (self.client.api(), self.options.clone());
        let probe = api.clone().with_timeout(self.timeout.map(|timeout| timeout.max(PROBE_TIMEOUT)));
        let reached = probe.agent().info().await.map_err(client::Error::from);
        reached.map_err(|error| CommandError(format!("Error querying Lictor agent: {error}")))?;
        if self.limit == 1 {
            let lock = api.lock(below(&self.prefix, KEY)).with(options);
            self.say(|| format!("Setting up lock at path: {}", lock.key()));
            self.hold(&Resource::Lock(lock)).await
        } else {
            self.say(|| format!("Setting up semaphore (limit {}) at prefix: {}", self.limit, self.prefix));
            self.hold(&Resource::Semaphore(api.semaphore(&self.prefix, self.limit).with(options))).await
        }
    }

    fn say(&self, what: impl FnOnce() -> String) {
        if self.verbose {
            say!("{}", what());
        }
    }

    /// Acquires the lock, runs the command and releases the lock.
    async fn hold(&self, lock: &Resource) -> Result<ExitCode, CommandError> {
        let signals = Signals::new(&client::not_ignored(&HANDLED));
        let mut signals = signals.map_err(|error| CommandError(format!("Lock setup failed: {error}")))?;
        self.say(|| "Attempting lock acquisition".to_owned());
        let held = {
            let cancelled = stopped(&mut signals).shared();
            tokio::select! {
                biased;
                held = lock.acquire(self.timeout.unwrap_or(Duration::MAX), cancelled.clone()) => held,
                () = cancelled.then(|()| sleep(CLEANUP_TIMEOUT)) => Ok(None),
            }
        };
        let held = held.map_err(|error| failed("acquisition", error))?;
        let Some(held) = held else {
            return Err(CommandError("Shutdown triggered or timeout during lock acquisition".to_owned()));
        };
        let guard = Guard::of_this_program().map_err(|error| CommandError(format!("Lock setup failed: {error}")))?;
        // Print this message before starting the command, so that it precedes the command's output.
        self.say(|| format!("Starting handler '{}'", self.command_line));
        if self.pass_stdin {
            self.say(|| "Stdin passed to handler process".to_owned());
        }
        let variables = variables(held.sequencer());
        let succeeded = match Command::start(&self.program, &variables, &guard, self.pass_stdin, self.verbose).await {
            Ok(command) => command.supervise(&held, &mut signals).await,
            Err(error) => {
                complain!("Error starting handler: {}", client::go_file_reason(&error));
                false
            }
        };

        // The command may have ended by itself after the loss, for example while this process was suspended.
        let is_lost = held.is_lost();
        if is_lost {
            complain!("Lock lost: the lock on {} ended or could not be confirmed while the command ran", self.prefix);
        }
        let has_failed = is_lost || self.child_exit_code && !succeeded;
        match self.release(lock, held).await {
            Ok(()) if !has_failed => return Ok(ExitCode::SUCCESS),
            Ok(()) => {}
            Err(CommandError(why)) if has_failed => complain!("{why}"),
            Err(error) => return Err(error),
        }
        Ok(FAILED.into())
    }

    /// Releases the lock, and deletes its key unless another client uses it.
    async fn release(&self, lock: &Resource, held: lock::Guard) -> Result<(), CommandError> {
        held.release().await.map_err(|error| failed("release", error))?;
        sleep(TAKEOVER).await;
        match lock.clean_up().await {
            Ok(()) => self.say(|| "Cleanup succeeded".to_owned()),
            Err(LockError::InUse(_)) => self.say(|| "Cleanup aborted, lock in use".to_owned()),
            Err(error) => return Err(failed("cleanup", error)),
        }
        Ok(())
    }
}

/// Waits for a termination signal. This covers the time before `lictor lock` has started the user's command.
async fn stopped(signals: &mut Signals) {
    loop {
        match signals.next().await {
            Signal::INT | Signal::TERM | Signal::HUP | Signal::QUIT => return,
            Signal::TSTP => stop_this_process(),
            _ => {}
        }
    }
}

/// Returns the environment variables that give the command information about the lock.
fn variables(sequencer: Option<&Sequencer>) -> Vec<(&'static str, String)> {
    let mut variables = vec![("CONSUL_LOCK_HELD", "true".to_owned())];
    if let Some(Sequencer { key, session, index, .. }) = sequencer {
        variables.push(("LICTOR_LOCK_KEY", key.clone()));
        variables.push(("LICTOR_LOCK_SESSION", session.clone()));
        variables.push(("LICTOR_LOCK_INDEX", index.to_string()));
    }
    variables
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    fn planned(line: &[&str]) -> Result<LockPlan, String> {
        plan(Line::parse_from([&["lock"], line].concat()).args).map_err(|CommandError(why)| why)
    }

    fn refused(line: &[&str]) -> String {
        planned(line).err().unwrap()
    }

    #[test]
    fn invalid_options_are_rejected_without_a_request() {
        assert_eq!(refused(&["--n=0", "p", "true"]), "Lock holder limit must be positive");
        assert!(refused(&["p"]).starts_with("Key prefix and child command must be specified"));
        assert_eq!(
            refused(&["--try=abc", "p", "true"]),
            "Error parsing duration for 'try' option: time: invalid duration \"abc\""
        );
        assert_eq!(refused(&["--try=-1s", "p", "true"]), "Value for 'try' option must be positive");
        assert_eq!(refused(&["--monitor-retry=-1", "p", "true"]), "Number for 'monitor-retry' must be >= 0");
    }

    #[test]
    fn commands_run_in_a_shell_by_default() {
        let shell = planned(&["/p", "echo", "a  b", "$X"]).unwrap();
        assert_eq!((&*shell.prefix, &*shell.command_line), ("p", "echo a  b $X"));
        assert_eq!(shell.program[1..], ["-c", "echo a  b $X"]);
        let named = LockOptions::default().name("Consul lock for 'echo a  b $X' at 'p'");
        assert_eq!((shell.options, shell.timeout), (named.ttl(Duration::from_secs(15)).retries(3), None));
        assert_eq!(planned(&["--", "p", "--", "echo", "--"]).unwrap().command_line, "echo --");
        assert_eq!(planned(&["--try=0s", "p", "true"]).unwrap().timeout, None);
        let plain = planned(&["--shell=false", "--name=x", "--lock-delay=0s", "p", "echo", "a  b"]).unwrap();
        assert_eq!(plain.program, ["echo", "a  b"]);
        assert_eq!(plain.options, LockOptions::default().name("x").lock_delay(Duration::ZERO));
    }

    #[test]
    fn errors_use_consul_messages() {
        let error = lictor_client::Error::Status { status: hyper::StatusCode::FORBIDDEN, text: "no".to_owned() };
        for (error, reason) in [
            (LockError::Conflict(lock::LockKind::Lock), "Existing key does not match lock use"),
            (LockError::InUse(lock::LockKind::Semaphore), "Semaphore in use"),
            (
                LockError::Read { what: lock::LockKind::Lock, error },
                "failed to read lock: Unexpected response code: 403 (no)",
            ),
        ] {
            assert_eq!(failed("cleanup", error).0, format!("Lock cleanup failed: {reason}"));
        }
    }
}

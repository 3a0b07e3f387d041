//! `lictor tls rotate-ca`: replaces the CA of an enrolled cluster.
//!
//! The servers store the rotation's phase and refuse an unsafe step. This command only reads that state and requests the
//! next step, so it can be interrupted and repeated at any time.

mod progress;

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use hyper::StatusCode;
use lictor_client::endpoints::enrollment::RotationStep;
use lictor_client::types::EnrollmentState;
use lictor_core::duration;

use crate::client::{Client, Error, Options};
use crate::error::CommandError;
use crate::format::short_fingerprint;
use crate::line::one_line;
use progress::{Next, Progress};

/// The shortest pause between two reads of the state.
const POLL: Duration = Duration::from_millis(250);
/// The additional pause for each machine, because the state lists all of them.
const POLL_PER_MACHINE: Duration = Duration::from_micros(500);
/// The pause after a step that the servers could not process. Each attempt to begin may leave an unused key behind.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// The timeout of one request. A frozen agent accepts connections, but never responds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval at which the command says what it is waiting for.
const REMINDER: Duration = Duration::from_secs(10);
/// The time for which the new CA's key must be missing before the command creates another CA.
const KEY_WAIT: Duration = Duration::from_secs(15);

/// Replaces the CA of a cluster that `lictor init` has created
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Replaces the CA of a cluster that `lictor init` has created, without restarting any agent. All members\n\
                  first trust a new CA, then get certificates from it, and finally stop trusting the old CA. Each step\n\
                  waits for every member. After an interruption, repeat the command to continue.\n\n\
                  The rotation invalidates all earlier join tokens, and a machine that is absent throughout must enroll\n\
                  again. The command names both before it starts. It needs acl:write. Only a server can begin a\n\
                  rotation, and any agent can continue one.\n\n    \
                  $ lictor tls rotate-ca -dry-run\n    \
                  $ lictor tls rotate-ca"
)]
pub(super) struct Args {
    #[command(flatten)]
    client: Options,
    /// Only show the machines, join tokens and datacenters that the rotation would affect.
    #[arg(long)]
    dry_run: bool,
    /// Continue without failed members, members that are not enrolled, and other datacenters. They lose contact with the
    /// cluster unless they get certificates from the new CA.
    #[arg(long)]
    force: bool,
    /// How long to wait for the members at each step. [default: 5m]
    #[arg(long, value_name = "duration", default_value = "5m", value_parser = parse_timeout)]
    timeout: Duration,
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout = duration::parse_positive(text).ok_or_else(|| duration::why_not(text))?;
    timeout.ok_or_else(|| "the timeout must be longer than zero".to_owned())
}

pub(super) fn run(Args { client, dry_run, force, timeout }: Args) -> Result<(), CommandError> {
    let client = Client::new(client).map_err(|error| failed(&error))?;
    let state = read_state(&client).map_err(|error| failed(&error))?;
    let progress = Progress::new(&state, force);

    let verb = if progress.is_resumed() { "Continuing to replace" } else { "Replacing" };
    match progress.old_authority() {
        Some(old) if dry_run => say!("This is a dry run for replacing the CA {}.", short_fingerprint(old)),
        Some(old) => say!("{verb} the CA {}.", short_fingerprint(old)),
        None => say!("The last rotation has one step left."),
    }

    let mut rotation = Rotation { client, progress, force, timeout, printed: BTreeSet::new() };
    rotation.print_losses(&state);
    if dry_run || force {
        let label = if force { "Ignored because of -force" } else { "Obstacle" };
        for obstacle in state.obstacles.iter().filter(|obstacle| obstacle.can_be_forced) {
            say!("{label}: {}", one_line(&obstacle.text));
        }
    }
    if dry_run {
        say!("Nothing was changed.");
        return Ok(());
    }
    rotation.finish(state)
}

fn read_state(client: &Client) -> Result<EnrollmentState, Error> {
    let api = client.api().clone().with_timeout(Some(REQUEST_TIMEOUT));
    client.call(|_| api.enrollment().state())
}

fn failed(error: &Error) -> CommandError {
    CommandError(error.message("rotating the CA"))
}

/// A rotation that this command drives.
struct Rotation {
    client: Client,
    progress: Progress,
    force: bool,
    timeout: Duration,
    /// The lines that must not be printed again.
    printed: BTreeSet<String>,
}

impl Rotation {
    /// Takes the remaining steps, starting from `state`.
    fn finish(&mut self, mut state: EnrollmentState) -> Result<(), CommandError> {
        while self.advance(&mut state)? {}
        let current = short_fingerprint(&state.authorities.current.fingerprint);
        match self.progress.old_authority() {
            Some(_) => say!("The CA has been replaced. The new CA is {current}."),
            None => say!("The last rotation is complete. To replace its CA {current} too, repeat the command."),
        }
        Ok(())
    }

    /// Waits for the members and takes the next step. Returns `true` once `state` has another generation, and `false` if
    /// the rotation is complete.
    fn advance(&mut self, state: &mut EnrollmentState) -> Result<bool, CommandError> {
        if let Some(line) = self.progress.step_line(state) {
            self.print_once(line);
        }

        let generation = state.authorities.generation;
        let start = Instant::now();
        let mut reminded = start;
        let mut key_seen = start;
        loop {
            if !progress::is_key_missing(state) {
                key_seen = Instant::now();
            }
            let next = if key_seen.elapsed() >= KEY_WAIT {
                self.print_once("No live server holds the new CA's key, so another CA replaces it.".to_owned());
                Next::Take(RotationStep::Begin)
            } else {
                self.progress.next(state)
            };
            let mut cause = match next {
                Next::Done => return Ok(false),
                Next::Stop(why) => {
                    self.print_losses(state);
                    return Err(CommandError(why));
                }
                Next::Wait(names) => format!("Waiting for {names}"),
                Next::Take(step) => self.take(step, state)?,
            };

            let machines = u32::try_from(state.machines.len()).unwrap_or(u32::MAX);
            thread::sleep(POLL + POLL_PER_MACHINE * machines);
            match read_state(&self.client) {
                Ok(latest) => *state = latest,
                Err(error) if error.is_transient() => {
                    // An outdated state is no evidence that the key is missing.
                    key_seen = Instant::now();
                    cause = format!("Cannot read the progress: {}", error.text());
                }
                Err(error) => return Err(failed(&error)),
            }
            if state.authorities.generation != generation {
                return Ok(true);
            }

            if start.elapsed() >= self.timeout {
                return Err(CommandError(format!(
                    "Error rotating the CA: timed out after {}. {}. Check `lictor tls status` and the agents' logs, and \
                     repeat the command to continue.",
                    duration::format(self.timeout),
                    one_line(&cause),
                )));
            }
            if reminded.elapsed() >= REMINDER {
                reminded = Instant::now();
                say!("  {}", one_line(&cause));
            }
        }
    }

    /// Requests a step, and describes the result for the case that the state does not change. The generation makes it
    /// safe to repeat a request whose outcome is unknown.
    fn take(&mut self, step: RotationStep, state: &EnrollmentState) -> Result<String, CommandError> {
        if step == RotationStep::Retire {
            // Machines may have left, and join tokens may have been created, since the start.
            self.print_losses(state);
        }

        let api = self.client.api().clone().with_timeout(Some(REQUEST_TIMEOUT));
        match self.client.call(|_| api.enrollment().rotate(step, state.authorities.generation, self.force)) {
            Ok(_) => Ok("Waiting for the servers to apply the step".to_owned()),
            Err(Error::Status { status: StatusCode::CONFLICT, text }) => Ok(format!("The step was refused: {text}")),
            Err(error) if error.is_transient() => {
                thread::sleep(RETRY_PAUSE);
                Ok(format!("The step has failed: {}", error.text()))
            }
            Err(error) => Err(failed(&error)),
        }
    }

    fn print_losses(&mut self, state: &EnrollmentState) {
        for line in self.progress.losses(state) {
            self.print_once(line);
        }
    }

    fn print_once(&mut self, line: String) {
        if !self.printed.contains(&line) {
            say!("{}", one_line(&line));
            self.printed.insert(line);
        }
    }
}

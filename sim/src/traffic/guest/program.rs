//! Guest programs, and the interface of the runtimes that execute them.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use lictor_client::Client;
use lictor_core::time::{Duration, Instant};

use super::mailbox::{Mailbox, Message, Process};

/// Maximum sleep duration. It is longer than any run, and keeps deadlines from overflowing.
pub(super) const MAX_SLEEP: Duration = Duration::from_secs(365 * 86_400);

/// A task of a guest.
pub(super) type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

type Main = dyn Fn(Guest) -> Pin<Box<dyn Future<Output = Option<String>> + Send>> + Send + Sync;

/// The return type of a guest's main function: `()`, `Result<(), E>`, or `!`.
///
/// If a guest returns an error, the simulator restarts it after one second, like a service manager. The third error
/// after the faults have ended fails the test, unless the guest [may keep failing](crate::Sim::may_keep_failing). A guest
/// that returns successfully is not restarted.
pub trait Exit {
    /// Returns the error message, or `None` on success.
    fn into_error(self) -> Option<String>;
}

impl Exit for () {
    fn into_error(self) -> Option<String> {
        None
    }
}

impl<T, E: fmt::Display> Exit for Result<T, E> {
    fn into_error(self) -> Option<String> {
        self.err().map(|error| error.to_string())
    }
}

/// A helper module that gives the never type a name. Stable Rust accepts `!` only as a return type.
mod never {
    #[allow(unreachable_pub, reason = "it is part of a public impl")]
    pub trait Function {
        type Output;
    }

    impl<T> Function for fn() -> T {
        type Output = T;
    }
}

impl Exit for <fn() -> ! as never::Function>::Output {
    fn into_error(self) -> Option<String> {
        self
    }
}

/// The environment of a running guest.
#[derive(Clone, Debug)]
pub struct Guest {
    pub(super) name: String,
    pub(super) copy: usize,
    pub(super) process: Process,
    #[cfg_attr(not(madsim), allow(dead_code, reason = "only madsim has addresses"))]
    pub(super) host: usize,
    pub(super) client: Client,
    pub(super) mailbox: Mailbox,
}

impl Guest {
    /// Returns the guest's name, such as `worker-1`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the guest's zero-based index among the copies of its program.
    #[must_use]
    pub const fn copy(&self) -> usize {
        self.copy
    }

    /// Returns a client for the guest's agent.
    #[must_use]
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// Adds a line to the event log. A failure summary shows the last lines of the guests involved.
    pub fn log(&self, text: impl fmt::Display) {
        self.mailbox.post(Message::Log { guest: self.process.guest, text: text.to_string() });
    }
}

/// One copy of a program.
#[derive(Clone)]
pub(crate) struct Program {
    pub(crate) name: String,
    pub(super) copy: usize,
    /// Host of the guest's agent, or `None` to spread the guests over the agents.
    pub(super) host: Option<usize>,
    /// Whether the guest may return any number of errors after the faults have ended.
    pub(crate) may_keep_failing: bool,
    main: Arc<Main>,
}

impl Program {
    pub(crate) fn new<F>(name: String, copy: usize, main: impl Fn(Guest) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output: Exit> + Send + 'static,
    {
        let main: Arc<Main> = Arc::new(move |guest| {
            let future = main(guest);
            Box::pin(async move { future.await.into_error() })
        });
        Self { name, copy, host: None, may_keep_failing: false, main }
    }

    /// Connects the guest to the agent on `host`.
    pub(crate) fn at(self, host: usize) -> Self {
        Self { host: Some(host), ..self }
    }

    /// Calls `report` with each error that the main function returns.
    pub(crate) fn watch_errors(&mut self, report: impl Fn(&str) + Send + Sync + 'static) {
        let (inner, report) = (Arc::clone(&self.main), Arc::new(report));
        let main: Arc<Main> = Arc::new(move |guest| {
            let (future, report) = (inner(guest), Arc::clone(&report));
            Box::pin(async move { future.await.inspect(|error| report(error.as_str())) })
        });
        self.main = main;
    }

    /// Returns the task that runs the main function and reports its exit.
    pub(super) fn main_task(&self, process: Process, host: usize, client: Client, mailbox: &Mailbox) -> Task {
        let guest = Guest { name: self.name.clone(), copy: self.copy, process, host, client, mailbox: mailbox.clone() };
        let (main, exits) = (Arc::clone(&self.main), mailbox.clone());
        let task: Task = Box::pin(async move {
            let error = main(guest).await;
            exits.post(Message::Exit { process, error });
        });
        mailbox.attribute(process.guest, task)
    }
}

impl fmt::Debug for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// Executes the tasks of all guests in simulated time.
pub(super) trait Runtime: fmt::Debug + Send {
    /// Starts a process whose agent is on `host`.
    fn start(&mut self, process: Process, program: &Program, host: usize);

    /// Drops all tasks of a guest. Their destructors cannot send requests or start tasks.
    fn kill(&mut self, guest: usize);

    fn set_paused(&mut self, guest: usize, is_paused: bool);

    /// Disconnects a guest from the other guests, or reconnects it. The guest's traffic with agents is not affected,
    /// because the supervisor blocks that traffic separately.
    fn set_cut_off(&mut self, _guest: usize, _is_cut_off: bool) {}

    /// Runs the tasks that are ready. `next_event` is the time of the kernel's next event.
    ///
    /// # Errors
    /// Fails if a guest is in a busy loop. The error holds that guest's number.
    fn run(&mut self, now: Instant, next_event: Instant) -> Result<Progress, usize>;
}

/// The result of [`Runtime::run`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    /// The current time on the guest programs' clock, which is never behind the simulator kernel's clock. New messages
    /// from guests count as sent at this time.
    pub(super) reached: Instant,
    /// Time at which the runtime must run again.
    pub(super) wake_at: Option<Instant>,
}

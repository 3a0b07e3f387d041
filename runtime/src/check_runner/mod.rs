//! Runs the agent's health checks and reports their results to the engine. The engine decides what each result means
//! for the health of a service or node.
//!
//! Each check runs in a separate task. The check is dropped if it times out, is cancelled, or is still running when the
//! agent stops. Dropping a check closes its connections and stops its process group.

mod docker;
mod exchange;
mod grpc;
mod http;
mod response_head;
mod script;
mod tail;
mod tcp;
mod udp;

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use lictor_core::check_run::{CheckKind, CheckSettings, Connection, MAX_OUTPUT_BYTES, OUTPUT_BYTES};
use lictor_core::id::CheckRunId;
use lictor_core::io::{CheckResult, CheckRun, Input};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use crate::resolve::Resolver;
use crate::task_tracker::TaskTracker;
use docker::Docker;
pub use http::CheckTls;
pub(crate) use http::Client as HttpClient;
use http::{Client, Request};
use tail::Tail;

/// The maximum timeout for a check.
const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Starts health checks and tracks the ones that are running.
pub(crate) struct CheckRunner {
    tools: Tools,
    tls: CheckTls,
    running: HashMap<CheckRunId, AbortHandle>,
}

/// The clients shared by all checks. Cloning is cheap.
#[derive(Clone)]
struct Tools {
    tasks: TaskTracker,
    resolver: Resolver,
    client: Client,
    docker: Docker,
}

impl CheckRunner {
    pub(crate) fn new(tasks: TaskTracker) -> Self {
        let resolver = Resolver::new();
        let client = Client::new(tasks.clone(), resolver.clone());
        let docker = Docker::from_env(tasks.clone(), resolver.clone());
        Self { tools: Tools { tasks, resolver, client, docker }, tls: CheckTls::default(), running: HashMap::new() }
    }

    /// Sets the certificates for all later runs.
    pub(crate) fn set_tls(&mut self, tls: CheckTls) {
        self.tls = tls;
    }

    /// Makes later runs return as much output as the agent keeps.
    pub(crate) fn follow(&mut self, settings: CheckSettings) {
        self.tools.client.output_bytes = settings.output_bytes.clamp(OUTPUT_BYTES, MAX_OUTPUT_BYTES);
    }

    /// Returns the clients for one run.
    fn tools(&self) -> Tools {
        let tools = self.tools.clone();
        Tools { client: tools.client.with_tls(self.tls.current()), ..tools }
    }

    /// Starts a check. The result is sent to the agent as `Input::CheckDone`.
    pub(crate) fn start(&mut self, check: CheckRun) {
        let (id, tools) = (check.id, self.tools());
        let handle = self.tools.tasks.spawn(async move {
            let finding = tools.ask(check).await.unwrap_or_else(Tail::timed_out);
            tools.tasks.send(Input::CheckDone { id, finding });
        });
        if let Some(older) = self.running.insert(id, handle) {
            older.abort();
        }
    }

    /// Cancels a check. If its result is already queued, the result is not delivered to the agent.
    pub(crate) fn cancel(&mut self, id: CheckRunId) {
        if let Some(handle) = self.running.remove(&id) {
            handle.abort();
        }
    }

    /// Removes a finished check. Returns `false` if the check was cancelled and its result should be discarded.
    pub(crate) fn ended(&mut self, id: CheckRunId) -> bool {
        self.running.remove(&id).is_some()
    }
}

impl Tools {
    /// Runs a check. If a command times out, the error holds the output so far.
    async fn ask(&self, check: CheckRun) -> Result<CheckResult, Tail> {
        let timeout = check.timeout.min(MAX_TIMEOUT);
        let (mut question, mut by) = (check.question, Connection::default());
        while let CheckKind::Connecting { check, by: own } = question {
            (question, by) = (*check, own);
        }

        let mut tail = Tail::new(self.client.output_bytes);
        Ok(match question {
            CheckKind::Http { url, method, header, body, tls_skip_verify } => {
                let (server_name, keeps_redirects) = (by.server_name, by.keeps_redirects);
                let request = Request { url, method, header, body, tls_skip_verify, server_name, keeps_redirects };
                self.client.ask(request, Instant::now() + timeout).await
            }
            CheckKind::Tcp { address } => {
                within(timeout, tcp::ask(&self.resolver, self.client.tls(), &address, &by)).await
            }
            CheckKind::Grpc { address, service, tls, tls_skip_verify: skip_verify } => {
                let (address, service, server_name) = (&address, &service, &by.server_name);
                let question = grpc::Question { address, service, tls, skip_verify, server_name };
                within(timeout, grpc::ask(&self.tasks, &self.resolver, self.client.tls(), question)).await
            }
            CheckKind::Udp { address } => udp::ask(&self.resolver, &address, timeout).await,
            CheckKind::H2Ping { address, tls, tls_skip_verify: skip_verify } => {
                let question =
                    grpc::Question { address: &address, service: "", tls, skip_verify, server_name: &by.server_name };
                within(timeout, grpc::ping(&self.resolver, self.client.tls(), question)).await
            }
            CheckKind::Command(command) => {
                let running = tokio::time::timeout(timeout, script::run(&self.tasks, &command, &mut tail));
                let result = self.tasks.unless_stopping(Box::pin(running)).await;
                result.or(Err(tail))?
            }
            CheckKind::Docker { container, command, shell } => {
                let result =
                    tokio::time::timeout(timeout, self.docker.run(&container, &command, &shell, &mut tail)).await;
                result.or(Err(tail))?
            }
            CheckKind::Connecting { .. } => unreachable!("the loop above unwraps `CheckKind::Connecting`"),
        })
    }
}

/// Runs a single check without an agent and returns the result. Must be called within a tokio runtime.
pub async fn run_once(question: CheckKind, timeout: Duration, tls: CheckTls) -> CheckResult {
    boxed_check(CheckRun { id: CheckRunId(0), question, timeout }, tls).await
}

/// Returns a trait object, because the calling crate would otherwise compile all checks again, with their HTTP clients.
fn boxed_check(check: CheckRun, tls: CheckTls) -> Pin<Box<dyn Future<Output = CheckResult> + Send>> {
    Box::pin(async move {
        // The result is returned directly, so the event channel needs no receiver.
        let (events, _) = std::sync::mpsc::channel();
        let (tasks, _end) = TaskTracker::new(tokio::runtime::Handle::current(), events);
        let tools = CheckRunner { tls, ..CheckRunner::new(tasks) }.tools();
        tools.ask(check).await.unwrap_or(CheckResult::TimedOut)
    })
}

async fn within(limit: Duration, check: impl Future<Output = CheckResult>) -> CheckResult {
    timeout(limit, check).await.unwrap_or(CheckResult::TimedOut)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::Receiver;

    use lictor_core::check_run::Command;

    use super::*;
    use crate::event::Event;
    use crate::process::testing::{TIMEOUT, tasks};

    fn check(id: u64, line: &str, timeout: Duration) -> CheckRun {
        let question = CheckKind::Command(Command::Shell(line.to_owned()));
        CheckRun { id: CheckRunId(id), question, timeout }
    }

    fn finding(inbox: &Receiver<Event>) -> (CheckRunId, CheckResult) {
        match inbox.recv_timeout(TIMEOUT) {
            Ok(Event::Input(Input::CheckDone { id, finding })) => (id, finding),
            other => panic!("unexpected: {other:?}"),
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn check_reports_once_and_not_after_cancel() {
        let (tasks, end, inbox) = tasks();
        let mut checks = CheckRunner::new(tasks);
        checks.start(check(1, "sleep 1000", TIMEOUT));
        checks.start(check(2, "exit 3", TIMEOUT));
        let (id, found) = finding(&inbox);
        assert!(matches!(found, CheckResult::Exited { code: Some(3), .. }) && id == CheckRunId(2), "{found:?}");
        assert!(checks.ended(id) && !checks.ended(id));
        checks.cancel(CheckRunId(1));
        assert!(!checks.ended(CheckRunId(1)), "a cancelled check is reported");
        checks.start(check(3, "sleep 1000", Duration::from_millis(50)));
        assert_eq!(finding(&inbox), (CheckRunId(3), CheckResult::TimedOut));
        checks.start(check(4, "echo waiting; sleep 1000", Duration::from_secs(3)));
        let killed = CheckResult::Exited { code: None, output: "waiting\n".into(), total: 8 };
        assert_eq!(finding(&inbox), (CheckRunId(4), killed));
        drop(checks);
        end.end().await;
        assert!(inbox.try_recv().is_err());
    }
}

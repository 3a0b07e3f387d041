//! Runs the watches that are defined in configuration files, until the agent stops.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lictor_client::{Client, Indexed};
use lictor_core::check_run::{CheckKind, CheckResult};
use lictor_runtime::Handle;
use lictor_runtime::child::GRACE;
use lictor_runtime::guard::Guard;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tracing::{debug, info, warn};

use super::definition::{Definition, HandlerKind};
use super::handler::Handler;
use super::{filtered_watch, next_change};

/// The running watches. Dropping the set kills their handlers.
pub(crate) struct WatchSet {
    agent: Handle,
    client: Client,
    guard: Option<Guard>,
    tasks: JoinSet<()>,
    running: Vec<Running>,
    /// Whether the agent is stopping. This also reaches the handlers of watches that a reload has removed.
    is_stopping: watch::Sender<bool>,
}

/// An active watch.
struct Running {
    definition: Definition,
    /// The index of the last change that was passed to the handler.
    delivered: Arc<AtomicU64>,
    /// Dropping this sender stops the watch. A handler that is running finishes first.
    _keep: oneshot::Sender<Infallible>,
}

impl WatchSet {
    pub(crate) fn new(agent: Handle, client: Client, guard: Option<Guard>) -> Self {
        Self {
            agent,
            client,
            guard,
            tasks: JoinSet::new(),
            running: Vec::new(),
            is_stopping: watch::Sender::new(false),
        }
    }

    /// Ends all watches, and starts the grace period of the running handlers.
    pub(crate) fn stop(&mut self) {
        self.running.clear();
        self.is_stopping.send_replace(true);
    }

    /// Waits for all handlers to end after a [`stop`](Self::stop).
    pub(crate) async fn stopped(&mut self) {
        while self.tasks.join_next().await.is_some() {}
    }

    /// Replaces the running watches with `definitions`. Unchanged watches keep running. If a removed watch is running
    /// its handler, the handler is allowed to finish.
    ///
    /// `has_new_token` means that the agent's default token has changed. The watches that use this token are then
    /// restarted.
    pub(crate) fn set(&mut self, definitions: &[Definition], has_new_token: bool) {
        while self.tasks.try_join_next().is_some() {}
        let (mut removed, mut added) = (std::mem::take(&mut self.running), Vec::new());
        for definition in definitions {
            let is_outdated = has_new_token && definition.token.is_none();
            match removed.iter().position(|watch| watch.definition == *definition).filter(|_| !is_outdated) {
                Some(at) => self.running.push(removed.remove(at)),
                None => added.push(definition.clone()),
            }
        }
        for definition in added {
            // Reuse the last delivered index, so that changing a watch's handler or token does not deliver the same
            // events again.
            let former = removed.iter().position(|watch| watch.definition.subject == definition.subject);
            let delivered = former.map_or_default(|at| removed.remove(at).delivered);
            let (keep, is_removed) = oneshot::channel();
            let (client, guard) = (self.client.clone(), self.guard.clone());
            let is_stopping = self.is_stopping.subscribe();
            self.tasks.spawn(run(
                self.agent.clone(),
                client,
                guard,
                definition.clone(),
                Arc::clone(&delivered),
                is_removed,
                is_stopping,
            ));
            self.running.push(Running { definition, delivered, _keep: keep });
        }
    }
}

async fn run(
    agent: Handle,
    client: Client,
    guard: Option<Guard>,
    definition: Definition,
    delivered: Arc<AtomicU64>,
    mut is_removed: oneshot::Receiver<Infallible>,
    mut is_stopping: watch::Receiver<bool>,
) {
    let Definition { subject, filter, datacenter, token, is_stale, handler } = definition;
    let kind = subject.kind();
    let client = client.with_token(token.unwrap_or_default()).with_datacenter(datacenter).with_stale_reads(is_stale);
    let mut watch = filtered_watch(&client, &subject, &filter);
    watch.skip_events_until(delivered.load(Ordering::Relaxed));
    loop {
        let change = tokio::select! {
            biased;
            _ = &mut is_removed => return,
            change = next_change(&mut watch, &subject, |why| warn!("agent: {why}")) => change,
        };
        let Indexed { value: json, index, .. } = match change {
            Ok(change) => change,
            Err(why) => {
                warn!("agent: watch (type: {kind}): {why}");
                continue;
            }
        };
        // After `lictor leave`, the set is stopped only once the agent has left.
        if agent.view().is_leaving() {
            return;
        }

        debug!("agent: watch (type: {kind}) detected a change at index {index}");
        delivered.store(index, Ordering::Relaxed);
        let stop = async { drop(is_stopping.wait_for(|is_stopping| *is_stopping).await) };
        if let Some(Err(why)) = handle(&handler, index, json, guard.as_ref(), stop).await {
            warn!("agent: the handler of a watch (type: {kind}) failed: {why}");
        }
    }
}

/// Passes a change to a handler. Returns `None` if the handler was stopped.
async fn handle(
    handler: &HandlerKind,
    index: u64,
    json: String,
    guard: Option<&Guard>,
    stop: impl Future<Output = ()>,
) -> Option<Result<(), String>> {
    let (command, is_line) = match handler {
        HandlerKind::Line(line) => (vec![line.clone()], true),
        HandlerKind::Program(program) => (program.clone(), false),
        HandlerKind::Http(request, timeout) => {
            return tokio::select! {
                done = post(request, *timeout, index, json) => Some(done),
                () = async { stop.await; tokio::time::sleep(GRACE).await } => None,
            };
        }
    };
    let handler = Handler::new(command, is_line).logging(|line| info!("watch: handler output: {line}"));
    handler.run_until(index, &json, guard, stop).await
}

async fn post(request: &CheckKind, timeout: Duration, index: u64, json: String) -> Result<(), String> {
    let mut request = request.clone();
    if let CheckKind::Http { header, body, .. } = &mut request {
        header.insert("Content-Type".to_owned(), vec!["application/json".to_owned()]);
        header.insert("X-Consul-Index".to_owned(), vec![index.to_string()]);
        *body = json;
    }
    match lictor_runtime::run_once(request, timeout, lictor_runtime::CheckTls::default()).await {
        CheckResult::Answered { status: 200..300, .. } => Ok(()),
        CheckResult::Answered { status, reason, .. } => {
            Err(format!("the handler's URL responded with {status} {reason}"))
        }
        CheckResult::Failed { reason } => Err(reason),
        _ => Err(format!("no response within {timeout:?}")),
    }
}

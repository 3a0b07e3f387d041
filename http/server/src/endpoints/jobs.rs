//! `/v1/exec`: remote execution jobs that this agent coordinates for its clients.
//!
//! `PUT` starts a job and streams one JSON object per line until the job ends. If the client disconnects, the job is cancelled. `GET` lists
//! finished jobs.
//!
//! The response to `PUT` begins once the job has started or failed, so that a denied job gets status 403.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::SystemTime;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use lictor_api::job_start::{JobStart, Verdict};
use lictor_core::api::acl::Permission;
use lictor_core::api::{Error, Reply};
use lictor_core::exec::coordinator::{Answer, Coordinator, CoordinatorEvent, Options, Outcome, RequestError};
use lictor_core::exec::layout::CommandSpec;
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use warp::http::StatusCode;

use crate::backend::Backend;
use crate::exchange::Exchange;
use crate::exec::drive;
use crate::hooks::Hooks;
use crate::response::{self, HttpResponse, Refusal};
use lictor_api::exec::{self, EventWriter, outcome_json, outcome_name, summary_json};
use lictor_api::restrictions::Restrictions;

/// The maximum number of concurrent jobs.
const MAX_JOBS: usize = 16;
/// The maximum number of finished jobs that remain visible in the job list.
const FINISHED_JOBS: usize = 64;
/// The number of lines that are buffered for a slow client. When the buffer is full, the job waits.
const BUFFERED_LINES: usize = 256;

/// The state of the running and finished jobs that this agent coordinates.
#[derive(Clone)]
pub(crate) struct Jobs {
    /// Whether remote execution is enabled, unless a hook decides.
    enabled: bool,
    restrictions: Restrictions,
    permits: Arc<Semaphore>,
    /// The descriptions of the last [`FINISHED_JOBS`] finished jobs, oldest first.
    ended: Arc<Mutex<VecDeque<Value>>>,
}

impl Jobs {
    pub(crate) fn new(enabled: bool, restrictions: Restrictions) -> Self {
        Self { enabled, restrictions, permits: Arc::new(Semaphore::new(MAX_JOBS)), ended: Arc::default() }
    }

    /// Acquires a permit to run a job. Fails if remote execution is disabled or too many jobs are running.
    fn acquire(&self, hooks: &Hooks) -> Result<OwnedSemaphorePermit, Refusal> {
        if !hooks.allows_remote_exec().unwrap_or(self.enabled) {
            let text = "remote execution is disabled on this agent: set \"disable_remote_exec\": false to enable it";
            return Err(Refusal::new(StatusCode::FORBIDDEN, text));
        }
        Arc::clone(&self.permits).try_acquire_owned().map_err(|_| {
            let text = format!("too many jobs are running (the limit is {MAX_JOBS}): try again later");
            Refusal::new(StatusCode::TOO_MANY_REQUESTS, text)
        })
    }

    /// Returns the finished jobs, newest first.
    fn ended(&self) -> Vec<Value> {
        self.ended.lock().unwrap_or_else(PoisonError::into_inner).iter().rev().cloned().collect()
    }
}

/// Lists the finished jobs.
pub(super) fn list(exchange: &Exchange<'_>, jobs: &Jobs) -> HttpResponse {
    response::json(&jobs.ended(), exchange.params.layout())
}

/// Starts a job and streams its events.
pub(super) async fn start(mut exchange: Exchange<'_>, jobs: &Jobs) -> Result<HttpResponse, HttpResponse> {
    let permit = jobs.acquire(&exchange.context.hooks).map_err(Refusal::into_response)?;
    let body = exchange.read_body().await?;
    let job = exec::read(&body, exchange.params, exchange.token());
    let (command, options) = job.map_err(Refusal::into_response)?;
    crate::audit::note(|entry| entry.note_job(&command, &options));
    jobs.restrictions.check_job(&command, &options).map_err(Refusal::into_response)?;
    let description = exec::describe(&command, &options);
    let coordinator = coordinator(command, options, &body).map_err(Refusal::into_response)?;
    let (lines, receiver) = mpsc::channel(BUFFERED_LINES);
    let (decided, mut verdict) = oneshot::channel();
    let ended = Arc::clone(&jobs.ended);
    let call = exchange.context.call.clone();
    tokio::spawn(async move {
        // Keep the stream open until the job is recorded, so that a client that has read to the end finds the job in the list.
        let keep_open = lines.clone();
        let job = run(coordinator, description, lines, decided, call).await;
        let mut ended = ended.lock().unwrap_or_else(PoisonError::into_inner);
        if ended.len() == FINISHED_JOBS {
            ended.pop_front();
        }
        ended.push_back(job);
        drop((permit, keep_open));
    });
    // The mutex only makes the future `Sync`.
    let revoked = tokio::sync::Mutex::new(Box::pin(exchange.revoked(Permission::WriteExec)));
    let lines = stream::unfold(Some((receiver, revoked)), |open| async move {
        let (mut receiver, mut revoked) = open?;
        let next = poll_fn(|context| match revoked.get_mut().as_mut().poll(context) {
            Poll::Ready(error) => Poll::Ready(Err(error)),
            Poll::Pending => receiver.poll_recv(context).map(Ok),
        });
        match next.await {
            Ok(line) => Some((io::Result::Ok(line?), Some((receiver, revoked)))),
            // Dropping the receiver cancels the job.
            Err(error) => Some((Ok(last_lines(&error)), None)),
        }
    });
    // Keep reading while waiting, because the lines about skipped nodes can fill the buffer.
    let mut lines = Box::pin(lines.fuse());
    let mut early = Vec::new();
    let verdict = loop {
        tokio::select! {
            biased;
            verdict = &mut verdict => break verdict.unwrap_or(Verdict::Unknown),
            Some(line) = lines.next() => early.push(line),
        }
    };
    crate::audit::note(|entry| entry.note_job_start(&verdict));
    if let Verdict::Denied(error) = verdict {
        // Wait until the job has removed its session and released its permit.
        lines.count().await;
        return Err(response::failed(&error));
    }
    Ok(response::live(response::LINES, stream::iter(early).chain(lines)))
}

/// Returns the final JSON lines of a response, reporting that the job failed with `error`. These lines are sent if the
/// client's token loses its permission during the job.
fn last_lines(error: &Error) -> Bytes {
    let failed = EventWriter::default().write(&CoordinatorEvent::Failed(error.to_string()));
    failed
        .into_iter()
        .chain([outcome_json(Outcome::Failed)])
        .map(|value| format!("{value}\n"))
        .collect::<String>()
        .into()
}

fn coordinator(command: CommandSpec, options: Options, body: &Bytes) -> Result<Coordinator, Refusal> {
    let min_healthy_time = exec::read_min_healthy_time(body)?;
    Coordinator::new(command, options)
        .and_then(|coordinator| coordinator.with_min_healthy_time(min_healthy_time))
        .map_err(|error| Refusal::bad_request(error.to_string()))
}

/// Runs a job to completion and returns its description for the list of finished jobs. Sends the verdict about
/// the job's start to `decided`.
async fn run(
    coordinator: Coordinator,
    mut job: Value,
    lines: mpsc::Sender<Bytes>,
    decided: oneshot::Sender<Verdict>,
    call: Backend,
) -> Value {
    job["Began"] = humantime::format_rfc3339_seconds(SystemTime::now()).to_string().into();
    let starting = Mutex::new(Some((JobStart::default(), decided)));
    let starting = || starting.lock().unwrap_or_else(PoisonError::into_inner);
    let ask = |request| {
        let announces = starting().as_mut().is_some_and(|(start, _)| start.note_call(&request));
        let reply = call.call(request);
        async move {
            let reply = reply.await;
            if let (Err(error), Some((start, _))) = (&reply, &mut *starting()) {
                start.note_error(announces, error);
            }
            answer_of(reply)
        }
    };
    let (mut writer, mut result) = (EventWriter::default(), json!({}));
    let report = |event: CoordinatorEvent| {
        let verdict = starting().as_ref().and_then(|(start, _)| start.verdict(&event));
        if let Some(verdict) = verdict
            && let Some((_, decided)) = starting().take()
        {
            // The client may have disconnected.
            let _ = decided.send(verdict);
        }
        match &event {
            CoordinatorEvent::Session(id) => result["ID"] = id.to_string().into(),
            CoordinatorEvent::Finished(summary) => result["Summary"] = summary_json(summary),
            CoordinatorEvent::Failed(why) => result["Error"] = why.as_str().into(),
            _ => {}
        }
        send(lines.clone(), writer.write(&event))
    };
    let reader = lines.clone();
    let disconnected = async move { reader.closed().await };
    let outcome: Outcome = drive(coordinator, ask, report, disconnected).await;
    send(lines, vec![outcome_json(outcome)]).await;
    job["Outcome"] = outcome_name(outcome).into();
    for (field, value) in result.as_object_mut().into_iter().flatten() {
        job[field.as_str()] = value.take();
    }
    job
}

/// Sends JSON values to the client, one per line. Errors are ignored, because `run` detects a disconnect separately.
async fn send(lines: mpsc::Sender<Bytes>, values: Vec<Value>) {
    for value in values {
        let _ = lines.send(format!("{value}\n").into()).await;
    }
}

/// Converts the agent's reply to the coordinator's `Answer`.
fn answer_of(reply: Reply) -> Answer {
    reply.map_err(|error| RequestError { is_transient: response::is_transient(&error), text: error.to_string() })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks which errors count as transient. The classification is based on the HTTP status, as in `lictor exec`.
    #[test]
    fn transient_errors_are_retried() {
        let is_transient = |error| answer_of(Err(error)).unwrap_err().is_transient;
        for error in [Error::NoLeader, Error::NoServers, Error::NoAnswer, Error::ShuttingDown, Error::DiskFull] {
            assert!(is_transient(error.clone()), "{error}");
        }
        for error in [Error::PermissionDenied, Error::NotCollected, Error::NoSuchSession("x".to_owned())] {
            assert!(!is_transient(error.clone()), "{error}");
        }
    }
}

//! A well-behaved client, and the rule `http/served`: in a calm period, each of its requests succeeds.
//!
//! The rule has only the exceptions that docs/reference/limits.md and docs/internals/budgets.md give.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use std::{fmt, io};

use lictor_figures::{Event, Outcome};
use lictor_machine::time::{elapsed, sleep, timeout};

use super::agent::Agent;
use super::give_up::GiveUp;
use super::http::{Connection, Request, Response};
use super::measure::{self, PendingWrite};
use super::run::Run;

/// How long a client waits for a response, besides the time that the request asks to block. This covers the agent's waits
/// for a leader and for memory.
const TIMEOUT: Duration = Duration::from_secs(25);

/// How long a connection must be idle before an agent may close it. A request can cross that close.
const IDLE_GRACE: Duration = Duration::from_millis(100);

/// How long a restarting agent lets requests finish.
const DRAIN_LIMIT: Duration = Duration::from_secs(3);

/// The pause before a client repeats a failed request.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A request without a response, or with a status that reports a failure.
#[derive(Debug)]
pub(super) enum Failure {
    NotSent(io::Error),
    /// The connection ended, or the client gave up.
    Unanswered(io::Error),
    Status(Response),
}

impl Failure {
    /// Returns what the failure of a write says about the cluster.
    const fn outcome(&self) -> Outcome {
        match self {
            Self::Unanswered(_) | Self::Status(Response { status: 429 | 500.., .. }) => Outcome::Failed,
            Self::NotSent(_) | Self::Status(_) => Outcome::Inconclusive,
        }
    }

    /// Returns whether the client knows that the request had no effect.
    pub(super) const fn is_refusal(&self) -> bool {
        match self {
            Self::NotSent(_) => true,
            Self::Unanswered(_) => false,
            Self::Status(response) => response.status < 500 || response.status == 503,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotSent(error) => write!(f, "no connection ({error})"),
            Self::Unanswered(error) => write!(f, "no response ({error})"),
            Self::Status(response) => response.fmt(f),
        }
    }
}

/// A client that keeps one connection to each agent.
pub(super) struct Client {
    pub(super) run: Rc<Run>,
    idle: BTreeMap<usize, Connection>,
}

/// The circumstances of one request.
struct Attempt {
    start: Duration,
    /// The times at which a reused connection was opened, and at which it became idle.
    reused: Option<(Duration, Duration)>,
}

impl Client {
    pub(super) fn new(run: &Rc<Run>) -> Self {
        Self { run: Rc::clone(run), idle: BTreeMap::new() }
    }

    /// Sends a request to the agent with this number, and judges the result.
    pub(super) async fn call(&mut self, agent: usize, request: &Request) -> Result<Response, Failure> {
        let run = Rc::clone(&self.run);
        let agent = &run.agents[agent];
        if let Some(give_up) = GiveUp::draw(&run, request) {
            return self.give_up(agent, request, give_up).await;
        }
        let write = request.is_write.then(|| PendingWrite::begin(&run, agent.number));
        if !request.is_write && request.wait.is_zero() {
            measure::observe(&run, Event::WriterWaits);
        }
        let (attempt, result) = self.attempt(agent, request, TIMEOUT + request.wait).await;
        if let Some(write) = write {
            write.end(result.as_ref().map_or_else(Failure::outcome, |_| Outcome::Committed));
        }

        self.count(agent, request, &result);
        if run.calm.has_lasted_since(attempt.start) {
            let failure = result.as_ref().err().filter(|failure| !attempt.excuses(failure, &run, agent, request));
            run.require("http/served", failure.is_none(), || {
                let name = &agent.name;
                let failure = failure.expect("the request has failed");
                format!("no fault was in progress, but {name} answered `{request}` with {failure}")
            });
        }
        result
    }

    /// Adds a request that has ended to the totals and to the event log.
    pub(super) fn count(&self, agent: &Agent, request: &Request, result: &Result<Response, Failure>) {
        let recorder = &self.run.recorder;
        recorder.update(|totals| {
            totals.requests += 1;
            totals.failed_requests += u64::from(result.is_err());
        });
        match result {
            Ok(response) => recorder.note_detail(&agent.name, format_args!("{request}: {response}")),
            Err(failure) => recorder.note(&agent.name, format_args!("{request} failed: {failure}")),
        }
    }

    /// Repeats a request until it succeeds.
    pub(super) async fn insist(&mut self, agent: usize, request: &Request) -> Response {
        loop {
            match self.call(agent, request).await {
                Ok(response) => return response,
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Sends a request that is allowed to fail, and that does not count.
    pub(super) async fn probe(
        &mut self,
        agent: &Agent,
        request: &Request,
        limit: Duration,
    ) -> Result<Response, Failure> {
        self.attempt(agent, request, limit).await.1
    }

    /// Begins an exchange that the client abandons, and that does not count.
    pub(super) async fn give_up(&mut self, agent: &Agent, request: &Request, at: GiveUp) -> Result<Response, Failure> {
        let result = match at {
            GiveUp::After(patience) => self.probe(agent, request, patience).await,
            GiveUp::Midway(cut) => {
                let idle = self.take_idle(agent);
                cut.send(&self.run, agent, idle, request).await;
                Err(Failure::NotSent(io::Error::other("the client has sent only a part of the request")))
            }
        };
        if let Err(failure) = &result {
            self.run.recorder.count("requests given up");
            self.run.recorder.note(&agent.name, format_args!("a client gives up {request}: {failure}"));
        }
        result
    }

    fn take_idle(&mut self, agent: &Agent) -> Option<Connection> {
        self.idle.remove(&agent.number).and_then(|mut idle| idle.is_open().then_some(idle))
    }

    async fn attempt(
        &mut self,
        agent: &Agent,
        request: &Request,
        limit: Duration,
    ) -> (Attempt, Result<Response, Failure>) {
        let idle = self.take_idle(agent);
        let reused = idle.as_ref().and_then(|idle| Some((idle.opened_at, idle.received_at?)));
        let attempt = Attempt { start: elapsed(), reused };
        let exchange = async {
            let mut connection = match idle {
                Some(idle) => idle,
                None => Connection::open(&self.run, agent).await.map_err(Failure::NotSent)?,
            };
            let response = connection.exchange(request).await.map_err(Failure::Unanswered)?;
            if !response.closes {
                self.idle.insert(agent.number, connection);
            }
            // A missing key and a failed transaction are results.
            if matches!(response.status, 200 | 404 | 409) { Ok(response) } else { Err(Failure::Status(response)) }
        };
        (attempt, timeout(limit, exchange).await.unwrap_or_else(|late| Err(Failure::Unanswered(late.into()))))
    }
}

impl Attempt {
    /// Returns whether a documented limit allows this failure in a calm period.
    fn excuses(&self, failure: &Failure, run: &Run, agent: &Agent, request: &Request) -> bool {
        let lacks_memory = request.is_large && agent.slow_readers.has_held_since(self.start);
        let excuse = match failure {
            Failure::Status(Response { status: 503, .. }) if lacks_memory => "no memory for a large response",
            Failure::Status(Response { status: 500, .. }) if lacks_memory && request.is_write => {
                "no memory for a write's response"
            }
            _ if agent.is_overbooked_since(self.start) => "a lowered limit is full of busy connections",
            Failure::Unanswered(error) if error.kind() != io::ErrorKind::TimedOut => match self.reused {
                Some((opened_at, _)) if !run.calm.has_lasted_since(opened_at) => "the connection predates a fault",
                Some((_, idle_since)) if self.crosses_close(idle_since, run) => {
                    "the request crossed an idle connection's close"
                }
                _ if lacks_memory && agent.restarts.has_held_since(self.start + DRAIN_LIMIT) => {
                    "a restart ended the wait for memory"
                }
                _ => return false,
            },
            _ => return false,
        };
        run.recorder.count(format_args!("excused: {excuse}"));
        true
    }

    /// Returns whether the agent may have closed the idle connection just before the request arrived.
    fn crosses_close(&self, idle_since: Duration, run: &Run) -> bool {
        // The agent's idle time includes one round trip, and its waits for a processor.
        let delay = 2 * Duration::from_micros(run.plan.driver.latency_us) + 4 * super::agent::MAX_STALL;
        let has_ended_at_once = elapsed() - self.start <= delay;
        self.start - idle_since + delay >= IDLE_GRACE && has_ended_at_once
    }
}

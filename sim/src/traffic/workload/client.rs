//! The simulated client that workloads share. It chooses agents, pauses, times out, retries and speaks HTTP. The kernel
//! records its calls and shows them to the checkers.
//!
//! Most workloads implement [`Traffic`], which only generates requests, and run inside [`Clients`]. An operator that
//! follows a script sends its calls through a [`Client`].

use std::collections::BTreeMap;

use lictor_core::api::{Error, Request};
use lictor_core::config::Config;
use lictor_core::exec::child::Action;
use lictor_core::id::CallId;
use lictor_core::io::{Fetch, Notice, SnapshotEvent};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use super::{CheckRunEvent, HostChange, Workload};
use crate::check::{CheckOutcome, Checker};
use crate::traffic::rest;
use crate::world::kernel::plan::MIXED;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, Phase, World};
use crate::world::stats::Counts;

/// The timeout of a call that does not set one. A blocking query gets its wait time in addition.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(4);

/// The first timer ID of [`Clients`]. Lower IDs belong to the workload.
const FIRST_TIMER: u64 = u64::MAX - (1 << 20);

/// The number of times that a request is sent again after an agent reported that it cannot reach a leader.
const RETRIES: u32 = 2;

/// The largest number of requests that one client sends in a burst.
const BURST: u64 = 4;

/// A call, and how to send it. Requests and `Ask`s convert into a step with the defaults.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    ask: Ask,
    host: Option<usize>,
    may_use_http: bool,
    retries: u32,
}

impl From<Ask> for Step {
    fn from(ask: Ask) -> Self {
        // The value of a recorded operation names that operation, so the request cannot be reused.
        let retries = if ask.is_operation() { 0 } else { RETRIES };
        Self { ask, host: None, may_use_http: true, retries }
    }
}

impl Step {
    /// Creates a step that sends `request` with the management token.
    pub(crate) fn new(request: impl Into<Request>) -> Self {
        Ask::new(request).into()
    }

    /// Sends the call to this agent only, without retries.
    pub(crate) fn at(self, host: usize) -> Self {
        Self { host: Some(host), retries: 0, ..self }
    }

    /// Bypasses HTTP, which would reject an invalid request before the agent sees it.
    pub(crate) fn direct(self) -> Self {
        Self { may_use_http: false, ..self }
    }
}

/// Sends single calls for a workload.
#[derive(Debug)]
pub(crate) struct Client {
    name: &'static str,
    rng: Option<Rng>,
    exchanges: BTreeMap<CallId, rest::Exchange>,
}

impl Client {
    /// Creates a client. `name` selects its stream of random numbers.
    pub(crate) const fn new(name: &'static str) -> Self {
        Self { name, rng: None, exchanges: BTreeMap::new() }
    }

    /// Returns the workload's random number generator.
    pub(crate) fn rng(&mut self, world: &World) -> &mut Rng {
        self.rng.get_or_insert_with(|| world.rng(self.name, 1 << 16))
    }

    /// Picks a random agent, preferring one that is running.
    pub(crate) fn pick_host(&mut self, world: &World) -> usize {
        let count = world.host_count();
        let first = self.rng(world).below(count as u64) as usize;
        (first..count).chain(0..first).find(|host| world.agent(*host).is_some()).unwrap_or(first)
    }

    /// Sends a call once. A third of the calls go through HTTP. Returns `None` if the agent is down.
    pub(crate) fn send(&mut self, world: &mut World, step: impl Into<Step>) -> Result<Option<CallId>, String> {
        let Step { ask, host, may_use_http, .. } = step.into();
        let host = host.unwrap_or_else(|| self.pick_host(world));
        let ask = ask.or_within(TIMEOUT);
        let rng = self.rng(world);
        let config = &world.hosts[host].config;
        let uses_http = may_use_http && rng.one_in(3);
        let exchange = if uses_http { rest::Exchange::of(rng, config, &ask.call_at(config))? } else { None };
        let Some(exchange) = exchange else { return Ok(world.ask(host, ask)) };
        let id = world.ask(host, ask.served_as(exchange.call()));
        self.exchanges.extend(id.map(|id| (id, exchange)));
        Ok(id)
    }

    /// Checks the HTTP response to a call, if the call went through HTTP. Must be called for every answer.
    pub(crate) fn receive(&mut self, id: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        if let (Some(exchange), Answer::Reply(reply)) = (self.exchanges.remove(&id), answer) {
            exchange.respond(&call.call, reply)?;
        }
        Ok(())
    }
}

/// The context in which a workload generates a request.
#[derive(Debug)]
pub(crate) struct Turn<'a> {
    pub(crate) rng: &'a mut Rng,
    /// The client's number within its workload.
    pub(crate) client: usize,
    /// The agent that the client is connected to. A request about that agent itself needs [`Step::at`].
    pub(crate) host: usize,
}

/// A generator of requests. [`Clients`] also passes on every method of [`Workload`], except for the timers and answers
/// of its own calls.
pub(crate) trait Traffic: Workload {
    /// Returns a client's next call, or `None` to pause again.
    fn next(&mut self, world: &mut World, turn: Turn<'_>) -> Option<Step>;

    /// Learns from an answer. Returns a call that the same client sends at once, or `None` to pause.
    fn answered(
        &mut self,
        _world: &mut World,
        _turn: Turn<'_>,
        _call: OpenCall,
        _answer: Answer,
    ) -> Result<Option<Step>, String> {
        Ok(None)
    }
}

/// How one client paces its calls and chooses agents.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Habits {
    /// The range of the pause between two calls, in microseconds.
    pub(crate) pause_us: (u64, u64),
    /// The agent that the client connects to first.
    pub(crate) host: usize,
    /// The probability of choosing another agent before a call.
    pub(crate) switches_percent: u64,
}

#[derive(Debug)]
enum State {
    /// The client pauses until this time.
    Pausing(Instant),
    /// The client waits for the answer to this call. The step is kept if it may be retried.
    Waiting(CallId, Option<Box<Step>>),
}

#[derive(Debug)]
struct Connection {
    habits: Habits,
    host: usize,
    /// The number of further calls that the client sends to the same agent without pausing.
    burst: u64,
    state: State,
}

/// Returns how much longer a client pauses late in the liveness phase of `mixed`. That phase lasts as long as the slowest
/// feature needs to recover, and at their full rate the other features would spend most of a run's time on it.
fn slowdown(world: &World) -> Duration {
    let healed = world.record.liveness_since.filter(|_| world.plan.scenario.name == MIXED);
    healed.map_or(Duration::ZERO, |at| world.now().since(at).saturating_sub(Duration::from_secs(3)) / 25)
}

/// A workload of clients that each send one call at a time, until the liveness phase ends. When a server changes its
/// role or installs a snapshot, the clients often send it a burst of calls.
#[derive(Debug)]
pub(crate) struct Clients {
    traffic: Box<dyn Traffic>,
    client: Client,
    connections: Vec<Connection>,
}

impl Clients {
    /// Creates `count` clients that pause for a time in the range `pause_ms`, and change agents often.
    pub(crate) fn boxed(traffic: impl Traffic + 'static, count: usize, pause_ms: (u64, u64)) -> Box<dyn Workload> {
        let pause_us = (pause_ms.0.saturating_mul(1_000), pause_ms.1.saturating_mul(1_000));
        Self::with_habits(traffic, (0..count).map(|host| Habits { pause_us, host, switches_percent: 50 }))
    }

    /// Creates one client for each item of `habits`.
    pub(crate) fn with_habits(
        traffic: impl Traffic + 'static,
        habits: impl Iterator<Item = Habits>,
    ) -> Box<dyn Workload> {
        let connect = |habits| Connection { habits, host: 0, burst: 0, state: State::Pausing(Instant::NEVER) };
        let client = Client::new(traffic.name());
        Box::new(Self { traffic: Box::new(traffic), client, connections: habits.map(connect).collect() })
    }

    fn pause(&mut self, world: &mut World, client: usize) {
        let connection = &mut self.connections[client];
        let range = if connection.burst > 0 { (0, 200) } else { connection.habits.pause_us };
        let until = world.now() + self.client.rng(world).micros(range) + slowdown(world);
        connection.state = State::Pausing(until);
        world.set_timer_at(until, FIRST_TIMER + client as u64);
    }

    /// Sends a client's next call. Pauses if there is none, or if the connection is refused.
    fn send(&mut self, world: &mut World, client: usize, step: Option<Step>) -> CheckOutcome {
        if let Some(step) = step.filter(|_| world.has_clients()) {
            let retry = step.retries.checked_sub(1).map(|retries| Box::new(Step { retries, ..step.clone() }));
            let host = step.host.unwrap_or(self.connections[client].host);
            if let Some(id) = self.client.send(world, Step { ask: step.ask.by(client), ..step }.at(host))? {
                self.connections[client].state = State::Waiting(id, retry);
                return Ok(());
            }
        }
        self.pause(world, client);
        Ok(())
    }

    fn start_burst(&mut self, world: &mut World, host: usize) {
        for client in 0..self.connections.len() {
            let connection = &mut self.connections[client];
            let may_use_host = connection.habits.switches_percent > 0 || connection.host == host;
            if may_use_host && matches!(connection.state, State::Pausing(_)) {
                connection.host = host;
                connection.burst = self.client.rng(world).between(1, BURST);
                self.pause(world, client);
            }
        }
    }
}

impl Workload for Clients {
    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        for client in 0..self.connections.len() {
            self.connections[client].host = self.connections[client].habits.host % world.host_count();
            self.pause(world, client);
        }
        self.traffic.begin(world)
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        let client = timer.wrapping_sub(FIRST_TIMER) as usize;
        let Some(connection) = self.connections.get_mut(client) else { return self.traffic.handle_timer(world, timer) };
        // A burst leaves the timer of the interrupted pause behind.
        if !world.has_clients() || !matches!(connection.state, State::Pausing(until) if until == world.now()) {
            return Ok(());
        }
        let switches = connection.burst == 0 && self.client.rng(world).percent(connection.habits.switches_percent);
        connection.burst = connection.burst.saturating_sub(1);
        if switches || world.agent(connection.host).is_none() {
            connection.host = self.client.pick_host(world);
        }
        if world.agent(connection.host).is_none() {
            world.measure_refused_connection(client, connection.host);
        }
        let turn = Turn { rng: self.client.rng(world), client, host: connection.host };
        let step = if world.agent(turn.host).is_some() { self.traffic.next(world, turn) } else { None };
        self.send(world, client, step)
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let client = call.client;
        let retry = match self.connections.get_mut(client).map(|connection| &mut connection.state) {
            Some(State::Waiting(open, retry)) if *open == id => retry.take(),
            _ => return self.traffic.handle_answer(world, id, call, answer),
        };
        self.client.receive(id, &call, &answer)?;
        let retry = retry.filter(|_| world.has_clients() && matches!(answer, Answer::Reply(Err(Error::NoLeader))));
        if retry.is_some() || world.agent(self.connections[client].host).is_none() {
            self.connections[client].host = self.client.pick_host(world);
        }
        let turn = Turn { rng: self.client.rng(world), client, host: self.connections[client].host };
        let step = match retry {
            Some(retry) if world.agent(turn.host).is_some() => Some(*retry),
            _ => self.traffic.answered(world, turn, call, answer)?,
        };
        self.send(world, client, step)
    }

    fn handle_notice(&mut self, world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        let is_change = matches!(notice, Notice::Raft(_) | Notice::Snapshot(SnapshotEvent::Installed { .. }));
        if is_change && world.phase() == Phase::Faults && self.client.rng(world).one_in(3) {
            self.start_burst(world, host);
        }
        self.traffic.handle_notice(world, host, notice)
    }

    /// Cancels the open reads, which could block for long. Writes run to their end.
    fn stop(&mut self, world: &mut World) -> CheckOutcome {
        for connection in &self.connections {
            if let State::Waiting(id, _) = connection.state
                && world.open_call(id).is_some_and(|open| open.call.request.read_options().is_some())
            {
                world.cancel(id);
            }
        }
        self.traffic.stop(world)
    }

    fn name(&self) -> &'static str {
        self.traffic.name()
    }

    fn configure(&self, host: usize, config: &mut Config) {
        self.traffic.configure(host, config);
    }

    fn prepare(&mut self, world: &mut World) -> CheckOutcome {
        self.traffic.prepare(world)
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        self.traffic.checkers()
    }

    fn handle_host(&mut self, world: &mut World, host: usize, change: HostChange) -> CheckOutcome {
        self.traffic.handle_host(world, host, change)
    }

    fn handle_child(&mut self, world: &mut World, host: usize, action: &Action) -> CheckOutcome {
        self.traffic.handle_child(world, host, action)
    }

    fn handle_check_run(&mut self, world: &mut World, host: usize, event: CheckRunEvent<'_>) -> CheckOutcome {
        self.traffic.handle_check_run(world, host, event)
    }

    fn handle_fetch(&mut self, world: &mut World, host: usize, fetch: &Fetch) -> CheckOutcome {
        self.traffic.handle_fetch(world, host, fetch)
    }

    fn handle_heal(&mut self, world: &mut World) -> CheckOutcome {
        self.traffic.handle_heal(world)
    }

    fn time_to_finish(&self, world: &World) -> Duration {
        self.traffic.time_to_finish(world)
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        self.traffic.check_convergence(world)
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        self.traffic.time_to_converge(world)
    }

    fn check_end(&mut self, world: &mut World) -> CheckOutcome {
        self.traffic.check_end(world)
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        self.traffic.counts()
    }
}

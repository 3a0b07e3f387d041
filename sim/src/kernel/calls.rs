//! Calls of clients to agents. A call ends with a reply, with the client's timeout, or with the connection. Whoever sent
//! it learns of its end once the current event is over.

use std::collections::{BTreeMap, VecDeque};

use lictor_core::api::kv::{PutMode, Request as Kv};
use lictor_core::api::session::Request as Sessions;
use lictor_core::api::{Call, Consistency, Reply, Request, Response};
use lictor_core::config::Config;
use lictor_core::id::{CallId, Index};
use lictor_core::io::Input;
use lictor_core::protocol::Protocol;
use lictor_core::time::{Duration, Instant};
use lictor_core::wire;

use super::abroad::{Destination, Parcel, datacenter_name};
use super::history::{self, Op, OpId, Outcome};
use super::trace::Mark;
use super::{CheckOutcome, Event, World, log_event};
use crate::event_log::{Ending, Kind, Level, Part, name, request, text};
use crate::violation::{Subject, Violation};

/// A call to be sent.
#[derive(Clone, Debug)]
pub struct Ask {
    call: Call,
    client: usize,
    timeout: Option<Duration>,
    hangs_up: bool,
    is_operation: bool,
    /// Whether it has a token of its own, or none on purpose.
    has_token: bool,
    is_hostile: bool,
    /// Whether it may go through an agent of another datacenter.
    may_go_abroad: bool,
    /// The call that the agent receives instead of `call`.
    served: Option<Box<Call>>,
}

impl Ask {
    /// Returns a call without a timeout. If there is access control, it has the management token.
    #[must_use]
    pub fn new(request: impl Into<Request>) -> Self {
        Self::of(Call::new(request.into()))
    }

    /// Returns the same for a call that may name another datacenter.
    pub(crate) fn of(call: Call) -> Self {
        Self {
            call,
            client: 0,
            timeout: None,
            hangs_up: true,
            is_operation: false,
            has_token: false,
            is_hostile: false,
            may_go_abroad: false,
            served: None,
        }
    }

    /// Returns an operation on keys, whose linearizability is checked. A put must write the value of
    /// [`World::next_value`].
    #[must_use]
    pub fn operation(request: Kv) -> Self {
        let is_stale = history::read_options(&request).is_some_and(|read| read.consistency == Consistency::Stale);
        Self { is_operation: true, may_go_abroad: !is_stale, ..Self::new(request) }
    }

    /// Returns a call of a directed test, which keeps its token. The checkers of queries skip it if it `is_unpredictable`.
    pub(crate) fn directed(call: Call, is_operation: bool, is_unpredictable: bool) -> Self {
        Self { has_token: true, is_operation, is_hostile: is_unpredictable, ..Self::of(call) }
    }

    /// Marks a call of the hostile client, which the checker of access control judges.
    pub(crate) fn hostile(self, may_go_abroad: bool) -> Self {
        Self { is_hostile: true, may_go_abroad, ..self }
    }

    /// Returns the call as it is sent to an agent with this configuration.
    pub(crate) fn call_at(&self, config: &Config) -> Call {
        let token = if self.has_token { &self.call.token } else { &config.acl.master_token };
        Call { token: token.clone(), ..self.call.clone() }
    }

    /// Gives the agent another call, such as the result of the HTTP translation. Checkers still see the intended one.
    pub(crate) fn served_as(self, call: Call) -> Self {
        Self { served: Some(Box::new(call)), ..self }
    }

    /// Sets the number of the client, for messages.
    #[must_use]
    pub fn by(self, client: usize) -> Self {
        Self { client, ..self }
    }

    /// Sets the token, or has the call go without one.
    #[must_use]
    pub fn with_token(mut self, token: Option<String>) -> Self {
        self.call.token = token;
        Self { has_token: true, ..self }
    }

    /// Sets the client's timeout.
    #[must_use]
    pub fn within(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// Has the client leave without a sign when its timeout runs out: the agent goes on with the call.
    #[must_use]
    pub fn leaves_silently_if(self, silently: bool) -> Self {
        Self { hangs_up: !silently, ..self }
    }
}

/// Sender of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Caller {
    /// Workload with this number.
    Workload(usize),
    /// The kernel, which checks that a server accepts a write.
    Probe,
    /// Nobody waits for the reply.
    Nobody,
}

/// Call that has not ended for its client, or that has just ended.
#[derive(Clone, Debug)]
pub struct OpenCall {
    caller: Caller,
    /// Number of the client within its workload.
    pub client: usize,
    /// Host that was asked.
    pub host: usize,
    /// Run of the host's agent.
    pub generation: u64,
    /// The call.
    pub call: Call,
    /// When it began.
    pub invoked: Instant,
    /// Highest index that any client had received when it began.
    pub floor: Index,
    /// Whether the agent has received it. A view may have answered it before.
    pub is_fed: bool,
    /// Operation of the history, if it is one.
    pub(crate) op: Option<OpId>,
    hangs_up: bool,
    /// Number of the datacenter whose agent was asked, if it is another one.
    pub(crate) abroad: Option<usize>,
    /// Whether the hostile client has sent it. `client` is then the number of the attempt. In a directed test: whether
    /// the model cannot predict the response.
    pub(crate) is_hostile: bool,
    /// The call that the agent receives, if it is not `call`.
    served: Option<Box<Call>>,
}

impl OpenCall {
    /// Returns the first index whose state a read may show: for a stale read, any.
    #[must_use]
    pub fn low(&self) -> Index {
        let is_stale = self.call.request.read_options().is_some_and(|read| read.consistency == Consistency::Stale);
        if is_stale { Index(0) } else { self.floor }
    }
}

/// How a call ended for its client.
#[derive(Clone, Debug)]
pub enum Answer {
    /// With a reply of the agent.
    Reply(Reply),
    /// With the client's timeout.
    TimedOut,
    /// With its connection.
    Disconnected,
}

impl Answer {
    /// Returns what the client knows then.
    #[must_use]
    pub fn outcome(self) -> Outcome {
        match self {
            Self::Reply(Ok(response)) => Outcome::Answer(response),
            Self::Reply(Err(error)) => history::outcome_of_error(error),
            Self::TimedOut => Outcome::Unknown("timed out"),
            Self::Disconnected => Outcome::Unknown("connection lost"),
        }
    }
}

/// All calls.
#[derive(Debug, Default)]
pub(super) struct Calls {
    next: u64,
    open: BTreeMap<CallId, OpenCall>,
    /// Ended calls whose senders do not know yet.
    ended: VecDeque<(CallId, OpenCall, Answer)>,
}

impl Calls {
    /// Records that an agent receives a call.
    pub(super) fn feed(&mut self, id: CallId) -> Option<&mut OpenCall> {
        let call = self.open.get_mut(&id)?;
        call.is_fed = true;
        Some(call)
    }
}

impl World {
    /// Sends a call of the workload that runs. Returns `None` if the host is down, so that the connection is refused.
    pub fn ask(&mut self, host: usize, ask: Ask) -> Option<CallId> {
        let caller = self.running.map_or(Caller::Nobody, Caller::Workload);
        self.ask_by(caller, host, ask)
    }

    /// Sends a put by which the kernel probes a server.
    pub(super) fn probe(&mut self, host: usize, put: Kv, timeout: Duration) {
        self.ask_by(Caller::Probe, host, Ask::operation(put).by(host).within(timeout));
    }

    /// Sends a call of the agent's owner, who needs no token and does not wait for the reply.
    pub(super) fn tell(&mut self, host: usize, request: impl Into<Request>) {
        self.ask_by(Caller::Nobody, host, Ask::new(request).with_token(None));
    }

    fn ask_by(&mut self, caller: Caller, host: usize, ask: Ask) -> Option<CallId> {
        if self.hosts[host].agent.is_none() {
            self.stats.connections_refused += 1;
            return None;
        }
        self.focus(host);
        let Ask { mut call, client, timeout, hangs_up, is_operation, has_token, is_hostile, may_go_abroad, served } =
            ask;
        if !has_token {
            call.token.clone_from(&self.hosts[host].config.acl.master_token);
        }
        self.calls.next += 1;
        let (id, floor) = (CallId(self.calls.next), self.record.reads.highest());
        self.note(Mark::Call, id.0);
        self.trace.bytes(&wire::encode(&call.request));
        // The kinds of requests that agents answer themselves count as reached by this.
        self.trace.word(Protocol::needed_by(&call.request).0.into());
        let generation = self.hosts[host].generation;
        let op = is_operation.then(|| {
            let Request::Kv(request) = &call.request else {
                panic!("only key-value requests can be recorded as operations")
            };
            let (request, invoked) = (request.clone(), self.now);
            self.log_operation(id);
            self.record.history.push(Op { client, host, generation, request, invoked, fed: None, floor, end: None });
            self.record.history.len() - 1
        });
        let invoked = self.now;
        let is_fed = false;
        let open = OpenCall {
            caller,
            client,
            host,
            generation,
            call,
            invoked,
            floor,
            is_fed,
            op,
            hangs_up,
            abroad: None,
            is_hostile,
            served,
        };
        log_event!(self, Kind::Call { id }, "{} (call {id})", self.describe_call(&open));
        let may_go_abroad = may_go_abroad && matches!(caller, Caller::Workload(_));
        let abroad = if may_go_abroad { self.maybe_ask_abroad(id, &open) } else { None };
        self.calls.open.insert(id, OpenCall { abroad, ..open });
        if let Some(timeout) = timeout {
            self.after(timeout, Event::CallTimeout(id));
        }
        if abroad.is_none() {
            self.serve(id);
        }
        Some(id)
    }

    /// Returns the name of a call's sender.
    fn describe_caller(&self, OpenCall { caller, client, .. }: &OpenCall) -> String {
        match caller {
            // Every plan has the clients of the key-value store, and has them first.
            Caller::Workload(0) => format!("client {client}"),
            Caller::Workload(number) => {
                let name = self.recorder.as_ref().and_then(|recorder| recorder.clients.get(&(*number, *client)));
                name.cloned().unwrap_or_else(|| format!("{} client {client}", self.names[*number]))
            }
            Caller::Probe => "the liveness probe".to_owned(),
            Caller::Nobody => "the simulator".to_owned(),
        }
    }

    /// Says who asks whom for what.
    fn describe_call(&self, open: &OpenCall) -> String {
        let (who, OpenCall { host, call, abroad, .. }) = (self.describe_caller(open), open);
        let through = abroad.map(|there| format!(", through {}", datacenter_name(there))).unwrap_or_default();
        let token = match &call.token {
            token if *token == self.hosts[*host].config.acl.master_token => String::new(),
            Some(token) => format!(", with the token {token}"),
            None => ", without a token".to_owned(),
        };
        format!("{who} at {}{through}{token}: {}", name(*host), request::call(call))
    }

    /// Adds the end of a call to the event log, with all that its client was told.
    fn log_answer(&mut self, id: CallId, open: &OpenCall, answer: &Answer) {
        if !self.records(Level::Cluster) {
            return;
        }
        if let Answer::Reply(Ok(Response::SessionCreated(session))) = answer {
            let owner = self.describe_caller(open);
            if let Some(recorder) = &mut self.recorder {
                recorder.holders.owners.insert(*session, owner);
            }
        }
        let outcome = answer.clone().outcome();
        let ending = match outcome {
            Outcome::Answer(_) if open.call.request.read_options().is_some() => Ending::Read,
            Outcome::Answer(_) => Ending::Done,
            Outcome::Refused(_) => Ending::Refused,
            Outcome::Unknown(_) => Ending::Unknown,
        };
        let index = match &open.call.request {
            Request::Kv(Kv::Put { key, value, .. }) if ending == Ending::Done && open.op.is_some() => {
                self.record.model.index_of(key, value)
            }
            _ => None,
        };
        let index = index.map(|index| format!(" at index {index}")).unwrap_or_default();
        let took = match self.now.since(open.invoked) {
            Duration::ZERO if ending == Ending::Read => "immediately, without asking another host".to_owned(),
            took => format!("after {}", text::span(took)),
        };
        let (call, told) = (self.describe_call(open), history::describe_outcome(&outcome));
        self.log(Kind::Answer { id, since: open.invoked, ending }, &format!("{call} -> {told}{index}, {took}"));
    }

    /// Serves a call on its host. As in an agent's front end, the published view answers if it can. A paused host answers
    /// nothing.
    pub(super) fn serve(&mut self, id: CallId) {
        let Some(open) = self.calls.open.get(&id) else { return };
        let host = open.host;
        if self.hosts[host].is_paused(self.now) {
            self.hosts[host].waiting.push(id);
            return;
        }
        let local = self.hosts[host].clock.local(self.now);
        let view = self.hosts[host]
            .view
            .as_ref()
            .expect("a running agent should have published a read-only view of its state");
        let call = open.served.as_deref().unwrap_or(&open.call);
        if let Some(reply) = view.answer(local, call) {
            self.stats.views_asked += 1;
            self.end_call(id, Answer::Reply(reply));
            return;
        }
        let call = call.clone();
        self.feed(host, Input::Call { id, call });
    }

    /// Ends a call for its client, if it is open.
    pub(super) fn end_call(&mut self, id: CallId, answer: Answer) {
        self.note(Mark::Answer, id.0);
        match &answer {
            // It never leaves its agent, and has no encoding.
            Answer::Reply(Ok(Response::Snapshot(image))) => self.trace.word(image.value.index.0),
            Answer::Reply(reply) => self.trace.bytes(&wire::encode(reply)),
            Answer::TimedOut | Answer::Disconnected => {}
        }
        if let Some(open) = self.calls.open.remove(&id) {
            self.calls.ended.push_back((id, open, answer));
        }
    }

    /// Tells all senders how their calls ended, after the checks.
    pub(crate) fn deliver_answers(&mut self) -> CheckOutcome {
        while let Some((id, open, answer)) = self.calls.ended.pop_front() {
            self.focus(open.host);
            self.log_answer(id, &open, &answer);
            self.deliver_answer(id, open, answer).inspect_err(|_| self.mark_call(id, Part::Violation))?;
            self.log_shown(id);
        }
        Ok(())
    }

    fn deliver_answer(&mut self, id: CallId, open: OpenCall, answer: Answer) -> CheckOutcome {
        self.each_checker(|checker, world| {
            checker.handle_answer(world, id, &open, &answer).map_err(|why| with_call(&why, id, &open, &answer))
        })?;
        match open.caller {
            Caller::Workload(number) => {
                self.with_workload(number, |workload, world| workload.handle_answer(world, id, open, answer))?;
            }
            Caller::Probe => self.handle_probe_answer(open.host, &answer),
            Caller::Nobody => {
                if let Some(directed) = &mut self.directed {
                    directed.answers.insert(id, (self.now, answer));
                }
            }
        }
        Ok(())
    }

    pub(super) fn on_call_timeout(&mut self, id: CallId) {
        let Some(open) = self.calls.open.get(&id) else { return };
        if open.hangs_up {
            self.hang_up(id);
        }
        self.end_call(id, Answer::TimedOut);
    }

    /// Ends a call by the client's will, as if its connection broke.
    pub fn cancel(&mut self, id: CallId) {
        self.hang_up(id);
        self.end_call(id, Answer::Disconnected);
    }

    /// Ends a call by the client's will, who does not want to hear of it again.
    pub fn forget(&mut self, id: CallId) {
        self.hang_up(id);
        if let Some(open) = self.calls.open.remove(&id) {
            self.log_answer(id, &open, &Answer::Disconnected);
        }
    }

    /// Tells the agent that a client has left.
    fn hang_up(&mut self, id: CallId) {
        let Some(OpenCall { host, generation, abroad, .. }) = self.calls.open.get(&id) else { return };
        if let Some(there) = *abroad {
            return self.send_parcel(Destination::Datacenter(there), Parcel::Hangup { id });
        }
        let host = *host;
        if self.hosts[host].agent.is_some() && self.hosts[host].generation == *generation {
            self.feed(host, Input::Hangup { id });
        }
    }

    /// Returns the number of calls so far.
    #[must_use]
    pub fn call_count(&self) -> u64 {
        self.calls.next
    }

    /// Returns an open call.
    #[must_use]
    pub fn open_call(&self, id: CallId) -> Option<&OpenCall> {
        self.calls.open.get(&id)
    }

    /// Returns all open calls.
    pub fn open_calls(&self) -> impl Iterator<Item = (CallId, &OpenCall)> {
        self.calls.open.iter().map(|(id, call)| (*id, call))
    }

    /// Returns the value for the next operation, if it is a put: unique, and of at least this size.
    #[must_use]
    pub fn next_value(&self, size: usize) -> bytes::Bytes {
        history::value_of(self.record.next_op(), size)
    }

    /// Breaks all connections to a host.
    pub(super) fn break_connections(&mut self, host: usize) {
        self.break_guests(host);
        let gone: Vec<CallId> = self.open_calls().filter(|(_, call)| call.host == host).map(|(id, _)| id).collect();
        gone.into_iter().for_each(|id| self.end_call(id, Answer::Disconnected));
    }
}

fn with_call(why: &str, id: CallId, open: &OpenCall, answer: &Answer) -> String {
    let OpenCall { client, host, invoked, call, floor, .. } = open;
    let token = call.token.as_ref().map(|token| format!(" with the token {token}")).unwrap_or_default();
    let text = format!(
        "{why}\n    call {id} by client {client} at {}{token}, started at {invoked}, after index {floor}: {} -> {}",
        name(*host),
        request::call(call),
        describe_answer(answer)
    );
    let subjects = [Subject::Host(*host), Subject::Call(id)].into_iter().chain(subjects_of(&call.request));
    Violation::new("", text)
        .about(subjects)
        .about(call.token.iter().filter(|_| open.is_hostile).map(Subject::token))
        .into()
}

/// Returns the key and the session that a request names.
fn subjects_of(request: &Request) -> Vec<Subject> {
    match request {
        Request::Kv(Kv::Put { key, mode: PutMode::Acquire(id) | PutMode::Release(id), .. }) => {
            vec![Subject::session(id), Subject::key(key)]
        }
        Request::Kv(Kv::Get { key, .. } | Kv::Put { key, .. } | Kv::Delete { key, .. }) => vec![Subject::key(key)],
        Request::Session(Sessions::Renew { id } | Sessions::Destroy { id } | Sessions::Info { id, .. }) => {
            vec![Subject::session(id)]
        }
        _ => Vec::new(),
    }
}

pub(super) fn describe_answer(answer: &Answer) -> String {
    history::describe_outcome(&answer.clone().outcome())
}

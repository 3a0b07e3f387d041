//! Client calls to agents. A call ends with a reply, a client timeout or a broken connection. The caller is notified
//! after the current event has been processed.

use std::collections::{BTreeMap, VecDeque};

use lictor_core::api::audit::Attribution;
use lictor_core::api::kv::{PutMode, Request as Kv};
use lictor_core::api::session::Request as Sessions;
use lictor_core::api::{Call, Consistency, Reply, Request, Response};
use lictor_core::config::Config;
use lictor_core::id::{CallId, Index};
use lictor_core::io::Input;
use lictor_core::protocol::Protocol;
use lictor_core::time::{Duration, Instant};
use lictor_core::wire;

use super::history::{self, Op, OpId, Outcome};
use super::remote::{Destination, Parcel, datacenter_name};
use super::shutdown::{DrainedRemotely, STEP_DOWN_TIMEOUT};
use super::trace::Mark;
use super::{CheckOutcome, Event, World, log_event};
use crate::world::event_log::{Ending, Kind, Level, Part, name, request, text};
use crate::world::violation::{Subject, Violation};

/// A builder for a call.
#[derive(Clone, Debug)]
pub struct Ask {
    call: Call,
    client: usize,
    timeout: Option<Duration>,
    hangs_up: bool,
    is_operation: bool,
    /// Whether the caller chose the token explicitly. This is also true if the caller chose to send no token.
    has_token: bool,
    is_hostile: bool,
    /// Whether the call may be routed through an agent in another datacenter.
    may_go_remote: bool,
    /// The initial value of [`OpenCall::attribution`].
    attribution: Option<Attribution>,
    /// An optional replacement for `call`. The agent receives the replacement, while checkers still see the original.
    served: Option<Box<Call>>,
}

impl Ask {
    /// Creates a call without a timeout. If access control is enabled, the call uses the management token.
    #[must_use]
    pub fn new(request: impl Into<Request>) -> Self {
        Self::of(Call::new(request.into()))
    }

    /// Creates an `Ask` with default options from a `Call`, which may target another datacenter.
    pub(crate) fn of(call: Call) -> Self {
        Self {
            call,
            client: 0,
            timeout: None,
            hangs_up: true,
            is_operation: false,
            has_token: false,
            is_hostile: false,
            may_go_remote: false,
            attribution: None,
            served: None,
        }
    }

    /// Creates a key-value operation that is checked for linearizability. A put must write the value from
    /// [`World::next_value`].
    #[must_use]
    pub fn operation(request: Kv) -> Self {
        let is_stale = history::read_options(&request).is_some_and(|read| read.consistency == Consistency::Stale);
        Self { is_operation: true, may_go_remote: !is_stale, ..Self::new(request) }
    }

    /// Creates a call for a directed test. The call's token is left unchanged. If `is_unpredictable` is set, the query
    /// checkers skip the call.
    pub(crate) fn directed(call: Call, is_operation: bool, is_unpredictable: bool) -> Self {
        Self { has_token: true, is_operation, is_hostile: is_unpredictable, ..Self::of(call) }
    }

    /// Marks the call as coming from the hostile client, so that the access control checker verifies it.
    pub(crate) fn hostile(self, may_go_remote: bool) -> Self {
        Self { is_hostile: true, may_go_remote, ..self }
    }

    /// Returns the call with its token filled in. Unless the caller chose a token, this is the management token from
    /// the receiving agent's `config`.
    pub(crate) fn call_at(&self, config: &Config) -> Call {
        let token = if self.has_token { &self.call.token } else { &config.acl.master_token };
        Call { token: token.clone(), ..self.call.clone() }
    }

    /// Replaces the call that the agent receives, for example with the result of the HTTP translation. Checkers still
    /// see the original call.
    pub(crate) fn served_as(self, call: Call) -> Self {
        Self { served: Some(Box::new(call)), ..self }
    }

    /// Asks the agent for the call's attribution, as the audit log does.
    pub(crate) fn audited(self) -> Self {
        Self { attribution: Some(Attribution::default()), ..self }
    }

    /// Sets the client number shown in messages.
    #[must_use]
    pub fn by(self, client: usize) -> Self {
        Self { client, ..self }
    }

    /// Sets the token. With `None`, the call is sent without a token.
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

    /// Sets the timeout unless the call has one. A blocking query gets its wait time and the server's jitter on top.
    pub(crate) fn or_within(self, timeout: Duration) -> Self {
        let wait = self.call.request.read_options().and_then(|read| read.wait).unwrap_or_default();
        Self { timeout: self.timeout.or(Some(timeout + wait * 9 / 8)), ..self }
    }

    /// Returns whether the call is recorded for the linearizability checker.
    pub(crate) const fn is_operation(&self) -> bool {
        self.is_operation
    }

    /// Sets whether the client times out without notifying the agent. If `silently` is `true`, the agent continues to
    /// process the call after the timeout.
    #[must_use]
    pub fn leaves_silently_if(self, silently: bool) -> Self {
        Self { hangs_up: !silently, ..self }
    }
}

/// The sender of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Caller {
    /// The workload with this index.
    Workload(usize),
    /// The simulator's kernel sent the call, to test whether a server accepts writes.
    Probe,
    /// The simulator itself. No workload waits for the reply.
    Nobody,
    /// The driver, which stops the agent after the reply. The host then stays down for the given time.
    Shutdown(Duration),
}

/// A call that is still awaiting its reply or has just ended.
#[derive(Clone, Debug)]
pub struct OpenCall {
    caller: Caller,
    /// Number of the client within its workload.
    pub client: usize,
    /// The host that the call was sent to.
    pub host: usize,
    /// The process generation of the host's agent.
    pub generation: u64,
    /// The request and its options.
    pub call: Call,
    /// The time at which the call started.
    pub invoked: Instant,
    /// The highest index that any client had received before the call started.
    pub floor: Index,
    /// Whether the call has reached the agent. This stays `false` for a read that is answered directly from the agent's
    /// read-only `View`.
    pub is_fed: bool,
    /// Whether a draining agent has answered the call. The wait time of a blocking query ends when the draining begins.
    pub(crate) is_drained: bool,
    /// The call's ID in the key-value history, if it is recorded there.
    pub(crate) op: Option<OpId>,
    hangs_up: bool,
    /// The number of the remote datacenter, if the call was routed through one.
    pub(crate) remote: Option<usize>,
    /// Whether the call comes from the hostile client, which tests access control. If so, `client` holds the call's
    /// attempt number.
    ///
    /// Directed tests reuse this flag to mark calls whose response the model cannot predict.
    pub(crate) is_hostile: bool,
    /// The attribution that the agent has reported, or `None` if the call is not audited.
    pub(crate) attribution: Option<Attribution>,
    /// The call that the agent receives, if it differs from `call`.
    served: Option<Box<Call>>,
}

impl OpenCall {
    /// Returns the oldest index that a read is allowed to reflect. For a stale read, this is 0.
    #[must_use]
    pub fn low(&self) -> Index {
        let is_stale = self.call.request.read_options().is_some_and(|read| read.consistency == Consistency::Stale);
        if is_stale { Index(0) } else { self.floor }
    }
}

/// How a call ended for its client.
#[derive(Clone, Debug)]
pub enum Answer {
    /// The agent replied.
    Reply(Reply),
    /// The client's timeout expired.
    TimedOut,
    /// The connection was closed.
    Disconnected,
}

impl Answer {
    /// Converts the answer into an outcome, which says what the client knows about the call's effect.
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

/// The table of open and recently ended calls.
#[derive(Debug, Default)]
pub(super) struct Calls {
    next: u64,
    open: BTreeMap<CallId, OpenCall>,
    /// Calls that have ended but whose senders have not been notified yet.
    ended: VecDeque<(CallId, OpenCall, Answer)>,
}

impl Calls {
    /// Records the attribution of an audited call.
    pub(super) fn attribute(&mut self, id: CallId, attribution: Attribution) {
        self.open.entry(id).and_modify(|open| open.attribution = Some(attribution));
    }

    /// Records that an agent receives a call.
    pub(super) fn feed(&mut self, id: CallId) -> Option<&mut OpenCall> {
        let call = self.open.get_mut(&id)?;
        call.is_fed = true;
        Some(call)
    }
}

impl World {
    /// Sends a call on behalf of the current workload. Returns `None` if the host is down and the connection is
    /// refused.
    pub fn ask(&mut self, host: usize, ask: Ask) -> Option<CallId> {
        let caller = self.running.map_or(Caller::Nobody, Caller::Workload);
        self.ask_by(caller, host, ask)
    }

    /// Sends a put on behalf of the kernel, to check that a server accepts writes.
    pub(super) fn probe(&mut self, host: usize, put: Kv, timeout: Duration) {
        self.ask_by(Caller::Probe, host, Ask::operation(put).by(host).within(timeout));
    }

    /// Sends a request on behalf of the agent's driver. The request needs no token, and nothing waits for the reply.
    pub(crate) fn tell(&mut self, host: usize, request: impl Into<Request>) {
        self.ask_by(Caller::Nobody, host, Ask::new(request).with_token(None));
    }

    /// Asks an agent to step down before a restart, with a downtime of `down`.
    pub(super) fn ask_to_step_down(&mut self, host: usize, down: Duration) {
        let ask = Ask::new(lictor_core::api::agent::Request::StepDown).with_token(None).within(STEP_DOWN_TIMEOUT);
        self.ask_by(Caller::Shutdown(down), host, ask);
    }

    fn ask_by(&mut self, caller: Caller, host: usize, ask: Ask) -> Option<CallId> {
        if self.hosts[host].agent.is_none() {
            if matches!(caller, Caller::Workload(_)) && !ask.is_hostile {
                self.measure_refused_connection(ask.client, host);
            } else {
                self.stats.connections_refused += 1;
            }
            return None;
        }
        self.focus(host);
        let Ask {
            mut call,
            client,
            timeout,
            hangs_up,
            is_operation,
            has_token,
            is_hostile,
            may_go_remote,
            attribution,
            served,
        } = ask;
        if !has_token {
            call.token.clone_from(&self.hosts[host].config.acl.master_token);
        }
        self.stats.calls += u64::from(matches!(caller, Caller::Workload(_)));
        self.hosts[host].is_stepping_down |=
            !is_hostile && matches!(call.request, Request::Agent(lictor_core::api::agent::Request::StepDown));
        self.calls.next += 1;
        let (id, floor) = (CallId(self.calls.next), self.record.reads.highest());
        self.note(Mark::Call, id.0);
        self.trace.bytes(&wire::encode(&call.request));
        // This also hits the coverage marks of the request types that agents answer locally.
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
            is_drained: false,
            op,
            hangs_up,
            remote: None,
            is_hostile,
            attribution,
            served,
        };
        log_event!(self, Kind::Call { id }, "{} (call {id})", self.describe_call(&open));
        let may_go_remote = may_go_remote && matches!(caller, Caller::Workload(_));
        let remote = if may_go_remote { self.maybe_route_remotely(id, &open) } else { None };
        if matches!(caller, Caller::Workload(_)) {
            self.measure_call(id, &open, remote.is_some());
        }
        self.calls.open.insert(id, OpenCall { remote, ..open });
        if let Some(timeout) = timeout {
            self.after(self.effective_timeout(timeout), Event::CallTimeout(id));
        }
        if remote.is_none() {
            self.serve(id);
        }
        Some(id)
    }

    /// Returns the name of a call's sender.
    fn describe_caller(&self, OpenCall { caller, client, .. }: &OpenCall) -> String {
        match caller {
            // The key-value clients are the first workload in every plan.
            Caller::Workload(0) => format!("client {client}"),
            Caller::Workload(number) => {
                let name = self.recorder.as_ref().and_then(|recorder| recorder.clients.get(&(*number, *client)));
                name.cloned().unwrap_or_else(|| format!("{} client {client}", self.names[*number]))
            }
            Caller::Probe => "the liveness probe".to_owned(),
            Caller::Nobody | Caller::Shutdown(_) => "the simulator".to_owned(),
        }
    }

    /// Describes a call's sender, destination and request.
    pub(super) fn describe_call(&self, open: &OpenCall) -> String {
        let (who, OpenCall { host, call, remote, .. }) = (self.describe_caller(open), open);
        let through = remote.map_or_default(|there| format!(", through {}", datacenter_name(there)));
        let token = match &call.token {
            token if *token == self.hosts[*host].config.acl.master_token => String::new(),
            Some(token) => format!(", with the token {token}"),
            None => ", without a token".to_owned(),
        };
        format!("{who} at {}{through}{token}: {}", name(*host), request::call(call))
    }

    /// Logs the end of a call, including the client's full response.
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
        let index = index.map_or_default(|index| format!(" at index {index}"));
        let took = match self.now.since(open.invoked) {
            Duration::ZERO if ending == Ending::Read => "immediately, without asking another host".to_owned(),
            took => format!("after {}", text::span(took)),
        };
        let (call, told) = (self.describe_call(open), history::describe_outcome(&outcome));
        self.log(Kind::Answer { id, since: open.invoked, ending }, &format!("{call} -> {told}{index}, {took}"));
    }

    /// Serves a call on its host. As in the real HTTP server, the call is answered from the published view if possible.
    /// A paused host queues the call until the host resumes.
    pub(super) fn serve(&mut self, id: CallId) {
        let Some(open) = self.calls.open.get(&id) else { return };
        let host = open.host;
        if self.hosts[host].is_paused(self.now) {
            self.hosts[host].waiting.push(id);
            return;
        }
        if self.hosts[host].drain.as_mut().is_some_and(|drain| !drain.admits(&open.call.request)) {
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
            if open.attribution.is_some() {
                let attribution = view.attribution(call);
                self.calls.attribute(id, attribution);
            }
            self.end_call(id, Answer::Reply(reply));
            return;
        }
        let input = Input::Call { id, call: call.clone(), is_audited: open.attribution.is_some() };
        self.feed(host, input);
    }

    /// Closes a call and queues `answer` for its client. Queues nothing if the call has already ended.
    pub(super) fn end_call(&mut self, id: CallId, answer: Answer) {
        self.note(Mark::Answer, id.0);
        match &answer {
            // A snapshot image never leaves its agent, so it has no encoding.
            Answer::Reply(Ok(Response::Snapshot(image))) => self.trace.word(image.value.index.0),
            Answer::Reply(Ok(Response::TlsStatus(report))) => self.trace.word(report.members.len() as u64),
            Answer::Reply(reply) => self.trace.bytes(&wire::encode(reply)),
            Answer::TimedOut | Answer::Disconnected => {}
        }
        if let Some(mut open) = self.calls.open.remove(&id) {
            open.is_drained = match open.remote {
                None => self.is_draining(open.host),
                Some(_) => self.record.shared.lock::<DrainedRemotely>().0.remove(&(self.datacenter_number(), id)),
            };
            self.calls.ended.push_back((id, open, answer));
        }
    }

    /// Delivers the outcome of each finished call, first to the checkers and then to the caller.
    pub(crate) fn deliver_answers(&mut self) -> CheckOutcome {
        while let Some((id, open, answer)) = self.calls.ended.pop_front() {
            self.focus(open.host);
            self.log_answer(id, &open, &answer);
            self.measure_answer(id, &open, &answer);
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
            Caller::Shutdown(down) => self.finish_shutdown(open.host, open.generation, down),
            Caller::Nobody => {
                if let Some(directed) = &mut self.directed {
                    directed.answers.insert(id, (self.now, answer));
                    directed.attributions.extend(open.attribution.map(|attribution| (id, attribution)));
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

    /// Cancels a call from the client side, as if its connection had broken.
    pub fn cancel(&mut self, id: CallId) {
        self.measure_hangup(id);
        self.hang_up(id);
        self.end_call(id, Answer::Disconnected);
    }

    /// Cancels a call from the client side without delivering an answer to the sender.
    pub fn forget(&mut self, id: CallId) {
        self.measure_hangup(id);
        self.hang_up(id);
        if let Some(open) = self.calls.open.remove(&id) {
            self.log_answer(id, &open, &Answer::Disconnected);
            self.measure_answer(id, &open, &Answer::Disconnected);
        }
    }

    /// Notifies the agent that the client has disconnected.
    fn hang_up(&mut self, id: CallId) {
        let Some(OpenCall { host, generation, remote, .. }) = self.calls.open.get(&id) else { return };
        if let Some(there) = *remote {
            return self.send_parcel(Destination::Datacenter(there), Parcel::Hangup { id });
        }
        let host = *host;
        if self.hosts[host].agent.is_some() && self.hosts[host].generation == *generation {
            self.feed(host, Input::Hangup { id });
        }
    }

    /// Returns the number of calls sent so far.
    #[must_use]
    pub fn call_count(&self) -> u64 {
        self.calls.next
    }

    /// Returns the open call with this ID, if there is one.
    #[must_use]
    pub fn open_call(&self, id: CallId) -> Option<&OpenCall> {
        self.calls.open.get(&id)
    }

    /// Returns all open calls.
    pub fn open_calls(&self) -> impl Iterator<Item = (CallId, &OpenCall)> {
        self.calls.open.iter().map(|(id, call)| (*id, call))
    }

    /// Returns the value to use if the next operation is a put. The value is unique and has at least `size` bytes.
    #[must_use]
    pub fn next_value(&self, size: usize) -> bytes::Bytes {
        history::value_of(self.record.next_op(), size)
    }

    /// Breaks all connections to a host.
    pub(super) fn break_connections(&mut self, host: usize) {
        self.break_remote_calls(host);
        let gone: Vec<CallId> = self.open_calls().filter(|(_, call)| call.host == host).map(|(id, _)| id).collect();
        gone.into_iter().for_each(|id| self.end_call(id, Answer::Disconnected));
    }
}

fn with_call(why: &str, id: CallId, open: &OpenCall, answer: &Answer) -> String {
    let OpenCall { client, host, invoked, call, floor, .. } = open;
    let token = call.token.as_ref().map_or_default(|token| format!(" with the token {token}"));
    let text = format!(
        "{why}\n    call {id} by client {client} on {}{token} (started at {invoked}, when clients had already seen \
         index {floor}): {} -> {}",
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

/// Returns the key and the session that a request refers to.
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

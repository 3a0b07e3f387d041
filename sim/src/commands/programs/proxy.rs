//! The proxy between the copies of the tested program and their agents. It applies the active faults to requests and
//! responses.

use std::collections::BTreeMap;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use lictor_api::{Question, Translation};
use lictor_core::api::{Reply, Response};
use lictor_core::id::{CallId, Index};

use super::exchange::{Answer, INDEX_HEADER, INDEX_JUMP, Kind, Meaning, Request};
use super::faults::{Alteration, ClusterState, Injector, Treatment};
use super::host::port::{Arrival, RESPONSE_MEMORY, Responder, plain, too_much_unread};
use super::judge::{Judge, Writer};
use super::live::Live;

/// The maximum total size of the results of open prefix reads, per copy of the program. The limit saves memory, because
/// the simulated network carries each reply in full.
const PREFIX_READ_MEMORY: usize = 64 << 20;

/// The components of a run that the proxy uses.
#[derive(Debug)]
pub(super) struct Parts {
    pub(super) live: Live,
    pub(super) judge: Judge,
    pub(super) injector: Injector,
}

impl Parts {
    /// Returns whether a request comes from a copy.
    pub(super) fn is_judged(&self, request: &Request) -> bool {
        request.copy < self.judge.facts.copies.len()
    }

    /// Shows a new request to the rules and the faults.
    pub(super) fn announce(&mut self, request: &Request) {
        if self.is_judged(request) {
            let cluster = self.cluster_state();
            self.judge.handle_request(request);
            self.injector.handle_request(&self.judge.facts, cluster, request);
        }
    }

    /// Decides how the faults affect a request that arrived at `began`.
    pub(super) fn treat(&mut self, request: &Request, began: Duration, is_sent: bool) -> Treatment {
        if !self.is_judged(request) {
            return Treatment::Proceed;
        }
        self.injector.treat(&self.judge.facts, request, self.judge.facts.now - began, is_sent)
    }

    pub(super) fn cluster_state(&self) -> ClusterState {
        ClusterState {
            servers: self.live.servers,
            leader: self.live.cluster.leader(),
            is_healthy: self.live.is_healthy(),
        }
    }
}

#[derive(Debug)]
enum Stage {
    Unsent(Question),
    Sent(Question, CallId),
    Answered(http::Response<Bytes>, Answer),
    /// The request will never be answered.
    Silent,
    /// The connection will be closed without a response, for the given reason.
    Broken(&'static str),
}

/// A request whose client is waiting for the response.
#[derive(Debug)]
struct Open {
    request: Request,
    responder: Responder,
    began: Duration,
    stage: Stage,
    alteration: Option<Alteration>,
    /// The index of the [`Floor`] when the request was sent to the agent.
    floor: u64,
    /// The earliest time at which the client gets the response, once it is ready.
    due: Option<Duration>,
}

/// The state of the `index-advance` fault.
///
/// The index of an existing key must equal its `ModifyIndex`, so the fault writes the key again. For all other reads, the
/// proxy raises the index to that of a log entry that changed nothing. Later changes still have higher indexes.
#[derive(Debug, Default)]
struct Floor {
    index: u64,
    /// The next index, which takes effect when no server can return older data.
    pending: Option<Index>,
}

#[derive(Debug, Default)]
pub(super) struct Proxy {
    open: Vec<Open>,
    /// The origin of each write that is in flight or has an unknown outcome.
    writers: BTreeMap<CallId, Writer>,
    /// The log index up to which committed entries have been passed to the judge, which checks the program's behavior.
    judged: Index,
    /// The size of each value in the store. `stored_bytes` is the sum of these sizes.
    sizes: BTreeMap<Bytes, usize>,
    stored_bytes: usize,
    floor: Floor,
}

impl Proxy {
    /// Accepts a request. The port identifies the sender: each copy has its own port, and the last port belongs to the
    /// user's other commands, to which rules and faults do not apply.
    pub(super) fn accept(&mut self, parts: &mut Parts, arrival: Arrival) {
        let Arrival { port: copy, request, responder } = arrival;
        let (method, uri) = (request.method().clone(), request.uri().clone());
        let (request, stage) = match parts.live.translate(request) {
            Translation::Ask(question) => {
                (Request::new(copy, &method, &uri, Some(&question.call.request)), Stage::Unsent(question))
            }
            Translation::Respond(response) | Translation::Unsupported(response) => {
                let request = Request::new(copy, &method, &uri, None);
                let stage = answered(&request, None, response);
                (request, stage)
            }
        };
        let stage = match self.has_memory_for(&request) {
            true => stage,
            false => answered(
                &request,
                None,
                plain(StatusCode::TOO_MANY_REQUESTS, "too many reads of large key prefixes are in progress"),
            ),
        };
        parts.announce(&request);
        let began = parts.judge.facts.now;
        self.open.push(Open { request, responder, began, stage, alteration: None, floor: 0, due: None });
    }

    /// Returns whether a request's result fits within the memory limit. All open requests from one copy of the program
    /// share the limit. The estimate assumes that each prefix read returns the whole store.
    fn has_memory_for(&self, request: &Request) -> bool {
        let others = self.open.iter().filter(|open| {
            open.request.copy == request.copy && matches!(open.stage, Stage::Unsent(_) | Stage::Sent(..))
        });
        let prefixes = || request.prefixes + others.map(|open| open.request.prefixes).sum::<usize>();
        request.prefixes == 0 || prefixes() * self.stored_bytes <= PREFIX_READ_MEMORY
    }

    /// Closes the connections of one copy of the program, after its process has exited.
    pub(super) fn drop_copy(&mut self, live: &mut Live, copy: usize) {
        for open in self.open.extract_if(.., |open| open.request.copy == copy) {
            if let Stage::Sent(_, call) = open.stage {
                abandon(live, &open.request, call);
            }
        }
    }

    /// Sends the open blocking queries again, for the rest of their wait time.
    pub(super) fn resend_watches(&mut self, live: &mut Live) {
        for open in self.open.iter_mut().filter(|open| open.request.kind == Kind::Watch && open.alteration.is_none()) {
            let Stage::Sent(question, call) = &open.stage else { continue };
            live.hang_up(*call);
            let mut question = question.clone();
            if let Some(read) = question.call.request.read_options_mut() {
                read.wait =
                    Some(open.request.wait.saturating_sub(live.now() - open.began).max(Duration::from_millis(1)));
            }
            open.stage = Stage::Unsent(question);
        }
    }

    /// Sends the requests that may proceed, and collects the agents' replies.
    pub(super) fn exchange(&mut self, parts: &mut Parts) {
        if let Some(index) = self.floor.pending.take_if(|index| parts.live.has_applied(*index)) {
            self.floor.index = index.0;
        }
        for open in &mut self.open {
            open.treat(parts, &mut self.floor, &self.sizes);
            if let (Stage::Sent(_, call), false) = (&open.stage, open.request.kind.is_read()) {
                let writer = Writer { copy: open.request.copy, is_conditional: open.request.is_conditional };
                self.writers.extend(parts.is_judged(&open.request).then_some((*call, writer)));
            }
        }
        // The judge must know who holds a lock before it sees the reply to an acquisition.
        self.report_changes(parts);
        // One write can wake many queries with large results, so check the memory limit before serializing each result.
        let mut held: BTreeMap<usize, usize> = BTreeMap::new();
        self.open.iter().for_each(|open| *held.entry(open.request.copy).or_default() += open.response_bytes());
        for open in &mut self.open {
            let Stage::Sent(question, call) = &open.stage else { continue };
            let Poll::Ready(reply) = parts.live.poll(*call) else { continue };
            if reply.as_ref().is_some_and(Result::is_ok) {
                self.writers.remove(call);
            }
            let held = held.entry(open.request.copy).or_default();
            open.stage = match reply {
                None => Stage::Broken("connection closed"),
                Some(_) if *held > RESPONSE_MEMORY && open.request.kind.is_read() => {
                    answered(&open.request, None, too_much_unread())
                }
                Some(reply) => open.handle_reply(parts, question, reply),
            };
            *held += open.response_bytes();
        }
    }

    fn report_changes(&mut self, Parts { live, judge, .. }: &mut Parts) {
        if std::mem::replace(&mut self.judged, live.cluster.committed_index()) == self.judged {
            return;
        }
        for change in live.cluster.take_changes() {
            let size = change.value.as_ref().map_or(0, Bytes::len);
            self.stored_bytes = self.stored_bytes + size - self.sizes.remove(&change.key).unwrap_or_default();
            self.sizes.extend(change.value.is_some().then(|| (change.key.clone(), size)));
            let writers: Vec<Writer> = change.calls.iter().filter_map(|call| self.writers.get(call).copied()).collect();
            judge.handle_change(&change.key, change.value.as_ref(), change.holder, &writers);
        }
        judge.retain_sessions(|id| live.cluster.committed_session(id).is_some());
    }

    /// Sends the completed responses to their clients, and drops the requests whose clients have disconnected.
    pub(super) fn deliver(&mut self, parts: &mut Parts) {
        let now = parts.judge.facts.now;
        for open in &mut self.open {
            if open.due.is_none() && matches!(open.stage, Stage::Answered(..)) && parts.is_judged(&open.request) {
                open.due = Some(now + parts.injector.delay_response(&parts.judge.facts, &open.request));
            }
        }
        let has_ended = |open: &mut Open| {
            let is_ready = matches!(open.stage, Stage::Answered(..) | Stage::Broken(_));
            let is_complete = is_ready && open.due.is_none_or(|due| due <= now);
            let is_abandoned = open.responder.is_closed() && !open.is_paused_write(parts);
            is_abandoned || is_complete && !parts.injector.holds_reply(&open.request)
        };
        let ended: Vec<Open> = self.open.extract_if(.., has_ended).collect();
        for Open { request, responder, began, stage, alteration, .. } in ended {
            let answer = match stage {
                Stage::Answered(response, answer) if !responder.is_closed() => {
                    responder.respond(response);
                    answer
                }
                Stage::Broken(why) => Answer::missing(why),
                stage => {
                    if let Stage::Sent(_, call) = stage {
                        abandon(&mut parts.live, &request, call);
                    }
                    // A client that disconnects from a blocking query may have cancelled it rather than timed out.
                    Answer::abandoned(parts.injector.has_active_faults() && request.kind != Kind::Watch)
                }
            };
            if parts.is_judged(&request) {
                let took = parts.judge.facts.now - began;
                parts.judge.handle_answer(&request, &answer, took, alteration.map(Alteration::remark));
            }
        }
    }
}

/// Abandons a call whose client has disconnected. A read is cancelled, but a write still takes effect.
///
/// This can happen when a paused program resumes: its request times out immediately, although the write has already
/// been sent.
fn abandon(live: &mut Live, request: &Request, call: CallId) {
    if request.kind.is_read() { live.hang_up(call) } else { live.ignore(call) }
}

fn answered(request: &Request, reply: Option<&Reply>, response: http::Response<Bytes>) -> Stage {
    let answer = Answer::new(request, reply, &response);
    Stage::Answered(response, answer)
}

impl Open {
    fn response_bytes(&self) -> usize {
        if let Stage::Answered(response, _) = &self.stage { response.body().len() } else { 0 }
    }

    /// Returns whether this write waits for its copy to resume. Such a write outlives its connection, because on a busy
    /// machine the client can time out before the pause stops it.
    fn is_paused_write(&self, parts: &Parts) -> bool {
        let is_paused = parts.judge.facts.copies.get(self.request.copy).is_some_and(|process| process.is_paused);
        is_paused && matches!(self.stage, Stage::Unsent(_)) && !self.request.kind.is_read()
    }

    /// Applies the active faults to an unanswered request. Then sends the request to the agent, unless a fault prevents
    /// that.
    fn treat(&mut self, parts: &mut Parts, floor: &mut Floor, keys: &BTreeMap<Bytes, usize>) {
        let (question, sent) = match &self.stage {
            Stage::Unsent(question) => (question, None),
            Stage::Sent(question, call) if self.request.kind == Kind::Watch && self.alteration.is_none() => {
                (question, Some(*call))
            }
            _ => return,
        };
        let stored_key = self.request.key.as_ref().filter(|key| keys.contains_key(*key));
        let is_behind = self.request.kind == Kind::Watch && self.request.index < floor.index && stored_key.is_none();
        let treatment = match parts.treat(&self.request, self.began, sent.is_some()) {
            Treatment::Advance => {
                match stored_key {
                    Some(key) => parts.live.rewrite(key),
                    None => floor.pending = Some(parts.live.advance_log()),
                }
                Treatment::Proceed
            }
            Treatment::Proceed if is_behind => Treatment::Alter(Alteration::Advanced),
            treatment => treatment,
        };
        match (treatment, sent) {
            (Treatment::Wait, _) | (Treatment::Proceed, Some(_)) => return,
            (_, Some(call)) => parts.live.hang_up(call),
            (_, None) => {}
        }
        let mut question = question.clone();
        // Stale data may be older than the floor.
        self.floor = if treatment == Treatment::Alter(Alteration::Stale) { 0 } else { floor.index };
        if let Treatment::Alter(alteration) = treatment {
            self.alteration = Some(alteration);
            if let Some(read) = question.call.request.read_options_mut() {
                read.index = Index(0);
            }
        }
        let stale =
            (self.alteration == Some(Alteration::Stale)).then(|| parts.live.read_frozen(&question.call)).flatten();
        self.stage = match (treatment, stale) {
            (Treatment::Fail(status, text), _) => answered(&self.request, None, plain(status, text)),
            (Treatment::Disconnect, _) => Stage::Broken("connection closed"),
            (Treatment::Silence, _) => {
                parts.judge.handle_silence(&self.request);
                Stage::Silent
            }
            (_, Some(reply)) => self.handle_reply(parts, &question, reply),
            (_, None) => match parts.live.ask(parts.live.host_of(self.request.copy), &question) {
                Some(call) => Stage::Sent(question, call),
                None => Stage::Broken("connection closed"),
            },
        };
    }

    /// Builds the response from the agent's reply, applies the faults to it, and returns the request's next stage.
    fn handle_reply(&self, parts: &mut Parts, question: &Question, reply: Reply) -> Stage {
        let mut response = question.respond(reply.clone());
        let is_stored_key = self.request.key.is_some() && response.status() == StatusCode::OK;
        if let Some(header) = response.headers_mut().get_mut(INDEX_HEADER) {
            let real: u64 = header.to_str().ok().and_then(|index| index.parse().ok()).unwrap_or_default();
            match self.alteration {
                Some(Alteration::RaisedIndex) if reply.is_ok() => *header = HeaderValue::from(real + INDEX_JUMP),
                Some(Alteration::ZeroIndex) => *header = HeaderValue::from(0),
                _ if !is_stored_key && !self.request.is_local => *header = HeaderValue::from(real.max(self.floor)),
                _ => {}
            }
        }
        let answer = Answer::new(&self.request, Some(&reply), &response);
        if !parts.is_judged(&self.request) {
            return Stage::Answered(response, answer);
        }
        let id = match reply {
            Ok(Response::SessionCreated(id)) => Some(id),
            Ok(Response::Renewed(session)) => Some(session.id),
            _ => None,
        };
        if let Some(session) = id.and_then(|id| parts.live.cluster.committed_session(id)) {
            parts.judge.handle_session(self.request.copy, session.id, session.ttl.duration(), session.lock_delay);
        }
        let (cluster, is_success) =
            (parts.cluster_state(), matches!(answer.meaning, Meaning::Applied | Meaning::Data(_)));
        match parts.injector.handle_reply(&parts.judge.facts, cluster, &self.request, is_success) {
            true => Stage::Broken("connection closed, although the request was applied"),
            false => Stage::Answered(response, answer),
        }
    }
}

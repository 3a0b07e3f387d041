//! Predicts the requests, events and deadlines of a coordinator from its inputs.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use lictor_core::api::Call;
use lictor_core::api::exec::Progress;
use lictor_core::exec::coordinator::{CoordinatorEvent, NodeStatus, Outcome, RequestId, Skipped};
use lictor_core::id::Index;
use lictor_core::time::{Duration, Instant};

use super::case::{Case, MAX_REMOTE_LOOKUPS, REMOTE};
use super::protocol::{self, Context, ERROR, EVENT_ID, Key, Purpose, Reply, SERVER};
use super::tally::Tally;

/// The interval between renewals, which is half of the session's TTL.
const RENEWAL: Duration = Duration::from_millis(7_500);
/// The delay before a request is retried after a transient error. Retries stop once the errors have lasted for
/// `RETRY_TIMEOUT`.
const RETRY: Duration = Duration::from_millis(500);
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a job stays open after all expected nodes have finished, in case other nodes respond.
///
/// The constant has a second use: if the user takes longer than this to read the pending events, the job's timeouts
/// restart.
pub(super) const SETTLE: Duration = Duration::from_millis(100);
const KEEPALIVE: Duration = Duration::from_secs(20);
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The concurrency limit, which applies separately to lookups and to reads.
const CONCURRENCY: usize = 16;
const SESSION_LOST: &str = "The job's session ended before the job finished";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Lookup,
    Setup,
    /// The job has been written to the store. The field is the time at which to announce the job.
    Written(Instant),
    Running,
    /// The cleanup gives up at this time.
    Cleanup(Instant),
    Over,
}

/// A request that the coordinator must have made.
#[derive(Debug)]
pub(super) struct Open {
    pub(super) purpose: Purpose,
    pub(super) call: Call,
    /// The ID that the coordinator assigned to the request, or `None` if the coordinator has not sent the request yet.
    pub(super) id: Option<RequestId>,
}

/// The state of the direct stream.
#[derive(Debug)]
struct Stream {
    requested_at: Instant,
    failing_since: Option<Instant>,
}

/// The model of a coordinator.
#[derive(Debug)]
pub(super) struct Model<'a> {
    case: &'a Case,
    pub(super) now: Instant,
    pub(super) open: Vec<Open>,
    /// The requests that the coordinator must cancel.
    pub(super) cancelled: BTreeSet<RequestId>,
    /// The events that the coordinator must report. A failure event holds only a substring of the expected message.
    pub(super) events: Vec<CoordinatorEvent>,
    pub(super) context: Context,
    stage: Stage,
    outcome: Option<Outcome>,
    retries: Vec<(Instant, Purpose)>,
    /// The nodes whose services the coordinator has not requested yet.
    to_look_up: VecDeque<String>,
    looked_up: BTreeSet<String>,
    tally: Tally,
    has_session: bool,
    has_listed_job: bool,
    stream: Option<Stream>,
    /// Whether the coordinator still has to acknowledge output from the direct stream. This applies once the user has
    /// been shown that output.
    owes_acknowledgement: bool,
    /// The number of events that the user has not read yet. `unread_since` records when an input first arrived during
    /// this backlog.
    unread: usize,
    unread_since: Option<Instant>,
    renew_at: Instant,
    announced_at: Instant,
    /// The time from which inactivity is measured. It is reset whenever any node is active, and whenever the timeouts
    /// are restarted.
    active_at: Instant,
    observing_since: Instant,
    failing_since: Option<Instant>,
    settles_at: Option<Instant>,
    /// The remaining steps of the cleanup.
    cleanup: VecDeque<Purpose>,
    cleanup_error: &'static str,
}

impl<'a> Model<'a> {
    pub(super) fn new(case: &'a Case, now: Instant) -> Self {
        let mut model = Self {
            case,
            now,
            open: Vec::new(),
            cancelled: BTreeSet::new(),
            events: Vec::new(),
            context: Context::default(),
            stage: Stage::Lookup,
            outcome: None,
            retries: Vec::new(),
            to_look_up: VecDeque::new(),
            looked_up: BTreeSet::new(),
            tally: Tally::default(),
            has_session: false,
            has_listed_job: false,
            stream: None,
            owes_acknowledgement: false,
            unread: 0,
            unread_since: None,
            renew_at: Instant::NEVER,
            announced_at: now,
            active_at: now,
            observing_since: now,
            failing_since: None,
            settles_at: None,
            cleanup: VecDeque::new(),
            cleanup_error: "no answer",
        };
        model.request(Purpose::AgentInfo);
        model
    }

    pub(super) fn outcome(&self) -> Option<Outcome> {
        self.outcome.filter(|_| self.stage == Stage::Over)
    }

    fn request(&mut self, purpose: Purpose) {
        if purpose == Purpose::Collect {
            let streamed = self.tally.responses.iter().filter_map(|(node, it)| {
                Some((node.clone(), Progress { taken: it.shown, have: it.shown.max(it.streamed? + 1) }))
            });
            (self.context.progress, self.context.is_keepalive) = (streamed.collect(), self.unread > 0);
        }
        self.open.push(Open { call: protocol::call(self.case, &self.context, &purpose), purpose, id: None });
    }

    /// Returns the purposes of the requests that are open or will be retried.
    fn underway(&self) -> impl Iterator<Item = &Purpose> {
        self.open.iter().map(|open| &open.purpose).chain(self.retries.iter().map(|(_, purpose)| purpose))
    }

    fn reads(&self) -> usize {
        self.underway().filter(|purpose| matches!(purpose, Purpose::Read(..))).count()
    }

    /// Returns the sequence numbers of the output chunks that are currently being read for `node`.
    fn reads_of<'b>(&'b self, node: &'b str) -> impl Iterator<Item = u32> + 'b {
        self.underway().filter_map(move |purpose| match purpose {
            Purpose::Read(other, number, _) if other == node => *number,
            _ => None,
        })
    }

    fn cancel(&mut self, keep: impl Fn(&Purpose) -> bool) {
        self.cancelled.extend(self.open.extract_if(.., |open| !keep(&open.purpose)).filter_map(|open| open.id));
        self.retries.clear();
    }

    fn show(&mut self, event: CoordinatorEvent) {
        self.unread += 1;
        self.events.push(event);
    }

    fn fail(&mut self, why: impl Into<String>) {
        self.show(CoordinatorEvent::Failed(why.into()));
        self.end(Outcome::Failed);
    }

    /// Ends the job and begins the cleanup. Cancels all requests except a pending session creation, which must finish
    /// so that the session can be destroyed.
    fn end(&mut self, outcome: Outcome) {
        if self.outcome.is_some() {
            return;
        }
        self.outcome = Some(outcome);
        self.cancel(|purpose| *purpose == Purpose::CreateSession);
        self.cleanup.push_back(Purpose::Destroy);
        self.cleanup.extend(matches!(self.stage, Stage::Written(_) | Stage::Running).then_some(Purpose::DeleteKeys));
        self.cleanup.extend(self.stream.take().map(|_| Purpose::CloseInbox));
        self.stage = Stage::Cleanup(self.now + CLEANUP_TIMEOUT);
    }

    const fn restart_timeouts(&mut self) {
        (self.active_at, self.observing_since) = (self.now, self.now);
    }

    pub(super) fn interrupt(&mut self) {
        self.end(Outcome::Interrupted);
        self.proceed();
    }

    /// Handles the user's confirmation of one event.
    pub(super) fn told(&mut self) {
        self.unread -= 1;
        if self.unread == 0 {
            if self.unread_since.take().is_some_and(|since| self.now > since + SETTLE) {
                self.restart_timeouts();
            }
            self.proceed();
        }
    }

    pub(super) fn handle_timeout(&mut self) {
        let now = self.now;
        for (_, purpose) in self.retries.extract_if(.., |(at, _)| *at <= now).collect::<Vec<_>>() {
            self.request(purpose);
        }
        if self.outcome.is_none() && self.renew_at <= now {
            self.renew_at = now + RENEWAL;
            self.request(Purpose::Renew);
        }
        self.proceed();
    }

    /// Returns the coordinator's next deadline.
    pub(super) fn due(&self) -> Instant {
        let own = match self.stage {
            Stage::Over => Instant::NEVER,
            Stage::Cleanup(deadline) => deadline,
            Stage::Lookup | Stage::Setup => self.renew_at,
            Stage::Written(at) => at.min(self.renew_at),
            Stage::Running if self.can_observe() => self.end_at().min(self.renew_at),
            Stage::Running => self.keepalive_at().min(self.renew_at),
        };
        self.retries.iter().map(|(at, _)| *at).fold(own, Instant::min)
    }

    pub(super) fn handle_reply(&mut self, id: RequestId, reply: Reply) {
        let position = self.open.iter().position(|open| open.id == Some(id)).expect("the request should be open");
        let purpose = self.open.remove(position).purpose;
        match (self.stage, reply) {
            (Stage::Lookup, reply) if purpose != Purpose::AgentInfo => {
                self.handle_lookup(purpose, &reply);
                // The nodes cannot have responded yet, so the first events hide nothing from the coordinator.
                self.proceed();
                self.unread_since = None;
                return;
            }
            (Stage::Cleanup(_), reply) => self.handle_cleanup(purpose, &reply),
            (_, Reply::Error { is_transient }) => self.handle_error(purpose, is_transient),
            (_, reply) => self.handle_result(purpose, reply),
        }
        self.proceed();
    }

    fn handle_lookup(&mut self, purpose: Purpose, reply: &Reply) {
        let case = self.case;
        let is_required = case.names_targets() || case.options.dry_run;
        let failure = match (purpose, reply) {
            (Purpose::Members, Reply::Done) if case.has_old_announcer() => Some("is too old"),
            (Purpose::Members, Reply::Done) if !case.options.service.is_empty() => {
                let members = case.nodes.iter().filter(|(name, node)| node.is_member() && case.matches_name(name));
                self.to_look_up = members.map(|(name, _)| name.clone()).collect();
                (case.is_remote() && !is_required && self.to_look_up.len() > MAX_REMOTE_LOOKUPS).then_some("too many")
            }
            (Purpose::Services(node), Reply::Done) => {
                self.looked_up.insert(node);
                None
            }
            (_, Reply::Done) => None,
            (Purpose::Services(_), _) if !is_required => return self.find_targets(false),
            (_, Reply::Error { .. }) => Some("cannot list the target nodes: injected error"),
            _ => Some("has an unexpected type"),
        };
        match failure {
            Some(why) if is_required => self.fail(why),
            Some(_) => self.set_up(),
            None => {
                while self.open.len() < CONCURRENCY
                    && let Some(node) = self.to_look_up.pop_front()
                {
                    self.request(Purpose::Services(node));
                }
                if self.open.is_empty() {
                    self.find_targets(true);
                }
            }
        }
    }

    /// Determines the targets. `is_complete` is false if the services of some nodes are unknown.
    fn find_targets(&mut self, is_complete: bool) {
        let (case, options) = (self.case, &self.case.options);
        let by_id = !options.service.is_empty();
        for (name, node) in case.nodes.iter().filter(|(name, node)| case.matches(name, node)) {
            let is_known =
                if by_id { self.looked_up.contains(name) } else { node.is_member() || case.selects_in_catalog() };
            match case.skip_reason(node) {
                _ if !is_known => {}
                Some(reason) => self.tally.skipped.push(Skipped::new(name, reason)),
                None => self.tally.targets.push(name.clone()),
            }
        }
        for skipped in self.tally.skipped.clone() {
            self.show(CoordinatorEvent::Skipped(skipped));
        }
        if case.names_targets() && self.tally.targets.is_empty() {
            let by_service = by_id || !options.service_name.is_empty();
            let has_filters = by_id || case.selects_in_catalog() || !options.node.is_empty();
            let problem = if has_filters { "matches the filters" } else { "was found" };
            let needed = if by_service { "node:read and service:read" } else { "node:read$" };
            return self.fail(format!("{problem}; with ACLs, the token needs {needed}"));
        }
        let may_hide = case.has_access_control && (by_id || case.selects_in_catalog());
        self.tally.is_certain = is_complete && !case.is_remote() && !case.hides_members && !may_hide;
        self.show(CoordinatorEvent::Expected { nodes: self.tally.targets.clone(), certain: self.tally.is_certain });
        if options.dry_run {
            self.show(CoordinatorEvent::Finished(self.tally.preview()));
            return self.end(Outcome::Success);
        }
        self.set_up();
    }

    fn set_up(&mut self) {
        self.cancel(|_| false);
        self.stage = Stage::Setup;
        self.request(if self.case.is_remote() { Purpose::FindServer } else { Purpose::CreateSession });
    }

    fn handle_cleanup(&mut self, purpose: Purpose, reply: &Reply) {
        match (purpose, reply) {
            (Purpose::CreateSession, reply) => self.has_session = matches!(reply, Reply::Done),
            (Purpose::CloseInbox, _) => {}
            (purpose, Reply::Error { is_transient: true }) => {
                self.cleanup_error = ERROR;
                self.retries.push((self.now + RETRY, purpose));
            }
            (purpose, Reply::Error { .. }) => {
                self.show(CoordinatorEvent::LeftBehind(ERROR.to_owned()));
                if purpose == Purpose::DeleteKeys {
                    self.cleanup.clear();
                } else if !self.cleanup.contains(&Purpose::DeleteKeys) {
                    self.cleanup.push_front(Purpose::DeleteKeys);
                }
            }
            _ => {}
        }
    }

    fn handle_error(&mut self, purpose: Purpose, is_transient: bool) {
        let now = self.now;
        let may_retry = |since: &mut Option<Instant>| now < *since.get_or_insert(now) + RETRY_TIMEOUT && is_transient;
        let (action, retries) = match purpose {
            Purpose::OpenInbox => return self.request(Purpose::WriteJob),
            Purpose::Collect => {
                let Some(stream) = &mut self.stream else { return };
                if may_retry(&mut stream.failing_since) {
                    return self.retries.push((now + RETRY, purpose));
                }
                self.stream = None;
                self.restart_timeouts();
                return self.request(Purpose::CloseInbox);
            }
            Purpose::AgentInfo => ("Error querying Consul agent", false),
            Purpose::FindServer => ("Failed to find Consul server in remote datacenter", false),
            Purpose::CreateSession => ("Failed to create session", false),
            Purpose::WriteJob => ("Failed to create job file", false),
            Purpose::Fire(_) => ("Failed to fire event", false),
            Purpose::Renew => ("Failed to renew session", is_transient),
            Purpose::List => ("Failed to list results", may_retry(&mut self.failing_since)),
            Purpose::Read(..) => ("Failed to read results", may_retry(&mut self.failing_since)),
            _ => return,
        };
        if retries { self.retries.push((now + RETRY, purpose)) } else { self.fail(format!("{action}: {ERROR}")) }
    }

    fn handle_result(&mut self, purpose: Purpose, reply: Reply) {
        let (case, now) = (self.case, self.now);
        let failing_since = match (&purpose, &mut self.stream) {
            (Purpose::List | Purpose::Read(..), _) => self.failing_since.take(),
            (Purpose::Collect, Some(stream)) => stream.failing_since.take(),
            _ => None,
        };
        if failing_since.is_some() {
            self.restart_timeouts();
        }
        match (purpose, reply) {
            (Purpose::Renew | Purpose::CloseInbox, _) => {}
            (Purpose::AgentInfo, Reply::Done) => {
                self.request(Purpose::Members);
                if case.selects_in_catalog() {
                    self.request(Purpose::Selection);
                }
            }
            (Purpose::FindServer, Reply::Done) => {
                self.show(CoordinatorEvent::Bound { node: SERVER.to_owned(), datacenter: REMOTE.to_owned() });
                self.request(Purpose::CreateSession);
            }
            (Purpose::FindServer, Reply::Nothing) => self.fail("the token needs service \"consul\""),
            (Purpose::CreateSession, Reply::Done) => {
                (self.has_session, self.renew_at) = (true, now + RENEWAL);
                self.show(CoordinatorEvent::Session(case.session));
                let streams = case.collects == Some(true) && !case.is_remote();
                self.request(if streams { Purpose::OpenInbox } else { Purpose::WriteJob });
            }
            (Purpose::OpenInbox, Reply::Done) => {
                (self.stream, self.context.has_inbox) = (Some(Stream { requested_at: now, failing_since: None }), true);
                self.request(Purpose::WriteJob);
            }
            (Purpose::WriteJob, Reply::Done) => {
                self.show(CoordinatorEvent::JobWritten);
                self.stage = Stage::Written(now + case.options.wait_repl);
            }
            (Purpose::WriteJob, Reply::Nothing) => self.fail(format!("failed to acquire key {:?}", case.key("job"))),
            (Purpose::Fire(nodes), Reply::Done) => {
                self.active_at = now;
                self.tally.slots.iter_mut().filter(|(node, _)| nodes.contains(node)).for_each(|(_, at)| *at = now);
                self.show(CoordinatorEvent::Fired { event: EVENT_ID, nodes });
            }
            (Purpose::List, Reply::Listing(index, keys)) => self.handle_listing(index, keys),
            (Purpose::Read(node, number, false), Reply::Nothing) => self.request(Purpose::Read(node, number, true)),
            (Purpose::Read(..), Reply::Nothing) => self.fail(SESSION_LOST),
            (Purpose::Read(node, Some(number), _), Reply::Chunk(output)) => self.handle_chunk(&node, number, output),
            (Purpose::Read(node, None, _), Reply::Exit(exit)) => {
                self.tally.response(now, &node).exit = Some(exit);
                self.release(&node);
            }
            (Purpose::Collect, Reply::Pieces(pieces)) => {
                for piece in pieces {
                    let response = self.tally.response(now, &piece.node);
                    response.streamed = response.streamed.max(Some(piece.number));
                    self.handle_chunk(&piece.node, piece.number, piece.output);
                }
            }
            _ => self.fail("Unexpected response"),
        }
    }

    fn handle_listing(&mut self, index: Index, keys: Vec<(Bytes, Key)>) {
        let (now, has_job) = (self.now, keys.iter().any(|(_, key)| *key == Key::Job));
        // Only a stale read may come from a server that does not have the job yet.
        if !has_job && (self.has_listed_job || !self.case.options.stale) {
            return self.fail(SESSION_LOST);
        }
        self.has_listed_job |= has_job;
        self.context.index = if index >= self.context.index { index } else { Index(0) };
        self.retries.extend((index == Index(0)).then_some((now + RETRY, Purpose::List)));
        for (_, key) in keys {
            let (Key::Ack(node) | Key::Chunk(node, _) | Key::Exit(node)) = &key else { continue };
            let is_read = matches!(key, Key::Chunk(_, number) if self.reads_of(node).any(|other| other == number));
            let it = self.tally.response(now, node);
            let is_new = match key {
                Key::Ack(_) => !std::mem::replace(&mut it.is_acknowledged, true),
                Key::Chunk(_, number) => {
                    !is_read && it.result.is_none() && !it.chunks.contains_key(&number) && it.unread.insert(number)
                }
                _ if it.exit_listed_at.is_some() => false,
                _ => {
                    (it.exit_listed_at, it.is_exit_unread) = (Some(now), true);
                    true
                }
            };
            if is_new {
                it.last_seen = now;
            }
            if is_new && matches!(key, Key::Ack(_)) {
                self.report(node, CoordinatorEvent::Acknowledged(node.clone()));
            }
        }
    }

    fn handle_chunk(&mut self, node: &str, number: u32, output: Bytes) {
        let response = self.tally.response(self.now, node);
        response.unread.remove(&number);
        response.chunks.insert(number, output);
        self.release(node);
    }

    fn release(&mut self, node: &str) {
        let is_reading = self.reads_of(node).next().is_some();
        let response = self.tally.response(self.now, node);
        let shown = response.shown;
        response.last_seen = self.now;
        let events = response.release(node, is_reading);
        self.owes_acknowledgement |= response.shown > shown && response.streamed.is_some();
        for event in events {
            self.report(node, event);
        }
    }

    /// Reports a node's event to the user, and updates the node's slot in the rollout.
    fn report(&mut self, node: &str, event: CoordinatorEvent) {
        self.active_at = self.now;
        let stops = if let CoordinatorEvent::Ended { code, .. } = event {
            self.tally.free_slot(self.case, node, code == 0)
        } else {
            self.tally.note_activity(self.now, node);
            false
        };
        self.show(event);
        if stops {
            self.show(CoordinatorEvent::Stopped { node: node.to_owned() });
        }
    }

    /// Returns whether the coordinator would notice a node's response now. The job's timeouts are suspended while this
    /// is false.
    fn can_observe(&self) -> bool {
        self.unread == 0
            && self.failing_since.is_none()
            && self.stream.as_ref().is_none_or(|stream| stream.failing_since.is_none())
            && !self.underway().any(|purpose| matches!(purpose, Purpose::Read(..) | Purpose::Fire(_)))
    }

    /// Returns the time at which a silent node counts as failed. `since` is when the node got its concurrency slot.
    ///
    /// In a rollout, each node times out independently. In other jobs, any activity in the job extends the timeout of
    /// all nodes.
    fn deadline(&self, node: &str, since: Instant) -> Instant {
        let own = self.tally.responses.get(node).map_or(since, |response| response.last_seen.max(since));
        let shared = if self.case.is_rollout() { self.observing_since } else { self.active_at };
        own.max(shared) + self.case.options.wait * if self.tally.is_acknowledged(node) { 2 } else { 1 }
    }

    fn end_at(&self) -> Instant {
        let idle = self.active_at + self.case.options.wait * if self.tally.is_any_running() { 2 } else { 1 };
        let slots = self.tally.slots.iter().map(|(node, since)| self.deadline(node, *since));
        self.settles_at.or(slots.min()).unwrap_or(idle)
    }

    fn is_underway(&self, purpose: &Purpose) -> bool {
        self.underway().any(|other| other == purpose)
    }

    fn keepalive_at(&self) -> Instant {
        let stream = self.stream.as_ref().filter(|_| self.unread > 0 && !self.is_underway(&Purpose::Collect));
        stream.map_or(Instant::NEVER, |stream| stream.requested_at + KEEPALIVE)
    }

    /// Does the work that follows every input.
    fn proceed(&mut self) {
        if self.unread > 0 {
            self.unread_since.get_or_insert(self.now);
        }
        if matches!(self.stage, Stage::Written(at) if at <= self.now) {
            (self.stage, self.announced_at) = (Stage::Running, self.now);
            self.restart_timeouts();
            if !self.case.names_targets() {
                self.request(Purpose::Fire(Vec::new()));
            }
            self.request(Purpose::List);
        }
        if self.stage == Stage::Running {
            self.collect();
            if self.unread == 0 {
                self.fetch();
                self.supervise();
            }
        }
        let Stage::Cleanup(deadline) = self.stage else { return };
        if deadline <= self.now {
            self.cancel(|_| false);
            self.show(CoordinatorEvent::LeftBehind(self.cleanup_error.to_owned()));
            self.stage = Stage::Over;
        } else if self.underway().next().is_none() {
            match self.cleanup.pop_front().filter(|_| self.has_session) {
                Some(purpose) => self.request(purpose),
                None => self.stage = Stage::Over,
            }
        }
    }

    fn collect(&mut self) {
        let wants_more = self.unread == 0 && (self.owes_acknowledgement || !self.is_underway(&Purpose::Collect));
        if (wants_more || self.keepalive_at() <= self.now)
            && let Some(stream) = &mut self.stream
        {
            stream.requested_at = self.now;
            self.owes_acknowledgement &= !wants_more;
            self.request(Purpose::Collect);
        }
    }

    /// Requests the unread output chunks, alternating between nodes, and then the exit codes. Once all reads have
    /// finished, lists the job's keys again.
    fn fetch(&mut self) {
        while self.reads() < CONCURRENCY {
            let with_chunks = self.tally.responses.iter().filter(|(_, it)| !it.unread.is_empty());
            let next = with_chunks.min_by_key(|(node, _)| self.reads_of(node).count());
            let next = next.or_else(|| self.tally.responses.iter().find(|(_, it)| it.is_exit_unread));
            let Some(node) = next.map(|(node, _)| node.clone()) else { break };
            let response = self.tally.response(self.now, &node);
            let number = response.unread.pop_first();
            response.is_exit_unread &= number.is_some();
            self.request(Purpose::Read(node, number, false));
        }
        if self.reads() == 0 && !self.is_underway(&Purpose::List) {
            self.request(Purpose::List);
        }
    }

    /// Advances the model of the job: times out unresponsive nodes, and starts the command on more nodes as slots
    /// become free. Finishes the job when there is nothing left to wait for.
    fn supervise(&mut self) {
        let (case, now) = (self.case, self.now);
        let overdue = self.tally.slots.iter().filter(|(node, since)| self.deadline(node, **since) <= now);
        for node in overdue.filter(|_| self.can_observe()).map(|(node, _)| node.clone()).collect::<Vec<_>>() {
            if self.tally.free_slot(case, &node, false) {
                self.show(CoordinatorEvent::Stopped { node });
            }
        }
        for nodes in self.tally.fill_slots(case, now) {
            self.active_at = now;
            self.request(Purpose::Fire(nodes));
        }
        let settles_at = self.settles_at.unwrap_or(now + SETTLE.min(case.options.wait));
        self.settles_at = self.tally.is_complete(case).then_some(settles_at);
        if self.can_observe() && self.tally.slots.is_empty() && self.end_at() <= now {
            let summary = self.tally.summary(case, now.since(self.announced_at));
            let is_success = summary.not_started.is_empty()
                && summary.results.iter().all(|result| result.status == NodeStatus::Succeeded);
            self.show(CoordinatorEvent::Finished(summary));
            self.end(if is_success { Outcome::Success } else { Outcome::Unsuccessful });
        }
    }
}

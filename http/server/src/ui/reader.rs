//! Makes the calls that a page needs. Each read is recorded with its index, so that live updates can wait until the
//! page is out of date.
//!
//! Reads use stale consistency, so any server can answer them. The UI therefore keeps working when there is no leader,
//! which is when operators need it most.

use std::collections::BTreeMap;
use std::fmt;
use std::future::pending;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::select_all;
use lictor_core::api::activity::Activity;
use lictor_core::api::agent::Member;
use lictor_core::api::catalog::{Check, Filter, Node, NodeServices};
use lictor_core::api::kv::{Entries, Entry, Key};
use lictor_core::api::operator::{Autopilot, Health, RaftServer};
use lictor_core::api::session::Session;
use lictor_core::api::{
    Call, Consistency, Error, LONG, ReadOptions, Request, Response, acl, agent, catalog, health, kv, locks, operator,
    prepared, session, status,
};
use lictor_core::id::Index;
use tokio::time::{sleep, timeout};
use warp::http::StatusCode;

use super::Ui;
use super::clock::Moment;
use super::urls::Place;
use crate::memory::Memory;

/// The polling interval for data that has no blocking query.
pub(super) const POLL: Duration = Duration::from_secs(2);

/// The timeout for a long poll. If a response takes much longer than this, the UI's JavaScript treats the agent as
/// unreachable.
pub(super) const LONGEST_WAIT: Duration = Duration::from_secs(20);

/// The timeout for a read that is required to render a page.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for an optional call, which the page does not need in order to render. The timeout is short, because the
/// agent delays calls for several seconds while there is no leader.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for a call that only chooses among servers.
const BRIEF_TIMEOUT: Duration = Duration::from_millis(500);

const TIMED_OUT: &str = "no server responded in time";

/// The context of a request: the UI, the requested page and the token.
#[derive(Clone, Copy)]
pub(super) struct Visitor<'v> {
    pub(super) ui: &'v Ui,
    /// The memory of the visitor's class of clients.
    pub(super) memory: &'v Memory,
    pub(super) place: &'v Place,
    /// The request's token, or an empty string to use the agent's default token.
    pub(super) token: &'v str,
}

impl Visitor<'_> {
    /// Returns whether the page is for the local datacenter.
    pub(super) fn is_local(&self) -> bool {
        self.place.datacenter == self.ui.datacenter
    }

    /// Builds a call to the page's datacenter. The call always carries a token, because a call without a token has the
    /// privileges of the host process.
    pub(super) fn call(&self, request: Request) -> Call {
        // The list of datacenters is read locally, so that the user can navigate away from an unreachable datacenter.
        let is_remote =
            !self.is_local() && !matches!(request, Request::Agent(_) | Request::Catalog(catalog::Request::Datacenters));
        Call {
            datacenter: is_remote.then(|| self.place.datacenter.clone()),
            token: Some(self.token.to_owned()),
            request,
        }
    }

    /// Makes a call on behalf of a form. The call has no timeout, and is not watched for live updates.
    pub(super) async fn send(&self, request: Request) -> Result<Response, Failure> {
        self.ui.call.call(self.call(request)).await.map_err(form_failure)
    }

    /// Deletes all keys below `prefix`. Returns whether the deletion has discarded their history.
    pub(super) async fn delete_tree(&self, prefix: kv::Key) -> Result<bool, Failure> {
        let call = self.call(kv::Request::DeleteTree { prefix }.into());
        let completion = self.ui.call.submit(call.into()).await;
        completion.reply.map_err(form_failure)?;
        Ok(completion.has_discarded_history)
    }

    /// Sends a write. Returns whether it was applied.
    pub(super) async fn write(&self, request: Request) -> Result<bool, Failure> {
        Ok(self.send(request).await? == Response::Done(true))
    }
}

/// Converts the error of a form's call. A denial names the missing rule.
fn form_failure(error: Error) -> Failure {
    match error {
        Error::Lacks { rule, .. } => Failure::Denied(Some(rule)),
        error => error.into(),
    }
}

/// The reason why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    UnknownToken,
    /// The token lacks a permission. The value names the missing ACL rule. It is set only for form submissions, and
    /// only if the servers report the rule.
    Denied(Option<String>),
    /// Any other error, such as an invalid call or a timeout.
    Other(StatusCode, String),
}

impl Failure {
    pub(super) const fn status(&self) -> StatusCode {
        match self {
            Self::UnknownToken | Self::Denied(_) => StatusCode::FORBIDDEN,
            Self::Other(status, _) => *status,
        }
    }

    /// Returns whether the call failed because of the token.
    pub(super) const fn is_refusal(&self) -> bool {
        !matches!(self, Self::Other(..))
    }

    pub(super) fn unavailable(why: &str) -> Self {
        Self::Other(StatusCode::SERVICE_UNAVAILABLE, why.to_owned())
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::UnknownToken | Error::RootToken => Self::UnknownToken,
            Error::PermissionDenied | Error::Lacks { .. } => Self::Denied(None),
            Error::Invalid(why) if why == lictor_api::restrictions::BLOCKED => Self::Other(StatusCode::FORBIDDEN, why),
            error => Self::Other(crate::response::Refusal::of(&error).status, error.to_string()),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownToken => f.write_str("the cluster does not recognize your token"),
            Self::Denied(None) => f.write_str("your token does not have the required permission"),
            Self::Denied(Some(rule)) => write!(f, "your token does not have the required permission: {rule}"),
            Self::Other(_, why) => f.write_str(why),
        }
    }
}

/// A test of whether a response still matches the rendered page.
type IsUnchanged = Box<dyn Fn(&Response) -> bool + Send + Sync>;

/// The data sources from which a page was rendered.
#[derive(Default)]
pub(super) struct Sources {
    /// The blocking queries for live updates. Each query waits for the result of an earlier read to change.
    queries: Vec<Call>,
    /// The calls that live updates poll, which is much cheaper than rendering the page again.
    probes: Vec<(Call, IsUnchanged)>,
    /// Whether the page shows data that has no blocking query and must be polled.
    is_polled: bool,
    /// Whether a call has failed for a reason that is unrelated to the token.
    pub(super) has_failed: bool,
    /// Whether health checks were read from a server that has no known leader.
    is_health_outdated: bool,
}

impl Sources {
    /// Waits until the page may be out of date.
    pub(super) async fn changed(self, ui: &Ui) {
        let watching = ui.watchers.try_acquire();
        if self.is_polled || self.has_failed || self.is_health_outdated || watching.is_err() {
            return sleep(POLL).await;
        }
        let mut queries: Vec<_> = self.queries.into_iter().map(|query| ui.call.call(query).boxed()).collect();
        for (call, is_unchanged) in self.probes {
            let backend = ui.call.clone();
            queries.push(Box::pin(async move {
                loop {
                    sleep(POLL).await;
                    match backend.call(call.clone()).await {
                        Ok(response) if is_unchanged(&response) => {}
                        reply => return reply,
                    }
                }
            }));
        }
        if queries.is_empty() {
            return pending().await;
        }
        let has_failed = select_all(queries).await.0.is_err();
        if has_failed {
            // Back off, because the servers may have reached their limit of blocking queries.
            sleep(POLL).await;
        }
    }
}

/// A reader for the data of one UI page. It records each read with its index, so that live updates can detect when the
/// page is out of date.
pub(super) struct Reader<'r> {
    pub(super) visitor: Visitor<'r>,
    pub(super) place: &'r Place,
    sources: Mutex<Sources>,
}

/// Awaits a call and extracts the value from the expected response variant.
macro_rules! take {
    ($call:expr, $response:pat => $value:expr) => {
        match $call.await? {
            $response => Ok($value),
            _ => Err(Failure::unavailable("the agent returned an unexpected type of response")),
        }
    };
}

fn stale() -> ReadOptions {
    ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() }
}

fn activity_request(events: usize, with_failing: bool, consistency: Consistency) -> Request {
    let read = ReadOptions { consistency, ..ReadOptions::default() };
    operator::Request::Activity { events, with_failing, read }.into()
}

impl<'r> Reader<'r> {
    pub(super) fn new(visitor: Visitor<'r>) -> Self {
        Self { visitor, place: visitor.place, sources: Mutex::default() }
    }

    pub(super) fn into_sources(self) -> Sources {
        self.sources.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks the page as needing polling, because some of its data cannot be watched with a blocking query.
    pub(super) fn poll(&self) {
        self.sources().is_polled = true;
    }

    /// Returns whether health checks were read from a server that has no known leader. Checks cannot be updated without
    /// a leader.
    pub(super) fn is_health_outdated(&self) -> bool {
        self.sources().is_health_outdated
    }

    /// Returns the time at which an index was reached, or `None` if that is not known.
    pub(super) fn time_of(&self, index: Index) -> Option<Moment> {
        self.visitor
            .is_local()
            .then(|| self.visitor.ui.clock.time_of(index))
            .filter(|moment| matches!(moment, Moment::At(_)))
    }

    /// Filters a list. A long list is filtered on a blocking thread, so that it does not delay other requests.
    pub(super) async fn filter_rows<T: Send + 'static>(
        &self,
        mut rows: Vec<T>,
        keep: impl FnMut(&T) -> bool + Send + 'static,
    ) -> Result<Vec<T>, Failure> {
        let is_long = rows.len() >= LONG;
        let filter_rows = move || {
            rows.retain(keep);
            rows
        };
        if !is_long {
            return Ok(filter_rows());
        }
        self.visitor.memory.convert(filter_rows).await.map_err(|_| self.note(Failure::unavailable("the agent is busy")))
    }

    /// Returns the names of all services with their tags.
    pub(super) async fn services(&self) -> Result<BTreeMap<String, Vec<String>>, Failure> {
        let request = catalog::Request::Services { node_meta: BTreeMap::new(), read: stale() };
        take!(self.read(request.into()), Response::ServiceNames(read) => read.value)
    }

    pub(super) async fn instances(&self, service: &str) -> Result<Vec<health::Instance>, Failure> {
        let (name, filter) = (service.to_owned(), Filter::default());
        let request = health::Request::Service { name, tag: None, passing: false, filter, read: stale() };
        take!(self.read(request.into()), Response::HealthOf(read) => read.value)
    }

    pub(super) async fn nodes(&self) -> Result<Vec<Arc<Node>>, Failure> {
        let request = catalog::Request::Nodes { filter: Filter::default(), read: stale() };
        take!(self.read(request.into()), Response::Nodes(read) => read.value)
    }

    pub(super) async fn node(&self, name: &str) -> Result<Option<NodeServices>, Failure> {
        let request = catalog::Request::Node { name: name.to_owned(), read: stale() };
        take!(self.read(request.into()), Response::NodeServices(read) => read.value)
    }

    pub(super) async fn checks_of(&self, node: &str) -> Result<Vec<Arc<Check>>, Failure> {
        let request = health::Request::Node { name: node.to_owned(), read: stale() };
        take!(self.read(request.into()), Response::Checks(read) => read.value)
    }

    pub(super) async fn checks_in(&self, state: &str) -> Result<Vec<Arc<Check>>, Failure> {
        let request = health::Request::State { state: state.to_owned(), filter: Filter::default(), read: stale() };
        take!(self.read(request.into()), Response::Checks(read) => read.value)
    }

    pub(super) async fn prepared_queries(&self) -> Result<prepared::Queries, Failure> {
        take!(self.read(prepared::Request::List { read: stale() }.into()), Response::Queries(read) => read.value)
    }

    /// Lists the keys under `prefix`. If `separator` is not empty, each key is cut off after the first separator that
    /// follows the prefix. A subfolder therefore appears as one item.
    pub(super) async fn keys(&self, prefix: &Key, separator: &'static str) -> Result<Vec<Key>, Failure> {
        let request = kv::Request::Keys { prefix: prefix.clone(), separator: separator.into(), read: stale() };
        take!(self.read(request.into()), Response::KvKeys(read) => read.value)
    }

    /// Reads a key from the leader, so that users see their own writes. Falls back to a stale read if the leader does not respond.
    pub(super) async fn entry(&self, key: &Key) -> Result<Option<Arc<Entry>>, Failure> {
        let get = |read| Request::from(kv::Request::Get { key: key.clone(), read });
        let reply = async {
            match self.call(get(ReadOptions::default()), SHORT_TIMEOUT).await {
                Err(Failure::Other(..)) => self.read(get(stale())).await,
                reply => reply,
            }
        };
        take!(reply, Response::KvEntries(read) => read.value.into_iter().next())
    }

    pub(super) async fn stale_entry(&self, key: &Key) -> Result<Option<Arc<Entry>>, Failure> {
        let request = kv::Request::Get { key: key.clone(), read: stale() };
        take!(self.read(request.into()), Response::KvEntries(read) => read.value.into_iter().next())
    }

    pub(super) async fn entries(&self, prefix: &Key) -> Result<Entries, Failure> {
        let request = kv::Request::List { prefix: prefix.clone(), read: stale() };
        take!(self.read(request.into()), Response::KvEntries(read) => read.value)
    }

    /// Returns all locks, and updates the page when they change. `sessions` are the sessions that the token may read.
    pub(super) async fn locks(&self, sessions: &[Arc<Session>]) -> Result<locks::Report, Failure> {
        let request = Request::from(operator::Request::Locks { prefix: Key::new(), read: stale() });
        let unrecorded = Self::new(self.visitor);
        match unrecorded.read(request.clone()).await {
            Ok(Response::Locks(read)) if !read.value.is_truncated => {
                let seen = read.value.clone();
                let is_unchanged =
                    move |now: &Response| matches!(now, Response::Locks(now) if now.value.is_same(&seen));
                self.sources().probes.push((self.visitor.call(request), Box::new(is_unchanged)));
                return Ok(*read.value);
            }
            // A larger read would only add to the load of servers that are too slow.
            Err(failure) if failure == Failure::unavailable(TIMED_OUT) => return Err(self.note(failure)),
            _ => {}
        }
        // Servers of the previous release cannot list locks, and a listing of all keys has no limit.
        let is_relevant = |entry: &Arc<Entry>| entry.session.is_some() || locks::semaphore_record_of(entry).is_some();
        let entries = self.filter_rows(self.entries(&Key::new()).await?, is_relevant).await?;
        Ok(locks::Report::from_entries(&entries, sessions.to_vec()))
    }

    pub(super) async fn sessions(&self) -> Result<Vec<Arc<Session>>, Failure> {
        self.sessions_by(session::Request::List { read: stale() }).await
    }

    pub(super) async fn sessions_of(&self, node: &str) -> Result<Vec<Arc<Session>>, Failure> {
        self.sessions_by(session::Request::Node { node: node.to_owned(), read: stale() }).await
    }

    pub(super) async fn session(&self, id: String) -> Result<Option<Arc<Session>>, Failure> {
        Ok(self.sessions_by(session::Request::Info { id, read: stale() }).await?.pop())
    }

    async fn sessions_by(&self, request: session::Request) -> Result<Vec<Arc<Session>>, Failure> {
        take!(self.read(request.into()), Response::Sessions(read) => read.value)
    }

    pub(super) async fn records(&self, query: acl::Query) -> Result<acl::Records, Failure> {
        let timeout = if matches!(query, acl::Query::Own(_)) { SHORT_TIMEOUT } else { READ_TIMEOUT };
        let request = acl::Request::Query { query, read: stale() };
        take!(self.call(request.into(), timeout), Response::AclRecords(read) => read.value)
    }

    /// Returns the latest events that a server has recorded. `events` is the maximum number of events. If
    /// `with_failing` is set, also returns the times at which checks started failing.
    ///
    /// A failure of this call does not mark the page as failed, because servers of earlier releases always reject the
    /// call.
    pub(super) async fn activity(&self, events: usize, with_failing: bool) -> Result<Activity, Failure> {
        let unrecorded = Self::new(self.visitor);
        let consistency = unrecorded.longest_record().await;
        let request = |events, with_failing| activity_request(events, with_failing, consistency);
        let mut activity: Activity =
            take!(unrecorded.read_optional(request(events, with_failing)), Response::Activity(it) => *it)?;
        if events > 0 {
            let seen = activity.events.first().cloned();
            let is_unchanged = move |response: &Response| matches!(response, Response::Activity(now) if now.events.first() == seen.as_ref());
            self.sources().probes.push((self.visitor.call(request(1, false)), Box::new(is_unchanged)));
        }
        activity.events.retain(|event| !self.visitor.ui.restrictions.blocks_activity(event));
        Ok(activity)
    }

    /// Returns the consistency mode that reaches the longer record of activity: that of the usual server, or that of the
    /// leader. A restart erases a server's record.
    async fn longest_record(&self) -> Consistency {
        let start = async |consistency| match self.call(activity_request(0, false, consistency), BRIEF_TIMEOUT).await {
            Ok(Response::Activity(activity)) => activity.recorded_since,
            _ => None,
        };
        // Without a leader, the read from the leader would wait for its timeout.
        let leader = self.call(status::Request::Leader.into(), BRIEF_TIMEOUT).await;
        if !matches!(leader, Ok(Response::Leader(Some(_)))) {
            return Consistency::Stale;
        }
        match tokio::join!(start(Consistency::Default), start(Consistency::Stale)) {
            (Some(of_leader), Some(usual)) if of_leader < usual => Consistency::Default,
            _ => Consistency::Stale,
        }
    }

    pub(super) async fn datacenters(&self) -> Result<Vec<String>, Failure> {
        take!(self.read_optional(catalog::Request::Datacenters.into()), Response::Datacenters(names) => names)
    }

    /// Returns the members of the local agent's LAN or WAN gossip pool.
    pub(super) async fn members(&self, wan: bool) -> Result<Vec<Member>, Failure> {
        take!(self.read_optional(agent::Request::Members { wan }.into()), Response::Members(members) => members)
    }

    pub(super) async fn leader(&self) -> Result<Option<SocketAddr>, Failure> {
        take!(self.read_optional(status::Request::Leader.into()), Response::Leader(leader) => leader)
    }

    /// Returns the leader, and updates the page when the leader changes.
    pub(super) async fn watched_leader(&self) -> Result<Option<SocketAddr>, Failure> {
        let leader = self.leader().await?;
        let is_unchanged = move |response: &Response| *response == Response::Leader(leader);
        self.sources().probes.push((self.visitor.call(status::Request::Leader.into()), Box::new(is_unchanged)));
        Ok(leader)
    }

    pub(super) async fn voters(&self) -> Result<Vec<SocketAddr>, Failure> {
        take!(self.read_optional(status::Request::Peers.into()), Response::Peers(voters) => voters)
    }

    pub(super) async fn raft_servers(&self) -> Result<Vec<RaftServer>, Failure> {
        let request = operator::Request::RaftConfiguration { read: stale() };
        take!(self.read_optional(request.into()), Response::RaftConfiguration(configuration) => configuration.servers)
    }

    pub(super) async fn server_health(&self) -> Result<Health, Failure> {
        take!(self.read_optional(operator::Request::AutopilotHealth.into()), Response::Health(health) => health)
    }

    pub(super) async fn autopilot(&self) -> Result<Autopilot, Failure> {
        let request = operator::Request::AutopilotConfiguration { read: stale() };
        take!(self.read_optional(request.into()), Response::Autopilot(settings) => settings)
    }

    pub(super) async fn read(&self, request: Request) -> Result<Response, Failure> {
        self.call(request, READ_TIMEOUT).await
    }

    pub(super) async fn read_optional(&self, request: Request) -> Result<Response, Failure> {
        self.call(request, SHORT_TIMEOUT).await
    }

    /// Calls the agent with the timeout `limit`. If the request supports blocking, also records it as a blocking query,
    /// so that live updates can wait for its result to change.
    async fn call(&self, request: Request, limit: Duration) -> Result<Response, Failure> {
        let mut call = self.visitor.call(request);
        let reply = timeout(limit, self.visitor.ui.call.call(call.clone())).await;
        let reply = reply.map_err(|_| Failure::unavailable(TIMED_OUT));
        let mut response = reply.and_then(|reply| Ok(reply?)).map_err(|failure| self.note(failure))?;
        let is_health = matches!(call.request, Request::Health(_));
        if let (Some(meta), Some(read)) = (response.meta_mut(), call.request.read_options_mut()) {
            read.index = meta.index;
            read.wait = Some(LONGEST_WAIT);
            let mut sources = self.sources();
            sources.is_health_outdated |= is_health && !meta.known_leader;
            sources.queries.push(call);
        }
        Ok(response)
    }

    /// Records a failed read, and returns the failure unchanged. A failure makes the page render again after a delay,
    /// unless the cause is the ACL token.
    pub(super) fn note(&self, failure: Failure) -> Failure {
        self.sources().has_failed |= !failure.is_refusal();
        failure
    }

    fn sources(&self) -> MutexGuard<'_, Sources> {
        self.sources.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

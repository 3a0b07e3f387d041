//! Summarizes a program's requests and their responses. A summary keeps only the facts that faults and rules need.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode, Uri};
use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::txn::{self, Verb};
use lictor_core::api::{self, Consistency, Error, Reply, Response, agent, catalog, health, session};
use lictor_core::id::SessionId;

use super::text::{printable, quote};

/// The response header that holds the index. A client passes this index to its next blocking query.
pub(super) const INDEX_HEADER: &str = "x-consul-index";

/// The amount that the `index-backwards` fault temporarily adds to an index. Real indexes never get this high.
pub(super) const INDEX_JUMP: u64 = 1_000_000;

/// The query parameters that may change when a request is repeated.
const VARYING_PARAMS: [&str; 6] = ["index", "wait", "cas", "acquire", "release", "hash"];

/// The maximum number of characters to keep from a request line.
const MAX_LINE: usize = 200;

/// The duration of a blocking query without `?wait`.
const DEFAULT_WAIT: Duration = Duration::from_secs(300);

/// The purpose of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(super) enum Kind {
    /// Acquires a lock.
    Acquire,
    /// Creates a session.
    Session,
    /// Renews a session.
    Renew,
    /// Destroys a session or releases a lock.
    Release,
    /// Any other write.
    Write,
    /// A blocking query.
    Watch,
    /// Any other read.
    Read,
}

impl Kind {
    pub(super) const fn is_read(self) -> bool {
        matches!(self, Self::Watch | Self::Read)
    }
}

/// A class of requests that a fault can affect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Route {
    Any,
    /// Requests that the agent forwards to a server.
    Server,
    /// Requests that fail when the leader dies: those that need a leader, and queries that may be blocked on it.
    Leader,
    Watch,
    /// Nonblocking reads with the default consistency.
    DefaultRead,
}

/// What a request reads or changes, other than a single key or a session.
#[derive(Clone, Debug)]
pub(super) enum Scope {
    Other,
    Prefix(Bytes),
    Service {
        name: String,
        is_healthy_only: bool,
    },
    /// Registers a service with the agent. `period` is the longest interval or TTL of its checks.
    Register {
        id: String,
        name: String,
        period: Duration,
    },
    Deregister(String),
    /// Sets the status of a TTL check, or a service's maintenance mode.
    Report {
        check: String,
        is_critical: bool,
    },
}

impl Scope {
    fn of(call: &api::Request) -> Self {
        match call {
            api::Request::Kv(kv::Request::List { prefix, .. }) => Self::Prefix(prefix.clone()),
            api::Request::Health(health::Request::Service { name, passing, .. }) => {
                Self::Service { name: name.clone(), is_healthy_only: *passing }
            }
            api::Request::Catalog(catalog::Request::Service { name, .. }) => {
                Self::Service { name: name.clone(), is_healthy_only: false }
            }
            api::Request::Agent(agent::Request::RegisterService(service) | agent::Request::ReplaceService(service)) => {
                Self::Register {
                    id: if service.id.is_empty() { &service.name } else { &service.id }.clone(),
                    name: service.name.clone(),
                    period: service.checks.iter().map(|check| check.interval.max(check.ttl)).max().unwrap_or_default(),
                }
            }
            api::Request::Agent(agent::Request::DeregisterService { id }) => Self::Deregister(id.clone()),
            api::Request::Agent(agent::Request::UpdateCheck { id, status, .. }) => {
                Self::Report { check: id.clone(), is_critical: status == "critical" }
            }
            api::Request::Agent(agent::Request::ServiceMaintenance { id, enable, .. }) => {
                Self::Report { check: format!("_service_maintenance:{id}"), is_critical: *enable }
            }
            _ => Self::Other,
        }
    }
}

/// A summary of a request that a copy of the program sent.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) copy: usize,
    pub(super) kind: Kind,
    /// The method and the URL, without any token.
    pub(super) line: String,
    /// A hash that identifies the requested resource. Repetitions of the request have the same hash.
    pub(super) resource: u64,
    /// The `?index` parameter of a blocking query.
    pub(super) index: u64,
    /// How long a blocking query waits for a change.
    pub(super) wait: Duration,
    /// The key, if the request names exactly one key or acquires a lock on a key.
    pub(super) key: Option<Bytes>,
    pub(super) session: Option<SessionId>,
    /// Whether the request destroys `session`.
    pub(super) destroys_session: bool,
    /// Whether the write is conditional. The servers apply a conditional write only if an index or a session matches.
    pub(super) is_conditional: bool,
    /// Whether the agent answers without contacting a server.
    pub(super) is_local: bool,
    /// Whether the request is a read with the default consistency.
    pub(super) is_default_read: bool,
    /// The number of operations in the request that read all values under a prefix.
    pub(super) prefixes: usize,
    /// Whether the request can be answered without a leader.
    pub(super) allows_stale: bool,
    pub(super) is_dns: bool,
    pub(super) scope: Scope,
}

impl Request {
    /// Summarizes an HTTP request. `call` is the corresponding API request, or `None` if the HTTP request is invalid.
    pub(super) fn new(copy: usize, method: &Method, uri: &Uri, call: Option<&api::Request>) -> Self {
        fn name(param: &str) -> &str {
            param.split('=').next().unwrap_or_default()
        }
        let params = uri.query().unwrap_or_default().split('&');
        let params: Vec<&str> = params.filter(|param| !param.is_empty() && name(param) != "token").collect();
        let mut resource = DefaultHasher::new();
        (method, uri.path()).hash(&mut resource);
        params
            .iter()
            .filter(|param| !VARYING_PARAMS.contains(&name(param)))
            .for_each(|param| param.hash(&mut resource));
        let line = format!("{method} {}{}{}", uri.path(), if params.is_empty() { "" } else { "?" }, params.join("&"));
        let mut request = Self {
            copy,
            kind: if method == Method::GET || call.is_none() { Kind::Read } else { Kind::Write },
            line: printable(&line, MAX_LINE),
            resource: resource.finish(),
            index: 0,
            wait: DEFAULT_WAIT,
            key: None,
            session: None,
            destroys_session: false,
            is_conditional: false,
            is_local: call.is_none_or(|call| matches!(call, api::Request::Agent(_) | api::Request::Event(_))),
            is_default_read: false,
            prefixes: 0,
            allows_stale: matches!(
                call,
                Some(
                    api::Request::Status(_)
                        | api::Request::Cached(_)
                        | api::Request::Catalog(catalog::Request::Datacenters)
                )
            ),
            is_dns: false,
            scope: call.map_or(Scope::Other, |call| Scope::of(call.unwrapped())),
        };
        if let Some(call) = call {
            request.classify(call);
        }
        request
    }

    /// Summarizes the call that a DNS query needs.
    pub(super) fn dns(copy: usize, line: &str, call: &api::Request) -> Self {
        let mut request = Self::new(copy, &Method::GET, &Uri::default(), Some(call));
        if let Scope::Service { is_healthy_only, .. } = &mut request.scope {
            *is_healthy_only = true;
        }
        let mut resource = DefaultHasher::new();
        line.hash(&mut resource);
        Self { line: printable(line, MAX_LINE), resource: resource.finish(), is_dns: true, ..request }
    }

    pub(super) fn routes(&self) -> impl Iterator<Item = Route> {
        [Route::Any, Route::Server, Route::Leader, Route::Watch, Route::DefaultRead]
            .into_iter()
            .filter(|route| self.is_on(*route))
    }

    pub(super) fn is_on(&self, route: Route) -> bool {
        let is_watch = self.kind == Kind::Watch;
        match route {
            Route::Any => true,
            Route::Server => !self.is_local,
            Route::Leader => !self.is_local && (is_watch || !self.allows_stale),
            Route::Watch => is_watch,
            Route::DefaultRead => self.is_default_read && !is_watch,
        }
    }

    /// Returns how long an agent may block the request, including Consul's jitter.
    pub(super) fn longest_block(&self) -> Duration {
        // The agent's own blocking queries do not count as watches.
        let is_local_watch = self.is_local && (self.line.contains("index=") || self.line.contains("hash="));
        if self.kind == Kind::Watch || is_local_watch { self.wait + self.wait / 16 } else { Duration::ZERO }
    }

    fn classify(&mut self, call: &api::Request) {
        // Skip local reads: the index of an event list is a hash, so it is not ordered.
        if let Some(read) = call.read_options().filter(|_| !self.is_local && self.kind == Kind::Read) {
            self.index = read.index.0;
            self.wait = read.wait.filter(|wait| !wait.is_zero()).unwrap_or(DEFAULT_WAIT).min(DEFAULT_WAIT * 2);
            self.kind = if self.index > 0 { Kind::Watch } else { Kind::Read };
            self.is_default_read = read.consistency == Consistency::Default;
            self.allows_stale |= read.consistency == Consistency::Stale;
        }
        match call.unwrapped() {
            api::Request::Kv(kv::Request::Get { key, .. }) => self.key = Some(key.clone()),
            api::Request::Kv(kv::Request::List { .. }) => self.prefixes = 1,
            api::Request::Kv(kv::Request::Delete { key, cas }) => {
                (self.key, self.is_conditional) = (Some(key.clone()), cas.is_some());
            }
            api::Request::Kv(kv::Request::Put { key, mode, .. }) => {
                (self.key, self.is_conditional) = (Some(key.clone()), *mode != PutMode::Set);
                match mode {
                    PutMode::Acquire(id) => (self.kind, self.session) = (Kind::Acquire, SessionId::parse(id)),
                    PutMode::Release(id) => (self.kind, self.session) = (Kind::Release, SessionId::parse(id)),
                    PutMode::Set | PutMode::Cas(_) => {}
                }
            }
            api::Request::Txn(txn) => self.classify_txn(txn),
            api::Request::Session(session::Request::Create(_)) => self.kind = Kind::Session,
            api::Request::Session(session::Request::Renew { id }) => {
                (self.kind, self.session) = (Kind::Renew, SessionId::parse(id));
            }
            api::Request::Session(session::Request::Destroy { id }) => {
                (self.kind, self.session, self.destroys_session) = (Kind::Release, SessionId::parse(id), true);
            }
            api::Request::Session(session::Request::Info { id, .. }) => self.session = SessionId::parse(id),
            _ => {}
        }
    }

    fn classify_txn(&mut self, txn: &txn::Request) {
        let ops = || txn.ops.iter().filter_map(txn::Op::on_key);
        let is_unconditional =
            |verb: &Verb| matches!(verb, Verb::Set | Verb::Get | Verb::GetTree | Verb::Delete | Verb::DeleteTree);
        self.is_conditional = !ops().all(|op| is_unconditional(&op.verb));
        self.prefixes = ops().filter(|op| op.verb == Verb::GetTree).count();
        if let Some(lock) = ops().find(|op| op.verb == Verb::Lock) {
            (self.kind, self.key, self.session) =
                (Kind::Acquire, Some(lock.key.clone()), SessionId::parse(&lock.session));
        } else if txn.is_read() {
            self.kind = Kind::Read;
        }
    }
}

/// The outcome of a request from the program's point of view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Meaning {
    /// The write was applied.
    Applied,
    /// The write's condition failed, or the lock is held by another session.
    Refused,
    /// The request's session does not exist.
    NoSession,
    /// The result of a read. For a single-key read, the field holds the session that has locked the key.
    Data(Option<SessionId>),
    /// An error after which a retry may succeed.
    Transient,
    /// A permanent error that would recur on a retry.
    Invalid,
    /// The client cancelled the request.
    Cancelled,
}

/// A summary of how a request ended.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    pub(super) meaning: Meaning,
    /// The value of the header `X-Consul-Index`.
    pub(super) index: Option<u64>,
    /// A hash of the response, used to detect identical responses.
    pub(super) digest: u64,
    pub(super) text: String,
}

impl Answer {
    /// Summarizes a request that got no response.
    pub(super) fn missing(why: &str) -> Self {
        Self { meaning: Meaning::Transient, index: None, digest: 0, text: why.to_owned() }
    }

    /// Summarizes a request whose client closed the connection.
    pub(super) fn abandoned(is_timeout: bool) -> Self {
        let meaning = if is_timeout { Meaning::Transient } else { Meaning::Cancelled };
        Self { meaning, ..Self::missing("abandoned by the copy") }
    }

    /// Summarizes an HTTP response. `reply` is the agent's reply, or `None` if the agent was not involved.
    pub(super) fn new(request: &Request, reply: Option<&Reply>, response: &http::Response<Bytes>) -> Self {
        let (status, body) = (response.status(), response.body());
        let index = response.headers().get(INDEX_HEADER).and_then(|index| index.to_str().ok()?.parse().ok());
        let is_transient = status == StatusCode::TOO_MANY_REQUESTS
            || status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED;
        let meaning = match reply {
            Some(Ok(response)) => meaning_of(request, response),
            Some(Err(Error::NoSuchSession(_) | Error::InvalidSession(_))) => Meaning::NoSession,
            _ if is_transient => Meaning::Transient,
            _ => Meaning::Invalid,
        };
        let detail = match reply {
            Some(Ok(Response::KvEntries(read))) if request.key.is_some() => {
                read.value.first().map(|entry| format!("value {}", quote(&entry.value)))
            }
            Some(Ok(Response::Done(done))) => Some(done.to_string()),
            Some(Ok(_)) => None,
            _ => Some(printable(String::from_utf8_lossy(&body[..body.len().min(MAX_LINE)]).trim_end(), MAX_LINE / 2)),
        };
        let index = index.filter(|_| matches!(meaning, Meaning::Data(_) | Meaning::NoSession));
        let parts = [Some(status.as_str().to_owned()), detail, index.map(|index: u64| format!("index {index}"))];
        let mut digest = DefaultHasher::new();
        (status, index, body).hash(&mut digest);
        Self {
            meaning,
            index,
            digest: digest.finish(),
            text: parts.into_iter().flatten().collect::<Vec<_>>().join(", "),
        }
    }
}

fn meaning_of(request: &Request, response: &Response) -> Meaning {
    match response {
        Response::Done(false) => Meaning::Refused,
        Response::Txn(outcome) if !outcome.faults.is_empty() => Meaning::Refused,
        Response::Sessions(read) if request.session.is_some() && read.value.is_empty() => Meaning::NoSession,
        Response::KvEntries(read) => Meaning::Data(read.value.first().and_then(|entry| entry.session)),
        _ if request.kind.is_read() => Meaning::Data(None),
        _ => Meaning::Applied,
    }
}

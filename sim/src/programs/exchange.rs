//! Summarizes a program's requests and their responses. A summary keeps only the facts that faults and rules need.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode, Uri};
use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::txn::{self, Verb};
use lictor_core::api::{self, Consistency, Error, Reply, Response, session};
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
    pub(super) wait: Option<Duration>,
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
            wait: None,
            key: None,
            session: None,
            destroys_session: false,
            is_conditional: false,
            is_local: call.is_none_or(|call| matches!(call, api::Request::Agent(_) | api::Request::Event(_))),
            is_default_read: false,
            prefixes: 0,
        };
        if let Some(call) = call {
            request.classify(call);
        }
        request
    }

    fn classify(&mut self, call: &api::Request) {
        // Skip local reads: the index of an event list is a hash, so it is not ordered.
        if let Some(read) = call.read_options().filter(|_| !self.is_local && self.kind == Kind::Read) {
            (self.index, self.wait) = (read.index.0, read.wait);
            self.kind = if self.index > 0 { Kind::Watch } else { Kind::Read };
            self.is_default_read = read.consistency == Consistency::Default;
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
        } else if txn.is_read_only() {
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

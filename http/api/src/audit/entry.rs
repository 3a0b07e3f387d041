//! Builds the audit record of one request, from the request's arrival to the line in the log.

use std::fmt::{self, Write as _};
use std::time::{Duration, SystemTime};

use http::{Method, StatusCode};
use lictor_core::api::audit::Attribution;
use lictor_core::api::txn::OpError;
use lictor_core::api::{Call, Class, Error, Reply, Request, Response, acl, agent, enrollment, history, session};
use lictor_core::config::Acl;
use lictor_core::exec::coordinator::Options;
use lictor_core::exec::layout::CommandSpec;
use lictor_core::time::Instant;
use serde::Serialize;
use uuid::Uuid;

use super::accessors::{self, Accessors, Found, Lookup};
use super::names::{error_name, snake_case};
use super::objects::{self, Object};
use super::redaction::Redaction;
use crate::endpoints::agent::ready;
use crate::form::ServerTask;
use crate::job_start::Verdict;
use crate::params::Params;
use crate::path;
use crate::response::Refusal;
use crate::routes;
use crate::translate::{self, Head};

/// The maximum number of objects in a record. It equals the default limit on the number of operations in a transaction.
const MAX_OBJECTS: usize = 128;

/// The maximum total length of the names in a record, in bytes. Each object gets an equal share.
const NAMES_BYTES: usize = 64 << 10;

/// The maximum length of a datacenter's name in a record, in bytes.
const DATACENTER_BYTES: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Outcome {
    Success,
    /// A condition of the write did not hold.
    NotApplied,
    Denied,
    Failed,
    /// The write may or may not have taken effect.
    Unknown,
}

/// How a request was authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Auth {
    Disabled,
    Anonymous,
    Token,
    DefaultToken,
    RecoveryToken,
    UnknownToken,
    Unresolved,
    JoinToken,
    MachineKey,
}

/// A line of the log.
#[derive(Serialize)]
struct Line<'e> {
    time: String,
    node: &'e str,
    source: &'e str,
    accessor: Option<Uuid>,
    auth: Auth,
    access: &'static str,
    operation: &'e str,
    endpoint: &'e str,
    #[serde(skip_serializing_if = "Option::is_none")]
    datacenter: Option<String>,
    objects: Vec<Object>,
    #[serde(skip_serializing_if = "Option::is_none")]
    omitted_objects: Option<usize>,
    outcome: Outcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'e str>,
}

/// The record of a request in progress.
pub struct Entry {
    time: SystemTime,
    source: String,
    /// The method and the route template. Contains no client-supplied text.
    endpoint: String,
    operation: String,
    datacenter: Option<String>,
    is_write: bool,
    /// Whether the agent handles the request without a server.
    is_local: bool,
    /// Whether the request only keeps a session or a check alive.
    is_heartbeat: bool,
    auth: Auth,
    /// The secret of the request's effective token, or empty if there is none.
    secret: String,
    /// The accessor of the token that the request was checked against. It takes precedence over `caller`.
    decided: Option<Uuid>,
    caller: Option<Lookup>,
    /// The IDs that the servers have recognized as those of ACL records. They are recorded in full.
    public_ids: Vec<Uuid>,
    objects: Vec<Object>,
    /// The lookups that find the accessor (public ID) of each token in a legacy ACL request. Such a request identifies
    /// tokens by their secrets, which must not be logged.
    tokens: Vec<Lookup>,
    outcome: Option<Outcome>,
    status: Option<StatusCode>,
    error: Option<String>,
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry").field("operation", &self.operation).finish_non_exhaustive()
    }
}

impl Entry {
    fn new(time: SystemTime, source: String, acl: &Acl, token: Option<&str>) -> Self {
        let is_recovery = |secret: &str| {
            // Compare hashes, so that timing reveals nothing about the token.
            acl.agent_master_token.as_ref().is_some_and(|own| accessors::key(None, own) == accessors::key(None, secret))
        };
        let default = acl.token.as_deref().filter(|token| !token.is_empty());
        let (auth, secret) = match (token.filter(|token| !token.is_empty()), default) {
            _ if !acl.is_on() => (Auth::Disabled, ""),
            (Some(acl::ANONYMOUS), _) | (None, None | Some(acl::ANONYMOUS)) => (Auth::Anonymous, ""),
            (Some(secret), _) | (None, Some(secret)) if is_recovery(secret) => (Auth::RecoveryToken, secret),
            (Some(secret), _) => (Auth::Token, secret),
            (None, Some(secret)) => (Auth::DefaultToken, secret),
        };
        Self {
            time,
            source,
            endpoint: String::new(),
            operation: "http".to_owned(),
            datacenter: None,
            is_write: true,
            is_local: false,
            is_heartbeat: false,
            auth,
            secret: secret.to_owned(),
            decided: None,
            caller: None,
            public_ids: Vec::new(),
            objects: Vec::new(),
            tokens: Vec::new(),
            outcome: None,
            status: None,
            error: None,
        }
    }

    /// Starts the record of an HTTP request from the client at `source`. `acl` holds the agent's current tokens.
    #[must_use]
    pub fn of_request(time: SystemTime, source: String, acl: &Acl, head: &Head) -> Self {
        let decoded = head.standard_path(path::decode(head.uri.path()).unwrap_or_default());
        let params = Params::parse(head.query());
        let page = decoded.strip_prefix(b"/ui/");
        // The web UI ignores a token in the URL.
        let token =
            if page.is_some() { head.token.as_deref().map(Into::into) } else { params.token(head.token.as_deref()) };
        let mut entry = Self::new(time, source, acl, token.as_deref());
        entry.is_write = translate::is_write(&head.method, &decoded);
        let known = [Method::GET, Method::HEAD, Method::PUT, Method::POST, Method::DELETE];
        let method = if known.contains(&head.method) { head.method.as_str() } else { "OTHER" };
        entry.endpoint = match routes::find(&head.method, &decoded) {
            routes::Found::Route(route, name) => {
                // The probe must not wait for the servers to look up a token.
                if route.path == ready::PATH && matches!(entry.auth, Auth::Token | Auth::DefaultToken) {
                    entry.auth = Auth::Unresolved;
                }
                let takes_datacenter = route.takes("dc");
                entry.datacenter = params.datacenter().filter(|_| takes_datacenter);
                entry.objects.extend(objects::in_path(route, name));
                format!("{method} /v1/{}{}", route.path, route.name)
            }
            _ if page.is_some() => {
                entry.objects = objects::of_page(&decoded, &params);
                format!("{method} /ui/")
            }
            _ => format!("{method} (no route)"),
        };
        entry
    }

    /// Starts the record of a call that the web UI makes for the client at `source`.
    #[must_use]
    pub fn of_ui_call(time: SystemTime, source: String, acl: &Acl, call: &Call) -> Self {
        let mut entry = Self::new(time, source, acl, call.token.as_deref());
        "POST /ui/".clone_into(&mut entry.endpoint);
        entry.note_call(call);
        entry
    }

    /// Returns the complete record of an enrollment or a renewal, which a server's entrance has received from `source`.
    #[must_use]
    pub fn from_entrance(time: SystemTime, source: String, call: &Call, reply: &Reply) -> Self {
        let mut entry = Self::new(time, source, &Acl::default(), None);
        "entrance".clone_into(&mut entry.endpoint);
        entry.note_call(call);
        entry.note_reply(reply);

        entry.auth = Auth::MachineKey;
        if let Request::Enrollment(request) = &call.request
            && let enrollment::Request::Enroll(enrollment) = &**request
        {
            entry.auth = Auth::JoinToken;
            // Only success proves that the ID is a join token's, and not a misplaced secret.
            entry.public_ids.extend(reply.is_ok().then_some(enrollment.token));
        }
        entry
    }

    /// Records the call that the request was translated into.
    pub fn note_call(&mut self, call: &Call) {
        let request = call.request.unwrapped();
        request.audit_name().clone_into(&mut self.operation);
        self.datacenter.clone_from(&call.datacenter);
        self.is_write = !request.is_read();
        self.is_local = matches!(request, Request::Agent(_));
        self.is_heartbeat = matches!(
            request,
            Request::Session(session::Request::Renew { .. }) | Request::Agent(agent::Request::UpdateCheck { .. })
        );
        let named = request.objects();
        let objects: Vec<_> = named.iter().filter_map(Object::from_request).collect();
        // Otherwise the record keeps the name from the URL.
        if !objects.is_empty() {
            self.objects = objects;
        }
        for token in named.iter().filter(|object| object.class == Class::TokenSecret) {
            self.note_token(&String::from_utf8_lossy(&token.name));
        }
    }

    fn note_token(&mut self, secret: &str) {
        if self.auth != Auth::Disabled {
            self.tokens.push(Lookup::new(secret, self.datacenter.as_deref()));
        }
    }

    /// Records that the HTTP server handles the request itself.
    pub fn note_task(&mut self, task: &ServerTask) {
        self.operation = match task {
            // The other steps are plain calls with this name.
            ServerTask::BeginRotation { .. } => "enrollment.rotate".to_owned(),
            _ => snake_case(&format!("{task:?}")),
        };
        self.is_write &= !matches!(task, ServerTask::TranslateRules);
        self.is_local = matches!(task, ServerTask::Reload);
    }

    /// Records the job that the request starts.
    pub fn note_job(&mut self, command: &CommandSpec, options: &Options) {
        self.datacenter.clone_from(&options.datacenter);
        self.objects = objects::of_job(command, options);
    }

    /// Records whether the job has started. The status of the response does not show every failure.
    pub fn note_job_start(&mut self, verdict: &Verdict) {
        match verdict {
            Verdict::Started => self.conclude(Outcome::Success),
            Verdict::Denied(error) => self.note_error(error),
            Verdict::Failed(cause) => {
                self.error = cause.as_ref().map(error_name);
                self.conclude(Outcome::Failed);
            }
            Verdict::Unknown => self.conclude(Outcome::Unknown),
        }
    }

    /// Returns whether the record needs the attribution of `call`, because the call carries the request's token.
    #[must_use]
    pub fn needs_attribution(&self, call: &Call) -> bool {
        match call.token.as_deref() {
            _ if self.auth == Auth::Disabled => false,
            None | Some("") => self.auth != Auth::Token,
            Some(secret) => secret == self.secret || self.auth == Auth::Anonymous && secret == acl::ANONYMOUS,
        }
    }

    /// Records the authorization decision about one of the request's calls. Call this method before
    /// [`note_reply`](Self::note_reply).
    pub fn note_attribution(&mut self, attribution: Attribution) {
        self.decided = attribution.accessor.or(self.decided);
        if let (Some(accessor), Some(caller)) = (self.decided, &mut self.caller) {
            caller.settle(accessor);
        }
        let Some(record) = attribution.record else { return };
        if let Some(token) = self.tokens.first_mut() {
            token.settle(record);
        } else if !self.public_ids.contains(&record) {
            self.public_ids.push(record);
        }
    }

    /// Records the agent's reply.
    pub fn note_reply(&mut self, reply: &Reply) {
        let response = match reply {
            Ok(response) => response,
            Err(error) => return self.note_error(error),
        };
        let is_denial = |fault: &OpError| fault.what.starts_with(&Error::PermissionDenied.to_string());
        self.conclude(match response {
            Response::Done(false) => Outcome::NotApplied,
            Response::Txn(outcome) if outcome.faults.iter().any(is_denial) => Outcome::Denied,
            Response::Txn(outcome) if !outcome.faults.is_empty() => Outcome::NotApplied,
            Response::History(read) if matches!(read.value, history::Answer::Rollback { is_applied: false, .. }) => {
                Outcome::NotApplied
            }
            Response::Keyrings(rings) if rings.iter().any(|ring| ring.error().is_some()) => Outcome::Unknown,
            _ => Outcome::Success,
        });
        if self.is_write {
            let changed = objects::of_response(response);
            // The response to an update repeats the ID from the request, and proves that the ID is public.
            self.objects.retain(|named| !changed.first().is_some_and(|first| first.is_same(named)));
            self.objects.extend(changed);
        }
        // An update already names its token in the request, so avoid recording the token twice.
        if let Response::TokenSet { id, .. } = response
            && !self.tokens.iter().any(|token| token.is_for(id))
        {
            self.note_token(id);
        }
    }

    fn note_error(&mut self, error: &Error) {
        // Record only the variant name, because the error message may quote the request.
        self.error = Some(error_name(if error.is_permission_denied() { &Error::PermissionDenied } else { error }));
        let is_in_doubt = matches!(
            error,
            Error::LeadershipLost
                | Error::LeaderUnreachable
                | Error::DatacenterSilent(_)
                | Error::NoAnswer
                | Error::ShuttingDown
                | Error::CannotCommit { is_in_log: true, .. }
        );
        self.conclude(if is_in_doubt && self.is_write {
            Outcome::Unknown
        } else if matches!(error, Error::NoSuchAclRecord) {
            Outcome::Failed
        } else {
            outcome_of(Refusal::of(error).status)
        });
    }

    /// Records the response status and the error that caused it, if any.
    pub fn note_response(&mut self, status: StatusCode, reason: Option<&Error>) {
        self.status = Some(status);
        match reason {
            // The call succeeded, but the ACL record does not exist or the result is too large to send.
            _ if self.outcome == Some(Outcome::Success)
                && matches!(status, StatusCode::FORBIDDEN | StatusCode::PAYLOAD_TOO_LARGE) =>
            {
                self.outcome = Some(Outcome::Failed);
            }
            _ if self.outcome.is_some() => {}
            Some(error) => self.note_error(error),
            // The web UI redirects after it has done what was asked. The API redirects with other statuses.
            None if status == StatusCode::SEE_OTHER => self.conclude(Outcome::Success),
            None => self.conclude(outcome_of(status)),
        }
    }

    /// Records the status of a page that the web UI sends as a live update, which always has status 200.
    pub fn note_page(&mut self, status: StatusCode) {
        self.conclude(outcome_of(status));
    }

    fn conclude(&mut self, outcome: Outcome) {
        self.outcome = Some(outcome);
        // The servers accepted the token, so a lookup that failed earlier can succeed now.
        if matches!(outcome, Outcome::Success | Outcome::NotApplied) && !self.is_local {
            self.caller.iter_mut().chain(&mut self.tokens).for_each(Lookup::retry);
        }
    }

    /// Returns whether the request is a write, based on what has been parsed so far.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        self.is_write
    }

    /// Returns whether this request may be rejected when the audit log is unwritable. This applies to all writes except
    /// session renewals and check updates. Rejecting those would release locks and remove services from the catalog.
    #[must_use]
    pub const fn may_be_refused(&self) -> bool {
        self.is_write && !self.is_heartbeat
    }

    /// Returns the next call that is needed to resolve a token's secret to its public accessor ID, if any. Pass the
    /// reply to [`handle_lookup`](Self::handle_lookup).
    pub fn poll_lookup(&mut self, accessors: &Accessors, now: Instant) -> Option<Call> {
        if self.caller.is_none() && self.decided.is_none() && matches!(self.auth, Auth::Token | Auth::DefaultToken) {
            self.caller = Some(Lookup::new(&self.secret, self.datacenter.as_deref()));
        }
        self.caller.iter_mut().chain(&mut self.tokens).find_map(|lookup| lookup.poll(accessors, now))
    }

    /// Returns the timeout for the call that [`poll_lookup`](Self::poll_lookup) returned.
    #[must_use]
    pub fn lookup_timeout(&self) -> Duration {
        let open = self.caller.iter().chain(&self.tokens).find(|lookup| !lookup.is_done());
        open.map_or(Duration::ZERO, |lookup| lookup.timeout(self.is_local))
    }

    /// Handles the reply to a lookup call. `None` means that the call timed out.
    pub fn handle_lookup(&mut self, accessors: &mut Accessors, now: Instant, reply: Option<&Reply>) {
        if let Some(lookup) = self.caller.iter_mut().chain(&mut self.tokens).find(|lookup| !lookup.is_done()) {
            lookup.handle_reply(accessors, now, reply);
        }
    }

    fn identity(&self) -> (Auth, Option<Uuid>) {
        if let Some(accessor) = self.decided {
            // The agent's own tokens may have changed since the request arrived.
            let auth = match self.auth {
                _ if accessor == acl::ANONYMOUS_ACCESSOR => Auth::Anonymous,
                Auth::Anonymous | Auth::DefaultToken => Auth::DefaultToken,
                _ => Auth::Token,
            };
            return (auth, Some(accessor));
        }
        match (self.auth, self.caller.as_ref().map(|caller| caller.found)) {
            (Auth::Anonymous, _) => (self.auth, Some(acl::ANONYMOUS_ACCESSOR)),
            (Auth::Disabled | Auth::RecoveryToken | Auth::JoinToken | Auth::MachineKey, _) => (self.auth, None),
            (_, Some(Found::Nothing)) if self.outcome != Some(Outcome::Success) => (Auth::UnknownToken, None),
            (auth, found) => {
                let accessor = found.and_then(Found::accessor);
                (if accessor.is_some() { auth } else { Auth::Unresolved }, accessor)
            }
        }
    }

    /// Returns the record as one newline-terminated line of JSON. `node` is the agent's name.
    #[must_use]
    pub fn line(&self, node: &str) -> String {
        let (auth, accessor) = self.identity();
        let tokens = self.tokens.iter().filter_map(|token| Some(Object::public("token", token.found.accessor()?)));
        let name_bytes = NAMES_BYTES / self.objects.len().clamp(1, MAX_OBJECTS);
        let redaction = Redaction { secret: &self.secret, public: &self.public_ids, name_bytes };
        let named = self.objects.iter().take(MAX_OBJECTS).map(|object| object.redacted(redaction));
        let line = Line {
            time: humantime::format_rfc3339_micros(self.time).to_string(),
            node,
            source: &self.source,
            accessor,
            auth,
            access: if self.is_write { "write" } else { "read" },
            operation: &self.operation,
            endpoint: &self.endpoint,
            datacenter: self
                .datacenter
                .as_ref()
                .map(|name| Redaction { name_bytes: DATACENTER_BYTES, ..redaction }.apply(name)),
            objects: named.chain(tokens).collect(),
            omitted_objects: self.objects.len().checked_sub(MAX_OBJECTS).filter(|omitted| *omitted > 0),
            outcome: self.outcome.unwrap_or(Outcome::Unknown),
            status: self.status.map(|status| status.as_u16()),
            error: self.error.as_deref(),
        };
        one_line(&serde_json::to_string(&line).expect("a record has only strings and numbers"))
    }
}

fn outcome_of(status: StatusCode) -> Outcome {
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Outcome::Denied,
        status if status.is_success() => Outcome::Success,
        _ => Outcome::Failed,
    }
}

/// Appends a newline to `json`. Also escapes characters that JSON allows but that terminals or line readers treat
/// specially.
fn one_line(json: &str) -> String {
    let mut line = String::with_capacity(json.len() + 1);
    for character in json.chars() {
        if character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            // Writing to a `String` cannot fail.
            let _ = write!(line, "\\u{:04x}", u32::from(character));
        } else {
            line.push(character);
        }
    }
    line + "\n"
}

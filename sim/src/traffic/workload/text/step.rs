//! Defines the steps that make up a test case. A step consists of one HTTP request and a function that checks the
//! response.

use std::cell::RefCell;
use std::fmt::{self, Write as _};

use bytes::Bytes;
use lictor_api::{Api, Options, Peer, Question, Translation};
use lictor_core::config::Config;
use lictor_core::rng::Rng;
use serde_json::Value;

use super::secrets::MASTER;
use crate::violation;

/// The route for rule translation. The production HTTP server handles this route itself, with
/// [`lictor_api::translate_rules`].
pub(super) const TRANSLATE: &str = "acl/rules/translate";

/// The result of checking a response: the follow-up steps, or a description of the problem.
pub(super) type Verdict = Result<Vec<Step>, String>;

type Judge = Box<dyn FnOnce(&Seen, &mut Rng) -> Verdict + Send>;

/// The observable result of a request.
#[derive(Debug)]
pub(super) struct Seen {
    pub(super) status: u16,
    pub(super) body: String,
    /// The warnings that the server would log.
    pub(super) warnings: Vec<String>,
}

impl Seen {
    pub(super) fn of(response: &http::Response<Bytes>, warnings: Vec<String>) -> Self {
        Self { status: response.status().as_u16(), body: String::from_utf8_lossy(response.body()).into(), warnings }
    }

    pub(super) const fn is_ok(&self) -> bool {
        self.status == 200
    }

    /// Parses the body as JSON. Returns `null` if the body is not valid JSON.
    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }
}

/// The result of the HTTP translation.
pub(super) enum Translated {
    Answered(Seen),
    /// A call to send to the agent, with any warnings from parsing the HTTP request.
    Ask(Box<Question>, Vec<String>),
}

/// A request, and the function that checks its response. If the cluster is unavailable, the check and its follow-up
/// steps are skipped.
pub(super) struct Step {
    method: &'static str,
    /// The percent-encoded path below `/v1/`, including the query string.
    target: String,
    token: String,
    body: String,
    /// The name of the rule to report if the check fails.
    rule: &'static str,
    judge: Judge,
}

impl Step {
    /// Creates a request that uses the management token. The response is not checked.
    pub(super) fn new(method: &'static str, path: &str) -> Self {
        let judge: Judge = Box::new(|_, _| Ok(Vec::new()));
        Self { method, target: escape(path), token: MASTER.to_owned(), body: String::new(), rule: "", judge }
    }

    pub(super) fn param(mut self, name: &str, value: &str) -> Self {
        let separator = if self.target.contains('?') { '&' } else { '?' };
        let _ = write!(self.target, "{separator}{name}={}", escape(value));
        self
    }

    pub(super) fn token(self, token: &str) -> Self {
        Self { token: token.to_owned(), ..self }
    }

    pub(super) fn body(self, body: impl fmt::Display) -> Self {
        Self { body: body.to_string(), ..self }
    }

    pub(super) fn judged(
        self,
        rule: &'static str,
        judge: impl FnOnce(&Seen, &mut Rng) -> Verdict + Send + 'static,
    ) -> Self {
        Self { rule, judge: Box::new(judge), ..self }
    }

    /// Makes the step expect a successful response. `judge` then checks that response further.
    pub(super) fn accepted(
        self,
        rule: &'static str,
        judge: impl FnOnce(&Seen, &mut Rng) -> Verdict + Send + 'static,
    ) -> Self {
        self.judged(rule, |seen, rng| if seen.is_ok() { judge(seen, rng) } else { Err("expected success".to_owned()) })
    }

    /// Requires that the request succeeds, and continues with `next`.
    pub(super) fn then(self, next: Vec<Self>) -> Self {
        self.accepted("text/valid-accepted", |_, _| Ok(next))
    }

    /// Requires that the request fails with a message that contains `reason`.
    pub(super) fn refused(self, reason: impl Into<String>) -> Self {
        let reason = reason.into();
        self.judged("text/invalid-refused", move |seen, _| {
            let is_refused = seen.status >= 400 && seen.body.contains(&reason);
            if is_refused { Ok(Vec::new()) } else { Err(format!("expected the error `{reason}`")) }
        })
    }

    /// Returns the request as text, for messages.
    pub(super) fn line(&self) -> String {
        format!("{} /v1/{} {}", self.method, self.target, self.body)
    }

    /// Translates the request as an agent with this configuration would.
    pub(super) fn translate(&self, config: &Config) -> Translated {
        let mut options = Options::new(&config.datacenter);
        options.acl_datacenter.clone_from(&config.acl.datacenter);
        let api = Api::new(options);
        let response = match api.translate(self.request(), Peer::local()) {
            Translation::Ask(question) => return Translated::Ask(Box::new(question), self.warnings(&api)),
            Translation::Unsupported(_) if self.target == TRANSLATE => {
                lictor_api::translate_rules(self.body.as_bytes())
            }
            Translation::Respond(response) | Translation::Unsupported(response) => response,
        };
        Translated::Answered(Seen::of(&response, Vec::new()))
    }

    fn request(&self) -> http::Request<Bytes> {
        let request = http::Request::builder().method(self.method).uri(format!("/v1/{}", self.target));
        let request = request.header("X-Consul-Token", self.token.as_bytes()).body(Bytes::from(self.body.clone()));
        request.expect("the request should be valid, because the URL is escaped")
    }

    /// Returns the warnings about a definition. [`Api::translate`] discards warnings, so this function routes and
    /// parses the request again.
    fn warnings(&self, api: &Api) -> Vec<String> {
        let warnings = RefCell::new(Vec::new());
        if self.target.starts_with("agent/") {
            let (parts, body) = self.request().into_parts();
            let head = api.head(parts, Peer::local());
            if let Ok(path) = api.path(&head)
                && let Ok(routed) = api.route(&head, &path)
            {
                let _ = api.parse(&routed, Some(body), &|more| warnings.borrow_mut().extend(more));
            }
        }
        warnings.into_inner()
    }

    /// Checks the response, and returns the follow-up steps.
    pub(super) fn judge(self, seen: &Seen, rng: &mut Rng) -> Verdict {
        let (line, rule) = (self.line(), self.rule);
        (self.judge)(seen, rng).map_err(|why| {
            violation!(rule, [], "{why}\n    request: {line:.2000}\n    response: {} {:.2000}", seen.status, seen.body)
        })
    }
}

impl fmt::Debug for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.line())
    }
}

/// Compares an actual result with the model's result. `input` is the text that was evaluated.
pub(super) fn same<T: fmt::Debug + PartialEq>(input: &str, actual: &T, expected: &T) -> Verdict {
    if actual == expected { Ok(Vec::new()) } else { Err(format!("{input:?} gave {actual:?}, expected {expected:?}")) }
}

/// Percent-encodes everything except letters, digits, hyphens and slashes.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-/".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            let _ = write!(escaped, "%{byte:02X}");
        }
    }
    escaped
}

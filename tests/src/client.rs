//! An HTTP client for tests. It reconnects after its agent restarts, and records failed requests.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::agent::Agent;
use crate::http::{Answer, Http};

/// A client of one agent.
#[derive(Debug)]
pub struct Client {
    address: SocketAddr,
    token: String,
    /// The open connection, and the test step that last used it. A broken connection goes unnoticed until the next
    /// request, so it may have broken during this step or any later one.
    connection: Option<(Http, usize)>,
    step: Arc<AtomicUsize>,
    errors: BTreeMap<Failure, u64>,
}

/// A request that did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Failure {
    /// The status and body of the response, or the connection error.
    pub text: String,
    began: usize,
    ended: usize,
}

impl Failure {
    /// Returns the range of test steps during which the failure may have occurred.
    #[must_use]
    pub fn steps(&self) -> RangeInclusive<usize> {
        self.began..=self.ended
    }
}

impl Client {
    /// Creates a client without an ACL token.
    #[must_use]
    pub fn new(agent: &Agent) -> Self {
        Self::with_token(agent, "", &Arc::default())
    }

    /// Creates a client that sends `token` with its requests. `step` is a shared counter of the test's progress. When a
    /// request fails, the client records the counter's value with the error.
    #[must_use]
    pub fn with_token(agent: &Agent, token: &str, step: &Arc<AtomicUsize>) -> Self {
        let (token, step) = (token.to_owned(), Arc::clone(step));
        Self { address: agent.address(), token, connection: None, step, errors: BTreeMap::new() }
    }

    /// Sends one request. If there is no response with status 200, records the failure and returns `None`.
    pub fn ask(&mut self, method: &str, target: &str, body: &[u8]) -> Option<Answer> {
        let now = self.step.load(Ordering::SeqCst);
        let began = self.connection.as_ref().map_or(now, |(_, used)| *used);
        let text = match self.exchange(method, target, body) {
            Ok(answer) if answer.status == 200 => return Some(answer),
            Ok(answer) => format!("{} {}", answer.status, String::from_utf8_lossy(&answer.body)),
            Err(error) => error.kind().to_string(),
        };
        let failure = Failure { text, began, ended: self.step.load(Ordering::SeqCst) };
        *self.errors.entry(failure).or_default() += 1;
        None
    }

    fn exchange(&mut self, method: &str, target: &str, body: &[u8]) -> io::Result<Answer> {
        let mut http = match self.connection.take() {
            Some((http, _)) => http,
            None => Http::connect(self.address)?,
        };
        let mark = if target.contains('?') { '&' } else { '?' };
        let answer = match self.token.as_str() {
            "" => http.request(method, target, body)?,
            token => http.request(method, &format!("{target}{mark}token={token}"), body)?,
        };
        self.connection = Some((http, self.step.load(Ordering::SeqCst)));
        Ok(answer)
    }

    /// Returns the HTTP address of the client's agent.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the recorded failures and how often each one occurred.
    #[must_use]
    pub fn errors(&self) -> &BTreeMap<Failure, u64> {
        &self.errors
    }
}

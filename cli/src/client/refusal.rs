//! Records the last request that the agent rejected. Consul's error messages omit much of the cause, so the commands
//! use this record to add a hint.

use std::sync::{Mutex, PoisonError};

use futures_util::TryStreamExt as _;
use hyper::{Method, Request, Response, StatusCode};
use lictor_client::transport::Body;

/// The maximum number of bytes to keep from a response body.
const MAX_TEXT_BYTES: usize = 4 << 10;

static LAST: Mutex<Option<Refusal>> = Mutex::new(None);

/// A request that the agent answered with an error.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Refusal {
    /// The status code of the response.
    pub status: StatusCode,
    /// The beginning of the response body.
    pub text: String,
    /// Whether the request had an ACL token.
    pub has_token: bool,
    /// Whether the request was a read that any server could have answered with `-stale`.
    pub could_be_stale: bool,
}

impl Refusal {
    /// Returns the most recent rejected request of this process.
    #[must_use]
    pub fn last() -> Option<Self> {
        LAST.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Records whether an outgoing request has a token, and whether it could have used `-stale`. These facts help to
    /// explain the error if the agent rejects the request.
    pub(super) fn of<B>(request: &Request<B>) -> Self {
        let replicated =
            ["/v1/kv/", "/v1/catalog/", "/v1/health/", "/v1/snapshot", "/v1/operator/locks", "/v1/acl/check"];
        let (path, query) = (request.uri().path(), request.uri().query().unwrap_or_default());
        let is_replicated = replicated.iter().any(|it| path.starts_with(it)) || path.ends_with("/configuration");
        let is_stale = query.split(['&', '=']).any(|word| word == "stale");
        Self {
            has_token: request.headers().contains_key("x-consul-token"),
            could_be_stale: request.method() == Method::GET && is_replicated && !is_stale,
            ..Self::default()
        }
    }

    /// Remembers an error response as the most recent rejection. Ignores status 404 and statuses below 400. The
    /// returned response captures the start of the body while the caller reads it.
    pub(super) fn record(self, response: Response<Body>) -> Response<Body> {
        let status = response.status();
        if status.as_u16() < 400 || status == StatusCode::NOT_FOUND {
            return response;
        }
        let mut refusal = Self { status, ..self };
        let mut store = move |chunk: &[u8]| {
            let space = MAX_TEXT_BYTES.saturating_sub(refusal.text.len());
            refusal.text.push_str(&String::from_utf8_lossy(&chunk[..chunk.len().min(space)]));
            *LAST.lock().unwrap_or_else(PoisonError::into_inner) = Some(refusal.clone());
        };
        store(b"");
        response.map(|body| Body::from_stream(body.into_stream().inspect_ok(move |chunk| store(chunk))))
    }
}

//! Retries the requests of `lictor status` under a rate limit, for a bounded time.

use std::cell::Cell;
use std::thread;
use std::time::Duration;

use hyper::StatusCode;

use crate::client::{Client, Error};

const PAUSE: Duration = Duration::from_millis(250);

/// The maximum number of retries for one request, and for the whole command.
const RETRIES: (u32, u32) = (12, 40);

/// A client that retries rate-limited requests.
pub(super) struct PatientClient {
    client: Client,
    retries_left: Cell<u32>,
}

impl PatientClient {
    pub(super) const fn new(client: Client) -> Self {
        Self { client, retries_left: Cell::new(RETRIES.1) }
    }

    /// Runs a request like [`Client::call`]. Once one request has used up its retries, no other is retried.
    pub(super) fn call<'a, T, F>(&'a self, request: impl Fn(&'a lictor_client::Client) -> F) -> Result<T, Error>
    where
        F: IntoFuture<Output = lictor_client::Result<T>>,
    {
        for _ in 0..RETRIES.0.min(self.retries_left.get()) {
            match self.client.call(&request) {
                Err(error) if is_rate_limited(&error) => self.retries_left.update(|left| left - 1),
                result => return result,
            }
            thread::sleep(PAUSE);
        }
        self.retries_left.set(0);
        self.client.call(request)
    }

    /// Returns whether the agent reports that it must enroll again. This request needs no token.
    pub(super) fn must_enroll(&self) -> bool {
        let reason = lictor_core::identity::NotReady::MustEnroll.to_string();
        matches!(self.client.call(|api| api.agent().ready()), Err(Error::Status { text, .. }) if text.contains(&reason))
    }
}

/// Returns whether a request was refused because of a rate limit or an overload.
pub(super) const fn is_rate_limited(error: &Error) -> bool {
    matches!(error, Error::Status { status: StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE, .. })
}

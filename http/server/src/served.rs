//! The types that the host process uses to count requests and to supply metrics.

use std::time::{Duration, Instant};

use lictor_api::{Route, routes};
use lictor_core::api::Error;
use lictor_core::error::CommitFailure;
use warp::http::{Method, StatusCode};

use crate::response::{HttpResponse, Reason};

/// The metrics format that a client requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricsFormat {
    /// Consul's JSON format.
    Json,
    /// The text format of Prometheus.
    Prometheus,
}

/// The body of a metrics response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetricsBody {
    /// Metrics in the [`MetricsFormat::Json`] format.
    Json(serde_json::Value),
    /// Metrics in the [`MetricsFormat::Prometheus`] format.
    Prometheus(String),
    /// The requested format is disabled. The text explains how to enable it.
    Disabled(&'static str),
}

/// A summary of a handled request. The summary contains no client-supplied text, so metrics that are derived from it
/// have a bounded cardinality.
#[derive(Clone, Copy, Debug)]
pub struct Served {
    /// The index of the endpoint. It is always less than [`Served::endpoints`]. Requests with the same index have the
    /// same method and path.
    pub endpoint: usize,
    /// The method, or `other` for a method that the API does not use.
    pub method: &'static str,
    /// The route's path under `/v1/`, without a trailing key or object name. `None` if no route matches the request.
    pub path: Option<&'static str>,
    /// The status code of the response.
    pub status: u16,
    /// The reason why the request was rejected, as a value from [`Served::REFUSALS`]. `None` if none of those reasons
    /// applies.
    pub refusal: Option<&'static str>,
    /// The time that the request took, from receiving its headers until the response headers were ready.
    pub duration: Duration,
    /// The time at which the response headers were ready.
    pub end: Instant,
}

impl Served {
    /// The possible values of the `refusal` field.
    pub const REFUSALS: [&str; 7] =
        ["denied", "unknown_token", "too_large", "overloaded", "no_leader", "disk_full", "not_upgraded"];

    const METHODS: [&str; 5] = ["GET", "PUT", "POST", "DELETE", "other"];

    /// Returns the number of endpoints: one per method and route, plus one per method for unmatched requests.
    #[must_use]
    pub fn endpoints() -> usize {
        (1 + routes::all().count()) * Self::METHODS.len()
    }

    pub(crate) fn new(method: &Method, route: Option<&'static Route>, response: &HttpResponse, start: Instant) -> Self {
        let (status, end) = (response.status(), Instant::now());
        let method = match *method {
            Method::GET => 0,
            Method::PUT => 1,
            Method::POST => 2,
            Method::DELETE => 3,
            _ => 4,
        };
        let route = route.filter(|_| status != StatusCode::METHOD_NOT_ALLOWED);
        Self {
            endpoint: route.map_or(0, |route| 1 + routes::number_of(route)) * Self::METHODS.len() + method,
            method: Self::METHODS[method],
            path: route.map(|route| route.path),
            status: status.as_u16(),
            refusal: if status.is_success() { None } else { refusal(response) },
            duration: end - start,
            end,
        }
    }
}

/// Returns the reason why a request was rejected. Health endpoints also respond with status 429 or 503, but their
/// responses do not count as rejections.
fn refusal(response: &HttpResponse) -> Option<&'static str> {
    let reason = response.extensions().get::<Reason>().map(|reason| &reason.0);
    Some(match (reason, response.status().as_u16()) {
        (Some(Error::UnknownToken), _) => "unknown_token",
        (Some(Error::NoLeader | Error::NoServers), _) => "no_leader",
        (Some(Error::DiskFull | Error::CannotCommit { cause: CommitFailure::NoSpace(_), .. }), _) => "disk_full",
        (Some(error), _) if error.is_over_quota() => "disk_full",
        (Some(Error::NotYet { .. }), _) => "not_upgraded",
        (Some(Error::ShuttingDown), _) => return None,
        (_, 403) => "denied",
        (_, 413 | 414) => "too_large",
        (_, 429 | 503) if response.headers().contains_key(warp::http::header::RETRY_AFTER) => "overloaded",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use lictor_core::error::Busy;

    use super::*;
    use crate::{memory, response};

    #[test]
    fn each_method_and_route_has_a_distinct_endpoint_index() {
        let routes = routes::all().map(Some).chain([None]);
        let methods = [Method::GET, Method::PUT, Method::POST, Method::DELETE, Method::PATCH, Method::TRACE];
        let endpoint = |route, method| Served::new(method, route, &response::empty(), Instant::now()).endpoint;
        let all: BTreeSet<_> =
            routes.flat_map(|route| methods.iter().map(move |method| endpoint(route, method))).collect();
        assert_eq!(all, (0..Served::endpoints()).collect());
    }

    #[test]
    fn refusals_are_distinguished_from_other_failures() {
        let errors = [
            Error::PermissionDenied,
            Error::UnknownToken,
            Error::KeyTooLarge { limit: 1 },
            Error::Busy { what: Busy::OpenCalls, limit: 1 },
            Error::NoLeader,
            Error::DiskFull,
            Error::NotYet { behind: Vec::new() },
        ];
        assert_eq!(errors.map(|error| refusal(&response::failed(&error))), Served::REFUSALS.map(Some));
        assert_eq!(refusal(&memory::busy()), Some("overloaded"));
        assert_eq!(refusal(&response::failed(&Error::NoSuchQuery)), None);
        assert_eq!(refusal(&response::plain(StatusCode::TOO_MANY_REQUESTS, "warning")), None);
    }
}

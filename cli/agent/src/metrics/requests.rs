//! HTTP request counters. This code runs for every request, so it looks counters up by index and allocates only on
//! first use.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use lictor_http::Served;
use lictor_runtime::timer::{Timer, Times};

/// The counters of all requests since the agent started.
#[derive(Debug)]
pub(super) struct Requests {
    by_number: Box<[OnceLock<Arc<Endpoint>>]>,
    /// The same counters as in `by_number`, keyed by HTTP method and path prefix. The prefix ends where a key or object
    /// name would start, so `/v1/kv/a` counts as `v1_kv_`. Routes with the same method and prefix share their counters.
    by_labels: Mutex<BTreeMap<[String; 2], Arc<Endpoint>>>,
    refusals: [AtomicU64; Served::REFUSALS.len()],
}

/// The counters for one method and path.
#[derive(Debug, Default)]
struct Endpoint {
    timer: Timer,
    /// The number of responses with status 200. This common case is counted without a lock.
    ok: AtomicU64,
    other_statuses: Mutex<BTreeMap<u16, u64>>,
}

/// A snapshot of [`Requests`].
#[derive(Debug)]
pub(super) struct RequestCounts {
    /// Durations by method and path.
    pub(super) durations: Vec<([String; 2], Times)>,
    /// The number of responses by method, path and status.
    pub(super) responses: Vec<([String; 3], u64)>,
    /// The number of rejected requests for each reason in [`Served::REFUSALS`].
    pub(super) refusals: [u64; Served::REFUSALS.len()],
}

impl Requests {
    pub(super) fn new() -> Self {
        Self {
            by_number: (0..Served::endpoints()).map(|_| OnceLock::new()).collect(),
            by_labels: Mutex::default(),
            refusals: Default::default(),
        }
    }

    pub(super) fn count(&self, served: &Served) {
        let endpoint = self.by_number[served.endpoint].get_or_init(|| self.endpoint_of(served));
        endpoint.timer.record(served.duration, served.end);
        if served.status == 200 {
            endpoint.ok.fetch_add(1, Ordering::Relaxed);
            return;
        }
        *endpoint.other_statuses.lock().unwrap_or_else(PoisonError::into_inner).entry(served.status).or_default() += 1;
        if let Some(reason) = Served::REFUSALS.iter().position(|reason| Some(*reason) == served.refusal) {
            self.refusals[reason].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Finds or creates a route's counters. Called on the first request for the route. The path label uses Consul's
    /// format, such as `v1_kv_`.
    fn endpoint_of(&self, served: &Served) -> Arc<Endpoint> {
        let path = served.path.map_or_else(|| "other".to_owned(), |path| format!("v1_{}", path.replace('/', "_")));
        let mut all = self.by_labels.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(all.entry([served.method.to_owned(), path]).or_default())
    }

    pub(super) fn read(&self) -> RequestCounts {
        let endpoints = self.by_labels.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let mut responses = Vec::new();
        for ([method, path], endpoint) in &endpoints {
            let mut statuses = endpoint.other_statuses.lock().unwrap_or_else(PoisonError::into_inner).clone();
            statuses.insert(200, endpoint.ok.load(Ordering::Relaxed));
            let counted = statuses.into_iter().filter(|(_, count)| *count > 0);
            responses
                .extend(counted.map(|(status, count)| ([method.clone(), path.clone(), status.to_string()], count)));
        }
        RequestCounts {
            durations: endpoints.into_iter().map(|(labels, endpoint)| (labels, endpoint.timer.read())).collect(),
            responses,
            refusals: self.refusals.each_ref().map(|count| count.load(Ordering::Relaxed)),
        }
    }
}

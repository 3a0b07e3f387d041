//! Fetches the key sets and discovery documents of auth methods. The engine decides when to fetch, and how often.

use lictor_core::io::{Fetch, Input};
use tokio::time::timeout;

use crate::check_runner::HttpClient;
use crate::resolve::Resolver;
use crate::task_tracker::TaskTracker;

/// The executor of `Output::Fetch`.
pub(crate) struct Fetcher {
    tasks: TaskTracker,
    client: HttpClient,
}

impl Fetcher {
    pub(crate) fn new(tasks: TaskTracker) -> Self {
        Self { client: HttpClient::new(tasks.clone(), Resolver::new()), tasks }
    }

    /// Returns a client that shares this fetcher's root certificates and resolver.
    pub(crate) fn client(&self) -> HttpClient {
        self.client.clone()
    }

    /// Starts a fetch. The agent receives exactly one `Input::Fetched`, no later than the fetch's timeout.
    pub(crate) fn start(&self, fetch: Fetch) {
        let (tasks, client) = (self.tasks.clone(), self.client.clone());
        self.tasks.spawn(async move {
            let download = timeout(fetch.timeout, client.download(&fetch.url, &fetch.ca_pem, fetch.limit)).await;
            let result = download.unwrap_or_else(|_| Err(format!("download timed out after {:?}", fetch.timeout)));
            tasks.send(Input::Fetched { id: fetch.id, result });
        });
    }
}

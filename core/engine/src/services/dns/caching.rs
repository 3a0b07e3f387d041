//! Sends DNS lookups to the agent's cache (`dns_config.use_cache`).

use crate::api::cached::{self, Freshness};
use crate::api::{Call, Consistency};
use crate::time::Duration;

/// How long a lookup waits for the servers if the cache has an older answer. Many resolvers time out after one second.
const FALLBACK_AFTER: Duration = Duration::from_millis(500);

/// The settings for answering DNS queries from the agent's cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caching {
    max_age: Option<Duration>,
}

impl Caching {
    /// Creates the settings. A `max_age` of zero accepts results of any age.
    #[must_use]
    pub fn new(max_age: Duration) -> Self {
        Self { max_age: Some(max_age).filter(|age| !age.is_zero()) }
    }

    /// Converts the [call](super::Query::call) for a service, node or prepared query into a cached read. A call that needs
    /// the leader stays as it is.
    #[must_use]
    pub fn apply(self, call: Call) -> Call {
        let is_stale = call.request.read_options().is_none_or(|read| read.consistency == Consistency::Stale);
        let freshness = Freshness { max_age: self.max_age, ..Freshness::default() };
        let cached =
            cached::Request { freshness, fallback_after: Some(FALLBACK_AFTER), ..cached::Request::new(call.request) };
        let request = if is_stale && cached.refresh().is_some() { cached.into() } else { cached.request };
        Call { request, ..call }
    }
}

//! Settings that limit the rate of requests.

use serde::{Deserialize, Serialize};

use crate::time::Duration;

/// The rate and the size of a token bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rate {
    /// The time in which the bucket gains one token.
    pub interval: Duration,
    /// The number of tokens in a full bucket. With 0, every request exceeds the rate.
    pub burst: u32,
}

impl Rate {
    /// Returns a rate of `per_second` requests per second on average, of which `burst` may arrive at once.
    #[must_use]
    pub fn new(per_second: f64, burst: u32) -> Self {
        Self { interval: Duration::try_from_secs_f64(per_second.recip()).unwrap_or(Duration::MAX), burst }
    }
}

/// The rate limits of an agent. The default is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RateLimits {
    /// The limit on requests from a client agent to the servers (`limits.rpc_rate`). Servers ignore it.
    pub client: Option<Rate>,
    /// The limit on reads that a server receives (`limits.request_limits.read_rate`). Client agents ignore it.
    pub reads: Option<Rate>,
    /// The limit on writes that a server receives (`limits.request_limits.write_rate`). Client agents ignore it.
    pub writes: Option<Rate>,
    /// Whether a server only counts the requests that exceed its limits, instead of rejecting them.
    pub is_permissive: bool,
}

impl RateLimits {
    /// Returns whether any limit is set.
    #[must_use]
    pub const fn is_on(&self) -> bool {
        self.client.is_some() || self.reads.is_some() || self.writes.is_some()
    }
}

//! The settings for request rate limits.

use serde::{Deserialize, Serialize};

use crate::time::Duration;

/// The refill rate and capacity of a token bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rate {
    /// The time in which the token bucket gains one token.
    pub interval: Duration,
    /// The capacity of the bucket. With a capacity of 0, every request exceeds the limit.
    pub burst: u32,
}

impl Rate {
    /// Creates a limit of `per_second` requests per second on average, with bursts of up to `burst` requests.
    #[must_use]
    pub fn new(per_second: f64, burst: u32) -> Self {
        Self { interval: Duration::try_from_secs_f64(per_second.recip()).unwrap_or(Duration::MAX), burst }
    }
}

/// The rate limits of an agent. The default is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RateLimits {
    /// The rate limit on requests from a client agent to the servers (`limits.rpc_rate`). Servers ignore this setting.
    pub client: Option<Rate>,
    /// The rate limit on reads that a server receives (`limits.request_limits.read_rate`). Client agents ignore this
    /// setting.
    pub reads: Option<Rate>,
    /// The rate limit on writes that a server receives (`limits.request_limits.write_rate`). Client agents ignore this
    /// setting.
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

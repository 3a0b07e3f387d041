//! The results of a measurement.

use std::ops::AddAssign;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// What the clients of one run have experienced. A figure is `None` if the run had nothing to measure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Figures {
    /// The longest time in which clients tried to write, and no write succeeded.
    pub write_outage: Option<Period>,
    /// The latency of the successful writes.
    pub write_latency: Option<Latency>,
    /// The latency of the writes before the first absence of an agent.
    pub write_latency_all_present: Option<Latency>,
    /// The latency of those writes during which an agent was away.
    pub write_latency_some_away: Option<Latency>,
    /// The longest time from the loss of a lock or its holder until the next acquisition.
    pub lock_takeover: Option<Period>,
    /// The locks that ended against their holder's will.
    pub lost_locks: u64,
    /// The locks that the [`Application`](crate::Application) has lost although its own agent was not away.
    pub lost_locks_of_survivors: u64,
    /// The longest time for which discovery still returned the instance of an agent that was away.
    pub discovery_removal: Option<Period>,
}

/// A measured time. Periods are ordered by their length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Period {
    /// The duration.
    #[serde(rename = "seconds", with = "crate::seconds")]
    pub length: Duration,
    /// The time at which the period began.
    #[serde(rename = "from_seconds", with = "crate::seconds")]
    pub start: Duration,
    /// Whether the awaited event has happened. Otherwise the run ended or the agent returned first, and the length is a
    /// lower bound.
    #[serde(rename = "complete")]
    pub is_complete: bool,
}

impl Period {
    pub(crate) const fn new(start: Duration, end: Duration, is_complete: bool) -> Self {
        Self { length: end.saturating_sub(start), start, is_complete }
    }

    /// Returns the time at which the period ended.
    #[must_use]
    pub fn end(&self) -> Duration {
        self.start + self.length
    }
}

/// The distribution of the times from sending a write until its successful response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Latency {
    /// The median.
    #[serde(rename = "median_seconds", with = "crate::seconds")]
    pub median: Duration,
    /// The 99th percentile.
    #[serde(rename = "p99_seconds", with = "crate::seconds")]
    pub p99: Duration,
    /// The maximum.
    #[serde(rename = "worst_seconds", with = "crate::seconds")]
    pub worst: Duration,
    /// The number of writes.
    pub writes: usize,
}

impl Latency {
    pub(crate) fn new(mut samples: Vec<Duration>) -> Option<Self> {
        samples.sort_unstable();
        Some(Self {
            median: percentile(&samples, 50)?,
            p99: percentile(&samples, 99)?,
            worst: *samples.last()?,
            writes: samples.len(),
        })
    }
}

/// Returns the smallest of the sorted values that at least `percent` of them do not exceed, or `None` without values.
#[must_use]
pub fn percentile<T: Copy>(sorted: &[T], percent: usize) -> Option<T> {
    sorted.get((sorted.len() * percent).div_ceil(100).saturating_sub(1)).copied()
}

/// Combines datacenters or runs: adds the counts, and keeps the worse of each other figure.
impl AddAssign<&Self> for Figures {
    fn add_assign(&mut self, other: &Self) {
        self.write_outage = self.write_outage.max(other.write_outage);
        self.write_latency = self.write_latency.max(other.write_latency);
        self.write_latency_all_present = self.write_latency_all_present.max(other.write_latency_all_present);
        self.write_latency_some_away = self.write_latency_some_away.max(other.write_latency_some_away);
        self.lock_takeover = self.lock_takeover.max(other.lock_takeover);
        self.lost_locks += other.lost_locks;
        self.lost_locks_of_survivors += other.lost_locks_of_survivors;
        self.discovery_removal = self.discovery_removal.max(other.discovery_removal);
    }
}

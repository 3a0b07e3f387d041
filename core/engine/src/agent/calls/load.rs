//! The table of the callers that have recently caused load on a server. It never influences the agent's decisions.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use uuid::Uuid;

use crate::api::load::Cost;
use crate::id::PeerId;
use crate::time::{Duration, Instant};

/// The length of a period. A report covers the current period and the previous one.
const PERIOD: Duration = Duration::from_secs(30);

/// The maximum number of sources in a period.
const MAX_SOURCES: usize = 4096;

/// The sender, the token and the endpoint of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Source {
    pub(crate) agent: PeerId,
    pub(crate) accessor: Option<Uuid>,
    pub(crate) endpoint: &'static str,
}

/// The cost of each source, and the total of the sources that were dropped.
#[derive(Debug, Default)]
pub(crate) struct Costs {
    pub(crate) sources: BTreeMap<Source, Cost>,
    pub(crate) others: Cost,
}

impl Costs {
    /// Drops all but the `count` heaviest sources.
    pub(crate) fn truncate(&mut self, count: usize) {
        let mut ranked: Vec<_> = std::mem::take(&mut self.sources).into_iter().collect();
        ranked.sort_by_key(|(_, cost)| Reverse(cost.weight()));
        ranked.drain(count.min(ranked.len())..).for_each(|(_, cost)| self.others += cost);
        self.sources.extend(ranked);
    }
}

/// The costs of the last two periods, and two totals since the start.
#[derive(Debug, Default)]
pub(crate) struct LoadTable {
    previous: Option<Costs>,
    current: Costs,
    /// The start of the current period.
    began: Option<Instant>,
    /// The number of calls that other agents have sent.
    pub(crate) requests: u64,
    /// The number of reads of the store.
    pub(crate) queries: u64,
}

impl LoadTable {
    fn rotate(&mut self, now: Instant) {
        let began = *self.began.get_or_insert(now);
        if now >= began + PERIOD {
            let is_adjacent = now < began + PERIOD * 2;
            let ended = std::mem::take(&mut self.current);
            self.previous = Some(if is_adjacent { ended } else { Costs::default() });
            self.began = Some(if is_adjacent { began + PERIOD } else { now });
        }
    }

    /// Adds to the cost of a source. A full table drops its lighter half, so that a new heavy source still gets a row.
    pub(crate) fn add(&mut self, now: Instant, source: Source, cost: Cost) {
        self.rotate(now);
        if self.current.sources.len() >= MAX_SOURCES {
            self.current.truncate(MAX_SOURCES / 2);
        }
        *self.current.sources.entry(source).or_default() += cost;
    }

    /// Returns the recent costs with the time that they cover. Without `by_token`, the tokens of an agent are merged.
    pub(crate) fn recent(&mut self, now: Instant, by_token: bool) -> (Costs, Duration) {
        self.rotate(now);
        let mut total = Costs::default();
        for period in self.previous.iter().chain([&self.current]) {
            total.others += period.others;
            for (source, cost) in &period.sources {
                let source = Source { accessor: source.accessor.filter(|_| by_token), ..*source };
                *total.sources.entry(source).or_default() += *cost;
            }
        }
        (total, now.since(self.began.unwrap_or(now)) + PERIOD * u32::from(self.previous.is_some()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Cost = Cost { requests: 1, rows: 0, bytes: 0 };

    fn source(token: u128) -> Source {
        Source { agent: PeerId::numbered(1), accessor: Some(Uuid::from_u128(token)), endpoint: "kv (read)" }
    }

    #[test]
    fn late_heavy_source_is_found_among_many_light_ones() {
        let mut table = LoadTable::default();
        for token in 1..=20_000 {
            table.add(Instant::ZERO, source(if token > 10_000 && token % 10 == 0 { 0 } else { token }), ONE);
        }
        let (mut costs, _) = table.recent(Instant::ZERO, true);
        assert!(costs.sources.len() <= MAX_SOURCES);
        costs.truncate(1);
        assert_eq!((costs.sources[&source(0)].requests, costs.others.requests), (1_000, 19_000));
    }

    #[test]
    fn costs_are_forgotten_after_two_periods() {
        let mut table = LoadTable::default();
        table.add(Instant::ZERO, source(1), ONE);
        for (seconds, sources, period) in [(10, 1, 10), (59, 1, 59), (61, 0, 31), (1_000, 0, 30)] {
            let (costs, covered) = table.recent(Instant::from_millis(seconds * 1_000), true);
            assert_eq!((costs.sources.len(), covered.as_secs()), (sources, period));
        }
    }
}

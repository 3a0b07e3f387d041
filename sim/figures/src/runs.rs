//! Summarizes the figures of one plan over many seeds.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Serialize, Serializer};

use crate::figures::{Figures, Period};
use crate::text::{LATENCY, Line, NO_WRITES, OUTAGE, REMOVAL, TAKEOVER, span};

/// The figures of each seed. They are serialized as a list, in which each element also has the field `seed`.
#[derive(Clone, Debug, Default)]
pub struct Runs(BTreeMap<u64, Figures>);

/// The distribution of one figure over the seeds that have measured it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Spread {
    /// The median length.
    pub median: Duration,
    /// The longest period.
    pub worst: Period,
    /// The lowest seed with that length.
    pub worst_seed: u64,
}

impl Runs {
    /// Adds the figures of a run.
    pub fn add(&mut self, seed: u64, figures: Figures) {
        self.0.insert(seed, figures);
    }

    /// Returns the distribution of the write outage, or `None` if no run had a writer.
    #[must_use]
    pub fn outages(&self) -> Option<Spread> {
        self.spread(|figures| figures.write_outage)
    }

    fn spread(&self, figure: impl Fn(&Figures) -> Option<Period>) -> Option<Spread> {
        let periods = self.0.iter().filter_map(|(seed, figures)| Some((figure(figures)?, *seed)));
        let (worst, worst_seed) = periods.clone().max_by_key(|(period, seed)| (period.length, Reverse(*seed)))?;
        Some(Spread { median: median(periods.map(|(period, _)| period.length))?, worst, worst_seed })
    }

    /// Describes the times that the runs have measured.
    #[must_use]
    pub fn lines(&self) -> Vec<Line> {
        let line = |(label, meaning), spread: Option<Spread>| {
            let Spread { median, worst, worst_seed } = spread?;
            Some((label, format!("{meaning}: median {}, worst {} (seed {worst_seed})", span(median), worst.describe())))
        };
        let lines = [
            line(OUTAGE, self.outages()).or_else(|| Some((OUTAGE.0, NO_WRITES.to_owned()))),
            self.latency_line(),
            line(TAKEOVER, self.spread(|figures| figures.lock_takeover)),
            line(REMOVAL, self.spread(|figures| figures.discovery_removal)),
        ];
        lines.into_iter().flatten().collect()
    }

    fn latency_line(&self) -> Option<Line> {
        let latencies = self.0.values().filter_map(|figures| figures.write_latency);
        let typical = span(median(latencies.clone().map(|latency| latency.median))?);
        let p99 = span(median(latencies.map(|latency| latency.p99))?);
        Some((LATENCY, format!("successful writes in the median run: median {typical}, 99th percentile {p99}")))
    }
}

fn median(values: impl Iterator<Item = Duration>) -> Option<Duration> {
    let mut values: Vec<Duration> = values.collect();
    values.sort_unstable();
    let upper = *values.get(values.len() / 2)?;
    Some((values[(values.len() - 1) / 2] + upper) / 2)
}

impl Serialize for Runs {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Run<'a> {
            seed: u64,
            #[serde(flatten)]
            figures: &'a Figures,
        }

        serializer.collect_seq(self.0.iter().map(|(seed, figures)| Run { seed: *seed, figures }))
    }
}

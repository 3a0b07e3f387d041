//! The figures of each loss over all seeds, and their statistics.

use std::collections::BTreeMap;
use std::time::Duration;

use lictor_figures::{Figures, Latency, Period, percentile};
use lictor_sim::stats::span;

use super::question::{Loss, Question};
use super::setup::{Cause, LOSS_AT, Setup, Victim};
use crate::report::Report;

/// The percentiles that an answer can show, from the highest.
const PERCENTILES: [usize; 4] = [99, 95, 90, 75];

/// The number of runs that must lie above a percentile, so that it is more than the worst run again.
const RUNS_ABOVE: usize = 2;

/// A wait that begins at least this long before the end of a loss, and outlasts it, has ended only because of that end.
const LONG_WAIT: Duration = Duration::from_secs(5);

/// A figure that is a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Figure {
    Outage,
    LatencyBefore,
    LatencyDuring,
    Takeover,
    Removal,
}

/// A figure of one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reading {
    Took(Duration),
    /// The wait lasted as long as the loss, so its length says nothing about the cluster.
    NoEnd,
}

/// The statistics of one figure of one loss.
#[derive(Clone, Debug)]
pub(super) struct Summary {
    pub(super) sorted: Vec<Reading>,
    pub(super) median: Reading,
    /// The value at [`Answer::percent`], if enough runs have the figure.
    pub(super) high: Option<Reading>,
    pub(super) worst: Reading,
}

/// A run that shows nothing about the loss.
#[derive(Debug)]
pub(super) struct Flaw {
    pub(super) seed: u64,
    pub(super) why: String,
    pub(super) report: Report,
}

/// The runs of one loss.
#[derive(Debug)]
pub(super) struct Row<'a> {
    pub(super) loss: &'a Loss,
    pub(super) setup: &'a Setup,
    pub(super) runs: BTreeMap<u64, Figures>,
    /// The flawed run with the lowest seed. The row then has no figures.
    pub(super) flaw: Option<Flaw>,
}

/// What a loss means for the rest of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Unknown,
    Survives,
    /// In this many runs, no write succeeded until the loss ended.
    Stops(usize),
    /// The part that is cut off holds the quorum, so it continues instead of the rest.
    LosesToPartition,
}

#[derive(Debug)]
pub(super) struct Answer<'a> {
    pub(super) question: &'a Question,
    /// One row per loss of the question.
    pub(super) rows: Vec<Row<'a>>,
}

impl Figure {
    pub(super) const ALL: [Self; 5] =
        [Self::Outage, Self::LatencyBefore, Self::LatencyDuring, Self::Takeover, Self::Removal];

    pub(super) const fn title(self) -> &'static str {
        match self {
            Self::Outage => "write outage",
            Self::LatencyBefore => "write latency before",
            Self::LatencyDuring => "write latency during",
            Self::Takeover => "lock takeover",
            Self::Removal => "removal from discovery",
        }
    }

    /// Returns the figure of a run whose loss lasts for `length`, or `None` if the run had nothing to measure.
    pub(super) fn read(self, figures: &Figures, length: Duration) -> Option<Reading> {
        let wait = |period: Period| {
            // A short wait can also happen to span the end of the loss, or of the run.
            let is_long = period.start <= LOSS_AT + length / 2 || period.start + LONG_WAIT <= LOSS_AT + length;
            let outlasts_loss = !period.is_complete || period.end() >= LOSS_AT + length;
            if is_long && outlasts_loss { Reading::NoEnd } else { Reading::Took(period.length) }
        };
        let typical = |latency: Latency| Reading::Took(latency.median);
        match self {
            Self::Outage => figures.write_outage.map(wait),
            Self::LatencyBefore => figures.write_latency_all_present.map(typical),
            // The writes that succeed at the edges of a fatal loss are not typical of it.
            Self::LatencyDuring if figures.write_outage.map(wait) == Some(Reading::NoEnd) => None,
            Self::LatencyDuring => figures.write_latency_some_away.map(typical),
            Self::Takeover => figures.lock_takeover.map(wait),
            Self::Removal => figures.discovery_removal.map(wait),
        }
    }
}

impl Reading {
    pub(super) const fn time(self) -> Option<Duration> {
        match self {
            Self::Took(time) => Some(time),
            Self::NoEnd => None,
        }
    }

    pub(super) fn text(self) -> String {
        self.time().map_or_else(|| "no end".to_owned(), span)
    }
}

/// Returns the mean of the two middle readings, as a swarm does.
fn median(sorted: &[Reading]) -> Option<Reading> {
    let upper = *sorted.get(sorted.len() / 2)?;
    let times = sorted[(sorted.len() - 1) / 2].time().zip(upper.time());
    Some(times.map_or(upper, |(lower, upper)| Reading::Took((lower + upper) / 2)))
}

/// Returns the highest percentile that this many runs support.
fn supported_percent(runs: usize) -> Option<usize> {
    PERCENTILES.into_iter().find(|percent| runs * (100 - percent) >= RUNS_ABOVE * 100)
}

impl Row<'_> {
    pub(super) fn add(&mut self, seed: u64, report: Report) {
        let totals = &report.totals;
        let why = if let Some(failure) = &report.failure {
            let is_distant = failure.rule == "start/cluster-forms" && self.setup.zones() > 1;
            let hint = if is_distant { ". Distant zones need a higher performance.raft_multiplier" } else { "" };
            format!("breaks the rule {}: {}{hint}", failure.rule, failure.message)
        } else if totals.faults == 0 || totals.skipped_faults > 0 {
            "has skipped the fault, so nothing was lost".to_owned()
        } else if totals.figures.write_outage.is_none() {
            "has no machine left that tries to write".to_owned()
        } else {
            self.runs.insert(seed, totals.figures);
            return;
        };
        if self.flaw.as_ref().is_none_or(|flaw| seed < flaw.seed) {
            self.flaw = Some(Flaw { seed, why, report });
        }
    }

    pub(super) fn has_figures(&self) -> bool {
        self.flaw.is_none() && !self.runs.is_empty()
    }

    /// Returns the figure of each seed that has it.
    pub(super) fn readings(&self, figure: Figure) -> impl Iterator<Item = (u64, Reading)> {
        let runs = self.runs.iter().filter(|_| self.flaw.is_none());
        runs.filter_map(move |(seed, figures)| Some((*seed, figure.read(figures, self.setup.length)?)))
    }

    /// Returns the number of locks that the remaining machines have lost in all runs.
    pub(super) fn lost_locks(&self) -> u64 {
        self.runs.values().map(|figures| figures.lost_locks_of_survivors).sum()
    }

    /// Returns the number of servers that the loss takes, unless it depends on the leader's zone.
    pub(super) fn lost_servers(&self) -> Option<usize> {
        match self.setup.lose {
            Victim::Leader | Victim::Follower => Some(1),
            Victim::Client => Some(0),
            Victim::Zone => self.loss.zone.as_ref().map(|zone| zone.servers),
        }
    }

    pub(super) fn fate(&self) -> Fate {
        let stops = self.readings(Figure::Outage).filter(|(_, reading)| *reading == Reading::NoEnd).count();
        let takes_quorum = self.lost_servers().is_some_and(|servers| 2 * servers > self.setup.servers);
        if !self.has_figures() {
            Fate::Unknown
        } else if stops > 0 {
            Fate::Stops(stops)
        } else if takes_quorum && self.setup.by == Cause::Partition {
            Fate::LosesToPartition
        } else {
            Fate::Survives
        }
    }

    /// Returns whether the rest of the cluster can write again within `bound` in every run.
    pub(super) fn recovers_within(&self, bound: Duration) -> bool {
        self.fate() == Fate::Survives && self.readings(Figure::Outage).all(|(_, outage)| outage <= Reading::Took(bound))
    }
}

impl<'a> Answer<'a> {
    pub(super) fn new(question: &'a Question) -> Self {
        let row = |loss| Row { loss, setup: question.setup(loss), runs: BTreeMap::new(), flaw: None };
        Self { question, rows: question.losses.iter().map(row).collect() }
    }

    /// Returns the number of seeds that every row with figures has finished.
    pub(super) fn seeds(&self) -> usize {
        self.rows.iter().filter(|row| row.has_figures()).map(|row| row.runs.len()).min().unwrap_or(0)
    }

    /// Returns the high percentile of the summaries, unless there are too few seeds for any.
    pub(super) fn percent(&self) -> Option<usize> {
        supported_percent(self.seeds())
    }

    pub(super) fn summary(&self, row: &Row<'_>, figure: Figure) -> Option<Summary> {
        let mut sorted: Vec<Reading> = row.readings(figure).map(|(_, reading)| reading).collect();
        sorted.sort_unstable();
        let percent = self.percent().filter(|percent| supported_percent(sorted.len()) >= Some(*percent));
        Some(Summary {
            median: median(&sorted)?,
            high: percent.and_then(|percent| percentile(&sorted, percent)),
            worst: *sorted.last()?,
            sorted,
        })
    }

    /// Returns the first flawed run, or else the first run with the longest outage.
    pub(super) fn worst_run(&self) -> Option<(&Row<'a>, u64)> {
        let flawed = self.rows.iter().find_map(|row| Some((row, row.flaw.as_ref()?.seed)));
        let runs = self.rows.iter().flat_map(|row| {
            // The figures of a part that keeps the quorum hide that the other machines cannot write.
            let is_fatal = row.fate() == Fate::LosesToPartition;
            let rank = move |(seed, outage)| (row, (seed, if is_fatal { Reading::NoEnd } else { outage }));
            row.readings(Figure::Outage).map(rank)
        });
        let longest = runs.min_by_key(|(_, (_, outage))| std::cmp::Reverse(*outage));
        flawed.or(longest.map(|(row, (seed, _))| (row, seed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentile_needs_two_runs_above_it() {
        let percents = [0, 7, 8, 19, 20, 39, 40, 199, 200].map(supported_percent);
        assert_eq!(percents, [None, None, Some(75), Some(75), Some(90), Some(90), Some(95), Some(95), Some(99)]);
    }

    #[test]
    fn only_a_wait_that_lasts_as_long_as_the_loss_has_no_end() {
        let outage = |start_ms, length_ms, is_complete| {
            let start = LOSS_AT + Duration::from_millis(start_ms);
            let period = Period { start, length: Duration::from_millis(length_ms), is_complete };
            let figures = Figures { write_outage: Some(period), ..Figures::default() };
            Figure::Outage.read(&figures, Duration::from_secs(10)).unwrap().text()
        };
        assert_eq!(outage(20, 1_500, true), "1.5 s");
        assert_eq!(outage(20, 11_000, true), "no end");
        assert_eq!(outage(20, 9_000, false), "no end");
        assert_eq!(outage(9_950, 100, true), "100 ms");
        assert_eq!(outage(14_000, 100, false), "100 ms");

        let late =
            Period { start: LOSS_AT + Duration::from_secs(30), length: Duration::from_secs(16), is_complete: true };
        let figures = Figures { write_outage: Some(late), ..Figures::default() };
        assert_eq!(Figure::Outage.read(&figures, Duration::from_secs(45)), Some(Reading::NoEnd));
    }
}

//! The result of a run, and its description for people and for scripts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::AddAssign;
use std::time::Duration;

use indicatif::HumanCount;
use lictor_figures::{Figures, Period};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The result of a run. Its times count from the moment at which the cluster became ready.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) failure: Option<Failure>,
    /// The reason why the input cannot be simulated. The run then has no verdict.
    pub(crate) refusal: Option<String>,
    pub(crate) trace: String,
    pub(crate) totals: Totals,
    pub(crate) events: Vec<Event>,
}

impl Report {
    /// Returns the report of a run that could not report by itself.
    pub(crate) fn incomplete(message: String) -> Self {
        Self { failure: Some(Failure { seconds: 0.0, rule: "run/completes".to_owned(), message }), ..Self::default() }
    }
}

/// A broken rule.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) seconds: f64,
    pub(crate) rule: String,
    pub(crate) message: String,
}

/// A line of the event log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Event {
    pub(crate) seconds: f64,
    /// The name of the agent that the event concerns, or an empty string.
    pub(crate) host: String,
    pub(crate) text: String,
}

/// What one or more runs have done.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Totals {
    pub(crate) simulated: Duration,
    pub(crate) faults: u64,
    pub(crate) skipped_faults: u64,
    /// The numbers in the plan of the faults that have struck.
    pub(crate) struck_faults: BTreeSet<usize>,
    pub(crate) requests: u64,
    pub(crate) failed_requests: u64,
    pub(crate) figures: Figures,
    /// How often each fault fired, each rule was checked, and each notable thing happened.
    pub(crate) counters: BTreeMap<String, u64>,
}

impl AddAssign<&Self> for Totals {
    fn add_assign(&mut self, other: &Self) {
        self.simulated += other.simulated;
        self.faults += other.faults;
        self.skipped_faults += other.skipped_faults;
        self.struck_faults.extend(&other.struck_faults);
        self.requests += other.requests;
        self.failed_requests += other.failed_requests;
        self.figures += &other.figures;
        for (name, count) in &other.counters {
            *self.counters.entry(name.clone()).or_default() += count;
        }
    }
}

/// Formats a number with its noun, such as `1,200 faults`.
pub(crate) fn count(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", HumanCount(number), if number == 1 { "" } else { "s" })
}

impl Totals {
    /// Describes how much was simulated.
    pub(crate) fn amounts(&self) -> String {
        let time = humantime::format_duration(Duration::from_secs(self.simulated.as_secs()));
        format!("{time} of simulated time, {}, {}", count(self.faults, "fault"), count(self.requests, "request"))
    }

    /// Describes the failed requests and the lost locks.
    pub(crate) fn losses(&self) -> String {
        let failed = HumanCount(self.failed_requests);
        let all = count(self.requests, "request");
        format!("{failed} of {all} failed, {} lost", count(self.figures.lost_locks, "lock"))
    }

    /// Lists the counters, one per line.
    pub(crate) fn counter_lines(&self) -> String {
        let lines = self.counters.iter().map(|(name, count)| format!("{:>11} {name}", HumanCount(*count).to_string()));
        lines.collect::<Vec<_>>().join("\n")
    }

    /// Returns the fields that a run and a swarm share. They are those of `lictor-sim`.
    pub(crate) fn to_json(&self) -> Value {
        let outage = self.figures.write_outage.map(|Period { start, length, .. }| {
            json!({ "seconds": length.as_secs_f64(), "from_seconds": start.as_secs_f64(), "datacenter": "dc1" })
        });
        json!({
            "simulated_seconds": self.simulated.as_secs_f64(),
            "faults": self.faults,
            "skipped_faults": self.skipped_faults,
            "longest_outage": outage,
            "requests": self.requests,
            "failed_requests": self.failed_requests,
            "lost_locks": self.figures.lost_locks,
        })
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FAILED at {:.3} s: {}\n    rule: {}", self.seconds, self.message, self.rule)
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:9.3}  {:<3} {}", self.seconds, self.host, self.text)
    }
}

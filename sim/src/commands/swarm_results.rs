//! Collects the results of a swarm while it runs, so that they can be printed at its end or after Ctrl-C.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use indicatif::ProgressBar;
use lictor_figures::Runs;
use lictor_sim::Report;
use lictor_sim::stats::Stats;
use serde_json::{Value, json};

use crate::seed_options::UNTESTABLE;
use crate::{interrupt, json_output, summary};

/// The exit status of a swarm that is interrupted before any failure.
const INTERRUPTED: u8 = 130;

/// The finished runs of one scenario or plan file.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    name: String,
    /// The command-line options that select the scenario or file.
    options: String,
    /// The multiplier of a plan file, or `None` for a scenario, whose seeds draw their own.
    raft_multiplier: Option<u32>,
    stats: Stats,
    figures: Runs,
    /// The failures in their JSON form, by seed.
    failures: BTreeMap<u64, Value>,
    /// The progress bar, until the totals have been printed.
    pub(crate) bar: Option<ProgressBar>,
}

impl Batch {
    pub(crate) fn new(name: String, options: String, raft_multiplier: Option<u32>, bar: ProgressBar) -> Self {
        Self { name, options, raft_multiplier, bar: Some(bar), ..Self::default() }
    }

    pub(crate) fn add(&mut self, report: &Report, failure: Option<Value>) {
        self.stats += &report.stats;
        self.figures.add(report.seed, report.stats.impact().figures);
        self.failures.extend(failure.map(|failure| (report.seed, failure)));
    }

    /// Prints the impact of a plan file's faults. The seeds of a scenario differ too much for a comparison.
    pub(crate) fn print_impact(&self) {
        let Some(multiplier) = self.raft_multiplier.filter(|_| self.stats.runs > 0) else { return };
        complain!("timing:  raft multiplier {multiplier}");
        complain!("clients: {}", summary::losses(&self.stats, 9));
        for (label, text) in self.figures.lines() {
            complain!("{label}:{:1$}{text}", "", 8 - label.len());
        }
        if let Some(outages) = self.figures.outages() {
            complain!("worst:   lictor-sim explain {} --seed {}", self.options, outages.worst_seed);
        }
    }

    fn to_json(&self) -> Value {
        let mut fields = json_output::totals(&self.stats);
        fields["name"] = json!(self.name);
        fields["seeds"] = json!(self.stats.runs);
        fields["raft_multiplier"] = json!(self.raft_multiplier);
        let outages = self.figures.outages();
        fields["median_outage_seconds"] = json!(outages.map(|outages| json_output::seconds(outages.median)));
        fields["worst_seed"] = json!(outages.map(|outages| outages.worst_seed));
        fields["figures"] = json!(self.raft_multiplier.is_some().then_some(&self.figures));
        fields["failures"] = self.failures.values().cloned().collect();
        fields
    }
}

/// The results of the whole command.
#[derive(Debug, Default)]
pub(crate) struct Results {
    pub(crate) batches: Vec<Batch>,
    /// The reasons why the finished batches have failed.
    pub(crate) problems: Vec<String>,
    /// The reason why a plan file was not tested, although no seed has failed.
    pub(crate) untested: Option<String>,
    is_finished: bool,
}

impl Results {
    pub(crate) fn current(&mut self) -> &mut Batch {
        self.batches.last_mut().expect("a batch should have started")
    }

    /// Prints the JSON result, if it is selected. Returns the exit status.
    pub(crate) fn finish(&mut self, is_interrupted: bool) -> u8 {
        self.is_finished = true;
        let is_clean = self.problems.is_empty() && self.batches.iter().all(|batch| batch.failures.is_empty());
        let (verdict, status) = match (is_clean, is_interrupted) {
            (false, _) => ("failed", 1),
            (true, true) => ("interrupted", INTERRUPTED),
            (true, false) if self.untested.is_some() => ("untestable", UNTESTABLE),
            (true, false) => ("passed", 0),
        };
        let problems: Vec<&String> = self.problems.iter().chain(&self.untested).collect();
        let swarms: Vec<Value> = self.batches.iter().map(Batch::to_json).collect();
        json_output::print(json!({ "verdict": verdict, "problems": problems, "swarms": swarms }));
        status
    }

    /// Prints the totals of the finished runs, and exits without waiting for the others.
    fn interrupt(&mut self) {
        if self.is_finished {
            return;
        }
        let running = self.batches.last().filter(|batch| batch.bar.is_some());
        running.iter().flat_map(|batch| &batch.bar).for_each(ProgressBar::finish_and_clear);
        tell!("interrupted");
        if let Some(batch) = running {
            complain!(
                "{}: {}, {}",
                batch.name,
                summary::count(batch.stats.runs, "seed"),
                summary::totals(&batch.stats)
            );
            batch.print_impact();
            for seed in batch.failures.keys() {
                complain!("failed:  lictor-sim run {} --seed {seed}", batch.options);
            }
        }
        std::process::exit(self.finish(true).into());
    }
}

/// The results, as the workers and the signal handler share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedResults(Arc<Mutex<Results>>);

impl SharedResults {
    /// Creates empty results, which SIGINT or SIGTERM prints before it ends the process.
    pub(crate) fn printed_on_signal() -> Result<Self, String> {
        let results = Self::default();
        let shared = results.clone();
        interrupt::on_signal(move || shared.lock().interrupt())
            .map_err(|why| format!("cannot handle signals: {why}"))?;
        Ok(results)
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Results> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

//! The `mutants` command, which plants bugs in a copy of the workspace and checks that each bug is detected.
//!
//! | file | subject |
//! |---|---|
//! | `patch.rs` | the bugs, which are patches in `sim/mutants` |
//! | `tree.rs` | the workspace copy in which the bugs are planted |
//! | `merge.rs` | merging many bugs into one source tree, with a runtime switch for each |
//! | `build.rs` | building the workspace copy |
//! | `trial.rs` | the search for a bug |
//! | `sample.rs`, `probe.rs` | the `sample` command, which plants automatically generated mutants in the same way |
//!
//! Each result is cached in `target/mutants/results.json`, together with a hash of the patch and the relevant sources.
//! An interrupted run can therefore resume. After any source change, all bugs are tried again.

mod build;
mod merge;
mod patch;
pub(super) mod probe;
pub(super) mod sample;
mod tree;
mod trial;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use build::Builds;
use merge::Files;
use patch::{Finder, Mutant};
use tree::Tree;
use trial::{Found, Trial};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Names of the bugs to plant, separated by commas [default: all]
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    only: Vec<String>,
    /// Search for every bug in this scenario, instead of the scenario or test that its patch names
    #[arg(long)]
    scenario: Option<lictor_sim::scenario::ScenarioName>,
    /// Maximum number of seeds to try for each bug
    #[arg(long, default_value_t = 500)]
    seeds: u64,
    /// Time limit for finding one bug
    #[arg(long, value_name = "TIME", default_value = "300", value_parser = crate::time::parse_seconds)]
    timeout: u64,
    /// Also search for bugs that an earlier run has already found
    #[arg(long)]
    again: bool,
}

/// A cached search result.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct CachedResult {
    /// The hash of the patch and the sources.
    hash: u32,
    found: Found,
}

/// The cached search results, keyed by bug name.
#[derive(Debug)]
struct Results {
    file: PathBuf,
    kept: BTreeMap<String, CachedResult>,
}

impl Results {
    /// Reads the results of earlier runs. An unreadable file is treated as empty.
    fn read(file: PathBuf) -> Self {
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        Self { file, kept: serde_json::from_str(&text).unwrap_or_default() }
    }

    fn keep(&mut self, name: &str, kept: CachedResult) -> Result<(), String> {
        self.kept.insert(name.to_owned(), kept);
        let text = serde_json::to_string_pretty(&self.kept).expect("results are plain data");
        std::fs::write(&self.file, text).map_err(|why| format!("cannot write {}: {why}", self.file.display()))
    }
}

/// Plants the bugs and prints a table of results. Fails if a bug is not found or cannot be planted.
pub(super) fn run(args: &Args) -> Result<ExitCode, String> {
    let begin = Instant::now();
    let root = crate::workspace::root()?;
    let mut all = patch::read_all(&root.join("sim/mutants"))?;
    if let Some(scenario) = args.scenario {
        all.iter_mut().for_each(|mutant| mutant.finder = Finder::Scenario(scenario));
    }
    let selected = select(&all, &args.only)?;
    let folder = root.join("target/mutants");
    let tree = Tree::copy(&root, &folder.join("tree"))?;
    let changes = read_changes(&tree, &all, &folder.join("patched"))?;
    let file = args.scenario.map_or_else(|| "results.json".to_owned(), |scenario| format!("results-{scenario}.json"));
    let mut results = Results::read(folder.join(file));
    let hash = |bug: usize| crc32c::crc32c_append(tree.hash(), all[bug].text.as_bytes());
    let is_known = |bug: usize| results.kept.get(&all[bug].name).is_some_and(|kept| kept.hash == hash(bug));
    let due: Vec<usize> = selected.iter().copied().filter(|bug| args.again || !is_known(*bug)).collect();
    let mut missed = BTreeMap::new();
    if !due.is_empty() {
        let builds = Builds::new(&tree, folder.join("build"), "lictor-sim");
        let baseline = folder.join("lictor-sim");
        let merged = builds.merged(&changes, &baseline)?;
        let trial = Trial::new(baseline, args.seeds, Duration::from_secs(args.timeout));
        let (together, apart): (Vec<_>, Vec<_>) = due.iter().partition(|bug| merged.contains(bug));
        complain!(
            "testing {} injected bugs in one shared build and {} in separate builds",
            together.len(),
            apart.len()
        );
        for (number, bug) in (1..).zip(together.iter().chain(&apart).copied()) {
            let outcome = if together.contains(&bug) {
                search(&all[bug], &builds, &trial, Some(bug))
            } else {
                tree.reset_with(&changes[bug]).and_then(|()| search(&all[bug], &builds, &trial, None))
            };
            complain!("{number}/{} {}: {}", due.len(), all[bug].name, summary(&outcome));
            match outcome {
                Ok(found) => results.keep(&all[bug].name, CachedResult { hash: hash(bug), found })?,
                Err(why) => drop(missed.insert(bug, why)),
            }
        }
    }
    let outcome =
        |bug: &usize| missed.get(bug).cloned().map_or_else(|| Ok(results.kept[&all[*bug].name].found.clone()), Err);
    print_table(&selected.iter().map(|bug| (&all[*bug], outcome(bug))).collect::<Vec<_>>());
    let found = selected.len() - missed.len();
    say!("\n{found} of {} bugs found, in {:.0} s", selected.len(), begin.elapsed().as_secs_f64());
    for (bug, why) in &missed {
        complain!("\nNOT FOUND {}: {}\n{why}", all[*bug].name, all[*bug].bug);
    }
    Ok(if missed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the files that each mutant's patch changes. If any patches do not apply, fails with a list of those mutants.
fn read_changes(tree: &Tree, all: &[Mutant], folder: &Path) -> Result<Vec<Files>, String> {
    let (mut changes, mut broken) = (Vec::new(), Vec::new());
    for mutant in all {
        match tree.changed_by(mutant, folder) {
            Ok(files) => changes.push(files),
            Err(why) => broken.push(format!("{}: {why}", mutant.name)),
        }
    }
    if broken.is_empty() {
        Ok(changes)
    } else {
        Err(format!("{} patches do not apply:\n{}", broken.len(), broken.join("\n")))
    }
}

/// Runs a mutant's scenario or test in the current workspace copy, to detect the planted bug. If the build contains
/// several bugs, `bug` selects the one to enable. `bug` is `None` if the mutant's patch was applied directly.
fn search(mutant: &Mutant, builds: &Builds<'_>, trial: &Trial, bug: Option<usize>) -> Result<Found, String> {
    match &mutant.finder {
        Finder::Scenario(scenario) if bug.is_some() => trial.search(&trial.baseline, bug, *scenario),
        Finder::Scenario(scenario) => trial.search(&builds.simulator()?, None, *scenario),
        Finder::Test(arguments) => trial.test(builds.test(arguments)?, bug),
    }
}

/// Returns the numbers of the bugs named in `only`, or of all bugs if `only` is empty.
fn select(all: &[Mutant], only: &[String]) -> Result<Vec<usize>, String> {
    if let Some(unknown) = only.iter().find(|name| all.iter().all(|mutant| mutant.name != **name)) {
        return Err(format!("unknown bug `{unknown}`: use the name of a file in sim/mutants, without `.patch`"));
    }
    Ok((0..all.len()).filter(|bug| only.is_empty() || only.contains(&all[*bug].name)).collect())
}

fn summary(outcome: &Result<Found, String>) -> String {
    match outcome {
        Ok(Found { seed: Some(seed), seconds, found_by, what }) => {
            format!("found by {found_by} at seed {seed}, in {seconds:.1} s: {what}")
        }
        Ok(Found { seed: None, seconds, found_by, .. }) => format!("found by the test {found_by}, in {seconds:.1} s"),
        Err(why) => why.clone(),
    }
}

/// Prints the results as a Markdown table.
fn print_table(rows: &[(&Mutant, Result<Found, String>)]) {
    say!("| bug | scenario | seed | seconds | found by | violation |\n|---|---|---|---|---|---|");
    for (mutant, outcome) in rows {
        let scenario = match &mutant.finder {
            Finder::Scenario(scenario) => scenario.to_string(),
            Finder::Test(_) => "a test".to_owned(),
        };
        let result = match outcome {
            Ok(Found { seed, seconds, found_by, what }) => {
                let seed = seed.map_or_default(|seed| seed.to_string());
                format!("{seed} | {seconds:.1} | {found_by} | {}", shorten(what))
            }
            Err(why) => format!(" | | **nothing** | {}", shorten(why)),
        };
        say!("| {} | {scenario} | {result} |", mutant.name);
    }
}

/// Shortens text to fit in a table cell.
fn shorten(text: &str) -> String {
    const CHARS: usize = 120;
    let line = text.lines().next().unwrap_or_default().replace('|', "\\|");
    if line.chars().count() <= CHARS { line } else { line.chars().take(CHARS).chain(['…']).collect() }
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|why| format!("cannot read {}: {why}", path.display()))
}

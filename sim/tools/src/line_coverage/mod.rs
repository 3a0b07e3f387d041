//! The `coverage` command, which runs many seeds and measures the line coverage of the simulated crates.
//!
//! `profile.rs` builds and runs an instrumented simulator. `lcov.rs` reads the coverage data, and `report.rs` prints
//! it. Each scenario's profile is kept in `target/coverage`, because the `sample` command uses the profiles to choose
//! scenarios.

mod lcov;
mod profile;
mod report;

use std::path::{Path, PathBuf};

pub(crate) use lcov::Lines;

/// The scenarios that run component tests.
const COMPONENT_SCENARIOS: [&str; 3] = ["components", "limits", "startup"];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of seeds to run for each scenario
    #[arg(long, default_value_t = 40)]
    seeds: u64,
    /// Run only these scenarios. The other scenarios reuse their last profiles, if they have any
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    only: Vec<String>,
    /// Measure only runs of whole clusters, without the scenarios that run component tests
    #[arg(long)]
    cluster_only: bool,
    /// Folder that contains `llvm-profdata` and `llvm-cov`. Both tools must match the compiler's LLVM version [default:
    /// search the PATH]
    #[arg(long, value_name = "FOLDER")]
    llvm: Option<PathBuf>,
    /// Also print the lines that never ran. Only files whose paths start with this prefix are shown
    #[arg(long, value_name = "PREFIX")]
    lines: Option<String>,
}

/// Returns the scenarios to measure. `bench` is left out, because it only repeats `kv`.
fn scenarios() -> impl Iterator<Item = &'static str> {
    lictor_sim::scenario::all().map(|scenario| scenario.name).filter(|name| *name != "bench")
}

fn folder(root: &Path) -> PathBuf {
    root.join("target/coverage")
}

/// Measures the coverage and prints the report.
pub(crate) fn run(args: &Args) -> Result<(), String> {
    let measured = || scenarios().filter(|name| !(args.cluster_only && COMPONENT_SCENARIOS.contains(name)));
    if let Some(unknown) = args.only.iter().find(|name| measured().all(|known| known != *name)) {
        return Err(format!("there is no scenario `{unknown}` to measure: see `lictor-sim scenarios`"));
    }
    let root = crate::workspace::root()?;
    let selected = measured().filter(|name| args.only.is_empty() || args.only.iter().any(|only| only == name));
    let profiler = profile::Profiler::build(&root, folder(&root), args.llvm.clone())?;
    profiler.run_all(&selected.collect::<Vec<_>>(), args.seeds)?;
    let mut all = Lines::default();
    for scenario in measured().filter(|name| profile_path(&root, name).exists()) {
        all.add(&read_profile(&root, scenario)?);
    }
    let read = |name: &str| {
        std::fs::read_to_string(root.join(name)).map_err(|why| format!("cannot read the source file {name}: {why}"))
    };
    show!("{}", report::report(&all, read, args.lines.as_deref())?);
    Ok(())
}

/// Reads each scenario's profile from the last coverage run.
pub(crate) fn by_scenario(root: &Path) -> Result<Vec<(&'static str, Lines)>, String> {
    scenarios().map(|name| Ok((name, read_profile(root, name)?))).collect()
}

fn profile_path(root: &Path, scenario: &str) -> PathBuf {
    folder(root).join(format!("{scenario}.lcov"))
}

fn read_profile(root: &Path, scenario: &str) -> Result<Lines, String> {
    let path = profile_path(root, scenario);
    let text = std::fs::read_to_string(&path)
        .map_err(|why| format!("cannot read {}: {why}; run `lictor-sim-tools coverage` first", path.display()))?;
    Ok(Lines::parse(&text, root))
}

//! The `coverage` command, which runs many seeds and measures the line coverage of the simulated crates.
//!
//! `profile.rs` builds and runs an instrumented simulator. `lcov.rs` reads the coverage data, and `report.rs` prints
//! it. Each scenario's profile is kept in `target/coverage`, because the `sample` command uses the profiles to choose
//! scenarios.

mod lcov;
mod profile;
mod report;

use std::path::{Path, PathBuf};

use lictor_sim::scenario::SCENARIOS;

pub(crate) use lcov::Lines;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of seeds to run for each scenario
    #[arg(long, default_value_t = 40)]
    seeds: u64,
    /// Run only these scenarios. The other scenarios reuse their last profiles
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    only: Vec<String>,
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
    SCENARIOS.iter().map(|scenario| scenario.name).filter(|name| *name != "bench")
}

fn folder(root: &Path) -> PathBuf {
    root.join("target/coverage")
}

/// Measures the coverage and prints the report.
pub(crate) fn run(args: &Args) -> Result<(), String> {
    if let Some(unknown) = args.only.iter().find(|name| scenarios().all(|known| known != *name)) {
        return Err(format!("there is no scenario `{unknown}` to measure: see `lictor-sim scenarios`"));
    }
    let root = crate::workspace::root()?;
    let selected = scenarios().filter(|name| args.only.is_empty() || args.only.iter().any(|only| only == name));
    let profiler = profile::Profiler::build(&root, folder(&root), args.llvm.clone())?;
    profiler.run_all(selected.collect(), args.seeds)?;
    let mut all = Lines::default();
    for (_, lines) in by_scenario(&root)? {
        all.add(&lines);
    }
    let read = |name: &str| {
        std::fs::read_to_string(root.join(name)).map_err(|why| format!("cannot read the source file {name}: {why}"))
    };
    show!("{}", report::report(&all, read, args.lines.as_deref())?);
    Ok(())
}

/// Reads each scenario's profile from the last coverage run.
pub(crate) fn by_scenario(root: &Path) -> Result<Vec<(&'static str, Lines)>, String> {
    let read = |name| {
        let path = folder(root).join(format!("{name}.lcov"));
        let text = std::fs::read_to_string(&path)
            .map_err(|why| format!("cannot read {}: {why}; run `lictor-sim coverage` first", path.display()))?;
        Ok((name, Lines::parse(&text, root)))
    };
    scenarios().map(read).collect()
}

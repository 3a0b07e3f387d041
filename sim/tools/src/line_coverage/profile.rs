//! Builds the instrumented simulator, and records one profile for each scenario.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use lictor_sim::swarm::processors;

use crate::parallel::run_parallel;
use crate::workspace::output;

/// A compiler wrapper that instruments the crates of the workspace. `RUSTFLAGS` would instrument all dependencies too, and
/// replace the flags in `.cargo/config.toml`.
const WRAPPER: &str = "#!/bin/sh\nexec \"$@\" -C instrument-coverage\n";

/// An instrumented simulator and the tools that read its profiles.
#[derive(Debug)]
pub(super) struct Profiler {
    folder: PathBuf,
    llvm: Option<PathBuf>,
}

impl Profiler {
    /// Builds the instrumented simulator in `folder`. Fails before the build if the LLVM tools are missing.
    pub(super) fn build(root: &Path, folder: PathBuf, llvm: Option<PathBuf>) -> Result<Self, String> {
        let profiler = Self { folder, llvm };
        for tool in ["llvm-profdata", "llvm-cov"] {
            output(profiler.tool(tool).arg("--help")).map_err(|why| {
                format!("{why}; install the LLVM tools for the LLVM version that `rustc -vV` prints (see also --llvm)")
            })?;
        }
        let wrapper = profiler.folder.join("rustc");
        fs::create_dir_all(&profiler.folder)
            .and_then(|()| fs::write(&wrapper, WRAPPER))
            .and_then(|()| fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)))
            .map_err(|why| format!("cannot write {}: {why}", wrapper.display()))?;
        complain!("building an instrumented simulator in {}", profiler.folder.display());
        let mut cargo = crate::workspace::cargo(root, &profiler.folder.join("build"));
        cargo.args(["build", "-p", "lictor-sim", "--profile", "quick", "--locked"]);
        // Build scripts are instrumented too, and would write their profiles into the source tree.
        output(cargo.env("RUSTC_WORKSPACE_WRAPPER", wrapper).env("LLVM_PROFILE_FILE", "/dev/null"))?;
        Ok(profiler)
    }

    /// Profiles the scenarios with one process per CPU. Threads within one process would contend for the coverage
    /// counters.
    pub(super) fn run_all(&self, scenarios: &[&str], seeds: u64) -> Result<(), String> {
        run_parallel(scenarios.len() as u64, processors(), |n| self.run(scenarios[n as usize], seeds))
            .into_iter()
            .collect()
    }

    /// Runs the seeds of one scenario and writes `SCENARIO.lcov`.
    fn run(&self, scenario: &str, seeds: u64) -> Result<(), String> {
        let simulator = self.folder.join("build/quick/lictor-sim");
        let [raw, merged, lcov] =
            ["profraw", "profdata", "lcov"].map(|kind| self.folder.join(scenario).with_extension(kind));
        let mut swarm = Command::new(&simulator);
        swarm.args(["swarm", "--no-shrink", "--jobs", "1", "--scenario", scenario, "--seeds", &format!("0..{seeds}")]);
        output(swarm.env("LLVM_PROFILE_FILE", &raw)).map_err(|why| format!("scenario {scenario}: {why}"))?;
        output(self.tool("llvm-profdata").args(["merge", "-sparse", "-o"]).args([&merged, &raw]))?;
        let mut export = self.tool("llvm-cov");
        export.args(["export", "-format=lcov", "-skip-functions", "-instr-profile"]).args([&merged, &simulator]);
        fs::write(&lcov, output(&mut export)?).map_err(|why| format!("cannot write {}: {why}", lcov.display()))?;
        complain!("ran {seeds} seeds of {scenario}");
        Ok(())
    }

    fn tool(&self, name: &str) -> Command {
        Command::new(self.llvm.as_ref().map_or_else(|| name.into(), |folder| folder.join(name)))
    }
}

//! Runs seeds until one detects a mutant (an automatically generated bug) or the CPU time budget runs out.
//!
//! The `sample` command uses a build of this program that contains all mutants. It runs that build's hidden `probe`
//! command with one mutant enabled. The `probe` process measures its own CPU time, so other load on the machine does not
//! affect the result.

use std::fmt;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use lictor_sim::Plan;
use lictor_sim::run::{Kernel, run as run_plan};
use lictor_sim::scenario::{ScenarioName, Size};

use super::trial::{limited, with};
use crate::time::processor_seconds;

/// The CPU time limit of a single seed, in seconds. A seed that exceeds the limit is assumed to be in an infinite loop.
const HANG_SECONDS: f64 = 60.0;

/// The stack size of the thread that runs the seeds. It equals the stack size of a main thread.
const STACK_BYTES: usize = 8 << 20;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[arg(long, value_delimiter = ',', required = true)]
    scenarios: Vec<ScenarioName>,
    #[arg(long)]
    seconds: u64,
    #[arg(long, default_value_t = 0)]
    first_seed: u64,
}

/// The result of trying to detect one mutant (an injected bug) with the simulator.
#[derive(Debug, PartialEq)]
pub(super) enum Verdict {
    /// The mutant was detected: it made a run fail, crash or hang, and the same seed passes without the mutant.
    Found { scenario: String, seed: String, seconds: String, found_by: String },
    /// All of the seeds that ran passed.
    Survived { seeds: usize },
    /// No scenario executes the mutated line.
    NotExecuted,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Found { scenario, seed, seconds, found_by } => {
                write!(f, "found by {found_by}: seed {seed} of {scenario}, after {seconds} s")
            }
            Self::Survived { seeds } => write!(f, "**survived** {seeds} seeds"),
            Self::NotExecuted => f.write_str("**not executed**"),
        }
    }
}

/// Runs seeds of the given scenarios with a mutant enabled, and reports whether any seed detects the mutant.
pub(super) fn search(simulator: &Path, mutant: usize, scenarios: &[&str], seconds: u64) -> Result<Verdict, String> {
    if scenarios.is_empty() {
        return Ok(Verdict::NotExecuted);
    }
    let probe = |mutant: Option<usize>, scenarios: &str, first_seed: &str, seconds: u64| {
        let mut probe = limited(&with(Command::new(simulator), mutant));
        probe.args(["probe", "--scenarios", scenarios, "--first-seed", first_seed, "--seconds", &seconds.to_string()]);
        let output = probe.output().map_err(|why| format!("cannot run {}: {why}", simulator.display()))?;
        verdict(&String::from_utf8_lossy(&output.stdout))
            .ok_or_else(|| format!("`probe` did not start a seed: {}", String::from_utf8_lossy(&output.stderr)))
    };
    let verdict = probe(Some(mutant), &scenarios.join(","), "0", seconds)?;
    if let Verdict::Found { scenario, seed, .. } = &verdict
        && matches!(probe(None, scenario, seed, 0)?, Verdict::Found { .. })
    {
        return Err(format!("seed {seed} of {scenario} fails even without a mutant: fix that failure first"));
    }
    Ok(verdict)
}

/// Parses the output of `probe`. A missing result line means that the process crashed while running its last seed.
fn verdict(output: &str) -> Option<Verdict> {
    let started = || output.lines().filter_map(|line| line.strip_prefix("start "));
    let last = output.lines().last()?;
    if last == "passed" {
        return Some(Verdict::Survived { seeds: started().count() });
    }
    let mut words = started().next_back()?.split(' ').map(str::to_owned);
    let found_by = last.strip_prefix("failed ").unwrap_or("a crash").to_owned();
    Some(Verdict::Found { scenario: words.next()?, seed: words.next()?, seconds: words.next()?, found_by })
}

/// Runs at least one seed, and more until one fails or the time is used up. Each scenario gets an equal share of the time.
pub(crate) fn run(args: Args) {
    let (progress, seeds) = mpsc::channel();
    let runner = thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
        let mut shares: Vec<_> = args.scenarios.iter().map(|scenario| (*scenario, args.first_seed, 0.0_f64)).collect();
        loop {
            let least = shares.iter_mut().min_by(|one, other| one.2.total_cmp(&other.2));
            let (scenario, seed, used) = least.expect("at least one scenario is required");
            let begin = processor_seconds();
            let _ = progress.send(begin);
            say!("start {scenario} {seed} {begin:.1}");
            let plan = Plan::draw_sized(*seed, scenario.for_seed(*seed), Size::default());
            if let Some(failure) = run_plan(&plan, Kernel::default(), false).failure {
                return say!("failed {}", failure.found_by);
            }
            *seed += 1;
            *used += processor_seconds() - begin;
            if processor_seconds() >= args.seconds as f64 {
                return say!("passed");
            }
        }
    });
    // Detach the thread, so that the process can exit while a seed is stuck in a loop.
    drop(runner.expect("the probe thread should start"));
    let mut begin = 0.0;
    loop {
        match seeds.recv_timeout(Duration::from_secs(1)) {
            Ok(started) => begin = started,
            Err(RecvTimeoutError::Timeout) if processor_seconds() - begin < HANG_SECONDS => {}
            Err(RecvTimeoutError::Timeout) => return say!("failed an endless run"),
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_or_crash_is_attributed_to_last_started_seed() {
        let seeds = "start kv 0 0.0\nstart api 7 1.5\n";
        let text = |end: &str| verdict(&format!("{seeds}{end}")).unwrap().to_string();
        assert_eq!(text("passed\n"), "**survived** 2 seeds");
        assert_eq!(text("failed Keys\n"), "found by Keys: seed 7 of api, after 1.5 s");
        assert_eq!(text(""), "found by a crash: seed 7 of api, after 1.5 s");
        assert_eq!(verdict(""), None);
    }
}

//! Searches for a planted bug by running the simulator or a test, and confirms that the bug caused the failure.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{BufRead as _, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use lictor_sim::scenario::ScenarioName;
use serde::{Deserialize, Serialize};

use super::merge;

/// The memory limit, in KiB, of a process that contains a planted bug.
const MEMORY_KIB: u64 = 8 << 20;

/// How a bug was found.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Found {
    /// The failing seed, if the simulator found the bug.
    pub(super) seed: Option<u64>,
    /// The duration of the search, excluding the build.
    pub(super) seconds: f64,
    /// The name of the checker or test that detected the bug.
    pub(super) found_by: String,
    /// The violation message, if the simulator found the bug.
    pub(super) what: String,
}

/// The limits of a search, and the baseline simulator to compare against.
#[derive(Debug)]
pub(super) struct Trial {
    /// The path of a simulator binary in which all bugs are disabled by default.
    pub(super) baseline: PathBuf,
    seeds: u64,
    timeout: Duration,
    /// The scenarios and seeds that are known to pass without a bug.
    passed: RefCell<BTreeSet<(String, u64)>>,
}

impl Trial {
    pub(super) fn new(baseline: PathBuf, seeds: u64, timeout: Duration) -> Self {
        Self { baseline, seeds, timeout, passed: RefCell::default() }
    }

    /// Runs a simulator binary until a seed fails. If several planted bugs were compiled into the binary, `bug` selects
    /// the one to enable.
    pub(super) fn search(&self, simulator: &Path, bug: Option<usize>, scenario: ScenarioName) -> Result<Found, String> {
        let begin = Instant::now();
        let mut swarm = limited(&with(Command::new(simulator), bug));
        swarm.args(["swarm", "--no-shrink", "--most-failures", "1", "--scenario", &scenario.to_string()]);
        swarm.args(["--seeds", &format!("0..{}", self.seeds)]);
        let failure = first(swarm, Source::Errors, failed_seed, self.timeout)?;
        let (seed, found_by, what) = failure
            .ok_or_else(|| format!("the bug was not found in {} seeds of the scenario {scenario}", self.seeds))?;
        let seconds = begin.elapsed().as_secs_f64();
        self.confirm(scenario, seed)?;
        Ok(Found { seed: Some(seed), seconds, found_by, what })
    }

    /// Fails unless a seed passes without a planted bug. Most bugs show in the first few seeds, so each seed runs only
    /// once.
    fn confirm(&self, scenario: ScenarioName, seed: u64) -> Result<(), String> {
        let run = (scenario.to_string(), seed);
        if self.passed.borrow().contains(&run) {
            return Ok(());
        }

        let mut baseline = limited(&Command::new(&self.baseline));
        baseline.args(["run", "--seed", &seed.to_string(), "--scenario", &scenario.to_string()]);
        let output = baseline.output().map_err(|why| format!("cannot run {baseline:?}: {why}"))?;
        if !output.status.success() {
            return Err(format!(
                "seed {seed} of {scenario} fails even without the injected bug: fix that failure first"
            ));
        }
        self.passed.borrow_mut().insert(run);
        Ok(())
    }

    /// Runs a test that should detect the planted bug. Returns an error if the test passes.
    pub(super) fn test(&self, test: Command, bug: Option<usize>) -> Result<Found, String> {
        let begin = Instant::now();
        let failure = first(limited(&with(test, bug)), Source::Output, failed_test, self.timeout)?;
        let found_by = failure.ok_or("the test does not detect the bug")?;
        Ok(Found { seed: None, seconds: begin.elapsed().as_secs_f64(), found_by, what: String::new() })
    }
}

/// Enables the planted bug with the number `bug` by setting an environment variable on `command`. The command must run
/// a merged build, which contains all planted bugs.
pub(super) fn with(mut command: Command, bug: Option<usize>) -> Command {
    if let Some(bug) = bug {
        command.env(merge::VARIABLE, bug.to_string());
    }
    command
}

/// Parses the seed, checker and violation from a line of swarm output. Returns `None` if the line reports no failure.
fn failed_seed(line: &str) -> Option<(u64, String, String)> {
    let (seed, rest) = line.strip_prefix("seed ")?.split_once(" failed, found by ")?;
    let (found_by, what) = rest.split_once(": ")?;
    Some((seed.parse().ok()?, found_by.to_owned(), what.to_owned()))
}

/// Returns the test's name if a line of `cargo test` output reports a failed test.
fn failed_test(line: &str) -> Option<String> {
    Some(line.strip_prefix("test ")?.strip_suffix(" ... FAILED")?.to_owned())
}

/// Wraps a command so that the command and its child processes run with limits on memory and CPU time.
pub(super) fn limited(command: &Command) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("ulimit -v {MEMORY_KIB}; ulimit -t 3600; exec \"$@\""), "sh"]);
    shell.arg(command.get_program()).args(command.get_args());
    if let Some(folder) = command.get_current_dir() {
        shell.current_dir(folder);
    }
    let set: Vec<(OsString, OsString)> =
        command.get_envs().filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned()))).collect();
    shell.envs(set);
    shell
}

/// The output stream on which a command reports failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Output,
    Errors,
}

/// Runs a command until `search` matches a line of its output. Returns `None` if no line matches and the command
/// succeeds.
fn first<T: Send + 'static>(
    mut command: Command,
    source: Source,
    search: fn(&str) -> Option<T>,
    timeout: Duration,
) -> Result<Option<T>, String> {
    let stdio = |wanted| if source == wanted { Stdio::piped() } else { Stdio::null() };
    command.stdin(Stdio::null()).stdout(stdio(Source::Output)).stderr(stdio(Source::Errors));
    let mut child = command.spawn().map_err(|why| format!("cannot run {command:?}: {why}"))?;
    let pipe: Box<dyn Read + Send> = match source {
        Source::Output => Box::new(child.stdout.take().expect("stdout should be piped")),
        Source::Errors => Box::new(child.stderr.take().expect("stderr should be piped")),
    };
    let (sender, found) = channel();
    let reader = thread::spawn(move || {
        let mut last = String::new();
        for line in BufReader::new(pipe).lines().map_while(Result::ok) {
            if let Some(what) = search(&line) {
                let _ = sender.send(what);
                return last;
            }
            last = line;
        }
        last
    });
    let outcome = found.recv_timeout(timeout);
    if !matches!(outcome, Err(RecvTimeoutError::Disconnected)) {
        // Ignore errors, because the child may already have exited.
        let _ = child.kill();
    }
    let status = child.wait().map_err(|why| format!("cannot wait for {command:?}: {why}"))?;
    match outcome {
        Ok(what) => Ok(Some(what)),
        Err(RecvTimeoutError::Timeout) => Err(format!("timed out after {} s", timeout.as_secs())),
        Err(RecvTimeoutError::Disconnected) if status.success() => Ok(None),
        Err(RecvTimeoutError::Disconnected) => {
            let last = reader.join().unwrap_or_default();
            Err(format!("the process crashed ({status}) before it detected the injected bug; last output: {last}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        limited(&command)
    }

    #[test]
    fn search_returns_first_failure_without_waiting_for_exit() {
        let search = |script: &str| first(shell(script), Source::Errors, failed_seed, Duration::from_secs(20));
        let begin = Instant::now();
        let failure = search("echo 'seed 7 failed, found by raft: two leaders: 1 and 2' >&2; exec sleep 60");
        assert_eq!(failure, Ok(Some((7, "raft".to_owned(), "two leaders: 1 and 2".to_owned()))));
        assert!(begin.elapsed() < Duration::from_secs(20));
        assert_eq!(search("echo 'seed 7 failed, found by raft: this is no error'"), Ok(None));
        assert!(search("echo out of memory >&2; exit 3").unwrap_err().ends_with("out of memory"));
    }

    #[test]
    fn hanging_command_times_out() {
        let outcome = first(shell("exec sleep 60"), Source::Output, failed_test, Duration::from_millis(50));
        assert_eq!(outcome, Err("timed out after 0 s".to_owned()));
    }

    #[test]
    fn failed_test_is_recognized() {
        assert_eq!(failed_test("test golden_scripts ... FAILED"), Some("golden_scripts".to_owned()));
        assert_eq!(failed_test("test golden_scripts ... ok"), None);
        assert_eq!(failed_test("test result: FAILED. 0 passed; 1 failed"), None);
    }
}

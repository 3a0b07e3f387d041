//! The options of `lictor-sim test`.

use std::ffi::OsString;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ValueEnum as _;
use clap::builder::{NonEmptyStringValueParser, PossibleValue, PossibleValuesParser, RangedU64ValueParser};
use regex::Regex;

use super::faults::{Action, MAX_COPIES, MAX_DURATION, MAX_SERVERS, Size};
use super::judge::Settings;
use super::run::Program;
use super::text::shell_word;
use crate::workspace::processors;

/// The default number of concurrent runs per CPU.
const JOBS_PER_PROCESSOR: usize = 10;
const MAX_JOBS: usize = 200;

const DEFAULT_PATIENCE: Duration = Duration::from_secs(30);

const AFTER_HELP: &str = "\
Each copy finds its own agent in CONSUL_HTTP_ADDR. In the arguments, {addr}, {host} and {port} stand for that agent, \
{copy} for the number of the copy, and {dir} for an empty folder that the copies of one run share.

Exit status: 0 if all seeds pass, 1 after a violation, 2 if the program did not start or never called the cluster.

Example:
  lictor-sim test --copies 3 --seeds 0..20 --acts '^acting' -- python3 worker.py";

#[derive(Debug, clap::Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct TestArgs {
    /// Number of copies of the program, each with its own client agent [default: 2]
    #[arg(long, value_name = "N", value_parser = RangedU64ValueParser::<usize>::new().range(1..=MAX_COPIES as u64))]
    copies: Option<usize>,
    /// Number of servers [default: 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_SERVERS)))]
    servers: Option<u32>,
    /// Range of seeds to run, from A up to but not including B
    #[arg(long, value_name = "A..B", default_value = "0..20", value_parser = crate::swarm_command::parse_seeds)]
    seeds: Range<u64>,
    /// Run only this seed
    #[arg(long, conflicts_with = "seeds", value_parser = clap::value_parser!(u64).range(..u64::MAX))]
    seed: Option<u64>,
    /// Run the faults of a plan file instead of seeds
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seeds", "seed", "faults", "duration"])]
    pub(super) plan: Option<PathBuf>,
    /// Kinds of fault to inject, separated by commas [default: all]
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = fault_names())]
    faults: Vec<String>,
    /// Length of the fault phase of each run. No fault starts after this time
    #[arg(long, value_name = "TIME", default_value = "40s", value_parser = parse_time)]
    pub(super) duration: Duration,
    /// Regular expression that identifies a copy acting as the lock holder. It is matched against each line that the
    /// copy prints. Enables the rules `two-leaders` and `abandoned-lock`
    #[arg(long, value_name = "REGEX", allow_hyphen_values = true, help_heading = "Rules")]
    pub(super) acts: Option<Regex>,
    /// Count only keys with this prefix as locks [default: every key that a session acquires]
    #[arg(long, value_name = "PREFIX", value_parser = parse_key, help_heading = "Rules")]
    lock: Option<String>,
    /// Check the rule `unfenced-write` for the keys with this prefix. May be repeated
    #[arg(long, value_name = "PREFIX", value_parser = parse_key, help_heading = "Rules")]
    pub(super) fenced: Vec<String>,
    /// Check that the integer in this key never decreases. May be repeated
    #[arg(long, value_name = "KEY", value_parser = parse_key, help_heading = "Rules")]
    pub(super) never_decreases: Vec<String>,
    /// Shell command to run at the end of each run, with CONSUL_HTTP_ADDR set. A nonzero exit status is a violation
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new(), help_heading = "Rules")]
    check: Option<String>,
    /// Rules not to check, separated by commas
    #[arg(long, value_name = "RULES", value_delimiter = ',', help_heading = "Rules")]
    #[arg(value_parser = ["two-leaders", "abandoned-lock", "stuck-watch", "busy-loop", "gave-up"])]
    skip: Vec<String>,
    /// Time limit for a copy to start, and to act after acquiring a lock. The limit for retrying after an error or
    /// taking over a free lock is a little over twice this value [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = parse_time, help_heading = "Rules")]
    patience: Option<Duration>,
    /// Number of concurrent runs [default: ten per CPU]
    #[arg(long, value_name = "N", value_parser = RangedU64ValueParser::<usize>::new().range(1..=MAX_JOBS as u64))]
    jobs: Option<usize>,
    /// Run all seeds, instead of stopping at the first failure
    #[arg(long)]
    pub(super) keep_going: bool,
    /// Report the first failure without shrinking it to the faults that cause it
    #[arg(long)]
    pub(super) no_shrink: bool,
    /// Folder for the plan and the HTML report of a failure
    #[arg(long, short, value_name = "FOLDER", default_value = ".", help_heading = "Reports")]
    pub(super) output: PathBuf,
    /// Print the result as JSON instead of text
    #[arg(long, help_heading = "Reports")]
    pub(super) json: bool,
    /// Also write the result to this file as JUnit XML
    #[arg(long, value_name = "FILE", help_heading = "Reports")]
    pub(super) junit: Option<PathBuf>,
    /// Also print a summary of the events in each run that passes
    #[arg(long, short, conflicts_with = "json", help_heading = "Reports")]
    pub(super) verbose: bool,
    /// The program and its arguments
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    command: Vec<OsString>,
}

fn fault_names() -> PossibleValuesParser {
    let faults = Action::value_variants().iter().filter_map(Action::to_possible_value);
    let special =
        [("all", "Every kind of fault"), ("none", "No fault")].map(|(name, help)| PossibleValue::new(name).help(help));
    PossibleValuesParser::new(faults.chain(special))
}

fn parse_key(text: &str) -> Result<String, String> {
    if text.starts_with('/') {
        Err("a key must not begin with a slash: remove the leading slash".to_owned())
    } else {
        Ok(text.to_owned())
    }
}

fn parse_time(text: &str) -> Result<Duration, String> {
    let time =
        humantime::parse_duration(text).ok().filter(|time| (Duration::from_secs(1)..=MAX_DURATION).contains(time));
    time.ok_or_else(|| "expected a time from 1s to 24h, such as 40s or 2m".to_owned())
}

impl TestArgs {
    pub(super) const fn size(&self) -> Size {
        Size { servers: self.servers, copies: self.copies }
    }

    pub(super) fn seeds(&self) -> Range<u64> {
        self.seed.map_or_else(|| self.seeds.clone(), |seed| seed..seed + 1)
    }

    pub(super) fn jobs(&self) -> usize {
        self.jobs.unwrap_or_else(|| (JOBS_PER_PROCESSOR * processors()).min(MAX_JOBS))
    }

    /// Returns the kinds of fault that generated plans may contain.
    pub(super) fn actions(&self) -> Vec<Action> {
        if self.faults.is_empty() || self.faults.iter().any(|name| name == "all") {
            return Action::value_variants().to_vec();
        }
        self.faults.iter().filter_map(|name| Action::from_str(name, false).ok()).collect()
    }

    pub(super) fn program(&self) -> Program {
        let settings = Settings {
            acts: self.acts.clone(),
            lock: self.lock.clone().unwrap_or_default(),
            fenced: self.fenced.clone(),
            never_decreases: self.never_decreases.clone(),
            patience: self.patience.unwrap_or(DEFAULT_PATIENCE),
            skipped: self.skip.clone(),
        };
        Program { command: self.command.clone(), check: self.check.clone(), settings }
    }

    /// Returns the program and its arguments as a shell command.
    pub(super) fn command_line(&self) -> String {
        self.command.iter().map(|word| shell_word(&word.to_string_lossy())).collect::<Vec<_>>().join(" ")
    }

    /// Returns the shell command that replays a plan. The command uses the current program and rules.
    pub(super) fn replay_command(&self, plan: &Path) -> String {
        let patience = self.patience.map(|patience| humantime::format_duration(patience).to_string());
        let options = [
            ("plan", vec![plan.display().to_string()]),
            ("acts", self.acts.iter().map(Regex::to_string).collect()),
            ("lock", self.lock.iter().cloned().collect()),
            ("fenced", self.fenced.clone()),
            ("never-decreases", self.never_decreases.clone()),
            ("check", self.check.iter().cloned().collect()),
            ("skip", self.skip.clone()),
            ("patience", patience.into_iter().collect()),
        ];
        let mut line = shell_word(&std::env::args_os().next().unwrap_or_default().to_string_lossy()) + " test";
        for (name, values) in options {
            line.extend(values.iter().map(|value| format!(" --{name}={}", shell_word(value))));
        }
        format!("{line} -- {}", self.command_line())
    }
}

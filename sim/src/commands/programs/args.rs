//! The options of `lictor-sim test`.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ValueEnum as _;
use clap::builder::{
    NonEmptyStringValueParser, PossibleValue, PossibleValuesParser, RangedU64ValueParser, TypedValueParser,
};
use lictor_sim::swarm::processors;
use regex::Regex;

use super::data::{MAX_INSTANCES, MAX_KEYS, MAX_SERVICES};
use super::faults::{Action, MAX_COPIES, MAX_DURATION, MAX_SERVERS, Size, name_of, named};
use super::judge::{RuleName, Settings};
use super::placeholders::Placeholders;
use super::program::{Program, Role, Template};
use super::text::shell_word;

/// The default number of concurrent runs per CPU.
const JOBS_PER_PROCESSOR: usize = 10;
const MAX_JOBS: usize = 200;

const MAX_TEMPLATES: usize = 64;

const DEFAULT_PATIENCE: Duration = Duration::from_secs(30);

/// The maximum length of a service's name. With a port number, the name must still fit into a DNS label.
const MAX_NAME_BYTES: usize = 57;

/// The maximum length of the argument of `--key`.
const MAX_KEY_BYTES: usize = 4096;

const AFTER_HELP: &str = "\
Each copy finds its own agent in CONSUL_HTTP_ADDR. Arguments, commands and templates may contain these placeholders:
  {addr}, {host}, {port}  the agent's HTTP address
  {dns}, {dns-port}       the agent's DNS address
  {copy}                  the number of the copy
  {ip}                    a loopback address that only this copy uses
  {home}                  a folder of the copy, which survives restarts
  {dir}                   a folder that the copies of one run share

Exit status: 0 if all seeds pass, 1 after a violation, 2 if the test proves nothing: for example, the program did not \
start, no fault had an effect, or nobody led.

Examples:
  lictor-sim test --copies 3 --acts '^acting' -- python3 worker.py
  lictor-sim test --service web=3 --view-line '^backends' -- python3 balancer.py";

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
    #[arg(long, value_name = "A..B", default_value = "0..20", value_parser = crate::seed_options::parse_seeds)]
    seeds: Range<u64>,
    /// Run only this seed
    #[arg(long, conflicts_with = "seeds", value_parser = clap::value_parser!(u64).range(..u64::MAX))]
    seed: Option<u64>,
    /// Run the faults of a plan file, or of each .json file in a folder, instead of seeds
    #[arg(long, value_name = "PATH", conflicts_with_all = ["seeds", "seed", "faults", "duration"])]
    pub(super) plan: Option<PathBuf>,
    /// Kinds of fault to inject, separated by commas. A minus sign leaves one out, as in `default,-stall` [default:
    /// default]
    #[arg(long, value_name = "NAMES", value_delimiter = ',', allow_hyphen_values = true, value_parser = fault_names())]
    faults: Vec<String>,
    /// Length of the fault phase of each run, counted from when the program is ready
    #[arg(long, value_name = "TIME", default_value = "40s", value_parser = parse_time)]
    pub(super) duration: Duration,
    /// Shell command to run before the copies start, with CONSUL_HTTP_ADDR set
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new(), help_heading = "Data")]
    setup: Option<String>,
    /// Register N listening instances of a service, and then add, fail and remove instances. May be repeated
    #[arg(long, value_name = "NAME=N", value_parser = parse_service, help_heading = "Data")]
    service: Vec<(String, usize)>,
    /// Write a key, and then cycle through its values. Write `\,` for a comma inside a value. May be repeated
    #[arg(long, value_name = "PATH=A,B", value_parser = parse_values, help_heading = "Data")]
    key: Vec<(String, Vec<String>)>,
    /// Shell command that prints the instances and values that a copy believes in. Enables the rules `stale-view` and
    /// `lost-view`
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new(), help_heading = "Data")]
    view: Option<String>,
    /// Like --view, but the view is the last line of a copy's output that matches, or its group `(?<view>...)`
    #[arg(long, value_name = "REGEX", allow_hyphen_values = true, conflicts_with = "view", help_heading = "Data")]
    view_line: Option<Regex>,
    /// Forbid failing instances in the view, even if the program does not ask its agent to leave them out
    #[arg(long, help_heading = "Data")]
    view_healthy: bool,
    /// File to copy into each copy's {home}, with its placeholders filled in. May be repeated
    #[arg(long, value_name = "FILE", help_heading = "Program")]
    template: Vec<PathBuf>,
    /// Shell command to repeat after each start of a copy until it succeeds. Faults wait for it
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new(), help_heading = "Program")]
    ready: Option<String>,
    /// Shell command to run repeatedly for each copy, once the copy is ready. Faults and rules do not apply to it
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new(), help_heading = "Program")]
    workload: Option<String>,
    /// The program is a short command: run it again after each exit, and accept any exit status
    #[arg(long, conflicts_with = "ready", help_heading = "Program")]
    job: bool,
    /// Regular expression that identifies a copy acting as the lock holder. It is matched against each line that the
    /// copy prints. Enables the rules `two-leaders` and `abandoned-lock`
    #[arg(long, value_name = "REGEX", allow_hyphen_values = true, help_heading = "Rules")]
    acts: Option<Regex>,
    /// Like --acts, but a copy acts while this shell command succeeds. The command runs every second
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new(), help_heading = "Rules")]
    acts_if: Option<String>,
    /// Count only keys with this prefix as locks [default: every key that a session acquires]
    #[arg(long, value_name = "PREFIX", value_parser = parse_key, help_heading = "Rules")]
    lock: Option<String>,
    /// Check the rule `unfenced-write` for the keys with this prefix. May be repeated
    #[arg(long, value_name = "PREFIX", value_parser = parse_key, help_heading = "Rules")]
    fenced: Vec<String>,
    /// Check that the integer in this key never decreases. May be repeated
    #[arg(long, value_name = "KEY", value_parser = parse_key, help_heading = "Rules")]
    never_decreases: Vec<String>,
    /// Shell command to run at the end of each run, with CONSUL_HTTP_ADDR set. A nonzero exit status is a violation
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new(), help_heading = "Rules")]
    check: Option<String>,
    /// Rules not to check, separated by commas
    #[arg(long, value_name = "RULES", value_delimiter = ',', help_heading = "Rules")]
    skip: Vec<RuleName>,
    /// Turn a violation of this rule after this fault into a note. May be repeated
    #[arg(long, value_name = "RULE:FAULT", value_delimiter = ',', value_parser = parse_allowed, help_heading = "Rules")]
    allow: Vec<Allowed>,
    /// Time limit for a copy to call its agent, to act after acquiring a lock, and to show a change that it has read. The
    /// limit for becoming ready, polling, retrying or taking over is a little over twice this value [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = parse_time, help_heading = "Rules")]
    patience: Option<Duration>,
    /// Number of concurrent runs [default: ten per CPU]
    #[arg(long, value_name = "N", value_parser = RangedU64ValueParser::<usize>::new().range(1..=MAX_JOBS as u64))]
    jobs: Option<usize>,
    /// Run all seeds and report each violated rule, instead of stopping at the first
    #[arg(long)]
    pub(super) keep_going: bool,
    /// Report a failure without shrinking it to the faults that cause it
    #[arg(long)]
    pub(super) no_shrink: bool,
    /// Folder for the plan and the HTML report of a failure
    #[arg(long, short, value_name = "FOLDER", default_value = ".", help_heading = "Reports")]
    pub(super) output: PathBuf,
    /// Write the output of all processes to files in this folder [default: `logs` in the --output folder]
    #[arg(long, value_name = "FOLDER", help_heading = "Reports")]
    keep_logs: Option<Option<PathBuf>>,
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

/// A value of `--allow`.
#[derive(Clone, Copy, Debug)]
struct Allowed {
    rule: RuleName,
    fault: Action,
}

/// Parses the name of a fault or a set of faults, with an optional minus sign.
#[derive(Clone)]
struct FaultNames(PossibleValuesParser);

fn fault_names() -> FaultNames {
    let faults = Action::value_variants().iter().filter_map(Action::to_possible_value);
    let sets = [
        ("default", "Every fault except index-zero, hang and latency"),
        ("all", "Every fault except latency"),
        ("none", "No fault"),
    ];
    FaultNames(PossibleValuesParser::new(faults.chain(sets.map(|(name, help)| PossibleValue::new(name).help(help)))))
}

impl TypedValueParser for FaultNames {
    type Value = String;

    fn parse_ref(
        &self,
        command: &clap::Command,
        arg: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<String, clap::Error> {
        let text = value.to_string_lossy();
        self.0.parse_ref(command, arg, text.strip_prefix('-').unwrap_or(&text).as_ref())?;
        Ok(text.into_owned())
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        self.0.possible_values()
    }
}

fn parse_allowed(text: &str) -> Result<Allowed, String> {
    let (rule, fault) = text.split_once(':').ok_or("expected a rule and a fault, such as two-leaders:stall")?;
    Ok(Allowed { rule: named(rule, "rule")?, fault: named(fault, "fault")? })
}

fn parse_service(text: &str) -> Result<(String, usize), String> {
    let (name, count) = text.split_once('=').ok_or("expected a name and a number of instances, such as web=3")?;
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if !is_plain || !name.starts_with(char::is_alphanumeric) || name.len() > MAX_NAME_BYTES {
        return Err(format!(
            "expected a name of 1 to {MAX_NAME_BYTES} ASCII letters, digits and inner `-`, `_` or `.`"
        ));
    }
    let count = count.parse().ok().filter(|count| (1..=MAX_INSTANCES).contains(count));
    Ok((name.to_owned(), count.ok_or(format!("expected 1 to {MAX_INSTANCES} instances"))?))
}

fn parse_values(text: &str) -> Result<(String, Vec<String>), String> {
    let parts = text.split_once('=').filter(|(key, _)| !key.is_empty());
    let (key, values) = parts.ok_or("expected a key and its values, such as app/level=info,debug")?;
    // An argument cannot contain NUL.
    let values: Vec<String> = values.replace(r"\,", "\0").split(',').map(|value| value.replace('\0', ",")).collect();
    let why = if text.len() > MAX_KEY_BYTES {
        "the key and its values may have at most 4 KiB"
    } else if values.iter().any(|value| value.is_empty() || value.trim() != value) {
        "a value must not be empty, or begin or end with a space"
    } else if values.iter().all(|value| *value == values[0]) {
        "expected at least two different values: write a constant key with --setup"
    } else {
        return Ok((parse_key(key)?, values));
    };
    Err(why.to_owned())
}

/// Fails if an option names the same thing twice, or is given more than `limit` times.
fn check_names(option: &str, names: impl Iterator<Item = String>, limit: usize) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    for name in names {
        if let Some(name) = seen.replace(name) {
            return Err(format!("--{option} is given twice for {name:?}"));
        }
    }
    if seen.len() > limit { Err(format!("--{option} may be given at most {limit} times")) } else { Ok(()) }
}

fn parse_key(text: &str) -> Result<String, String> {
    if text.starts_with('/') {
        Err("a key must not begin with a slash: remove the leading slash".to_owned())
    } else {
        Ok(text.to_owned())
    }
}

fn parse_time(text: &str) -> Result<Duration, String> {
    let time = crate::seed_options::parse_time(text)
        .ok()
        .filter(|time| (Duration::from_secs(1)..=MAX_DURATION).contains(time));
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

    /// Returns the rule and the name of the fault for each value of `--allow`.
    fn allowed(&self) -> impl Iterator<Item = (RuleName, String)> {
        self.allow.iter().map(|allowed| (allowed.rule, allowed.fault.name()))
    }

    /// Returns the kinds of fault that generated plans may contain.
    pub(super) fn actions(&self) -> Vec<Action> {
        let is_selected = |action: &Action| {
            let covers = |name: &str| {
                name == "all" && action.is_in_all()
                    || name == "default" && action.is_default()
                    || named::<Action>(name, "fault") == Ok(*action)
            };
            let has_only_removals = self.faults.iter().all(|name| name.starts_with('-'));
            (has_only_removals && action.is_default() || self.faults.iter().any(|name| covers(name)))
                && !self.faults.iter().filter_map(|name| name.strip_prefix('-')).any(covers)
        };
        Action::value_variants().iter().copied().filter(is_selected).collect()
    }

    fn scripts(&self) -> impl Iterator<Item = (Role, String)> {
        let scripts = [
            (Role::Setup, &self.setup),
            (Role::Ready, &self.ready),
            (Role::ActsIf, &self.acts_if),
            (Role::View, &self.view),
            (Role::Workload, &self.workload),
            (Role::Check, &self.check),
        ];
        scripts.into_iter().filter_map(|(role, script)| Some((role, script.clone()?)))
    }

    const fn has_view(&self) -> bool {
        self.view.is_some() || self.view_line.is_some()
    }

    /// Rejects combinations of options that cannot work.
    fn validate(&self) -> Result<(), String> {
        check_names("service", self.service.iter().map(|(name, _)| name.to_lowercase()), MAX_SERVICES)?;
        check_names("key", self.key.iter().map(|(key, _)| key.clone()), MAX_KEYS)?;
        let files = self.template.iter().map(|path| path.file_name().unwrap_or_default().display().to_string());
        check_names("template", files, MAX_TEMPLATES)?;
        let setup = self.setup.as_deref().unwrap_or_default().replace("${", "");
        Err(if self.service.iter().map(|(_, count)| count).sum::<usize>() > MAX_INSTANCES {
            format!("all services together may have at most {MAX_INSTANCES} instances")
        } else if self.has_view() && self.service.is_empty() && self.key.is_empty() {
            "a view needs data to compare with: add --service or --key".to_owned()
        } else if self.view_healthy && !self.has_view() {
            "--view-healthy needs --view or --view-line".to_owned()
        } else if self.actions().is_empty() && !self.faults.iter().any(|name| name == "none") {
            "--faults leaves no fault: pass --faults none to test without faults".to_owned()
        } else if let Some(name) = Placeholders::OF_COPY.iter().find(|name| setup.contains(**name)) {
            format!("--setup runs once for all copies, so it has no {name}: use {{dir}}, --template or --ready")
        } else {
            return Ok(());
        })
    }

    /// Checks the options, and reads the templates.
    pub(super) fn program(&self) -> Result<Program, String> {
        self.validate()?;
        let settings = Settings {
            acts: self.acts.clone(),
            has_acts: self.acts.is_some() || self.acts_if.is_some(),
            view_line: self.view_line.clone(),
            has_view: self.has_view(),
            is_view_healthy: self.view_healthy,
            has_ready: self.ready.is_some(),
            is_job: self.job,
            allowed: self.allowed().collect(),
            lock: self.lock.clone().unwrap_or_default(),
            fenced: self.fenced.clone(),
            never_decreases: self.never_decreases.clone(),
            patience: self.patience.unwrap_or(DEFAULT_PATIENCE),
            skipped: self.skip.clone(),
        };
        Ok(Program {
            command: self.command.clone(),
            scripts: self.scripts().collect(),
            templates: self.template.iter().map(|path| Template::load(path)).collect::<Result<_, _>>()?,
            services: self.service.clone(),
            keys: self.key.clone(),
            logs: self.keep_logs.clone().map(|folder| folder.unwrap_or_else(|| self.output.join("logs"))),
            settings,
        })
    }

    /// Returns the program and its arguments as a shell command.
    pub(super) fn command_line(&self) -> String {
        self.command.iter().map(|word| shell_word(&word.to_string_lossy())).collect::<Vec<_>>().join(" ")
    }

    /// Returns the shell command that replays a plan. The command uses the current program and rules.
    pub(super) fn replay_command(&self, plan: &Path) -> String {
        let patience = self.patience.map(|patience| humantime::format_duration(patience).to_string());
        let joined =
            |values: &[String]| values.iter().map(|value| value.replace(',', r"\,")).collect::<Vec<_>>().join(",");
        let options = [
            ("plan", vec![plan.display().to_string()]),
            ("acts", self.acts.iter().map(Regex::to_string).collect()),
            ("lock", self.lock.iter().cloned().collect()),
            ("fenced", self.fenced.clone()),
            ("never-decreases", self.never_decreases.clone()),
            ("service", self.service.iter().map(|(name, count)| format!("{name}={count}")).collect()),
            ("key", self.key.iter().map(|(key, values)| format!("{key}={}", joined(values))).collect()),
            ("view-line", self.view_line.iter().map(Regex::to_string).collect()),
            ("template", self.template.iter().map(|path| path.display().to_string()).collect()),
            ("skip", self.skip.iter().map(name_of).collect()),
            ("allow", self.allowed().map(|(rule, fault)| format!("{}:{fault}", rule.name())).collect()),
            ("copies", self.copies.iter().filter(|_| self.plan.is_some()).map(usize::to_string).collect()),
            ("servers", self.servers.iter().filter(|_| self.plan.is_some()).map(u32::to_string).collect()),
            ("patience", patience.into_iter().collect()),
        ];
        let mut line = shell_word(&std::env::args_os().next().unwrap_or_default().to_string_lossy()) + " test";
        for (name, values) in options {
            line.extend(values.iter().map(|value| format!(" --{name}={}", shell_word(value))));
        }
        line.extend(self.scripts().map(|(role, script)| format!(" --{}={}", name_of(&role), shell_word(&script))));
        line.extend(self.job.then_some(" --job"));
        line.extend(self.view_healthy.then_some(" --view-healthy"));
        format!("{line} -- {}", self.command_line())
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    fn parse(options: &str) -> Result<TestArgs, String> {
        let words = format!("test {options} -- program");
        let matches = TestArgs::augment_args(clap::Command::new("test")).try_get_matches_from(words.split_whitespace());
        let args = TestArgs::from_arg_matches(&matches.map_err(|why| why.to_string())?).unwrap();
        args.program().map(|_| args)
    }

    #[test]
    fn released_name_of_a_fault_is_accepted() {
        let args = parse("--faults cut-off --allow two-leaders:cut-off").unwrap();
        assert_eq!(args.actions(), [Action::CutOff]);
        assert_eq!(args.allow[0].fault, Action::CutOff);
    }

    #[test]
    fn faults_can_be_added_and_left_out() {
        for (options, expected) in [
            ("", [true, false, true]),
            ("--faults all,-stall", [false, true, true]),
            ("--faults -stall", [false, false, true]),
            ("--faults index-zero", [false, true, false]),
        ] {
            let actions = parse(options).unwrap().actions();
            assert_eq!([Action::Stall, Action::IndexZero, Action::Outage].map(|it| actions.contains(&it)), expected);
        }
    }

    #[test]
    fn unusable_options_are_rejected() {
        for (options, error) in [
            ("--faults -stal", "stall"),
            ("--faults kill,-kill", "leaves no fault"),
            ("--allow stall:gave-up", "unknown rule"),
            ("--service web=0", "1 to 64"),
            ("--service a=1 --service A=2", "twice"),
            ("--key a=x", "two different"),
            ("--view cat", "needs data"),
            ("--setup {home}/x", "has no {home}"),
            ("--template /missing/file", "cannot read"),
        ] {
            assert!(parse(options).unwrap_err().contains(error), "{options}");
        }
    }

    #[test]
    fn replay_command_repeats_the_options() {
        let options =
            r"--service=web=2 --key='a=x\,y,z' --allow=gave-up:outage --setup=s --view=v --job --view-healthy";
        assert!(parse(&options.replace('\'', "")).unwrap().replay_command(Path::new("p")).contains(options));
    }
}

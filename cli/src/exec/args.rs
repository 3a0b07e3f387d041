//! The options of `lictor exec`, and their translation into a job.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Read as _};
use std::time::Duration;

use clap::ArgAction;
use lictor_core::duration;
use lictor_core::exec::coordinator::{Canary, Coordinator, DEFAULT_HEALTH_WAIT, Options, OptionsError};
use lictor_core::exec::layout::CommandSpec;

use crate::client;
use crate::format::Format;
use crate::text;

/// The maximum size of a script, in bytes. This limit only bounds memory use. The KV store has a stricter limit, for
/// which it reports its own error.
const SCRIPT_BYTES: u64 = 16 << 20;

/// The `lictor exec` options that restrict what a job does. If a user mistakenly puts one after the remote command, it
/// becomes an argument of that command, and the job runs without the restriction.
const SAFEGUARDS: [&str; 9] = [
    "-dry-run",
    "--dry-run",
    "-filter",
    "-max-failures",
    "-min-healthy-time",
    "-node-meta",
    "-service-name",
    "-timeout",
    "-wait-healthy",
];

/// Runs a command on many nodes
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Runs a command on many nodes. If the command is -, a script is read from standard input. With\n\
                  -name, the nodes run a command that their configuration defines. Each line of output is prefixed\n\
                  with the name of its node. Only agents that set disable_remote_exec to false take part.\n\n\
                  The exit status is 0 if the command succeeded on all nodes, 2 if it failed on any node or a\n\
                  participating agent did not respond, and 1 if the job could not be run.\n\n    \
                  $ lictor exec -group uname -r\n    \
                  $ lictor exec -service-name=web -dry-run\n    \
                  $ lictor exec -service-name=web -wait-healthy -name=restart-web\n    \
                  $ lictor exec -canary=10% -timeout=5m -name=deploy -param=version=1.2.3\n    \
                  $ lictor exec -node='^db' -max-parallel=1 - < upgrade.sh"
)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) client: client::Options,
    /// Name of a command that the agents define in exec.commands. Replaces the command argument.
    #[arg(long, value_name = "name")]
    name: Option<String>,
    /// Parameter of the named command. May be repeated.
    #[arg(long, value_name = "name=value")]
    param: Vec<String>,
    /// Run the command in a shell. If false, the first argument is the program and the rest are its arguments.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
          default_value_t = true)]
    shell: bool,
    /// Time limit for the command on each node. A node that exceeds it terminates the command and counts as failed.
    #[arg(long, value_name = "time")]
    timeout: Option<String>,
    /// Key prefix under which the job's data is stored in the key-value store.
    #[arg(long, value_name = "prefix", default_value = "_rexec")]
    prefix: String,
    /// How long to wait for a response from the nodes. If a node stays silent for longer, a rollout fails or the job
    /// ends. The wait is doubled while a node is running the command. This option does not limit the command's run
    /// time. [default: 2s]
    #[arg(long, value_name = "time", default_value = "2s", hide_default_value = true)]
    wait: String,
    /// Time to wait for the job to replicate to all servers before the nodes are notified. [default: 200ms]
    #[arg(long, value_name = "time", default_value = "200ms", hide_default_value = true)]
    wait_repl: String,
    /// Regular expression to filter on node names.
    #[arg(long, value_name = "regexp", default_value = "", help_heading = "Targets")]
    node: String,
    /// Full name of a service that the nodes must run. Case is ignored.
    #[arg(long, value_name = "name", help_heading = "Targets")]
    service_name: Option<String>,
    /// Regular expression to filter on service IDs. It is not anchored: web also matches webhooks.
    #[arg(long, value_name = "regexp", default_value = "", help_heading = "Targets")]
    pub(super) service: String,
    /// Regular expression to filter on service tags. Requires -service-name or -service.
    #[arg(long, value_name = "regexp", default_value = "", help_heading = "Targets")]
    tag: String,
    /// Metadata that the nodes must have. May be repeated.
    #[arg(long, value_name = "key=value", help_heading = "Targets")]
    node_meta: Vec<String>,
    /// Filter expression on the fields of /v1/catalog/nodes. With -service-name, it applies to the fields of
    /// /v1/health/service.
    #[arg(long, value_name = "expression", help_heading = "Targets")]
    filter: Option<String>,
    /// List the target nodes and run nothing.
    #[arg(long, help_heading = "Targets")]
    pub(super) dry_run: bool,
    /// Maximum number of nodes that run the command at the same time.
    #[arg(long, value_name = "number", help_heading = "Rollout")]
    max_parallel: Option<String>,
    /// Number or percentage of nodes that run the command first, such as 3 or 10%. The remaining nodes start only if
    /// the command succeeds on these first nodes.
    #[arg(long, value_name = "number", help_heading = "Rollout")]
    canary: Option<String>,
    /// Count a node as finished only when the checks of the service pass again. Requires -service-name. Implies
    /// -max-parallel=1 unless that option is given. Unhealthy nodes go first. A healthy node starts only if at most
    /// -max-parallel plus -max-failures nodes of the service are unhealthy afterwards.
    #[arg(long, help_heading = "Rollout")]
    wait_healthy: bool,
    /// Time that each node has to become healthy with -wait-healthy. [default: 2m]
    #[arg(long, value_name = "time", help_heading = "Rollout")]
    health_timeout: Option<String>,
    /// Time that each node must stay healthy with -wait-healthy before the next node starts. [default: 0s]
    #[arg(long, value_name = "time", help_heading = "Rollout")]
    min_healthy_time: Option<String>,
    /// Number of failed nodes that a rollout tolerates. After one more failure, no further nodes start. [default: 0]
    #[arg(long, value_name = "number", help_heading = "Rollout")]
    max_failures: Option<String>,
    /// Print the output when the job ends. Nodes with the same result are grouped, and their output is printed once.
    #[arg(long, help_heading = "Output")]
    pub(super) group: bool,
    #[command(flatten)]
    pub(super) format: Format,
    /// Stream JSON while the job runs: one object per output line and per step. To get a single document with each
    /// node's result, use -format=json.
    #[arg(long, help_heading = "Output")]
    pub(super) json: bool,
    /// Print each step, and list the expected nodes on standard error.
    #[arg(long, help_heading = "Output")]
    pub(super) verbose: bool,
    /// Command to run, or - to read a script from standard input.
    command: Vec<String>,
}

/// The reason why a job is not started.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Refused {
    NoCommand,
    Other(String),
}

impl From<String> for Refused {
    fn from(why: String) -> Self {
        Self::Other(why)
    }
}

impl From<OptionsError> for Refused {
    fn from(error: OptionsError) -> Self {
        match error {
            OptionsError::NoCommand => Self::NoCommand,
            other => Self::Other(other.to_string()),
        }
    }
}

impl Args {
    /// Validates the options and creates the job's coordinator. Sends no request.
    pub(super) fn coordinator(&self) -> Result<Coordinator, Refused> {
        self.check_combinations()?;
        let options = self.options()?;
        let min_healthy_time =
            parsed("min-healthy-time", self.min_healthy_time.as_deref(), "a duration such as 30s", |text| {
                u64::try_from(duration::parse_nanos(text)?).ok().map(Duration::from_nanos)
            })?;
        let coordinator = Coordinator::new(self.command(read_script)?, options)?;
        Ok(coordinator.with_min_healthy_time(min_healthy_time.unwrap_or_default())?)
    }

    /// Returns whether to print the job's summary even if standard error is redirected. This is true for jobs with
    /// Lictor-specific options such as `-group`. For other jobs, redirected output must match Consul's, because scripts
    /// parse it.
    pub(super) fn wants_summary(&self) -> bool {
        let values = [&self.name, &self.timeout, &self.service_name, &self.filter, &self.max_failures];
        values.iter().any(|value| value.is_some()) || !self.node_meta.is_empty() || self.group
    }

    /// Detects a `lictor exec` option that follows the remote command, and would therefore be passed to that command.
    /// Returns a message that explains the likely mistake.
    ///
    /// `line` is the whole command line. A `--` before the remote command disables this check.
    pub(super) fn misplaced_safeguard(&self, line: &[OsString]) -> Option<String> {
        if line.iter().rev().nth(self.command.len()).is_some_and(|word| word == "--") {
            return None;
        }
        let mut names = self.command.iter().filter_map(|word| word.split('=').next());
        let option = names.find(|name| SAFEGUARDS.contains(name))?;
        Some(format!(
            "{option} comes after the command, so it is an argument of that command and has no effect on lictor exec. \
             Put {option} before the command, or put -- before the command if {option} is meant for that command."
        ))
    }

    fn check_combinations(&self) -> Result<(), String> {
        let formats = [self.group, self.json, self.format.is_json()].into_iter().filter(|is_set| *is_set).count();
        let conflicts = [
            (formats > 1, "-group, -json and -format=json cannot be combined: choose one"),
            (
                self.name.is_some() && !self.command.is_empty(),
                "a named command takes no arguments: pass its parameters as -param=name=value",
            ),
            (
                self.max_failures.is_some() && self.max_parallel.is_none() && !self.wait_healthy,
                "-max-failures has no effect if all nodes run the command at the same time: add -max-parallel or \
                 -wait-healthy",
            ),
            (self.name.is_none() && !self.param.is_empty(), "-param applies only to named commands: add -name"),
            (
                self.health_timeout.is_some() && !self.wait_healthy,
                "-health-timeout has no effect without -wait-healthy: add -wait-healthy",
            ),
        ];
        conflicts.iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, why)| Err((*why).to_owned()))
    }

    fn options(&self) -> Result<Options, String> {
        let positive = |text: &str| duration::parse_positive(text).flatten().filter(|time| !time.is_zero());
        let time_limit =
            |name, text: &Option<String>| parsed(name, text.as_deref(), "a positive duration such as 30s", positive);
        // An empty value, such as an unset shell variable, must not select all nodes.
        let selector = |name, text: &Option<String>| {
            let non_empty = |text: &str| (!text.trim().is_empty()).then(|| text.to_owned());
            parsed(name, text.as_deref(), "a value that is not empty", non_empty).map(Option::unwrap_or_default)
        };
        let health_timeout = time_limit("health-timeout", &self.health_timeout)?;
        let max_parallel = parsed("max-parallel", self.max_parallel.as_deref(), "a positive integer", |text| {
            text.parse().ok().filter(|number: &usize| *number > 0)
        })?;
        let max_failures =
            parsed("max-failures", self.max_failures.as_deref(), "0 or a positive integer", |text| text.parse().ok())?;
        let canary_size = "a positive integer, or a percentage from 1% to 100%";
        Ok(Options {
            prefix: crate::kv::normalized(&self.prefix),
            node: self.node.clone(),
            service: self.service.clone(),
            tag: self.tag.clone(),
            wait: time("wait", &self.wait)?,
            wait_repl: time("wait-repl", &self.wait_repl)?,
            datacenter: self.client.datacenter(),
            // The HTTP client adds the token to each request.
            token: None,
            stale: self.client.is_stale(),
            max_parallel,
            canary: parsed("canary", self.canary.as_deref(), canary_size, Canary::parse)?,
            service_name: selector("service-name", &self.service_name)?,
            node_meta: pairs("node-meta", &self.node_meta, &['=', ':'])?,
            filter: selector("filter", &self.filter)?,
            dry_run: self.dry_run,
            timeout: time_limit("timeout", &self.timeout)?,
            wait_healthy: self.wait_healthy.then(|| health_timeout.unwrap_or(DEFAULT_HEALTH_WAIT)),
            max_failures: max_failures.unwrap_or(0),
        })
    }

    /// Returns the command to run.
    fn command(&self, script: impl FnOnce() -> io::Result<Vec<u8>>) -> Result<CommandSpec, String> {
        if let Some(name) = &self.name {
            return Ok(CommandSpec::Named { name: name.clone(), params: pairs("param", &self.param, &['='])? });
        }
        match &self.command[..] {
            // A dry run needs no command. This placeholder is never sent.
            [] if self.dry_run => Ok(CommandSpec::Command("true".to_owned())),
            [only] if only == "-" && !self.shell => {
                Err("Cannot configure -shell=false when reading from stdin".to_owned())
            }
            [only] if only == "-" => {
                Ok(CommandSpec::Script(script().map_err(|why| format!("Failed to read stdin: {why}"))?.into()))
            }
            words if self.shell => Ok(CommandSpec::Command(words.join(" "))),
            words => Ok(CommandSpec::Program(words.to_vec())),
        }
    }
}

fn read_script() -> io::Result<Vec<u8>> {
    let mut script = Vec::new();
    io::stdin().lock().take(SCRIPT_BYTES + 1).read_to_end(&mut script)?;
    if script.len() as u64 > SCRIPT_BYTES {
        return Err(io::Error::other("the script exceeds the limit of 16 MiB"));
    }
    Ok(text::script(&script))
}

fn invalid(name: &str, text: &str, why: &str) -> String {
    format!("invalid value \"{text}\" for flag -{name}: {why}")
}

/// Parses a duration. As in Consul, a negative duration is treated as zero.
fn time(name: &str, text: &str) -> Result<Duration, String> {
    let time = duration::parse_positive(text).map(Option::unwrap_or_default);
    time.ok_or_else(|| invalid(name, text, &duration::why_not(text)))
}

/// Parses the value of an option, if the option is given.
fn parsed<T>(
    name: &str,
    text: Option<&str>,
    expected: &str,
    parse: impl FnOnce(&str) -> Option<T>,
) -> Result<Option<T>, String> {
    text.map(|text| parse(text).ok_or_else(|| invalid(name, text, &format!("expected {expected}")))).transpose()
}

/// Parses the values of a repeated option. Each value is split at its first separator.
fn pairs(name: &str, texts: &[String], separators: &[char]) -> Result<BTreeMap<String, String>, String> {
    let mut pairs = BTreeMap::new();
    for text in texts {
        let pair = text.split_once(separators).filter(|(key, _)| !key.is_empty());
        let (key, value) = pair.ok_or_else(|| invalid(name, text, "expected name=value"))?;
        if pairs.insert(key.to_owned(), value.to_owned()).is_some() {
            return Err(invalid(name, text, &format!("{key} is given twice; remove one value")));
        }
    }
    Ok(pairs)
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, FromArgMatches as _, Parser};

    use super::*;

    #[derive(Debug, Parser)]
    #[command(disable_help_flag = true)]
    struct Alone {
        #[command(flatten)]
        args: Args,
    }

    fn args(words: &[&str]) -> Args {
        let matches = Alone::command().get_matches_from(["exec"].iter().chain(words));
        Alone::from_arg_matches(&matches).unwrap().args
    }

    fn command(words: &[&str]) -> Result<CommandSpec, String> {
        args(words).command(|| Ok(b"echo".to_vec()))
    }

    #[test]
    fn commands_run_in_a_shell_unless_disabled() {
        assert_eq!(command(&["--", "echo", "a  b"]), Ok(CommandSpec::Command("echo a  b".into())));
        assert_eq!(
            command(&["--shell=false", "--", "echo", "a  b"]),
            Ok(CommandSpec::Program(vec!["echo".into(), "a  b".into()]))
        );
        assert_eq!(command(&["--", "-"]), Ok(CommandSpec::Script("echo".into())));
        assert_eq!(command(&["--", "-", "x"]), Ok(CommandSpec::Command("- x".into())));
        let without = command(&["--shell=false", "--", "-"]).unwrap_err();
        assert_eq!(without, "Cannot configure -shell=false when reading from stdin");
    }

    #[test]
    fn safeguard_after_the_command_is_detected() {
        let is_noticed = |before: &[&str], command: &[&str]| {
            let line: Vec<OsString> = [before, command].concat().into_iter().map(OsString::from).collect();
            args(&[&["--"], command].concat()).misplaced_safeguard(&line).is_some()
        };
        assert!(is_noticed(&["exec"], &["echo", "-dry-run"]) && is_noticed(&["exec"], &["echo", "-timeout=1s"]));
        assert!(!is_noticed(&["exec", "--"], &["echo", "-dry-run"]) && !is_noticed(&["exec"], &["echo -dry-run"]));
        assert!(!is_noticed(&["exec"], &["find", "-name", "x"]) && !is_noticed(&["exec"], &["docker", "--filter=x"]));
    }

    #[test]
    fn parameters_are_split_at_the_first_equals_sign() {
        let params = [("a".to_owned(), "b=c".to_owned()), ("d".to_owned(), String::new())].into();
        let named = CommandSpec::Named { name: "x".into(), params };
        assert_eq!(command(&["--name=x", "--param=a=b=c", "--param=d="]), Ok(named));
    }

    #[test]
    fn invalid_options_are_rejected_without_a_request() {
        assert_eq!(args(&[]).coordinator().unwrap_err(), Refused::NoCommand);
        assert_eq!(args(&["--shell=false"]).coordinator().unwrap_err(), Refused::NoCommand);
        for (words, expected) in [
            ("--tag=x a", "Cannot provide tag filter without service filter."),
            ("--service=( a", "Failed to compile service filter regexp: error parsing"),
            ("--wait=abc a", "invalid value \"abc\" for flag -wait: time: invalid"),
            ("--max-parallel=0 a", "-max-parallel"),
            ("--canary=0% a", "-canary"),
            ("--timeout=0s a", "-timeout: expected a positive duration"),
            ("--service-name= a", "-service-name: expected a value"),
            ("--filter= a", "-filter: expected a value"),
            ("--node-meta=rack a", "-node-meta: expected name=value"),
            ("--name=x a", "a named command takes no arguments"),
            ("--name=x --param=a=1 --param=a=2", "a is given twice"),
            ("--param=a=1 a", "add -name"),
            ("--min-healthy-time=1s a", "add wait-healthy"),
            ("--min-healthy-time=-1s a", "a duration such as"),
            ("--min-healthy-time=25h a", "must not exceed 24h"),
            ("--health-timeout=1s a", "add -wait-healthy"),
            ("--max-failures=0 a", "add -max-parallel"),
            ("--max-failures=1 --canary=1 a", "add -max-parallel"),
            ("--service-name=web --filter=Meta.rack==1 a", "Node.Meta"),
            ("--group --json a", "cannot be combined"),
        ] {
            let refused = args(&words.split(' ').collect::<Vec<_>>()).coordinator().unwrap_err();
            assert!(matches!(&refused, Refused::Other(why) if why.contains(expected)), "{words}: {refused:?}");
        }
        assert!(args(&["--wait=-1s", "--", "a"]).coordinator().is_ok());
        assert!(args(&["--dry-run"]).coordinator().is_ok());
    }
}

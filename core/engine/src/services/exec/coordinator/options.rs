//! The options of a job and their validation.

use std::collections::BTreeMap;

use crate::api::event::Event;
use crate::api::exec::{NAMED_KEY_PREFIX, check_call};
use crate::api::{Error, EventFilter};
use crate::id::SessionId;
use crate::services::event::Audience;
use crate::services::exec::layout::{CommandSpec, DEFAULT_PREFIX, Extensions, HealthGate, JobPath};
use crate::time::Duration;

/// The default value of [`Options::wait`].
pub const DEFAULT_WAIT: Duration = Duration::from_secs(2);
/// The default value of [`Options::wait_repl`].
pub const DEFAULT_WAIT_REPL: Duration = Duration::from_millis(200);
/// The usual value of [`Options::wait_healthy`].
pub const DEFAULT_HEALTH_WAIT: Duration = Duration::from_secs(120);
/// The upper limit for all of a job's durations. A longer duration is assumed to be a mistake.
pub const LONGEST_WAIT: Duration = Duration::from_secs(86_400);

/// The options of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The prefix of the job's keys.
    pub prefix: String,
    /// A regular expression that a node's name must match. An empty string matches all nodes.
    pub node: String,
    /// A regular expression for services. A node is selected only if one of its services matches. An empty string
    /// matches all nodes.
    pub service: String,
    /// A regular expression for tags. The selected service must have a matching tag. Requires `service` or
    /// `service_name`. An empty string disables this filter.
    pub tag: String,
    /// The job's idle timeout. The job ends if no node shows activity for this long. The timeout doubles while any node
    /// is known to be running the command. Agents read this value from the job and use it as their heartbeat interval.
    pub wait: Duration,
    /// The delay between writing the job and announcing it, which gives the job time to replicate to all servers.
    pub wait_repl: Duration,
    /// The datacenter in which the job runs. Defaults to the datacenter of the coordinator's agent.
    pub datacenter: Option<String>,
    /// The ACL token for all requests. Defaults to the token of the coordinator's agent.
    pub token: Option<String>,
    /// Whether any server may answer reads of the store.
    pub stale: bool,
    /// The maximum number of nodes that run the command concurrently, or `None` for no limit.
    pub max_parallel: Option<usize>,
    /// The number of canaries, which are the nodes that run the command first. The other nodes start only if all
    /// canaries succeed.
    pub canary: Option<Canary>,
    /// The exact name of a service that the nodes must have. An empty string matches all nodes.
    pub service_name: String,
    /// Metadata that the nodes must have.
    pub node_meta: BTreeMap<String, String>,
    /// A filter expression, or an empty string to match all nodes. The expression applies to the entries of
    /// `/v1/health/service/<name>` if `service_name` is set, and to those of `/v1/catalog/nodes` otherwise.
    pub filter: String,
    /// Whether the coordinator only lists the nodes, without running the command or writing anything.
    pub dry_run: bool,
    /// The command's timeout. Each agent terminates the command once it has run for this long.
    pub timeout: Option<Duration>,
    /// The maximum time to wait for `service_name` to become healthy. Each node starts to wait when its command ends,
    /// and succeeds only if the service becomes healthy in time. With this option, `max_parallel` defaults to 1.
    ///
    /// The rollout also locks the service, starts unhealthy nodes first, and fails nodes that do not stay healthy. It
    /// starts a healthy node only if at most `max_parallel + max_failures` nodes are unavailable afterwards.
    pub wait_healthy: Option<Duration>,
    /// The number of node failures that a rollout tolerates. A failed canary always stops the rollout.
    pub max_failures: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            prefix: DEFAULT_PREFIX.to_owned(),
            node: String::new(),
            service: String::new(),
            tag: String::new(),
            wait: DEFAULT_WAIT,
            wait_repl: DEFAULT_WAIT_REPL,
            datacenter: None,
            token: None,
            stale: false,
            max_parallel: None,
            canary: None,
            service_name: String::new(),
            node_meta: BTreeMap::new(),
            filter: String::new(),
            dry_run: false,
            timeout: None,
            wait_healthy: None,
            max_failures: 0,
        }
    }
}

/// The number of canaries, which are the nodes that run the command first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Canary {
    /// An absolute number.
    Nodes(usize),
    /// A percentage of all nodes, but at least one node.
    Percent(u8),
}

impl Canary {
    /// Parses a count such as `3` or a percentage such as `10%`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text.strip_suffix('%') {
            Some(percent) => percent.parse().ok().filter(|percent| (1..=100).contains(percent)).map(Self::Percent),
            None => text.parse().ok().filter(|nodes| *nodes > 0).map(Self::Nodes),
        }
    }

    /// Returns the number of canaries for a job with `all` nodes.
    #[must_use]
    pub fn of(self, all: usize) -> usize {
        match self {
            Self::Nodes(nodes) => nodes.min(all),
            Self::Percent(percent) => (all * usize::from(percent)).div_ceil(100),
        }
    }
}

/// The reason why a job's options are rejected. The messages match those of `consul exec`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OptionsError {
    /// The command is empty.
    #[error("Must specify a command to execute")]
    NoCommand,
    /// A tag filter was given without a service filter.
    #[error("Cannot provide tag filter without service filter.")]
    TagAlone,
    /// A filter is not a valid regular expression.
    #[error("Failed to compile {which} filter regexp: {why}")]
    Filter {
        /// The invalid filter.
        which: EventFilter,
        /// The error message, worded as in Go's `regexp` package.
        why: String,
    },
    /// A duration exceeds [`LONGEST_WAIT`].
    #[error("{0} must not exceed 24h")]
    TooLong(&'static str),
    /// `max_parallel` is zero.
    #[error("max-parallel must be at least 1")]
    NoParallel,
    /// Another option is invalid, or options contradict each other.
    #[error("{0}")]
    Invalid(String),
}

impl Options {
    /// Validates the options together with the command.
    pub(super) fn check(&self, command: &CommandSpec) -> Result<(), OptionsError> {
        let is_empty_command = match command {
            CommandSpec::Command(line) => line.is_empty(),
            CommandSpec::Program(words) => words.first().is_none_or(String::is_empty),
            CommandSpec::Script(bytes) => bytes.is_empty(),
            CommandSpec::Named { name, .. } => name.is_empty(),
        };
        if is_empty_command {
            return Err(OptionsError::NoCommand);
        }
        self.audience()?;
        for (name, wait) in [("wait", self.wait), ("wait-repl", self.wait_repl)] {
            if wait > LONGEST_WAIT {
                return Err(OptionsError::TooLong(name));
            }
        }
        if self.max_parallel == Some(0) {
            return Err(OptionsError::NoParallel);
        }
        for (name, limit) in [("timeout", self.timeout), ("the wait for a healthy service", self.wait_healthy)] {
            match limit {
                Some(Duration::ZERO) => return Err(OptionsError::Invalid(format!("{name} must be positive"))),
                Some(limit) if limit > LONGEST_WAIT => return Err(OptionsError::TooLong(name)),
                _ => {}
            }
        }
        self.check_combination(command).map_err(OptionsError::Invalid)
    }

    pub(super) fn check_min_healthy_time(&self, time: Duration) -> Result<(), OptionsError> {
        if time > LONGEST_WAIT {
            return Err(OptionsError::TooLong("min-healthy-time"));
        }
        if !time.is_zero() && self.wait_healthy.is_none() {
            let why = "min-healthy-time has no effect without wait-healthy: add wait-healthy";
            return Err(OptionsError::Invalid(why.to_owned()));
        }
        Ok(())
    }

    fn check_combination(&self, command: &CommandSpec) -> Result<(), String> {
        if !self.service.is_empty() && !self.service_name.is_empty() {
            return Err("the options `service` and `service-name` cannot be combined: use one of them".to_owned());
        }
        if self.wait_healthy.is_some() && self.service_name.is_empty() {
            return Err("the option wait-healthy needs service-name: set it to the service to wait for".to_owned());
        }
        if self.max_failures > 0 && !self.is_rolling() {
            return Err(
                "max-failures applies only to a rollout: add max-parallel or wait-healthy to run the job as a rollout"
                    .to_owned(),
            );
        }
        match command {
            CommandSpec::Named { .. } if self.prefix != DEFAULT_PREFIX => {
                Err(format!("named commands always use the KV prefix {NAMED_KEY_PREFIX}: remove the prefix option"))
            }
            CommandSpec::Named { name, params } => check_call(name, params),
            _ if JobPath::new(&self.prefix, SessionId(uuid::Uuid::nil())).is_named() => {
                Err(format!("the prefix {NAMED_KEY_PREFIX} is reserved for named commands: choose another prefix"))
            }
            _ => Ok(()),
        }
    }

    /// Returns the job's extension fields, which Consul's agents ignore. `details` asks each agent to report a detailed
    /// result.
    pub(super) fn extensions(&self, details: bool) -> Extensions {
        let health = self.wait_healthy.map(|limit| HealthGate { service: self.service_name.clone(), limit });
        Extensions { details, timeout: self.timeout, health }
    }

    /// Returns whether the job has features that Consul's agents lack.
    pub(super) const fn needs_new_agents(&self, command: &CommandSpec) -> bool {
        matches!(command, CommandSpec::Named { .. }) || self.timeout.is_some() || self.wait_healthy.is_some()
    }

    /// Returns whether the job selects nodes through the catalog: by service name, node metadata or a filter
    /// expression.
    pub(super) fn has_catalog_filters(&self) -> bool {
        !(self.service_name.is_empty() && self.node_meta.is_empty() && self.filter.is_empty())
    }

    /// Returns whether the events that announce the job must list the target nodes by name.
    pub(super) fn addresses_nodes(&self, command: &CommandSpec) -> bool {
        self.is_rolling() || self.has_catalog_filters() || self.needs_new_agents(command)
    }

    /// Compiles the job's node, service and tag filters.
    pub(super) fn audience(&self) -> Result<Audience, OptionsError> {
        Audience::of(&self.event()).map_err(|error| match error {
            Error::InvalidEventFilter { which, why } => OptionsError::Filter { which, why },
            _ => OptionsError::TagAlone,
        })
    }

    /// Returns an event that targets every node matching the filters.
    pub(super) fn event(&self) -> Event {
        Event {
            node_filter: self.node.clone(),
            service_filter: self.service.clone(),
            // If the service is selected by name, its tags are matched in the catalog instead.
            tag_filter: if self.service_name.is_empty() { self.tag.clone() } else { String::new() },
            ..Event::default()
        }
    }

    /// Returns the maximum number of nodes that run the command concurrently.
    pub(super) fn parallelism(&self) -> usize {
        self.max_parallel.or(self.wait_healthy.map(|_| 1)).unwrap_or(usize::MAX)
    }

    /// Returns whether the job is a rollout, in which the nodes start in batches.
    pub(super) const fn is_rolling(&self) -> bool {
        self.max_parallel.is_some() || self.canary.is_some() || self.wait_healthy.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn canaries_are_numbers_or_percentages() {
        assert_eq!(Canary::parse("3"), Some(Canary::Nodes(3)));
        assert_eq!(Canary::parse("10%"), Some(Canary::Percent(10)));
        for bad in ["", "0", "0%", "101%", "-1", "x", "5 %", "%"] {
            assert_eq!(Canary::parse(bad), None, "{bad}");
        }
        assert_eq!([1, 9, 10, 11, 100].map(|all| Canary::Percent(10).of(all)), [1, 1, 1, 2, 10]);
        assert_eq!((Canary::Nodes(3).of(2), Canary::Nodes(3).of(5)), (2, 3));
    }

    #[test]
    fn contradictory_options_are_rejected() {
        let named = CommandSpec::Named { name: "restart".to_owned(), params: BTreeMap::new() };
        let shell = CommandSpec::Command("uptime".to_owned());
        let base = Options::default;
        for (command, options, why) in [
            (&shell, Options { service: "a".into(), service_name: "a".into(), ..base() }, "cannot be combined"),
            (&shell, Options { wait_healthy: Some(DEFAULT_HEALTH_WAIT), ..base() }, "needs service-name"),
            (&shell, Options { max_failures: 1, ..base() }, "only to a rollout"),
            (&shell, Options { timeout: Some(Duration::ZERO), ..base() }, "must be positive"),
            (&shell, Options { prefix: "_rexec/named/a".into(), ..base() }, "is reserved"),
            (&named, Options { prefix: "jobs".into(), ..base() }, "remove the prefix option"),
        ] {
            assert!(options.check(command).is_err_and(|error| error.to_string().contains(why)), "{why}");
        }
    }

    #[test]
    fn invalid_options_are_rejected_with_consul_messages() {
        let refused = |command: CommandSpec, change: &dyn Fn(&mut Options)| {
            let mut options = Options::default();
            change(&mut options);
            options.check(&command).map_err(|wrong| wrong.to_string())
        };
        let uptime = || CommandSpec::Command("uptime".to_owned());
        let says = |text: &str| Err(text.to_owned());
        assert_eq!(refused(uptime(), &|_| {}), Ok(()));
        assert_eq!(refused(CommandSpec::Command(String::new()), &|_| {}), says("Must specify a command to execute"));
        assert_eq!(refused(CommandSpec::Program(Vec::new()), &|_| {}), says("Must specify a command to execute"));
        assert_eq!(refused(CommandSpec::Script("".into()), &|_| {}), says("Must specify a command to execute"));
        assert_eq!(
            refused(uptime(), &|options| options.tag = "x".into()),
            says("Cannot provide tag filter without service filter.")
        );
        for (which, change) in [
            ("node", (|options| options.node = "(".into()) as fn(&mut Options)),
            ("service", |options| options.service = "(".into()),
            ("tag", |options| {
                options.service = "x".into();
                options.tag = "(".into();
            }),
        ] {
            let text = format!("Failed to compile {which} filter regexp: error parsing regexp: missing closing ): `(`");
            assert_eq!(refused(uptime(), &change), Err(text));
        }
        assert!(refused(uptime(), &|options| options.max_parallel = Some(0)).is_err());
        assert!(refused(uptime(), &|options| options.wait = Duration::MAX).is_err());
    }
}

//! Options of a job, and their validation.

use std::collections::BTreeMap;

use crate::api::event::Event;
use crate::api::exec::{NAMED_KEY_PREFIX, check_call};
use crate::api::{Error, EventFilter};
use crate::id::SessionId;
use crate::services::event::Audience;
use crate::services::exec::layout::{CommandSpec, DEFAULT_PREFIX, Extensions, HealthGate, JobPath};
use crate::time::Duration;

/// Default of [`Options::wait`].
pub const DEFAULT_WAIT: Duration = Duration::from_secs(2);
/// Default of [`Options::wait_repl`].
pub const DEFAULT_WAIT_REPL: Duration = Duration::from_millis(200);
/// The usual value of [`Options::wait_healthy`].
pub const DEFAULT_HEALTH_WAIT: Duration = Duration::from_secs(120);
/// Limit for all times of a job. Longer times are taken for mistakes.
pub const LONGEST_WAIT: Duration = Duration::from_secs(86_400);

/// Options of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Prefix of the job's keys.
    pub prefix: String,
    /// Regular expression for the names of the nodes that run the command; empty for all.
    pub node: String,
    /// Regular expression for services: only nodes with a matching one run the command; empty for all.
    pub service: String,
    /// With `service` or `service_name`: regular expression for a tag of that service; empty for all.
    pub tag: String,
    /// Time of silence after which the job counts as over; twice as long while some node is known to be running the
    /// command. Agents learn it from the job, and send heartbeats at this interval.
    pub wait: Duration,
    /// Time between writing the job and announcing it, so that agents find the job on whichever server they ask.
    pub wait_repl: Duration,
    /// Datacenter in which the job runs; that of the coordinator's agent if absent.
    pub datacenter: Option<String>,
    /// Token of all requests; that of the coordinator's agent if absent.
    pub token: Option<String>,
    /// Whether any server may answer reads of the store.
    pub stale: bool,
    /// Limit of nodes that run the command at a time; all of them if absent.
    pub max_parallel: Option<usize>,
    /// Nodes that run the command first. The others follow only if it succeeds there.
    pub canary: Option<Canary>,
    /// The exact name of a service that the nodes must have; empty for all nodes.
    pub service_name: String,
    /// Metadata that the nodes must have.
    pub node_meta: BTreeMap<String, String>,
    /// A filter expression; empty for all nodes. It applies to the entries of `/v1/health/service/<name>` if `service_name` is
    /// set, and to those of `/v1/catalog/nodes` otherwise.
    pub filter: String,
    /// Whether the coordinator only lists the nodes, and writes nothing.
    pub dry_run: bool,
    /// The time after which each agent ends the command.
    pub timeout: Option<Duration>,
    /// The longest time that each node waits after the command for `service_name` to be healthy. A node succeeds only if the
    /// service is healthy by then. With this option, `max_parallel` defaults to 1.
    pub wait_healthy: Option<Duration>,
    /// The number of failed nodes that do not stop a rollout. A failed canary always stops it.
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

/// Number of nodes that run the command first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Canary {
    /// An absolute number.
    Nodes(usize),
    /// A percentage of all nodes, but at least one node.
    Percent(u8),
}

impl Canary {
    /// Parses `3` or `10%`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text.strip_suffix('%') {
            Some(percent) => percent.parse().ok().filter(|percent| (1..=100).contains(percent)).map(Self::Percent),
            None => text.parse().ok().filter(|nodes| *nodes > 0).map(Self::Nodes),
        }
    }

    /// Returns the number of nodes out of `all`.
    #[must_use]
    pub fn of(self, all: usize) -> usize {
        match self {
            Self::Nodes(nodes) => nodes.min(all),
            Self::Percent(percent) => (all * usize::from(percent)).div_ceil(100),
        }
    }
}

/// The reason why a job is refused. The texts are those of Consul's command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OptionsError {
    /// The command is empty.
    #[error("Must specify a command to execute")]
    NoCommand,
    /// There is a filter for tags, but none for services.
    #[error("Cannot provide tag filter without service filter.")]
    TagAlone,
    /// A filter is no regular expression.
    #[error("Failed to compile {which} filter regexp: {why}")]
    Filter {
        /// The filter.
        which: EventFilter,
        /// The error, in Go's words.
        why: String,
    },
    /// A time is longer than [`LONGEST_WAIT`].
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
        let nothing = match command {
            CommandSpec::Command(line) => line.is_empty(),
            CommandSpec::Program(words) => words.first().is_none_or(String::is_empty),
            CommandSpec::Script(bytes) => bytes.is_empty(),
            CommandSpec::Named { name, .. } => name.is_empty(),
        };
        if nothing {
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

    fn check_combination(&self, command: &CommandSpec) -> Result<(), String> {
        if !self.service.is_empty() && !self.service_name.is_empty() {
            return Err("service and service-name cannot be combined: use one of them".to_owned());
        }
        if self.wait_healthy.is_some() && self.service_name.is_empty() {
            return Err("wait-healthy needs service-name, which names the service to wait for".to_owned());
        }
        if self.max_failures > 0 && !self.is_rolling() {
            return Err("max-failures applies only to a rollout: add max-parallel or wait-healthy".to_owned());
        }
        match command {
            CommandSpec::Named { .. } if self.prefix != DEFAULT_PREFIX => {
                Err(format!("a named command cannot have a prefix: its keys are always below {NAMED_KEY_PREFIX}"))
            }
            CommandSpec::Named { name, params } => check_call(name, params),
            _ if JobPath::new(&self.prefix, SessionId(uuid::Uuid::nil())).is_named() => {
                Err(format!("the prefix {NAMED_KEY_PREFIX} is reserved for named commands: choose another prefix"))
            }
            _ => Ok(()),
        }
    }

    /// Returns the fields of the job that older agents ignore. `details` asks the agents for the details of their results.
    pub(super) fn extensions(&self, details: bool) -> Extensions {
        let health = self.wait_healthy.map(|limit| HealthGate { service: self.service_name.clone(), limit });
        Extensions { details, timeout: self.timeout, health }
    }

    /// Returns whether only agents with protocol 10 can run the job.
    pub(super) const fn needs_new_agents(&self, command: &CommandSpec) -> bool {
        matches!(command, CommandSpec::Named { .. }) || self.timeout.is_some() || self.wait_healthy.is_some()
    }

    /// Returns whether the job selects nodes by facts that only the catalog has.
    pub(super) fn selects_by_facts(&self) -> bool {
        !(self.service_name.is_empty() && self.node_meta.is_empty() && self.filter.is_empty())
    }

    /// Returns whether the events of the job address the nodes by name.
    pub(super) fn addresses_nodes(&self, command: &CommandSpec) -> bool {
        self.is_rolling() || self.selects_by_facts() || self.needs_new_agents(command)
    }

    /// Returns the nodes that match the filters.
    pub(super) fn audience(&self) -> Result<Audience, OptionsError> {
        Audience::of(&self.event()).map_err(|error| match error {
            Error::InvalidEventFilter { which, why } => OptionsError::Filter { which, why },
            _ => OptionsError::TagAlone,
        })
    }

    /// Returns an event that addresses all nodes that match the filters.
    pub(super) fn event(&self) -> Event {
        Event {
            node_filter: self.node.clone(),
            service_filter: self.service.clone(),
            // The tags of a service that is selected by name are matched in the catalog.
            tag_filter: if self.service_name.is_empty() { self.tag.clone() } else { String::new() },
            ..Event::default()
        }
    }

    /// Returns whether nodes start one after another.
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
    fn contradictory_options_are_refused() {
        let named = CommandSpec::Named { name: "restart".to_owned(), params: BTreeMap::new() };
        let shell = CommandSpec::Command("uptime".to_owned());
        let base = Options::default;
        for (command, options, why) in [
            (&shell, Options { service: "a".into(), service_name: "a".into(), ..base() }, "cannot be combined"),
            (&shell, Options { wait_healthy: Some(DEFAULT_HEALTH_WAIT), ..base() }, "needs service-name"),
            (&shell, Options { max_failures: 1, ..base() }, "only to a rollout"),
            (&shell, Options { timeout: Some(Duration::ZERO), ..base() }, "must be positive"),
            (&shell, Options { prefix: "_rexec/named/a".into(), ..base() }, "is reserved"),
            (&named, Options { prefix: "jobs".into(), ..base() }, "cannot have a prefix"),
        ] {
            assert!(options.check(command).is_err_and(|error| error.to_string().contains(why)), "{why}");
        }
    }

    #[test]
    fn invalid_options_are_refused_in_consuls_words() {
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

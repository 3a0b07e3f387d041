//! Options of a job, and their validation.

use crate::api::event::Event;
use crate::api::{Error, EventFilter};
use crate::services::event::Audience;
use crate::services::exec::layout::{CommandSpec, DEFAULT_PREFIX};
use crate::time::Duration;

/// Default of [`Options::wait`].
pub const DEFAULT_WAIT: Duration = Duration::from_secs(2);
/// Default of [`Options::wait_repl`].
pub const DEFAULT_WAIT_REPL: Duration = Duration::from_millis(200);
/// Limit for both. Longer times are taken for mistakes.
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
    /// With `service`: regular expression for a tag of that service; empty for all.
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
}

impl Options {
    /// Validates the options together with the command.
    pub(super) fn check(&self, command: &CommandSpec) -> Result<(), OptionsError> {
        let nothing = match command {
            CommandSpec::Command(line) => line.is_empty(),
            CommandSpec::Program(words) => words.first().is_none_or(String::is_empty),
            CommandSpec::Script(bytes) => bytes.is_empty(),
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
        Ok(())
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
            tag_filter: self.tag.clone(),
            ..Event::default()
        }
    }

    /// Returns whether nodes start one after another, each addressed by its name.
    pub(super) const fn is_rolling(&self) -> bool {
        self.max_parallel.is_some() || self.canary.is_some()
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

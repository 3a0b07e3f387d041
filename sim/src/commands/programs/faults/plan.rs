//! The plan of a run. A plan describes the cluster, the faults, and the request that triggers each fault.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;

use crate::programs::exchange::{Kind, Route};
use crate::programs::text::{copy_name, printable};

pub(in crate::programs) const MAX_SERVERS: u32 = 7;
pub(in crate::programs) const MAX_COPIES: usize = 16;

/// The maximum duration that a plan or an option may specify.
pub(in crate::programs) const MAX_DURATION: Duration = Duration::from_secs(24 * 60 * 60);

/// The default and the maximum delay of a response under `latency`.
pub(in crate::programs) const DEFAULT_DELAY: Duration = Duration::from_secs(1);
pub(in crate::programs) const MAX_DELAY: Duration = Duration::from_secs(60);

/// What a fault does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(in crate::programs) enum Action {
    /// Stop a copy's processes for longer than its session's TTL
    Pause,
    /// Isolate a copy's agent from the cluster
    #[value(name = "isolate-agent", alias = "cut-off")]
    CutOff,
    /// Leave a copy's requests unanswered for a long time
    Stall,
    /// Destroy a copy's session
    Invalidate,
    /// Apply a write, and then close the connection without a response
    DropReply,
    /// Kill a copy with SIGKILL, and restart it
    Kill,
    /// Close connections without a response
    Reset,
    /// Kill the raft leader, and restart it
    Crash,
    /// Isolate the raft leader from the cluster
    Isolate,
    /// Answer a blocking query with a lower index than the query sent
    IndexBackwards,
    /// Answer blocking queries with the index 0, as Consul did until 2018 (not a default)
    IndexZero,
    /// Answer blocking queries early, although nothing has changed
    SpuriousWake,
    /// Return outdated data to reads that use the default consistency mode
    StaleRead,
    /// Answer with status 500, as during an election
    ElectionErrors,
    /// Answer each distinct request once with status 500, and serve the requests in between
    SingleErrors,
    /// Answer with status 429
    RateLimit,
    /// Advance the index of whatever the program watches
    IndexAdvance,
    /// Restart a copy's agent, which refuses connections and loses its registrations
    AgentRestart,
    /// Make the servers unreachable for a minute
    Outage,
    /// Leave connections open and silent forever (not a default)
    Hang,
    /// Deliver responses late (only if named)
    Latency,
}

impl Action {
    /// Returns the fault's name in plans and reports.
    pub(in crate::programs) fn name(self) -> String {
        name_of(&self)
    }

    /// Returns whether a current Consul can produce this fault by itself.
    pub(in crate::programs) const fn is_default(self) -> bool {
        !matches!(self, Self::IndexZero | Self::Hang | Self::Latency)
    }

    /// Returns whether `--faults all` includes this fault. A new member would change the faults of existing seeds.
    pub(in crate::programs) const fn is_in_all(self) -> bool {
        !matches!(self, Self::Latency)
    }

    /// Returns the requests that the fault affects, or `None` if it has an effect without a further request.
    pub(super) const fn route(self) -> Option<Route> {
        match self {
            Self::Pause | Self::Kill | Self::Invalidate | Self::DropReply => None,
            Self::Stall | Self::Reset | Self::Hang | Self::Latency | Self::AgentRestart => Some(Route::Any),
            Self::CutOff | Self::Crash | Self::Isolate | Self::SingleErrors | Self::RateLimit | Self::Outage => {
                Some(Route::Server)
            }
            Self::ElectionErrors => Some(Route::Leader),
            Self::IndexBackwards | Self::IndexZero | Self::IndexAdvance | Self::SpuriousWake => Some(Route::Watch),
            Self::StaleRead => Some(Route::DefaultRead),
        }
    }

    /// Returns whether the fault disables an agent. Its duration counts from its start, so the start waits for a request.
    pub(super) const fn disables_agent(self) -> bool {
        matches!(self, Self::CutOff | Self::Stall | Self::Crash | Self::Isolate | Self::AgentRestart)
    }

    /// Returns whether this action targets an agent rather than a copy of the program under test.
    pub(super) const fn is_for_host(self) -> bool {
        matches!(self, Self::Crash | Self::Isolate)
    }
}

/// Returns the name of an enum value as it is written in options and plans.
pub(in crate::programs) fn name_of(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("every value has a name").get_name().to_owned()
}

/// The target of a fault. Targets other than `Copy` and `Host` are resolved when the fault fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::programs) enum Target {
    /// A copy of the program that currently holds a lock. If the program uses no locks, any copy can be chosen.
    Holder,
    /// A copy that holds no lock.
    Waiter,
    Any,
    All,
    /// The copy with the given zero-based index.
    Copy(usize),
    Leader,
    Follower,
    Host(u64),
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Holder => f.write_str("holder"),
            Self::Waiter => f.write_str("waiter"),
            Self::Any => f.write_str("any"),
            Self::All => f.write_str("all"),
            Self::Copy(copy) => f.write_str(&copy_name(*copy)),
            Self::Leader => f.write_str("leader"),
            Self::Follower => f.write_str("follower"),
            Self::Host(host) => write!(f, "n{host}"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::programs) struct Fault {
    pub(in crate::programs) action: Action,
    pub(in crate::programs) target: Target,
    /// The kind of request that triggers the fault.
    pub(in crate::programs) on: Option<Kind>,
    /// The earliest time at which the fault fires, measured from the start of the run. If `None`, the fault waits until
    /// the program has recovered from the previous fault.
    pub(in crate::programs) at: Option<Duration>,
    /// An additional delay before the fault fires.
    pub(in crate::programs) after: Duration,
    /// The duration of the fault, or `None` to choose a default that suits the program.
    pub(in crate::programs) length: Option<Duration>,
    /// The delay of each response under `latency`, or `None` for the default.
    pub(in crate::programs) delay: Option<Duration>,
}

impl Fault {
    pub(in crate::programs) const fn new(action: Action, target: Target) -> Self {
        Self { action, target, on: None, at: None, after: Duration::ZERO, length: None, delay: None }
    }

    /// Formats the fault as a JSON object on one line.
    pub(in crate::programs) fn to_json(&self) -> String {
        let fields = [
            self.at.map(|at| ("at".to_owned(), duration_text(at))),
            Some((self.action.name(), self.target.to_string())),
            self.on.map(|kind| ("on".to_owned(), name_of(&kind))),
            (!self.after.is_zero()).then(|| ("after".to_owned(), duration_text(self.after))),
            self.delay.map(|delay| ("by".to_owned(), duration_text(delay))),
            self.length.map(|length| ("for".to_owned(), duration_text(length))),
        ];
        let fields: Vec<String> =
            fields.into_iter().flatten().map(|(key, value)| format!("\"{key}\": \"{value}\"")).collect();
        format!("{{ {} }}", fields.join(", "))
    }
}

pub(in crate::programs) fn duration_text(duration: Duration) -> String {
    match duration.subsec_millis() {
        0 => format!("{}s", duration.as_secs()),
        _ => format!("{}ms", duration.as_millis()),
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::programs) struct Plan {
    pub(in crate::programs) seed: u64,
    pub(in crate::programs) servers: u32,
    /// The number of copies of the program. Each copy has one client agent.
    pub(in crate::programs) copies: usize,
    /// The minimum duration of the run, after the program's startup.
    pub(in crate::programs) duration: Duration,
    pub(in crate::programs) faults: Vec<Fault>,
    /// The time after which no more faults start. Only generated plans have this limit, and they list more faults than
    /// can start before it.
    pub(in crate::programs) fault_limit: Option<Duration>,
    /// The file that the plan was read from.
    pub(in crate::programs) file: Option<PathBuf>,
}

impl Plan {
    /// Returns the name of the plan's run in reports.
    pub(in crate::programs) fn name(&self) -> String {
        let file = self.file.as_ref().and_then(|file| file.file_name());
        file.map_or_else(|| format!("seed {}", self.seed), |file| printable(&file.to_string_lossy(), usize::MAX))
    }

    /// Returns the name of the plan's run in file names.
    pub(in crate::programs) fn stem(&self) -> String {
        let stem = self.file.as_ref().and_then(|file| file.file_stem());
        stem.map_or_else(|| format!("seed-{}", self.seed), |stem| format!("plan-{}", stem.to_string_lossy()))
    }

    /// Formats the plan as JSON. `copies_key` is the key to use for the number of copies.
    pub(in crate::programs) fn to_json(&self, copies_key: &str) -> String {
        let Self { seed, servers, copies, .. } = self;
        let duration = Some(self.duration).filter(|duration| !duration.is_zero());
        let duration =
            duration.map_or_default(|duration| format!("  \"duration\": \"{}\",\n", duration_text(duration)));
        let faults: Vec<String> = self.faults.iter().map(|fault| format!("\n    {}", fault.to_json())).collect();
        format!(
            "{{\n  \"seed\": {seed},\n  \"servers\": {servers},\n  \"{copies_key}\": {copies},\n{duration}  \"faults\": [{}\n  ]\n}}\n",
            faults.join(",")
        )
    }
}

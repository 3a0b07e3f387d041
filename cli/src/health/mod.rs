//! `lictor health`: shows the instances of a service, their failing checks and their recent changes.

mod json;
mod screen;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use lictor_api::timestamp;
use lictor_client::types::{Activity, ActivityEvent, ServiceHealth};
use lictor_core::api::catalog::{Check, Node, Service};
use lictor_core::api::health::Instance;
use lictor_core::case::{same_name, without_case};
use lictor_core::causes::{Fault, Severity};
use lictor_core::duration;
use lictor_core::instances::{Condition, Summary, display_rank};
use serde_json::Value;

use crate::client::{Client, Error, Options};
use crate::explain;
use crate::format::Format;
use crate::status::stored_check;

/// The exit status if the service's health is unknown. The statuses are those of `lictor status`.
pub(crate) const UNKNOWN: u8 = 3;

/// Shows why a service is healthy or failing
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Shows the instances of a service, the full output of their failing checks, and their recent changes.\n\n\
                  The exit status is 0 if no check fails, 1 if the service is degraded or partly in maintenance, 2 if\n\
                  no instance is available, and 3 if the health is unknown or the command line is invalid.\n\n\
                  If ACLs are enabled, the token needs service:read for the service and node:read for its nodes.\n\n    \
                  $ lictor health web\n    \
                  $ lictor health -since=1h web"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: Options,
    #[command(flatten)]
    format: Format,
    /// List all changes within this time, such as 1h. [default: the latest 10 changes, or all in JSON]
    #[arg(long, value_name = "duration", value_parser = period)]
    since: Option<Duration>,
    /// Name of the service.
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    service: String,
}

fn period(text: &str) -> Result<Duration, &'static str> {
    duration::parse_positive(text).flatten().ok_or("use a positive duration such as 90s or 2h")
}

/// The permission without which a token may miss instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Missing {
    Service,
    SomeNodes,
    /// The agent or the servers are too old to say.
    Unknown,
}

/// The events that one server has recorded about a service.
#[derive(Debug)]
struct History {
    recorded_since: Option<String>,
    /// The changes of the service's instances and of their nodes, newest first.
    changes: Vec<ActivityEvent>,
    /// The status of each failing check with the time at which it began, by node and check ID.
    onsets: BTreeMap<(String, String), (String, String)>,
}

/// Everything that the command shows.
#[derive(Debug)]
struct Report {
    name: String,
    /// The instances, worst first.
    instances: Vec<Instance>,
    summary: Summary,
    missing: Option<Missing>,
    /// Whether the answering server knew a leader. Checks cannot be updated without one.
    known_leader: bool,
    /// The history, or the reason why it cannot be read.
    history: Result<History, String>,
    /// The time since the Unix epoch.
    now: Duration,
}

pub(crate) fn run(args: Args) -> ExitCode {
    match Client::new(args.client).and_then(|client| Report::fetch(&client, args.service, args.since)) {
        Ok(report) => {
            if args.format.is_json() {
                crate::format::print_json(&json::of(&report));
            } else {
                show!("{}", screen::of(&report, args.since));
            }
            ExitCode::from(report.state().1)
        }
        Err(error) => {
            let message = error.message("querying the health of the service");
            complain!("{message}");
            explain::failure(&message);
            ExitCode::from(UNKNOWN)
        }
    }
}

impl Report {
    fn fetch(client: &Client, name: String, since: Option<Duration>) -> Result<Self, Error> {
        let found = client.call(|api| api.health().service(&name).indexed())?;
        let mut instances: Vec<_> = found.value.into_iter().map(stored_instance).collect();
        instances.sort_by_cached_key(|instance| {
            let condition = condition(instance);
            (display_rank(condition.fault()), condition == Condition::Passing)
        });

        let activity = client.call(|api| api.operator().activity());
        let is_filtered = match &activity {
            Ok(activity) => activity.filtered,
            Err(_) => {
                let visibility = client.call(|api| api.query::<Value>("operator/visibility"));
                !visibility.is_ok_and(|answer| answer["Filtered"] == false)
            }
        };
        let missing = if is_filtered { missing_permission(client, &name) } else { None };

        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let oldest = since.map_or_default(|period| now.saturating_sub(period));
        let history = match activity {
            Ok(activity) => Ok(History::new(activity, &name, &instances, oldest)),
            Err(error) => Err(explain::needs_upgrade(&error).unwrap_or_else(|| error.text())),
        };
        let summary = Summary::new(&instances);
        Ok(Self { name, instances, summary, missing, known_leader: found.known_leader, history, now })
    }

    /// Returns the service's state, and the exit status.
    fn state(&self) -> (&'static str, u8) {
        match self.summary.severity {
            _ if self.instances.is_empty() && self.missing.is_some() => ("unknown", UNKNOWN),
            _ if self.instances.is_empty() => ("absent", 2),
            Some(Severity::Down) => (Severity::Down.name(), 2),
            Some(severity) => (severity.name(), 1),
            None if self.summary.has_unchecked => ("unchecked", 0),
            None => ("healthy", 0),
        }
    }

    /// Returns the time at which a check entered its status, if the server has seen that change.
    fn onset(&self, check: &Check) -> Option<&str> {
        let (status, time) = self.history.as_ref().ok()?.onsets.get(&(check.node.clone(), check.id.clone()))?;
        (*status == check.status).then_some(time)
    }
}

impl History {
    /// Selects the events about a service and its nodes that are not older than `oldest`.
    fn new(activity: Activity, service: &str, instances: &[Instance], oldest: Duration) -> Self {
        let nodes: BTreeSet<_> = instances.iter().map(|instance| without_case(&instance.node.name)).collect();
        let mut changes = activity.events;
        changes.retain(|event| {
            let is_related = match &*event.service {
                "" => matches!(&*event.subject, "health" | "members") && nodes.contains(&without_case(&event.node)),
                own => same_name(own, service),
            };
            // An event's time is rounded down to seconds.
            is_related && timestamp::parse(&event.time).is_none_or(|time| time.as_secs() >= oldest.as_secs())
        });
        let onsets = activity.failing.into_iter().map(|it| ((it.node, it.check_id), (it.status, it.since)));
        Self { recorded_since: activity.recorded_since, changes, onsets: onsets.collect() }
    }
}

/// Finds out why a token that cannot read everything may miss instances of a service.
fn missing_permission(client: &Client, service: &str) -> Option<Missing> {
    for (permission, name, missing) in
        [("service:read", service, Missing::Service), ("node_prefix:read", "", Missing::SomeNodes)]
    {
        match client.call(|api| api.acl().check(permission, name)) {
            Ok(decision) if decision.allowed => {}
            Ok(_) => return Some(missing),
            Err(_) => return Some(Missing::Unknown),
        }
    }
    None
}

/// Converts an instance from the client's type to the engine's type.
fn stored_instance(ServiceHealth { node, service, checks, .. }: ServiceHealth) -> Instance {
    Instance {
        node: Arc::new(Node { name: node.node, address: node.address, ..Node::default() }),
        service: Arc::new(Service {
            id: service.id,
            name: service.service,
            tags: Some(service.tags),
            address: service.address,
            port: service.port,
            ..Service::default()
        }),
        checks: checks.into_iter().map(stored_check).collect(),
    }
}

fn condition(instance: &Instance) -> Condition<'_> {
    Condition::new(&instance.service, &instance.checks)
}

/// Returns the word for an instance's state.
const fn state_name(condition: Condition<'_>) -> &'static str {
    match condition {
        Condition::Failing(Fault::Maintenance, _) => "maintenance",
        Condition::Failing(Fault::Warning, _) => "warning",
        Condition::Failing(..) => "critical",
        Condition::Unchecked => "unchecked",
        Condition::Passing => "passing",
    }
}

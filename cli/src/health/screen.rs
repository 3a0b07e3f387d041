//! The text output of `lictor health`. All text from the cluster is escaped, and a check's output is indented, so that
//! it cannot pass for a line of the command.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use lictor_api::timestamp;
use lictor_core::api::catalog::Check;
use lictor_core::api::health::Instance;
use lictor_core::causes::Fault;
use lictor_core::instances::{Checks, address};

use super::{History, Missing, Report, condition, state_name};
use crate::format::{NO_LEADER, age};
use crate::line::one_line;
use crate::table::table;

/// The number of changes that are listed without `-since`.
const LATEST_CHANGES: usize = 10;

pub(super) fn of(report: &Report, since: Option<Duration>) -> String {
    let mut sections = vec![headline(report)];
    if !report.instances.is_empty() {
        sections.push(instances(&report.instances));
    }
    // The instances of one node share the node's checks.
    let mut shown = BTreeSet::new();
    for check in report.instances.iter().flat_map(|instance| Checks::new(&instance.checks).failing) {
        if shown.insert((&check.node, &check.id)) {
            sections.push(failing_check(report, check));
        }
    }
    match &report.history {
        _ if report.missing == Some(Missing::Service) => {}
        Ok(history) => sections.push(changes(history, since)),
        Err(why) => sections.push(format!("The recent changes are unknown. {}\n", one_line(why))),
    }
    sections.join("\n")
}

/// Formats the service's state, and anything that makes it uncertain.
fn headline(report: &Report) -> String {
    let name = one_line(&report.name);
    let total = report.instances.len();
    let counts = match (total, report.missing) {
        (0, None) => "No instance is registered.".to_owned(),
        (0, Some(_)) => "The token sees no instance, but some may exist.".to_owned(),
        (1, _) => format!("{} of 1 instance available.", report.summary.available),
        _ => format!("{} of {total} instances available.", report.summary.available),
    };
    let mut text = format!("{name}: {}. {counts}\n", report.state().0.to_uppercase());
    text += match report.missing {
        Some(Missing::Service) => "The token lacks service:read for this service. `lictor acl check` shows why.\n",
        Some(Missing::SomeNodes) => "The token lacks node:read for some nodes, which hides their instances.\n",
        Some(Missing::Unknown) => "The token may lack service:read or node:read, which hides instances.\n",
        None => "",
    };
    if !report.known_leader {
        let _ = writeln!(text, "{NO_LEADER}");
    }
    text
}

fn instances(instances: &[Instance]) -> String {
    let rows = instances.iter().map(|instance| {
        let Instance { node, service, .. } = instance;
        vec![service.id.clone(), node.name.clone(), address(service, node), state_name(condition(instance)).to_owned()]
    });
    let titles = ["INSTANCE", "NODE", "ADDRESS", "STATE"].map(str::to_owned).to_vec();
    table(&std::iter::once(titles).chain(rows).collect::<Vec<_>>())
}

fn failing_check(report: &Report, check: &Check) -> String {
    let owner = match &*check.service_id {
        "" => format!("Node {}", check.node),
        instance => format!("{instance} on {}", check.node),
    };
    let name = if check.name.is_empty() { &check.id } else { &check.name };
    let mut title = match Fault::of(check) {
        Some(Fault::Maintenance) => format!("{owner}: in maintenance"),
        Some(Fault::Dead) => format!("{owner}: not responding"),
        _ => format!("{owner}: check \"{name}\" is {}", check.status),
    };
    if let Some((text, time)) = report.onset(check).and_then(|text| Some((text, timestamp::parse(text)?))) {
        let _ = write!(title, " since {text} ({} ago)", age(report.now.saturating_sub(time)));
    }

    let mut text = format!("{}\n", one_line(&title));
    if !check.notes.is_empty() {
        let _ = writeln!(text, "  Notes: {}", one_line(&check.notes));
    }
    for line in check.output.trim_end().lines() {
        let _ = writeln!(text, "  | {}", one_line(line));
    }
    if check.output.trim_end().is_empty() && check.notes.is_empty() {
        text += "  The check has no output. A new check is critical until its first result.\n";
    }
    text
}

fn changes(history: &History, since: Option<Duration>) -> String {
    let period = since.map_or_default(|period| format!(" in the last {}", age(period)));
    let start = history.recorded_since.as_ref().map_or_default(|time| format!(" at {}", one_line(time)));
    let scope = format!("The server keeps the datacenter's latest events, back to its start{start} at most.");
    if history.changes.is_empty() {
        return format!("No change is recorded{period}.\n{scope}\n");
    }

    let listed = if since.is_some() { usize::MAX } else { LATEST_CHANGES };
    let rows = history.changes.iter().take(listed).map(|it| vec![String::new(), it.time.clone(), it.text.clone()]);
    let mut text = format!("Changes{period}, newest first:\n{}", table(&rows.collect::<Vec<_>>()));
    if history.changes.len() > listed {
        let _ = writeln!(text, "  and {} more; use -since or -format=json", history.changes.len() - listed);
    }
    text + &scope + "\n"
}

//! Renders health checks: their severity and the cause of a failure.

use std::sync::Arc;

use lictor_core::api::catalog::Check;
use lictor_core::api::health::{CRITICAL, PASSING, SERF_CHECK_ID, UNKNOWN, WARNING};
use lictor_core::registrations::{NODE_MAINTENANCE, SERVICE_MAINTENANCE};
use maud::{Markup, html};

use super::reader::{Failure, Reader};
use super::widgets::{Paged, Row, clip, heading, link, list, moment, name};

/// The maximum number of bytes of a check's output that are shown. Agents keep no more than this; only checks registered directly in the
/// catalog can have longer output.
const OUTPUT_BYTES: usize = 4 << 10;

/// The length above which a list shows only the last clause of an output line.
const GIST_BYTES: usize = 60;

/// A health status, ordered from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Status {
    Critical,
    Warning,
    /// The health is unknown, for example because there is no check.
    Unchecked,
    Passing,
}

impl Status {
    pub(super) fn of(check: &Check) -> Self {
        match &*check.status {
            PASSING => Self::Passing,
            CRITICAL => Self::Critical,
            _ => Self::Warning,
        }
    }

    pub(super) fn needs_attention(self) -> bool {
        self <= Self::Warning
    }

    pub(super) const fn class(self) -> &'static str {
        match self {
            Self::Critical => "bad",
            Self::Warning => "warn",
            Self::Unchecked => "plain",
            Self::Passing => "good",
        }
    }

    /// Renders the status icon. The icons differ in shape as well as in colour.
    pub(super) fn icon(self) -> Markup {
        let label = match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Unchecked => "not checked",
            Self::Passing => "passing",
        };
        html! { span.icon.(self.class()) role="img" aria-label=(label) title=(label) {} }
    }
}

/// Returns all checks that are not passing, worst first. Within a status, node checks come before service checks.
pub(super) async fn failing(reader: &Reader<'_>) -> Result<Vec<Arc<Check>>, Failure> {
    let (critical, warning, unknown) =
        tokio::try_join!(reader.checks_in(CRITICAL), reader.checks_in(WARNING), reader.checks_in(UNKNOWN))?;
    let mut checks: Vec<_> = critical.into_iter().chain(warning).chain(unknown).collect();
    sort(&mut checks);
    Ok(checks)
}

/// Sorts checks worst first. Within a status, node checks come before service checks.
pub(super) fn sort(checks: &mut [Arc<Check>]) {
    checks.sort_by_key(|check| (Status::of(check), !check.service_id.is_empty()));
}

/// Returns a short summary of why a check is not passing.
pub(super) fn gist(check: &Check) -> String {
    if check.id == SERF_CHECK_ID {
        return "the node is not responding".to_owned();
    }
    if check.id == NODE_MAINTENANCE || check.id.starts_with(SERVICE_MAINTENANCE) {
        return "in maintenance".to_owned();
    }
    let Some(line) = check.output.lines().map(str::trim).find(|line| !line.is_empty()) else {
        return format!("{} has no output", clip(&check.name, GIST_BYTES));
    };
    // The output of an HTTP check has the status before the body, and an error has its cause at the end.
    let line = line.split_once(" Output: ").map_or(line, |(status, _)| status);
    let cause = if line.len() > GIST_BYTES { line.rsplit(": ").next().unwrap_or(line) } else { line };
    clip(cause, 2 * GIST_BYTES).into_owned()
}

/// Renders a check and its output, preceded by its `owner` if one is given. The output of a passing check is collapsed.
pub(super) fn check(reader: &Reader<'_>, check: &Check, owner: Option<Markup>) -> Markup {
    let (status, output) = (Status::of(check), check.output.trim());
    let title = name(if check.name.is_empty() { &check.id } else { &check.name });
    let whole = html! { pre.(status.class()) { (clip(output, OUTPUT_BYTES)) } };
    html! {
        div.check {
            p.line {
                (status.icon())
                span.name { @if let Some(owner) = owner { (owner) span.soft { " · " (title) } } @else { (title) } }
                span.num title="Last change of status or output" { (moment(reader.time_of(check.modify_index))) }
            }
            @if !check.notes.is_empty() { p.soft { (name(&check.notes)) } }
            @match (status.needs_attention(), output.is_empty()) {
                (true, false) => (whole),
                (false, false) => details { summary { "Output" } (whole) },
                (true, true) if check.notes.is_empty() => p.soft { "This check has no output. A new check is critical \
                    until it reports its first result." },
                (_, true) => {},
            }
        }
    }
}

/// Renders one page of checks. Each check is shown with its service, and with its node if `of_many_nodes` is set.
pub(super) fn checks(reader: &Reader<'_>, checks: &[Arc<Check>], of_many_nodes: bool) -> Markup {
    let (place, paged) = (reader.place, Paged::detail(reader.place, checks));
    let owner = |Check { node, service_name: service, .. }: &Check| match (service.is_empty(), of_many_nodes) {
        (true, false) => None,
        (true, true) => Some(html! { "Node " strong { (link(&place.node(node), node)) } }),
        (false, _) => Some(html! {
            strong { (link(&place.service(service), service)) }
            @if of_many_nodes { " on " (link(&place.node(node), node)) }
        }),
    };
    html! {
        ul.cards {
            @for one in paged.rows { li data-key={ (name(&one.node)) "/" (name(&one.id)) } { (check(reader, one, owner(one))) } }
        }
        (paged.links)
    }
}

/// Renders the failing checks for the detail pane.
pub(super) fn overview(reader: &Reader<'_>, failing: &[Arc<Check>]) -> Markup {
    html! {
        @if failing.is_empty() {
            p.empty {
                (Status::Passing.icon()) " No checks are failing"
                @if reader.visitor.ui.has_access_control { " among those that your token can read" } "."
            }
        } @else {
            (heading("Failing checks", failing.len()))
            (checks(reader, failing, true))
        }
    }
}

/// Renders one page of a list in two groups, "Needs attention" and "Healthy". `ailing` and `total` count the rows on all pages.
pub(super) fn grouped(rows: Vec<(Status, Row)>, ailing: usize, total: usize) -> Markup {
    let (mut first, mut second) = (Vec::new(), Vec::new());
    for (status, row) in rows {
        if status.needs_attention() { &mut first } else { &mut second }.push(Row { icon: status.icon(), ..row });
    }
    html! {
        @for (title, count, rows) in [("Needs attention", ailing, first), ("Healthy", total - ailing, second)] {
            @if !rows.is_empty() { div data-key=(title) { (heading(title, count.max(rows.len()))) (list(&rows)) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gist_is_the_cause() {
        for (output, cause) in [
            (
                "Get \"http://10.0.1.4:8080/health\": dial tcp 10.0.1.4:8080: connect: connection refused",
                "connection refused",
            ),
            (
                "HTTP GET http://10.0.1.4:8080/health/ready: 503 Service Unavailable Output: a: b",
                "503 Service Unavailable",
            ),
            ("\ndisk: 93 % full\n/var", "disk: 93 % full"),
            ("", "ping has no output"),
        ] {
            assert_eq!(gist(&Check { name: "ping".into(), output: output.into(), ..Check::default() }), cause);
        }
    }
}
